"""What an ordinary day does to a camera's frames, up to the tolerances of lamtools/recordings/scene.py."""

from __future__ import annotations

from collections.abc import Collection

import cv2
import numpy as np

from lamtools.recordings.scene import DEGREES, DRIFT, GAIN, SHIFT, ZOOM, camera_move, warped

KINDS = ("shift", "turn", "zoom", "gain", "drift")
DRIFT_PERIOD = 60  # frames


class Change:
    """An episode's camera. Shift, turn and zoom have their full size, in a random direction; gains are uniform."""

    def __init__(self, kinds: Collection[str], rng: np.random.Generator, scale: float = 1) -> None:
        size = {kind: scale * (kind in kinds) for kind in KINDS}
        turn, zoom = rng.choice([-1, 1], 2)
        direction, self.phase = rng.uniform(0, 2 * np.pi, 2)
        shift = SHIFT * size["shift"] * np.array([np.cos(direction), np.sin(direction)])
        self.warp = camera_move(shift, DEGREES * size["turn"] * turn, 1 + ZOOM * size["zoom"] * zoom)
        self.gain = 1 + GAIN * size["gain"] * rng.uniform(-1, 1, 3)
        self.drift = DRIFT * size["drift"]

    def move(self, image: np.ndarray, interpolation: int = cv2.INTER_CUBIC) -> np.ndarray:
        return warped(image, self.warp, interpolation)

    def __call__(self, frame: np.ndarray, step: int = 0, interpolation: int = cv2.INTER_CUBIC) -> np.ndarray:
        """A square frame as this camera sees it at a step of the episode."""
        exposure = 1 + self.drift * np.sin(self.phase + 2 * np.pi * step / DRIFT_PERIOD)
        table = (np.arange(256)[:, None, None] * self.gain * exposure).round().clip(0, 255).astype(np.uint8)
        return cv2.LUT(self.move(frame, interpolation), table)
