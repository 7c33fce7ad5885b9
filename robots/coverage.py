"""How far a split's poses lie from the labelled ones, and which recordings to label next.

A decoder is accurate near the poses that it has seen. Poses are rows of a code, compared by Euclidean distance.
"""

from __future__ import annotations

import numpy as np
import pandas as pd
from sklearn.metrics import pairwise_distances

from common.data import Dataset
from lamtools.recordings.sources import recording_names

POSES = 16  # of each episode, evenly spaced
MAX_EPISODES = 500  # among which the next ones are chosen
SUGGESTIONS = 3
CHUNK = 4096


def nearest(poses: np.ndarray, others: np.ndarray) -> np.ndarray:
    """The distance from each of `poses` (N, D) to the closest of `others` (M, D)."""
    chunks = np.array_split(poses, -(-len(poses) // CHUNK))
    return np.concatenate([pairwise_distances(chunk, others).min(1) for chunk in chunks])


def held_out_distance(poses: np.ndarray, folds: list[np.ndarray]) -> float:
    """The mean distance from a labelled pose to those of the other folds: that at which errors are cross-validated."""
    return float(np.concatenate([nearest(poses[fold], np.delete(poses, fold, axis=0)) for fold in folds]).mean())


def most_helpful(poses: np.ndarray, distances: np.ndarray) -> list[int]:
    """The episodes whose labels would lower the summed `distances` (E, POSES) of all `poses` most, chosen greedily."""
    episodes = np.sort(np.argsort(-distances.mean(1))[:MAX_EPISODES])
    everywhere = poses[episodes].reshape(-1, poses.shape[2])
    to_episode = np.stack([nearest(everywhere, poses[episode]) for episode in episodes])
    left = distances[episodes].ravel()
    chosen: list[int] = []
    for _ in range(min(SUGGESTIONS, len(episodes))):
        best = np.minimum(to_episode, left).sum(1).argmin()
        left = np.minimum(to_episode[best], left)
        chosen.append(int(episodes[best]))
    return list(dict.fromkeys(chosen))


def table(
    dataset: Dataset, code: np.ndarray, labelled: np.ndarray, known: np.ndarray, folds: list[np.ndarray]
) -> pd.DataFrame:
    """A row for each recording whose labels were not used: its `distance`, and the rank of the few to `label_next`.

    code: (T, D), the poses of `dataset`. labelled: its transitions whose actions were used.
    known, folds: the poses (N, D) of the cross-validation, and its folds. Distances are multiples of theirs.
    """
    episodes = np.setdiff1d(np.arange(len(dataset.episode_start) - 1), dataset.episode_of(labelled))
    if not len(episodes):
        return pd.DataFrame(columns=["distance", "label_next"]).rename_axis("recording")
    first, last = dataset.episode_start[episodes], dataset.episode_start[episodes + 1] - 1
    poses = code[np.linspace(first, last, POSES, axis=1).astype(np.int64)]
    distances = nearest(poses.reshape(-1, code.shape[1]), known).reshape(-1, POSES)
    rows = pd.DataFrame({"recording": np.array(recording_names(dataset))[episodes]})
    rows["distance"] = distances.mean(1) / (held_out_distance(known, folds) + 1e-9)
    ranks = {episode: rank for rank, episode in enumerate(most_helpful(poses, distances), 1)}
    rows["label_next"] = pd.Series(ranks, dtype="Int64")
    return rows.groupby("recording", sort=False).agg({"distance": "mean", "label_next": "min"})
