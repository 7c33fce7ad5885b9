"""The data of the counterfactual probe: from states of the expert, a random action that is held for SPAN steps.

Branches are stored as a dataset. Each is an episode of the frames t-2 to t+SPAN, with the simulator's `pose`.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from tqdm import tqdm

from common.advice import mask_kind
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset, stored_name
from common.tasks import is_meta_world
from lamtools.segmentation import labelling, prompts
from lamtools.segmentation.student import load_student
from lamtools.segmentation.weights import load_predictor
from trained.loading import dataset_meta

NOW = 2  # the place of frame t in a branch
SPAN = 4
PER_EPISODE = 60  # branches at most, so that they show many episodes
SHARDS = {"train": 15, "test": 5}  # no episode of the expert is in two of them
SETTINGS = ("env", "image_size", "action_dim", "quality", "camera_scale", "color_scale")
SEED = 0xB4A2


def play_branches(env: Any, rng: np.random.Generator) -> Iterator[list[dict[str, np.ndarray]]]:
    """Endless branches, with a row for each frame. After each, the expert continues from its state at t."""
    from common.sim.experts import load_expert  # only here: they import the simulators
    from common.sim.rendering import mujoco

    expert = load_expert(env.task.name, "scripted" if is_meta_world(env.task.name) else "student")
    kind = mujoco.mjtState.mjSTATE_INTEGRATION
    physics = np.empty(mujoco.mj_stateSize(env.model, kind))
    while True:
        state = env.reset(seed=int(rng.integers(2**63)))[0]["state"]
        for _ in range(PER_EPISODE):
            random_action = rng.uniform(-1, 1, env.action_space.shape).astype(np.float32)
            rows: list[dict[str, np.ndarray]] = []
            for frame in range(NOW + 1 + SPAN):
                action = expert(state) if frame <= NOW else random_action
                observation, _, terminated, _, _ = env.step(action)
                if rows:
                    rows[-1]["action"] = action
                rows.append(observation | {"pose": env.data.qpos.copy(), "action": np.full_like(action, np.nan)})
                if frame <= NOW:
                    state, is_solved = observation["state"], terminated
                    mujoco.mj_getState(env.model, env.data, physics, kind)
            mujoco.mj_setState(env.model, env.data, physics, kind)
            mujoco.mj_forward(env.model, env.data)
            yield rows
            if is_solved:
                break


def write_shard(path: Path, branches: Iterator[list[dict[str, np.ndarray]]]) -> None:
    from common.sim.envs import stack_rows  # only here: it imports the simulators

    rows = [row for branch in branches for row in branch]
    write_arrays(path, stack_rows(rows) | {"episode_start": np.arange(0, len(rows) + 1, NOW + 1 + SPAN)})


def render_branches(parent: Path, meta: dict[str, Any], render: str, clips_dir: Path | None, count: int) -> Path:
    """Renders what is missing of `count` branches. Returns their folder, named by a hash of settings and clips."""
    from common.sim.envs import make_test_env  # only here: it imports the simulators

    per_shard = -(-count // sum(SHARDS.values()))
    settings = {name: meta[name] for name in SETTINGS} | {"renders": [render], "shards": SHARDS, "per_shard": per_shard}
    with contextlib.closing(make_test_env(meta, render, clips_dir, None, masks=True)) as env:
        digest = hashlib.sha256(str([settings, len(env.clips)]).encode())
        for clip in env.clips[: 1 if meta["backgrounds"] == "synthetic" else None]:  # those take long to generate
            digest.update(np.ascontiguousarray(clip.frames).data)
        folder = parent / f"{meta['env']}-branches-{digest.hexdigest()[:8]}"
        paths = [folder / split / f"{number:05d}.h5" for split in SHARDS for number in range(SHARDS[split])]
        if missing := [path for path in paths if not path.exists()]:
            print(f"{folder}: rendering {len(missing) * per_shard:,} branches, once for all runs", flush=True)
            write_json(folder / "meta.json", settings)
            for path in tqdm(missing, "branches", unit="file", disable=None):
                rng = np.random.default_rng([SEED, paths.index(path)])
                write_shard(path, itertools.islice(play_branches(env, rng), per_shard))
    return folder


def open_branches(folder: Path, render: str, masks: str = "gt") -> dict[str, Dataset]:
    return {split: Dataset(folder.parent, folder.name, split, render=render, mask_source=masks) for split in SHARDS}


def segment_branches(folder: Path, render: str, recipe: dict[str, Any], segmenter: Path, device: torch.device) -> str:
    """Makes the missing masks as a dataset's NAME.json says, by its distilled segmenter or SAM. Returns their name."""
    kind = mask_kind(recipe)
    origin = segmenter.read_bytes() if kind == "distilled" else str(recipe).encode()
    name = f"{kind}-{hashlib.sha256(origin).hexdigest()[:8]}"
    splits = open_branches(folder, render)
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


def first_boxes(branches: Dataset) -> np.ndarray:
    """SAM's prompts (N, 4). Branches begin in any pose, so each gets the box around the simulator's first mask."""
    boxes = prompts.with_margin(np.concatenate(prompts.first_boxes(branches, [branches.render])), branches.image_size)
    return np.where(np.isnan(boxes), prompts.usual_box(branches, [branches.render]), boxes)


def find_segmenter(meta: dict[str, Any], dataset: Path, render: str, name: str, run: Path | None) -> Path:
    """The file of the segmenter that distilled the masks of a name. UserError if new frames cannot get such masks."""
    remedy = "--branch-masks gt takes the simulator's" if run else "the counterfactual probe needs other masks"
    recipe = meta.get(f"{name} masks", {})
    if not (recipe.get("distilled") or "resolution" in recipe):
        raise UserError(f"{run or dataset} has no {name} masks that can be made for new frames; {remedy}")
    if run and (copy := run / f"{name}.{render}.pt").exists():
        return copy
    stored = stored_name(dataset, name, render)
    segmenter = dataset / f"{stored}.{render}.pt"
    if mask_kind(recipe) == "distilled" and (not segmenter.exists() or read_json(dataset / f"{stored}.json") != recipe):
        raise UserError(f"{segmenter}, which made the {name} masks, is missing or was replaced; {remedy}")
    return segmenter


def make_branches(
    test_set: Dataset,
    source: str,
    count: int,
    clips_dir: Path | None,
    device: torch.device,
    parent: Path | None = None,
    run: Path | None = None,
) -> list[Dataset]:
    """Both splits of a dataset's branches, with masks as `source` names them. What is missing is made first.

    parent: the folder that keeps them; None: that of the datasets. run: the one whose masks are meant.
    """
    dataset, render, names = test_set.folder.parent, test_set.render, source.split("+")
    meta = dataset_meta(run) if run else test_set.meta
    simulated = ["gt", "object"] if is_meta_world(meta["env"]) else ["gt"]
    files = {name: find_segmenter(meta, dataset, render, name, run) for name in names if name not in simulated}
    folder = render_branches(parent or dataset.parent, test_set.meta, render, clips_dir, count)
    made = {name: segment_branches(folder, render, meta[f"{name} masks"], file, device) for name, file in files.items()}
    return [*open_branches(folder, render, "+".join(made.get(name, name) for name in names)).values()]
