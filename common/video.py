"""--capture-video: rollouts as an MP4 file."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import av
import numpy as np

from common.cli import atomic_path

FPS = 50
HEIGHT = 256  # small frames are enlarged to about this, since players would blur them


def write_video(path: Path, episodes: Sequence[Sequence[np.ndarray]]) -> None:
    """Writes episodes of uint8 frames (H, W, 3) side by side. One that ends early holds its last frame."""
    height, width, _ = episodes[0][0].shape
    scale = max(1, HEIGHT // height)
    with atomic_path(path) as temporary, av.open(str(temporary), "w") as container:
        stream = container.add_stream("h264", rate=FPS, options={"preset": "veryfast"})
        stream.height = scale * height
        stream.width = scale * width * len(episodes)
        stream.pix_fmt = "yuv420p"
        for t in range(max(map(len, episodes))):
            row = np.concatenate([episode[min(t, len(episode) - 1)] for episode in episodes], axis=1)
            enlarged = row.repeat(scale, axis=0).repeat(scale, axis=1)
            container.mux(stream.encode(av.VideoFrame.from_ndarray(enlarged, format="rgb24")))
        container.mux(stream.encode())
