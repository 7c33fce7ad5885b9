"""Pictures and videos that a user brings. Whatever is wrong with a file is a `UserError` of one line with its name.

A clip is a video file, a gif or a folder of images.
"""

from __future__ import annotations

import contextlib
import functools
import heapq
import itertools
import math
import re
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path

import av
import numpy as np
from av.video.reformatter import VideoReformatter
from PIL import Image, ImageOps, ImageSequence

from common.cli import UserError, refuse_pointer

IMAGES = {".jpg", ".jpeg", ".png", ".bmp", ".webp"}
VIDEOS = {".mp4", ".avi", ".mov", ".mkv", ".webm", ".gif"}
OTHER_IMAGES = {".tif", ".tiff", ".ppm", ".pgm"}  # next to IMAGES, these are usually depth maps
OTHER_VIDEOS = {".m4v", ".mpg", ".mpeg", ".ts", ".mts", ".m2ts", ".flv", ".wmv", ".ogv", ".3gp"}  # for imports only
MAX_REORDER = 16  # frames by which H.264 and HEVC may store a frame out of display order
MAX_PIXELS = 8192 * 8192  # of a source's frame, twice those of 8K video
SAME_TIME = 0.002  # seconds; files round the times of their frames, to milliseconds for example
Moment = tuple[float, Callable[[], np.ndarray]]


@contextlib.contextmanager
def naming(path: Path) -> Iterator[None]:
    """Makes one line of what Pillow, PyAV or numpy raise while they read a file; few of them say which one it is."""
    try:
        yield
    except UserError:
        raise
    except Exception as error:
        refuse_pointer(path)
        reason = " ".join(str(getattr(error, "strerror", None) or error).split())
        raise UserError(f"{path} cannot be read ({reason})") from error


# --- folders ---


def in_both_cases(suffixes: tuple[str, ...]) -> tuple[str, ...]:
    """Data loggers and cameras write their suffixes in upper case."""
    return (*suffixes, *map(str.upper, suffixes))


def natural_order(path: Path) -> list[str | int]:
    """A key to sort by: frame2 comes before frame10."""
    return [int(part) if part.isdecimal() else part for part in re.split(r"(\d+)", path.stem)]


def in_frame_order(paths: list[Path]) -> list[Path]:
    """Natural order, but with timestamps compared as decimals: 7.125 comes before 7.25."""
    fractions = [digits for path in paths for digits in re.findall(r"\d\.(\d+)(?!\.?\d)", path.stem)]
    long = [digits for digits in fractions if len(digits) > 1]
    # No float is printed as 1.10, and no counter as 1.05: in take1.9, take1.10 the dot separates two integers.
    if any(digits.endswith("0") for digits in long) and not any(digits.startswith("0") for digits in long):
        return sorted(paths, key=natural_order)

    def key(path: Path) -> list[str | Decimal]:
        parts = re.split(r"(\d+\.\d+(?!\.?\d)|\d+)", path.stem)
        return [Decimal(part) if place % 2 else part for place, part in enumerate(parts)]

    return sorted(paths, key=key)


def image_files(folder: Path) -> list[Path]:
    """The images in a folder, in frame order. Hidden files are not taken: macOS leaves some beside each image."""
    visible = sorted(folder.glob("[!.]*"), key=str)
    images = [path for path in visible if path.suffix.lower() in IMAGES]
    return in_frame_order(images or [path for path in visible if path.suffix.lower() in OTHER_IMAGES])


def clips(folder: Path) -> list[Path]:
    """The videos and folders of images in a folder, in natural order."""
    if not folder.is_dir():
        raise UserError(f"{folder} is no folder")
    visible = folder.glob("[!.]*")
    found = [path for path in visible if (image_files(path) if path.is_dir() else path.suffix.lower() in VIDEOS)]
    return sorted(found, key=natural_order)


# --- pictures ---


def check_resolution(height: int, width: int) -> None:
    """Raises a ValueError, to which `naming` adds the file, before an oversized frame is decoded."""
    if height * width > MAX_PIXELS:
        raise ValueError(f"frames of {width} x {height} pixels exceed the limit of {MAX_PIXELS // 10**6} megapixels")


def read_image(path: Path, deep: bool = False) -> np.ndarray:
    """uint8 (H, W, 3), upright as the camera noted it. deep: gray of more than 8 bits stays as it is, (H, W)."""
    with naming(path), Image.open(path) as file:
        check_resolution(file.height, file.width)
        return as_rgb(ImageOps.exif_transpose(file), deep)


