"""Text tables of numbers, as scripts, loggers and spreadsheets write them.

pandas must be told the separator, the decimal mark and the header row, and does not keep line numbers. This module
detects the former and keeps the latter for error messages.
"""

from __future__ import annotations

import codecs
import csv
import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import mode
from typing import NamedTuple

import numpy as np

from common.cli import UserError
from common.media import naming

SEPARATORS = (",", ";", "\t", "|", " ")  # in order of preference
NUMBER = re.compile(r"[-+]?(\d+(\.\d*|,\d+)?|[.,]\d+)([eE][-+]?\d+)?")
INTEGER = re.compile(r"[-+]?\d+|true|false", re.IGNORECASE)
THOUSANDS = re.compile(r"[-+]?[1-9]\d{0,2}[.,]\d{3}")
UNIT = re.compile(r" *(\([^\d)][^)]*\)|\[[^\d\]][^\]]*\])")
MISSING = ("nan", "-nan", "na", "n/a", "#n/a", "none", "null")
WORDS = {"true": 1.0, "false": 0.0, "inf": math.inf, "-inf": -math.inf} | dict.fromkeys(MISSING, math.nan)


class Line(NamedTuple):
    number: int
    text: str


@dataclass
class Table:
    """Rows stay text until they are needed: as lists of cells, a million of them would take a gigabyte."""

    path: Path
    separator: str
    width: int
    names: list[str] | None  # of the columns, see `column_name`
    rows: list[Line]
    gaps: list[int]  # line numbers of skipped rows whose cells are all empty

    def error(self, row: int, cause: str) -> UserError:
        return UserError(f"{self.path}, line {self.rows[row].number}: {cause}")

    def cells(self, row: int) -> list[str]:
        cells = split(self.rows[row].text, self.separator)
        if len(cells) < self.width or any(cells[self.width :]):
            raise self.error(row, f"{len(trimmed(cells))} columns, but the table has {self.width}")
        return cells[: self.width]

    def starts_with_column_numbers(self) -> bool:
        """Whether the first row could be the header 0, 1, 2 ... that pandas gives to an array."""
        return self.names is None and counts_columns(self.cells(0))

    def has_only_integers(self, columns: Sequence[int]) -> bool:
        rows = map(self.cells, range(len(self.rows)))
        cells = (row[column].lower() for row in rows for column in columns)
        return all(INTEGER.fullmatch(cell) for cell in cells if cell and cell not in MISSING)

    def numbers(self, columns: Sequence[int]) -> np.ndarray:
        """float64 (rows, columns), NaN in empty cells."""
        values = np.empty((len(self.rows), len(columns)))
        decimal_marks = set()
        doubtful: dict[str, tuple[int, str]] = {}  # by mark, the first cell in which it could separate thousands
        for row in range(len(self.rows)):
            cells = self.cells(row)
            for place, column in enumerate(columns):
                cell = cells[column]
                if NUMBER.fullmatch(cell):
                    values[row, place] = float(cell.replace(",", "."))
                    if THOUSANDS.fullmatch(cell):
                        doubtful.setdefault(cell[-4], (row, cell))
                    elif "." in cell or "," in cell:
                        decimal_marks.add("." if "." in cell else ",")
                elif not cell or cell.lower() in WORDS:
                    values[row, place] = WORDS.get(cell.lower(), math.nan)
                else:
                    raise self.error(row, f"{cell[:40]!r} is not a number")
        if not decimal_marks and self.separator != ";":
            decimal_marks.add(".")
        for mark, (row, cell) in doubtful.items():
            if mark not in decimal_marks:
                advice = "save the table with commas between columns, decimal points and no thousands separators"
                raise self.error(row, f"the {mark!r} in {cell} may mark decimals or thousands; {advice}")
        return values


def read_text(path: Path) -> str:
    """The text of a file in UTF-8, UTF-16, UTF-32 or a Windows code page."""
    with naming(path):
        data = path.read_bytes()
        if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
            raise ValueError("it is a workbook or an archive; save it as CSV")
        if data.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
            return data.decode("utf-32")
        if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return data.decode("utf-16")
        if 0 in data[:2]:
            return data.decode("utf-16-le" if data[0] else "utf-16-be")
        try:
            return data.decode("utf-8-sig")
        except UnicodeDecodeError:
            return data.decode("cp1252", errors="replace")  # digits are the same in all code pages


def split(text: str, separator: str) -> list[str]:
    if separator == " ":
        text = " ".join(text.split())
    if '"' in text and len(text) < csv.field_size_limit():
        cells = next(csv.reader([text], delimiter=separator, skipinitialspace=True))
    else:
        cells = text.split(separator)
    return [cell.strip() for cell in cells]


def trimmed(cells: list[str]) -> list[str]:
    """Without the empty cells at the end."""
    return cells[: max((place + 1 for place, cell in enumerate(cells) if cell), default=0)]


def is_number(cell: str) -> bool:
    return bool(NUMBER.fullmatch(cell)) or cell.lower() in WORDS


