"""From a dataset back to its recordings: where each frame comes from, and tables of actions that import again."""

from __future__ import annotations

import csv
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import pandas as pd

from common import action_columns, media
from common.cli import UserError, atomic_path, read_json, write_json
from lamtools.importers.exported import INDEX, Exported, read_index, table_stem
from lamtools.importers.replay import replay
from lamtools.recordings.sources import Sources, episode_lengths, escaped, read_listing, source_file

if TYPE_CHECKING:
    from common.data import Dataset

LISTING_COLUMNS = ("split", "episode", "recording", "start_seconds", "frames")


def write_listing(folder: Path, rows: Iterable[Mapping[str, str]]) -> None:
    """Writes episodes.csv, in which no name is a formula to a spreadsheet."""
    with atomic_path(folder / "episodes.csv") as path, open(path, "w", newline="", encoding="utf-8") as file:
        table = csv.DictWriter(file, LISTING_COLUMNS, lineterminator="\n")
        table.writeheader()
        table.writerows({**row, "recording": escaped(row["recording"])} for row in rows)


def shard_paths(folder: Path, split: str, first: int, count: int) -> list[Path]:
    return [folder / split / f"{number:05d}.h5" for number in range(first, first + count)]


def fingerprints(folder: Path, split: str, shard_count: int) -> list[str]:
    """For each episode in a split's first shards, that of its recording. Empty for imports that kept none."""
    known: list[str] = []
    for shard in shard_paths(folder, split, 0, shard_count):
        stored = None
        if (path := source_file(shard)).exists():
            with media.naming(path), np.load(path) as arrays:
                stored = arrays.get("fingerprint")
        known += [""] * len(episode_lengths(shard)) if stored is None else stored.tolist()
    return known


def frame_sources(folder: Path, split: str, shard_count: int | None = None) -> Sources:
    """Where each frame of a split comes from. `folder` is the dataset's, such as data/mine.

    shard_count: if given, only the frames of so many shards.

    A simulated episode is a recording of its own, such as train/00003, without times. Older imports kept no frame
    numbers: see `replay` for how they are recovered.
    """
    meta = read_json(folder / "meta.json")
    shards = shard_paths(folder, split, 0, meta["shards"][split] if shard_count is None else shard_count)
    by_shard = [episode_lengths(shard) for shard in shards]
    lengths = [length for each in by_shard for length in each]
    listing = read_listing(folder)
    if not listing:
        names = np.array([f"{split}/{episode:05d}" for episode in range(len(lengths))], object)
        frame = np.concatenate([np.arange(length) for length in lengths])
        return Sources(names.repeat(lengths), frame, np.full(len(frame), np.nan))

    rows = [row for row in listing if row["split"] == split][: len(lengths)]
    if [int(row["frames"]) for row in rows] != lengths:
        raise UserError(f"{folder / 'episodes.csv'} does not list the episodes of {folder / split}")
    frame = np.empty(sum(lengths), np.int64)
    time = np.empty(sum(lengths))
    if not all(source_file(shard).exists() for shard in shards):
        frame[:], time[:] = (values[: len(frame)] for values in replay(folder, meta, listing, split))
    starts = np.cumsum([0, *map(sum, by_shard)])
    for shard, start, end in zip(shards, starts, starts[1:]):
        if (path := source_file(shard)).exists():
            with media.naming(path), np.load(path) as stored:
                frame[start:end] = stored["frame"]
                time[start:end] = stored["time"]
    return Sources(np.array([row["recording"] for row in rows], object).repeat(lengths), frame, time)


# --- exports ---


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
