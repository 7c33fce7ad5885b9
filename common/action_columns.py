"""The mapping between a source's action columns and a dataset's actions in [-1, 1], in both directions.

    columns = from_meta(dataset.meta)
    stored = encode(columns, rows)    # (N, columns) in the source's units to (N, action_dim)
    table = decode(columns, stored)   # and back: {column name: (N,)}

| kind | dimensions | stored as |
|---|---|---|
| continuous | 1 | `low` to `high`, stretched to -1 to 1; values beyond them are not clipped |
| angle | 2 | cosine and sine; `low` to `high` is one turn |
| switch | 1 | -1 for `low`, 1 for `high` |
| category | one per value | 1 for the value, -1 for the others |
| still | 1 | 0; its value is `low` |

NaN stands for a missing action on both sides.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

KINDS = ("continuous", "angle", "switch", "category", "still")
MERGES = ("last", "sum", "mean", "nonzero")  # nonzero: the last value that is not 0, if any


@dataclass(frozen=True)
class Column:
    name: str
    kind: str = "continuous"
    merge: str = "last"  # how the source's rows between two kept frames became one
    low: float = -1.0
    high: float = 1.0
    values: tuple[float | str, ...] = ()  # of a category: its ids or words, in the order of its dimensions
    unseen: tuple[float | str, ...] = ()  # those that the train split lacks; their dimensions rest at 0, not at -1

    @property
    def width(self) -> int:
        """The number of stored dimensions."""
        return len(self.bounds())

    def bounds(self) -> list[tuple[float, float]]:
        """For each stored dimension, what -1 and 1 stand for."""
        if self.kind == "category":
            return [(0.0, float(value not in self.unseen)) for value in self.values]
        return [(-1.0, 1.0)] * 2 if self.kind == "angle" else [(self.low, self.high)]

    def encode(self, source: np.ndarray) -> np.ndarray:
        """(N,) to float64 (N, width). ValueError for a value that a category does not have."""
        missing = source != source
        if self.kind == "category":
            chosen = source[:, None] == np.array(self.values, object if source.dtype == object else None)
            if (unknown := ~chosen.any(axis=1) & ~missing).any():
                raise ValueError(f"{self.name} has no category {source[unknown][0]}")
            stored = np.where(chosen, 1.0, np.where(self.is_unseen(), 0.0, -1.0))
        elif self.kind == "still":
            stored = np.zeros((len(source), 1))
        else:
            numbers = source.astype(np.float64)[:, None]
            if self.kind == "angle":
                radians = numbers * math.tau / (self.high - self.low)
                stored = np.hstack([np.cos(radians), np.sin(radians)])
            else:
                stored = (2 * numbers - self.low - self.high) / (self.high - self.low)
            if self.kind == "switch":
                stored = np.where(stored > 0, 1.0, -1.0)
        stored[missing] = np.nan
        return stored

    def decode(self, stored: np.ndarray) -> np.ndarray:
        """(..., width) to (...). Predictions become the nearest value that a switch or a category has."""
        stored = stored.astype(np.float64)
        if self.kind == "category":
            # A model predicts about 0 for an unseen value, which would beat all others where it is unsure.
            scores = np.where(self.is_unseen() & (stored < 0.5), -np.inf, stored)
            source = np.array(self.values)[scores.argmax(axis=-1)]
        elif self.kind == "angle":
            turn = self.high - self.low
            angle = np.arctan2(stored[..., 1], stored[..., 0]) * turn / math.tau
            source = (angle - self.low) % turn + self.low
        elif self.kind == "switch":
            source = np.where(stored[..., 0] > 0, self.high, self.low)
        else:
            source = (stored[..., 0] + 1) / 2 * (self.high - self.low) + self.low
        source = np.asarray(source)
        if (missing := np.isnan(stored).any(axis=-1)).any():
            source = source.astype(object if self.kind == "category" else np.float64)
            source[missing] = np.nan
        return source

    def is_unseen(self) -> np.ndarray:
        return np.array([value in self.unseen for value in self.values])


def dimensions(columns: Sequence[Column]) -> list[slice]:
    """Where each column lies in a stored action."""
    ends = np.cumsum([column.width for column in columns]).tolist()
    return [slice(end - column.width, end) for column, end in zip(columns, ends)]


def encode(columns: Sequence[Column], rows: np.ndarray) -> np.ndarray:
    """Rows in the source's units, (N, columns), to float64 (N, action_dim). With words, their dtype is object."""
    parts = [column.encode(source) for column, source in zip(columns, rows.T, strict=True)]
    return np.hstack([np.empty((len(rows), 0)), *parts])


def decode(columns: Sequence[Column], stored: np.ndarray) -> dict[str, np.ndarray]:
    """Stored or predicted actions, (..., action_dim), to each column's values in the source's units, (...)."""
    action_dim = sum(column.width for column in columns)
    if stored.shape[-1] != action_dim:
        raise ValueError(f"expected actions of {action_dim} dimensions, found shape {stored.shape}")
    return {column.name: column.decode(stored[..., place]) for column, place in zip(columns, dimensions(columns))}


def to_meta(columns: Sequence[Column]) -> dict[str, Any]:
    """The entries of meta.json that describe the actions."""
    bounds = [pair for column in columns for pair in column.bounds()]
    return {
        "action_dim": len(bounds),
        "action_low": [low for low, _ in bounds],
        "action_high": [high for _, high in bounds],
        "action_mapping": [asdict(column) for column in columns],
    }


def from_meta(meta: Mapping[str, Any]) -> list[Column]:
    """The columns of any dataset, from its meta.json.

    Imports without `action_mapping` kept only a range for each dimension, so their columns are action_0, action_1 ...
    and each category is a column from 0 to 1. Simulated datasets store actions as they are.
    """
    if "action_mapping" in meta:
        return [
            Column(**entry | {"values": tuple(entry["values"]), "unseen": tuple(entry["unseen"])})
            for entry in meta["action_mapping"]
        ]
    lows = meta.get("action_low", [-1.0] * meta["action_dim"])
    highs = meta.get("action_high", [1.0] * meta["action_dim"])
    columns = []
    for number, (low, high) in enumerate(zip(lows, highs)):
        kind = "still" if is_constant(low, high) else "continuous"
        columns.append(Column(f"action_{number}", kind, meta.get("reduce", "last"), low, high))
    return columns


def is_constant(low: float, high: float) -> bool:
    """Whether a range is no wider than float32's rounding."""
    return high - low <= 1e-6 * abs(high)