def is_empty(line: Line) -> bool:
    return not re.search(r'[^\s,;|"\x1a]', line.text)


def is_comment(line: Line) -> bool:
    """Spreadsheet errors such as #N/A and #DIV/0! are cells, not comments."""
    return bool(re.match(r"\s*#(?!N/A|[A-Z/0]+[!?]|#+[,;\t])", line.text))


def counts_columns(cells: list[str]) -> bool:
    return bool(cells) and cells == [str(number) for number in range(len(cells))]


def column_name(cell: str) -> str:
    """In lower case, with underscores and without a unit: "Frame Time (s)" becomes frame_time."""
    return re.sub(r"\W+", "_", UNIT.sub("", cell).lower()).strip("_")


def find_separator(sample: list[Line]) -> str:
    """The separator that leaves the most digits in cells that are numbers."""

    def digits(separator: str) -> int:
        cells = [cell for line in sample for cell in split(line.text, separator)]
        return sum(character.isalnum() for cell in cells if is_number(cell) for character in cell)

    return max(SEPARATORS, key=digits)


def is_one_decimal_column(path: Path, lines: list[Line]) -> bool:
    """Whether rows such as 0,25 are one number each, rather than two integers."""
    start = next((place for place, line in enumerate(lines) if NUMBER.fullmatch(line.text.strip())), len(lines))
    if not all(NUMBER.fullmatch(line.text.strip()) for line in lines[start:]):
        return False
    pairs = [line.text.strip().split(",") for line in lines[start:] if "," in line.text]
    if not pairs or not pairs[0][0] or (start and "," in lines[start - 1].text):
        return False
    if any(whole == "-0" or re.match(r"0\d", fraction) for whole, fraction in pairs):
        return True  # nobody writes integers this way
    if start or all(len(whole.lstrip("-")) == 1 < len(fraction) for whole, fraction in pairs):
        raise UserError(
            f"{path}, line {lines[start].number}: {lines[start].text} may be one number or two; "
            "use decimal points, or add a header with two names"
        )
    return False


def is_damaged_row(cells: list[str], width: int) -> bool:
    """Whether a line above the first regular row is data too. Skipping it as a title would shift all other rows."""
    numeric = [cell for cell in cells if is_number(cell) or re.match(r"[-+.]*\d[^ _]*$|#\S+[!?]$", cell)]
    if is_number(cells[0]):
        return True
    return len(trimmed(cells)) == width and bool(numeric) and not counts_columns(numeric)


def find_names(above: list[Line], separator: str, width: int, known: re.Pattern[str]) -> list[str] | None:
    """The header among titles, comments and units: the last line of the right width with the most known names."""
    candidates = []
    for line in reversed(above):
        text = UNIT.sub("", line.text)
        # The header of numpy.savetxt is a comment, typed with any separator.
        for each in SEPARATORS if is_comment(line) else (separator,):
            cells = trimmed(split(text.lstrip("# "), each))
            if len(cells) == width:
                candidates.append([column_name(cell) for cell in cells])
    return max(candidates, key=lambda names: sum(bool(known.fullmatch(name)) for name in names if name), default=None)


def read_table(path: Path, known: re.Pattern[str]) -> Table:
    """Finds the rows and the header of a table. `known` matches column names that the caller understands."""
    texts = re.split(r"\r*\n|\r", read_text(path).replace("\N{MINUS SIGN}", "-"))
    lines = [Line(number, text) for number, text in enumerate(texts, 1) if not text.startswith("sep=")]
    filled = [line for line in lines if not is_empty(line) and not is_comment(line)]
    sample = filled[len(filled) // 2 :][:100]
    separator = find_separator(sample)
    if separator == "," and is_one_decimal_column(path, filled):
        separator = ";"

    def pattern(line: Line) -> tuple[bool, ...]:
        return tuple(map(is_number, trimmed(split(line.text, separator))))

    patterns = [each for each in map(pattern, sample) if any(each)]
    if not patterns:
        raise UserError(f"{path} has no rows of numbers")
    regular = mode(patterns)
    width = len(regular)
    start = next(place for place, line in enumerate(filled) if pattern(line) == regular)
    while start and is_damaged_row(split(filled[start - 1].text, separator), width):
        start -= 1

    above = [line for line in lines if line.number < filled[start].number and not is_empty(line)]
    names = find_names(above, separator, width, known)
    if names is None and start and filled[start - 1].number + 1 == filled[start].number:
        header = filled[start - 1]
        if (count := len(pattern(header))) > 1 and separator != " ":
            raise UserError(f"{path}, line {header.number}: {count} column names, but the rows have {width} values")
    top = above[-1].number if above else 0
    empty = [line for line in lines if top < line.number < filled[-1].number and is_empty(line)]
    gaps = [line.number for line in empty if line.text and len(split(line.text, separator)) >= width]
    return Table(path, separator, width, names, filled[start:], gaps)
