"""Action files: which columns of an array or a table are actions, and to which frames its rows belong."""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PureWindowsPath

import numpy as np
import pandas as pd

from common.cli import UserError
from common.media import naming
from lamtools.importers.clock import BY_POSITION, TIME, Clock, find_clock, place_rows
from lamtools.importers.exported import Exported
from lamtools.importers.left_out import ChoiceError
from lamtools.importers.recordings import Log, Recording, Settings
from lamtools.importers.tables import MAX_COLUMNS, MISSING, NUMBER, Table, column_name, is_number, read_table
from lamtools.recordings.sources import unescaped

INDEX = re.compile(r"|unnamed_0|i|id|idx|index|(frame|row|sample|step|time_?step)s?_?(id|idx|index|no|nr|num|number)?")
END_FLAG = r"(is_|ep_|episode_)?(done|terminal|(termin|trunc)at(ed|ion)|timeout)s?|is_(first|last)|step_type"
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
IMAGE_NAME = re.compile(r".*\.(png|jpe?g|bmp|webp|tiff?|p[pg]m)", re.IGNORECASE)
SUFFIXES = (".npy", ".csv", ".tsv", ".txt")


# --- columns ---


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
    table: Table, times: np.ndarray | None, notes: list[str], skips_frames: bool, clock: Clock | None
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
    if len(steps) and np.median(steps) == 1:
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


# --- rows ---


@dataclass
class Actions:
    values: np.ndarray  # (rows, A); integers if the file has no other numbers, objects if it has words
    names: list[str] | None = None
    notes: list[str] = field(default_factory=list)  # what was inferred, for the user to check
    titles: list[str] | None = None  # the names as the source writes them
    left_out: set[str] = field(default_factory=set)  # the names of a table's other columns
    lines: np.ndarray | None = None  # of a table: the line of each row
    frames: np.ndarray | None = None  # those that have a row, if not all do; `values` repeats rows for the others
    log: Log | None = None  # when its rows apply, if they are matched to the frames by time
    logged: np.ndarray | None = None  # bool (frames - 1,): the transitions that have an action, unless all do
    is_whole: bool = False  # of a table: whether its numbers are written as integers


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


def check_width(path: Path, width: int) -> None:
    if width > MAX_COLUMNS:
        raise ChoiceError(f"{path} has {width:,} action columns, more than the limit of {MAX_COLUMNS:,}; {CHOOSE}")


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
    check_width(path, len(titles))
    return Actions(values, titles=titles)


def load_actions(
    path: Path,
    recording: Recording,
    args: Settings,
    headerless_siblings: bool = False,
    exported: Exported | None = None,
) -> Actions:
    """The actions of a recording, matched to its frames by position, by time, or by the names of their images.

    headerless_siblings: whether other tables of the same import start with data.
    exported: the table's entry in the index of an export.
    """
    frames = len(recording.times)
    times = recording.times if recording.has_clock else None
    columns = args.action_columns or ()
    shift = args.action_shift or 0
    if path.suffix.lower() == ".npy":
        actions = from_array(path, columns)
        check_row_count(path, len(actions.values), frames, args, "save them as a table with a column of times")
        return by_position(path, actions, frames, shift)

    header = None if args.action_header is None else args.action_header == "yes"
    table = read_table(path, NOT_ACTIONS, words=True, header=header)
    notes: list[str] = []
    if header is None:
        header = has_numbered_header(table, frames, headerless_siblings, notes)
    if header and table.names is None and len(table) > 1:
        table = table[1:]
    if recording.images and args.time_column != "none":
        table = in_image_order(table, recording.images, notes)
    numbers = frames_of_rows(table, frames)
    if exported and (table.names or [])[:2] == ["frame", "time"]:
        if shift or args.time_column or args.log_start is not None or args.log_gaps == "rest":
            notes.append("exported rows belong to their frames already, and are not shifted or matched by time")
        chosen = select(path, columns, table.names, table.width) if columns else [*range(2, table.width)]
        if numbers is None and len(table) > frames:
            raise UserError(f"{path} has {len(table)} rows of actions for {frames} frames; export them again")
        actions = by_frame(path, from_table(table, chosen, notes), frames, numbers)
        return replace(actions, logged=exported.covers(frames))

    clock = find_clock(table, args.time_column, is_optional=bool(columns))
    skips_frames = numbers is not None and (np.diff(numbers) > 1).any() and not args.time_column
    log = None
    if clock and times is not None and len(times) > 1 and not skips_frames:
        log = place_rows(table, clock, times, args, notes)
    if columns:
        chosen = select(path, columns, table.names, table.width)
    else:
        chosen = action_columns(table, times, notes, numbers is not None or log is not None, clock)
        if log:
            refuse_key_events(table, chosen)
    if log and times is not None:
        return by_time(table, chosen, notes, log, times - times[0], shift)
    if numbers is not None:
        if shift:
            raise UserError(f"{path} names the frame of each row, so it takes no --action-shift")
        return by_frame(path, from_table(table, chosen, notes), frames, numbers)
    remedy = "--source-fps lets them be matched by time" if clock else "--time-column matches them by time"
    check_row_count(path, len(table), frames, args, remedy)
    if len(table.gaps) == 1 and len(table) + 1 == frames:
        raise UserError(f"{path}, line {table.gaps[0]}: this empty row may be a missing action; fill or delete it")
    return by_position(path, from_table(table, chosen, notes), frames, shift)


