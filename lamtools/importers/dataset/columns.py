"""Which columns of the recordings hold actions, how they match those of a dataset, and how they are normalised."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from dataclasses import replace
from statistics import mode
from typing import Any

import numpy as np

from common.action_columns import Column, encode, to_meta
from common.cli import UserError
from lamtools.importers.actions import action_kinds, is_finite
from lamtools.importers.actions.choice import CHOOSE
from lamtools.importers.actions.tables import column_name
from lamtools.importers.files.left_out import some_of
from lamtools.importers.recordings import Recording, Settings, without_broken


def with_same_action_width(recordings: list[Recording]) -> list[Recording]:
    """Leaves out, or refuses, recordings with another number of action dimensions than most have."""
    width = mode([recording.action.shape[1] for recording in recordings if recording.is_labelled] or [0])

    def problem_of(recording: Recording) -> str | None:
        own = recording.action.shape[1]
        return (
            f"{recording.name}: its actions have {own} columns, the others {width}" if own not in (0, width) else None
        )

    return without_broken(recordings, problem_of)


def column_names(recordings: list[Recording]) -> list[str]:
    """The source's names of the action columns, made unique; action_0, action_1 ... where it has none."""
    unnamed = [""] * max(recording.action.shape[1] for recording in recordings)
    given = next((recording.action_names for recording in recordings if recording.action_names), unnamed)
    names = [name if name and not name.isdecimal() else f"action_{place}" for place, name in enumerate(given)]
    counts = Counter(names)
    return [f"{name}_{place}" if counts[name] > 1 else name for place, name in enumerate(names)]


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
        place_of = {name: place for place, name in reversed([*enumerate(own)])}
        places = [place_of[name] for name in wanted]
    elif len(own) == len(wanted) and (is_unnamed or by_position):
        places = [*range(len(own))]
    else:
        expected = ", ".join(column.name for column in columns)
        raise UserError(f"the dataset's actions are {expected}, but those to add are {', '.join(names)}; {CHOOSE}")
    print("actions:", ", ".join(f"{column.name} from {names[place]}" for column, place in zip(columns, places)))
    return places


def unify_spelling(parts: list[np.ndarray], name: str, known: tuple[float | str, ...]) -> None:
    """Gives words that differ only in case or Unicode form their `known` spelling, or the commonest, in place."""

    def folded(word: object) -> str:
        return unicodedata.normalize("NFKC", str(word)).casefold()

    words = [word for word, _ in Counter(np.concatenate(parts)).most_common()]
    usual = {folded(word): word for word in reversed([*known, *words])}
    changes = {word: usual[folded(word)] for word in words if word not in known and usual[folded(word)] != word}
    if changes:
        pairs = some_of([f"{word} is taken as {spelling}" for word, spelling in changes.items()])
        print(f"actions: in column {name}, {pairs}; --action-kinds '{name}=category' keeps them apart")
        for part in parts:
            part[:] = [changes.get(word, word) for word in part]


