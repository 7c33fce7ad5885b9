"""Inferred actions, stored beside a dataset under a name, as masks are.

    data/push/actions-ten.json             how they were made
    data/push/train/00000.actions-ten.h5   `action` float32 (T, A), NaN at an episode's last frame; `labelled` bool (T,)

Where `labelled` is true, the action is the true one, and the others were inferred from these. `checksums`
are those of the shard's frames and masks at that time: once these change, the actions are refused.
"""

from __future__ import annotations

import itertools
import zlib
from pathlib import Path
from typing import Any

import numpy as np

from common import advice
from common.cli import UserError, read_json
from common.data import Dataset, open_arrays

TRUE = "true"  # the name of the dataset's own actions


def files(dataset: Dataset, name: str) -> list[Path]:
    return [dataset.folder / f"{shard:05d}.actions-{name}.h5" for shard in range(len(dataset.shards))]


def settings_path(dataset: Dataset, name: str) -> Path:
    return dataset.folder.parent / f"actions-{name}.json"


def checksums(dataset: Dataset, shard: int) -> list[int]:
    """Of the first and last frame of a shard's episodes, and of all its masks: a correction may touch only a few."""
    arrays = dataset.shards[shard]
    frames = masks = zlib.crc32(arrays["episode_start"].data)
    for start, end in itertools.pairwise(arrays["episode_start"]):
        frames = zlib.crc32(arrays[f"{dataset.render}/observation"][[start, end - 1]].data, frames)
    for kind, mask_files in dataset.sources["masks"] if dataset.has_masks else ():
        masks = zlib.crc32(mask_files[shard][f"{dataset.render}/{kind}"].data, masks)
    return [frames, masks]


def recorded_settings(dataset: Dataset, name: str) -> dict[str, Any]:
    path = settings_path(dataset, name)
    return read_json(path) if path.exists() else {}


def adopt_columns(dataset: Dataset, columns: dict[str, Any]) -> None:
    """Gives a split without actions those columns of `action_columns.to_meta`, with NaN in every row."""
    dataset.meta |= columns
    dataset.rows["action"] = np.full((dataset.shard_start[-1], columns["action_dim"]), np.nan, np.float32)


def inputs_of(dataset: Dataset, name: str, split: str) -> Dataset | None:
    """A split with the render and masks from which these actions are inferred; None if the masks have been deleted."""
    settings = recorded_settings(dataset, name)
    render = "distractor" if settings.get("distractors", "distractor" in dataset.meta["renders"]) else "clean"
    try:
        return Dataset(
            dataset.folder.parents[1], dataset.env, split, render=render, mask_source=settings.get("mask_source", "gt")
        )
    except UserError:
        return None


def require_current(dataset: Dataset, name: str, split: str) -> None:
    """UserError if the stored actions of a split were inferred from other frames, masks or labels than it has now."""
    inputs = inputs_of(dataset, name, split)
    if inputs is None:
        return
    settings = recorded_settings(dataset, name)
    has_other_columns = "columns" in settings and bool(inputs.meta["action_dim"])
    if "columns" in settings:
        adopt_columns(inputs, settings["columns"])
    has_other_masks = any(inputs.meta.get(key) != value for key, value in settings.items() if key.endswith(" masks"))
    for shard, path in enumerate(files(inputs, name)):
        if not path.exists():
            continue
        stored = open_arrays(path)
        true = inputs.rows["action"][inputs.shard_start[shard] : inputs.shard_start[shard + 1]]
        now = checksums(inputs, shard)
        before = stored.get("checksums", now)  # older files have none
        if before[0] != now[0] or len(true) != len(stored["action"]):
            changed = "frames"
        elif before[1] != now[1] or has_other_masks:
            changed = "masks"
        elif has_other_columns or not np.array_equal(true[stored["labelled"]], stored["action"][stored["labelled"]]):
            changed = "true actions"
        else:
            frames_file = inputs.folder / f"{shard:05d}.h5"
            if "checksums" not in stored and frames_file.stat().st_mtime > path.stat().st_mtime + 1:
                print(f"warning: {frames_file} is newer than {path.name}; infer the actions anew unless it is a copy")
            continue
        raise UserError(
            f"the {changed} of {inputs.folder} have changed since the actions {name} were inferred. Run "
            f"`python -m robots.label_actions` with another --name, or after deleting "
            f"{inputs.folder.parent}/*/*.actions-{name}.h5"
        )


def read(dataset: Dataset, name: str) -> tuple[np.ndarray, np.ndarray]:
    """The actions (T, A) of a split, and the transitions whose action is the true one.

    Adds their settings and a checksum to `dataset.meta`, since a run depends on them. UserError if they are stale.
    A dataset without actions also takes on the columns of the one that lent its labels.
    """
    if name == TRUE:
        if "action" not in dataset.rows:
            raise UserError(f"{dataset.folder} has no true actions")
        return dataset.rows["action"], dataset.labelled_transitions
    paths = files(dataset, name)
    if missing := [path for path in paths if not path.exists()]:
        command = advice.command("robots.label_actions", dataset.folder.parent, "--name", name)
        raise UserError(f"{missing[0]} is missing; make the actions with `{command}`, or use --actions {TRUE}")
    settings = dataset.meta[f"{name} actions"] = read_json(settings_path(dataset, name))
    require_current(dataset, name, dataset.split)
    if "columns" in settings:
        adopt_columns(dataset, settings["columns"])
    shards = [open_arrays(path) for path in paths]
    if all("checksums" in shard for shard in shards):
        inputs = [part for shard in shards for part in (shard["checksums"], shard["action"][shard["labelled"]])]
        settings["checksum"] = zlib.crc32(b"".join(part.tobytes() for part in inputs))
    labelled = np.flatnonzero(np.concatenate([shard["labelled"] for shard in shards]))
    return np.concatenate([shard["action"] for shard in shards]), labelled
