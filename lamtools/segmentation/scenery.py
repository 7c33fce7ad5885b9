"""Finds the parts of SAM's masks that are scenery. While the agent is away, SAM tends to settle for something else.

Each cell of SAM's image features is matched with the most similar cell of the prompted frames, where the agent is
known. Motion plays no role, so a fixed base and a resting arm stay, and an object that was moved is still scenery.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import scipy.ndimage
import torch
import torch.nn.functional as F
from torch import Tensor

from lamtools.segmentation.sam import Features

MIN_COVER = 0.25  # a cell of a prompted frame is the agent's if the mask covers this much of it
MIN_SIMILARITY = 0.5  # below this cosine, a cell shows something that no prompted frame has
MAX_SCENERY = 0.6  # share of a connected part of a mask


@dataclass(frozen=True)
class Examples:
    """The cells of a prompted frame."""

    features: Tensor  # (N, C), of length 1
    is_agent: Tensor  # bool (N,)


def cells_of(features: Features) -> Tensor:
    """The coarsest features of each frame, normalized: (B, N, C)."""
    return F.normalize(features[0][-1].float().transpose(0, 1), dim=2)


def examples_of(features: Features, mask: Tensor) -> Examples:
    """The examples of one frame, whose agent has the mask bool (H, W)."""
    cover = F.adaptive_avg_pool2d(mask[None].float(), features[2][-1]).flatten()
    return Examples(cells_of(features)[0], cover > MIN_COVER * cover.max())  # a thin agent fills no cell


def looks_like_scenery(features: Features, examples: Sequence[Examples], size: int) -> Tensor:
    """The pixels of each frame, bool (B, size, size), whose best match is no part of the agent."""
    known = torch.cat([each.features for each in examples])
    with torch.autocast(known.device.type, enabled=False):
        similarity, match = (cells_of(features) @ known.T).max(2)
    is_scenery = ~torch.cat([each.is_agent for each in examples])[match] & (similarity > MIN_SIMILARITY)
    return F.interpolate(is_scenery.float().view(-1, 1, *features[2][-1]), size, mode="nearest-exact")[:, 0] > 0


def without_scenery(masks: Tensor, scenery: Tensor) -> Tensor:
    """The masks without their connected parts that are mostly scenery. All are bool (B, H, W)."""
    kept = []
    for mask, is_scenery in zip(masks.cpu().numpy(), scenery.cpu().numpy()):
        parts, count = scipy.ndimage.label(mask, np.ones((3, 3)))
        shares = scipy.ndimage.mean(is_scenery, parts, np.arange(1, count + 1))
        kept.append(np.append(False, shares <= MAX_SCENERY)[parts])
    return torch.from_numpy(np.stack(kept)).to(masks.device)
