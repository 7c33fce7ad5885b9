"""Training batches with targets that a frozen network computes: once for all epochs, where that gives the same."""

from __future__ import annotations

import copy
import pickle
import random
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from common.cli import NoRoomError
from common.computed import ComputedArrays
from common.data import Batch, Dataset, ordered, shuffled
from common.device import autocast, get_device, on_cpu, without_cudnn_search
from common.run import TARGETS, Run, seed_update
from common.training import stage_settings

MIN_EPOCHS = 1.5  # of a stage, from which a pass over all transitions saves work
MAX_GB = 32  # of the stored targets; LAOF's flow takes 22 on the cheetah's starter dataset, and 442 at the paper's size
SAMPLES = 4  # that show whether a transition always has the same targets
TOLERANCE = 0.02  # of that check, relative to their norm; it allows for the rounding of bfloat16


def with_targets(
    run: Run, stage: str, name: str, compute: Callable[[Batch], Tensor], dataset: Dataset, fields: list[str], start: int
) -> Iterator[Batch]:
    """A stage's batches from number `start` on, as `shuffled` gives them, with `compute(batch)` under this name.

    The targets are computed once, unless they are random, as with --occlusion, or too large, or the updates that are
    left would read few of them twice. Their file lasts until the stage ends, so that a resumed one has the same values.
    """
    args: Any = run.args
    device = get_device(args.device)

    @torch.no_grad()
    def targets(batch: Batch) -> Tensor:
        with autocast(device, args.cpu_bfloat16), without_cudnn_search():
            return compute(batch).float()

    updates, path = stage_settings(run, args, stage)[0], run.dir / TARGETS / f"{stage}.{name}.float32"
    if not start:  # an attempt that ended before its first checkpoint may have had other settings
        path.unlink(missing_ok=True)
    is_worthwhile = (updates - start) * args.batch_size >= MIN_EPOCHS * len(dataset.transitions)
    if is_worthwhile or path.exists():
        if (table := stored_targets(targets, name, dataset, fields, device, path, is_worthwhile)) is not None:
            dataset = copy.copy(dataset)
            dataset.rows = dataset.rows | {name: table}
            fields = [*fields, name]
    batches = shuffled(dataset, fields, batch_size=args.batch_size, seed=args.seed, device=device, start=start)
    step = start
    try:
        for step, batch in enumerate(batches, start):
            if name not in batch:
                seed_update(args.seed, step)
                batch[name] = targets(batch)
            yield batch
    finally:
        if step + 1 >= updates:
            path.unlink(missing_ok=True)


def stored_targets(
    targets: Callable[[Batch], Tensor],
    name: str,
    dataset: Dataset,
    fields: list[str],
    device: torch.device,
    path: Path,
    may_compute: bool,
) -> np.ndarray | None:
    """A row of targets for each transition. None if they vary with chance or with the batch, or do not fit."""
    checked, t = dataset.some(SAMPLES), dataset.transitions
    batch = next(ordered(dataset, fields, checked, device))
    before = random_state(device)
    sample = targets(batch).cpu()
    row = targets({field: tensor[:1] for field, tensor in batch.items()})[0].cpu()
    if before != random_state(device) or row.dist(sample[0]) > TOLERANCE * row.norm():
        return None

    parts = ({name: rows} for rows in on_cpu(map(targets, ordered(dataset, fields, t, device))))
    arrays = ComputedArrays(name, int(dataset.shard_start[-1]), {name: sample}, parts, transitions=t)
    if path.exists() and path.stat().st_size == arrays.size:
        table = arrays.kept(path)[name]
        if sample.dist(torch.from_numpy(table[checked])) <= TOLERANCE * sample.norm():
            return table
    path.unlink(missing_ok=True)  # the run has resumed with other code
    if not may_compute or arrays.size > min(MAX_GB * 1e9, shutil.disk_usage(path.parents[1]).free / 2):
        return None
    try:
        return arrays.kept(path)[name]
    except NoRoomError:  # a quota, which the free space does not show
        return None


def random_state(device: torch.device) -> bytes:
    """The state of the global generators: Python's, NumPy's, and torch's on the CPU and on this device."""
    of_torch = [torch.get_rng_state(), *([torch.cuda.get_rng_state(device)] if device.type == "cuda" else [])]
    return pickle.dumps([random.getstate(), np.random.get_state(), torch.cat(of_torch).numpy()])
