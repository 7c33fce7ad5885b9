"""A hand that flies through space before a perspective camera. Its action is its step, and a gripper command."""

import cv2
import numpy as np

from common import action_columns
from common.action_columns import Column
from common.cli import write_arrays, write_json

SIZE, DETAIL, STEP = 32, 8, 0.06
COLUMNS = [Column("dx"), Column("dy"), Column("dz"), Column("grip", "switch")]


def draw(position, is_open):
    """The frame and the mask of a hand at (x, y, distance)."""
    image = np.zeros((SIZE * DETAIL, SIZE * DETAIL, 3), np.uint8)
    finger = 0.16 if is_open else 0.06
    boxes = [(-0.2, -0.2, 0.2, 0, (250, 60, 60)), (-0.2, 0, 0.2, 0.15, (60, 60, 250))]
    for *corners, color in [*boxes, (finger - 0.03, 0.15, finger + 0.03, 0.22, (60, 250, 60))]:
        pixels = ((position[:2] + np.reshape(corners, (2, 2))) / position[2] + 1) * SIZE * DETAIL / 2
        cv2.rectangle(image, *pixels.round().astype(int).tolist(), color, -1)
    frame = cv2.resize(image, (SIZE, SIZE), interpolation=cv2.INTER_AREA)
    return frame, frame.any(2)


def episode(rng, length, center, reach):
    low, high = np.array([center[0] - reach, center[1] - reach, 0.85]), np.array([*np.add(center, reach), 1.25])
    position, rows, is_open = rng.uniform(low, high), [], True
    for t in range(length + 1):
        if t % 8 == 0:
            target, grip = rng.uniform(low, high), rng.choice([-1, 1])
        action = np.append(((target - position) / (3 * STEP)).clip(-1, 1), grip).astype(np.float32)
        rows.append((*draw(position, is_open), action))
        position, is_open = position + STEP * action[:3], grip > 0
    frames, masks, actions = map(np.stack, zip(*rows))
    actions[-1] = np.nan
    return {"video/observation": frames, "video/mask": np.packbits(masks.reshape(length + 1, -1), 1), "action": actions}


def write(folder, *, train=24, labelled=0, columns=COLUMNS, seed=0, length=24):
    """The first `labelled` train episodes keep their actions, and stay in a corner unless all do.

    Without any, the dataset has no action columns. Returns the true actions of the train split.
    """
    for split, count in {"test": 2, "train": train}.items():
        rng = np.random.default_rng([seed, count])
        is_near = [number < labelled < train and split == "train" for number in range(count)]
        episodes = [episode(rng, length, *(((-0.3, -0.3), 0.15) if near else ((0, 0), 0.45))) for near in is_near]
        arrays = {name: np.concatenate([each[name] for each in episodes]) for name in episodes[0]}
        true = arrays.pop("action")
        if labelled:
            order = [[column.name for column in COLUMNS].index(column.name) for column in columns]
            arrays["action"] = action_columns.encode(columns, true[:, order]).astype(np.float32)
            arrays["action"][labelled * (length + 1) :] = np.nan
        write_arrays(folder / split / "00000.h5", arrays | {"episode_start": np.arange(count + 1) * (length + 1)})
    meta = {"renders": ["video"], "image_size": SIZE, "shards": {"train": 1, "test": 1}}
    write_json(folder / "meta.json", meta | action_columns.to_meta(columns if labelled else []))
    return true
