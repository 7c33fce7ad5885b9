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
from lamtools.importers.files.left_out import some_of
from lamtools.importers.recordings import Recording, Settings, frames_of, without_broken

MAX_FRAMES_APART = 3  # at the ends of two recordings, in frames of the slower camera
STILL, MOVED = 8, 24  # levels by which no color of a frozen view changes, and some color of a moving one does
STALL_SECONDS, STALL_MOVES = 1, 10  # a view has stalled if it is still for so long, while the other moves so often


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


def watch_for_stalls(tiles: Iterator[np.ndarray], times: np.ndarray, views: list[str]) -> Iterator[np.ndarray]:
    """Passes tiled frames on, and warns once if one of the two views stands still while the other moves."""
    since, moves = np.zeros(2), np.zeros(2)  # of each view: its last change, and the other's moves after it
    for number, (time, tile) in enumerate(zip(times, tiles)):
        halves = tile.reshape(2, -1).astype(np.int16)
        if not number:
            since[:] = time
            references = np.stack([halves, halves])  # each view at its last change, and at its last move
        exceeds = abs(halves - references).max(2) > [[STILL], [MOVED]]
        references = np.where(exceeds[..., None], halves, references)
        has_changed, has_moved = exceeds
        since = np.where(has_changed, time, since)
        moves = np.where(has_changed, 0, moves + has_moved[::-1])
        if len(stalled := np.flatnonzero((time - since >= STALL_SECONDS) & (moves >= STALL_MOVES))):
            print(
                f"warning: {views[stalled[0]]} stands still from {since[stalled[0]]:.1f} s on, while the other camera "
                "shows motion. If it has stalled, import again without this recording",
                flush=True,
            )
            yield from itertools.chain([tile], tiles)
            return
        yield tile


def tiled_frames(
    first: Recording, second: Recording, matching: np.ndarray, size: int, fit: str, numbers: np.ndarray
) -> Iterator[np.ndarray]:
    pairs = zip(frames_of(first, numbers), frames_of(second, matching[numbers]))
    tiles = (media.tiled(top, bottom, size, fit) for top, bottom in pairs)
    views = [f"{first.name}: the first camera", f"{second.name}: the second camera"]
    return watch_for_stalls(tiles, first.times[numbers] - first.times[0], views)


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
        print(f"left out: {some_of(unused)}: no view of --camera {camera}")
    return tiled


def check_flags(args: Settings) -> None:
    if not vars(args)["camera"]:
        raise UserError("--second-camera needs --camera, which names the first")
    if vars(args).get("masks"):
        raise UserError("--masks show one camera; with --second-camera, make masks with make_masks.py")
