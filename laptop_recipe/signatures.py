"""Tells the paper's networks from edited ones by what they compute, so that the recipe replaces only the former.

A signature is a few sums of a narrow network's outputs and gradients, for fixed weights and a fixed input.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn

from common.networks import initializing

Network = Callable[..., nn.Module]  # a class, or a function with the same arguments
SIZE, LATENT = 16, 8
WINDOW, FRAME, Z = (2, 7, 4, SIZE, SIZE), (2, 3, SIZE, SIZE), (2, LATENT)
RGB_WINDOW = (2, 7, 3, SIZE, SIZE)
TOLERANCE = 1e-4  # relative; the networks compute in float64, but some round their output to float32


def noise(shape: tuple[int, ...], phase: int = 0) -> Tensor:
    """Numbers in [-1, 1] that look random, and depend on no generator."""
    return (0.37 * torch.arange(math.prod(shape), dtype=torch.float64).square() + phase).sin().view(shape)


@torch.no_grad()
def fix_weights(layer: nn.Module) -> None:
    """Gives a layer weights that depend only on their shape."""
    for weight in layer.parameters(recurse=False):
        weight.copy_(noise(weight.shape, phase=1) * (0.1 if weight.ndim == 1 else weight[0].numel() ** -0.5))


def weighted_sum(values: Tensor, phase: int = 2) -> Tensor:
    return (values.double() * noise(values.shape, phase)).sum()


@dataclass(frozen=True)
class Paper:
    """One of the paper's networks: its signature, and the arguments and the shapes of the inputs that give it."""

    signature: tuple[float, ...]
    arguments: tuple[int, ...]
    inputs: tuple[tuple[int, ...], ...]
    call: Callable[..., Tensor] = lambda network, *inputs: network(*inputs)

    def signature_of(self, kind: Network) -> list[float]:
        """The sum of the output in evaluation and in training, and the norm of that sum's gradient."""
        inputs = [noise(shape) for shape in self.inputs]
        with torch.random.fork_rng(devices=[]), torch.enable_grad():
            with initializing(fix_weights):  # so that weights which a constructor sets count too
                network = kind(*self.arguments).double()
            torch.default_generator.manual_seed(0)
            evaluated, trained = (weighted_sum(self.call(network.train(mode), *inputs)) for mode in (False, True))
            trained.backward()
        gradients = [weight.grad.flatten() for weight in network.parameters() if weight.grad is not None]
        return [evaluated.item(), trained.item(), torch.cat(gradients).norm().item()]

    def matches(self, kind: Network) -> bool:
        try:
            signature = self.signature_of(kind)
        except Exception:  # the paper's network takes these arguments and inputs
            return False
        return all(math.isclose(*pair, rel_tol=TOLERANCE) for pair in zip(signature, self.signature))


def embeddings(encoder: Any, window: Tensor) -> Tensor:
    """All that LAOM's loss reads of its encoder."""
    seen, following = encoder.views(window, len(window))
    return torch.cat([*encoder.embed(seen), encoder(following)], dim=1)


POLICY = Paper((0.9282924, 0.9282924, 35.32631), (9, 1, SIZE, LATENT), ((2, 9, SIZE, SIZE),))
LAPO_IDM = Paper((0.9208495, 0.9208495, 37.2745), (4, 1, SIZE, LATENT), (WINDOW,))
LAPO_FDM = Paper((6.578153, 6.578153, 34.942), (4, 1, SIZE, LATENT), (WINDOW, Z))
LAOM_ENCODER = Paper((-13.27663, -13.27663, 250.5702), (1, SIZE), (RGB_WINDOW,), embeddings)
LAOM_ACTION_HEAD = Paper((3.772595, 3.772595, 28.90446), (LATENT, 0, 16, LATENT), (Z,))
LAOM_OBSERVATION_HEAD = Paper((-0.3453085, -0.3453085, 19.2768), (LATENT, 4, 16, 4), (Z, (2, 4)))
LAOF_IDM = Paper((1.068054, 1.068054, 32.19064), (1, SIZE, LATENT), (RGB_WINDOW,))
LAOF_GAUSSIAN_IDM = Paper((1.031109, -4.635833, 23.32498), (1, SIZE, LATENT), (RGB_WINDOW,))
LAOF_WORLD_MODEL = Paper((1.916168, 0.8309773, 118.8327), (3, 8, SIZE, LATENT), (Z, FRAME))
LAOF_FLOW_DECODER = Paper((2.582082, 3.821217, 89.81166), (0, 8, SIZE, LATENT), (Z,))


@dataclass(frozen=True)
class Substitute:
    """Builds the recipe's network in place of the script's. What it builds keeps it as `substitute`, for the check."""

    ours: Network
    replaced: Network
    paper: Paper

    def __call__(self, *arguments: Any, **keywords: Any) -> nn.Module:
        network = self.ours(*arguments, **keywords)
        vars(network)["substitute"] = self
        return network
