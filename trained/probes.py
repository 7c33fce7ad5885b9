"""Linear probes of a finished run's latent actions, on its dataset and on rendered data. See docs/metrics.md."""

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
from common.cli import UserError
from common.data import NO_LABELS, Batch, Dataset, open_split
from lamtools.recordings.ridge import ridge_errors
from trained.loading import dataset_meta
from trained.own_data import require_own_data
from trained.probe_data import NOW, PROBED_STEPS, SPAN

Encode = Callable[[Batch], Tensor]


def open_dataset(run: Path, run_args: Any, fields: list[str]) -> list[Dataset]:
    """Both splits as the run had them. UserError if files are missing, or are not the run's."""
    shards = dataset_meta(run)["shards"]
    splits = [open_split(run_args, split, fields, shards[split]) for split in ("train", "test")]
    require_own_data(run, splits[0])
    return splits


def latents(
    encode: Encode, fields: list[str], device: torch.device, dataset: Dataset, t: np.ndarray, k: int = 1
) -> Tensor:
    """z (N, d_z) between the frames t and t+k."""
    if unknown := set(fields) - {*dataset.sources, *dataset.rows}:
        raise UserError(f"{dataset.folder} has no {', '.join(sorted(unknown))}, which the script's FIELDS name")
    dataset.offset = k
    return evaluation.outputs(encode, dataset, fields, t, device, "latent actions")


def by_dimension(name: str, errors: np.ndarray) -> dict[str, Any]:
    return {name: float(errors.mean()), f"{name}_per_dimension": errors.tolist()}


def dataset_probes(
    encode: Encode, fields: list[str], device: torch.device, splits: list[Dataset], max_samples: int, k: int = 1
) -> dict[str, Any]:
    """`nmse` by least squares and `ridge_nmse`, from the same `max_samples` transitions of each split."""
    train_set, test_set = splits
    if not len(test_set.labelled_episodes):
        return evaluation.not_measured("nmse", NO_LABELS) | evaluation.not_measured("ridge_nmse", NO_LABELS)
    x, y, x_test, y_test = evaluation.probe_samples(partial(latents, encode, fields, device, k=k), splits, max_samples)
    variance = evaluation.action_variance(train_set)
    metrics = evaluation.nmse(x, y, x_test, y_test, variance)
    if metrics["nmse"] is None:
        return metrics | evaluation.not_measured("ridge_nmse", metrics["nmse_reason"])
    groups = train_set.episode_of(train_set.some(max_samples, labelled=True))
    if train_set.render == "distractor" and "background" in train_set.shards[0]:
        groups = train_set.load("background")[groups]
    errors = ridge_errors(x.numpy(), y.numpy(), groups, x_test.numpy(), y_test.numpy())
    return metrics | by_dimension("ridge_nmse", errors / variance)


def paper_episodes_probe(
    encode: Encode, fields: list[str], device: torch.device, excerpts: list[Dataset], k: int = 1
) -> dict[str, Any]:
    """`nmse_paper_episodes`: the least-squares probe, fitted and tested on excerpts of the paper's episodes."""
    samples = []
    for split in excerpts:
        t = (split.episode_start[:-1, None] + split.meta.get("now", NOW) + np.arange(PROBED_STEPS)).ravel()
        t = t[split.frames_left(t) >= min(k, split.frames_left(t).max())]  # the others would get a smaller k
        samples += [latents(encode, fields, device, split, t, k), torch.from_numpy(split.rows["action"][t])]
    x, y, x_test, y_test = samples
    metrics = evaluation.nmse(x, y, x_test, y_test, y.var(0).mean().item())
    if "warning" in metrics:
        metrics["nmse_warning"] = metrics.pop("warning").replace("--probe-size, add data", "--paper-episodes")
    return {name.replace("nmse", "nmse_paper_episodes"): value for name, value in metrics.items()}


def counterfactual_probes(
    encode: Encode, fields: list[str], device: torch.device, branches: list[Dataset], trained_offset: int
) -> dict[str, Any]:
    """How well z and its controls tell the branches' random actions. trained_offset: the largest k in training."""

    now = branches[0].meta.get("now", NOW)
    blind = partial(evaluation.without_future, history=branches[0].history)

    def features(split: Dataset, t: np.ndarray) -> dict[str, Any]:
        z = partial(latents, encode, fields, device, split)
        steps = [z(t + step) for step in range(SPAN if trained_offset < SPAN else 1)]
        poses = split.load("pose").reshape(len(t), now + 1 + SPAN, -1)[:, now - NOW :]
        motion = np.concatenate([poses[:, NOW, None], np.diff(poses, axis=1)], axis=1)
        return {
            "k1": steps[0],
            f"k{SPAN}": np.hstack(steps) if trained_offset < SPAN else z(t, SPAN),
            "without_future": latents(lambda batch: encode(blind(batch)), fields, device, split, t),
            "pose_k1": motion[:, : NOW + 2].reshape(len(t), -1),
            f"pose_k{SPAN}": motion.reshape(len(t), -1),
        }

    rows = [split.episode_start[:-1] + now for split in branches]
    train, test = map(features, branches, rows)
    y, y_test = (split.rows["action"][t] for split, t in zip(branches, rows))
    shards = np.searchsorted(branches[0].shard_start, rows[0], "right")
    metrics: dict[str, Any] = {}
    for name in train:
        x, x_test = np.asarray(train[name]), np.asarray(test[name])
        if name.startswith("pose"):  # its columns have different units
            x, x_test = map(StandardScaler().fit(x).transform, (x, x_test))
        metrics |= by_dimension(f"counterfactual_{name}", ridge_errors(x, y, shards, x_test, y_test) / y_test.var(0))
    return metrics
