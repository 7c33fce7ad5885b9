"""A frozen network's output for every frame of a dataset, computed once: for one run, or in a file that runs share."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from common.cli import UserError
from common.computed import ComputedArrays
from common.data import Batch, Dataset, ahead
from common.device import autocast
from common.run import Run

BATCH_SIZE = 32
CHECKED_FRAMES = 8  # of a kept file, which every run computes again
TOLERANCE = 0.02  # of that check, relative to the outputs' norm; it allows for another processor's rounding


def frame_outputs(
    dataset: Dataset, function: Callable[[Batch], Tensor], device: torch.device, flag: str, window: int = 1
) -> ComputedArrays:
    """The outputs in float16, as `cached`, for the windows that start at each frame. An episode's last frame repeats.

    function: a batch of windows to (B, 1, ...). The batch holds the previous cache, if there is one.
    """

    @torch.no_grad()
    def parts(frames: np.ndarray) -> Iterator[Batch]:
        def load(start: int) -> Batch:
            t = frames[start : start + BATCH_SIZE, None]
            index = t + np.minimum(np.arange(window), dataset.frames_left(t))
            return {"frames": dataset.read("frames", index)} | dataset.read_cached(index)

        for batch in ahead(load, range(0, len(frames), BATCH_SIZE), device):
            with autocast(device):
                outputs = function(batch)[:, 0].half().cpu()
            if not outputs.isfinite().all():
                raise UserError(
                    f"{dataset.folder}: the network's outputs are not finite in float16; "
                    "run without --shared-cache-dir, and LAPO-Slots with --cache-gb 0"
                )
            yield {"cached": outputs}

    count = int(dataset.shard_start[-1])
    (sample,) = parts(dataset.some(CHECKED_FRAMES))
    return ComputedArrays(f"the {dataset.split} split's cache", count, sample, parts(np.arange(count)), flag)


def checked_outputs(dataset: Dataset, outputs: ComputedArrays, path: Path) -> np.ndarray:
    """`frame_outputs` from a file that is written if it is missing. UserError unless it agrees with their sample."""
    stored, expected = outputs.kept(path)["cached"], outputs.sample["cached"].numpy().astype(np.float32)
    if not np.linalg.norm(stored[dataset.some(CHECKED_FRAMES)] - expected) <= TOLERANCE * np.linalg.norm(expected):
        advice = f"delete it, or use another {outputs.flag}"
        raise UserError(f"{path} was computed with other weights, code or precision; {advice}")
    return stored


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
    """Replaces `dataset.cached` with `frame_outputs` in a file in `folder`. The first run writes it while others wait.

    settings: all that the outputs depend on beside the frames.
    window: how many frames the function sees, from each frame on.
    """
    dataset.cached = None
    outputs = frame_outputs(dataset, function, device, "--shared-cache-dir", window)
    dataset.cached = checked_outputs(dataset, outputs, shared_path(dataset, folder, settings))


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

    def fits(self, split: Dataset, shape: tuple[int, ...]) -> bool:
        gigabytes = 2 * int(split.shard_start[-1]) * math.prod(shape) / 1e9
        if gigabytes > self.max_gb:
            print(f"{split.folder}: a cache of {gigabytes:.3g} GB exceeds --cache-gb; computing on the fly", flush=True)
        return gigabytes <= self.max_gb

    def keep_features(
        self, function: Callable[[Batch], Tensor], shape: tuple[int, ...], settings: tuple[object, ...]
    ) -> None:
        """Caches the features (B, F, *shape) of both splits in `shared_dir`, or else the train split's for this run."""
        self.train_set.cached_name = self.test_set.cached_name = "cached_features"
        if self.shared_dir and not all(path.exists() for path in self.slot_files().values()):
            for split in (self.train_set, self.test_set):
                share_frames(split, function, self.shared_dir, settings, self.device)
        elif "slots" not in self.run.result and self.fits(self.train_set, shape):
            outputs = frame_outputs(self.train_set, function, self.device, "--runs-dir")
            self.train_set.cached = outputs.temporary(self.run.dir)["cached"]

    def keep_slot(self, function: Callable[[Batch], Tensor], shape: tuple[int, ...]) -> None:
        """Replaces the features with the chosen slot (B, F, *shape), which `function` may compute from them."""
        for split, path in self.slot_files().items():
            slots = None
            if self.fits(split, shape):
                slots = np.array(
                    checked_outputs(split, frame_outputs(split, function, self.device, "--runs-dir"), path)
                )
            split.cached, split.cached_name = slots, "cached_slot"


def kept_outputs(
    compute: Callable[[np.ndarray], Tensor], t: np.ndarray, inputs: Tensor, prefix: Path, flag: str
) -> Tensor:
    """Exactly `compute(t)`, from a file that the first run writes while others wait. inputs: all that it reads.

    The file is named after the inputs and a few outputs, so other settings, weights, code or rounding get their own.
    """
    sample = compute(t[:: -(-len(t) // CHECKED_FRAMES)])
    digest = hashlib.sha256(inputs.numpy().data)
    digest.update(sample.numpy().data)
    path = prefix.with_name(f"{prefix.name}.{digest.hexdigest()[:16]}.{sample.numpy().dtype}")
    parts = ({"outputs": compute(rows)} for rows in [t])
    outputs = ComputedArrays(prefix.name, len(t), {"outputs": sample}, parts, flag, transitions=np.arange(len(t)))
    return torch.tensor(outputs.kept(path)["outputs"])
