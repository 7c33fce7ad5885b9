"""Infers the kind and range of each action column, and applies --action-kinds. `action_columns` maps them."""

from __future__ import annotations

import fnmatch
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from common.action_columns import KINDS, MERGES, Column, dimensions, is_constant
from common.cli import UserError
from lamtools.importers.actions.tables import column_name

PERCENTILES = (0.1, 99.9)  # of a continuous column in the train split; they become -1 and 1
MAX_ONE_HOT_BYTES = 1e9
TURNS = (math.tau, 360.0)
FEW_LEVELS = 5  # that an idle encoder flickers between
FEW_IDS = 32
FORM = f"COLUMN=KIND ({', '.join(KINDS)}), COLUMN=MERGE ({', '.join(MERGES)}), COLUMN=LOW:HIGH, or several with commas"


@dataclass(frozen=True)
class Override:
    """What --action-kinds says about a column."""

    kind: str | None = None
    merge: str | None = None
    limits: tuple[float, float] | None = None


def parse_overrides(entries: Sequence[str], names: list[str]) -> list[Override]:
    """One for each column, from entries such as gripper=switch or 'd*=continuous,sum,-5:5'. Later ones win."""
    overrides = [Override()] * len(names)
    for entry in entries:
        wanted, _, parts = entry.rpartition("=")
        places = [
            place
            for place, name in enumerate(names)
            if wanted == str(place) or column_name(wanted) == column_name(name) or fnmatch.fnmatchcase(name, wanted)
        ]
        if not wanted:
            raise UserError(f"--action-kinds {entry}: expected {FORM}")
        if not places:
            raise UserError(f"--action-kinds {entry}: there is no column {wanted}, only {', '.join(names)}")
        for place in places:
            for part in parts.split(","):
                overrides[place] = with_part(overrides[place], part, entry)
    return overrides


def with_part(override: Override, part: str, entry: str) -> Override:
    if part in KINDS:
        return replace(override, kind=part)
    if part in MERGES:
        return replace(override, merge=part)
    try:
        low, high = map(float, part.split(":"))
    except ValueError as error:
        raise UserError(f"--action-kinds {entry}: expected {FORM}") from error
    if not -math.inf < low < high < math.inf:
        raise UserError(f"--action-kinds {entry}: LOW must be below HIGH")
    return replace(override, limits=(low, high))


# --- kinds ---


def is_smooth(values: np.ndarray) -> bool:
    """Whether a value is much nearer to the next different one than to a random one."""
    changes = values[np.append(True, np.diff(values) != 0)].astype(np.float64)
    return len(changes) > 2 and np.square(np.diff(changes)).mean() < changes.var()


def are_ids(values: np.ndarray) -> bool:
    """Whether integers name choices, rather than measure something as a servo's pulse width does."""
    ids = np.unique(values)
    if ids[0] >= 0 and ids[-1] < FEW_IDS:
        return True
    if len(ids) <= min(FEW_IDS, max(3, len(values) / 3)):  # such as key codes
        return len(ids) <= FEW_LEVELS or not is_smooth(values)
    return ids[0] in (0, 1) and ids[-1] < min(256, 2 * len(ids)) and not is_smooth(values)


def is_still(values: np.ndarray, widest: float) -> bool:
    """Whether a column holds only rounding noise or a sensor's jitter. `widest` is the span of the widest column."""
    levels = np.unique(values)
    span = levels[-1] - levels[0]
    if is_constant(levels[0], levels[-1]) or span < max(1e-12, 1e-6 * min(widest, 1)):
        return True
    if span < 0.01 * abs(levels).max():
        return len(levels) <= FEW_LEVELS or not is_smooth(values)
    # Around zero, only its flicker and its odd size tell an encoder's tick from a small command.
    is_round = math.isclose(float(f"{span:.2g}"), span, rel_tol=1e-5)
    return len(levels) <= FEW_LEVELS and span < 0.01 * widest and np.mean(np.diff(values) != 0) > 0.1 and not is_round


def one_turn(values: np.ndarray) -> tuple[float, float]:
    """The interval of an angle: in radians or degrees, from 0 or around it."""
    turn = TURNS[0] if abs(values).max() < 1.01 * TURNS[0] else TURNS[1]
    return (-turn / 2, turn / 2) if values.min() < -0.001 * turn else (0.0, turn)


