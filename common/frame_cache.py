"""A frozen network's output for every frame of a dataset, computed once: in memory, or in a file that runs share."""

from __future__ import annotations

import hashlib
import math
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

import numpy as np
import torch
from torch import Tensor
from tqdm import tqdm

from common.advice import duration
from common.cli import UserError, atomic_path, require_room
from common.data import Batch, Dataset, ahead
from common.device import autocast
from common.locks import lock
from common.run import Run

BATCH_SIZE = 32
CHECKED_FRAMES = 8  # of a shared file, which every run computes again
TOLERANCE = 0.02  # of that check, relative to the outputs' norm; it allows for another processor's rounding
LOG_SECONDS = 60  # between two lines of progress, where no terminal shows a bar


@torch.no_grad()
def frame_outputs(
    dataset: Dataset, function: Callable[[Batch], Tensor], frames: np.ndarray, device: torch.device, window: int = 1
) -> Iterator[np.ndarray]:
    """Batches of outputs in float16, for windows that start at these frames. An episode's last frame repeats."""

    def load(start: int) -> Batch:
        t = frames[start : start + BATCH_SIZE, None]
        index = t + np.minimum(np.arange(window), dataset.frames_left(t))
        return {"frames": dataset.read("frames", index)} | dataset.read_cached(index)

    starts = range(0, len(frames), BATCH_SIZE)
    bar = tqdm(ahead(load, starts, device), "cache", len(starts), leave=False, unit="batch", disable=None)
    began = logged = time.monotonic()
    for batch, done in zip(bar, starts):
        if bar.disable and done and (now := time.monotonic()) - logged >= LOG_SECONDS:
            left = duration((now - began) * (len(frames) - done) / done)
            print(f"{dataset.folder}: {done:,} of {len(frames):,} frames cached, about {left} left", flush=True)
            logged = now
        with autocast(device):
            outputs = function(batch)[:, 0].half().cpu()
        if not outputs.isfinite().all():
            raise UserError(
                f"{dataset.folder}: the network's outputs are not finite in float16; "
                "run without --shared-cache-dir, and LAPO-Slots with --cache-gb 0"
            )
        yield outputs.numpy()


def cache_frames(
    dataset: Dataset,
    function: Callable[[Batch], Tensor],
    shape: tuple[int, ...],
    max_gb: float,
    device: torch.device,
    path: Path | None = None,
) -> None:
    """Replaces `dataset.cached` with the function's outputs in float16, or with None if they exceed `max_gb`.

    function: a batch of one-frame windows to (B, 1, *shape). The batch holds the previous cache, if there is one.
    path: a file in the run's folder that keeps the outputs for when the run is resumed.
    """
    count = int(dataset.shard_start[-1])
    gigabytes = 2 * count * math.prod(shape) / 1e9
    if gigabytes > max_gb:
        print(f"{dataset.folder}: a cache of {gigabytes:.3g} GB exceeds --cache-gb; computing on the fly", flush=True)
        dataset.cached = None
        return
    if path:
        compute = partial(frame_outputs, dataset, function, device=device)
        dataset.cached = np.array(stored_outputs(dataset, compute, path, "--runs-dir"))
        return

    print(f"{dataset.folder}: caching {count:,} frames, {gigabytes:.3g} GB", flush=True)
    outputs = np.empty((count, *shape), np.float16)
    for number, part in enumerate(frame_outputs(dataset, function, np.arange(count), device)):
        outputs[number * BATCH_SIZE : (number + 1) * BATCH_SIZE] = part
    dataset.cached = outputs


def shared_path(dataset: Dataset, folder: Path, settings: tuple[object, ...]) -> Path:
    """A file name that changes with any pixel, episode boundary or setting."""
    digest = hashlib.sha256(repr([str(setting) for setting in settings]).encode() + dataset.episode_start.tobytes())
    for shard in dataset.shards:
        digest.update(shard[f"{dataset.render}/observation"].data)
    return folder / f"{dataset.folder.parent.name}.{dataset.split}.{digest.hexdigest()[:16]}.float16"


def share_frames(
    dataset: Dataset,
    function: Callable[[Batch], Tensor],
    folder: Path,
    settings: tuple[object, ...],
    device: torch.device,
    window: int = 1,
) -> None:
    """Like `cache_frames`, but memory-mapped from a file in `folder`. The first run writes it while others wait.

    settings: all that the outputs depend on beside the frames.
    window: how many frames the function sees, from each frame on.
    """
    dataset.cached = None
    compute = partial(frame_outputs, dataset, function, device=device, window=window)
    dataset.cached = stored_outputs(dataset, compute, shared_path(dataset, folder, settings), "--shared-cache-dir")


