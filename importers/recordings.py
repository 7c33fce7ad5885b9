"""Recordings of any source, and how they become episodes with normalised actions."""

from __future__ import annotations

import os
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal

import numpy as np

from common import media
from common.cli import UserError

SPLITS = ("train", "test")
PERCENTILES = (0.1, 99.9)  # of the actions for training, in each dimension; they become -1 and 1


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What both kinds of sources have in common."""

    name: str
    """name of the data set, the --env of the method scripts"""
    size: int = 64
    """height and width of a frame in pixels, a multiple of 8"""
    fit: Literal["crop", "pad", "squash"] = "crop"
    """how frames become square: crop takes the middle, pad adds black bars, squash changes the proportions"""
    fps: float | None = None
    """frames per second to take; of a folder of images, those that it has. None: every frame as it is stored"""
    reduce: Literal["last", "sum", "mean"] = "last"
    """what becomes of the actions between two frames that are taken: last suits targets such as joint positions, sum
    displacements, mean velocities"""
    clip_seconds: float | None = None
    """cuts recordings into episodes of this length, as long ones need; without --fps images count as a second each"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    workers: int = len(os.sched_getaffinity(0))
    """processes; they have no influence on what is written"""


@dataclass
class Recording:
    """A recording, or a part of it that becomes an episode: T frames."""

    clip: Path
    name: str
    times: np.ndarray  # float64 (T,), in seconds
    frames: np.ndarray  # int64 (T,), their numbers in the recording
    action: np.ndarray  # (T, A) or (T-1, A), where A may be 0; row t leads from frame t to t+1
    masks: Path | None = None
    split: str | None = None

    def __post_init__(self) -> None:
        if len(self.times) - len(self.action) not in (0, 1):
            raise UserError(f"{self.clip} has {len(self.times)} frames, but {len(self.action)} rows of actions")
        if not np.isfinite(self.action[: len(self.times) - 1]).all():
            raise UserError(f"{self.clip}: its actions have values that are not finite")


def as_categories(recordings: list[Recording]) -> None:
    """Turns actions that are a single integer into vectors of zeros and a one."""
    actions = [recording.action for recording in recordings]
    if actions and all(action.dtype.kind in "iub" and action.shape[1] == 1 for action in actions):
        categories = np.unique(np.concatenate(actions))
        print(f"actions: single integers, taken as {len(categories)} categories")
        for recording in recordings:
            recording.action = (recording.action == categories).astype(np.float64)


def cut(recording: Recording, args: Settings) -> list[Recording]:
    """The episodes of a recording, at --fps and of --clip-seconds. Each has T actions; the last one leads out of it."""
    times, action = recording.times, recording.action
    kept = np.arange(len(times))
    if args.fps and len(times) > 1:
        rate = 1 / np.median(np.diff(times))
        if args.fps > 1.01 * rate:
            raise UserError(f"{recording.clip} has {rate:.4g} frames per second, fewer than --fps {args.fps:g}")
        # What is shown at each beat. Where a variable rate pauses, no frame is taken twice.
        beats = np.arange(times[0], times[-1] + media.SAME_TIME, 1 / args.fps)
        kept = np.unique(np.searchsorted(times, beats + media.SAME_TIME, "right") - 1)
    if args.reduce == "last":
        action = action[kept[1:] - 1]
    else:
        action = np.add.reduceat(action[: kept[-1]], kept[:-1])
        action = action / np.diff(kept)[:, None] if args.reduce == "mean" else action
    action = np.pad(action, ((0, 1), (0, 0)))
    number = ((times[kept] - times[0]) / (args.clip_seconds or np.inf) + 1e-6).astype(int)
    return [
        replace(recording, times=times[kept[part]], frames=recording.frames[kept[part]], action=action[part])
        for part in np.split(np.arange(len(kept)), np.flatnonzero(np.diff(number)) + 1)
        if len(part) > 1
    ]


def normalise_actions(episodes: list[Recording]) -> dict[str, Any]:
    """Brings each dimension to [-1, 1] by the episodes for training. Returns what was -1 and 1."""
    action = np.concatenate([episode.action[:-1] for episode in episodes if episode.split == "train"])
    is_category = ((action == 0) | (action == 1)).all()  # of which some are rare
    low, high = np.percentile(action, (0, 100) if is_category else PERCENTILES, axis=0)
    constant = high - low <= 1e-6 * abs(high)
    if constant.any():
        print(f"actions: dimensions {np.flatnonzero(constant).tolist()} do not move, and are stored as 0")
    for episode in episodes:
        episode.action = (2 * episode.action - low - high) / np.where(constant, np.inf, high - low)
    return {"action_dim": len(low), "action_low": low.tolist(), "action_high": high.tolist()}
