"""Which frames are taken, so that all transitions of a dataset span the same time."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from common import media
from common.cli import UserError
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import KEEP_UNEVEN, Recording, Settings

SAME_STEP = 0.1  # the share by which the time steps within a dataset may differ
MAX_THINNING = 4  # a recording that is slower still is rather a stray one than the rate of the dataset
MAX_UNEVEN = 0.1  # the share of a recording's transitions that dropped frames and pauses may lengthen
SUGGESTED_RATES = 4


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


def divides(fps: float, rate: float, tolerance: float = SAME_STEP / 2) -> bool:
    """Whether every n-th frame of a source at this rate gives `fps`, as every third one of 29.97 gives 10."""
    return abs(round(rate / fps) * fps / rate - 1) <= tolerance


def other_rate(rates: Sequence[float], args: Settings) -> str:
    """Advice: the values of --fps that divide all these rates, the nearest to the given one first."""
    candidates = (float(f"{min(rates) / stride:.4g}") for stride in range(1, 100))
    fitting = [fps for fps in candidates if all(divides(fps, rate, SAME_STEP / 4) for rate in rates)]
    best, *others = sorted(fitting, key=lambda fps: abs(np.log(fps / (args.fps or min(rates)))))[:SUGGESTED_RATES]
    verb = "import under another --name with" if args.add else "take"  # a dataset keeps its time step
    return f"{verb} --fps {best:g} (or {', '.join(f'{fps:g}' for fps in others)})"


def frames_on_display(times: np.ndarray, fps: float) -> np.ndarray:
    """Indices of the frames that a player shows every 1/fps seconds. Where they pause, none is taken twice."""
    beats = np.arange(times[0], times[-1] + media.SAME_TIME, 1 / fps)
    return np.unique(np.searchsorted(times, beats + media.SAME_TIME, "right") - 1)


def frames_at_rate(times: np.ndarray, fps: float) -> np.ndarray:
    """Indices of the frames at every n-th tick of a steady clock, or else of those on display."""
    if len(times) < 2:
        return np.arange(len(times))
    if (ticks := clock_ticks(times)) is None:
        return frames_on_display(times, fps)
    stride = max(round(ticks[-1] / np.ptp(times) / fps), 1)
    return np.unique(np.searchsorted(ticks, np.arange(0, ticks[-1] + 1, stride), "right") - 1)


def check_rate(recording: Recording, args: Settings) -> None:
    """Refuses an --fps that does not divide a recording's rate, and a rate that varies."""
    times = recording.times
    if len(times) < 2:
        return
    if recording.has_clock and recording.period <= 0:
        if args.fps:
            raise UserError(f"{recording.clip}: most frames share their timestamps; use --stride instead of --fps")
        return
    ticks = clock_ticks(times)
    rate = 1 / recording.period if ticks is None else ticks[-1] / np.ptp(times)
    if args.fps and not divides(args.fps, rate) and (ticks is not None or args.fps > rate):
        cause = "fewer than" if args.fps > rate else "which is no multiple of"
        raise UserError(
            f"{recording.clip} has {rate:.4g} frames per second, {cause} --fps {args.fps:g}, but a dataset has one "
            f"time step; {other_rate([rate], args)}"
        )
    kept = frames_at_rate(times, args.fps) if args.fps else np.arange(0, len(times), args.stride or 1)
    steps = np.diff((times if ticks is None else ticks)[kept])
    if len(steps) and args.uneven_steps != "keep":
        uneven = np.sum(abs(steps / np.median(steps) - 1) > SAME_STEP)
        if uneven > max(2, MAX_UNEVEN * len(steps)):
            rates = 1 / np.percentile(np.diff(times), (10, 90), method="nearest").clip(min=media.SAME_TIME)
            raise UserError(
                f"{recording.clip}: its frame rate varies, so {uneven:,} of {len(steps):,} transitions would have "
                f"another time step than the rest; {other_rate(rates, args)}, or {KEEP_UNEVEN}"
            )


def thinning(recordings: list[Recording], args: Settings) -> list[int]:
    """For each recording, the factor by which it is too fast for the slowest one, or for the dataset that it joins.

    UserError if that is no whole number, since some of its transitions would then be longer than others.
    """
    for recording in recordings:
        check_rate(recording, args)
    dataset_step = args.inherited.time_step
    steps = [1 / args.fps if args.fps else one.period * (args.stride or 1) for one in recordings]
    step = dataset_step or max(steps)
    slowest = args.data_dir / args.name if dataset_step else recordings[steps.index(step)].clip
    factors = [max(round(step / own), 1) if own else 1 for own in steps]
    for recording, own, factor in zip(recordings, steps, factors):
        limit = 1 if args.fps else np.inf if dataset_step else MAX_THINNING
        if own and (abs(factor * own / step - 1) > SAME_STEP or factor > limit):
            if dataset_step:
                advice = f"take --fps {1 / step:.4g}, or " if divides(1 / step, 1 / (recording.period or own)) else ""
            else:
                advice = f"{other_rate([1 / one.period for one in recordings if one.period], args)}, or "
            raise UserError(
                f"{recording.clip} gives {1 / own:.4g} frames per second and {slowest} {1 / step:.4g}, but a dataset "
                f"has one time step; {advice}import them apart"
            )
    if faster := [recording.name for recording, factor in zip(recordings, factors) if factor > 1]:
        print(f"frames of {some_of(faster)} are skipped, so that all recordings have {1 / step:.4g} per second (--fps)")
    return factors


def stride_of(recording: Recording, args: Settings) -> int:
    """How many of a recording's frames a transition usually spans, by --fps or --stride."""
    return max(round(1 / (args.fps * recording.period)), 1) if args.fps and recording.period else args.stride or 1
