"""The datasets that probes render for themselves, with the distractors and the kind of masks that a run had.

BRANCHES are for the counterfactual probe: from states of the expert, a random action is held for SPAN steps. Each is
an episode of the frames t-2 to t+SPAN, with the simulator's `pose`.
PAPER_EPISODES are those on which the paper measures its NMSE on the Control Suite: 1,000 steps of an undisturbed
expert. Only a short excerpt of each is drawn and stored, since it takes hundreds to show the expert's rare failures.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import random
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import psutil
import torch
from tqdm import tqdm

from common.advice import mask_kind
from common.cli import UserError, read_json, require_room, write_arrays, write_json
from common.data import Dataset, stored_name
from common.run import inputs
from common.tasks import is_meta_world
from lamtools.segmentation import labelling, prompts
from lamtools.segmentation.student import load_student
from lamtools.segmentation.weights import load_predictor
from trained.loading import dataset_meta

NOW = 2  # the place of frame t in a branch, and of the first probed frame in an excerpt; later for a longer history
PROBED_STEPS = 32  # of an excerpt
EXCERPT_FRAMES = NOW + PROBED_STEPS + 10  # LAPO-Slots looks ten steps ahead
SPAN = 4
PER_EPISODE = 60  # branches at most, so that they show many episodes
SHARDS = {"train": 15, "test": 5}  # no episode of the expert is in two of them
SETTINGS = ("env", "image_size", "action_dim", "quality", "camera_scale", "color_scale")
Rows = list[dict[str, np.ndarray]]  # an episode, with a row for each frame


def expert_of(env: Any) -> Callable[[np.ndarray], np.ndarray]:
    from common.sim.experts import load_expert  # only here: it imports the simulators

    return load_expert(env.task.name, "scripted" if is_meta_world(env.task.name) else "student")


def play_excerpts(env: Any, rng: np.random.Generator, now: int = NOW) -> Iterator[Rows]:
    """Endless excerpts, each from a random part of a new episode of the expert."""
    expert = expert_of(env)
    length = EXCERPT_FRAMES + now - NOW
    while True:
        observation, _ = env.reset(seed=int(rng.integers(2**63)))
        start = rng.choice(range(0, env.max_steps + 2 - length, PROBED_STEPS))
        for step in range(1, start + 1):
            observation, *_ = env.step(expert(observation["state"]), draw=step == start)
        rows = [observation]
        while len(rows) < length:
            rows[-1]["action"] = expert(rows[-1]["state"])
            rows.append(env.step(rows[-1]["action"])[0])
        rows[-1]["action"] = np.full_like(rows[0]["action"], np.nan)
        yield rows


def play_branches(env: Any, rng: np.random.Generator, now: int = NOW) -> Iterator[Rows]:
    """Endless branches. After each, the expert continues from its state at t."""
    from common.sim.rendering import mujoco  # only here: it imports the simulators

    expert = expert_of(env)
    kind = mujoco.mjtState.mjSTATE_INTEGRATION
    physics = np.empty(mujoco.mj_stateSize(env.model, kind))
    while True:
        state = env.reset(seed=int(rng.integers(2**63)))[0]["state"]
        for _ in range(PER_EPISODE):
            random_action = rng.uniform(-1, 1, env.action_space.shape).astype(np.float32)
            rows: Rows = []
            for frame in range(now + 1 + SPAN):
                action = expert(state) if frame <= now else random_action
                observation, _, terminated, _, _ = env.step(action)
                if rows:
                    rows[-1]["action"] = action
                rows.append(observation | {"pose": env.data.qpos.copy(), "action": np.full_like(action, np.nan)})
                if frame <= now:
                    state, is_solved = observation["state"], terminated
                    mujoco.mj_getState(env.model, env.data, physics, kind)
            mujoco.mj_setState(env.model, env.data, physics, kind)
            mujoco.mj_forward(env.model, env.data)
            yield rows
            if is_solved:
                break


class Kind(NamedTuple):
    name: str
    play: Callable[[Any, np.random.Generator, int], Iterator[Rows]]
    train_clips: str  # the split whose backgrounds the probe is fitted on
    seed: int
    frames: int  # of an episode
    flag: str  # that sets their number


BRANCHES = Kind("branches", play_branches, "test", 0xB4A2, NOW + 1 + SPAN, "--branches")
PAPER_EPISODES = Kind("excerpts", play_excerpts, "train", 0xE915, EXCERPT_FRAMES, "--paper-episodes")


def write_shard(path: Path, played: Iterator[Rows]) -> None:
    from common.sim.envs import stack_rows  # only here: it imports the simulators

    episodes = list(played)
    starts = np.cumsum([0, *map(len, episodes)])
    write_arrays(path, stack_rows([row for rows in episodes for row in rows]) | {"episode_start": starts})


def check_size(kind: Kind, parent: Path, shards: int, per_shard: int, image_size: int) -> None:
    """UserError unless so many shards fit on the disk, and each in the memory, where its frames lie twice."""
    shard_bytes = per_shard * kind.frames * image_size**2 * (3 + 2 / 8)  # colors, and up to two packed masks
    require_room(parent, shards * shard_bytes, f"lower {kind.flag}, or make room")
    if 2 * shard_bytes > (memory := psutil.virtual_memory().total):
        needed = f"{2 * shard_bytes / 1e9:,.1f} GB of memory, and this machine has {memory / 1e9:,.1f}"
        raise UserError(f"So many {kind.name} need {needed}; lower {kind.flag}")


def render_shards(
    kind: Kind, parent: Path, meta: dict[str, Any], render: str, clips_dir: Path | None, count: int, now: int = NOW
) -> Path:
    """Renders what is missing of `count` episodes. Returns their folder, named by a hash of settings and clips."""
    from common.sim.envs import make_test_env  # only here: it imports the simulators

    per_shard = -(-count // sum(SHARDS.values()))
    settings = {name: meta[name] for name in SETTINGS} | {"renders": [render], "shards": SHARDS, "per_shard": per_shard}
    settings |= {name: meta[name] for name in ("camera", "agent", "action_repeat") if name in meta}
    settings |= {"now": now} if now > NOW else {}
    clips_of = {"test": "test", "train": kind.train_clips}
    with contextlib.ExitStack() as stack:
        envs = {
            clips: stack.enter_context(make_test_env(meta | {"rollout_clips": clips}, render, clips_dir, None, True))
            for clips in dict.fromkeys(clips_of.values())
        }
        digest = hashlib.sha256(str([settings, *(len(env.clips) for env in envs.values())]).encode())
        for env in envs.values():
            for clip in env.clips[: 1 if meta["backgrounds"] == "synthetic" else None]:  # those take long to generate
                digest.update(np.ascontiguousarray(clip.frames).data)
        folder = parent / f"{meta['env']}-{kind.name}-{digest.hexdigest()[:8]}"
        paths = [folder / split / f"{number:05d}.h5" for split in SHARDS for number in range(SHARDS[split])]
        if missing := [path for path in paths if not path.exists()]:
            check_size(kind, parent, len(missing), per_shard, meta["image_size"])
            print(f"{folder}: rendering {len(missing) * per_shard:,} {kind.name}, once for all runs", flush=True)
            write_json(folder / "meta.json", settings)
            random.shuffle(missing)  # so that probes which start together share the work
            for path in tqdm(missing, kind.name, unit="file", disable=None):
                if not path.exists():
                    rng = np.random.default_rng([kind.seed, paths.index(path)])
                    write_shard(
                        path, itertools.islice(kind.play(envs[clips_of[path.parent.name]], rng, now), per_shard)
                    )
    return folder


def open_splits(folder: Path, render: str, masks: str = "gt") -> dict[str, Dataset]:
    return {split: Dataset(folder.parent, folder.name, split, render=render, mask_source=masks) for split in SHARDS}


def segment(folder: Path, render: str, recipe: dict[str, Any], segmenter: Path, device: torch.device) -> str:
    """Makes the missing masks as a dataset's NAME.json says, by its distilled segmenter or SAM. Returns their name."""
    kind = mask_kind(recipe)
    origin = segmenter.read_bytes() if kind == "distilled" else str(recipe).encode()
    name = f"{kind}-{hashlib.sha256(origin).hexdigest()[:8]}"
    splits = open_splits(folder, render)
    files = labelling.mask_files(splits, name)
    if not (frames := labelling.missing_frames(files)):
        return name
    if kind == "distilled":
        make = partial(labelling.with_student, {render: load_student(segmenter, device).frozen()})
    else:
        print(f"SAM tracks {frames:,} frames, which takes hours on a CPU; --branch-masks gt skips that", flush=True)
        boxes = {split: first_boxes(dataset) for split, dataset in splits.items()}
        make = partial(labelling.with_sam, load_predictor(recipe["checkpoint"], recipe["resolution"], device), boxes)
    write_json(folder / f"{name}.json", recipe)
    labelling.write_masks(files, [render], make, check=lambda: None, allow_blank=True)
    return name


