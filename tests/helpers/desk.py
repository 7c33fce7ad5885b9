"""Planted recordings of a fixed camera: a disk moves over a textured desk, behind which a video plays."""

from pathlib import Path

import cv2
import numpy as np
import planted

from common.cli import write_arrays, write_json

SIZE = 64
HORIZON = 20  # the row at which the desk begins
ROWS, COLUMNS = np.mgrid[:SIZE, :SIZE]


def surface(seed=0):
    return cv2.GaussianBlur(planted.texture(np.random.default_rng(seed), SIZE), (0, 0), 0.8) // 4 * 3


def wander(rng, length):
    """Smooth positions (length, 2) in [-1, 1]."""
    time = np.arange(length)[:, None, None]
    return 0.45 * np.sin(rng.uniform(0.15, 0.45, (2, 2)) * time + rng.uniform(0, 7, (2, 2))).sum(2)


def film(positions, rng, desk=0):
    """Frames with sensor noise, and masks."""
    video, scene = planted.texture(rng, SIZE), surface(desk)
    frames, masks = [], []
    for t, (x, y) in enumerate(positions):
        frame = np.where(ROWS[..., None] < HORIZON, np.roll(video, (2 * t, 3 * t), (0, 1)), scene)
        cover = (7 - np.hypot(COLUMNS - 32 - 14 * x, ROWS - 40 - 10 * y)).clip(0, 1)[..., None]
        frame = cover * (175, 30, 20) + (1 - cover) * frame + rng.normal(0, 1.5, frame.shape)
        frames.append(frame.round().clip(0, 255).astype(np.uint8))
        masks.append(cover[..., 0] > 0.5)
    return np.stack(frames), np.stack(masks)


def episode(positions, rng, change=None, desk=0):
    """An episode's arrays. Its action is the next position. change: of changes.py."""
    frames, masks = film(positions, rng, desk)
    if change:
        frames = np.stack([change(frame, step) for step, frame in enumerate(frames)])
        masks = np.stack([change.move(mask * np.uint8(255)) > 127 for mask in masks])
    action = np.vstack([positions[1:], [np.nan, np.nan]]).astype(np.float32)
    return {"video/observation": frames, "video/mask": np.packbits(masks.reshape(len(masks), -1), 1), "action": action}


def write(data_dir: Path, train, test) -> Path:
    """Writes the dataset `desk` from lists of episodes, and returns `data_dir`."""
    for split, episodes in {"train": train, "test": test}.items():
        arrays = {name: np.concatenate([each[name] for each in episodes]) for name in episodes[0]}
        starts = np.cumsum([0, *(len(each["action"]) for each in episodes)])
        write_arrays(data_dir / "desk" / split / "00000.h5", arrays | {"episode_start": starts})
    meta = {"renders": ["video"], "image_size": SIZE, "action_dim": 2, "shards": {"train": 1, "test": 1}}
    write_json(data_dir / "desk/meta.json", meta)
    return data_dir