def find_quaternions(parts: list[np.ndarray], is_candidate: np.ndarray) -> list[slice]:
    """The groups of four adjacent columns that have a length of 1 and, but for their sign, turn smoothly."""
    if len(is_candidate) < 4:
        return []
    rows = np.concatenate([part[:: 1 + len(part) // 20] for part in parts])
    squares = np.where(is_candidate, rows, np.nan).astype(np.float64) ** 2
    errors = abs(np.lib.stride_tricks.sliding_window_view(squares, 4, axis=1).sum(axis=2) - 1).max(axis=0)
    found = []
    is_free = is_candidate.copy()
    for first in sorted(np.flatnonzero(errors < 0.02), key=errors.__getitem__):
        group = slice(first, first + 4)
        series = [part[:, group].astype(np.float64) for part in parts]
        turns = np.concatenate([abs((one[1:] * one[:-1]).sum(axis=1)) for one in series])
        are_keys = all((one % 1 == 0).all() for one in series)
        if is_free[group].all() and not are_keys and (turns > 0.9).sum() > 0.95 * len(turns):
            found.append(group)
            is_free[group] = False
    return found


def align_quaternions(
    parts: list[np.ndarray], names: list[str], is_candidate: np.ndarray, fixed: list[Column] | None
) -> None:
    """q and -q are one rotation. Picks the signs, in place, so that no recording jumps or mirrors the others."""
    for group in find_quaternions(parts, is_candidate):
        series = [part[:, group].astype(np.float64) for part in parts]
        rows = np.concatenate(series)
        usual = np.linalg.eigh(rows.T @ rows)[1][:, -1]
        side = [column.low + column.high for column in fixed[group]] if fixed else rows.sum(axis=0)
        usual = usual if usual @ side >= 0 else -usual
        flipped = 0
        for part, one in zip(parts, series):
            signs = np.cumprod([1, *np.where((one[1:] * one[:-1]).sum(axis=1) < 0, -1, 1)])
            signs = signs if signs @ one @ usual >= 0 else -signs
            part[:, group] *= signs[:, None]
            flipped += (signs < 0).sum()
        if flipped:
            print(
                f"actions: {', '.join(names[group])} are a quaternion, whose sign is changed in {flipped:,} rows so "
                f"that it does not jump; --action-kinds '{names[group][0]}=continuous' keeps the signs"
            )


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
        problem = f"{recording.clip}: its actions have values that are not finite, in column"
        return f"{problem} {names[lacking[0]]}; {CHOOSE}" if len(lacking) else None

    recordings = without_broken(recordings, problem_of)
    names = [names[place] for place in places]
    recordings = [
        replace(one, action=one.action[:, places], action_names=names) if one.is_labelled else one for one in recordings
    ]
    if not (labelled := with_transitions(recordings)):
        return recordings
    inferred = np.array([not one.kind for one in action_kinds.parse_overrides(args.action_kinds or (), names)])
    for place in np.flatnonzero(words[places] & inferred):
        unify_spelling([used(one)[:, place] for one in labelled], names[place], fixed[place].values if fixed else ())
    align_quaternions([*map(used, labelled)], names, ~words[places] & inferred, fixed)
    lengths = [len(used(one)) for one in labelled]
    actions = [one.action for one in labelled]
    columns = fixed or action_kinds.infer_columns(
        actions, lengths, names, args.reduce or "last", args.action_kinds or ()
    )
    if fixed and args.reduce and "reduce" not in args.inherited:
        columns = [
            replace(one, merge=args.reduce) if one.merge == "last" and one.kind == "continuous" else one
            for one in fixed
        ]
    return [replace(one, columns=columns) if one.is_labelled else one for one in recordings]


def normalise_actions(episodes: list[Recording], fixed: list[Column] | None = None) -> dict[str, Any]:
    """Brings the actions to [-1, 1] by the episodes for training, and prints how. Returns the mapping for meta.json.

    fixed: the mapping of the dataset that they are added to.
    """
    labelled = [episode for episode in episodes if episode.is_labelled]
    columns = fixed or []
    if labelled and not fixed:
        train = [episode.action[:-1] for episode in labelled if episode.split == "train"]
        if not train:
            raise UserError(f"{labelled[0].clip} has actions, but no recording of the train split has any")
        everything = np.concatenate([episode.action[:-1] for episode in labelled])
        columns = labelled[0].columns or [Column(name, low=0, high=0) for name in column_names(labelled)]
        columns = action_kinds.fit_ranges(columns, np.concatenate(train), everything)
        print(action_kinds.describe(columns))
    elif labelled:
        action_kinds.warn_of_misfit(columns, np.concatenate([episode.action[:-1] for episode in labelled]))
    for episode in labelled:
        try:
            episode.action = np.pad(encode(columns, episode.action[:-1]), ((0, 1), (0, 0)))
        except ValueError as error:
            raise UserError(f"{episode.clip}: its actions do not fit the dataset's columns ({error})") from error
    return to_meta(columns)
