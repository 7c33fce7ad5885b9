"""Turns the frames of any source into upright 8-bit RGB, takes their fingerprints, and tiles those of two cameras."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
from tqdm import tqdm

from common import media
from common.cli import UserError
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import KEEP_UNEVEN, Reader, Recording, Settings, without_broken
from lamtools.importers.time_step import SAME_STEP, divides, other_rate, stride_of

FULL_16_BITS = (0.0, 65535.0)
DEPTH_RECORDINGS = 50  # from which the range of depth maps is inferred
RANGE_FRAMES = 5  # of a recording, from which the range of its pixels is inferred
FINGERPRINT_FRAMES = 16
OVERSHOOT = 0.25  # the share of their range by which resizing may push floats beyond black and white
HDR_TRANSFERS = {16: "PQ", 18: "HLG"}  # by their numbers in ITU-T H.273
MAX_FRAMES_APART = 3  # at the ends of two recordings, in frames of the slower camera
STILL, MOVED = 8, 24  # levels by which no color of a frozen view changes, and some color of a moving one does
STALL_SECONDS, STALL_MOVES = 1, 10  # a view has stalled if it is still for so long, while the other moves so often


@dataclass(frozen=True)
class Convention:
    """How a source stores its frames, in the terms of --flip, --channels and --pixel-range."""

    flip: str = "none"
    channels: str = "rgb"
    pixel_range: tuple[float, float] | None = None
    white: int = 255  # of colors that are not stored as bytes

    def apply(self, pixels: np.ndarray) -> np.ndarray:
        if self.pixel_range:
            pixels = stretched(pixels, *self.pixel_range)
        frame = media.flipped(as_frame(pixels, self.white), self.flip)
        return frame[..., ::-1] if self.channels == "bgr" else frame

    def describe(self) -> str:
        orientation = "taken as upright" if self.flip == "none" else "flipped"
        colors = "colors taken as stored" if self.channels == "rgb" else "red and blue are swapped"
        text = f"{orientation} (--flip {self.flip}), {colors} (--channels {self.channels})"
        if self.pixel_range:
            low, high = self.pixel_range
            text += f", {low:g} and less is black, {high:g} and more white (--pixel-range {low:g} {high:g})"
        elif self.white == 1:
            text += ", 1 is white (--pixel-range 0 1)"
        return text


def as_frame(pixels: np.ndarray, white: int) -> np.ndarray:
    """uint8 (H, W, 3) of a frame with its channels first, last or absent, and values from 0 to `white`."""
    if pixels.ndim == 2:
        pixels = pixels[..., None]
    if pixels.shape[2] > 4:
        channels = 1 if len(pixels) == 4 else 3
        pixels = np.moveaxis(pixels[-channels:], 0, -1)  # of a stack of frames, the newest
    if pixels.dtype != np.uint8:
        margin = OVERSHOOT * white if pixels.dtype.kind == "f" else 0
        if not -margin <= pixels.min() <= pixels.max() <= white + margin:
            cause = f"its pixels range from {pixels.min()} to {pixels.max()}, not within 0 to {white}"
            raise ValueError(f"{cause}; --pixel-range gives the values of black and white")
        pixels = np.round(pixels.clip(0, white) * (255 // white)).astype(np.uint8)
    return pixels.repeat(3, axis=2) if pixels.shape[2] == 1 else pixels[..., :3]


def stretched(pixels: np.ndarray, low: float, high: float) -> np.ndarray:
    if (low, high) == FULL_16_BITS:
        return (pixels.clip(0, 65535) // 256).astype(np.uint8)
    levels = (np.nan_to_num(pixels.astype(np.float64), nan=low).clip(low, high) - low) / (high - low)
    return np.round(255 * levels).astype(np.uint8)


def converted(path: Path, read: Reader, convention: Convention, numbers: np.ndarray) -> Iterator[np.ndarray]:
    with media.naming(path):
        yield from map(convention.apply, read(numbers))


def video_frames(clip: Path, times: np.ndarray, strict: bool, numbers: np.ndarray) -> Iterator[np.ndarray]:
    return media.frames_at(clip, times[numbers], strict, deep=True)


def sample(read: Reader, length: int, count: int) -> Iterator[np.ndarray]:
    """Evenly spaced frames, from the first to the last of `length`."""
    return read(np.unique(np.linspace(0, length - 1, count).astype(int))) if length else iter(())


def packet_fingerprint(checksums: np.ndarray) -> str:
    """Identifies frames of a video by their `frame_checksums`, in any container and under any name."""
    return hashlib.sha256(checksums.astype("<u4").tobytes()).hexdigest()[:16]


def frame_fingerprint(read: Reader, length: int) -> str:
    """Identifies images or arrays by their number and a sample. It is empty if they cannot be read."""
    digest = hashlib.sha256(str(length).encode())
    with contextlib.suppress(UserError):  # reported when the recording is written
        for pixels in sample(read, length, FINGERPRINT_FRAMES):
            digest.update(pixels.tobytes())
        return digest.hexdigest()[:16]
    return ""


def white_of_floats(recording: Recording) -> int:
    """1 or 255. `as_frame` checks every frame against this guess, and so refuses a range between the two."""
    frames = sample(recording.read_frames, len(recording.frames), RANGE_FRAMES)
    return 255 if any(pixels.max() > 16 for pixels in frames) else 1


def depth_range(recordings: list[Recording]) -> tuple[float, float]:
    """One range for all recordings, so that a gray level means the same distance everywhere."""
    samples = [np.empty(0)]
    is_16_bits = True
    for recording in recordings[:: -(-len(recordings) // DEPTH_RECORDINGS)]:
        with contextlib.suppress(UserError):  # reported when the recording is written
            for pixels in sample(recording.read_frames, len(recording.frames), RANGE_FRAMES):
                is_16_bits &= pixels.dtype.kind != "f" and pixels.max() <= 65535
                samples.append(pixels.ravel()[:: 1 + 2 * (pixels.size // 100_000)].astype(np.float64))
    values = np.concatenate(samples)
    values = values[np.isfinite(values)]
    measured = values[~np.isin(values, FULL_16_BITS)]  # sensors write either where they saw nothing
    if is_16_bits and (not len(measured) or np.ptp(np.percentile(measured, (0.1, 99.9))) > 65535 / 4):
        return FULL_16_BITS
    for candidates, percentiles in ((measured, (0.1, 99.9)), (measured, (0, 100)), (values, (0, 100))):
        low, high = np.percentile(candidates, percentiles).tolist() if len(candidates) else (0, 0)
        if low < high:
            return low, high
    return FULL_16_BITS


def range_to_apply(recordings: list[Recording], args: Settings) -> tuple[float, float]:
    """For depth maps without --pixel-range: the range of the dataset that they join, or else their own."""
    limits = args.inherited.depth_range or depth_range(recordings)
    if args.inherited.lacks_depth_range and limits != FULL_16_BITS:
        raise UserError(
            f"{args.data_dir / args.name} did not record the range of its depth maps; add the --pixel-range that its "
            "import printed, and prints again under another --name"
        )
    return limits


def blank_problem(recording: Recording) -> str | None:
    """Decodes a recording until two pixels differ, which they usually do in its first frame."""
    color = None
    with contextlib.suppress(UserError):
        for frame in recording.decoded():
            color = frame[0, 0] if color is None else color
            if (frame != color).any():
                return None
        if color is not None:
            advice = "check --camera and --pixel-range, or remove it"
            return f"{recording.clip}: every pixel of every frame is {','.join(map(str, color))}; {advice}"
    return None


def warn_of_hdr(clips: set[Path]) -> None:
    formats = {}
    for video in sorted(clip for clip in clips if clip.suffix.lower() in media.VIDEOS | media.OTHER_VIDEOS):
        with contextlib.suppress(UserError), media.open_video(video) as (_, stream):
            if name := HDR_TRANSFERS.get(stream.codec_context.color_trc):
                formats[video] = name
    if formats:
        listed, name = some_of([*formats], 1), next(iter(formats.values()))
        print(f"warning: {listed}: HDR ({name}) is not tone-mapped, so its colors are pale; convert it to SDR")


def as_upright_rgb(recordings: list[Recording], args: Settings) -> list[Recording]:
    """Makes the recordings' frames follow the flags, gives each a fingerprint, and returns those that are not blank."""
    deep = {}
    whites = {}
    varied = set()  # the recordings whose first frame is enough to show that they are not blank
    for recording in tqdm(recordings, "looking at frames", disable=None):
        recording.fingerprint = recording.fingerprint or frame_fingerprint(recording.read_frames, len(recording.frames))
        with contextlib.suppress(UserError):
            for first in sample(recording.read_frames, len(recording.frames), 1):
                if first.dtype != np.uint8 and first.squeeze().ndim == 2:
                    deep[recording.name] = recording
                elif first.dtype.kind == "f" and not args.pixel_range:
                    whites[recording.name] = white_of_floats(recording)
                elif first.ndim == 3 and first.shape[2] == 3 and not args.pixel_range and (first != first[0, 0]).any():
                    varied.add(recording.name)
    depths = args.pixel_range or (range_to_apply([*deep.values()], args) if deep else None)

    conventions: Counter[Convention] = Counter()
    for one in recordings:
        one.flip = args.flip or one.flip
        one.channels = args.channels or one.channels
        one.depth_range = depths if one.name in deep else None
        convention = Convention(one.flip, one.channels, args.pixel_range or one.depth_range, whites.get(one.name, 255))
        conventions[convention] += 1
        one.read_frames = partial(converted, one.clip, one.read_frames, convention)
    for convention, count in conventions.items():
        print(f"frames of {count} recordings: {convention.describe()}")
    warn_of_hdr({recording.clip for recording in recordings})
    return without_broken(recordings, lambda recording: None if recording.name in varied else blank_problem(recording))