def wraps_around(parts: list[np.ndarray]) -> bool:
    """Whether a column, given by recording, jumps by a whole turn between steps that are otherwise small."""
    values = np.concatenate(parts)
    low, high = one_turn(values)
    turn = high - low
    if np.ptp(values) < 0.9 * turn or values.min() < low - 0.01 * turn or values.max() > high + 0.01 * turn:
        return False
    if np.diff(np.unique(values)).max() > turn / 2:  # it stays near the seam, if on one side in each recording
        parts = [values]
    steps = np.concatenate([abs(np.diff(part)) for part in parts])
    across_seam = abs(turn - steps[steps > turn / 2])
    ordinary = np.percentile(np.append(steps[steps <= turn / 2], 0), 95)
    return len(across_seam) > 0 and ordinary < turn / 4 and np.median(across_seam) < 3 * ordinary + 0.001 * turn


def infer_kind(parts: list[np.ndarray], widest: float) -> str:
    """The kind of a column of numbers that is no category."""
    values = np.concatenate(parts)
    if values.min() == values.max():  # a gripper that stays open, or a steady displacement; see `fit_range`
        return "switch" if abs(values[0]) == 1 else "continuous"
    if is_still(values, widest):
        return "still"
    if wraps_around(parts):
        return "angle"
    return "switch" if len(np.unique(values)) == 2 else "continuous"


def find_grippers(names: list[str], levels: dict[int, np.ndarray]) -> set[int]:
    """The columns of -1, 0 and 1 that open, rest and close. Where most columns are so, they are a keyboard's steps.

    levels: the distinct values of each column of numbers, by its place.
    """
    three_way = {place for place, values in levels.items() if np.array_equal(values, [-1, 0, 1])}
    return {place for place in three_way if 2 * len(three_way) <= len(levels) or "grip" in names[place].lower()}


def category_values(name: str, values: np.ndarray) -> tuple[float | str, ...]:
    found = np.unique(values[values == values]).tolist()
    if 8 * len(found) * len(values) > MAX_ONE_HOT_BYTES:
        raise UserError(f"actions: {len(found):,} categories in {name} are too many; see --action-kinds")
    return tuple(int(value) if isinstance(value, float) and value.is_integer() else value for value in found)


def infer_columns(
    actions: list[np.ndarray], lengths: list[int], names: list[str], reduce: str, entries: Sequence[str] = ()
) -> list[Column]:
    """Each column's kind and merging, from the rows of all recordings. `fit_ranges` completes them.

    lengths: the recordings' transitions; a further row of actions is never stored.
    entries: those of --action-kinds.
    """
    words = [isinstance(cell, str) for cell in actions[0][0]]

    def numbers(place: int) -> list[np.ndarray]:
        return [action[:length, place].astype(np.float64) for action, length in zip(actions, lengths)]

    levels = {place: np.unique(np.concatenate(numbers(place))) for place in range(len(names)) if not words[place]}
    widest = max(map(np.ptp, levels.values()), default=0)
    # A sum or a mean of a gripper's commands is none that it takes.
    merges = dict.fromkeys(find_grippers(names, levels), "nonzero") if reduce != "last" else {}
    is_one_integer = len(names) == 1 and all(action.dtype.kind in "iub" for action in actions)
    columns = []
    for place, override in enumerate(parse_overrides(entries, names)):
        name = names[place]
        # An id in a last row counts as a category; an empty cell there is no word.
        whole = np.concatenate([action[: n if words[place] else None, place] for action, n in zip(actions, lengths)])
        if override.kind:
            kind = override.kind
        elif words[place]:
            kind = "category"
        elif override.merge not in (None, "last"):
            kind = "continuous"
        elif is_one_integer and not override.limits and whole.min() < whole.max() and are_ids(whole):
            kind = "category"
        else:
            kind = infer_kind(numbers(place), widest)
            kind = "continuous" if override.limits and kind != "angle" else kind
        if words[place] and kind != "category":
            raise UserError(f"--action-kinds: {name} holds words, so it is a category")
        if kind != "continuous" and override.merge not in (None, "last"):
            raise UserError(f"--action-kinds: only continuous columns take {override.merge}, and {name} is {kind}")
        if kind in ("category", "still") and override.limits:
            raise UserError(f"--action-kinds: {name} is {kind}, which takes no range")

        merge = override.merge or (merges.get(place, reduce) if kind == "continuous" else "last")
        low, high = override.limits or (one_turn(np.concatenate(numbers(place))) if kind == "angle" else (0.0, 0.0))
        values = category_values(name, whole) if kind == "category" else ()
        columns.append(Column(name, kind, merge, low, high, values))
    return columns


