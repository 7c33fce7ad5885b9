"""The data of --relabel-rounds: an IDM on the codes of the policy's encoder corrects the inferred actions.

The encoder learns from the inferred actions of all videos, whose errors partly cancel. Its codes therefore depend less
on an episode's camera and colors than those of a network that has seen only the few labelled episodes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from torch import Tensor

from common import evaluation
from common.data import Dataset
from laptop_recipe import cloning

BATCH_SIZE = 64
LEARNING_RATE = 1e-3
EPOCHS = 24  # passes of the IDM over the labels
MIN_UPDATES = 1000


def inferred_transitions(actions: np.ndarray, labelled: np.ndarray) -> np.ndarray:
    """The transitions that have an action to clone, but no label. Behavior cloning has none."""
    return np.setdiff1d(np.flatnonzero(~np.isnan(actions[:, 0])), labelled)


def idm_settings(num_labels: int, max_updates: int) -> dict[str, Any]:
    """The changes to the policy's arguments with which the IDM trains."""
    updates = min(max(EPOCHS * num_labels // BATCH_SIZE, MIN_UPDATES), max_updates)
    return {"policy_updates": updates, "policy_lr": LEARNING_RATE, "batch_size": BATCH_SIZE}


def idm_inputs(codes: Tensor, dataset: Dataset, t: np.ndarray) -> Tensor:
    """From the codes of all frames, those before and after each transition t: (N, len(NEARBY) code_dim)."""
    return codes[dataset.around(t, cloning.NEARBY)].flatten(1)


@torch.no_grad()
def corrected(
    actions: np.ndarray, inferred: np.ndarray, idm: Callable[[Tensor], Tensor], codes: Tensor, dataset: Dataset
) -> np.ndarray:
    """A copy of the actions, averaged with the IDM's at the `inferred` transitions. The mean is better than either."""
    actions = actions.copy()
    for start in range(0, len(inferred), cloning.CHUNK):
        t = inferred[start : start + cloning.CHUNK]
        actions[t] = (actions[t] + idm(idm_inputs(codes, dataset, t)).clamp(-1, 1).cpu().numpy()) / 2
    return actions


def errors(before: np.ndarray, after: np.ndarray, inferred: np.ndarray, dataset: Dataset) -> dict[str, Any]:
    """The NMSE of the inferred actions before and after relabelling, against true ones outside the label budget."""
    t = np.intersect1d(inferred, dataset.labelled_transitions)
    if not len(t):
        return evaluation.not_measured("nmse", "all true actions are in the label budget")
    metrics: dict[str, Any] = {}
    for name, actions in (("nmse", after), ("nmse_before", before)):
        error = np.square(actions[t] - dataset.rows["action"][t]).mean()
        metrics |= evaluation.relative_error(name, error, evaluation.action_variance(dataset), "train")
    return metrics
