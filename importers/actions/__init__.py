"""Action files: which rows and columns of an array or a table are a recording's actions."""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from common.cli import UserError
from common.media import naming
from importers.actions.tables import MISSING, NUMBER, Table, column_name, is_number, read_table

SUFFIXES = (".npy", ".csv", ".tsv", ".txt")
INDEX = re.compile(r"|unnamed_0|i|id|idx|index|(frame|row|sample|step|time_?step)s?_?(id|idx|index|no|nr|num|number)?")
TIME = re.compile(r"(t|ts|(\w+_)?(time|timestamps?|stamp)|elapsed|secs?|seconds|ms)(_([mun]?s|m?secs?|seconds))?")
END_FLAG = r"(is_|ep_|episode_)?(done|terminal|(termin|trunc)at(ed|ion)|timeout)s?|is_(first|last)"
EPISODE = r"(ep|episode|traj|trajectory)(_?(id|idx|index|no|nr|num|number|end|start|len|length)s?)?"
OTHER = re.compile(
    r"(task|trial)(_?(id|idx|index|no|nr|num|number))?|seed|date|datetime|file_?(name)?|image|path"
    r"|(note|comment|remark|info)s?|(language_)?instruction"
    rf"|{EPISODE}|(\w+_)?(rewards?|discount|success|{END_FLAG})"
)
NOT_ACTIONS = re.compile("|".join(pattern.pattern for pattern in (INDEX, TIME, OTHER)))
ACTION = re.compile(r"actions?(_\w+|\d+)?")
OBSERVATION = re.compile(r"(next_)?(obs|observation|state)s?(_\w+|\d+)?")  # no action beside a column that is named so
DATE_OR_FILE = re.compile(r"\d{4}-\d\d-\d\d|\d:\d\d|\.(png|jpe?g)$")
CHOOSE = "--action-columns selects the actions"


class ChoiceError(UserError):
    """A flag names what a file does not have. That ends an import, where a broken episode would be left out."""


@dataclass
class Actions:
    values: np.ndarray  # (rows, A); integers if the file has no other numbers, objects if it has words
    names: list[str] | None = None
    notes: list[str] = field(default_factory=list)  # what was inferred, for the user to check
    titles: list[str] | None = None  # the names as the source writes them
    left_out: list[str] = field(default_factory=list)  # the names of a table's other columns
    frames: np.ndarray | None = None  # those that have a row, if not all do; `values` repeats rows for the others


def as_matrix(array: np.ndarray) -> np.ndarray:
    """Actions of any number type as (rows, A), in a type in which sums and scaling do not overflow; or words."""
    if array.dtype.kind in "OSU" and array.ndim and array.size:
        words = [cell.decode() if isinstance(cell, bytes) else cell for cell in array.ravel().tolist()]
        if all(isinstance(word, str) and not word.startswith("[") and not NUMBER.fullmatch(word) for word in words):
            return np.array(words, object).reshape(len(array), -1)
    if array.dtype.kind not in "biuf" or not array.ndim or not array.size:
        raise ValueError(f"expected rows of numbers as actions, found {array.dtype} of shape {array.shape}")
    if array.dtype != np.float32:
        array = array.astype(np.float64 if array.dtype.kind == "f" else np.int64)
    return array.reshape(len(array), -1)


def is_finite(action: np.ndarray) -> np.ndarray:
    """Which cells hold a word or a finite number."""
    return (action == action) & (action != np.inf) & (action != -np.inf)


def is_damaged(action: np.ndarray) -> np.ndarray:
    """Which cells lack a value. Wholly empty columns beside others do not count: they may be unused everywhere."""
    finite = is_finite(action)
    return ~finite & (finite.any(axis=0) | ~finite.any())


def join_arrays(
    path: Path, arrays: Mapping[str, np.ndarray], columns: Sequence[str], names: Mapping[str, list[str]] | None = None
) -> Actions:
    """Named arrays side by side, or the chosen `columns` of them. `names` are those of each array's columns."""
    matrices = {key: as_matrix(array) for key, array in arrays.items()}
    titles = []
    for key, matrix in matrices.items():
        width = matrix.shape[1]
        given = (names or {}).get(key, [])
        titles += given if len(given) == width else [key] if width == 1 else [f"{key}_{n}" for n in range(width)]
    values = np.hstack([*matrices.values()])
    if columns:
        chosen = select(path, columns, [*map(column_name, titles)], len(titles))
        values = values[:, chosen]
        titles = [titles[column] for column in chosen]
    return Actions(values, [*map(column_name, titles)], titles=titles)