# --- ranges ---


def continuous_range(values: np.ndarray) -> tuple[float, float]:
    """The percentiles, which keep outliers from squeezing the rest; but the extremes if those are rare commands."""
    low, high = np.percentile(values, PERCENTILES).tolist()
    rest = float(np.median(values))
    noise = 1e-6 * min(max(abs(rest), np.ptp(values)), max(abs(rest), 1))
    resting = np.mean(abs(values - rest) <= noise)
    if resting >= 0.99 or (resting >= 0.9 and rest - low <= noise):
        low = float(values.min())
    if resting >= 0.99 or (resting >= 0.9 and high - rest <= noise):
        high = float(values.max())
    return low, high


def fit_range(column: Column, train: np.ndarray, everything: np.ndarray) -> Column:
    """Completes a column from its merged values in the train split, and in both splits. If constant, it is still."""
    if column.kind == "category":
        seen = set(train.tolist())
        return replace(column, unseen=tuple(value for value in column.values if value not in seen))
    if column.low < column.high:  # an angle, or given
        return column
    if train.dtype == object:
        train = train.astype(np.float64)
    low, high = continuous_range(train)
    if column.kind == "switch" or is_constant(low, high):  # it may move only in the test split
        low = float(everything.min())
        high = float(everything.max())
    if column.kind == "still" or is_constant(low, high):
        rest = float(np.median(train))
        return replace(column, kind="still", low=rest, high=rest)
    return replace(column, low=low, high=high)


def fit_ranges(columns: Sequence[Column], train: np.ndarray, everything: np.ndarray) -> list[Column]:
    return [fit_range(column, train[:, place], everything[:, place]) for place, column in enumerate(columns)]


def warn_of_misfit(columns: Sequence[Column], rows: np.ndarray) -> None:
    """Names the columns whose mapping, which other recordings gave, would change many of these values."""
    for column, values in zip(columns, rows.T):
        if column.kind not in ("angle", "category"):
            kept = column.decode(column.encode(values).clip(-1, 1))
            tolerance = 0.01 * (column.high - column.low or abs(column.low)) + 1e-6
            if (share := np.mean(abs(kept - values) > tolerance)) > 0.05:
                print(
                    f"warning: {share:.0%} of the added values of {column.name} are clipped to {describe_range(column)}"
                )


# --- the table ---


def describe_range(column: Column) -> str:
    if column.kind == "category":
        more = f" and {len(column.values) - FEW_IDS} more" if column.values[FEW_IDS:] else ""
        return f"{len(column.values)} categories: {list(column.values[:FEW_IDS])}{more}"
    if column.kind == "still":
        return f"{column.low:.6g}"
    if column.kind == "angle":
        turn = column.high - column.low
        return f"{column.low:.6g} to {column.high:.6g}, jumps by {'2 pi' if turn == math.tau else f'{turn:g}'}"
    return f"{column.low:.6g} {'or' if column.kind == 'switch' else 'to'} {column.high:.6g}"


def describe(columns: Sequence[Column]) -> str:
    """The table that an import prints."""
    rows = [("column", "name", "kind", "range", "merging", "dimensions")]
    for number, (column, place) in enumerate(zip(columns, dimensions(columns))):
        stored = str(place.start) if column.width == 1 else f"{place.start}-{place.stop - 1}"
        rows.append((str(number), column.name, column.kind, describe_range(column), column.merge, stored))
    widths = [max(map(len, cells)) for cells in zip(*rows)]
    lines = ["  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip() for row in rows]
    advice = "actions, as inferred; overrule with --action-kinds, as in 0=continuous,sum,-1:1 NAME=switch:"
    return "\n".join([advice, *lines])
