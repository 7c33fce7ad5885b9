"""Makes environments with a clean and a distractor render of every state, and the agent's mask in each.

The physics is that of dm_control, Meta-World and Gymnasium, untouched. `DistractingEnv` describes what they observe.
"""

from __future__ import annotations

import contextlib
import importlib.util
import io
import sys
from pathlib import Path
from typing import Any

import numpy as np

from common.cli import UserError
from common.sim.base import DistractingEnv
from common.sim.composited import DMWEnv, GymEnv
from common.sim.control_suite import DCSEnv
from common.sim.distractors import DistractorConfig
from common.sim.rendering import import_simulator
from common.sim.user_code import SeededGenerators, blaming
from common.tasks import NAMED_TASKS, get_task, gymnasium_specs, rollout_steps

SUITES = {"dcs": DCSEnv, "dmw": DMWEnv, "gym": GymEnv}


def register(env: str, module: str | None) -> None:
    """Imports what registers a Gymnasium environment. module: --env-module of the command, never a stored name."""
    if module:
        name, path = module, Path(module)
        folders = []
        if path.suffix == ".py" and path.is_file():
            name, folders = path.stem, [str(path.absolute().parent)]
        sys.path[:0] = folders
        try:
            with blaming(f"--env-module {module} cannot be imported"), SeededGenerators(0):
                importlib.import_module(name)
        finally:  # workers inherit the path, and must find our own packages first
            for folder in folders:
                sys.path.remove(folder)
                sys.path += [folder] * (folder not in sys.path)
    if env not in NAMED_TASKS | gymnasium_specs() and importlib.util.find_spec("gymnasium_robotics"):
        with contextlib.redirect_stderr(io.StringIO()):  # it prints a note on its releases
            import_simulator("gymnasium_robotics")


def make_env(env: str, env_module: str | None = None, **options: Any) -> DistractingEnv:
    """The environment of a task. options: the fields of `DistractingEnv`."""
    register(env, env_module)
    task = get_task(env)
    return SUITES[task.suite](task, **options)


def stored_options(meta: dict[str, Any]) -> dict[str, Any]:
    """The options of `make_env` that a dataset's meta.json fixes, apart from its distractors and episodes."""
    return {
        "quality": meta["quality"],
        "image_size": meta["image_size"],
        "camera": tuple(meta.get("camera", ())),
        "agent": tuple(meta.get("agent", ())),
        "action_repeat": meta.get("action_repeat", 1),
        "version": meta.get("simulator_version", 1),
    }


def require_module(meta: dict[str, Any], env_module: str | None) -> None:
    if meta.get("env_module") and not env_module:
        raise UserError(
            f"{meta['env']} is your own environment; for its rollouts add --env-module {meta['env_module']}"
        )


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
    require_module(meta, env_module)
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
        distractors=distractors,
        max_steps=max_steps or rollout_steps(meta["env"], meta),
        listed=listed,
        at_most=bool(listed),
        **stored_options(meta),
    )
    seen = [clip.path for clip in env.clips if clip.name in names.get("train", ())]
    if seen and has_own_clips and split == "test":
        raise UserError(f"{seen[0]} is a train clip, but its folder has changed since; leave out --num-videos")
    return env


def stack_rows(rows: list[dict[str, Any]]) -> dict[str, np.ndarray]:
    """The arrays of a shard from a row for each frame, such as its observation and action. Masks get bit-packed."""
    arrays = {name: np.stack([row[name] for row in rows]) for name in rows[0]}
    for name in arrays:
        if name.endswith(("/mask", "/object")):
            arrays[name] = np.packbits(arrays[name].reshape(len(rows), -1), axis=1)
    return arrays
