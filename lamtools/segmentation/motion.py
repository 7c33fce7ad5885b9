"""Masks that stand still while something else moves: the sign that SAM follows the scenery and not the agent."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from common import pictures
from common.data import Dataset, normalise
from common.masks import unpack_masks

CHANGE = 30  # levels of a color; compression and sensor noise stay below
EPISODES, FRAMES = 64, 8  # that are looked at: of a split, and of each episode
STILL = 0.1  # a mask stands still if fewer of its pixels come or go with a change in the frame
MOVING = 0.005  # share of the frame that must change outside the mask
MAX_STILL = 0.1  # share of the episodes; an agent may rest in a few
ROWS = 6  # episodes in a figure


@dataclass(frozen=True)
class Clip:
    """A few frames spread over an episode."""

    name: str  # as --frame takes it
    frames: Tensor  # uint8 (F, H, W, 3)
    masks: Tensor  # bool (F, H, W)

    def moved(self) -> Tensor:
        """The pixels, bool (H, W), that differ from the first frame's in some other."""
        return changed_pixels(self.frames, self.frames[0]).any(0)

    def stands_still(self) -> bool:
        moved, covered = self.moved(), self.masks.any(0)
        # Only where the frame changes too: the edge of a mask on something static flickers.
        with_mask = int((moved & covered & ~self.masks.all(0)).sum())
        elsewhere = int((moved & ~covered).sum())
        return with_mask < STILL * int(covered.sum()) and elsewhere > max(MOVING * moved.numel(), 2 * with_mask)


def changed_pixels(frames: Tensor, others: Tensor) -> Tensor:
    """Where frames, uint8 (..., H, W, 3), visibly differ: bool (..., H, W)."""
    return (frames.short() - others.short()).abs().amax(-1) > CHANGE


def spread(count: int, limit: int) -> np.ndarray:
    """Up to `limit` evenly spaced numbers below `count`."""
    return np.linspace(0, count - 1, min(count, limit)).round().astype(np.int64)


def sample_clips(dataset: Dataset, render: str, masks: dict[int, np.ndarray]) -> list[Clip]:
    """Clips of evenly spaced episodes. masks: bit-packed, by the number of their shard."""
    episodes = [(number, i) for number in masks for i in range(len(dataset.shards[number]["episode_start"]) - 1)]
    clips = []
    for chosen in spread(len(episodes), EPISODES):
        number, i = episodes[chosen]
        shard = dataset.shards[number]
        start, end = shard["episode_start"][i : i + 2]
        rows = start + spread(end - start, FRAMES)
        name = f"{dataset.split}:{dataset.episode_of(dataset.shard_start[number] + start)}"
        unpacked = unpack_masks(torch.from_numpy(masks[number][rows]), dataset.image_size)[:, 0] > 0
        clips.append(Clip(name, torch.from_numpy(shard[f"{render}/observation"][rows]), unpacked))
    return clips


def draw_clips(path: Path, clips: Sequence[Clip], title: str, motion: bool = False) -> None:
    """Draws a row for each of a few clips, with its masks; motion: also outlines what moves outside them."""
    rows, outlines = {}, {}
    for clip in (clips[i] for i in spread(len(clips), ROWS)):
        rows[clip.name] = normalise(clip.frames)
        elsewhere = clip.moved() & ~clip.masks.any(0) & motion
        outlines[clip.name] = torch.stack([clip.masks, elsewhere.expand_as(clip.masks)], dim=1)
    pictures.frame_rows(path, rows, outlines, title)


def report_still(path: Path, clips: Sequence[Clip]) -> float:
    """The share of clips whose masks stand still while something else moves. If it is large, warns and draws them."""
    still = [clip for clip in clips if clip.stands_still()]
    if len(still) > MAX_STILL * len(clips):
        draw_clips(path, still, "masks in yellow, what moves outside them in cyan", motion=True)
        print(
            f"Warning: in {len(still)} of {len(clips)} episodes looked at, the masks stand still while something else "
            f"moves; see {path}. If they miss the agent, check the prompt with --show-boxes, or add one with "
            f"--frame {still[0].name} --box X0 Y0 X1 Y1. Give the new masks another --name."
        )
    else:
        path.unlink(missing_ok=True)  # of earlier masks under this name
    return len(still) / len(clips)
