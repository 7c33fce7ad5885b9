"""A dataset's action columns: their kinds and ranges, and how those of the recordings are matched to them."""

from __future__ import annotations

import fnmatch
import itertools
import math
import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import mode
from typing import Any

import numpy as np

from common.action_columns import KINDS, MERGES, Column, dimensions, encode, is_constant, to_meta
from common.cli import UserError
from lamtools.importers.actions import CHOOSE, is_finite
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import Recording, Settings, without_broken
from lamtools.importers.rotations import TURNS, align_quaternions, check_rotation_vectors
from lamtools.importers.tables import column_name

PERCENTILES = (0.1, 99.9)  # of a continuous column in the train split; they become -1 and 1
RARE = 0.01  # the share of a column's added values that may lie beyond its range
MAX_ONE_HOT_BYTES = 1e9
FEW_LEVELS = 5  # that an idle encoder flickers between
FEW_IDS = 32
FORM = f"COLUMN=KIND ({', '.join(KINDS)}), COLUMN=MERGE ({', '.join(MERGES)}), COLUMN=LOW:HIGH, or several with commas"


@dataclass
class Override:
    """What --action-kinds says about a column."""

    kind: str | None = None
    merge: str | None = None
    limits: tuple[float, float] | None = None


def parse_overrides(entries: Sequence[str], names: list[str]) -> list[Override]:
    """One for each column, from entries such as gripper=switch or 'd*=continuous,sum,-5:5'. Later ones win."""
    overrides = [Override() for _ in names]
    for entry in entries:
        wanted, _, parts = entry.rpartition("=")
        chosen = [
            override
            for place, (name, override) in enumerate(zip(names, overrides))
            if wanted == str(place) or column_name(wanted) == column_name(name) or fnmatch.fnmatchcase(name, wanted)
        ]
        if not wanted:
            raise UserError(f"--action-kinds {entry}: expected {FORM}")
        if not chosen:
            raise UserError(f"--action-kinds {entry}: there is no column {wanted}, only {', '.join(names)}")
        for override, part in itertools.product(chosen, parts.split(",")):
            if part in KINDS:
                override.kind = part
            elif part in MERGES:
                override.merge = part
            else:
                override.limits = parse_limits(part, entry)
    return overrides


def parse_limits(part: str, entry: str) -> tuple[float, float]:
    try:
        low, high = map(float, part.split(":"))
    except ValueError as error:
        raise UserError(f"--action-kinds {entry}: expected {FORM}") from error
    if not -math.inf < low < high < math.inf:
        raise UserError(f"--action-kinds {entry}: LOW must be below HIGH")
    return low, high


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
    steps = np.concatenate([abs(np.diff(part)) for part in parts])
    across_seam = abs(turn - steps[steps > turn / 2])
    if not len(across_seam):  # it may stay near the seam, on one side in each recording
        hole = np.diff(np.unique(values)).max()
        return hole > turn / 2 and turn - np.ptp(values) < np.ptp(values) - hole + 0.001 * turn
    ordinary = np.percentile(np.append(steps[steps <= turn / 2], 0), 95)
    return ordinary < turn / 4 and np.median(across_seam) < 3 * ordinary + 0.001 * turn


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
    """Each column's kind and merging, from the rows of all recordings. `fit_range` completes them.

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


def require_fit(columns: Sequence[Column], episodes: list[Recording]) -> None:
    """UserError if a dataset's mapping would change the actions of these added episodes in more than rare outliers."""
    labelled = [episode for episode in episodes if episode.is_labelled]
    if not labelled:
        return
    rows = np.concatenate([episode.action[:-1] for episode in labelled])
    clips = np.repeat([episode.clip for episode in labelled], [len(episode.action) - 1 for episode in labelled])
    widest = max(column.high - column.low for column in columns)
    for column, cells in zip(columns, rows.T):
        if column.kind in ("angle", "category"):
            continue
        values = cells.astype(np.float64)
        if column.kind == "still" and is_still(np.append(values, column.low), widest):
            continue
        error = abs(column.decode(column.encode(values).clip(-1, 1)) - values)
        is_clipped = error > 0.01 * (column.high - column.low or abs(column.low)) + 1e-6
        if is_clipped.sum() > max(1, RARE * len(values)):
            raise UserError(
                f"{clips[error.argmax()]}: {is_clipped.mean():.0%} of the added values of {column.name} would be "
                f"clipped to the dataset's {describe_range(column)}; they range from {values.min():.6g} to "
                f"{values.max():.6g}. Check their units and --reduce, add them without actions, or begin a new "
                f"dataset with a wider range, as in --action-kinds '{column.name}=LOW:HIGH'"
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


# --- the columns of recordings ---


def with_same_action_width(recordings: list[Recording]) -> list[Recording]:
    """Leaves out, or refuses, recordings with another number of action dimensions than most have."""
    width = mode([recording.action.shape[1] for recording in recordings if recording.is_labelled] or [0])

    def problem_of(recording: Recording) -> str | None:
        own = recording.action.shape[1]
        problem = f"{recording.name}: its actions have {own} columns, the others {width}"
        return problem if own not in (0, width) else None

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


def matching_places(names: list[str], columns: Sequence[Column], by_position: bool) -> list[int]:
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


def with_columns(recordings: list[Recording], args: Settings) -> list[Recording]:
    """Copies of the recordings without the columns that hold no actions, and with the kinds of the others."""
    fixed = args.inherited.columns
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
    inferred = np.array([not one.kind for one in parse_overrides(args.action_kinds or (), names)])
    for place in np.flatnonzero(words[places] & inferred).tolist():
        unify_spelling([used(one)[:, place] for one in labelled], names[place], fixed[place].values if fixed else ())
    align_quaternions([*map(used, labelled)], names, ~words[places] & inferred, fixed)
    check_rotation_vectors([*map(used, labelled)], names, ~words[places] & inferred, fixed)
    if not fixed:
        actions = [one.action for one in labelled]
        lengths = [len(used(one)) for one in labelled]
        columns = infer_columns(actions, lengths, names, args.reduce or "last", args.action_kinds or ())
    else:
        merge = args.reduce if args.reduce and "reduce" not in args.inherited.flags else "last"
        columns = [
            replace(one, merge=merge) if (one.kind, one.merge) == ("continuous", "last") else one for one in fixed
        ]
    return [replace(one, columns=columns) if one.is_labelled else one for one in recordings]


def normalise_actions(episodes: list[Recording], fixed: Sequence[Column] = ()) -> dict[str, Any]:
    """Brings the actions to [-1, 1] by the episodes for training, and prints how. Returns the mapping for meta.json.

    fixed: the mapping of the dataset that they are added to.
    """
    labelled = [episode for episode in episodes if episode.is_labelled]
    columns = [*fixed]
    if labelled and not fixed:
        train = [episode.action[:-1] for episode in labelled if episode.split == "train"]
        if not train:
            raise UserError(f"{labelled[0].clip} has actions, but no recording of the train split has any")
        everything = np.concatenate([episode.action[:-1] for episode in labelled])
        pairs = zip(np.concatenate(train).T, everything.T)
        columns = [fit_range(column, *pair) for column, pair in zip(labelled[0].columns or (), pairs)]
        print(describe(columns))
    for episode in labelled:
        try:
            episode.action = np.pad(encode(columns, episode.action[:-1]), ((0, 1), (0, 0)))
        except ValueError as error:
            raise UserError(f"{episode.clip}: its actions do not fit the dataset's columns ({error})") from error
    return to_meta(columns)
