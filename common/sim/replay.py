"""Whether an environment and an expert are still those of a dataset: they must give its stored episodes again.

Another processor rounds differently, and a chaotic task amplifies that until the episodes have nothing in common.
So a difference counts only if a slightly perturbed replay, which stands in for that processor, has not yet diverged.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import cv2
import numpy as np

from common.cli import UserError, open_hdf5, read_json
from common.sim.base import DistractingEnv
from common.sim.distractors import check_clips
from common.sim.envs import make_env, require_module, stored_options
from common.sim.episodes import Episode, begin_episode, episode_seed
from common.sim.experts import Expert, expert_for
from common.tasks import NAMED_TASKS

TOLERANCE = 1e-4  # relative to the largest value of a dimension in the episode
ACTION_TOLERANCE = 2e-3  # in [-1, 1]; an expert's network may run in TF32 on a GPU
ROUNDING = 2e-7  # of float32, in which states are stored
PERTURBATION = 1e-7  # relative, of the time step and of gravity
PERTURBED_REPLAYS = 3
COLOR_TOLERANCE = 32  # of 255, beyond the colors of a pixel's neighbours
CHANGED_PIXELS = 0.25  # the share of the agent's and the objects' pixels by which two renderers may differ
# When a row's values come about, in steps. A step's outcome follows from the state after it.
TIMES = {"state": 0, "action": 0.5, "reward": 1.1, "end": 1.2, "success": 1.3}


class Difference(NamedTuple):
    time: float
    array: str = ""  # empty if there is no difference
    description: str = ""


def first_difference(stored: Episode, now: Episode, tolerance: float = TOLERANCE) -> Difference:
    """The earliest value of `now`, which may be shorter, that is not the stored one."""
    differences = [Difference(math.inf)]
    for name in TIMES.keys() & stored.keys() & now.keys():
        was, has = (np.array(each[name], float).reshape(len(each[name]), -1) for each in (stored, now))
        if was.shape[1] != has.shape[1]:
            return Difference(0, name, f"the {name} has {has.shape[1]} numbers, and had {was.shape[1]}")
        scale = np.abs(np.nan_to_num(was, posinf=0, neginf=0)).max(0) + 0.01
        was, has = was[: len(has)], has[: len(was)]
        allowed = ACTION_TOLERANCE if name == "action" else tolerance * scale
        for step, column in np.argwhere(~np.isclose(was, has, 0, allowed, equal_nan=True))[:1]:
            old, new = was[step, column], has[step, column]
            text = f"{name}{f'[{column}]' * (was.shape[1] > 1)} is {new:.6g} at step {step}, and was {old:.6g}"
            if name == "end":
                text = f"it {'ends' if new else 'no longer ends'} after step {step}"
            differences.append(Difference(step + TIMES[name], name, text))
    return min(differences)


@contextlib.contextmanager
def perturbed(model: Any, seed: int) -> Iterator[None]:
    """Within it, a MuJoCo model's physics differs by somewhat more than any processor's rounding."""
    timestep, gravity = model.opt.timestep, model.opt.gravity.copy()
    noise = PERTURBATION * np.random.default_rng(seed).standard_normal(4)
    model.opt.timestep *= 1 + noise[0]
    model.opt.gravity += np.linalg.norm(gravity) * noise[1:]
    try:
        yield
    finally:
        model.opt.timestep, model.opt.gravity = timestep, gravity


@dataclass
class Replay:
    """An episode of `play`, whose actions are executed again. With an expert, it is also asked what it would do."""

    env: DistractingEnv
    episode: Episode
    seed: int
    expert: Expert | None = None
    noise: tuple[float, float] = (0.0, 0.0)  # --action-noise and --noise-correlation

    def run(self, steps: int | None = None, watch: Callable[[int], object] = lambda step: None) -> Episode:
        """What the first `steps` give now. watch: it is called in each state, with that state's number."""
        observation, _ = self.env.reset(seed=self.seed)
        policy = self.expert and begin_episode(self.env, self.expert, self.seed, *self.noise)
        now: dict[str, list[Any]] = {name: [] for name in TIMES}
        now["state"].append(observation["state"])
        watch(0)
        for step, action in enumerate(self.episode["action"][:-1][:steps], 1):
            if policy:
                now["action"].append(policy(observation["state"]))
            observation, reward, terminated, truncated, info = self.env.step(action, draw=False)
            ended = terminated or truncated
            success = ended and info.get("success", False)
            outcome = {"state": observation["state"], "reward": reward, "end": ended, "success": success}
            for name, value in outcome.items():
                now[name].append(value)
            watch(step)
            if ended:
                break
        return {name: np.array(values) for name, values in now.items() if values}

    def difference(self, watch: Callable[[int], object] = lambda step: None) -> tuple[Difference, bool]:
        """The first difference that rounding does not explain, and whether two replays agree up to there."""
        rows = len(self.episode["action"])
        stored, now = self.episode | {"end": np.arange(rows) == rows - 2}, self.run(watch=watch)
        difference = first_difference(stored, now)
        if not difference.array:
            return difference, True
        steps = math.ceil(difference.time)
        if first_difference(now, self.run(steps)).time <= difference.time:
            return difference, False
        has_drifted = first_difference(stored, {"state": now["state"]}, ROUNDING).time <= difference.time
        for seed in range(PERTURBED_REPLAYS if has_drifted else 0):
            with perturbed(self.env.model, seed):
                if first_difference(now, self.run(steps)).time <= difference.time:
                    return Difference(math.inf), True
        return difference, True


