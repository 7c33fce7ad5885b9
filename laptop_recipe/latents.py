"""The latent actions of a whole split, from which --decode-first infers the actions to clone."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from functools import partial
from inspect import ismethod
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from tqdm import tqdm

from common import evaluation
from common.data import NO_LABELS, Batch, Dataset
from common.device import autocast
from laptop_recipe.cloning import CHUNK, FRAME_CHUNK, in_chunks

OFFSETS = (-3, -1, 0, 1, 2, 4)  # of the latent actions that the decoder sees: a torque shows in the steps after it
COMPARED = 64  # transitions on which `by_frame` must agree with the script's `encode`
ROUNDING = 1e-4


def frame_idm(model: nn.Module) -> SimpleNamespace | None:
    """The first `codes` and the first `from_codes` among a model's modules, if it has both."""
    names = ("codes", "from_codes")
    parts = {name: getattr(each, name) for each in [*model.modules()][::-1] for name in names if hasattr(each, name)}
    return SimpleNamespace(**parts) if len(parts) == len(names) and all(map(ismethod, parts.values())) else None


@torch.no_grad()
def by_frame(
    idm: Any,
    inputs: Callable[[Batch], Tensor],
    dataset: Dataset,
    fields: Iterable[str],
    device: torch.device,
    t: np.ndarray,
) -> Tensor:
    """The z at the transitions t, of an IDM with `codes` and `from_codes`. It encodes each frame only once."""
    windows = dataset.windows(t, None)
    frames, rows = np.unique(windows, return_inverse=True)
    width = windows.shape[1]
    as_windows = np.pad(frames, (0, -len(frames) % width), mode="edge").reshape(-1, width)
    codes = []
    with autocast(device):
        for index in tqdm(in_chunks(as_windows, FRAME_CHUNK // width), "latent actions", leave=False, disable=None):
            batch = {name: dataset.read(name, index).to(device) for name in fields}
            batch["k"] = torch.full((len(index),), dataset.offset, device=device)
            codes.append(idm.codes(inputs(batch)).flatten(0, 1))
        table = torch.cat(codes)
        chunks = in_chunks(rows.reshape(windows.shape), CHUNK)
        return torch.cat([idm.from_codes(table[chunk]).float().cpu() for chunk in chunks])


class Latents:
    """The latent actions of a split, inferred once and kept in memory.

    offset: their k, if above the split's.
    model, inputs: the model that `encode` calls, and the script's `model_inputs`. They allow `by_frame`.
    """

    def __init__(
        self,
        encode: Callable[[Batch], Tensor],
        dataset: Dataset,
        fields: Iterable[str],
        device: torch.device,
        offset: int = 1,
        model: nn.Module | None = None,
        inputs: Callable[[Batch], Tensor] | None = None,
    ) -> None:
        self.dataset, self.device = dataset, device
        windows = copy.copy(dataset)
        windows.offset = max(offset, dataset.offset)
        infer = partial(evaluation.outputs, encode, windows, fields, device=device)
        idm = frame_idm(model) if model else None
        if idm and inputs and dataset.cached is None and set(fields) <= dataset.sources.keys():
            # A copy of a script may do more between the frames and z than its IDM does, which this comparison shows.
            faster, first = partial(by_frame, idm, inputs, windows, fields, device), dataset.transitions[:COMPARED]
            expected = infer(t=first)
            if (faster(first) - expected).norm() <= ROUNDING * expected.norm():
                self.z = faster(dataset.transitions)
                return
        self.z = infer(t=dataset.transitions, progress="latent actions")

    def around(self, t: np.ndarray) -> Tensor:
        """The latent actions at OFFSETS from each transition t, within its episode: (N, len(OFFSETS) d_z)."""
        rows = np.searchsorted(self.dataset.transitions, self.dataset.around(t, OFFSETS), "right") - 1
        return self.z[rows].flatten(1)

    @torch.no_grad()
    def decode(self, decoder: Callable[[Tensor], Tensor], t: np.ndarray) -> np.ndarray:
        """The actions (N, A) that a decoder infers for the transitions t."""
        chunks = in_chunks(t, CHUNK)
        return torch.cat([decoder(self.around(chunk).to(self.device)).cpu() for chunk in chunks]).clamp(-1, 1).numpy()

    def error(self, decoder: Callable[[Tensor], Tensor], train_set: Dataset) -> dict[str, Any]:
        """The NMSE of the decoded actions on this split's labelled transitions."""
        if not len(t := self.dataset.labelled_transitions):
            return evaluation.not_measured("nmse", NO_LABELS)
        error = np.square(self.decode(decoder, t) - self.dataset.rows["action"][t]).mean()
        return evaluation.relative_error("nmse", error, evaluation.action_variance(train_set), "train")
