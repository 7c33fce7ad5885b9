"""LAOM-Labels' networks of stage 1 with --laptop. The encoder and the action head together are MaskLAM's IDM."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor, nn

from laptop_recipe.blocks import TRUNKS, Patches
from laptop_recipe.networks import CURRENT, NEXT, code_mlp, frame_encoder, with_changes


def with_patches(base: Any) -> type:
    """The script's encoder of stacks with the trunk of --encoder patch."""

    class PatchEncoder(base):
        def trunk(self, in_channels: int, scale: int) -> Iterator[nn.Module]:
            yield Patches(in_channels, scale)

    return PatchEncoder


class FrameEncoder(nn.Sequential):
    """The encoder of --frame-codes: frames (B, 3, H, W) to codes (B, code_dim)."""

    def __init__(self, scale: int, size: int, args: Any, code_dim: int = 32) -> None:
        super().__init__(*frame_encoder(TRUNKS[args.encoder](3, scale), scale, size, code_dim))
        self.pair_dim, self.current_dim, self.next_dim = 6 * code_dim, 3 * code_dim, code_dim

    def views(self, window: Tensor, targets: int = 0, augment: Callable | None = None) -> tuple[Tensor, Tensor]:
        """The windows, and frame t+1 of the first `targets`. Differences of codes need all frames augmented alike."""
        if augment:
            window = augment(window.flatten(1, 2)).unflatten(1, (-1, 3))
        return window, window[:targets, NEXT]

    def codes(self, window: Tensor) -> Tensor:
        """The code of each frame, (B, F, code_dim)."""
        return self(window.flatten(0, 1)).unflatten(0, window.shape[:2])

    def embed(self, window: Tensor) -> tuple[Tensor, Tensor]:
        """The input of the action head, and the codes of the current stack."""
        codes = self.codes(window)
        return with_changes(codes), codes[:, CURRENT].flatten(1)


class ActionHead(nn.Sequential):
    """The action head of --frame-codes. It takes the arguments of the script's `Head`."""

    def __init__(self, context_dim: int, x_dim: int, dim: int, out_dim: int) -> None:
        super().__init__(*code_mlp(context_dim, dim, out_dim))

    def from_codes(self, codes: Tensor) -> Tensor:
        return self(with_changes(codes))


class CodeHead(nn.Sequential):
    """The observation head of --frame-codes: z (B, d_z) and the current codes to the next frame's code."""

    def __init__(self, context_dim: int, x_dim: int, dim: int, out_dim: int) -> None:
        super().__init__(nn.Linear(context_dim + x_dim, dim), nn.GELU(), nn.Linear(dim, out_dim))

    def forward(self, z: Tensor, codes: Tensor) -> Tensor:  # type: ignore[override]
        return super().forward(torch.cat([z, codes], dim=1))
