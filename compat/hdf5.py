"""What is left of importers/hdf5.py, the released reader of arrays. Today's is importers/readers/arrays.py."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from common.media import naming
from importers.files.stores import open_store, read_rows
from importers.readers.arrays import convention_of
from importers.readers.layouts import Layout


def read_frames(path: Path, key: str, layout: Layout, numbers: np.ndarray) -> Iterator[np.ndarray]:
    with naming(path), open_store(path) as file:
        convention = convention_of(layout, is_encoded=file[key].ndim < 3)
        yield from map(convention.apply, read_rows(path, key, 0, numbers))
