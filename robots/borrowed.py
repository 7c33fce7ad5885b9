"""Labels from other datasets of the same robot and camera, such as play or another task's demonstrations.

    others = open_all(folders, train_set)
    joined = Joined(train_set, others)    # its `borrowed` transitions have actions on the scale of `train_set`

They teach the decoder of label_actions.py, and no policy clones them.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch

from common import action_columns, action_files
from common.action_columns import Column
from common.cli import UserError
from common.data import Dataset, consecutive_groups
from common.tasks import is_meta_world
from lamtools.recordings.aligned import Aligned
from lamtools.recordings.scene import Scene
from lamtools.recordings.sources import source_file

MAX_RANGE_RATIO = 8  # of two datasets' ranges of a column; centimeters and millimeters differ by more
DOUBTFUL_RANGE_RATIO = 2
MIN_OFFSET = 0.05  # between the labels of two datasets, as a share of the range, that gets a warning


def columns_by_name(dataset: Dataset) -> dict[str, Column]:
    return {column.name: column for column in action_columns.from_meta(dataset.meta)}


def frame_rate(dataset: Dataset) -> float | None:
    """Frames per second, if the import knew them. Sources without a clock count a second for each of their frames."""
    path = source_file(dataset.folder / "00000.h5")
    steps = np.diff(np.load(path)["time"]) if path.exists() else np.empty(0)
    steps = steps[steps > 0]
    if not len(steps) or (np.median(steps) == (dataset.meta.get("stride") or 1) and not dataset.meta.get("fps")):
        return None
    return round(float(1 / steps.mean()), 1)  # after --fps, the steps may alternate


def geometry(dataset: Dataset) -> dict[str, Any]:
    """What must be the same for a motion in the frames to mean the same action. None: unknown."""
    shared = {"render": dataset.render, "frame size": dataset.image_size}
    if dataset.render != "video":
        env = dataset.meta["env"]
        robot = "Meta-World" if is_meta_world(env) else env.partition("-")[0]
        return shared | {"robot": robot, "camera": " ".join(dataset.meta.get("camera", ["the task's"]))}
    aspect_ratios = [round(width / height, 2) for height, width in dataset.meta.get("source_shapes", [])]
    aspect_ratio = aspect_ratios[0] if len(set(aspect_ratios)) == 1 else None
    fit = None if aspect_ratio == 1 else dataset.meta.get("fit")
    shared["number of cameras"] = 2 if dataset.meta.get("second_camera") else 1
    return shared | {"aspect ratio": aspect_ratio, "--fit": fit, "frame rate": frame_rate(dataset)}


def span(column: Column) -> str:
    return f"{column.low:.3g} to {column.high:.3g}"


def range_ratio(own: Column, other: Column) -> float:
    """How many times wider the wider range of two continuous columns is; 1 for other kinds."""
    if not own.kind == other.kind == "continuous":
        return 1
    widths = [own.high - own.low, other.high - other.low]
    return max(widths) / min(widths)


def mismatch(own: Column, other: Column) -> str | None:
    """Why the values of another dataset's column are not in the units of this one; None if they may be."""
    if own.kind == "still":
        return None
    if other.kind == "still":
        allowed = {"category": own.values, "switch": (own.low, own.high)}.get(own.kind)
        margin = own.high - own.low
        fits = other.low in allowed if allowed else own.low - margin <= other.low <= own.high + margin
        return None if fits else f"rests at {other.low:.3g}, which is not among the values"
    if own.kind != other.kind:
        return f"is a {other.kind} column, not a {own.kind} one as"
    if own.merge != other.merge:
        return f"was merged by {other.merge}, not by {own.merge} as"
    if own.kind == "category":
        unknown = [value for value in other.values if value not in own.values + other.unseen]
        return f"has the category {unknown[0]}, which is not" if unknown else None
    if own.kind == "continuous":
        fits = range_ratio(own, other) < MAX_RANGE_RATIO and other.low < own.high and own.low < other.high
    else:
        is_as_wide = np.isclose(other.high - other.low, own.high - own.low)
        fits = bool(is_as_wide and (own.kind == "angle" or np.isclose(own.low, other.low)))
    return None if fits else f"has other units, or another range in --action-kinds: {span(other)}, not {span(own)} as"


def require_compatible(own: Dataset, other: Dataset) -> None:
    """UserError that names the first difference in frame geometry, columns or units. Prints what is only doubtful."""
    prefix = f"--labels-from {other.folder.parent}"
    theirs = geometry(other)
    for name, value in geometry(own).items():
        is_close = name == "frame rate" and value and theirs[name] and math.isclose(value, theirs[name], rel_tol=0.1)
        if None not in (value, theirs.get(name)) and value != theirs[name] and not is_close:
            raise UserError(f"{prefix}: its {name} is {theirs[name]}, and that of {own.folder.parent} is {value}")
    columns = columns_by_name(other)
    if columns.keys() != columns_by_name(own).keys():
        raise UserError(f"{prefix}: its action columns are {', '.join(columns)}, not {', '.join(columns_by_name(own))}")
    for name, column in columns_by_name(own).items():
        if reason := mismatch(column, columns[name]):
            raise UserError(f"{prefix}: {name} {reason} in {own.folder.parent}")
        if range_ratio(column, columns[name]) > DOUBTFUL_RANGE_RATIO:
            spans = f"{span(columns[name])}, not {span(column)}"
            print(f"warning: {prefix}: {name} is taken to have the same units, although it spans {spans}")
        if column.kind == "still" != columns[name].kind:
            print(f"{prefix}: {name} is left out, since it is still in {own.folder.parent}")


