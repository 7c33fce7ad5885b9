"""Writes a dataset's inferred actions as a table for each recording, which `import_data.py --actions` reads back."""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import pandas as pd

from common import action_columns
from common.cli import UserError, atomic_path, write_json
from lamtools.importers.actions.exports import INDEX, Exported, read_index, table_stem
from lamtools.importers.dataset.sources import fingerprints, frame_sources
from lamtools.robot.sources import escaped

if TYPE_CHECKING:
    from common.data import Dataset


def export(folder: Path, datasets: list[Dataset], name: str) -> None:
    """Writes <recording>.csv for each recording: a row for each transition, with the source's frame number and time."""
    write_tables(folder, datasets, [dataset.inferred_actions(name)[0] for dataset in datasets])


def as_text(rows: pd.DataFrame) -> bytes:
    rows = rows.sort_index(level="frame", kind="stable").rename(columns=escaped)
    for name in rows.select_dtypes(exclude="number"):
        rows[name] = rows[name].map(lambda cell: escaped(cell) if isinstance(cell, str) else cell)
    return rows.to_csv(float_format="%.9g").encode()


def table_paths(folder: Path, recordings: list[str]) -> dict[str, Path]:
    """Recordings that differ only in their suffix keep it: take2.mp4.csv, take2.mov.csv."""
    uses = Counter(map(table_stem, recordings))
    return {name: folder / f"{table_stem(name) if uses[table_stem(name)] == 1 else name}.csv" for name in recordings}


def write_tables(folder: Path, datasets: list[Dataset], actions: list[np.ndarray]) -> None:
    """actions: for each dataset, a row for each frame, as they are stored."""
    parts = []
    entries: dict[str, Exported] = {}
    for dataset, action in zip(datasets, actions, strict=True):
        t = dataset.transitions
        source = frame_sources(dataset.folder.parent, dataset.split, dataset.shard_count)
        values = action_columns.decode(action_columns.from_meta(dataset.meta), action[t])
        index = [source.recording[t], source.frame[t], source.time[t]]
        parts.append(pd.DataFrame(values, pd.MultiIndex.from_arrays(index, names=[None, "frame", "time"])))
        starts = dataset.episode_start
        known = fingerprints(dataset.folder.parent, dataset.split, dataset.shard_count)
        for first, last, fingerprint in zip(starts[:-1], starts[1:] - 1, known, strict=True):
            entry = entries.setdefault(source.recording[first], Exported(fingerprint, []))
            entry.episodes.append((int(source.frame[first]), int(source.frame[last])))

    paths = table_paths(folder, [*entries])
    tables = {paths[str(name)]: as_text(rows.droplevel(0)) for name, rows in pd.concat(parts).groupby(level=0)}
    for path, text in tables.items():  # it may be the folder of the true actions
        if path.exists() and path.read_bytes() != text:
            raise UserError(f"{path} exists and has other content; --export to a new folder, or delete it")
    listed = read_index(folder) | {paths[name]: entry for name, entry in entries.items()}
    write_json(folder / INDEX, {path.relative_to(folder).as_posix(): asdict(entry) for path, entry in listed.items()})
    for path, text in tables.items():
        with atomic_path(path) as temporary:
            temporary.write_bytes(text)
    print(f"{folder}: the actions of {len(tables):,} recordings")
