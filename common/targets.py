"""Training batches with targets that a frozen network computes: once for all epochs, where that gives the same."""

from __future__ import annotations

import copy
import pickle
import random
import shutil
import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor
from tqdm import tqdm

from common.data import Batch, Dataset, ordered, shuffled
from common.device import autocast, get_device, on_cpu, without_cudnn_search
from common.run import Run, seed_update
from common.training import stage_settings

MIN_EPOCHS = 1.5  # of a stage, from which a pass over all transitions saves work
MAX_GB = 32  # of the stored targets; LAOF's flow takes 22 on the cheetah's starter dataset, and 442 at the paper's size
SAMPLES = 4  # that show whether a transition always has the same targets
TOLERANCE = 0.02  # of that check, relative to their norm; it allows for the rounding of bfloat16


def with_targets(
    run: Run, stage: str, name: str, compute: Callable[[Batch], Tensor], dataset: Dataset, fields: list[str], start: int
) -> Iterator[Batch]:
    """A stage's batches from number `start` on, as `shuffled` gives them, with `compute(batch)` under this name.

    The targets are computed once and kept in a temporary file, unless they are random, as with --occlusion, or too
    large, or the stage would read few of them twice.
    """
    args: Any = run.args
    device = get_device(args.device)

    @torch.no_grad()
    def targets(batch: Batch) -> Tensor:
        with autocast(device, args.cpu_bfloat16), without_cudnn_search():
            return compute(batch).float()

    if stage_settings(run, args, stage)[0] * args.batch_size >= MIN_EPOCHS * len(dataset.transitions):
        if (table := stored_targets(targets, name, dataset, fields, run, device)) is not None:
            dataset = copy.copy(dataset)
            dataset.rows = dataset.rows | {name: table}
            fields = [*fields, name]
    batches = shuffled(dataset, fields, batch_size=args.batch_size, seed=args.seed, device=device, start=start)
    for step, batch in enumerate(batches, start):
        if name not in batch:
            seed_update(args.seed, step)
            batch[name] = targets(batch)
        yield batch


def stored_targets(
    targets: Callable[[Batch], Tensor], name: str, dataset: Dataset, fields: list[str], run: Run, device: torch.device
) -> np.ndarray | None:
    """A row of targets for each transition. None if they vary with chance or with the batch, or do not fit."""
    batch = next(ordered(dataset, fields, dataset.some(SAMPLES), device))
    before = random_state(device)
    together = targets(batch).cpu()
    row = targets({field: tensor[:1] for field, tensor in batch.items()})[0].cpu()
    if before != random_state(device) or row.dist(together[0]) > TOLERANCE * row.norm():
        return None
    frames, t = int(dataset.shard_start[-1]), dataset.transitions
    if frames * row.nbytes > min(MAX_GB * 1e9, shutil.disk_usage(run.dir).free / 2):
        return None

    print(f"Computing {name} once for {len(t):,} transitions, {frames * row.nbytes / 1e9:.2g} GB", flush=True)
    with tempfile.TemporaryFile(dir=run.dir) as file:  # it has no name, so even a kill leaves nothing behind
        table = np.memmap(file, row.numpy().dtype, "w+", shape=(frames, *row.shape))
    done = 0
    with tqdm(None, name, len(t), unit="frame", disable=None) as bar:
        for rows in on_cpu(map(targets, ordered(dataset, fields, t, device))):
            table[t[done : done + len(rows)]] = rows.numpy()
            done += len(rows)
            bar.update(len(rows))
    return table


def random_state(device: torch.device) -> bytes:
    """The state of the global generators: Python's, NumPy's, and torch's on the CPU and on this device."""
    of_torch = [torch.get_rng_state(), *([torch.cuda.get_rng_state(device)] if device.type == "cuda" else [])]
    return pickle.dumps([random.getstate(), np.random.get_state(), torch.cat(of_torch).numpy()])
