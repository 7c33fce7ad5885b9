"""The clock of an action table, and where its rows lie among a recording's frames."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import pandas as pd

from common.cli import UserError
from lamtools.importers.recordings import Log, Settings
from lamtools.importers.tables import NUMBER, Table, column_name

UNITS = {"s": 1.0, "ms": 1e-3, "us": 1e-6, "ns": 1e-9}
UNIT_WORDS = {
    "ms": r"ms|msecs?|milli(s|secs?|seconds)",
    "us": r"[uµμ]s|usecs?|micro(s|secs?|seconds)",
    "ns": r"ns|nsecs?|nano(s|secs?|seconds)",
    "s": r"s|secs?|seconds",
}
# With the fields of a ROS stamp, such as header.stamp.nanosec.
TIME = re.compile(
    rf"(t|ts|tv|(\w+_)?(time|timestamps?|stamp|time_from_start)|elapsed)(_({'|'.join(UNIT_WORDS.values())}))?"
    r"|ms|millis|micros|(milli|micro|nano|[mun])?(secs?|seconds)"
)
TIME_OF_DAY = re.compile(r"(\d\d?:\d\d(?::\d\d)?(?:[.,]\d+|:\d{3,})?\s*(?:[ap]m)?\s*(?:utc|gmt)?(?:[-+]\d\d:?\d*)?)")
AMOUNT = re.compile(rf"(?P<number>{NUMBER.pattern})\s*(?P<unit>{'|'.join(UNIT_WORDS.values())})?")  # as in 20 ms
UNIX_TIME = 1e9  # no action is that large
MIN_STALL = 0.25  # seconds
RESTS = "If a log has rows only while something moves, as that of a mouse, --log-gaps rest keeps its pauses"
BY_POSITION = "--time-column none matches rows to frames by position"


@dataclass(frozen=True)
class Clock:
    name: str
    columns: tuple[int, ...]
    values: np.ndarray  # float64 (rows,)
    unit: str | None  # None if neither its name nor its form tells


# --- reading the clock ---


def seconds_of_day(cells: list[str]) -> np.ndarray:
    """The times in cells such as 2024-05-01T10:00:00.25+02:00, counting on past midnight; NaN where there is none.

    The date is not read, so it may be spelled in any way, and 01/02 is not ambiguous.
    """
    texts = pd.Series(cells, dtype=object).str.lower()
    texts = texts.str.replace(r"(?<=\d{8})t(\d\d)(\d\d)(\d\d)", r" \1:\2:\3", regex=True)
    texts = texts.str.extract(TIME_OF_DAY)[0].fillna("?").str.replace(r"utc|gmt", "", regex=True)
    texts = texts.str.replace(r",|:(?=\d{3})", ".", regex=True)
    lacks_hours = texts.str.match(r"\d+:\d\d\.")  # as spreadsheets show minutes and seconds
    texts = "1970-01-01 " + texts.mask(lacks_hours, "00:" + texts)
    moments = pd.to_datetime(texts, format="mixed", errors="coerce", utc=True)
    seconds = ((moments - pd.Timestamp(0, tz="UTC")) / pd.Timedelta(seconds=1)).to_numpy(np.float64, copy=True)
    is_time = np.isfinite(seconds)
    seconds[is_time] = np.unwrap(seconds[is_time] % 86400, period=3600 if lacks_hours.any() else 86400)
    return seconds


def read_clock(table: Table, column: int) -> Clock:
    """A column as a clock, with NaN in cells that hold no time."""
    title = table.titles[column] if table.titles else str(column)
    cells = table.column(column)
    first = next(filter(None, map(AMOUNT.fullmatch, cells)), None)
    if not first:
        return Clock(title, (column,), seconds_of_day(cells), "s")
    amounts = map(AMOUNT.fullmatch, cells)
    values = np.array([float(amount["number"].replace(",", ".")) if amount else np.nan for amount in amounts])
    words = re.findall(r"[^\W\d_]+", first["unit"] or title.lower())
    units = (unit for unit, pattern in UNIT_WORDS.items() if words and re.fullmatch(pattern, words[-1]))
    return Clock(title, (column,), values, next(units, None))


def with_fraction(table: Table, clock: Clock) -> Clock:
    """Whole seconds, together with the nanoseconds or microseconds that ROS and C keep in a field of their own."""
    names = table.names or []
    if names and (whole := re.fullmatch(r"(\w+_)?secs?", names[clock.columns[0]])):
        for column, name in enumerate(names):
            if re.fullmatch(rf"{whole[1] or ''}(nano|n|u)secs?", name):
                part = read_clock(table, column)
                values = clock.values + part.values * UNITS[part.unit or "ns"]
                return Clock(clock.name, (*clock.columns, column), values, "s")
    return clock


def candidates(table: Table) -> Iterator[Clock]:
    """The columns that are times by their name or form. A ROS header's comes before the time of arrival."""
    names = table.names or [""] * table.width
    first = table.cells[0]
    for column in sorted(range(table.width), key=lambda column: "header" not in names[column]):
        cell = first[column]
        is_unix = column < 2 and not names[column].strip("0123456789") and re.match(r"\d{10}", cell)
        if TIME.fullmatch(names[column]) or is_unix or (len(cell) < 40 and TIME_OF_DAY.search(cell)):
            clock = with_fraction(table, read_clock(table, column))
            steps = np.diff(clock.values[np.isfinite(clock.values)])
            counts_rows = (steps == 1).all() and not clock.unit and clock.values[0] < UNIX_TIME
            if steps.any() and not counts_rows:
                yield clock