@dataclass
class SlotCaches:
    """LAPO-Slots' two caches. Batches hold `cached_features` until the slot is chosen, and then `cached_slot`.

    A cache that exceeds `max_gb` is left out, and so is one that a resumed run no longer reads.
    decodes_latents: whether the action decoders read latent actions. The paper's read only the policy.
    """

    run: Run
    train_set: Dataset
    test_set: Dataset
    max_gb: float
    shared_dir: Path | None
    decodes_latents: bool
    device: torch.device

    def slot_files(self) -> dict[Dataset, Path]:
        """Where the splits' slots are kept, so that a resume need not encode all frames again; none if unneeded."""
        has_decoder = any(name.startswith("decoder-") for name in self.run.result.get("stages", ()))
        splits = (self.train_set, self.test_set) if self.decodes_latents or not has_decoder else ()
        return {split: self.run.dir / f"slots-{split.split}.float16" for split in splits}

    def keep_features(
        self, function: Callable[[Batch], Tensor], shape: tuple[int, ...], settings: tuple[object, ...]
    ) -> None:
        """Caches the features (B, F, *shape) of both splits in `shared_dir`, or else the train split's in memory."""
        self.train_set.cached_name = self.test_set.cached_name = "cached_features"
        if self.shared_dir and not all(path.exists() for path in self.slot_files().values()):
            for split in (self.train_set, self.test_set):
                share_frames(split, function, self.shared_dir, settings, self.device)
        elif "slots" not in self.run.result:
            cache_frames(self.train_set, function, shape, self.max_gb, self.device)

    def keep_slot(self, function: Callable[[Batch], Tensor], shape: tuple[int, ...]) -> None:
        """Replaces the features with the chosen slot (B, F, *shape), which `function` may compute from them."""
        for split, path in self.slot_files().items():
            cache_frames(split, function, shape, self.max_gb, self.device, path)
            split.cached_name = "cached_slot"


def stored_outputs(
    dataset: Dataset, compute: Callable[[np.ndarray], Iterator[np.ndarray]], path: Path, flag: str
) -> np.ndarray:
    """What `compute` gives for all frames, mapped from a file that is written if it is missing, and spot-checked.

    flag: that chooses the file's folder.
    """
    checked = dataset.some(CHECKED_FRAMES)
    expected = np.concatenate(list(compute(checked))).astype(np.float32)
    shape = (int(dataset.shard_start[-1]), *expected.shape[1:])
    stored = mapped(path, compute(np.arange(shape[0])), np.dtype(np.float16), shape, flag)
    if not np.linalg.norm(stored[checked] - expected) <= TOLERANCE * np.linalg.norm(expected):
        raise UserError(f"{path} was computed with other weights, code or precision; delete it, or use another {flag}")
    return stored


def kept_outputs(
    compute: Callable[[np.ndarray], Tensor], t: np.ndarray, inputs: Tensor, prefix: Path, flag: str
) -> Tensor:
    """Exactly `compute(t)`, from a file that the first run writes while others wait. inputs: all that it reads.

    The file is named after the inputs and a few outputs, so other settings, weights, code or rounding get their own.
    """
    sample = compute(t[:: -(-len(t) // CHECKED_FRAMES)]).numpy()
    digest = hashlib.sha256(inputs.numpy().data)
    digest.update(sample.data)
    path = prefix.with_name(f"{prefix.name}.{digest.hexdigest()[:16]}.{sample.dtype}")

    def rows() -> Iterator[np.ndarray]:
        yield from compute(t).numpy()

    shape = (len(t), *sample.shape[1:])
    return torch.from_numpy(mapped(path, rows(), sample.dtype, shape, flag, mode="c"))  # torch wants it writable


def mapped(
    path: Path,
    parts: Iterator[np.ndarray],
    dtype: np.dtype,
    shape: tuple[int, ...],
    flag: str,
    mode: Literal["r", "c"] = "r",
) -> np.ndarray:
    """The array in a file. If that is missing, it is written from `parts` first."""
    size = dtype.itemsize * math.prod(shape)
    try:
        if not path.exists():
            write_once(path, parts, size, flag)
        if (stored := path.stat().st_size) != size:
            raise UserError(f"{path} has {stored:,} bytes instead of {size:,}; delete it, or use another {flag}")
        return np.memmap(path, dtype, mode, shape=shape)
    except OSError as error:
        raise UserError(f"{path} does not open ({error.strerror}); use another {flag}") from error


def write_once(path: Path, parts: Iterator[np.ndarray], size: int, flag: str = "--shared-cache-dir") -> None:
    """Writes arrays of `size` bytes in all, unless another process does so first."""
    print(f"{path}: caching {size / 1e9:.3g} GB, or waiting for the run that does", flush=True)
    with lock(path.with_name(f".{path.stem}.lock"), wait=True):
        if path.exists():
            return
        require_room(path.parent, size, f"make room, or change {flag}")
        with atomic_path(path) as temporary, open(temporary, "wb") as file:
            file.writelines(part.tobytes() for part in parts)
