"""Linear probes of a finished run's latent actions, on its dataset and on branches. See docs/metrics.md."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from sklearn.preprocessing import StandardScaler
from torch import Tensor

from common import evaluation
from common.advice import mask_kind
from common.cli import UserError, read_json
from common.data import NO_LABELS, Batch, Dataset, open_split, stored_name
from common.tasks import is_meta_world
from lamtools.robot.ridge import ridge_errors
from trained.branches import NOW, SPAN, open_branches, render_branches, segment_branches
from trained.loading import dataset_meta

Encode = Callable[[Batch], Tensor]
Recipes = dict[str, tuple[dict[str, Any], Path]]


def open_dataset(run: Path, run_args: Any, fields: list[str]) -> list[Dataset]:
    """Both splits as the run had them. UserError if files are missing, or its masks were made anew in another way."""
    meta = dataset_meta(run)
    splits = [open_split(run_args, split, fields, meta["shards"][split]) for split in ("train", "test")]
    for name, recipe in splits[0].meta.items():
        if name.endswith(" masks") and recipe != meta.get(name, recipe):
            raise UserError(f"{splits[0].folder.parent} has other {name} than {run}")
    return splits


def mask_recipes(meta: dict[str, Any], dataset: Path, render: str, source: str, run: Path | None = None) -> Recipes:
    """The settings and segmenter's file of each mask in `source` that is not the simulator's.

    meta: the dataset's settings when the model was trained. run: its folder, which may hold a copy of the segmenter.
    """
    simulated = ["gt", "object"] if is_meta_world(meta["env"]) else ["gt"]
    remedy = "--branch-masks gt takes the simulator's" if run else "the counterfactual probe needs other masks"
    recipes = {}
    for name in (name for name in source.split("+") if name not in simulated):
        recipe = meta.get(f"{name} masks", {})
        if not (recipe.get("distilled") or "resolution" in recipe):
            raise UserError(f"{run or dataset} has no {name} masks that can be made for new frames; {remedy}")
        stored = stored_name(dataset, name, render)
        segmenter = dataset / f"{stored}.{render}.pt"
        if run and (copy := run / f"{name}.{render}.pt").exists():
            segmenter = copy
        elif mask_kind(recipe) == "distilled":
            if not segmenter.exists() or read_json(dataset / f"{stored}.json") != recipe:
                raise UserError(f"{segmenter}, which made the {name} masks, is missing or was replaced; {remedy}")
        recipes[name] = recipe, segmenter
    return recipes


def make_branches(
    parent: Path,
    test_set: Dataset,
    source: str,
    recipes: Recipes,
    count: int,
    clips_dir: Path | None,
    device: torch.device,
) -> list[Dataset]:
    """Both splits of a dataset's branches, with masks as `source` names them. What `parent` lacks is made first."""
    render = test_set.render
    folder = render_branches(parent, test_set.meta, render, clips_dir, count)
    made = {name: segment_branches(folder, render, *recipe, device) for name, recipe in recipes.items()}
    return [*open_branches(folder, render, "+".join(made.get(name, name) for name in source.split("+"))).values()]


def latents(
    encode: Encode, fields: list[str], device: torch.device, dataset: Dataset, t: np.ndarray, k: int = 1
) -> np.ndarray:
    """z (N, d_z) between the frames t and t+k."""
    if unknown := set(fields) - {*dataset.sources, *dataset.rows}:
        raise UserError(f"{dataset.folder} has no {', '.join(sorted(unknown))}, which the script's FIELDS name")
    dataset.offset = k
    return evaluation.outputs(encode, dataset, fields, t, device, "latent actions").numpy()


def by_dimension(name: str, errors: np.ndarray) -> dict[str, Any]:
    return {name: float(errors.mean()), f"{name}_per_dimension": errors.tolist()}


def dataset_probes(
    encode: Encode, fields: list[str], device: torch.device, splits: list[Dataset], max_samples: int, k: int = 1
) -> dict[str, Any]:
    """`nmse` by least squares and `ridge_nmse`, from the same `max_samples` transitions of each split."""
    train_set, test_set = splits
    if not len(test_set.labelled_episodes):
        return evaluation.not_measured("nmse", NO_LABELS) | evaluation.not_measured("ridge_nmse", NO_LABELS)
    rows = [split.some(max_samples, labelled=True) for split in splits]
    x, x_test = (latents(encode, fields, device, split, t, k) for split, t in zip(splits, rows))
    y, y_test = (split.rows["action"][t] for split, t in zip(splits, rows))
    variance = evaluation.action_variance(train_set)
    metrics = evaluation.nmse(torch.tensor(x), torch.tensor(y), torch.tensor(x_test), torch.tensor(y_test), variance)
    if metrics["nmse"] is None:
        return metrics | evaluation.not_measured("ridge_nmse", metrics["nmse_reason"])
    groups = train_set.episode_of(rows[0])
    if train_set.render == "distractor" and "background" in train_set.shards[0]:
        groups = train_set.load("background")[groups]
    return metrics | by_dimension("ridge_nmse", ridge_errors(x, y, groups, x_test, y_test) / variance)


def counterfactual_probes(
    encode: Encode, fields: list[str], device: torch.device, branches: list[Dataset], trained_offset: int
) -> dict[str, Any]:
    """How well z and its controls tell the branches' random actions. trained_offset: the largest k in training."""

    def features(split: Dataset, t: np.ndarray) -> dict[str, np.ndarray]:
        z = partial(latents, encode, fields, device, split)
        steps = [z(t + step) for step in range(SPAN if trained_offset < SPAN else 1)]
        poses = split.load("pose").reshape(len(t), NOW + 1 + SPAN, -1)
        motion = np.concatenate([poses[:, NOW, None], np.diff(poses, axis=1)], axis=1)
        return {
            "k1": steps[0],
            f"k{SPAN}": np.hstack(steps) if trained_offset < SPAN else z(t, SPAN),
            "without_future": latents(lambda batch: encode(evaluation.without_future(batch)), fields, device, split, t),
            "pose_k1": motion[:, : NOW + 2].reshape(len(t), -1),
            f"pose_k{SPAN}": motion.reshape(len(t), -1),
        }

    rows = [split.episode_start[:-1] + NOW for split in branches]
    train, test = map(features, branches, rows)
    y, y_test = (split.rows["action"][t] for split, t in zip(branches, rows))
    shards = np.searchsorted(branches[0].shard_start, rows[0], "right")
    metrics: dict[str, Any] = {}
    for name in train:
        x, x_test = train[name], test[name]
        if name.startswith("pose"):  # its columns have different units
            x, x_test = map(StandardScaler().fit(x).transform, (x, x_test))
        metrics |= by_dimension(f"counterfactual_{name}", ridge_errors(x, y, shards, x_test, y_test) / y_test.var(0))
    return metrics
