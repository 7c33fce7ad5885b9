"""Turns the frames of any source into upright 8-bit RGB, and prints what was assumed about them."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
from tqdm import tqdm

from common import media
from common.cli import UserError
from lamtools.importers.files import video_index
from lamtools.importers.readers import fingerprints
from lamtools.importers.recordings import Recording, Settings, decoded, without_broken

Reader = Callable[[np.ndarray], Iterator[np.ndarray]]  # frames by their numbers
FULL_16_BITS = (0.0, 65535.0)
DEPTH_RECORDINGS = 50  # from which the range of depth maps is inferred
DEPTH_FRAMES = 5  # of each


@dataclass(frozen=True)
class Convention:
    """How a source stores its frames, in the terms of --flip, --channels and --pixel-range."""

    flip: str = "none"
    channels: str = "rgb"
    pixel_range: tuple[float, float] | None = None

    def apply(self, pixels: np.ndarray) -> np.ndarray:
        if self.pixel_range:
            pixels = stretched(pixels, *self.pixel_range)
        frame = media.flipped(as_frame(pixels), self.flip)
        return frame[..., ::-1] if self.channels == "bgr" else frame

    def describe(self) -> str:
        orientation = "taken as upright" if self.flip == "none" else "flipped"
        colors = "colors taken as stored" if self.channels == "rgb" else "red and blue are swapped"
        text = f"{orientation} (--flip {self.flip}), {colors} (--channels {self.channels})"
        if self.pixel_range:
            low, high = self.pixel_range
            text += f", {low:g} and less is black, {high:g} and more white (--pixel-range {low:g} {high:g})"
        return text


def as_frame(pixels: np.ndarray) -> np.ndarray:
    """uint8 (H, W, 3) of a frame with its channels first, last or absent, in integers up to 255 or floats up to 1."""
    if pixels.ndim == 2:
        pixels = pixels[..., None]
    if pixels.shape[2] > 4:
        channels = 1 if len(pixels) == 4 else 3
        pixels = np.moveaxis(pixels[-channels:], 0, -1)  # of a stack of frames, the newest
    if pixels.dtype != np.uint8:
        if not 0 <= pixels.min() <= pixels.max() <= 255:
            cause = f"its pixels range from {pixels.min()} to {pixels.max()}, not within 0 to 255"
            raise ValueError(f"{cause}; --pixel-range gives the values of black and white")
        scale = 255 if pixels.dtype.kind == "f" and pixels.max() <= 1.001 else 1
        pixels = np.round(pixels * scale).astype(np.uint8)
    return pixels.repeat(3, axis=2) if pixels.shape[2] == 1 else pixels[..., :3]


def stretched(pixels: np.ndarray, low: float, high: float) -> np.ndarray:
    if (low, high) == FULL_16_BITS:
        return (pixels.clip(0, 65535) // 256).astype(np.uint8)
    levels = (np.nan_to_num(pixels.astype(np.float64), nan=low).clip(low, high) - low) / (high - low)
    return np.round(255 * levels).astype(np.uint8)


def converted(path: Path, read: Reader, convention: Convention, numbers: np.ndarray) -> Iterator[np.ndarray]:
    with media.naming(path):
        yield from map(convention.apply, read(numbers))


def video_frames(recording: Recording, numbers: np.ndarray) -> Iterator[np.ndarray]:
    return decoded(replace(recording, times=recording.times[numbers], action=np.empty((len(numbers), 0))), deep=True)


def stored_frames(recording: Recording) -> Reader:
    return recording.read_frames or partial(video_frames, recording)


def is_depth(pixels: np.ndarray) -> bool:
    """Whether a frame has one channel of more than 8 bits."""
    return pixels.dtype != np.uint8 and pixels.squeeze().ndim == 2


def depth_range(recordings: list[Recording]) -> tuple[float, float]:
    """One range for all recordings, so that a gray level means the same distance everywhere."""
    samples = [np.empty(0)]
    is_16_bits = True
    for recording in recordings[:: -(-len(recordings) // DEPTH_RECORDINGS)]:
        numbers = np.unique(np.linspace(0, len(recording.frames) - 1, DEPTH_FRAMES).astype(int))
        with contextlib.suppress(UserError):  # reported when the recording is written
            for pixels in stored_frames(recording)(numbers):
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
    limits = args.inherited.get("depth_range") or depth_range(recordings)
    if args.inherited and "depth_range" not in args.inherited and limits != FULL_16_BITS:
        raise UserError(
            f"{args.data_dir / args.name} did not record the range of its depth maps; add the --pixel-range that its "
            "import printed, and prints again under another --name"
        )
    return limits


def blank_problem(recording: Recording) -> str | None:
    """Decodes a recording until two pixels differ, which they usually do in its first frame."""
    color = None
    with contextlib.suppress(UserError):
        for frame in decoded(recording):
            color = frame[0, 0] if color is None else color
            if (frame != color).any():
                return None
        if color is not None:
            advice = "check --camera and --pixel-range, or remove it"
            return f"{recording.clip}: every pixel of every frame is {','.join(map(str, color))}; {advice}"
    return None


def warn_of_hdr(videos: set[Path]) -> None:
    formats = {}
    for video in sorted(videos):
        with contextlib.suppress(UserError):
            if name := video_index.hdr_format(video):
                formats[video] = name
    if formats:
        video, name = next(iter(formats.items()))
        more = f" and {len(formats) - 1} more" if len(formats) > 1 else ""
        print(f"warning: {video}{more}: HDR ({name}) is not tone-mapped, so its colors are pale; convert it to SDR")


def as_upright_rgb(
    recordings: list[Recording], args: Settings, assumed: Sequence[Convention] | None = None
) -> list[Recording]:
    """The recordings with frames that follow the flags, or else what is `assumed` of each; without blank ones.

    Those that have no fingerprint yet get one.
    """
    deep = set()
    varied = set()  # the recordings whose first frame is enough to show that they are not blank
    for place, recording in enumerate(tqdm(recordings, "looking at frames", disable=None)):
        if not recording.fingerprint:
            recording.fingerprint = fingerprints.of_frames(stored_frames(recording), len(recording.frames))
        with contextlib.suppress(UserError):
            for first in stored_frames(recording)(recording.frames[:1]) if len(recording.frames) else ():
                if is_depth(first):
                    deep.add(place)
                elif first.ndim == 3 and first.shape[2] == 3 and not args.pixel_range and (first != first[0, 0]).any():
                    varied.add(recording.name)
    pixel_range = args.pixel_range or (
        range_to_apply([recordings[place] for place in sorted(deep)], args) if deep else None
    )
    ranges = dict.fromkeys(range(len(recordings)) if args.pixel_range else deep, pixel_range)

    results = []
    conventions: Counter[Convention] = Counter()
    for place, recording in enumerate(recordings):
        guess = assumed[place] if assumed else Convention()
        convention = Convention(args.flip or guess.flip, args.channels or guess.channels, ranges.get(place))
        conventions[convention] += 1
        if recording.read_frames or convention != Convention():
            read_frames = partial(converted, recording.clip, stored_frames(recording), convention)
            recording = replace(recording, read_frames=read_frames, flip=convention.flip)
            recording.depth_range = pixel_range if place in deep else None
        results.append(recording)
    for convention, count in conventions.items():
        print(f"frames of {count} recordings: {convention.describe()}")
    warn_of_hdr({recording.clip for recording in recordings if not recording.read_frames})
    return without_broken(results, lambda recording: None if recording.name in varied else blank_problem(recording))
