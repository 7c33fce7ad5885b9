"""The student: a small U-Net that finds the agent in a single frame, and its file."""

from __future__ import annotations

import copy
import itertools
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.nn.utils import fuse_conv_bn_eval

from common.cli import UserError, atomic_path, refuse_pointer
from common.data import normalise

WIDTHS = (8, 16, 32, 48)  # multiples of 8 fill a CPU's vector registers
BATCH_PIXELS = {"cpu": 2**17, "cuda": 2**22}  # when labelling; on a CPU the activations stay in its cache


class Block(nn.Module):
    """3x3 convolution, batch norm, ReLU."""

    def __init__(self, in_channels: int, out_channels: int, stride: int = 1) -> None:
        super().__init__()
        self.conv = nn.Conv2d(in_channels, out_channels, 3, stride, padding=1, bias=False)
        self.norm: nn.BatchNorm2d | nn.Identity = nn.BatchNorm2d(out_channels)

    def forward(self, x: Tensor) -> Tensor:
        return self.norm(self.conv(x)).relu_()


class Student(nn.Module):
    """Frames (B, 3, H, W) in [-1/2, 1/2] to logits (B, 1, H, W). image_size: that of the frames it learns from."""

    def __init__(self, image_size: int) -> None:
        super().__init__()
        self.image_size = image_size
        self.dropped: list[int] = []  # which of SAM's labels it rejected, for the quality report
        self.episodes: int | None = None  # of the train split when it was taught; the dataset may grow
        levels = list(itertools.pairwise(WIDTHS))
        self.stem = Block(3, WIDTHS[0])
        self.down = nn.ModuleList(nn.Sequential(Block(fine, wide, 2), Block(wide, wide)) for fine, wide in levels)
        self.reduce = nn.ModuleList(nn.Conv2d(wide, fine, 1) for fine, wide in reversed(levels))
        self.up = nn.ModuleList(Block(fine, fine) for fine, _ in reversed(levels))
        self.head = nn.Conv2d(WIDTHS[0], 1, 1)
        self.to(memory_format=torch.channels_last)  # type: ignore[call-overload]

    def forward(self, x: Tensor) -> Tensor:
        skips = [self.stem(x.contiguous(memory_format=torch.channels_last))]
        for down in self.down:
            skips.append(down(skips[-1]))
        x = skips.pop()
        for reduce, up, skip in zip(self.reduce, self.up, reversed(skips)):
            x = up(F.interpolate(reduce(x), skip.shape[-2:]).add_(skip))
        return self.head(x)

    def frozen(self) -> Student:
        """A copy for inference, with each batch norm folded into its convolution."""
        student = copy.deepcopy(self).eval()
        for block in student.modules():
            if isinstance(block, Block) and isinstance(block.norm, nn.BatchNorm2d):
                block.conv = fuse_conv_bn_eval(block.conv, block.norm)
                block.norm = nn.Identity()
        return student

    @property
    def batch_size(self) -> int:
        """The frames that `segment` takes at once."""
        return max(1, BATCH_PIXELS.get(self.head.weight.device.type, BATCH_PIXELS["cpu"]) // self.image_size**2)

    @torch.no_grad()
    def segment(self, frames: np.ndarray | Tensor) -> Tensor:
        """Masks, bool (N, H, W) on the CPU, of frames uint8 (N, H, W, 3)."""
        device = self.head.weight.device
        batch_size = self.batch_size
        # Once it has freed a block this large, glibc keeps smaller ones instead of returning them to the system.
        # Without that, page faults on each batch's activations take a quarter of the time.
        torch.empty(30 << 20, dtype=torch.uint8)
        masks = torch.empty(frames.shape[:3], dtype=torch.bool)
        for start in range(0, len(frames), batch_size):
            batch = frames[start : start + batch_size]
            pixels = batch if isinstance(batch, Tensor) else torch.from_numpy(batch.copy())  # maps are read-only
            masks[start : start + batch_size] = self(normalise(pixels.to(device)))[:, 0] > 0
        return masks


def save_student(student: Student, path: Path) -> None:
    saved = {"image_size": student.image_size, "dropped": student.dropped, "student": student.state_dict()}
    saved["episodes"] = student.episodes
    # Through a file object: torch writes a path's name into the archive, and the temporary one is random.
    with atomic_path(path) as temporary, open(temporary, "wb") as file:
        torch.save(saved, file)


def load_student(path: Path, device: torch.device | str = "cpu") -> Student:
    """A saved student; take its `frozen()` copy to label many frames."""
    if not path.is_file():
        raise UserError(f"{path}: no such file; --distill saves a student as data/ENV/NAME.RENDER.pt")
    try:
        saved = torch.load(path, map_location="cpu", weights_only=True)
        student = Student(saved["image_size"])
        student.dropped = saved["dropped"]
        student.episodes = saved.get("episodes")
        student.load_state_dict(saved["student"])
    except Exception as error:  # a damaged file, other weights, or none at all
        refuse_pointer(path)
        raise UserError(f"{path} is damaged, or no student of make_masks.py --distill") from error
    return student.to(device).eval()
