"""Recordings of any source, and how they become episodes with normalised actions."""

from __future__ import annotations

import itertools
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from statistics import mode
from typing import Annotated, Any, Literal

import numpy as np
import tyro

from common import media
from common.action_columns import Column, encode, to_meta
from common.cli import UserError
from common.system import cpu_count
from lamtools.importers.actions import action_kinds, is_damaged
from lamtools.importers.actions.choice import CHOOSE
from lamtools.importers.actions.clock import Log
from lamtools.importers.actions.merging import merge_actions, merge_in_time
from lamtools.importers.files import left_out, video_index
from lamtools.importers.masks import Masks

SPLITS = ("train", "test")
MAX_SIZE = 4096
Shift = Literal[-9, -8, -7, -6, -5, -4, -3, -2, -1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9]


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The options of all sources of recordings."""

    name: str
    """name of the data set, the --env of the method scripts"""
    size: int = 64
    """height and width of a frame in pixels, a multiple of 8"""
    fit: Literal["crop", "pad", "squash"] = "crop"
    """how frames become square: crop takes the middle, pad adds black bars, squash changes the proportions"""
    second_camera: str | None = None
    """a camera beside --camera, whose view fills the lower half of each frame"""
    fps: float | None = None
    """frames per second to take; of a folder of images, those that it has. None: every frame as it is stored"""
    stride: int | None = None
    """keep every n-th frame; an alternative to --fps"""
    skip_frames: int | None = None
    """drop so many frames, and their actions, from the start of each recording"""
    actions: Path | None = None
    """folder of actions, named as the recordings: for clip.mp4 clip.npy, .csv, .tsv or .txt, with a row for each frame
    or a column of times; or the --export of label_actions.py. A recording without a file is action-free. They replace
    the actions of a LeRobot dataset or of arrays"""
    action_header: Literal["yes", "no"] | None = None
    """whether a first row of numbers in --actions, such as 0,1,2, is a header; None: inferred"""
    time_column: str | None = None
    """name or number of the column by which the rows of --actions are matched to frames, perhaps with its unit (s, ms,
    us, ns), as in stamp:ms; none matches them by position. None: inferred"""
    log_start: float | None = None
    """seconds from the first frame to the first row of --actions, negative if the log began earlier; None: inferred"""
    log_gaps: Literal["drop", "rest"] | None = None
    """what a pause in a steady log of --actions means. drop: the logger stalled, and these frames are left out; rest:
    nothing happened, so columns that are summed are 0 and others keep their value. None: drop"""
    action_shift: Annotated[Shift | None, tyro.conf.arg(metavar="ROWS")] = None
    """row t + shift of the actions leads from frame t to t+1: 1 if row t is the pose in frame t, as in a log of joint
    states. From -9 to 9; None: that of the arrays' layout, or 0"""
    reduce: Literal["last", "sum", "mean"] = "last"
    """what becomes of continuous actions between two frames that are taken: last suits targets such as joint positions,
    sum displacements, mean velocities"""
    action_columns: tuple[str, ...] | None = None
    """names, or numbers from 0, of the columns that are actions; None: all but counters, times, flags and empty ones"""
    action_kinds: tuple[str, ...] | None = None
    """overrules the printed table of action columns, as in gripper=switch 'd*=continuous,sum,-5:5': a column's name or
    number, then its kind (continuous, angle, switch, category, still), merging (last, sum, mean, nonzero) or range"""
    flip: Literal["none", "vertical", "horizontal", "both"] | None = None
    """how to mirror the stored frames; vertical turns OpenGL's upright. None: as the source's layout needs, or none"""
    channels: Literal["rgb", "bgr"] | None = None
    """the order in which the source stores its colors; None: that of its layout, or rgb"""
    pixel_range: tuple[float, float] | None = None
    """the values that become black and white, in depth maps and other frames of more than 8 bits; None: inferred"""
    clip_seconds: float | None = None
    """cuts recordings into episodes of this length, as long ones need; without --fps images count as a second each"""
    episodes: str | None = None
    """range of recordings to import, such as 0:50 for the first fifty; None: all"""
    add: bool = False
    """adds the recordings to the finished dataset --name, and reads them as it was: with its size, fit, frame rate,
    flip, channels, range of depths and action columns"""
    copies: Literal["skip", "keep"] | None = None
    """what becomes of a recording whose frames are those of another, or of one in the dataset; None: skip"""
    test: float | None = None
    """fraction of the episodes, the last ones, to hold out; None: the source's own split, or else a tenth"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    workers: int = cpu_count()
    """processes; they have no influence on what is written"""
    inherited: tyro.conf.Suppress[Mapping[str, Any]] = field(default_factory=dict, compare=False)
    """no flag: what --add has taken from the dataset"""

    def check(self) -> None:
        if self.size % 8 or not 0 < self.size <= MAX_SIZE:
            raise UserError(f"--size must be a multiple of 8, from 8 to {MAX_SIZE}")
        for flag, value in {"--fps": self.fps, "--clip-seconds": self.clip_seconds}.items():
            if value and not 0 < value < np.inf:
                raise UserError(f"{flag} must be positive")
        if self.workers < 1 or (self.stride is not None and self.stride < 1):
            raise UserError("--workers and --stride must be at least 1")
        if self.skip_frames is not None and self.skip_frames < 0:
            raise UserError("--skip-frames must not be negative")
        if self.test is not None and not 0 <= self.test <= 1:
            raise UserError("--test is a fraction between 0 and 1")
        if self.fps and self.stride:
            raise UserError("--fps and --stride both select frames; give only one of them")
        if self.pixel_range and not -np.inf < self.pixel_range[0] < self.pixel_range[1] < np.inf:
            raise UserError("--pixel-range takes a lower and a higher number")
        if self.log_start is not None and (self.time_column == "none" or not np.isfinite(self.log_start)):
            raise UserError("--log-start is a number of seconds, and needs a time column")
        if not self.actions and (self.time_column or self.log_start is not None):
            raise UserError("--time-column and --log-start need --actions")
        if self.log_gaps and (not self.actions or self.time_column == "none"):
            raise UserError("--log-gaps needs --actions with a time column")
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
    action: np.ndarray  # (T, A) or (T-1, A), with A = 0 if it is action-free; row t leads from frame t to t+1
    masks: Path | None = None
    split: str | None = None
    read_frames: Callable[[np.ndarray], Iterator[np.ndarray]] | None = None  # by their numbers; None for a video
    mask_reader: Masks | None = None
    skip_if_broken: bool = False  # rather than refuse the whole import
    action_names: list[str] | None = None  # of its columns, if the source has any
    columns: list[Column] | None = None  # their kinds, see `with_columns`; None: all are continuous
    flip: str = "none"  # what `read_frames` does to the stored frames
    origin: float = 0.0  # of an episode: the time of its recording's first frame
    action_frames: np.ndarray | None = None  # if its table has rows only for these frames; `action` repeats them
    log: Log | None = None  # if `action` holds the rows of a log instead: when each applies
    logged: np.ndarray | None = None  # bool (T-1,): the transitions that have an action, unless all do
    has_clock: bool = True  # False if `times` count a second for each frame
    fingerprint: str = ""  # of its frames; empty if they cannot be read
    depth_range: tuple[float, float] | None = None  # of depth maps: the values that become black and white
    task: str = ""
    ends: str | None = None  # of arrays: the --episode-ends by which it was cut out of them

    @property
    def is_labelled(self) -> bool:
        return bool(self.action.shape[1])

    def __post_init__(self) -> None:
        if self.log:
            return
        if len(self.times) - len(self.action) not in (0, 1):
            raise UserError(f"{self.clip} has {len(self.times)} frames, but {len(self.action)} rows of actions")
        for column in np.flatnonzero(is_damaged(self.action[: len(self.times) - 1]).any(axis=0)):
            raise UserError(self.not_finite(int(column)))

    def not_finite(self, column: int) -> str:
        name = self.action_names[column] if self.action_names else column
        return f"{self.clip}: its actions have values that are not finite, in column {name}; {CHOOSE}"


def decoded(recording: Recording, deep: bool = False) -> Iterator[np.ndarray]:
    """Its frames at their own resolution, uint8 (H, W, 3). deep: see `video_index.distinct_frames`."""
    if recording.read_frames:
        return recording.read_frames(recording.frames)
    if recording.clip.is_dir():
        return media.frames(recording.clip, recording.frames)
    if recording.clip.suffix.lower() == ".gif":
        return media.frames(recording.clip, recording.times)
    return video_index.distinct_frames(recording.clip, recording.times, recording.skip_if_broken, deep)


def frames_of(recording: Recording, numbers: np.ndarray) -> Iterator[np.ndarray]:
    """Frames by ascending numbers, which may repeat."""
    distinct, counts = np.unique(numbers, return_counts=True)
    part = replace(recording, times=recording.times[distinct], frames=distinct, action=np.empty((len(distinct), 0)))
    for frame, count in zip(decoded(part), counts):
        yield from itertools.repeat(frame, count)


def without_broken(recordings: list[Recording], problem_of: Callable[[Recording], str | None]) -> list[Recording]:
    """Leaves out the recordings that have a problem. UserError if one of them may not be skipped, or none is left."""
    problems = [problem_of(recording) for recording in recordings]
    for recording, problem in zip(recordings, problems):
        if problem and (not recording.skip_if_broken or all(problems)):
            raise UserError(problem)
    left_out.report((recording.name, problem) for recording, problem in zip(recordings, problems) if problem)
    return [recording for recording, problem in zip(recordings, problems) if not problem]


def with_same_action_width(recordings: list[Recording]) -> list[Recording]:
    """Leaves out, or refuses, recordings with another number of action dimensions than most have."""
    width = mode([recording.action.shape[1] for recording in recordings if recording.is_labelled] or [0])

    def problem_of(recording: Recording) -> str | None:
        own = recording.action.shape[1]
        return (
            f"{recording.name}: its actions have {own} columns, the others {width}" if own not in (0, width) else None
        )

    return without_broken(recordings, problem_of)


def column_names(recordings: list[Recording]) -> list[str]:
    """The source's names of the action columns, made unique; action_0, action_1 ... where it has none."""
    unnamed = [""] * max(recording.action.shape[1] for recording in recordings)
    given = next((recording.action_names for recording in recordings if recording.action_names), unnamed)
    names = [name if name and not name.isdecimal() else f"action_{place}" for place, name in enumerate(given)]
    return [f"{name}_{place}" if names.count(name) > 1 else name for place, name in enumerate(names)]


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


