"""Digests of the arrays in a dataset's files, by which a result knows its data.

A large array carries its digest, which holds until its file is written to again. The modification time shows that: the
writer sets the fraction of its second to SEAL, and any later write sets it from the clock. So equal arrays still give
equal files, and the digests stay valid after a move, or a copy that keeps the times.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import os
from pathlib import Path

import h5py
import numpy as np

ATTRIBUTE = "sha256"
LARGE = 2**20  # bytes; a smaller array is hashed whenever its digest is needed
BLOCK = 2**20  # bytes that are read at once
SEAL = 271_828_100  # nanoseconds
SECOND = 10**9


def array_digest(array: np.ndarray | h5py.Dataset) -> str:
    """The SHA-256 of an array's type, shape and values."""
    digest = hashlib.sha256(f"{array.dtype.str} {array.shape}".encode())
    if not array.shape:
        digest.update(array[()].tobytes())
        return digest.hexdigest()
    rows = max(1, BLOCK // max(1, array.dtype.itemsize * math.prod(array.shape[1:])))
    for start in range(0, len(array), rows):
        digest.update(np.ascontiguousarray(array[start : start + rows]).data)
    return digest.hexdigest()


def store_digests(file: h5py.File) -> None:
    """Gives each large array of a file that is being written its digest, so that no run has to read all of it."""

    def store(_: str, item: h5py.Group | h5py.Dataset) -> None:
        if isinstance(item, h5py.Dataset) and item.nbytes > LARGE:
            item.attrs[ATTRIBUTE] = np.bytes_(array_digest(item))

    file.visititems(store)


def seal(path: Path) -> None:
    """Marks a file that was just written and closed. Where that fails, its arrays are only hashed once more."""
    status = path.stat()
    with contextlib.suppress(OSError):
        os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns - (status.st_mtime_ns - SEAL) % SECOND))


def stored_digest(path: Path, name: str) -> str | None:
    """The digest that an array was written with. None if it has none, or if its file may have changed since."""
    if path.stat().st_mtime_ns % SECOND != SEAL:
        return None
    with open(path, "rb") as raw, h5py.File(raw) as file:
        stored = file[name].attrs.get(ATTRIBUTE)
    return bytes(stored).decode() if stored else None
