"""Which columns of the recordings hold actions, and how they match those of a dataset."""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np

from common.action_columns import Column
from common.cli import UserError
from lamtools.importers.actions import is_finite
from lamtools.importers.actions.action_kinds import infer_columns
from lamtools.importers.actions.choice import CHOOSE
from lamtools.importers.actions.tables import column_name
from lamtools.importers.recordings import Recording, Settings, column_names, without_broken


def used(recording: Recording) -> np.ndarray:
    """The rows of its transitions."""
    return recording.action if recording.log else recording.action[: len(recording.times) - 1]


def with_transitions(recordings: list[Recording]) -> list[Recording]:
    """Those that have an action which is used."""
    return [recording for recording in recordings if len(recording.times) > 1 and recording.is_labelled]


def word_columns(recordings: list[Recording], names: list[str]) -> np.ndarray:
    """Which columns hold words. UserError unless the recordings agree."""
    words = np.array([[isinstance(cell, str) for cell in recording.action[0]] for recording in recordings])
    for number, place in np.argwhere(words != words[0]):
        pair = f"{recordings[0].clip} and {recordings[number].clip}"
        raise UserError(f"of the actions of {pair}, only one holds words in column {names[place]}; {CHOOSE}")
    return words[0]


def filled_columns(recordings: list[Recording], names: list[str], words: np.ndarray) -> np.ndarray:
    """Which columns are neither empty nor a label of whole recordings."""
    empty = ~np.any([is_finite(used(recording)).any(axis=0) for recording in recordings], axis=0)
    labels = words & np.all([(one.action == one.action[0]).all(axis=0) for one in recordings], axis=0)
    kept = ~empty if (empty | labels).all() else ~empty & ~labels
    for place in np.flatnonzero(~kept):
        cause = "is empty" if empty[place] else "holds one word per recording"
        print(f"actions: column {names[place]} {cause}, and is left out; {CHOOSE}")
    return kept


def matching_places(names: list[str], columns: list[Column], by_position: bool) -> list[int]:
    """Where the columns of a dataset are among those of recordings that are added to it."""
    own = [*map(column_name, names)]
    wanted = [column_name(column.name) for column in columns]
    is_unnamed = any(all(re.fullmatch(r"action(_\d+)?", name) for name in each) for each in (own, wanted))
    if {*wanted} <= {*own} and (len(own) == len(wanted) or not is_unnamed):
        places = [own.index(name) for name in wanted]
    elif len(own) == len(wanted) and (is_unnamed or by_position):
        places = [*range(len(own))]
    else:
        expected = ", ".join(column.name for column in columns)
        raise UserError(f"the dataset's actions are {expected}, but those to add are {', '.join(names)}; {CHOOSE}")
    print("actions:", ", ".join(f"{column.name} from {names[place]}" for column, place in zip(columns, places)))
    return places


def with_columns(recordings: list[Recording], args: Settings, fixed: list[Column] | None = None) -> list[Recording]:
    """Copies of the recordings without the columns that hold no actions, and with the kinds of the others.

    fixed: the columns of the dataset that they are added to.
    """
    names = column_names(recordings)
    if not names and (args.action_kinds or args.action_columns):
        raise UserError("--action-columns and --action-kinds need actions, and this import has none")
    if not (labelled := with_transitions(recordings)):
        return recordings
    words = word_columns(labelled, names)
    places = np.arange(len(names))
    if not args.action_columns and not (fixed and len(fixed) == len(names)):
        places = places[filled_columns(labelled, names, words)]
    if fixed:
        places = places[matching_places([names[place] for place in places], fixed, bool(args.action_columns))]
        for column, has_words in zip(fixed, words[places]):
            if has_words and column.kind != "category":
                raise UserError(
                    f"{labelled[0].clip}: its actions hold words, where the dataset's {column.name} has none"
                )

    def problem_of(recording: Recording) -> str | None:
        if not recording.is_labelled:
            return None
        lacking = places[~is_finite(used(recording)[:, places]).all(axis=0)]
        return recording.not_finite(lacking[0]) if len(lacking) else None

    names = [names[place] for place in places]
    recordings = [
        replace(one, action=one.action[:, places], action_names=names) if one.is_labelled else one
        for one in without_broken(recordings, problem_of)
    ]
    if not (labelled := with_transitions(recordings)):
        return recordings
    lengths = [len(used(one)) for one in labelled]
    actions = [one.action for one in labelled]
    columns = fixed or infer_columns(actions, lengths, names, args.reduce, args.action_kinds or ())
    return [replace(one, columns=columns) if one.is_labelled else one for one in recordings]