def check_action_frames(recording: Recording, kept: np.ndarray, episode: np.ndarray) -> None:
    """A table that skips frames must have a row for each transition, and none within one."""
    rows = np.asarray(recording.action_frames)
    missing = np.setdiff1d(kept[:-1][np.diff(episode) == 0], rows)
    surplus = np.setdiff1d(rows, kept)
    if len(missing) or len(surplus):
        cause = f"no row for frame {missing[0]}" if len(missing) else f"a row for the skipped frame {surplus[0]}"
        raise UserError(
            f"{recording.clip}: its actions have {cause}; if they were exported from a dataset, "
            "repeat that import's --fps, --stride, --skip-frames and --clip-seconds"
        )


def cut(recording: Recording, args: Settings) -> list[Recording]:
    """The episodes of a recording, at --fps and of --clip-seconds. Each has T actions; the last one leads out of it."""
    times, action = recording.times, recording.action
    kept = frames_at_rate(recording, args.fps) if args.fps else np.arange(0, len(times), args.stride or 1)
    kept = kept[kept >= (args.skip_frames or 0)]
    if len(kept) < 2:
        return []
    merges = [column.merge for column in recording.columns or ()] or [str(args.reduce)] * action.shape[1]
    number = ((times[kept] - times[0]) / (args.clip_seconds or np.inf) + 1e-6).astype(int)
    if recording.logged is not None:  # an episode ends where its actions do
        number += np.append(0, np.cumsum(~recording.logged))[kept]
    if recording.action_frames is not None:
        check_action_frames(recording, kept, number)
        merges = []  # each row is a whole transition already
    if recording.log:
        action = merge_in_time(action, recording.log, times[kept] - times[0], merges)
    else:
        action = merge_actions(action, kept, merges)
    action = np.pad(action, ((0, 1), (0, 0)))
    episode = partial(replace, recording, origin=times[0], log=None, logged=None)
    return [
        episode(times=times[kept[part]], frames=recording.frames[kept[part]], action=action[part])
        for part in np.split(np.arange(len(kept)), np.flatnonzero(np.diff(number)) + 1)
        if len(part) > 1
    ]


