"""Position, size and angle of a few rigid parts, learned without labels by redrawing the masked agent.

Each part is a sprite that an encoder must place, scale and turn. A sprite cannot change its shape, so it follows the
same piece of the agent into poses that no labelled episode has, and its size tells the distance from the camera.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from robots.pose import GRID

PARTS = 4
CHANNELS = 16
SPRITE_CELLS = 20  # along each side
SPRITE_SIZE = 0.6  # share of the frame's width
SHIFT, ZOOM = 0.1, 0.1  # of the encoder's input in training; the frame spans -1 to 1


def cell_centers(count: int) -> Tensor:
    """x and y of each cell of a square from -1 to 1, row by row: (count count, 2)."""
    axis = (torch.arange(count) + 0.5) * 2 / count - 1
    return torch.cartesian_prod(axis, axis).flip(1)


def score_maps(dilations: Sequence[int], count: int) -> nn.Module:
    """Convolutions from grids to `count` maps of the same size."""
    layers: list[nn.Module] = []
    for dilation in dilations:
        layers += [nn.Conv2d(CHANNELS if layers else 4, CHANNELS, 3, padding=dilation, dilation=dilation), nn.GELU()]
    return nn.Sequential(*layers, nn.Conv2d(CHANNELS, count, 1))


def attention_on_agent(scores: Tensor, grids: Tensor) -> Tensor:
    """A softmax of scores (B, N, cells) over the agent's silhouette."""
    return (4 * scores + (grids[:, 3:].flatten(2) + 1e-4).log()).softmax(2)


def resampled(grids: Tensor, places: Tensor) -> Tensor:
    """Grids as they look at other places (B, cells, 2) than their cells' centers."""
    return F.grid_sample(grids, places.unflatten(1, (GRID, GRID)), padding_mode="border", align_corners=False)


class Parts(nn.Module):
    """still: (4, GRID, GRID), a first guess of what lies behind all parts."""

    def __init__(self, still: Tensor) -> None:
        super().__init__()
        self.encoder = score_maps((1, 2, 4), 3 * PARTS)
        self.cells = nn.Buffer(cell_centers(GRID))
        blob = (-8 * cell_centers(SPRITE_CELLS).square().sum(1)).exp().view(SPRITE_CELLS, SPRITE_CELLS)
        self.colors = nn.Parameter(torch.zeros(PARTS, 4, SPRITE_CELLS, SPRITE_CELLS))
        self.opacity = nn.Parameter((3 * blob - 3).repeat(PARTS, 1, 1, 1))
        self.still = nn.Parameter(still)

    def forward(self, grids: Tensor) -> Tensor:
        """Grids (B, 4, GRID, GRID) to x, y, log size and angle of each part, (B, PARTS, 4)."""
        maps = self.encoder(3 * grids.contiguous(memory_format=torch.channels_last))
        score, log_size, angle = maps.flatten(2).split(PARTS, dim=1)
        attention = attention_on_agent(score, grids)
        shape = torch.stack([(attention * log_size).sum(2), (attention * angle).sum(2)], dim=2)
        return torch.cat([attention @ self.cells, shape / 2], dim=2)

    def through_random_view(self, grids: Tensor) -> Tensor:
        """The same from shifted and zoomed grids. The encoder must then look at a part, not at its usual place."""
        noise = 2 * torch.rand(len(grids), 1, 3).to(grids.device) - 1
        shift, log_zoom = SHIFT * noise[..., :2], ZOOM * noise[..., 2:]
        seen = self(resampled(grids, self.cells * log_zoom.exp() + shift))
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

    def loss(self, grids: Tensor, variance: Tensor) -> Tensor:
        """The error of redrawing the grids, relative to their variance."""
        parts = self.through_random_view(grids)
        drift = parts[..., 2:].mean(0).square().sum()  # the usual size and angle belong in the sprite
        return F.mse_loss(self.draw(parts), grids) / variance + 0.01 * drift

    def code(self, grids: Tensor) -> Tensor:
        """(B, 4 PARTS). Under perspective, a part's place in space is proportional to (x, y, 1) / size."""
        position, log_size, angle = self(grids).split([2, 1, 1], dim=2)
        depth = (-log_size).exp()
        return torch.cat([position * depth, depth, angle], dim=2).flatten(1)
