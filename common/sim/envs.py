"""Makes environments with a clean and a distractor render of every state, and the agent's mask in each.

The physics is that of dm_control, Meta-World and Gymnasium, untouched. `DistractingEnv` describes what they observe.
"""

from __future__ import annotations

import contextlib
import importlib.util
import io
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from common.cli import UserError
from common.sim.base import DistractingEnv
from common.sim.composited import DMWEnv, GymEnv
from common.sim.control_suite import DCSEnv
from common.sim.distractors import DistractorConfig, check_clips
from common.sim.rendering import import_simulator
from common.tasks import NAMED_TASKS, get_task, gymnasium_specs, rollout_steps

SUITES = {"dcs": DCSEnv, "dmw": DMWEnv, "gym": GymEnv}


def register(env: str, module: str | None) -> None:
    """Imports what registers a Gymnasium environment. module: --env-module of the command, never a stored name."""
    if module:
        name, path = module, Path(module)
        if path.suffix == ".py" and path.is_file():
            name = path.stem
            sys.path.insert(0, str(path.absolute().parent))
        try:
            importlib.import_module(name)
        except (ImportError, TypeError) as error:  # the latter is for a name that begins with a dot
            raise UserError(f"--env-module {module} cannot be imported ({error})") from error
    if env not in NAMED_TASKS | gymnasium_specs() and importlib.util.find_spec("gymnasium_robotics"):
        with contextlib.redirect_stderr(io.StringIO()):  # it prints a note on its releases
            import_simulator("gymnasium_robotics")


def make_env(env: str, env_module: str | None = None, **options: Any) -> DistractingEnv:
    """The environment of a task. options: the fields of `DistractingEnv`."""
    register(env, env_module)
    task = get_task(env)
    return SUITES[task.suite](task, **options)


def make_test_env(
    meta: dict[str, Any],
    render: str,
    clips_dir: Path | None,
    max_steps: int | None,
    masks: bool = False,
    env_module: str | None = None,
) -> DistractingEnv:
    """An environment as a data set was rendered, by its meta.json, but in front of its held-out clips.

    clips_dir: where the clips are now; None: where they were.
    """
    if meta.get("env_module") and not env_module:
        raise UserError(
            f"{meta['env']} is your own environment; for its rollouts add --env-module {meta['env_module']}"
        )
    has_own_clips = meta["backgrounds"] not in ("davis", "synthetic")
    split = meta.get("rollout_clips", "test")  # evaluate.py --as-authors sets it
    names = meta.get("clips", {})
    listed = tuple(names.get(split, ()))
    distractors = DistractorConfig(
        backgrounds=str(clips_dir) if clips_dir and has_own_clips else meta["backgrounds"],
        davis_dir=clips_dir or Path(meta["davis_dir"]),
        num_videos=meta["num_videos"],
        camera_scale=meta["camera_scale"],
        color_scale=meta["color_scale"],
        fit=meta.get("fit", "crop"),
    )
    env = make_env(
        meta["env"],
        env_module,
        split=split,
        renders=(render,),
        masks=masks,
        quality=meta["quality"],
        distractors=distractors,
        image_size=meta["image_size"],
        max_steps=max_steps or rollout_steps(meta["env"], meta),
        listed=listed,
        at_most=bool(listed),
        camera=tuple(meta.get("camera", ())),
        agent=tuple(meta.get("agent", ())),
    )
    seen = [clip.path for clip in env.clips if clip.name in names.get("train", ())]
    if seen and has_own_clips and split == "test":
        raise UserError(f"{seen[0]} is a train clip, but its folder has changed since; leave out --num-videos")
    return env


def try_env(make: Callable[[], DistractingEnv]) -> str:
    """Renders a first frame, and returns the renderer's name. UserError if a clip or OpenGL does not work."""
    with contextlib.closing(make()) as env:
        check_clips(env.clips)
        env.reset(seed=0)
        return env.renderer


def stack_rows(rows: list[dict[str, Any]]) -> dict[str, np.ndarray]:
    """The arrays of a shard from a row for each frame, such as its observation and action. Masks get bit-packed."""
    arrays = {name: np.stack([row[name] for row in rows]) for name in rows[0]}
    for name in arrays:
        if name.endswith(("/mask", "/object")):
            arrays[name] = np.packbits(arrays[name].reshape(len(rows), -1), axis=1)
    return arrays