def as_rgb(image: Image.Image, deep: bool = False) -> np.ndarray:
    if deep and image.mode.startswith(("I", "F")):
        return np.asarray(image)
    if image.mode == "F":
        raise ValueError("its pixels are floats; save it with 8 or 16 bits")
    if image.mode.startswith("I"):  # Pillow would cut 16 bits to 255, not scale them
        image = Image.fromarray((np.asarray(image) >> 8).astype(np.uint8))
    return np.asarray(image.convert("RGB"))


def flipped(picture: np.ndarray, flip: str | None) -> np.ndarray:
    """A frame or a mask, mirrored: flip is none, vertical, horizontal or both."""
    return np.flip(picture, {"none": (), "vertical": 0, "horizontal": 1, "both": (0, 1)}[flip or "none"])


def as_square(picture: np.ndarray, size: int, how: str) -> np.ndarray:
    """A frame, uint8 (H, W, 3), or a mask, bool (H, W), as a square of `size` pixels.

    how: crop takes the middle, pad adds black bars, squash changes the proportions.
    """
    if picture.shape[:2] == (size, size):
        return picture
    top, left = ((side - size) / 2 for side in picture.shape[:2])
    if how == "crop" and min(top, left) == 0 and (top + left).is_integer():  # nothing to resample
        return picture[int(top) : int(top) + size, int(left) : int(left) + size]
    image = Image.fromarray(picture * np.uint8(255) if picture.dtype == bool else picture)
    if how == "squash":
        image = image.resize((size, size), Image.Resampling.BICUBIC)
    else:
        image = {"crop": ImageOps.fit, "pad": ImageOps.pad}[how](image, (size, size), Image.Resampling.BICUBIC)
    return np.asarray(image) > 127 if picture.dtype == bool else np.asarray(image)


def tiled(top: np.ndarray, bottom: np.ndarray, size: int, how: str) -> np.ndarray:
    """Two cameras' frames as one square: each is made square, and then half as high."""
    both = np.concatenate([as_square(frame, size, how) for frame in (top, bottom)])
    return np.asarray(Image.fromarray(both).reduce((1, 2)))


# --- clips ---


def frames(clip: Path) -> Iterator[np.ndarray]:
    """All frames of a clip while it is decoded, uint8 (H, W, 3)."""
    return (read() for _, read in decode(clip))


def frames_at(clip: Path, times: np.ndarray, strict: bool = False, deep: bool = False) -> Iterator[np.ndarray]:
    """The frames at ascending `times`. None comes twice, however close the times are. See `decode_video`."""
    moments = decode(clip, times[0], strict, deep)
    for wanted in times:
        seconds, read = next((moment for moment in moments if moment[0] > wanted - 1e-6), (math.inf, None))
        if read is None or seconds > wanted + SAME_TIME:
            raise UserError(f"{clip} has no intact frame at {wanted:.3f} seconds; copy it again, or save it as mp4")
        yield read()


def decode(clip: Path, start: float = 0, strict: bool = False, deep: bool = False) -> Iterator[Moment]:
    """The time of each frame, and a function that makes its picture. A folder's images count a second each."""
    if clip.is_dir():
        for number, path in enumerate(image_files(clip)):
            yield number, functools.partial(read_image, path, deep)
    elif clip.suffix.lower() == ".gif":
        with naming(clip), Image.open(clip) as file:
            check_resolution(file.height, file.width)
            seconds = 0.0
            for image in ImageSequence.Iterator(file):
                yield seconds, functools.partial(np.asarray, image.convert("RGB"))
                seconds += (image.info.get("duration") or 100) / 1000  # as browsers take one that has none
    else:
        yield from decode_video(clip, start, strict, deep)


def decode_video(path: Path, start: float, strict: bool, deep: bool) -> Iterator[Moment]:
    """Frames in display order, from a keyframe before `start`.

    strict: omit frames whose damage the decoder has concealed.
    deep: gray of more than 8 bits comes as uint16 (H, W).
    """
    with open_video(path) as (container, stream):
        # AVI stores no display times. With B-frames the decoder's order is right, but its times are permuted.
        window = MAX_REORDER if container.format.name == "avi" else 0
        # Fragmented files are entered by the times of decoding, not of display, hence the margin.
        margin = max(1, window / float(stream.average_rate or 1))
        if start > margin and container.format.name not in ("mpeg", "mpegts"):  # these have no index of keyframes
            container.seek(int((start - margin) / stream.time_base), stream=stream)
        display = Display(pixel_aspect(stream), deep)
        times: list[float] = []
        waiting: deque[av.VideoFrame] = deque()
        for frame in itertools.chain(container.decode(stream), [None]):
            if frame is not None:
                heapq.heappush(times, frame.time)
                waiting.append(frame)
            while len(waiting) > (0 if frame is None else window):
                seconds, due = heapq.heappop(times), waiting.popleft()
                if not (strict and due.is_corrupt):
                    yield seconds, functools.partial(display.picture, due)


