"""A frozen network's output for every frame of a dataset, computed once and kept in memory."""

from __future__ import annotations

import math
from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor
from tqdm import tqdm

from common.cli import UserError
from common.data import Batch, Dataset, ahead
from common.device import autocast

BATCH_SIZE = 32


@torch.no_grad()
def cache_frames(
    dataset: Dataset, function: Callable[[Batch], Tensor], shape: tuple[int, ...], max_gb: float, device: torch.device
) -> None:
    """Replaces `dataset.cached` with the function's outputs in float16, or with None if they exceed `max_gb`.

    function: a batch of one-frame windows to (B, 1, *shape). The batch holds the previous cache, if there is one.
    """
    count = int(dataset.shard_start[-1])
    gigabytes = 2 * count * math.prod(shape) / 1e9
    if gigabytes > max_gb:
        print(f"{dataset.folder}: a cache of {gigabytes:.3g} GB exceeds --cache-gb; computing on the fly", flush=True)
        dataset.cached = None
        return

    def load(start: int) -> Batch:
        index = np.arange(start, min(start + BATCH_SIZE, count))[:, None]
        return {"frames": dataset.read("frames", index)} | dataset.read_cached(index)

    print(f"{dataset.folder}: caching {count:,} frames, {gigabytes:.3g} GB", flush=True)
    outputs = torch.empty(count, *shape, dtype=torch.float16)
    batches = ahead(load, range(0, count, BATCH_SIZE), device)
    for part, batch in zip(tqdm(outputs.split(BATCH_SIZE), "cache", unit="batch", disable=None), batches):
        with autocast(device):
            part.copy_(function(batch)[:, 0])
        if not part.isfinite().all():
            raise UserError(f"{dataset.folder}: the network's outputs are not finite in float16; add --cache-gb 0")
    dataset.cached = outputs.numpy()
