"""Masks for every frame of a dataset, shard by shard: tracked by SAM, or predicted by the student."""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import numpy as np
from torch import nn
from tqdm import tqdm

from common.advice import duration
from common.cli import UserError, write_arrays
from common.data import Dataset
from lamtools.recordings.aligned import Relit
from lamtools.segmentation import sam
from lamtools.segmentation.carry import Carrier
from lamtools.segmentation.student import Student
from lamtools.segmentation.threads import threaded_map

MaskFile = tuple[Dataset, int, Path]  # a split, the number of one of its shards, and the file of that shard's masks
CHUNK_BATCHES = 2  # of the student, in a thread's job; few, so that no thread waits long at a shard's end


def mask_files(datasets: dict[str, Dataset], name: str) -> list[MaskFile]:
    return [
        (dataset, number, dataset.folder / f"{number:05d}.{name}.h5")
        for dataset in datasets.values()
        for number in range(len(dataset.shards))
    ]


def missing_frames(files: list[MaskFile]) -> int:
    """The frames of one render that have no mask yet."""
    return sum(int(dataset.shards[number]["episode_start"][-1]) for dataset, number, path in files if not path.exists())


def write_masks(
    files: list[MaskFile],
    renders: list[str],
    make: Callable[[Dataset, int, str], np.ndarray],
    check: Callable[[], None],
    allow_blank: bool = False,
    after_first: Callable[[Dataset, int, Path], None] | None = None,
) -> None:
    """Writes the missing files from `make(dataset, number, render)`.

    check: is called before each write. allow_blank: accept a file whose masks are all empty or all full.
    after_first: is called with the first file that this process makes, unless it is the last.
    """
    missing = [(dataset, number, path) for dataset, number, path in files if not path.exists()]
    random.shuffle(missing)  # so that processes which share the work seldom make the same file
    for dataset, number, path in tqdm(missing, "masks", unit="file", disable=None):
        if path.exists():  # another process has made it meanwhile
            continue
        arrays = {f"{render}/mask": make(dataset, number, render) for render in renders}
        if not allow_blank and any(np.ptp(masks) == 0 for masks in arrays.values()):
            raise UserError(f"all masks for {path} are empty, or all are full; check the prompt with --show-boxes")
        check()
        write_arrays(path, arrays)
        if after_first and path != missing[-1][2]:
            after_first(dataset, number, path)
        after_first = None


class TrackingProgress:
    """A progress bar over all frames to track, which early on prints how long they will take."""

    def __init__(self, frames: int) -> None:
        self.frames = frames
        self.bar = tqdm(desc="SAM tracks", total=frames, unit="frame", disable=None)
        self.start = self.last = time.monotonic()
        self.steps = 0
        self.announced = False

    def advance(self, frames: int) -> None:
        self.bar.update(frames)
        self.steps += 1
        now = time.monotonic()
        memory_is_full = self.steps >= 8  # until then, each step takes longer than the one before
        if not self.announced and (memory_is_full or (self.steps > 1 and now - self.start > 30)):
            estimate = duration(self.frames * (now - self.last) / frames)
            tqdm.write(
                f"Tracking {self.frames:,} frames will take {'about' if memory_is_full else 'at least'} {estimate}. "
                "With --distill SAM labels only about 100 of them, and a small network the rest."
            )
            sys.stdout.flush()
            self.announced = True
        self.last = now


def read_frames(dataset: Dataset, number: int, render: str) -> np.ndarray:
    """A shard's frames, as SAM and the student see them."""
    if isinstance(dataset, Relit):
        return dataset.read("frames", np.arange(*dataset.shard_start[number : number + 2])[None])[0].numpy()
    return dataset.shards[number][f"{render}/observation"]


def with_sam(
    predictor: nn.Module,
    boxes: Mapping[str, np.ndarray | Sequence[np.ndarray]],
    dataset: Dataset,
    number: int,
    render: str,
    advance: Callable[[int], None] | None = None,
    carriers: Mapping[str, Carrier] | None = None,
) -> np.ndarray:
    """Tracks the episodes of a shard in one render: masks, bit-packed uint8 (T, H*W/8).

    carriers: by render; they take the place of the boxes.
    """
    frames = read_frames(dataset, number, render)
    episodes = np.split(frames, dataset.shards[number]["episode_start"][1:-1])
    first = int(dataset.episode_of(dataset.shard_start[number]))  # episodes are counted through the split
    batch_size = 8 if next(predictor.parameters()).is_cuda else 1  # a CPU gains nothing from more
    if carriers:
        return carriers[render].segment(predictor, episodes, batch_size, advance)
    return sam.segment(predictor, episodes, boxes[dataset.split][first : first + len(episodes)], batch_size, advance)


def with_student(students: dict[str, Student], dataset: Dataset, number: int, render: str) -> np.ndarray:
    """The same from the student of that render."""
    student, frames = students[render], read_frames(dataset, number, render)
    length = CHUNK_BATCHES * student.batch_size

    def segment(start: int) -> np.ndarray:
        return np.packbits(student.segment(frames[start : start + length]).flatten(1).numpy(), axis=1)

    with threaded_map(student.head.weight.device) as each:
        return np.concatenate(list(each(segment, range(0, len(frames), length))))
