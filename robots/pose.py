"""The pose code: principal components of the masked, blurred agent. With a fixed camera it tells where the agent is."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence

import numpy as np
import torch
import torch.nn.functional as F
from sklearn.decomposition import PCA
from torch import Tensor

from common.cli import UserError
from common.data import Dataset, ahead

BITS = 5  # of each color channel
LEVELS = 2**BITS
COLORS = LEVELS**3
GRID = 32  # cells along each side, to which frames are reduced before the blur
MARGIN = 2  # pixels by which masks are dilated
BATCH_SIZE = 16
MAX_SAMPLES = 2000  # frames for the color statistics and the principal components


def color_index(frames: Tensor) -> Tensor:
    """uint8 (..., 3) to int32 (...), a row of `palette`."""
    red, green, blue = (frames >> (8 - BITS)).unbind(-1)
    return red.int().mul_(LEVELS).add_(green).mul_(LEVELS).add_(blue)


def palette() -> Tensor:
    """The levels of red, green and blue of each color index: int64 (COLORS, 3)."""
    return torch.cartesian_prod(*[torch.arange(LEVELS)] * 3)


def dilated(masks: Tensor) -> Tensor:
    """uint8 masks (B, H, W), grown by MARGIN pixels. On a CPU this is many times faster than max pooling."""
    _, height, width = masks.shape
    padded = F.pad(masks, (MARGIN,) * 4)
    shifts = range(2 * MARGIN + 1)
    rows = functools.reduce(torch.bitwise_or, (padded[:, shift : shift + height] for shift in shifts))
    return functools.reduce(torch.bitwise_or, (rows[:, :, shift : shift + width] for shift in shifts))


class PoseCode:
    """Fitted on a train split, and then called on any split.

    A segmenter's outline flickers. So the masks are dilated, and a pixel in them counts by how often its color belongs
    to the agent.
    blurs: standard deviations, as shares of the frame's width. Blurring makes the code nearly linear in small motions.
    """

    def __init__(self, dataset: Dataset, blurs: Sequence[float], dim: int, device: torch.device) -> None:
        self.device = device
        sample = dataset.some(MAX_SAMPLES)
        inside, everywhere = torch.zeros(2, COLORS, device=device)
        for colors, masks in self.read(dataset, sample):
            inside += colors[masks > 0].bincount(minlength=COLORS)
            everywhere += colors.flatten().bincount(minlength=COLORS)
        of_agent = inside / (everywhere + 0.01 * len(sample))
        # By color index, what a pixel adds to the grid's four channels; the first row is for pixels outside the mask.
        self.channels = F.pad(F.pad(palette().to(device) / LEVELS, (0, 1), value=1) * of_agent[:, None], (0, 0, 1, 0))

        grids = torch.cat([grid.cpu() for grid in self.grids(dataset, sample)])
        if (grids == grids[0]).all():
            raise UserError(f"{dataset.folder}: the {dataset.mask_source} masks are empty, or the agent never moves")
        self.mean = grids.flatten(1).mean(0).to(device)
        self.weights = torch.stack([self.principal_axes(grids, blur, dim) for blur in blurs]).to(device)

    @staticmethod
    def principal_axes(grids: Tensor, blur: float, dim: int) -> Tensor:
        """Blur and projection as one linear map of a flattened grid: (4 GRID GRID, dim)."""
        side = round(1 / blur)  # a blurred frame needs one sample per standard deviation
        distance = (torch.arange(GRID) + 0.5) * side / GRID - torch.arange(side)[:, None] - 0.5
        kernel = (-0.5 * distance.square()).softmax(1)
        pca = PCA(min(dim, len(grids)), random_state=0).fit((kernel @ grids @ kernel.T).flatten(1).numpy())
        axes = torch.from_numpy(pca.components_).unflatten(1, (4, side, side))
        return (kernel.T @ axes @ kernel).flatten(1).T

    def read(self, dataset: Dataset, frames: np.ndarray) -> Iterator[tuple[Tensor, Tensor]]:
        """Batches of color indices and uint8 masks, each (B, H, W)."""

        def load(start: int) -> dict[str, Tensor]:
            index = frames[start : start + BATCH_SIZE, None]
            pixels = dataset.read("frames", index)[:, 0]
            masks = np.unpackbits(dataset.read("masks", index).numpy()).reshape(pixels.shape[:3])
            return {"frames": pixels, "masks": torch.from_numpy(masks)}

        for batch in ahead(load, range(0, len(frames), BATCH_SIZE), self.device):
            yield color_index(batch["frames"]), batch["masks"]

    def grids(self, dataset: Dataset, frames: np.ndarray) -> Iterator[Tensor]:
        """Batches (B, 4, GRID, GRID): the agent's colors on black, and its silhouette."""
        pool = F.adaptive_avg_pool1d(torch.eye(dataset.image_size, device=self.device), GRID)  # (H, GRID)
        for colors, masks in self.read(dataset, frames):
            agent = F.embedding((colors + 1).mul_(dilated(masks)), self.channels)
            rows = (pool.T @ agent.flatten(2)).unflatten(2, (-1, 4))
            yield rows.movedim(-1, 1) @ pool

    def project(self, grids: Tensor) -> Tensor:
        """The codes (blurs, B, dim) of a batch of grids."""
        return (grids.flatten(1) - self.mean) @ self.weights

    def of_all_frames(self, dataset: Dataset, encode: Callable[[Tensor], Tensor]) -> np.ndarray:
        """A function like `project` of all frames of a split: float32 (blurs, T, ...)."""
        frames = np.arange(dataset.shard_start[-1])
        for start, grids in zip(frames[::BATCH_SIZE], self.grids(dataset, frames)):
            batch = encode(grids).cpu().numpy()
            if not start:
                codes = np.empty((len(batch), len(frames), batch.shape[2]), np.float32)
            codes[:, start : start + BATCH_SIZE] = batch
        return codes

    def __call__(self, dataset: Dataset) -> np.ndarray:
        """The codes of all frames of a split: float32 (blurs, T, dim)."""
        return self.of_all_frames(dataset, self.project)
