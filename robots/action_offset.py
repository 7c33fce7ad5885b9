"""Whether actions lag or lead the frames: the frame whose pose, or whose step from the one before, tells them best."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from sklearn.kernel_ridge import KernelRidge
from sklearn.metrics.pairwise import rbf_kernel
from sklearn.model_selection import GroupKFold, cross_val_predict

from common.data import Dataset
from robots import labels

OFFSETS = range(-6, 9)
MAX_SAMPLES = 400
MAX_ERROR = 0.7  # of a fit that says anything, in standard deviations of the actions
POSE_PENALTY, STEP_PENALTY = 0.003, 0.03  # a step holds more noise


@dataclass(frozen=True)
class Offset:
    """The action at t is the pose in frame t + frames, or else the step into that frame. In time, frames is 1."""

    frames: int
    is_pose: bool

    def describe(self) -> str:
        """A line for the user; a warning if a policy cannot learn to move from these actions."""
        frame = f"t{self.frames:+d}" if self.frames else "t"
        fit = f"the action at t fits the {'pose in' if self.is_pose else 'step into'} frame {frame} best"
        if self.frames > 1:
            return f"Offset {self.frames - 1:+d}: {fit}, so the actions lead the frames, as commands to a slow robot do"
        if self.frames == 1:
            return f"Offset 0: {fit}, as it should"
        cause = "hold no motion, as in a log of joint states" if self.is_pose else "lag the frames"
        return (
            f"warning: offset {self.frames - 1}: {fit}, not t+1. These actions {cause}, and a policy that clones them "
            f"may never move. Import the recordings again with an --action-shift that is larger by {1 - self.frames} "
            "(times the rows of the log for each frame of the dataset)"
        )


def held_out_error(x: np.ndarray, actions: np.ndarray, groups: np.ndarray, penalty: float) -> float:
    """Mean absolute error of kernel ridge regression. Squared, a few poses that no other episode has would decide."""
    x = (x - x.mean(0)) / np.sqrt(x.var(0).sum() + 1e-12)
    kernel = x @ x.T + rbf_kernel(x, gamma=0.5) + 1
    folds = GroupKFold(min(labels.FOLDS, len(set(groups))))
    predicted = cross_val_predict(KernelRidge(penalty, kernel="precomputed"), kernel, actions, groups=groups, cv=folds)
    return float(np.sqrt(np.square(predicted - actions).mean(1)).mean())


def estimate(dataset: Dataset, code: np.ndarray, labelled: np.ndarray) -> Offset | None:
    """From a pose code (T, dim) and the true actions of the transitions `labelled`. None if no offset fits."""
    if len(labelled) < labels.FOLDS:
        return None
    t = labelled[:: -(-len(labelled) // MAX_SAMPLES)]
    actions = dataset.rows["action"][t].astype(np.float64)
    actions = np.delete(actions, [*labels.switches(dataset, actions)], axis=1)  # a gripper takes its time
    variance = actions.var(0).mean() if actions.size else 0
    if variance < 1e-10:
        return None
    actions = (actions - actions.mean(0)) / np.sqrt(variance)
    groups = dataset.episode_of(t)
    if groups[0] == groups[-1]:
        groups = np.arange(len(t)) * labels.FOLDS // len(t)
    errors = {}
    for frames in OFFSETS:
        before, now = code[dataset.around(t, (frames - 1, frames))].astype(np.float64).swapaxes(0, 1)
        errors[Offset(frames, True)] = held_out_error(now, actions, groups, POSE_PENALTY)
        errors[Offset(frames, False)] = held_out_error(now - before, actions, groups, STEP_PENALTY)
    best = min(errors, key=errors.__getitem__)
    return best if errors[best] < MAX_ERROR else None


def describe(dataset: Dataset, code: np.ndarray, labelled: np.ndarray) -> str:
    offset = estimate(dataset, code, labelled)
    return offset.describe() if offset else "Offset between actions and frames: unknown, since none fits the labels"
