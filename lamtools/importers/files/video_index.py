"""A video's frames by their times, and what its container tells without decoding."""

from __future__ import annotations

import math
import re
import zlib
from collections.abc import Iterator
from pathlib import Path

import av
import numpy as np
from av.video.reformatter import VideoReformatter

from common.cli import UserError
from common.media import SAME_TIME, decode, decode_video, open_video

HDR_TRANSFERS = {16: "PQ", 18: "HLG"}  # by their numbers in ITU-T H.273


def distinct_frames(video: Path, times: np.ndarray, strict: bool = False, deep: bool = False) -> Iterator[np.ndarray]:
    """The frames at ascending `times`. Unlike `frames` it repeats none, however close their times are.

    strict: also refuse frames whose damage the decoder has concealed.
    deep: gray of more than 8 bits comes as uint16 (H, W).
    """
    decoded = decode_video(video, times[0])
    reformatter = VideoReformatter()  # setting one up takes longer than converting a small frame
    for wanted in times:
        seconds, frame = next((moment for moment in decoded if moment[0] > wanted - 1e-6), (math.inf, None))
        if frame is None or seconds > wanted + SAME_TIME or (strict and frame.is_corrupt):
            raise UserError(f"{video} has no intact frame at {wanted:.3f} seconds; copy it again, or save it as mp4")
        is_deep = deep and re.fullmatch(r"gray(9|1\d)[lb]e", frame.format.name)
        pixels = reformatter.reformat(frame, format="gray16le" if is_deep else "rgb24").to_ndarray()
        yield np.rot90(pixels, frame.rotation // 90)


def hdr_format(video: Path) -> str | None:
    """The name of a video's transfer function, if it is one of high dynamic range."""
    with open_video(video) as (_, stream):
        return HDR_TRANSFERS.get(stream.codec_context.color_trc)


def frame_times(clip: Path) -> np.ndarray:
    """When each frame is shown, float64 (N,) in seconds, without decoding a video; in folders the images' numbers."""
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
