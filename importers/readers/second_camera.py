"""`--second-camera`: pairs the recordings of two cameras, and tiles their frames."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial

import numpy as np

from common import media
from common.cli import UserError
from importers.dataset.identity import MAX_NAMED
from importers.recordings import Recording, Settings, decoded, without_broken

MAX_FRAMES_APART = 3  # at the ends of two recordings, in frames of the slower camera


def partner(name: str, others: Mapping[str, Recording], camera: str, second: str) -> Recording | None:
    """The recording with the same name, or else the only one whose name has `second` in place of `camera`."""
    if name in others:
        return others[name]
    names = {name[: match.start()] + second + name[match.end() :] for match in re.finditer(re.escape(camera), name)}
    found = names & others.keys()
    return others[found.pop()] if len(found) == 1 else None


def simultaneous(first: Recording, second: Recording) -> np.ndarray | None:
    """The second camera's frame for each of the first's, if both started together. None if they do not end together."""
    if len(first.times) == len(second.times):
        return np.arange(len(first.times))
    if min(len(first.times), len(second.times)) < 2:
        return None
    own, other = first.times - first.times[0], second.times - second.times[0]
    period = max(np.median(np.diff(own)), np.median(np.diff(other)))
    if abs(own[-1] - other[-1]) > (MAX_FRAMES_APART + 0.5) * period:
        return None
    return np.searchsorted((other[:-1] + other[1:]) / 2, own)


def frames_of(recording: Recording, numbers: np.ndarray) -> Iterator[np.ndarray]:
    """Frames by ascending numbers, which may repeat."""
    distinct, counts = np.unique(numbers, return_counts=True)
    part = replace(recording, times=recording.times[distinct], frames=distinct, action=np.empty((len(distinct), 0)))
    for frame, count in zip(decoded(part), counts):
        yield from itertools.repeat(frame, count)


def tiled_frames(
    first: Recording, second: Recording, matching: np.ndarray, size: int, fit: str, numbers: np.ndarray
) -> Iterator[np.ndarray]:
    for top, bottom in zip(frames_of(first, numbers), frames_of(second, matching[numbers])):
        yield media.tiled(top, bottom, size, fit)


def with_second_camera(recordings: list[Recording], seconds: list[Recording], args: Settings) -> list[Recording]:
    """The first camera's recordings, with its names, times and actions, and with both views in each frame."""
    camera, second_camera = vars(args)["camera"], str(args.second_camera)
    others = {second.name: second for second in seconds}
    problems = {}
    tiled = []
    for first in recordings:
        second = partner(first.name, others, camera, second_camera)
        if not second:
            problems[first.name] = f"{first.clip} has no view of --second-camera {second_camera}"
        elif first.fingerprint and first.fingerprint == second.fingerprint:
            problems[first.name] = f"{first.clip}: --camera and --second-camera have the same frames"
        elif (matching := simultaneous(first, second)) is None:
            counts = f"{len(first.times)} frames, but {second.clip} has {len(second.times)}"
            problems[first.name] = f"{first.clip} has {counts}; both cameras must film the same time"
        else:
            first = replace(first, read_frames=partial(tiled_frames, first, second, matching, args.size, args.fit))
            del others[second.name]
        tiled.append(first)
    tiled = without_broken(tiled, lambda recording: problems.get(recording.name))
    if unused := [name for name in others if name not in problems]:
        more = f" and {len(unused) - MAX_NAMED:,} more" if unused[MAX_NAMED:] else ""
        print(f"left out: {', '.join(unused[:MAX_NAMED])}{more}: no view of --camera {camera}")
    return tiled


def check_flags(args: Settings) -> None:
    if not vars(args)["camera"]:
        raise UserError("--second-camera needs --camera, which names the first")
    if vars(args).get("masks"):
        raise UserError("--masks show one camera; with --second-camera, make masks with make_masks.py")