def load_actions(
    path: Path,
    frames: int | None = None,
    times: np.ndarray | None = None,
    columns: Sequence[str] = (),
    header: bool | None = None,
    headerless_siblings: bool = False,
) -> Actions:
    """The actions of a recording, checked against its number of frames.

    times: of the frames in seconds, if known; they identify an unnamed time column.
    columns: names or numbers of the action columns; by default all but index and time.
    header: whether a first row of numbers is a header; by default inferred.
    headerless_siblings: whether other tables of the same import start with data.
    """
    table = None
    if path.suffix.lower() == ".npy":
        actions = from_array(path, columns)
    else:
        table = read_table(path, NOT_ACTIONS, words=True, header=header)
        notes: list[str] = []
        if header is None:
            header = has_numbered_header(table, frames, headerless_siblings, notes)
        if header and table.names is None and len(table.rows) > 1:
            del table.rows[0]
        numbers = frames_of_rows(table, frames)
        if columns:
            chosen = select(path, columns, table.names, table.width)
        else:
            chosen = action_columns(table, times, notes, skips_frames=numbers is not None)
        names = [table.names[column] for column in chosen] if table.names else None
        titles = [table.titles[column] for column in chosen] if table.titles else None
        left_out = [name for name in table.names or () if name not in (names or ())]
        actions = Actions(table_values(table, chosen), names, notes, titles, left_out, numbers)

    rows = len(actions.values)
    if frames is not None and actions.frames is None and frames - rows not in (0, 1):
        raise UserError(f"{path} has {rows} rows of actions for {frames} frames; expected {frames} or {frames - 1}")
    used = actions.values[: (frames or rows) - 1]  # the last frame's action is never used
    for row, column in np.argwhere(~is_finite(used) if table else is_damaged(used))[:1]:
        place = f"line {table.rows[row].number}" if table else f"row {row}"
        name = actions.titles[column] if actions.titles else chosen[column] if table else column
        raise UserError(f"{path}, {place}: an action is missing or not finite, in column {name}; {CHOOSE}")
    finite = is_finite(actions.values).all(axis=1)
    if table and len(table.gaps) == 1 and rows + 1 == frames:
        raise UserError(f"{path}, line {table.gaps[0]}: this empty row may be a missing action; fill or delete it")
    if table and table.has_only_integers(chosen) and (abs(actions.values[finite]) < 2**63).all():
        actions.values = actions.values[finite].astype(np.int64)
    if frames and actions.frames is not None:
        latest = np.searchsorted(actions.frames, np.arange(frames - 1), "right") - 1
        actions.values = actions.values[latest.clip(min=0)]
    return actions


def frames_of_rows(table: Table, frames: int | None) -> np.ndarray | None:
    """The frame of each row, if a table begins with the columns frame and time, as exports do, and skips frames."""
    if frames is None or (table.names or [])[:2] != ["frame", "time"] or len(table.rows) >= frames - 1:
        return None
    numbers = table.numbers([0])[:, 0]
    is_right = (numbers % 1 == 0) & (np.diff(numbers, prepend=-1) > 0) & (numbers < frames)
    if not is_right.all():
        raise table.error(int(is_right.argmin()), f"column frame must rise in whole numbers from 0 to {frames - 1}")
    return numbers.astype(np.int64)


def table_values(table: Table, columns: list[int]) -> np.ndarray:
    """float64 (rows, columns), or objects if some columns hold words. Among words, an empty cell is one too."""
    words = np.array([table.holds_words(column) for column in columns])
    if not words.any():
        return table.numbers(columns)
    values = np.empty((len(table.rows), len(columns)), object)
    values[:, ~words] = table.numbers(np.array(columns)[~words].tolist())
    for place in np.flatnonzero(words):
        values[:, place] = [*table.column(columns[place])]
    return values


def from_array(path: Path, columns: Sequence[str]) -> Actions:
    with naming(path):
        array = np.load(path)
        if array.dtype.names:
            fields = [name for name in array.dtype.names if columns or not NOT_ACTIONS.fullmatch(column_name(name))]
            return join_arrays(path, {name: array[name] for name in fields}, columns)
        if array.ndim > 2 and len(array) == 1:  # a batch of one
            array = array[0]
        values = as_matrix(array)
    return Actions(values[:, select(path, columns, None, values.shape[1])] if columns else values)


def select(path: Path, columns: Sequence[str], names: list[str] | None, width: int) -> list[int]:
    chosen = []
    for column in columns:
        if column.isdecimal() and int(column) < width:
            chosen.append(int(column))
        elif names and column_name(column) in names:
            chosen += [place for place, name in enumerate(names) if name == column_name(column)]
        elif names and f"{column_name(column)}_0" in names:  # all numbers of a list
            chosen += [place for place, name in enumerate(names) if re.fullmatch(rf"{column_name(column)}_\d+", name)]
        else:
            known = ", ".join(names) if names else f"0 to {width - 1}"
            raise ChoiceError(f"{path} has no column {column}, only {known}")
    return chosen


def starts_with_data(path: Path) -> bool:
    """Whether a file is a table that certainly has no header."""
    if path.suffix.lower() == ".npy":
        return False
    table = read_table(path, NOT_ACTIONS, words=True)
    return table.names is None and not table.starts_with_column_numbers()


