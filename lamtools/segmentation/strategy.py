"""Decides how SAM is prompted, from the flags, the kind of dataset, and how masks of this name were begun."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from common.cli import UserError, read_json, write_json
from common.data import Dataset
from lamtools.segmentation.boxes import read_boxes
from lamtools.segmentation.frame_prompts import FrameId, FramePrompt, parse_frame_id
from lamtools.segmentation.labelling import MaskFile
from lamtools.segmentation.prompts import (
    Prompts,
    box_fits,
    box_key,
    default_boxes,
    first_boxes,
    median_box,
    prompt_settings,
)

MIN_FIT = 0.75  # median of `box_fits`; it lies between that of a fixed start pose and that of random ones
STAYS = "These masks were begun with the box on every first frame, and stay so; to carry it, take another --name"


@dataclass(frozen=True)
class PromptStrategy:
    """Either boxes on each episode's first frame, or prompts on a few frames that SAM carries to the others."""

    boxes: Prompts  # with prompts, those of the first frame: the fallback
    prompts: Sequence[FramePrompt]
    settings: dict[str, Any]  # for NAME.json


def everywhere(boxes: np.ndarray, datasets: dict[str, Dataset]) -> Prompts:
    return {split: [boxes] * (len(dataset.episode_start) - 1) for split, dataset in datasets.items()}


def per_episode(boxes: np.ndarray, datasets: dict[str, Dataset]) -> PromptStrategy:
    by_episode = everywhere(boxes, datasets)
    return PromptStrategy(by_episode, (), prompt_settings(by_episode, per_episode=False))


def carried(prompts: Sequence[FramePrompt], datasets: dict[str, Dataset]) -> PromptStrategy:
    settings = {"carried": True, "prompts": [each.settings() for each in prompts]}
    return PromptStrategy(everywhere(prompts[0].boxes, datasets), prompts, settings)


def from_prompts(
    prompts: Sequence[FramePrompt], datasets: dict[str, Dataset], carry: str, begun: dict[str, Any]
) -> PromptStrategy:
    """The strategy for the user's boxes and clicks. carry: auto, yes or no. begun: the content of NAME.json, if any."""
    first = prompts[0]
    has_clicks = len(first.clicks) or len(first.negative_clicks)
    only_boxes = len(prompts) == 1 and first.frame_id == FrameId("train", 0, 0) and not has_clicks
    if carry == "no" and not only_boxes:
        raise UserError("--carry no puts --box on every episode's first frame; leave out --frame and the clicks")
    if carry == "yes" or not only_boxes:
        return carried(prompts, datasets)

    strategy = per_episode(first.boxes, datasets)
    if datasets["train"].render != "video":
        return strategy
    # Settings without `carried` are older than carrying.
    if "carried" not in begun and begun.get("box") == strategy.settings["box"]:
        print(STAYS)
        return strategy
    return (
        replace(strategy, settings={"carried": False} | strategy.settings)
        if carry == "no"
        else carried(prompts, datasets)
    )


def should_carry(train: Dataset, boxes: np.ndarray, made: dict[str, Any], begun: dict[str, Any]) -> bool:
    """Whether --distill carries the default prompt: if start poses vary, and nothing was begun the other way."""
    if made.get("carried"):
        return True
    fit = np.nanmedian(box_fits(train, boxes[0]))
    if not fit < MIN_FIT:
        return False
    if made or (begun.get("distilled") and begun.get("box") == boxes.ravel().tolist()):
        print(STAYS)
        return False
    print(
        f"Start poses vary: the default box fits first frames with a median IoU of {fit:.2f}, below {MIN_FIT}. "
        "SAM carries the agent from the one that it fits best; --carry no puts the box on every first frame"
    )
    return True


def from_own_masks(
    datasets: dict[str, Dataset],
    renders: list[str],
    carry: str,
    made: dict[str, Any],
    begun: dict[str, Any] | None = None,
    distill: bool = False,
) -> PromptStrategy:
    """The strategy for a dataset with its own masks. begun: the content of NAME.json; made: if something was made."""
    train = datasets["train"]
    boxes = default_boxes(train, renders)
    prompt = made.get("prompts", [made])[0]
    recorded = prompt.get("box", [])
    if recorded and recorded != boxes.ravel().tolist():
        # The median has moved if shards were added, and Meta-World masks may have been begun without the fingers.
        by_shard = first_boxes(train, renders)
        earlier = (median_box(by_shard[:count], train.image_size) for count in range(1, len(by_shard) + 1))
        if any(box is not None and box.tolist() == recorded for box in earlier):
            boxes = np.array([recorded])
    if not (carry == "yes" or (carry == "auto" and distill and should_carry(train, boxes, made, begun or {}))):
        return per_episode(boxes, datasets)

    if "frame" in prompt:  # an added episode may fit better
        frame_id = parse_frame_id(prompt["frame"], datasets)
    else:
        frame_id = FrameId("train", int(np.nan_to_num(box_fits(train, boxes[0])).argmax()), 0)
    return carried([FramePrompt(frame_id, boxes, np.empty((0, 2)), np.empty((0, 2)))], datasets)


def from_file(path: Path, datasets: dict[str, Dataset], made: dict[str, Any], has_students: bool) -> PromptStrategy:
    """The strategy for a box file. NAME.json keeps the boxes that it was begun with, since runs compare it."""
    size = datasets["train"].image_size
    episodes = {split: len(dataset.episode_start) - 1 for split, dataset in datasets.items()}
    recorded = {split: sum(key.startswith(f"box {split}/") for key in made) for split in datasets}
    if not any(recorded.values()):
        recorded = episodes
    try:
        by_episode = read_boxes(path, episodes, size)
    except UserError:
        if not has_students or recorded == episodes:
            raise
        by_episode = read_boxes(path, recorded, size)  # students need no boxes for added episodes
    first = {split: boxes[: recorded[split]] for split, boxes in by_episode.items()}
    return PromptStrategy(by_episode, (), prompt_settings(first, per_episode=True))


def keep_added_boxes(path: Path, strategy: PromptStrategy, files: list[MaskFile]) -> None:
    """Records a box file's boxes for episodes that NAME.json does not know. UserError if a tracked one has changed."""
    boxes = prompt_settings(strategy.boxes, per_episode=True)
    added = {key: box for key, box in boxes.items() if key not in strategy.settings}
    recorded = read_json(path) if path.exists() else {}
    for dataset, number, file in files:
        first, end = dataset.episode_of(dataset.shard_start[number : number + 2])
        for key in (box_key(dataset.split, episode) for episode in range(first, end)):
            if key in recorded and recorded[key] != added.get(key) and file.exists():
                raise UserError(
                    f"{file}: {key} was {recorded[key]}, is {added.get(key)}. Repeat it, or delete the file."
                )
    if added:
        write_json(path, added)
