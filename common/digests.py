"""Digests of the arrays in a dataset's files, by which a result knows its data."""

from __future__ import annotations

import hashlib
import math

import h5py
import numpy as np

ATTRIBUTE = "sha256"
LARGE = 2**20  # bytes; a smaller array is hashed whenever its digest is needed
BLOCK = 2**20  # bytes that are read at once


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