def has_numbered_header(table: Table, frames: int | None, headerless_siblings: bool, notes: list[str]) -> bool:
    """Whether the table starts with pandas' header 0,1,... and not with an action that looks like it."""
    rows = len(table.rows)
    if not table.starts_with_column_numbers() or rows + 1 == frames:
        return False
    if rows - 1 == frames:
        return True
    # The number of rows allows both. pandas writes a decimal mark in every cell of a column of floats.
    body = [table.cells(row) for row in range(1, min(rows, 1000))]
    has_floats = any(all(re.search(r"[.,]|\de", cell) for cell in column if cell) for column in zip(*body))
    first = table.rows[0].text
    if has_floats:
        notes.append(f"the first row, {first}, is taken as a header; if it is an action, add --action-header no")
        return True
    if headerless_siblings:
        return False
    if table.width > 1:
        raise table.error(0, f"{first} may be a header or an action; add --action-header yes or --action-header no")
    # Discrete actions often start with 0, the no-op.
    notes.append("the first row, 0, is taken as an action; if it is a header, add --action-header yes")
    return False


def action_columns(table: Table, times: np.ndarray | None, notes: list[str], skips_frames: bool = False) -> list[int]:
    """All columns but those that number, time or describe the rows."""
    chosen: list[int] = []
    names_its_actions = any(map(ACTION.fullmatch, table.names or ()))
    for column, cell in enumerate(table.cells(0)):
        name = table.names[column] if table.names else None
        if not name and not any(table.column(column)):
            continue
        if all(not each or each.lower() in MISSING for each in table.column(column)):
            is_action = False
        elif name is not None and NOT_ACTIONS.fullmatch(name):
            if is_number(cell) and not OTHER.fullmatch(name) and not skips_frames:
                check_order(table, column, name)
            is_action = False
        elif DATE_OR_FILE.search(cell) or (names_its_actions and OBSERVATION.fullmatch(name or "")):
            is_action = False
        elif table.holds_words(column):
            is_action = True
        elif table.width > 1 and not ACTION.fullmatch(name or "") and is_counter(table, column):
            is_action = False
        else:
            is_leading = not chosen and column < min(2, table.width - 1)
            is_action = not (is_leading and is_index_or_time(table, column, times, notes))
        if is_action:
            chosen.append(column)
        else:
            notes.append(f"column {name or column} is not taken as an action; {CHOOSE}")
    if not chosen:
        raise UserError(f"{table.path} has only index, time and empty columns; {CHOOSE}")
    return chosen


def is_counter(table: Table, column: int) -> bool:
    """Whether a column counts the rows, from any number on. A few rows of an action could do so by chance."""
    pairs = itertools.pairwise(table.column(column))
    return len(table.rows) >= 8 and all(a.isdecimal() and b.isdecimal() and int(b) == int(a) + 1 for a, b in pairs)


def check_order(table: Table, column: int, name: str) -> None:
    """Rows are matched to frames by position, so none may be missing or out of order."""
    steps = np.diff(table.numbers([column])[:, 0])
    wrong = steps < 0
    if len(steps) and INDEX.fullmatch(name) and np.median(steps) == 1:
        wrong = steps != 1
    if wrong.any():
        cause = f"by column {name or column}, a row is missing, repeated or out of order; if not, {CHOOSE}"
        raise table.error(int(wrong.argmax()) + 1, cause)


def is_index_or_time(table: Table, column: int, times: np.ndarray | None, notes: list[str]) -> bool:
    """Judges a column by its values, where its name says nothing."""
    values = table.numbers([column])[:, 0]
    steps = np.diff(values)
    if len(values) < 4 or not (steps > 0).all():
        return False
    step = np.median(steps)
    is_index = step == 1 and values[0] in (0, 1) and (steps % 1 == 0).all()
    is_time = values[0] > 1e9  # Unix time
    is_even = (abs(steps - step) < step / 2).all()
    if times is not None and len(times) >= len(values):
        elapsed = times[: len(values)] - times[0]
        tolerance = np.median(np.diff(times)) / 2 + 0.01 * elapsed
        is_time |= any((abs((values - values[0]) / unit - elapsed) < tolerance).all() for unit in (1, 1e3, 1e6, 1e9))
    if is_index:
        check_order(table, column, "")
    if is_index or is_time:
        if table.names and not table.names[column].isdecimal():
            raise UserError(f"{table.path}: column {table.names[column]} may be an index or a time; {CHOOSE}")
        return True
    if is_even and times is None:
        raise UserError(f"{table.path}: column {column} rises steadily and may be a time; {CHOOSE}")
    if is_even:
        notes.append(f"column {column} rises steadily, but not as the video's time: it is taken as an action; {CHOOSE}")
    return False
