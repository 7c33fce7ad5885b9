"""A recording's fingerprint: it follows from the stored frames, and not from its name, its folder or any flag."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Iterator

import numpy as np

from common.cli import UserError

SAMPLES = 16


def of_packets(checksums: np.ndarray) -> str:
    """Of frames in a video, by their `frame_checksums`. Moving them to another container changes nothing."""
    return hashlib.sha256(checksums.astype("<u4").tobytes()).hexdigest()[:16]


def of_frames(read: Callable[[np.ndarray], Iterator[np.ndarray]], count: int) -> str:
    """Of images or arrays, by their number and a sample from the first to the last. Empty if they cannot be read."""
    digest = hashlib.sha256(str(count).encode())
    with contextlib.suppress(UserError):  # reported when the recording is written
        for pixels in read(np.unique(np.linspace(0, count - 1, SAMPLES).astype(int))) if count else ():
            digest.update(pixels.tobytes())
        return digest.hexdigest()[:16]
    return ""