def stored_episodes(path: Path, render: str) -> dict[int, Episode]:
    """A shard's episodes with the lowest and the highest return, by their numbers, each with its first frame."""
    try:
        with open_hdf5(path) as shard:
            starts = shard["episode_start"][:]
            order = np.argsort(np.add.reduceat(shard["reward"][:], starts[:-1]), kind="stable")
            return {
                number: {name: shard[name][starts[number] : starts[number + 1]] for name in TIMES if name in shard}
                | {name: array[starts[number]] for name, array in shard[render].items()}
                for number in sorted({int(order[0]), int(order[-1])})
            }
    except (OSError, KeyError) as error:
        raise UserError(f"{path} does not open ({error}); delete it, and make it again") from error


def changed_picture(env: DistractingEnv, episode: Episode, seed: int, with_masks: bool) -> str:
    """What has changed in an episode's first frame, beyond the edges in which renderers differ; or nothing."""
    env.reset(seed=seed)
    observation, segments = env.inspect()
    now = {name.removeprefix("clean/"): array for name, array in observation.items()}
    kinds, neighbours = ("mask", "object"), np.ones((3, 3), np.uint8)
    masks = {kind: now[kind].astype(np.uint8) for kind in kinds if kind in now}
    stored = {kind: np.unpackbits(episode[kind]).reshape(env.size, env.size) for kind in kinds if kind in episode}
    shown = np.any([*masks.values(), *stored.values()], axis=0)
    allowed = CHANGED_PIXELS * shown.sum() + 2
    darkest, brightest = (bound(now["observation"], neighbours).astype(int) for bound in (cv2.erode, cv2.dilate))
    excess = np.maximum(darkest - episode["observation"], episode["observation"] - brightest).max(2)
    excess[segments.masked != segments.solid] = 0  # a stored frame may show its clip through a translucent object
    if (excess[shown] > COLOR_TOLERANCE).sum() > allowed:
        return "its first frame shows the agent or the objects in other places or colors"
    if not with_masks:
        return ""
    if masks.keys() != stored.keys():
        return "it has other kinds of masks"
    pairs = [pair for kind in masks for pair in ((masks[kind], stored[kind]), (stored[kind], masks[kind]))]
    misplaced = sum(int((one > cv2.dilate(other, neighbours)).sum()) for one, other in pairs)
    return "its first frame has other masks" if misplaced > allowed else ""


def find_change(shard: Path, env_module: str | None, expert: tuple[str, Path | None] | None) -> tuple[str, bool]:
    """What no longer gives a shard's episodes, or an empty string; and whether it gives the same ones every time.

    expert: --expert and --expert-dir, if the dataset is to get further episodes.
    """
    meta = read_json(shard.parents[1] / "meta.json")
    require_module(meta, env_module)
    name, is_drawn = meta["env"], meta["env"] not in NAMED_TASKS
    options = stored_options(meta) | {"max_steps": meta["episode_length"], "pushes": meta.get("pushes", 0.0)}
    noise = meta.get("action_noise", 0.0), meta.get("noise_correlation", 0.0)
    task = f"{name} of {env_module}" if env_module else name
    with make_env(name, env_module, renders=("clean",) * is_drawn, **options) as env:
        low, high = meta.get("action_low", [-1] * meta["action_dim"]), meta.get("action_high", [1] * meta["action_dim"])
        if env.action_range.shape[1] != len(low) or not np.allclose(env.action_range, [low, high]):
            return f"{task} has another range of actions than {shard}", True
        player = expert_for(env, *expert) if expert else None
        for number, episode in stored_episodes(shard, meta["renders"][0]).items():
            seed = episode_seed(name, shard.parent.name, int(shard.stem), number, meta.get("seed", 0))
            difference, is_repeatable = Replay(env, episode, seed, player, noise).difference()
            cause = difference.description or (changed_picture(env, episode, seed, bool(expert)) if is_drawn else "")
            if cause:
                culprit = f"--expert {expert[0]}" if expert and difference.array == "action" else task
                return f"{culprit} no longer gives episode {number} of {shard}: {cause}", is_repeatable
    return "", True


def check_environment(folder: Path, env_module: str | None) -> None:
    """UserError unless today's environment is the one in which a dataset was made."""
    meta = read_json(folder / "meta.json")
    if "shard_transitions" not in meta:  # it was imported or converted, and has no seeds
        return
    change, is_repeatable = find_change(folder / "test/00000.h5", env_module, None)
    if change and not is_repeatable and "simulator_version" not in meta:
        cause = f"the episodes of {folder} do not follow from their seeds"
        print(f"warning: {cause}, so it is unknown whether {meta['env']} has changed since", flush=True)
    elif change:
        raise UserError(
            f"{change}. Its scores would not be comparable with the dataset's; restore the environment with its files "
            "and libraries, or make the dataset anew in another --data-dir"
        )


def try_rollouts(make: Callable[[], DistractingEnv], folder: Path | None, env_module: str | None) -> str:
    """Renders a first frame, and returns the renderer's name. UserError if a clip, OpenGL or the replay fails.

    folder: the dataset's, if it is at hand.
    """
    with make() as env:
        check_clips(env.clips)
        env.reset(seed=0)
        renderer = env.renderer
    if folder:
        check_environment(folder, env_module)
    return renderer


def check_resume(shard: Path, env_module: str | None, expert: str, expert_dir: Path | None) -> None:
    """UserError unless today's environment and expert are those that made a shard."""
    change, is_repeatable = find_change(shard, env_module, (expert, expert_dir))
    anew = f"take another --data-dir, or delete {shard.parents[1]}"
    if change and not is_repeatable:
        raise UserError(f"{change}. It does not follow from its seed, so the dataset cannot resume; {anew}")
    if change:
        raise UserError(f"{change}. To resume, restore it with its files, weights and libraries; or {anew}")
