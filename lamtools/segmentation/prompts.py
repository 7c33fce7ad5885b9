"""SAM's prompts: boxes x0 y0 x1 y1 in an episode's first frame, given by the user or taken from the simulator."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, cast

import numpy as np

from common.cli import UserError
from common.data import Dataset
from common.tasks import is_meta_world

Prompts = dict[str, list[np.ndarray]]  # by split, for each episode its K boxes: float64 (K, 4)

ASK_FOR_BOX = "Add --box X0 Y0 X1 Y1, or --boxes FILE; --show-boxes draws first frames with axes"
# Bodies of Meta-World's robot that SAM takes for other objects than the red arm: each finger, and the stand's foot.
ROBOT_PARTS = [("rightclaw", "rightpad"), ("leftclaw", "leftpad"), ("controller_box",)]


def first_boxes(dataset: Dataset, renders: list[str]) -> list[np.ndarray]:
    """For each shard, the boxes (N, 4) around its own masks in the first frames of the renders; NaN for empty ones."""
    size = dataset.image_size
    by_shard = []
    for shard in dataset.shards:
        if f"{renders[0]}/mask" not in shard:  # added later, without masks
            by_shard.append(np.full((len(shard["episode_start"]) - 1, 4), np.nan))
            continue
        packed = [shard[f"{render}/mask"][shard["episode_start"][:-1]] for render in renders]
        masks = np.unpackbits(np.concatenate(packed), axis=1).reshape(-1, size, size)
        seen = np.stack([masks.any(1), masks.any(2)], axis=1)  # (masks, 2, size): the columns and rows with the agent
        boxes = np.concatenate([seen.argmax(2), size - seen[:, :, ::-1].argmax(2)], axis=1)
        by_shard.append(np.where(np.reshape(masks.any((1, 2)), (-1, 1)), boxes, np.nan))
    return by_shard


def with_margin(boxes: np.ndarray, size: int) -> np.ndarray:
    return (boxes + np.array([-1, -1, 1, 1]) * size / 32).clip(0, size)


def median_box(by_shard: list[np.ndarray], size: int) -> np.ndarray | None:
    """The median of `first_boxes`, with a margin of a 32nd of the frame. None if all masks are empty."""
    boxes = np.concatenate(by_shard)
    if np.isnan(boxes).all():
        return None
    return with_margin(np.nanmedian(boxes, axis=0), size)


def box_fits(dataset: Dataset, box: np.ndarray) -> np.ndarray:
    """For each episode, the IoU of `box` with the agent's in the first frame, margin included; NaN without a mask."""
    boxes = with_margin(np.concatenate(first_boxes(dataset, [dataset.render])), dataset.image_size)
    shared = (np.minimum(boxes[:, 2:], box[2:]) - np.maximum(boxes[:, :2], box[:2])).clip(0).prod(1)
    return shared / ((boxes[:, 2:] - boxes[:, :2]).prod(1) + (box[2:] - box[:2]).prod() - shared)


def usual_box(dataset: Dataset, renders: list[str]) -> np.ndarray:
    """The median of the agent's boxes in all first frames, with a margin of a 32nd of the frame.

    Not the box around all of them: where episodes start in random poses, that is the whole frame, and SAM would
    follow the background.
    """
    if f"{renders[0]}/mask" not in dataset.shards[0]:
        raise UserError(f"{dataset.folder}: where is the agent? {ASK_FOR_BOX}")
    box = median_box(first_boxes(dataset, renders), dataset.image_size)
    if box is None:
        raise UserError(f"{dataset.folder}: the masks of all first frames are empty. {ASK_FOR_BOX}")
    return box


def robot_part_boxes(task: str, size: int) -> list[np.ndarray]:
    """Boxes around the visible ROBOT_PARTS in a task's start pose, which all its episodes share."""
    from common.sim.envs import DMWEnv, make_env  # only here: it imports the simulators

    boxes = []
    margin = size / 128
    with contextlib.closing(cast(DMWEnv, make_env(task, renders=("clean",), quality="fast", image_size=size))) as env:
        env.reset(seed=0)
        for bodies in ROBOT_PARTS:
            y, x = np.nonzero(env.body_mask(bodies))
            if len(x):
                box = [x.min() - margin, y.min() - margin, x.max() + 1 + margin, y.max() + 1 + margin]
                boxes.append(np.clip(box, 0, size))
    return boxes


def default_boxes(dataset: Dataset, renders: list[str]) -> np.ndarray:
    """The prompt (K, 4) for all episodes of a dataset that has masks of its own."""
    boxes = [usual_box(dataset, renders)]
    task = dataset.meta.get("env", dataset.env)
    if is_meta_world(task) and renders != ["video"] and not {"camera", "agent"} & {*dataset.meta}:
        try:
            boxes += robot_part_boxes(task, dataset.image_size)
        except (ImportError, UserError) as error:
            print(f"Warning: the gripper's fingers get no boxes, since the simulator does not start: {error}")
    return np.stack(boxes)


def box_key(split: str, episode: int) -> str:
    return f"box {split}/{episode:05d}"


def prompt_settings(prompts: Prompts, per_episode: bool) -> dict[str, Any]:
    """The prompts as NAME.json holds them; with an entry per episode, the message about a changed one is short."""
    if not per_episode:
        return {"box": prompts["train"][0].ravel().tolist()}
    return {
        box_key(split, episode): boxes.ravel().tolist()
        for split in prompts
        for episode, boxes in enumerate(prompts[split])
    }


def parse_boxes(numbers: Sequence[float], size: int) -> np.ndarray:
    """The numbers of --box as boxes (K, 4). UserError if they are no boxes in a frame of this size."""
    if not np.size(numbers) or np.size(numbers) % 4:
        raise UserError(f"--box takes four numbers X0 Y0 X1 Y1 for each box, not {np.size(numbers)}")
    boxes = np.array(numbers, np.float64).reshape(-1, 4)
    for x0, y0, x1, y1 in boxes:
        if not (0 <= x0 < x1 <= size and 0 <= y0 < y1 <= size):
            raise UserError(
                f"{x0:g} {y0:g} {x1:g} {y1:g} is no box X0 Y0 X1 Y1 in frames of {size} pixels; "
                "--show-boxes draws them with axes"
            )
    return boxes
