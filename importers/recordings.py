"""Recordings of any source, and how they become episodes with normalised actions."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mode
from typing import Any, Literal

import numpy as np

from common import media
from common.cli import UserError
from common.system import cpu_count
from importers.masks import Masks

SPLITS = ("train", "test")
MAX_SIZE = 4096
MAX_ONE_HOT_BYTES = 1e9
PERCENTILES = (0.1, 99.9)  # of the actions for training, in each dimension; they become -1 and 1


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The options of all sources of recordings."""

    name: str
    """name of the data set, the --env of the method scripts"""
    size: int = 64
    """height and width of a frame in pixels, a multiple of 8"""
    fit: Literal["crop", "pad", "squash"] = "crop"
    """how frames become square: crop takes the middle, pad adds black bars, squash changes the proportions"""
    fps: float | None = None
    """frames per second to take; of a folder of images, those that it has. None: every frame as it is stored"""
    stride: int | None = None
    """keep every n-th frame; an alternative to --fps"""
    reduce: Literal["last", "sum", "mean"] = "last"
    """what becomes of the actions between two frames that are taken: last suits targets such as joint positions, sum
    displacements, mean velocities"""
    clip_seconds: float | None = None
    """cuts recordings into episodes of this length, as long ones need; without --fps images count as a second each"""
    episodes: str | None = None
    """range of recordings to import, such as 0:50 for the first fifty; None: all"""
    test: float | None = None
    """fraction of the episodes, the last ones, to hold out; None: the source's own split, or else a tenth"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    workers: int = cpu_count()
    """processes; they have no influence on what is written"""

    def check(self) -> None:
        if self.size % 8 or not 0 < self.size <= MAX_SIZE:
            raise UserError(f"--size must be a multiple of 8, from 8 to {MAX_SIZE}")
        for flag, value in {"--fps": self.fps, "--clip-seconds": self.clip_seconds}.items():
            if value and not 0 < value < np.inf:
                raise UserError(f"{flag} must be positive")
        if self.workers < 1 or (self.stride is not None and self.stride < 1):
            raise UserError("--workers and --stride must be at least 1")
        if self.test is not None and not 0 <= self.test <= 1:
            raise UserError("--test is a fraction between 0 and 1")
        if self.fps and self.stride:
            raise UserError("--fps and --stride both select frames; give only one of them")
        self.episode_range()

    def episode_range(self) -> range:
        match = re.fullmatch(r"(\d*):(\d*)", self.episodes or ":")
        if not match:
            raise UserError(f"--episodes {self.episodes}: expected START:STOP, such as 0:50")
        return range(int(match[1] or 0), int(match[2] or sys.maxsize))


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
    read_frames: Callable[[np.ndarray], Iterator[np.ndarray]] | None = None  # by their numbers; None for a video
    mask_reader: Masks | None = None
    skip_if_broken: bool = False  # rather than refuse the whole import

    def __post_init__(self) -> None:
        if len(self.times) - len(self.action) not in (0, 1):
            raise UserError(f"{self.clip} has {len(self.times)} frames, but {len(self.action)} rows of actions")
        if not np.isfinite(self.action[: len(self.times) - 1]).all():
            raise UserError(f"{self.clip}: its actions have values that are not finite")


def decoded(recording: Recording) -> Iterator[np.ndarray]:
    """Its frames at their own resolution, uint8 (H, W, 3)."""
    if recording.read_frames:
        return recording.read_frames(recording.frames)
    if recording.clip.is_dir():
        return media.frames(recording.clip, recording.frames)
    if recording.clip.suffix.lower() == ".gif":
        return media.frames(recording.clip, recording.times)
    return media.distinct_frames(recording.clip, recording.times, strict=recording.skip_if_broken)


def with_same_action_width(recordings: list[Recording]) -> list[Recording]:
    """Leaves out, or refuses, recordings with another number of action dimensions than most have."""
    width = mode(recording.action.shape[1] for recording in recordings)
    for recording in recordings:
        if recording.action.shape[1] != width:
            problem = f"{recording.name}: its actions have {recording.action.shape[1]} columns, the others {width}"
            if not recording.skip_if_broken:
                raise UserError(problem)
            print(f"left out: {problem}")
    return [recording for recording in recordings if recording.action.shape[1] == width]


def as_categories(recordings: list[Recording]) -> None:
    """Turns actions that are a single integer into vectors of zeros and a one."""
    actions = [recording.action for recording in recordings]
    if actions and all(action.dtype.kind in "iub" and action.shape[1] == 1 for action in actions):
        categories = np.unique(np.concatenate(actions))
        if 8 * len(categories) * sum(map(len, actions)) > MAX_ONE_HOT_BYTES:
            raise UserError(f"actions: {len(categories):,} categories are too many; store continuous actions as floats")
        print(f"actions: single integers, taken as {len(categories)} categories")
        for recording in recordings:
            recording.action = (recording.action == categories).astype(np.float64)


def clock_ticks(times: np.ndarray) -> np.ndarray | None:
    """The tick of a steady clock at which each frame was taken, despite jitter and drops. None if the rate varies."""
    ticks = np.arange(len(times))
    period, start = np.polyfit(ticks, times, 1)
    gaps = np.diff(times)
    if abs(times - start - period * ticks).max() < 0.5 * period and gaps.max() < 1.7 * np.median(gaps):
        return ticks
    steps = np.round(gaps / np.median(gaps)).clip(min=1)
    period = gaps.sum() / steps.sum()
    errors = gaps / period - steps
    # Unlike jitter, a change of rate gives runs of errors with the same sign.
    if np.percentile(abs(errors), 90) > 0.4 or errors[1:] @ errors[:-1] > errors @ errors / 2:
        return None
    return np.append(0, np.cumsum(steps))


def frames_at_rate(recording: Recording, fps: float) -> np.ndarray:
    """Indices of the frames on display every 1/fps seconds. Where a variable rate pauses, none is taken twice."""
    times = recording.times
    if len(times) < 2:
        return np.arange(len(times))
    period = np.median(np.diff(times))
    if period <= 0:
        raise UserError(f"{recording.clip}: most frames share their timestamps; use --stride instead of --fps")
    if (ticks := clock_ticks(times)) is not None:
        mean_period = (times[-1] - times[0]) / ticks[-1]
        jitter = abs(np.diff(times) - np.diff(ticks) * mean_period).max()
        stride = round(1 / (fps * mean_period))
        tolerance = 0.01 + 2 * jitter / (times[-1] - times[0])  # the rate of a short clip is less certain
        if jitter > 0.001 and stride and abs(stride * mean_period * fps - 1) < tolerance:  # more than rounding to ms
            return np.unique(np.searchsorted(ticks, np.arange(0, ticks[-1] + 1, stride), "right") - 1)
        period = min(period, mean_period)
    if fps * period > 1.01:
        raise UserError(f"{recording.clip} has {1 / period:.4g} frames per second, fewer than --fps {fps:g}")
    beats = np.arange(times[0], times[-1] + media.SAME_TIME, 1 / fps)
    return np.unique(np.searchsorted(times, beats + media.SAME_TIME, "right") - 1)


def cut(recording: Recording, args: Settings) -> list[Recording]:
    """The episodes of a recording, at --fps and of --clip-seconds. Each has T actions; the last one leads out of it."""
    times, action = recording.times, recording.action
    kept = frames_at_rate(recording, args.fps) if args.fps else np.arange(0, len(times), args.stride or 1)
    if len(kept) < 2:
        return []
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


def assign_splits(episodes: list[Recording], test: float | None) -> None:
    """Holds out the last episodes, unless the source has its own split."""
    total = len(episodes)
    if test is not None:
        held_out = min(max(1, round(test * total)), total - 1)
    elif all(episode.split for episode in episodes):
        return
    else:
        held_out = max(2 if total > 9 else 1, total // 10)  # the agent's and background's shares compare two episodes
    for number, episode in enumerate(episodes):
        episode.split = SPLITS[number >= total - held_out]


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
