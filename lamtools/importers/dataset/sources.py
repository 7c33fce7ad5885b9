"""The recording, frame number and time that each frame of a dataset comes from."""

from __future__ import annotations

import csv
from collections.abc import Iterable, Mapping
from pathlib import Path

import numpy as np

from common import media
from common.cli import UserError, atomic_path, read_json
from lamtools.robot.sources import Sources, episode_lengths, escaped, read_listing, source_file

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
    numbers: see `lamtools.migrate.replay` for how they are recovered.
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
        from lamtools.migrate.replay import replay  # only for old datasets: it needs the readers

        frame[:], time[:] = (values[: len(frame)] for values in replay(folder, meta, listing, split))
    starts = np.cumsum([0, *map(sum, by_shard)])
    for shard, start, end in zip(shards, starts, starts[1:]):
        if (path := source_file(shard)).exists():
            with media.naming(path), np.load(path) as stored:
                frame[start:end] = stored["frame"]
                time[start:end] = stored["time"]
    return Sources(np.array([row["recording"] for row in rows], object).repeat(lengths), frame, time)