def in_held_out_order(episodes: list[Recording]) -> list[Recording]:
    """The episodes, so that any number of last ones holds the last of each task, in proportion, and not its first."""
    totals = Counter(episode.task for episode in episodes)
    seen: Counter[str] = Counter()
    progress = []
    for episode in episodes:
        progress.append(seen[episode.task] / max(totals[episode.task] - 1, 1))
        seen[episode.task] += 1
    return [episodes[place] for place in np.argsort(progress, kind="stable")]


def assign_splits(episodes: list[Recording], test: float | None, added: bool = False) -> None:
    """Holds out the last episodes of each task, unless the source has its own split.

    Both splits get labelled ones if possible.

    added: whether they join a dataset, which has a test split already.
    """
    total = len(episodes)
    if test is not None:
        held_out = round(test * total) if added else min(max(1, round(test * total)), total - 1)
    elif all(episode.split for episode in episodes):
        return
    else:
        held_out = max(2 if total > 9 else 1, total // 10)  # the agent's and background's shares compare two episodes
        tasks = sum(count > 1 for count in Counter(episode.task for episode in episodes).values())
        held_out = min(max(held_out, min(tasks, total // 3)), total - added)
    labelled = [episode for episode in episodes if episode.is_labelled]
    others = [episode for episode in episodes if not episode.is_labelled]
    count = held_out if labelled else 0
    if labelled and others and held_out:
        count = min(max(1, round(held_out * len(labelled) / total)), len(labelled) - 1)
    for group, last in ((labelled, count), (others, held_out - count)):
        for number, episode in enumerate(in_held_out_order(group)):
            episode.split = SPLITS[number >= len(group) - last]


def normalise_actions(episodes: list[Recording], fixed: list[Column] | None = None) -> dict[str, Any]:
    """Brings the actions to [-1, 1] by the episodes for training, and prints how. Returns the mapping for meta.json.

    fixed: the mapping of the dataset that they are added to.
    """
    labelled = [episode for episode in episodes if episode.is_labelled]
    columns = fixed or []
    if labelled and not fixed:
        train = [episode.action[:-1] for episode in labelled if episode.split == "train"]
        if not train:
            raise UserError(f"{labelled[0].clip} has actions, but no recording of the train split has any")
        everything = np.concatenate([episode.action[:-1] for episode in labelled])
        columns = labelled[0].columns or [Column(name, low=0, high=0) for name in column_names(labelled)]
        columns = action_kinds.fit_ranges(columns, np.concatenate(train), everything)
        print(action_kinds.describe(columns))
    elif labelled:
        action_kinds.warn_of_misfit(columns, np.concatenate([episode.action[:-1] for episode in labelled]))
    for episode in labelled:
        try:
            episode.action = np.pad(encode(columns, episode.action[:-1]), ((0, 1), (0, 0)))
        except ValueError as error:
            raise UserError(f"{episode.clip}: its actions do not fit the dataset's columns ({error})") from error
    return to_meta(columns)
