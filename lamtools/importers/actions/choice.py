"""Which columns hold actions, and which only number, time or describe the rows."""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pandas as pd

from common.cli import UserError
from lamtools.importers.actions.clock import TIME, Clock
from lamtools.importers.actions.tables import MISSING, Table, column_name, is_number

INDEX = re.compile(r"|unnamed_0|i|id|idx|index|(frame|row|sample|step|time_?step)s?_?(id|idx|index|no|nr|num|number)?")
END_FLAG = r"(is_|ep_|episode_)?(done|terminal|(termin|trunc)at(ed|ion)|timeout)s?|is_(first|last)"
EPISODE = r"(ep|episode|traj|trajectory)(_?(id|idx|index|no|nr|num|number|end|start|len|length)s?)?"
OTHER = re.compile(
    r"(task|trial)(_?(id|idx|index|no|nr|num|number))?|seed|date|datetime|file_?(name)?|image|path"
    r"|(note|comment|remark|info)s?|(language_)?instruction|(\w+_)?(header_)?seq|(\w+_)?header_frame_id"
    rf"|{EPISODE}|(\w+_)?(rewards?|discount|success|{END_FLAG})"
)
NOT_ACTIONS = re.compile("|".join(pattern.pattern for pattern in (INDEX, TIME, OTHER)))
ACTION = re.compile(r"actions?(_\w+|\d+)?")
OBSERVATION = re.compile(r"(next_)?(obs|observation|state)s?(_\w+|\d+)?")  # no action beside a column that is named so
DATE_OR_FILE = re.compile(r"\d{4}-\d\d-\d\d|\d:\d\d|\.(png|jpe?g|bmp|webp|tiff?)$", re.IGNORECASE)
PRESS = re.compile(r"[a-z_ ]*(press(ed)?|down|repeat|hold)|true|1|2", re.IGNORECASE)
RELEASE = re.compile(r"[a-z_ ]*(released?|up)|false|0", re.IGNORECASE)
KEY = re.compile(r"key|button|code")
CHOOSE = "--action-columns selects the actions"


class ChoiceError(UserError):
    """A flag names what a file does not have. That ends an import, where a broken episode would be left out."""


def select(path: Path, columns: Sequence[str], names: list[str] | None, width: int) -> list[int]:
    """The places of the columns that --action-columns names. The name of a list stands for all its numbers."""
    named, listed = defaultdict(list), defaultdict(list)
    for place, name in enumerate(names or ()):
        named[name].append(place)
        listed[re.sub(r"_\d+$", "", name)].append(place)
    chosen = []
    for column in columns:
        if column.isdecimal() and int(column) < width:
            chosen.append(int(column))
        elif places := named[column_name(column)] or listed[column_name(column)]:
            chosen += places
        else:
            known = ", ".join(names) if names else f"0 to {width - 1}"
            raise ChoiceError(f"{path} has no column {column}, only {known}")
    return chosen


def action_columns(
    table: Table, times: np.ndarray | None, notes: list[str], skips_frames: bool = False, clock: Clock | None = None
) -> list[int]:
    """All columns but those that number, time or describe the rows."""
    chosen: list[int] = []
    names_its_actions = any(map(ACTION.fullmatch, table.names or ()))
    for column, cell in enumerate(table.cells[0]):
        name = table.names[column] if table.names else None
        if not name and not any(table.column(column)):
            continue
        is_empty = all(not each or each.lower() in MISSING for each in table.column(column))
        if is_empty or (clock and column in clock.columns):
            is_action = False
        elif name is not None and NOT_ACTIONS.fullmatch(name):
            if is_number(cell) and INDEX.fullmatch(name) and not skips_frames:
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
    return len(table) >= 8 and all(a.isdecimal() and b.isdecimal() and int(b) == int(a) + 1 for a, b in pairs)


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


def refuse_key_events(table: Table, columns: list[int]) -> None:
    """Refuses a log with a row for each press and release of a key, whose latest row does not tell what is held."""
    names = table.names or [str(column) for column in range(table.width)]
    keys = [column for column in columns if KEY.search(names[column]) or table.holds_words(column)]
    cells = pd.DataFrame({column: table.column(column) for column in columns if keys})
    releases = {column: cells[column].str.fullmatch(RELEASE) for column in cells}
    presses = {column: cells[column].str.fullmatch(PRESS) for column in cells}
    switches = [column for column in cells if (releases[column] | presses[column]).all()]
    events = [column for column in cells if column in switches or table.holds_words(column)]  # also with move or scroll
    events = [column for column in events if releases[column].any() and presses[column].any()]
    for key, event in itertools.product(keys, events):
        is_release = releases[event]
        # A log of states has rows in which a key stays up. In one of events, each release follows a press.
        was_down = presses[event].groupby(cells[key]).shift(fill_value=False)
        if key not in switches and cells[key][is_release].nunique() > 1 and was_down[is_release].mean() > 0.8:
            raise UserError(
                f"{table.path}: columns {names[key]} and {names[event]} log presses and releases, so a row does not "
                "tell which keys are held. Write a column for each key, with 1 while it is held and else 0; "
                "--action-columns takes the rows as they are"
            )
