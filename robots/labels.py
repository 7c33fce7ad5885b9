"""What every way of inferring actions shares: the choice of labels, the error, and writing the result."""

from __future__ import annotations

import re
from typing import Any

import numpy as np

from common import action_columns, action_files
from common.cli import UserError, keep_settings, write_arrays
from common.data import Dataset

FOLDS = 5


def switches(dataset: Dataset, actions: np.ndarray) -> dict[int, np.ndarray]:
    """The dimensions of actions (N, A) that take exactly two values, such as a gripper's, with these values."""
    columns = action_columns.from_meta(dataset.meta)
    single = [place.start for place in action_columns.dimensions(columns) if place.stop == place.start + 1]
    return {dimension: values for dimension in single if len(values := np.unique(actions[:, dimension])) == 2}


def is_begun(dataset: Dataset, name: str) -> bool:
    """Whether any split has a file of these actions."""
    return any(dataset.folder.parent.glob(f"*/[0-9]*.actions-{name}.h5"))


def claim(dataset: Dataset, name: str, settings: dict[str, Any]) -> None:
    """Records how the actions of this name are made. UserError if some were made in another way, or are stale."""
    if not re.fullmatch(r"[\w-]+", name) or name == action_files.TRUE:
        raise UserError(f"--name {name}: take letters, digits and hyphens, but not {action_files.TRUE}")
    path, pattern = action_files.settings_path(dataset, name), f"*/[0-9]*.actions-{name}.h5"
    if not is_begun(dataset, name):  # an earlier try made nothing
        path.unlink(missing_ok=True)
    for split in dataset.meta["shards"]:
        action_files.require_current(dataset, name, split)
    keep_settings(path, settings, f"Repeat them to resume, take another --name, or delete {path.parent / pattern}.")


def write(dataset: Dataset, name: str, inferred: np.ndarray, labelled: np.ndarray) -> None:
    """Stores actions (N, A) for all transitions of a split. The transitions `labelled` keep their true actions."""
    actions = np.full((dataset.shard_start[-1], inferred.shape[1]), np.nan, np.float32)
    actions[dataset.transitions] = inferred
    actions[labelled] = dataset.rows["action"][labelled]
    is_labelled = np.zeros(len(actions), bool)
    is_labelled[labelled] = True
    inputs = action_files.inputs_of(dataset, name, dataset.split) or dataset
    for shard, path in enumerate(action_files.files(dataset, name)):
        rows = slice(*dataset.shard_start[shard : shard + 2])
        arrays = {"action": actions[rows], "labelled": is_labelled[rows]}
        write_arrays(path, arrays | {"checksums": np.array(action_files.checksums(inputs, shard))})


def choose_labelled(args: Any, train_set: Dataset, borrowed: int = 0) -> np.ndarray:
    """The transitions whose true actions may be used, sorted. args: num_labels, num_episodes and seed.

    borrowed: the number of labels from other datasets. With these, none are needed of this one.
    """
    if "action" not in train_set.rows:
        raise UserError(f"{train_set.folder} has no actions to learn from; label_actions.py --labels-from borrows some")
    if args.num_labels is not None and args.num_episodes is not None:
        raise UserError("give --num-labels or --num-episodes, not both")
    count = len(train_set.labelled_transitions) if args.num_labels is None else args.num_labels
    if args.num_episodes is not None:
        episodes = train_set.labelling_order(args.seed)
        if not (0 if borrowed else 1) <= args.num_episodes <= len(episodes):
            raise UserError(
                f"--num-episodes {args.num_episodes}: {train_set.folder} has {len(episodes):,} with actions"
            )
        count = sum(map(len, episodes[: args.num_episodes]))
    if count < 0 or count + borrowed < FOLDS:
        raise UserError(f"{train_set.folder}: {count} labels are too few, cross-validation needs {FOLDS}")
    return train_set.labelled(count, args.seed) if count else np.empty(0, np.int64)


def snap(actions: np.ndarray, switches: dict[int, np.ndarray]) -> np.ndarray:
    """Rounds switches to their nearer value, in place. Regression turns a step into a ramp, which starts too early."""
    for dimension, (low, high) in switches.items():
        actions[:, dimension] = np.where(actions[:, dimension] > (low + high) / 2, high, low)
    return actions


def nmse(inferred: np.ndarray, true: np.ndarray, variance: float) -> float | None:
    """Mean squared error, relative to the variance, where there are true actions. None without any, or any variance."""
    error = np.square(inferred - true)[np.isfinite(true).all(1)]
    return float(error.mean() / variance) if variance and len(error) else None
