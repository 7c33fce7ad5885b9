"""Where a demonstrator waits. A policy that sees one frame and clones these steps would wait there forever.

Pauses are read from the agent's pose, not from the actions, which may be targets or displacements.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import numpy as np
import scipy.ndimage

from common.data import Dataset

RADIUS = 0.6  # of a usual step: an agent that stays this close to a pose is waiting there
MIN_STEPS = 3
HOLD_SHARE, MIN_HOLD = 0.1, 5  # steps that are kept of an episode's final rest, by its length and at least


def find(dataset: Dataset, code: np.ndarray) -> np.ndarray:
    """bool (T,): the transitions in which the agent waits, by a code (T, dim) of its pose.

    Slow motion is thinned out but not lost: a step stays whenever the agent has come further than the radius.
    """
    episodes = list(itertools.pairwise(dataset.episode_start))
    code = np.concatenate([scipy.ndimage.median_filter(code[a:b], (3, 1), mode="nearest") for a, b in episodes])
    steps = np.sort(np.linalg.norm(np.diff(code, axis=0), axis=1)[dataset.transitions])
    usual = steps[np.searchsorted(steps.cumsum(), steps.sum() / 2)]  # half of the way is covered in longer steps
    is_paused = np.zeros(len(code), bool)
    for start, end in episodes:
        anchor = end - 1
        for t in range(end - 2, start - 1, -1):  # backwards, so that the step which ends a pause stays
            if np.linalg.norm(code[t] - code[anchor]) < RADIUS * usual:
                is_paused[t] = True
            else:
                anchor = t
    return scipy.ndimage.binary_opening(is_paused, np.ones(MIN_STEPS))


def clock(is_paused: np.ndarray) -> np.ndarray:
    """A time (T + 1,) that stands still during pauses; without any, the number of the frame."""
    return np.concatenate([[0], np.cumsum(~is_paused)])


def later(dataset: Dataset, is_paused: np.ndarray, offsets: Sequence[int]) -> np.ndarray:
    """The frames (T, offsets) that lie so many steps of motion after each frame, or the last one of its episode."""
    moving = np.flatnonzero(~is_paused)
    last = dataset.episode_start[dataset.episode_of(np.arange(len(is_paused))) + 1] - 1
    return np.minimum(moving.take(clock(is_paused)[:-1, None] + offsets, mode="clip"), last[:, None])


def worth_cloning(dataset: Dataset, is_paused: np.ndarray, switches: np.ndarray, steps: int) -> np.ndarray:
    """bool (T,): all but the pauses. Of these, some of each final rest stays, so that a policy holds still at its goal.

    switches: two-valued actions (T, S). So many `steps` after each change stay too, since an arm waits while it grasps.
    """
    is_kept = ~is_paused
    for start, end in itertools.pairwise(dataset.episode_start):
        moving = start + np.flatnonzero(~is_paused[start : end - 1])
        if len(moving):
            rest = np.arange(moving[-1] + 1, end - 1)
            count = min(len(rest), max(MIN_HOLD, round(HOLD_SHARE * len(moving))))
            is_kept[rest[np.linspace(0, len(rest) - 1, count).astype(np.int64)]] = True
    changes = 1 + np.flatnonzero((np.abs(np.diff(switches, axis=0)) > 0).any(1))  # an episode's last NaN is no change
    is_kept[dataset.around(changes, range(steps))] = True
    return is_kept
