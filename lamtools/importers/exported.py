"""The index of a folder of exported actions, by which an import recognizes its tables."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from common.cli import read_json
from common.media import naming
from lamtools.recordings.sources import file_stem

INDEX = "exported_recordings.json"


@dataclass(frozen=True)
class Exported:
    """What the index says about a table."""

    fingerprint: str  # of its recording; empty if the dataset has none
    episodes: list[tuple[int, int]]  # the first and last frame of each, by the recording's numbers

    def covers(self, frames: int) -> np.ndarray:
        """Which of the recording's transitions lie within an episode."""
        covered = np.zeros(frames - 1, bool)
        for first, last in self.episodes:
            covered[first:last] = True
        return covered


def read_index(folder: Path) -> dict[Path, Exported]:
    """The tables in a folder that were exported to it. Nothing for any other folder."""
    if not (folder / INDEX).exists():
        return {}
    with naming(folder / INDEX):
        entries = read_json(folder / INDEX).items()
        return {folder / name: Exported(**entry) for name, entry in entries if (folder / name).exists()}


def table_stem(recording: str) -> str:
    """The name of a recording's table, without .csv. A LeRobot episode's is that of its video in version 2.1."""
    if match := re.fullmatch(r"(.*/)?episode (\d+)", recording):
        return f"{match[1] or ''}episode_{int(match[2]):06d}"
    return file_stem(recording)
