"""Which frames are taken, so that all transitions of a dataset span the same time."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from common import media
from common.cli import UserError
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import KEEP_UNEVEN, Recording, Settings

SAME_STEP = 0.1  # the share by which the time steps within a dataset may differ
MAX_THINNING = 4  # a recording that is slower still is rather a stray one than the rate of the dataset
MAX_UNEVEN = 0.1  # the share of a recording's transitions that dropped frames and stalls may lengthen
STALL = 2.5  # time steps, beyond which a transition has lost more than a dropped frame
SUGGESTED_RATES = 4


@dataclass(frozen=True)
class RateProblem:
    text: str
    rates: list[float]  # of the recording, which a better --fps must divide
    can_keep: bool  # whether --uneven-steps keep accepts it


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


def other_rate(rates: Sequence[float], recordings: Sequence[Recording], args: Settings) -> str:
    """Advice: the values of --fps that divide all these rates and suit the recordings, the nearest ones first."""
    candidates = (float(f"{min(rates) / stride:.4g}") for stride in range(1, 100))
    dividing = [fps for fps in candidates if all(divides(fps, rate, SAME_STEP / 4) for rate in rates)]
    dividing.sort(key=lambda fps: abs(np.log(fps / (args.fps or min(rates)))))

    def is_accepted(fps: float) -> bool:
        return not any(rate_problem(recording, replace(args, fps=fps, stride=None)) for recording in recordings)

    fitting = [f"{fps:g}" for fps in itertools.islice(filter(is_accepted, dividing), SUGGESTED_RATES)]
    if not fitting:
        return "remove this recording"
    verb = "import under another --name with" if args.add else "take"  # a dataset keeps its time step
    others = f" (or {', '.join(fitting[1:])})" if fitting[1:] else ""
    return f"{verb} --fps {fitting[0]}{others}{' instead of --stride' if args.stride else ''}"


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


def count_uneven(times: np.ndarray) -> int:
    """How many steps between these times differ from the usual one; 0 if they are few enough to pass."""
    steps = np.diff(times)
    uneven = int(np.sum(abs(steps / np.median(steps) - 1) > SAME_STEP)) if len(steps) else 0
    return uneven if uneven > max(2, MAX_UNEVEN * len(steps)) else 0


def rate_problem(recording: Recording, args: Settings) -> RateProblem | None:
    """Finds an --fps that does not divide a recording's rate, and a rate that varies."""
    times = recording.times
    if len(times) < 2 or (recording.has_clock and recording.period <= 0):
        return None
    ticks = clock_ticks(times)
    rate = 1 / recording.period if ticks is None else ticks[-1] / np.ptp(times)
    if args.fps and not divides(args.fps, rate) and (ticks is not None or args.fps > rate):
        cause = "fewer than" if args.fps > rate else "which is no multiple of"
        text = f"has {rate:.4g} frames per second, {cause} --fps {args.fps:g}, but a dataset has one time step"
        return RateProblem(f"{recording.clip} {text}", [rate], can_keep=False)
    # A camera that rarely drops a frame passes at any rate, although the drops weigh more among fewer transitions.
    if args.uneven_steps == "keep" or (ticks is not None and not count_uneven(ticks)):
        return None
    kept = frames_at_rate(times, args.fps) if args.fps else np.arange(0, len(times), args.stride or 1)
    if uneven := count_uneven((times if ticks is None else ticks)[kept]):
        rates = 1 / np.percentile(np.diff(times), (10, 90), method="nearest").clip(min=media.SAME_TIME)
        text = f"{uneven:,} of {len(kept) - 1:,} transitions would have another time step than the rest"
        return RateProblem(f"{recording.clip}: its frame rate varies, so {text}", rates.tolist(), can_keep=True)
    return None


def check_rates(recordings: list[Recording], args: Settings) -> None:
    """Refuses the first recording whose transitions would not have one time step."""
    for recording in recordings:
        if args.fps and recording.has_clock and len(recording.times) > 1 and recording.period <= 0:
            raise UserError(f"{recording.clip}: most frames share their timestamps; use --stride instead of --fps")
        if problem := rate_problem(recording, args):
            advice = other_rate(problem.rates, [recording, *recordings], args)
            raise UserError(f"{problem.text}; {advice}" + (f", or {KEEP_UNEVEN}" if problem.can_keep else ""))


def stalls(recording: Recording, kept: np.ndarray, args: Settings) -> np.ndarray:
    """Whether the camera has stalled between each two of the kept frames, as their timestamps show."""
    step = recording.period * stride_of(recording, args)
    return (np.diff(recording.times[kept]) > STALL * step) & (step > 0 and args.uneven_steps != "keep")


def thinning(recordings: list[Recording], args: Settings) -> list[int]:
    """For each recording, the factor by which it is too fast for the slowest one, or for the dataset that it joins.

    UserError if that is no whole number, since some of its transitions would then be longer than others.
    """
    check_rates(recordings, args)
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
                rates = [1 / one.period for one in recordings if one.period]
                advice = f"{other_rate(rates, recordings, args)}, or "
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
