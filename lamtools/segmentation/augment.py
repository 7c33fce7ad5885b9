"""Augmentation that lets a hundred labelled frames teach a segmenter for backgrounds it has never seen.

Frames are (B, 3, H, W) in [-1/2, 1/2], masks (B, 1, H, W) of zeros and ones; all on the CPU.
"""

from __future__ import annotations

import torch
import torch.nn.functional as F
from torch import Tensor

from common.masks import dilate

CROP = 64  # larger frames are cropped, so that an update costs the same at any size
SHIFT = 4  # pixels by which a crop may reach over the frame's border
SWAP_PROBABILITY = 0.7


def random_crop(frames: Tensor, masks: Tensor) -> tuple[Tensor, Tensor]:
    """A crop of each frame. The borders of large frames, where a robot's arm enters, are drawn as often as the rest."""
    size = frames.shape[-1]
    side = min(size, CROP)
    padded = F.pad(torch.cat([frames, masks], dim=1), (SHIFT,) * 4, "replicate")
    corners = (torch.randint(size, (len(frames), 2)) - side // 2).clamp(0, size - side)
    corners += torch.randint(2 * SHIFT + 1, corners.shape)
    crops = torch.stack([image[:, y : y + side, x : x + side] for image, (y, x) in zip(padded, corners.tolist())])
    return crops[:, :3], crops[:, 3:]


def clutter(frames: Tensor, masks: Tensor) -> Tensor:
    """Noise at all scales, half of it in the agent's color: else the student would find the agent by color alone."""
    count = len(frames)
    color = (frames * masks).sum((2, 3), keepdim=True) / masks.sum((2, 3), keepdim=True).clamp(min=1)
    noise = torch.zeros(count, 5, 1, 1)
    for cells in (2, 4, 8, 16, 32):
        detail = torch.randn(count, 5, cells, cells) * torch.rand(count, 5, 1, 1)
        noise = F.interpolate(noise, cells, mode="bilinear") + detail
    tint, brightness, patches = F.interpolate(noise, frames.shape[-1], mode="bilinear").split([3, 1, 1], dim=1)
    return 0.08 * tint + 0.2 * brightness + 1.5 * color * (4 * patches).sigmoid()


def new_backgrounds(frames: Tensor, masks: Tensor) -> Tensor:
    """For each frame another one of the batch without its agent: rotated, recolored and cluttered."""
    count = len(frames)
    hole = dilate(masks, 2)
    around = frames * (1 - hole)
    backgrounds = (
        around.addcmul(hole, around.roll(frames.shape[-1] // 2, 2)).roll(1, 0).rot90(int(torch.randint(4, ())), (2, 3))
    )
    backgrounds = torch.einsum("nij,njhw->nihw", torch.eye(3) + 0.35 * torch.randn(count, 3, 3), backgrounds)
    return (backgrounds + torch.rand(count, 1, 1, 1) * clutter(frames, masks)).clamp(-0.5, 0.5)


def augment(frames: Tensor, masks: Tensor) -> tuple[Tensor, Tensor]:
    """Random crop, a new background for most frames, and color jitter."""
    frames, masks = random_crop(frames, masks)
    count = len(frames)
    swapped = torch.rand(count, 1, 1, 1) < SWAP_PROBABILITY
    frames = frames.lerp(new_backgrounds(frames, masks), swapped * (1 - masks))  # several times as fast as `where`
    contrast = 1 + 0.15 * torch.randn(count, 1, 1, 1)
    return frames * contrast + 0.04 * torch.randn(count, 3, 1, 1), masks