# --- --second-camera ---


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
    distinct, counts = np.unique(matching[numbers], return_counts=True)  # a slower camera's frames repeat
    lower = itertools.chain.from_iterable(map(itertools.repeat, second.read_frames(distinct), counts))
    pairs = zip(first.read_frames(numbers), lower)
    tiles = (media.tiled(top, bottom, size, fit) for top, bottom in pairs)
    views = [f"{first.name}: the first camera", f"{second.name}: the second camera"]
    return watch_for_stalls(tiles, first.times[numbers] - first.times[0], views)


def check_second_rate(first: Recording, second: Recording, args: Settings) -> None:
    """Refuses a time step in which the second camera takes no whole number of frames."""
    if len(first.times) == len(second.times) or not (first.period and second.period) or args.uneven_steps == "keep":
        return
    rates = [(len(one.times) - 1) / np.ptp(one.times) for one in (first, second)]
    if not divides(rates[0] / stride_of(first, args), rates[1], SAME_STEP):
        raise UserError(
            f"{second.clip} has {rates[1]:.4g} frames per second and {first.clip} {rates[0]:.4g}, but a dataset has "
            f"one time step; {other_rate(rates, [first], args)}, or {KEEP_UNEVEN}"
        )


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
            check_second_rate(first, second, args)
            first = replace(first, read_frames=partial(tiled_frames, first, second, matching, args.size, args.fit))
            del others[second.name]
        tiled.append(first)
    tiled = without_broken(tiled, lambda recording: problems.get(recording.name))
    if unused := [name for name in others if name not in problems]:
        print(f"left out: {some_of(unused)}: no view of --camera {camera}")
    return tiled