class Display:
    """Converts a video's frames as a player shows them: with square pixels, rotated and mirrored."""

    def __init__(self, aspect: float, deep: bool) -> None:
        self.aspect = aspect
        self.deep = deep
        self.reformatter = VideoReformatter()  # setting one up takes longer than converting a small frame
        self.orientation: tuple[bool, int, int] | None = None  # read once: side data keeps its frame alive for long

    def picture(self, frame: av.VideoFrame) -> np.ndarray:
        self.orientation = self.orientation or orientation(frame)
        is_transposed, x_sign, y_sign = self.orientation
        is_deep = self.deep and re.fullmatch(r"gray(9|1\d)[lb]e", frame.format.name)
        width, pixel_format = round(frame.width * self.aspect), "gray16le" if is_deep else "rgb24"
        # Handing a frame to further threads costs more than converting it.
        pixels = self.reformatter.reformat(frame, width, format=pixel_format, threads=1).to_ndarray()
        return (pixels.swapaxes(0, 1) if is_transposed else pixels)[::y_sign, ::x_sign]


def orientation(frame: av.VideoFrame) -> tuple[bool, int, int]:
    """Whether a player transposes a frame, and the directions in which it then reads the columns and the rows."""
    stated = frame.side_data.get("DISPLAYMATRIX")
    matrix = np.eye(2) if stated is None else np.frombuffer(bytes(stated), np.int32).reshape(3, 3)[:2, :2]
    x_sign, y_sign = np.where(np.take_along_axis(matrix, abs(matrix).argmax(0)[None], 0)[0] < 0, -1, 1)
    return abs(matrix[0, 1]) > abs(matrix[0, 0]), x_sign, y_sign


def pixel_aspect(stream: av.VideoStream) -> float:
    """The width of a pixel over its height. Scalers leave ratios such as 853:854, which count as square."""
    ratio = float(stream.sample_aspect_ratio or 1)
    return ratio if abs(ratio - 1) > 0.01 else 1.0


@contextlib.contextmanager
def open_video(path: Path) -> Iterator[tuple[av.container.InputContainer, av.VideoStream]]:
    with naming(path), av.open(path) as container:
        stream = container.streams.best("video")
        if stream is None:
            raise ValueError("it holds no video")
        check_resolution(stream.height, round(stream.width * max(pixel_aspect(stream), 1)))
        # Decoding would just end early. Only mp4, mov and avi say where their frames are.
        if any(entry.pos + entry.size > container.size for entry in stream.index_entries[-MAX_REORDER:]):
            raise ValueError("it is cut off")
        stream.thread_type, stream.codec_context.thread_count = "AUTO", 4  # not a thread per core in every process
        yield container, stream


def frame_times(clip: Path) -> np.ndarray:
    """When each frame is shown, float64 (N,) in seconds. A video is not decoded for this."""
    if clip.is_dir() or clip.suffix.lower() == ".gif":
        return np.array([seconds for seconds, _ in decode(clip)])
    return frame_checksums(clip)[0]


def frame_checksums(video: Path) -> tuple[np.ndarray, np.ndarray]:
    """The `frame_times` of a video, and a checksum of each frame as it is stored, uint32 (N,)."""

    def stamp_of(packet: av.Packet) -> tuple[float, int]:
        if packet.pts is None or stream.time_base is None:
            raise ValueError("its frames have no timestamps; convert it to mp4")
        return float(packet.pts * stream.time_base), zlib.crc32(packet)

    with open_video(video) as (container, stream):
        packets = (packet for packet in container.demux(stream) if packet.size and not packet.is_discard)
        stamps = np.fromiter(map(stamp_of, packets), [("time", np.float64), ("checksum", np.uint32)])
        if not len(stamps):
            raise ValueError("it has no frames")
        stamps.sort()
        return stamps["time"].copy(), stamps["checksum"].copy()