def open_one(folder: Path, own: Dataset, needs_masks: bool) -> Dataset:
    prefix = f"--labels-from {folder}"
    if not (folder / "meta.json").exists():
        raise UserError(f"{prefix}: it has no meta.json; give a dataset's folder, such as data/play")
    folder = folder if folder.name.strip(".") else folder.resolve()
    other = Dataset(folder.parent, folder.name, "train", render=own.render, mask_source=own.mask_source)
    if not len(other.labelled_episodes):
        raise UserError(f"{prefix}: its train split has no actions")
    if needs_masks and not other.has_masks:
        raise UserError(f"{prefix}: it has no {own.mask_source} masks; both datasets need the same --mask-source")
    return other


def open_all(folders: Sequence[Path], own: Dataset, needs_masks: bool = True) -> list[Dataset]:
    """The train splits of these datasets. Without actions, `own` takes each column from the first that moves it."""
    others: list[Dataset] = []
    for folder in folders:
        other = open_one(folder, own, needs_masks)
        if any(folder.samefile(each.folder.parent) for each in (own, *others)):
            raise UserError(f"--labels-from {folder}: its labels are used already")
        others.append(other)
    if others and not own.meta["action_dim"]:
        columns = columns_by_name(others[0])
        for other in others:
            still = {name for name, column in columns.items() if column.kind == "still"}
            columns |= {name: column for name, column in columns_by_name(other).items() if name in still}
        action_files.adopt_columns(own, action_columns.to_meta([*columns.values()]))
    for other in others:
        require_compatible(own, other)
    return others


def align(other: Dataset, scene: Scene) -> Aligned:
    """A split, aligned with the borrowing dataset's scene. UserError if most of it shows another."""
    moved = Aligned(other, scene)
    moved.names = [f"{other.folder.parent}: {name}" for name in moved.names]
    if scene.has_edges and 2 * sum(camera.warp is None for camera in moved.cameras) > len(moved.cameras):
        raise UserError(
            f"--labels-from {other.folder.parent}: most of its recordings show another scene or camera position. "
            "If robot and camera are the same nonetheless, add --no-align"
        )
    return moved


def disagreements(own: Dataset, other: Dataset, predicted: np.ndarray, true: np.ndarray) -> list[str]:
    """Warnings of columns in which a decoder from the other's labels misses the own ones (N, A) by a constant."""
    columns = action_columns.from_meta(own.meta)
    guesses, truths = (action_columns.decode(columns, each) for each in (predicted, true))
    warnings = []
    for column in (column for column in columns if column.kind in ("continuous", "angle")):
        errors, width = guesses[column.name] - truths[column.name], column.high - column.low
        if column.kind == "angle":
            errors = (errors + width / 2) % width - width / 2
        low, offset, high = np.quantile(errors, [0.25, 0.5, 0.75])
        if abs(offset) > max(2 * (high - low), MIN_OFFSET * width):
            warnings.append(
                f"warning: {other.folder.parent} and {own.folder.parent} disagree on {column.name}: for the same "
                f"motion, the borrowed labels differ by {offset:+.3g}. If the robot was recalibrated between them, "
                "correct the logs and import them again, or leave this dataset out of --labels-from"
            )
    return warnings


def checksum(dataset: Dataset) -> int:
    """Of a split's frames, masks and actions."""
    shards = [action_files.checksums(dataset, shard) for shard in range(len(dataset.shards))]
    return zlib.crc32(dataset.rows["action"][dataset.labelled_transitions].tobytes() + np.array(shards).tobytes())


def converted_actions(other: Dataset, columns: Sequence[Column]) -> np.ndarray:
    """A dataset's actions (T, A) as another with these columns would store them. They may exceed -1 to 1."""
    actions = np.full((other.shard_start[-1], sum(column.width for column in columns)), np.nan, np.float32)
    t = other.labelled_transitions
    values = action_columns.decode(action_columns.from_meta(other.meta), other.rows["action"][t])
    actions[t] = np.hstack([column.encode(values[column.name]) for column in columns])
    return actions


class Joined(Dataset):
    """A split with the episodes of others behind its own, which keep their numbers. Only for `read` and `batch`."""

    def __init__(self, own: Dataset, others: Sequence[Dataset]) -> None:
        cached = ("transitions", "labelled_episodes", "labelled_transitions")
        vars(self).update({name: value for name, value in vars(own).items() if name not in cached})
        self.parts = [own, *others]
        self.shard_start = np.cumsum([0, *(part.shard_start[-1] for part in self.parts)])
        starts = [start + part.episode_start[:-1] for start, part in zip(self.shard_start, self.parts)]
        self.episode_start = np.concatenate([*starts, self.shard_start[-1:]])
        columns = action_columns.from_meta(own.meta)
        actions = [own.rows["action"], *(converted_actions(other, columns) for other in others)]
        self.rows = {"action": np.concatenate(actions)}
        self.borrowed = self.labelled_transitions[self.labelled_transitions >= self.shard_start[1]]

    def read(self, name: str, index: np.ndarray, pin: bool = False) -> torch.Tensor:
        groups = consecutive_groups(index[:, 0], self.shard_start)
        return torch.cat(
            [self.parts[part].read(name, index[here] - self.shard_start[part], pin) for part, here in groups]
        )
