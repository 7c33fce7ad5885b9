"""Arrays that are computed once, written to a file, and then mapped into memory."""

from __future__ import annotations

import itertools
import os
import tempfile
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import numpy as np
from tqdm import tqdm

from common.advice import duration
from common.cli import UserError, atomic_path, require_room, writing
from common.data import Batch
from common.locks import wait_for_lock

LOG_SECONDS = 60  # between two lines of progress, where no terminal shows a bar


@dataclass
class ComputedArrays:
    """Arrays of `length` rows, which lie one after the other in a file without a header.

    sample: some rows of each array on the CPU, which give its type and shape.
    parts: batches of all rows in ascending order. They are read only if the file is written.
    flag: the one that chooses the file's folder.
    transitions: the numbers of the rows that `parts` has. None if there is one for each frame.
    """

    title: str
    length: int
    sample: Batch
    parts: Iterable[Batch]
    flag: str = "--runs-dir"
    transitions: np.ndarray | None = None

    def __post_init__(self) -> None:
        sizes = [self.length * tensor[0].nbytes for tensor in self.sample.values()]
        *offsets, self.size = itertools.accumulate(sizes, initial=0)
        self.offsets = dict(zip(self.sample, offsets))

    def temporary(self, folder: Path) -> dict[str, np.ndarray]:
        """The arrays, from a file without a name. It lasts while they are in use, so even a kill leaves nothing."""
        with writing(folder), tempfile.TemporaryFile(dir=folder) as file:
            self.write(file, folder)
            return self.mapped(file)

    def kept(self, path: Path) -> dict[str, np.ndarray]:
        """The arrays in a file. If it is missing, one process writes it while the others wait."""
        try:
            if not path.exists():
                with wait_for_lock(path.with_name(f".{path.stem}.lock"), f"{path}: waiting for the run that writes it"):
                    if not path.exists():
                        with atomic_path(path) as temporary, open(temporary, "wb") as file:
                            self.write(file, path.parent)
            if (size := path.stat().st_size) != self.size:
                advice = f"delete it, or use another {self.flag}"
                raise UserError(f"{path} has {size:,} bytes instead of {self.size:,}; {advice}")
            with open(path, "rb") as stored:
                return self.mapped(stored)
        except OSError as error:
            raise UserError(f"{path} does not open ({error.strerror}); use another {self.flag}") from error

    def write(self, file: BinaryIO, folder: Path) -> None:
        """Reserves the disk first. It writes through no map, under which a full disk would kill the process."""
        require_room(folder, self.size, f"make room, or use another {self.flag}")
        if hasattr(os, "posix_fallocate"):  # macOS lacks it
            os.posix_fallocate(file.fileno(), 0, self.size)
        file.truncate(self.size)
        rows, unit = (np.arange(self.length), "frame") if self.transitions is None else (self.transitions, "transition")
        print(f"Computing {self.title} once for {len(rows):,} {unit}s, {self.size / 1e9:.2g} GB", flush=True)
        done = 0
        began = logged = time.monotonic()
        with tqdm(None, self.title, len(rows), leave=False, unit=unit, disable=None) as bar:
            for part in self.parts:
                count = len(next(iter(part.values())))
                self.write_part(file, rows[done : done + count], part)
                done += count
                bar.update(count)
                if bar.disable and (now := time.monotonic()) - logged >= LOG_SECONDS:
                    left = duration((now - began) * (len(rows) - done) / done)
                    print(f"{self.title}: {done:,} of {len(rows):,} {unit}s, about {left} left", flush=True)
                    logged = now
        file.flush()

    def write_part(self, file: BinaryIO, rows: np.ndarray, part: Batch) -> None:
        gaps = np.flatnonzero(np.diff(rows) != 1) + 1
        for name, tensor in part.items():
            for numbers, values in zip(np.split(rows, gaps), np.split(tensor.contiguous().numpy(), gaps)):
                file.seek(self.offsets[name] + int(numbers[0]) * values[0].nbytes)
                file.write(values.data)

    def mapped(self, file: BinaryIO) -> dict[str, np.ndarray]:
        return {
            name: np.memmap(file, tensor.numpy().dtype, "r", self.offsets[name], (self.length, *tensor.shape[1:]))
            for name, tensor in self.sample.items()
        }
