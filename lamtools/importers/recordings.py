"""The flags that all sources share, and the recordings that their readers return."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Literal

import numpy as np
import tyro

from common.action_columns import Column
from common.cli import UserError
from common.system import cpu_count
from lamtools.importers import left_out
from lamtools.importers.masks import Masks

SPLITS = ("train", "test")
KEEP_UNEVEN = "--uneven-steps keep imports the frames as they are"
Shift = Literal[-9, -8, -7, -6, -5, -4, -3, -2, -1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
Reader = Callable[[np.ndarray], Iterator[np.ndarray]]  # a recording's frames, by their ascending numbers


@dataclass(frozen=True)
class Inherited:
    """What --add takes from the dataset that the recordings join."""

    flags: Collection[str] = ()  # the names of those that are the dataset's, rather than the command's
    depth_range: tuple[float, float] | None = None
    lacks_depth_range: bool = False  # earlier versions did not record it
    columns: Sequence[Column] = ()
    time_step: float | None = None
    shards: Mapping[str, int] = field(default_factory=dict)  # how many each split had before this addition
    was_added: bool = False  # whether the dataset has this addition already, and only lacks some of its shards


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
    """frames per second to take, which must divide the source's rate; of a folder of images, those that it has. None:
    the lowest rate among them"""
    stride: int | None = None
    """keep every n-th frame; an alternative to --fps"""
    uneven_steps: Literal["refuse", "keep"] | None = None
    """what becomes of recordings whose frames repeat or freeze, or whose frame rate varies. keep also leaves an
    episode whole where its timestamps show a stall. None: refuse"""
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
    reduce: Literal["last", "sum", "mean"] | None = None
    """what becomes of continuous actions between two frames that are taken: last suits targets such as joint positions,
    sum displacements, mean velocities. None: last, unless that loses much of the motion"""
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
    inherited: tyro.conf.Suppress[Inherited] = field(default_factory=Inherited, compare=False)

    def check(self) -> None:
        """Refuses flags that contradict each other."""
        if self.fps and self.stride:
            raise UserError("--fps and --stride both select frames; give only one of them")
        if self.pixel_range and not -np.inf < self.pixel_range[0] < self.pixel_range[1] < np.inf:
            raise UserError("--pixel-range takes a lower and a higher number")
        if self.log_start is not None and self.time_column == "none":
            raise UserError("--log-start needs a time column")
        if not self.actions and (self.time_column or self.log_start is not None):
            raise UserError("--time-column and --log-start need --actions")
        if self.log_gaps and (not self.actions or self.time_column == "none"):
            raise UserError("--log-gaps needs --actions with a time column")
        if self.second_camera and not vars(self)["camera"]:
            raise UserError("--second-camera needs --camera, which names the first")
        self.episode_range()

    def episode_range(self) -> range:
        match = re.fullmatch(r"(\d*):(\d*)", self.episodes or ":")
        if not match:
            raise UserError(f"--episodes {self.episodes}: expected START:STOP, such as 0:50")
        return range(int(match[1] or 0), int(match[2] or sys.maxsize))


@dataclass(frozen=True)
class Log:
    """The time in which each row of a table is in effect, in seconds since its recording's first frame."""

    start: np.ndarray  # float64 (rows,), ascending
    end: np.ndarray  # the next row's start, unless the logger stalled or stopped
    step: float  # the usual time between two rows

    def __getitem__(self, rows: slice) -> Log:
        return Log(self.start[rows], self.end[rows], self.step)

    def totals(self, amounts: np.ndarray, times: np.ndarray) -> np.ndarray:
        """How much falls between each two `times`, if each row spreads its amount evenly over its time."""
        after = np.cumsum(amounts, dtype=np.float64)
        return np.diff(np.interp(times, np.c_[self.start, self.end].ravel(), np.c_[after - amounts, after].ravel()))

    def covers(self, times: np.ndarray) -> np.ndarray:
        """Between which two `times` it has rows."""
        return self.totals(self.end - self.start, times) > np.diff(times) / 2 - 1e-9


@dataclass
class Recording:
    """A recording, or a part of it that becomes an episode: T frames."""

    clip: Path
    name: str
    times: np.ndarray  # float64 (T,), in seconds
    frames: np.ndarray  # int64 (T,), their numbers in the recording
    action: np.ndarray  # (T, A) or (T-1, A), with A = 0 if it is action-free; row t leads from frame t to t+1
    read_frames: Reader
    masks: Masks | None = None
    split: str | None = None
    skip_if_broken: bool = False  # rather than refuse the whole import
    action_names: list[str] | None = None  # of its columns, if the source has any
    columns: list[Column] | None = None  # their kinds, see `with_columns`
    flip: str = "none"  # what turns the stored frames upright
    channels: str = "rgb"  # the order of their colors
    origin: float = 0.0  # of an episode: the time of its recording's first frame
    action_frames: np.ndarray | None = None  # if its table has rows only for these frames; `action` repeats them
    log: Log | None = None  # if `action` holds the rows of a log instead: when each applies
    logged: np.ndarray | None = None  # bool (T-1,): the transitions that have an action, unless all do
    has_clock: bool = True  # False if `times` count a second for each frame
    fingerprint: str = ""  # of its frames; empty if they cannot be read
    depth_range: tuple[float, float] | None = None  # of depth maps: the values that become black and white
    task: str = ""
    images: Sequence[str] = ()  # the file names of a folder's frames
    ends: str | None = None  # of arrays: the --episode-ends by which it was cut out of them

    @property
    def is_labelled(self) -> bool:
        return bool(self.action.shape[1])

    def __post_init__(self) -> None:
        if not self.log and len(self.times) - len(self.action) not in (0, 1):
            raise UserError(f"{self.clip} has {len(self.times)} frames, but {len(self.action)} rows of actions")

    @property
    def period(self) -> float:
        """The usual seconds between two frames; 0 if they have no clock."""
        return float(np.median(np.diff(self.times))) if self.has_clock and len(self.times) > 1 else 0.0

    def decoded(self) -> Iterator[np.ndarray]:
        """Its frames at their own resolution, uint8 (H, W, 3)."""
        return self.read_frames(self.frames)


def without_broken(recordings: list[Recording], problem_of: Callable[[Recording], str | None]) -> list[Recording]:
    """Leaves out the recordings that have a problem. UserError if one of them may not be skipped, or none is left."""
    problems = [problem_of(recording) for recording in recordings]
    for recording, problem in zip(recordings, problems):
        if problem and (not recording.skip_if_broken or all(problems)):
            raise UserError(problem)
    left_out.report((recording.name, problem) for recording, problem in zip(recordings, problems) if problem)
    return [recording for recording, problem in zip(recordings, problems) if not problem]
