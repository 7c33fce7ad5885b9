"""Writes a dataset's inferred actions as a table for each recording, which `import_data.py --actions` reads back."""

from __future__ import annotations

from pathlib import Path

import pandas as pd

from common.cli import UserError, atomic_path
from common.data import Dataset
from common.robot import action_columns, labels, sources
from importers.dataset.sources import frame_sources


def export(folder: Path, datasets: list[Dataset], name: str) -> None:
    """Writes <recording>.csv for each recording: a row for each transition, with the source's frame number and time."""
    parts = []
    for dataset in datasets:
        t = dataset.transitions
        source = frame_sources(dataset.folder.parent, dataset.split)
        values = action_columns.decode(action_columns.from_meta(dataset.meta), labels.read(dataset, name)[0][t])
        stems = [sources.file_stem(recording) for recording in source.recording[t]]
        index = pd.MultiIndex.from_arrays([stems, source.frame[t], source.time[t]], names=[None, "frame", "time"])
        parts.append(pd.DataFrame(values, index))
    tables = {
        folder / f"{stem}.csv": rows.droplevel(0).sort_index(level="frame", kind="stable").to_csv(float_format="%.9g")
        for stem, rows in pd.concat(parts).groupby(level=0)
    }
    for path, text in tables.items():  # it may be the folder of the true actions
        if path.exists() and path.read_bytes() != text.encode():
            raise UserError(f"{path} exists and has other content; --export to a new folder, or delete it")
    for path, text in tables.items():
        with atomic_path(path) as temporary:
            temporary.write_bytes(text.encode())
    print(f"{folder}: the actions of {len(tables):,} recordings")
