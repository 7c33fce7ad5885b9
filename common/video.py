"""--capture-video: rollouts as an MP4 file."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

import av
import numpy as np

from common.cli import atomic_path

FPS = 50
HEIGHT = 256  # small frames are enlarged to about this, since players would blur them


def write_h264(
    path: Path, frames: Iterable[np.ndarray], fps: int, crf: int = 23, pixel_format: str = "yuv420p"
) -> None:
    """Writes uint8 frames (H, W, 3). One thread encodes them, so the file is the same on any number of cores."""
    with atomic_path(path) as temporary, av.open(str(temporary), "w") as container:
        stream = container.add_stream("h264", rate=fps, options={"preset": "veryfast", "crf": str(crf), "threads": "1"})
        for number, frame in enumerate(frames):
            if not number:
                stream.height, stream.width, _ = frame.shape
                stream.pix_fmt = pixel_format
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        container.mux(stream.encode())


def write_video(path: Path, episodes: Sequence[Sequence[np.ndarray]]) -> None:
    """Writes episodes of uint8 frames (H, W, 3) side by side. One that ends early holds its last frame."""
    scale = max(1, HEIGHT // len(episodes[0][0]))
    steps = range(max(map(len, episodes)))
    rows = (np.concatenate([episode[min(t, len(episode) - 1)] for episode in episodes], axis=1) for t in steps)
    write_h264(path, (row.repeat(scale, axis=0).repeat(scale, axis=1) for row in rows), FPS)