def in_image_order(table: Table, images: Sequence[str], notes: list[str]) -> Table:
    """The rows in the order of the frames, if a column names each row's image. Only the last image may lack a row."""
    column = next((column for column, cell in enumerate(table.cells[0]) if IMAGE_NAME.fullmatch(cell)), None)
    if column is None:
        return table
    frame_of = {PureWindowsPath(name).stem: frame for frame, name in enumerate(images)}
    frames = np.array([frame_of.get(PureWindowsPath(cell).stem, -1) for cell in table.column(column)])
    if (frames < 0).all():  # those of another camera
        return table
    for row in np.flatnonzero(frames < 0)[:1]:
        raise table.error(row, f"the recording has no image {table.cells[row, column]}; {BY_POSITION}")
    missing = np.setdiff1d(np.arange(len(images) - 1), frames)
    if len(missing) and len(images) - len(table) in (0, 1):  # any other number of rows is matched by its clock
        raise UserError(f"{table.path} has no row for the image {images[missing[0]]}; {BY_POSITION}")
    notes.append(f"rows are ordered by the images that they name; {BY_POSITION}")
    return table[np.argsort(frames, kind="stable")]


def fits_frames(rows: int, frames: int, shift: int) -> bool:
    """Whether there is a row for each frame, or for all but the last; before the shift or after it."""
    return frames - rows in (0, 1) or frames - (rows - max(shift, 0)) in (0, 1)


def check_row_count(path: Path, rows: int, frames: int, args: Settings, remedy: str) -> None:
    """For rows that are matched to frames by position."""
    if args.log_start is not None or args.time_column not in (None, "none"):
        raise UserError(f"{path}: --log-start and --time-column need the times of its rows and of the frames; {remedy}")
    if not fits_frames(rows, frames, args.action_shift or 0):
        expected = f"expected {frames} or {frames - 1}"
        raise UserError(f"{path} has {rows} rows of actions for {frames} frames; {expected}, or else {remedy}")


def from_table(table: Table, chosen: list[int], notes: list[str]) -> Actions:
    """Its values are float64, or objects if some columns hold words. Among words, an empty cell is one too."""
    words = np.array([table.holds_words(column) for column in chosen])
    values = np.empty((len(table), len(chosen)), object if words.any() else np.float64)
    values[:, ~words] = table.numbers(np.array(chosen)[~words].tolist())
    for place in np.flatnonzero(words):
        values[:, place] = [*map(unescaped, table.column(chosen[place]))]
    names = [table.names[column] for column in chosen] if table.names else None
    titles = [unescaped(table.titles[column]) for column in chosen] if table.titles else None
    left_out = {*(table.names or ())} - {*(names or ())}
    return Actions(values, names, notes, titles, left_out, table.lines, is_whole=table.has_only_integers(chosen))


