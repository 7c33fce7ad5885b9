"""A run stores what its networks give for a fixed input. Loading compares that, so changed code cannot go unnoticed."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from common.cli import UserError, read_json, write_json
from common.data import Batch

Functions = dict[str, Callable[[], Tensor]]
FILE = "outputs.json"
SAMPLES = 3
VALUES = 64  # that are kept of each sample's output
ROUNDING = 0.01  # of an output, relative to its norm; it allows for TF32 on a GPU
MASK_BYTE = 0b00111100


def fixed_frames(length: int, size: int, device: torch.device) -> Tensor:
    """Clips of moving waves, uint8 (SAMPLES, length, size, size, 3). Integers are the same on every machine."""
    axes = (torch.arange(count) for count in (SAMPLES, length, size, size, 3))
    sample, time, row, column, color = torch.meshgrid(*axes, indexing="ij")
    phase = (sample + 2) * (3 * row + 7 * time) + (color + 1) * (5 * column + 40 * sample)
    return (phase % 510 - 255).abs().byte().to(device)


def has_pixel_fdm(model: nn.Module) -> bool:
    """Whether a model has `predict(window, z)`, as those of MaskLAM and LAPO do."""
    predict = getattr(model, "predict", None)
    return callable(predict) and len(inspect.signature(predict).parameters) == 2


def of_lam(
    model: Any,
    encode: Callable[[Batch], Tensor],
    inputs: Callable[[Batch], Tensor],
    size: int,
    device: torch.device,
) -> Functions:
    """The latent actions, and the frames that an FDM of pixels predicts. inputs: the script's `model_inputs`."""
    masks = torch.full((SAMPLES, 4, size * size // 8), MASK_BYTE, dtype=torch.uint8, device=device)
    k = torch.ones(SAMPLES, dtype=torch.int64, device=device)
    batch = {"frames": fixed_frames(4, size, device), "masks": masks, "k": k}
    functions: Functions = {"latent actions": lambda: encode(batch)}
    if has_pixel_fdm(model):
        functions["predicted frames"] = lambda: model.predict(inputs(batch), encode(batch))
    return functions


def of_policy(name: str, act: Callable[[Tensor], Tensor], history: int, size: int, device: torch.device) -> Functions:
    """A policy's actions. Its segmenter would find no agent in these frames, so one that has any also gets masks."""
    frames = fixed_frames(history, size, device)
    functions: Functions = {f"actions of {name}": lambda: act(frames).clamp(-1, 1)}
    if getattr(getattr(act, "__self__", None), "foreground", None):
        with_masks = torch.cat([frames, (frames[..., :1] > 200).byte()], dim=-1)
        functions[f"actions of {name} on masked frames"] = lambda: act(with_masks).clamp(-1, 1)
    return functions


@torch.no_grad()
def some_values(function: Callable[[], Tensor], seed: int) -> Tensor:
    """Evenly spaced values of each sample's output, (SAMPLES, at most VALUES)."""
    kind = "cuda" if torch.is_autocast_enabled("cuda") else "cpu"  # the program that loads a run may be within one
    with torch.random.fork_rng(devices=[]), torch.autocast(kind, enabled=False):
        torch.default_generator.manual_seed(seed)  # a GPU's generator belongs to the program that loads the run
        values = function().flatten(1).double().cpu()
    return values[:, torch.linspace(0, values.shape[1] - 1, min(VALUES, values.shape[1])).long()]


def distance(values: Tensor, expected: Tensor) -> float:
    """The median over the samples, since rounding may tip one of them to another code or mask."""
    if values.shape != expected.shape:
        return torch.inf
    return ((values - expected).norm(dim=1) / expected.norm(dim=1).clamp(min=1e-3)).median().item()


def store(folder: Path, functions: Functions) -> None:
    """Adds these outputs to a run's folder. A network that draws random numbers gets a tolerance for them."""
    stored: dict[str, Any] = read_json(folder / FILE) if (folder / FILE).exists() else {}
    for name, function in functions.items():
        try:
            values = some_values(function, seed=0)
        except KeyError:  # the model reads a field of its own, which the fixed input lacks
            continue
        if values.isfinite().all():
            noise = distance(some_values(function, seed=1), values)
            stored[name] = {"tolerance": ROUNDING + 3 * noise, "values": values.round(decimals=6).tolist()}
    write_json(folder / FILE, stored)


def check(folder: Path, functions: Functions, script: str | Path, advice: str) -> None:
    """UserError if one of the functions gives other outputs than the run has stored."""
    stored = read_json(folder / FILE) if (folder / FILE).exists() else {}
    for name in (name for name in functions if name in stored):
        error = distance(some_values(functions[name], seed=0), torch.tensor(stored[name]["values"]))
        if not error <= stored[name]["tolerance"]:
            raise UserError(
                f"{folder}: with {script}, its {name} differ by {error:.0%} from those that it stored; {advice}"
            )
