"""Frames that repeat: those of a camera that is slower than its file, and those of one that has frozen."""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Iterable

import numpy as np

from common.cli import UserError
from lamtools.importers.content import MOVED, SAMPLES, thumbnail
from lamtools.importers.recordings import KEEP_UNEVEN, Recording, Settings, without_broken
from lamtools.importers.time_step import stride_of

WINDOW = 96  # frames that are checked, in the middle of a recording
MAX_REPEATS = 8  # a picture that stays for more frames is a pause, or frozen
NOISE = 12  # levels by which a codec changes a picture that stays
# The limits of `unevenness`, which is twice the share of repeats. Irregular ones may be an agent's short pauses.
MAX_REGULAR, MAX_IRREGULAR = 0.05, 0.4
JITTER = 1 / 6  # of that unevenness, which remains at the camera's own rate since some pictures arrive late
MAX_STRIDE = 30  # that is suggested
Samples = list[tuple[Recording, np.ndarray]]  # recordings, each with its `new_pictures`


def new_pictures(peaks: np.ndarray) -> np.ndarray:
    """For each transition, by its largest change: 1 if the scene moves, 0 if it repeats amid motion, and else NaN."""
    pictures = np.full(len(peaks), np.nan)
    for before, after in itertools.pairwise(np.flatnonzero(peaks > np.maximum(MOVED, peaks.max() / 4))):
        if after - before <= MAX_REPEATS and (4 * peaks[before + 1 : after] < min(peaks[[before, after]])).all():
            pictures[before:after] = np.arange(after - before) == 0
    return pictures


def unevenness(pictures: np.ndarray, stride: int) -> float:
    """The relative mean deviation of the number of `new_pictures` in a step of `stride` frames; NaN if unknown."""
    counts = np.convolve(pictures, np.ones(stride), "valid") if len(pictures) >= stride else np.empty(0)
    counts = counts[np.isfinite(counts)]
    return float(abs(counts / counts.mean() - 1).mean()) if len(counts) > 1 and counts.any() else math.nan


def usual_unevenness(samples: Samples, strides: Iterable[int]) -> float:
    """The median over recordings, each at its stride; NaN if unknown."""
    values = [unevenness(pictures, stride) for (_, pictures), stride in zip(samples, strides)]
    return float(np.nanmedian(values)) if np.isfinite(values).any() else math.nan


def intervals(pictures: np.ndarray) -> list[int]:
    """The frames from each repeat to the next, where the scene moves all the while."""
    pairs = itertools.pairwise(np.flatnonzero(np.diff(pictures) == -1))
    return [int(after - before) for before, after in pairs if np.isfinite(pictures[before:after]).all()]


def check_slow_camera(samples: Samples, args: Settings) -> None:
    """Refuses repeats that make the steps uneven."""
    samples = [(one, pictures) for one, pictures in samples if unevenness(pictures, stride_of(one, args)) >= 0]
    if sum(np.nansum(pictures) for _, pictures in samples) < 10:
        return
    spacing = np.array([interval for _, pictures in samples for interval in intervals(pictures)])
    is_regular = len(spacing) >= 5 and np.mean(abs(spacing - np.median(spacing)) <= 1) >= 0.8
    if is_regular:
        samples = [(one, pictures) for one, pictures in samples if intervals(pictures)]
        limit = max(MAX_REGULAR, JITTER * usual_unevenness(samples, itertools.repeat(1)))
    else:  # a few small steps between large ones must not speak for a whole recording
        samples = [(one, np.nan_to_num(pictures, nan=1)) for one, pictures in samples]
        limit = MAX_IRREGULAR
    if not usual_unevenness(samples, (stride_of(one, args) for one, _ in samples)) > limit:
        return
    recording, pictures = max(samples, key=lambda sample: unevenness(sample[1], 1))
    advice = "if these are the agent's own pauses, "
    strides = (each for each in range(2, MAX_STRIDE + 1) if usual_unevenness(samples, itertools.repeat(each)) <= limit)
    if is_regular and (stride := next(strides, None)):
        advice = f"for even steps take --stride {stride}{' instead of --fps' if args.fps else ''}, or "
    raise UserError(
        f"{recording.clip}: {1 - np.nanmean(pictures):.0%} of the sampled frames repeat the one before while the scene "
        f"moves, as if the camera was slower than its file; {advice}{KEEP_UNEVEN}"
    )


def check_stall(recording: Recording, first: int, peaks: np.ndarray) -> None:
    """Refuses a picture that stays for long, while the actions change as they do in motion. first: that of `peaks`."""
    if not recording.is_labelled or recording.log or recording.action.dtype == object:
        return
    actions = np.nan_to_num(recording.action[first : first + len(peaks)].astype(np.float64))
    moves = np.flatnonzero(peaks > NOISE)
    start, stop = max(itertools.pairwise([-1, *moves, len(peaks)]), key=lambda pair: pair[1] - pair[0])
    if len(moves) > 2 and stop - start > max(MAX_REPEATS, len(peaks) / 4) + 1:
        if recording.masks and not next(recording.masks.read([first + stop])).any():  # the agent is out of view
            return
        changes = abs(np.diff(actions, axis=0, prepend=actions[:1]))
        usual = changes[moves].mean(axis=0)
        if usual.any() and (changes[start + 2 : stop].mean(axis=0) >= usual / 2).all():
            raise UserError(
                f"{recording.clip}: frames {first + start + 1} to {first + stop} of {recording.name} are the same "
                f"while the actions go on; if the camera froze, remove this recording, or else {KEEP_UNEVEN}"
            )


def check_repeats(recordings: list[Recording], args: Settings) -> None:
    """Looks for a slow or stalled camera in some of one camera's recordings."""
    recordings = [recording for recording in recordings if len(recording.frames) > 1]
    samples = []
    for recording in recordings[:: math.ceil(len(recordings) / SAMPLES) or 1]:
        first = max(0, (len(recording.frames) - WINDOW) // 2)
        frames = recording.read_frames(np.arange(first, min(first + WINDOW, len(recording.frames))))
        try:
            pairs = itertools.pairwise(map(thumbnail, frames))
            peaks = np.array([abs(after - before).max() for before, after in pairs])
        except UserError:  # reported when the recording is written
            continue
        check_stall(recording, first, peaks)
        samples.append((recording, new_pictures(peaks)))
    check_slow_camera(samples, args)


def frozen_problem(recording: Recording) -> str | None:
    """Decodes a recording until its picture changes. One whose actions do not change either shows an idle agent."""
    if len(recording.frames) <= MAX_REPEATS or (
        recording.is_labelled and (recording.action[:-1] == recording.action[0]).all()
    ):
        return None
    with contextlib.suppress(UserError):  # reported when the recording is written
        frames = recording.decoded()
        first = next(frames).astype(np.int16)
        if all(frame.shape == first.shape and abs(frame - first).max() <= NOISE for frame in frames):
            return (
                f"{recording.clip}: all frames of {recording.name} are the same, as when a recorder reuses one array "
                f"or a camera freezes; remove it, or {KEEP_UNEVEN}"
            )
    return None


def without_frozen(recordings: list[Recording]) -> list[Recording]:
    return without_broken(recordings, frozen_problem)