def used_rows(path: Path, actions: Actions, first: int, count: int) -> np.ndarray:
    """`count` rows from `first` on, which must be complete, and the row after them if that is complete too."""
    values = actions.values[first : first + count + 1]
    is_missing = ~is_finite(values[:count])
    if actions.lines is None and not is_missing.all():  # an array's wholly empty columns are left out later
        is_missing &= ~is_missing.all(axis=0)
    for row, column in np.argwhere(is_missing)[:1]:
        place = f"row {first + row}" if actions.lines is None else f"line {actions.lines[first + row]}"
        name = actions.titles[column] if actions.titles else column
        raise UserError(f"{path}, {place}: an action is missing or not finite, in column {name}; {CHOOSE}")
    if actions.lines is not None and not is_finite(values).all():
        values = values[:count]
    return values.astype(np.int64) if actions.is_whole and (abs(values) < 2**63).all() else values


def by_position(path: Path, actions: Actions, frames: int, shift: int) -> Actions:
    """Row t + shift becomes row t, if the rows fit the frames at all. Transitions without a row get the nearest."""
    rows = len(actions.values)
    if not actions.values.size or not fits_frames(rows, frames, shift):
        return actions
    first = min(max(shift, 0), rows - 1)
    wanted = np.arange(frames - 1) + shift
    actions.values = used_rows(path, actions, first, max(frames - 1 + min(shift, 0), 1))
    if not (logged := (wanted >= 0) & (wanted < rows)).all():
        actions.values, actions.logged = actions.values.take(wanted - first, axis=0, mode="clip"), logged
    return actions


def by_frame(path: Path, actions: Actions, frames: int, numbers: np.ndarray | None) -> Actions:
    """For a table that has rows only for the frames `numbers`; None stands for all."""
    actions.values = used_rows(path, actions, 0, frames - 1)
    if numbers is not None:
        latest = np.searchsorted(numbers, np.arange(frames - 1), "right") - 1
        actions.values = actions.values[latest.clip(min=0)]
        actions.frames = numbers
    return actions


def by_time(table: Table, chosen: list[int], notes: list[str], log: Log, elapsed: np.ndarray, shift: int) -> Actions:
    """The rows that apply while the frames were taken. Row r + shift applies at the time of row r."""
    first = max(int(np.searchsorted(log.end, 0, "right")), -shift)
    stop = min(int(np.searchsorted(log.start, elapsed[-1] - 1e-6)), len(table) - shift)
    if first >= stop:
        raise UserError(f"{table.path} has too few rows for --action-shift {shift}")
    actions = from_table(table[first + shift : stop + shift], chosen, notes)
    actions.values = used_rows(table.path, actions, 0, stop - first)
    actions.log = log[first:stop]
    actions.logged = actions.log.covers(elapsed)
    return actions


def frames_of_rows(table: Table, frames: int) -> np.ndarray | None:
    """The frame of each row, if a table begins with the columns frame and time, as exports do, and skips frames."""
    if (table.names or [])[:2] != ["frame", "time"] or len(table) >= frames - 1:
        return None
    numbers = table.numbers([0])[:, 0]
    is_right = (numbers % 1 == 0) & (np.diff(numbers, prepend=-1) > 0) & (numbers < frames)
    if not is_right.all():
        raise table.error(int(is_right.argmin()), f"column frame must rise in whole numbers from 0 to {frames - 1}")
    return numbers.astype(np.int64)


def from_array(path: Path, columns: Sequence[str]) -> Actions:
    with naming(path):
        array = np.load(path)
        if array.ndim > 2 and len(array) == 1:  # a batch of one
            array = array[0]
        values = as_matrix(array)
    values = values[:, select(path, columns, None, values.shape[1])] if columns else values
    check_width(path, values.shape[1])
    return Actions(values)


def starts_with_data(path: Path) -> bool:
    """Whether a file is a table that certainly has no header."""
    if path.suffix.lower() == ".npy":
        return False
    table = read_table(path, NOT_ACTIONS, words=True)
    return table.names is None and not table.starts_with_column_numbers()


def has_numbered_header(table: Table, frames: int, headerless_siblings: bool, notes: list[str]) -> bool:
    """Whether the table starts with pandas' header 0,1,... and not with an action that looks like it."""
    rows = len(table)
    if not table.starts_with_column_numbers() or rows + 1 == frames:
        return False
    if rows - 1 == frames:
        return True
    # The number of rows allows both. pandas writes a decimal mark in every cell of a column of floats.
    has_floats = any(all(re.search(r"[.,]|\de", cell) for cell in column if cell) for column in table.cells[1:1000].T)
    first = table.separator.join(table.cells[0])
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
