"""LAPO-Slots' stage 1 with --laptop: DINOv2's early features, and the best of several starts of the slots."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, nn

from common.cli import UserError
from common.networks import initializing
from common.run import Run, read_checkpoint

START_UPDATES = 300  # of each start, unless --slots-updates is lower


def early_features(base: Any) -> type:
    """The script's `Dino` with --dino-blocks and --standardize-features."""

    class EarlyDino(base):
        def __init__(self, args: Any) -> None:
            super().__init__(args)
            if (args.dino_blocks or 1) > (depth := len(self.vit.blocks)):
                raise UserError(f"--dino-blocks {args.dino_blocks}: take 1 to {depth} of {args.dino_model}")
            self.vit.blocks = self.vit.blocks[: args.dino_blocks]
            if len(self.vit.blocks) == 1:  # the keys need this block's input, which timm gives only as an output
                self.vit.blocks.insert(0, nn.Identity())
            self.is_standardized = args.standardize_features

        def __call__(self, frames: Tensor) -> tuple[Tensor, Tensor]:
            features, keys = super().__call__(frames)
            return standardize(features) if self.is_standardized else features, keys

    return EarlyDino


def standardize(features: Tensor) -> Tensor:
    """Standardizes (..., N, F) over the patches. An early block's features are small, and a few of them dominate."""
    features = features - features.mean(-2, keepdim=True)
    variance = features.square().sum(-2, keepdim=True) / (features.shape[-2] - 1)  # `std` is slow along this axis
    return features / (variance.sqrt() + 1e-6)


def with_gelu(mlp: Callable[..., nn.Module], in_dim: int, dim: int, blocks: int, latent_dim: int) -> nn.Module:
    """The IDM of --latent-gelu."""
    idm = mlp(in_dim, dim, blocks, latent_dim)
    return nn.Sequential(idm, nn.LayerNorm(latent_dim, elementwise_affine=False), nn.GELU())


def rebuilding(slots: nn.Module, build: Callable[[], nn.Module], init: Callable) -> Callable[[nn.Module], None]:
    """An `init` that gives `slots` the weights of newly built ones, so that what their constructors set stays."""

    def rebuild(part: nn.Module) -> None:
        if part is slots:
            with initializing(init):
                slots.load_state_dict(build().state_dict())

    return rebuild


def load_best_start(
    run: Run,
    args: Any,
    slots: nn.Module,
    init: Callable[[nn.Module], None],
    fit: Callable[[Any, str], None],
    rank: Callable[[], dict[str, Any]],
) -> None:
    """Briefly trains the stages slots-1, slots-2 and so on, and leaves `slots` with the weights of the best.

    Whether a slot binds to the agent depends on the initial weights, and shows early in training.
    fit: trains `slots` with these arguments, as the stage of this name.
    rank: the method's own probe of each slot, which reads only the labels of stage 1.
    """
    untrained = copy.deepcopy(slots.state_dict())
    short = replace(args, slots_updates=min(START_UPDATES, args.slots_updates))
    stages = [f"slots-{number}" for number in range(1, args.slots_starts + 1)]
    for index, stage in enumerate(stages):
        if not (run.dir / f"{stage}.pt").exists():  # else `fit` loads it
            slots.load_state_dict(untrained)
            torch.manual_seed(args.seed * len(stages) + index)
            slots.apply(init)
        fit(short, stage)
        run.once(stage, rank)
    best = min(stages, key=lambda stage: min(run.result[stage]["nmse"]))
    slots.load_state_dict(read_checkpoint(run.dir / f"{best}.pt")["model"])