def first_boxes(split: Dataset) -> np.ndarray:
    """SAM's prompts (N, 4). Episodes begin in any pose, so each gets the box around the simulator's first mask."""
    boxes = prompts.with_margin(np.concatenate(prompts.first_boxes(split, [split.render])), split.image_size)
    return np.where(np.isnan(boxes), prompts.usual_box(split, [split.render]), boxes)


def find_segmenter(meta: dict[str, Any], dataset: Path, render: str, name: str, run: Path | None) -> Path:
    """The file of the segmenter that distilled the masks of a name. UserError if new frames cannot get such masks."""
    remedy = "--branch-masks gt takes the simulator's" if run else "the probes that render frames need other masks"
    recipe = meta.get(f"{name} masks", {})
    if not (recipe.get("distilled") or "resolution" in recipe):
        raise UserError(f"{run or dataset} has no {name} masks that can be made for new frames; {remedy}")
    if run and (copy := run / f"{name}.{render}.pt").exists():
        return copy
    stored = stored_name(dataset, name, render)
    segmenter = dataset / f"{stored}.{render}.pt"
    if mask_kind(recipe) == "distilled" and (not segmenter.exists() or read_json(dataset / f"{stored}.json") != recipe):
        raise UserError(f"{segmenter}, which made the {name} masks, is missing or was replaced; {remedy}")
    if run:
        digests = inputs.file_digests({f"{name} segmenter": segmenter})
        inputs.require_same(read_json(run / "result.json"), digests, run, f"{remedy}.")
    return segmenter


def make_splits(
    kind: Kind,
    test_set: Dataset,
    source: str,
    count: int,
    clips_dir: Path | None,
    device: torch.device,
    parent: Path | None = None,
    run: Path | None = None,
) -> list[Dataset]:
    """Both splits of a kind for a dataset, with masks as `source` names them. What is missing is made first.

    parent: the folder that keeps them; None: that of the datasets. run: the one whose masks are meant.
    """
    dataset, render, names = test_set.folder.parent, test_set.render, source.split("+")
    meta = dataset_meta(run) if run else test_set.meta
    simulated = ["gt", "object"] if is_meta_world(meta["env"]) else ["gt"]
    files = {name: find_segmenter(meta, dataset, render, name, run) for name in names if name not in simulated}
    folder = render_shards(
        kind, parent or dataset.parent, test_set.meta, render, clips_dir, count, max(NOW, test_set.history - 1)
    )
    made = {name: segment(folder, render, meta[f"{name} masks"], file, device) for name, file in files.items()}
    return [*open_splits(folder, render, "+".join(made.get(name, name) for name in names)).values()]
