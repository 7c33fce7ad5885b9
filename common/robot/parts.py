"""The part code: position, size and angle of a few rigid parts, learned without labels by redrawing the masked agent.

Each part is a sprite that an encoder must place, scale and turn. A sprite cannot change its shape, so it follows the
same piece of the agent into poses that no labelled episode has, and its size tells the distance from the camera.
"""

from __future__ import annotations

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from tqdm import trange

from common.data import Dataset
from common.robot.pose import GRID, PoseCode

PARTS = 4
CHANNELS = 16
SPRITE_CELLS = 20  # along each side
SPRITE_SIZE = 0.6  # share of the frame's width
SHIFT, ZOOM = 0.1, 0.1  # of the encoder's input in training; the frame spans -1 to 1
UPDATES = 1500
BATCH_SIZE = 24
LEARNING_RATE = 5e-3
MAX_SAMPLES = 30_000  # frames to train on


def cell_centers(count: int) -> Tensor:
    """x and y of each cell of a square from -1 to 1, row by row: (count count, 2)."""
    axis = (torch.arange(count) + 0.5) * 2 / count - 1
    return torch.cartesian_prod(axis, axis).flip(1)


class Parts(nn.Module):
    """still: (4, GRID, GRID), a first guess of what lies behind all parts."""

    def __init__(self, still: Tensor) -> None:
        super().__init__()
        layers: list[nn.Module] = []
        for inputs, dilation in ((4, 1), (CHANNELS, 2), (CHANNELS, 4)):
            layers += [nn.Conv2d(inputs, CHANNELS, 3, padding=dilation, dilation=dilation), nn.GELU()]
        self.encoder = nn.Sequential(*layers, nn.Conv2d(CHANNELS, 3 * PARTS, 1))
        self.cells = nn.Buffer(cell_centers(GRID))
        blob = (-8 * cell_centers(SPRITE_CELLS).square().sum(1)).exp().view(SPRITE_CELLS, SPRITE_CELLS)
        self.colors = nn.Parameter(torch.zeros(PARTS, 4, SPRITE_CELLS, SPRITE_CELLS))
        self.opacity = nn.Parameter((3 * blob - 3).repeat(PARTS, 1, 1, 1))
        self.still = nn.Parameter(still)

    def forward(self, grids: Tensor) -> Tensor:
        """Grids (B, 4, GRID, GRID) to x, y, log size and angle of each part, (B, PARTS, 4)."""
        maps = self.encoder(3 * grids.contiguous(memory_format=torch.channels_last))
        score, log_size, angle = maps.flatten(2).split(PARTS, dim=1)
        attention = (4 * score + (grids[:, 3:].flatten(2) + 1e-4).log()).softmax(2)  # only on the agent
        shape = torch.stack([(attention * log_size).sum(2), (attention * angle).sum(2)], dim=2)
        return torch.cat([attention @ self.cells, shape / 2], dim=2)

    def through_random_view(self, grids: Tensor) -> Tensor:
        """The same from shifted and zoomed grids. The encoder must then look at a part, not at its usual place."""
        noise = 2 * torch.rand(len(grids), 1, 3).to(grids.device) - 1
        shift, log_zoom = SHIFT * noise[..., :2], ZOOM * noise[..., 2:]
        view = (self.cells * log_zoom.exp() + shift).unflatten(1, (GRID, GRID))
        seen = self(F.grid_sample(grids, view, padding_mode="border", align_corners=False))
        position, log_size, angle = seen.split([2, 1, 1], dim=2)
        return torch.cat([position * log_zoom.exp() + shift, log_size + log_zoom, angle], dim=2)

    def draw(self, parts: Tensor) -> Tensor:
        """The sprites at these places, one over the other: (B, 4, GRID, GRID)."""
        position, log_size, angle = parts.transpose(0, 1).split([2, 1, 1], dim=2)
        cos, sin = angle.cos(), angle.sin()
        to_sprite = torch.cat([cos, sin, -sin, cos], dim=2) / (SPRITE_SIZE * log_size.exp())
        places = (self.cells - position[:, :, None]) @ to_sprite.unflatten(2, (2, 2))
        opacity = (2 * self.opacity).sigmoid()
        sprites = torch.cat([(2 * self.colors + 0.5) * opacity, opacity], dim=1)
        drawn = self.still.flatten(1)[:, None]
        for layer in F.grid_sample(sprites, places, align_corners=False):
            drawn = drawn * (1 - layer[4:]) + layer[:4]
        return drawn.transpose(0, 1).unflatten(2, (GRID, GRID))


def fit(grids: Tensor, seed: int, updates: int) -> Parts:
    torch.manual_seed(seed)
    sample = grids[:: -(-len(grids) // 1000)].float()
    variance = sample.var(0).mean()
    model = Parts(sample.mean(0)).to(grids.device)
    model.encoder.to(memory_format=torch.channels_last)  # type: ignore[call-overload]
    groups = [{"params": model.encoder.parameters()}, {"params": [model.colors, model.opacity, model.still]}]
    optimizer = torch.optim.AdamW(groups, fused=True)
    for step in trange(updates, desc="parts", unit="update", disable=None):
        rate = LEARNING_RATE * min(10 * (step + 1) / updates, 1) * (1 + np.cos(np.pi * step / updates)) / 2
        for group, factor in zip(optimizer.param_groups, (1, 4)):
            group["lr"] = float(factor * rate)
        batch = grids[torch.randint(len(grids), (BATCH_SIZE,))].float()
        parts = model.through_random_view(batch)
        drift = parts[..., 2:].mean(0).square().sum()  # the usual size and angle belong in the sprite
        loss = F.mse_loss(model.draw(parts), batch) / variance + 0.01 * drift
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return model.eval()


class PartCode:
    """Trained on a train split, and then called on any split. It sees the agent as `pose_code` does."""

    def __init__(self, dataset: Dataset, pose_code: PoseCode, seed: int = 1, updates: int = UPDATES) -> None:
        self.grids = pose_code.grids
        sample = torch.cat([grids.half() for grids in self.grids(dataset, dataset.some(MAX_SAMPLES))])
        self.model = fit(sample, seed, updates)

    @torch.no_grad()
    def __call__(self, dataset: Dataset) -> np.ndarray:
        """The codes of all frames of a split: float32 (T, 4 PARTS).

        Under perspective, a part's place in space is proportional to (x, y, 1) / size.
        """
        frames = np.arange(dataset.shard_start[-1])
        parts = torch.cat([self.model(grids).cpu() for grids in self.grids(dataset, frames)])
        position, log_size, angle = parts.split([2, 1, 1], dim=2)
        depth = (-log_size).exp()
        return torch.cat([position * depth, depth, angle], dim=2).flatten(1).numpy()