def named_clock(table: Table, wanted: str) -> Clock:
    """The one that --time-column names, as in stamp, 0 or stamp:ms."""
    name, _, unit = wanted.rpartition(":") if wanted.rpartition(":")[2] in UNITS else (wanted, "", "")
    names = table.names or []
    if name.isdecimal() and int(name) < table.width:
        column = int(name)
    elif column_name(name) in names:
        column = names.index(column_name(name))
    else:
        known = ", ".join(names) or f"0 to {table.width - 1}"
        raise UserError(f"--time-column {wanted}: {table.path} has no such column, only {known}")
    clock = with_fraction(table, read_clock(table, column))
    return Clock(clock.name, clock.columns, clock.values, unit or clock.unit)


def find_clock(table: Table, wanted: str | None, is_optional: bool = False) -> Clock | None:
    """The table's clock, if it has one. is_optional: whether times that are out of order may be ignored."""
    if wanted == "none":
        return None
    faulty = None
    for clock in [named_clock(table, wanted)] if wanted else candidates(table):
        faults = np.flatnonzero(~(np.diff(clock.values, prepend=-np.inf) >= 0))
        if not len(faults):
            return clock
        cause = f"the time in column {clock.name} is missing or out of order; {BY_POSITION}"
        faulty = faulty or table.error(faults[0], cause)
    if faulty and (wanted or not is_optional):
        raise faulty
    return None


# --- placing the rows ---


def infer_unit(values: np.ndarray, duration: float) -> str:
    """The unit in which a log is about as long as its recording, and has at least a row per second."""
    span = max(np.ptp(values), 1e-9)
    possible = [unit for unit, seconds in UNITS.items() if span * seconds < 1.01 * len(values)] or ["ns"]
    return min(possible, key=lambda unit: abs(np.log(span * UNITS[unit] / duration)))


def as_log(seconds: np.ndarray) -> Log:
    """Each row holds until the next. In a steady log a long pause is a stall; in one of events, nothing happened."""
    gaps = np.diff(seconds)
    step = float(np.median(gaps[gaps > 0]))
    is_steady = np.mean(gaps[gaps > 0] < 3 * step) > 0.9 or len(gaps) < 10
    stalls = gaps > (max(3 * step, MIN_STALL) if is_steady else np.inf)
    end = np.where(stalls, seconds[:-1] + step, seconds[1:])
    return Log(seconds, np.append(end, seconds[-1] + step), step)


def keeps_pace(log: Log, elapsed: np.ndarray) -> bool:
    """Whether row t was taken with frame t, up to jitter, rounding and a drift of 2% between the two clocks."""
    frames = elapsed[: len(log.start)]
    period = np.median(np.diff(elapsed))
    rounding = log.step if (np.diff(log.start) == 0).any() else 0
    pace = np.clip((log.start[-1] - log.start[0]) / max(frames[-1], period), 0.98, 1.02)
    return bool(abs(log.start - pace * frames).max() < 1.5 * period + rounding)


def place_rows(table: Table, clock: Clock, times: np.ndarray, args: Settings, notes: list[str]) -> Log | None:
    """Where the rows lie among frames at these `times`. None if there is a row for each frame, and the clock agrees."""
    elapsed = times - times[0]
    duration = elapsed[-1]
    if not np.ptp(clock.values):
        raise UserError(f"{table.path}: the time in column {clock.name} stands still; {BY_POSITION}")
    unit = clock.unit or infer_unit(clock.values, duration)
    first = clock.values[0] * UNITS[unit]
    if args.log_start is not None:
        origin = f"the first row is {args.log_start:g} s after the first frame"
        first = args.log_start
    elif abs(first) < duration / 2:
        origin = "its 0 is taken as the first frame (--log-start overrules this)"
    else:
        origin = "the first row is taken as simultaneous with the first frame (--log-start overrules this)"
        first = 0.0
    log = as_log(first + (clock.values - clock.values[0]) * UNITS[unit])
    if args.log_gaps == "rest":
        log = Log(log.start, np.append(log.start[1:], max(log.end[-1], duration)), log.step)

    rows = len(log.start)
    spans = (
        f"by column {clock.name} in {unit}, its {rows} rows run from {log.start[0]:.2f} to {log.end[-1]:.2f} s, "
        f"and the {len(times)} frames from 0 to {duration:.2f} s"
    )
    if len(times) - rows in (0, 1) and not args.time_column and args.log_start is None:
        if keeps_pace(log, elapsed):
            return None
        # Either clock may be the true one: a recorder that lags still writes its video at the nominal rate.
        raise UserError(
            f"{table.path} has a row for each frame, but at other times: {spans}. "
            f"--time-column '{clock.name}' matches them by time; {BY_POSITION}"
        )
    if log.step > np.median(np.diff(elapsed)) and np.mean(np.diff(log.start) == 0) > 0.5:
        raise UserError(
            f"{table.path}: column {clock.name} counts in steps of {log.step:g} s, too coarse for the frames"
        )
    covered = log.covers(elapsed)
    is_unlike = covered.mean() < 0.5 or log.end[-1] - log.start[0] > 2 * duration + 1
    if not covered.any() or (is_unlike and args.log_start is None):
        raise UserError(
            f"{table.path} does not seem to belong to its recording: {spans}. If it does, --log-start gives the "
            f"first row's time in the recording, and --time-column '{clock.name}:ms' another unit. {RESTS}"
        )
    notes.append(f"rows are matched to frames by column {clock.name}, in {unit}; {origin}")
    if args.log_start is None and log.end[-1] > duration + 1:
        notes.append("warning: the log outlasts its recording by over a second; if it began earlier, add --log-start")
    return log
