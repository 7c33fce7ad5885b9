"""Logs with a row for each press and release of a key. Their latest row does not tell which keys are held."""

from __future__ import annotations

import itertools
import re

import pandas as pd

from common.cli import UserError
from lamtools.importers.actions.tables import Table

PRESS = re.compile(r"[a-z_ ]*(press(ed)?|down|repeat|hold)|true|1|2", re.IGNORECASE)
RELEASE = re.compile(r"[a-z_ ]*(released?|up)|false|0", re.IGNORECASE)
KEY = re.compile(r"key|button|code")


def refuse_key_events(table: Table, columns: list[int]) -> None:
    """UserError if one of the columns names keys, and another says that they go down and up in turns."""
    names = table.names or [str(column) for column in range(table.width)]
    keys = [column for column in columns if KEY.search(names[column]) or table.holds_words(column)]
    cells = pd.DataFrame({column: list(table.column(column)) for column in columns if keys})
    releases = {column: cells[column].str.fullmatch(RELEASE) for column in cells}
    presses = {column: cells[column].str.fullmatch(PRESS) for column in cells}
    switches = [column for column in cells if (releases[column] | presses[column]).all()]
    events = [column for column in cells if column in switches or table.holds_words(column)]  # also with move or scroll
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
