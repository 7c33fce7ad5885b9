"""Text tables of numbers, lists of numbers and words, as scripts, loggers and spreadsheets write them.

pandas parses the rows, but must be told the separator and the first row, and keeps no line numbers for error messages.
This module finds those.
"""

from __future__ import annotations

import codecs
import csv
import io
import itertools
import json
import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mode
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from common.cli import UserError, refuse_pointer
from common.media import naming

MAX_COLUMNS = 4096  # of a table, and of the actions of any source
ROW_END = "\x1e"  # a cell that marks where a row ends, since pandas fills short rows with empty cells
SEPARATORS = (",", ";", "\t", "|", " ")  # in order of preference
NUMBER = re.compile(r"[-+]?(\d+(\.\d*|,\d+)?|[.,]\d+)([eE][-+]?\d+)?")
INTEGER = re.compile(r"[-+]?\d+|true|false", re.IGNORECASE)
THOUSANDS = re.compile(r"[-+]?[1-9]\d{0,2}[.,]\d{3}")
UNIT = re.compile(r" *(\([^\d)][^)]*\)|\[[^\d\]][^\]]*\])")
BARE_UNIT = re.compile(r"([mun]?s|sec|seconds|deg|degrees|rad|[mc]?m|nm|hz|px)(_s2?)?")
# A list as Python, NumPy or torch print it, perhaps in quotes. NumPy breaks long ones into lines.
LIST = re.compile(
    r'(?<![^\s,;|])("?)(?:(?:array|tensor)\((\[+[^][]+\]+)[^()]*\)'
    r"|(\[+[^][]+\]+|\([^()]+,(?:\s|-?\d+\.)[^()]+\)))\1"
)
WORD_LIST = re.compile(r"""[\[({]['"\])}]""")  # as of the keys that are held; each combination is a word
NUMPY_SCALAR = re.compile(r"\bnp\.\w+\(([^()]*)\)")
PACKED_LIST = re.compile(r"\[([^\[\]\s]+)&\]")  # see `pack_lists`
MISSING = ("nan", "-nan", "na", "n/a", "#n/a", "none", "null")
WORDS = {"true": 1.0, "false": 0.0, "inf": math.inf, "-inf": -math.inf} | dict.fromkeys(MISSING, math.nan)


def as_windows_text(error: Any) -> tuple[str, int]:
    """Reads bytes that are no UTF-8. A statistical detector would take some UTF-8 tables for a code page too."""
    return error.object[error.start : error.end].decode("cp1252", "replace"), error.end


codecs.register_error("windows", as_windows_text)


class Line(NamedTuple):
    number: int
    text: str


@dataclass
class Table:
    """A table's cells as text. `len` counts its rows, and indexing selects some."""

    path: Path
    separator: str
    cells: np.ndarray  # (rows, width), in NumPy's compact StringDType
    lines: np.ndarray  # int64 (rows,), the number of each row's line in the file
    gaps: list[int]  # line numbers of skipped rows whose cells are all empty
    titles: list[str] | None  # of the columns, as they are written
    names: list[str] | None  # the same after `column_name`

    @property
    def width(self) -> int:
        return self.cells.shape[1]

    def __len__(self) -> int:
        return len(self.cells)

    def __getitem__(self, rows: slice | np.ndarray) -> Table:
        return replace(self, cells=self.cells[rows], lines=self.lines[rows])

    def error(self, row: int, cause: str) -> UserError:
        return UserError(f"{self.path}, line {self.lines[row]}: {cause}")

    def column(self, column: int) -> list[str]:
        return self.cells[:, column].tolist()

    def holds_words(self, column: int) -> bool:
        """Whether a column holds names, as of keys, rather than numbers of which some are damaged."""
        filled = (cell for cell in self.column(column) if cell and cell.lower() not in MISSING)
        balance = 0
        for cell in itertools.islice(filled, 1000):
            if len(cell) > 1 and NUMBER.fullmatch(cell):
                return False
            balance += 1 if (cell[0].isalpha() or WORD_LIST.match(cell)) and not is_number(cell) else -1
        return balance > 0

    def starts_with_column_numbers(self) -> bool:
        """Whether the first row could be the header 0, 1, 2 ... that pandas gives to an array."""
        return self.names is None and counts_columns(self.cells[0].tolist())

    def has_only_integers(self, columns: Sequence[int]) -> bool:
        cells = (cell.lower() for column in columns for cell in self.column(column))
        return all(INTEGER.fullmatch(cell) for cell in cells if cell and cell not in MISSING)

    def numbers(self, columns: Sequence[int]) -> np.ndarray:
        """float64 (rows, columns), NaN in empty cells."""
        values = np.empty((len(self), len(columns)))
        decimal_marks = set()
        doubtful: dict[str, tuple[int, str]] = {}  # by mark, the first cell in which it could separate thousands
        for place, column in enumerate(columns):
            for row, cell in enumerate(self.column(column)):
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
    """The text of a file in Unicode or a Windows code page. Digits are the same in all code pages."""
    refuse_pointer(path)
    with naming(path):
        data = path.read_bytes()
        if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
            raise ValueError("it is a workbook or an archive; save it as CSV")
        return data.decode(json.detect_encoding(data), errors="windows")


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
    return bool(NUMBER.fullmatch(cell) or PACKED_LIST.fullmatch(cell)) or cell.lower() in WORDS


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
    """The separator that leaves the most digits in cells that are numbers; among words, the one in most lines."""

    def digits(separator: str) -> int:
        cells = [cell for line in sample for cell in split(line.text, separator)]
        return sum(character.isalnum() for cell in cells if is_number(cell) for character in cell)

    def sets_text_apart(separator: str) -> bool:
        """Whether spaces lie within its cells, as in 1 May 2024 or 20 ms."""
        texts = ("".join(word for word in line.text.split() if not is_number(word)) for line in sample)
        return all(
            text and separator in (line.text if separator == "\t" else text) for line, text in zip(sample, texts)
        )

    if any(map(digits, SEPARATORS)):
        best = max(SEPARATORS, key=digits)
        others = (each for each in SEPARATORS[:-1] if best == " " and digits(each) and sets_text_apart(each))
        return next(others, best)
    return max(SEPARATORS[:-1], key=lambda separator: sum(separator in line.text for line in sample))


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


def header_candidates(above: list[Line], separator: str, width: int) -> Iterator[list[str]]:
    """The cells of the lines that have the right width, from the last one up."""
    for line in reversed(above):
        # The header of numpy.savetxt is a comment, typed with any separator.
        for each in SEPARATORS if is_comment(line) else (separator,):
            cells = trimmed(split(UNIT.sub("", line.text).lstrip("# "), each))
            with_units = trimmed(split(line.text.lstrip("# "), each))
            if len(cells) == width:
                yield with_units if len(with_units) == width else cells


def find_titles(above: list[Line], separator: str, width: int, known: re.Pattern[str]) -> list[str] | None:
    """The header among captions, comments and units: the last line of the right width with the most known names."""

    def score(titles: list[str]) -> tuple[bool, int]:
        names = [*filter(None, map(column_name, titles))]
        has_units = 2 * sum(bool(BARE_UNIT.fullmatch(name)) for name in names) > len(names)
        return not has_units, sum(bool(known.fullmatch(name)) for name in names)

    return max(header_candidates(above, separator, width), key=score, default=None)


def pack_lists(text: str) -> str:
    """Writes each list of numbers as [1&2&], which no separator splits. Its line breaks become form feeds."""

    def pack(match: re.Match[str]) -> str:
        inside = (match[2] or match[3]).strip("[]()")
        items = [item.strip() for item in inside.split("," if "," in inside else None)]
        if not items or not all(map(is_number, items)):
            return match[0]
        return "\f" * match[0].count("\n") + f"[{'&'.join(items)}&]"

    has_lists = re.search(r"[])]", text[len(text) // 2 :])  # rather than a header such as [0],[1]
    return LIST.sub(pack, NUMPY_SCALAR.sub(r"\1", text)) if has_lists else text


def parse_rows(path: Path, rows: list[Line], separator: str, width: int) -> np.ndarray:
    """The cells, (rows, width), with one for each number of a list. UserError for a row of another width."""
    texts = [PACKED_LIST.sub(lambda match: match[1].replace("&", separator), row.text) for row in rows]
    texts = [(" ".join(text.split()) if separator == " " else text) + separator + ROW_END for text in texts]
    longest = max(texts, key=lambda text: text.count(separator))
    if (count := len(trimmed(split(longest, separator)))) > MAX_COLUMNS:
        raise UserError(f"{path} has {count:,} columns, more than the limit of {MAX_COLUMNS:,}")
    names = range(max(longest.count(separator), width) + 1)
    options = {"dtype": object, "na_filter": False, "skipinitialspace": True, "chunksize": 1 + 10**6 // len(names)}
    parts, lengths = [], []
    with naming(path), pd.read_csv(io.StringIO("\n".join(texts)), sep=separator, names=names, **options) as chunks:
        for chunk in chunks:
            cells = chunk.to_numpy().astype(np.dtypes.StringDType())
            is_end = cells == ROW_END
            cells = np.strings.strip(cells)
            is_filled = ((cells != "") & ~is_end)[:, width:]
            surplus = (is_filled * np.arange(1, is_filled.shape[1] + 1)).max(axis=1)
            lengths.append(np.minimum(is_end.argmax(axis=1), width) + surplus)
            parts.append(cells[:, :width].copy())
        if len(counts := np.concatenate(lengths)) != len(rows):
            raise ValueError("a quoted cell spans several lines")
    for row in np.flatnonzero(counts != width)[:1]:
        raise UserError(f"{path}, line {rows[row].number}: {counts[row]} columns, but the table has {width}")
    return np.concatenate(parts)


def read_lines(path: Path) -> list[Line]:
    text = re.sub(r"\r*\n|\r", "\n", read_text(path).replace("\N{MINUS SIGN}", "-").replace("\f", " "))
    lines = []
    number = 1
    for line in pack_lists(text).split("\n"):
        if not line.startswith("sep="):
            lines.append(Line(number, line.replace("\f", "")))
        number += 1 + line.count("\f")
    return lines


def recurs(line: Line, below: list[Line], separator: str) -> bool:
    """Whether a word of a line comes again in its column, as no column's name does."""
    cells = split(line.text, separator)
    pairs = (pair for other in below for pair in zip(cells, split(other.text, separator)))
    return any(cell == other and cell[:1].isalpha() for cell, other in pairs)


def first_row_of_words(filled: list[Line], separator: str, width: int, header: bool | None) -> int:
    """Where no number marks the first row: a header is a first line whose words do not come again."""
    start = next(place for place, line in enumerate(filled) if len(trimmed(split(line.text, separator))) == width)
    for place, line in enumerate(filled[start:5], start):
        if recurs(line, filled[place + 1 :], separator):
            break
        if place and line.number > filled[place - 1].number + 1:  # what stands above an empty line is a title
            start = place
    if header is None:
        header = not recurs(filled[start], filled[start + 1 :], separator)
    return min(start + header, len(filled) - 1)


def read_table(path: Path, known: re.Pattern[str], words: bool = False, header: bool | None = None) -> Table:
    """Finds the rows and the header of a table. `known` matches column names that the caller understands.

    words: whether it may have no numbers at all.
    header: whether such a table has a header; by default inferred.
    """
    lines = read_lines(path)
    filled = [line for line in lines if not is_empty(line) and not is_comment(line)]
    sample = filled[len(filled) // 2 :][:100]
    sample = sample[: 3 + 100_000 // len(sample[0].text)] if sample else []
    separator = find_separator(sample)
    if separator == "," and is_one_decimal_column(path, filled):
        separator = ";"

    def pattern(line: Line) -> tuple[bool, ...]:
        return tuple(map(is_number, trimmed(split(line.text, separator))))

    def has_numbers(line: Line) -> bool:
        return any(is_number(cell) and cell.lower() not in MISSING for cell in split(line.text, separator))

    def has_known_name(line: Line) -> bool:
        return any(known.fullmatch(column_name(cell)) for cell in split(line.text, separator) if cell)

    def is_data(line: Line, width: int) -> bool:
        below = [each for each in sample if each.number > line.number]
        is_repeated = words and not has_known_name(line) and recurs(line, below, separator)
        return is_repeated or is_damaged_row(split(line.text, separator), width)

    if words and sample and not any(map(has_numbers, sample)):
        width = mode(len(pattern(line)) for line in sample)
        start = first_row_of_words(filled, separator, width, header)
    else:
        patterns = [each for each in map(pattern, sample) if any(each)]
        if not patterns:
            raise UserError(f"{path} has no rows of numbers")
        regular = mode(patterns)
        width = len(regular)
        start = next(place for place, line in enumerate(filled) if pattern(line) == regular)
        while start and is_data(filled[start - 1], width):
            start -= 1
    for line in filled[:start]:  # the last columns may have names, but be mostly empty
        count = len(pattern(line))
        is_header = line == filled[start - 1] or has_known_name(line)
        if is_header and width < count <= len(split(filled[start].text, separator)):
            width = count

    above = [line for line in lines if line.number < filled[start].number and not is_empty(line)]
    titles = find_titles(above, separator, width, known)
    if titles is None and start and filled[start - 1].number + 1 == filled[start].number:
        last = filled[start - 1]
        if (count := len(pattern(last))) > 1 and separator != " ":
            raise UserError(f"{path}, line {last.number}: {count} column names, but the rows have {width} values")
    top = above[-1].number if above else 0
    empty = [line for line in lines if top < line.number < filled[-1].number and is_empty(line)]
    gaps = [line.number for line in empty if line.text and len(split(line.text, separator)) >= width]
    rows = filled[start:]
    lists = map(PACKED_LIST.fullmatch, [*split(rows[0].text, separator), *[""] * width][:width])
    suffixes = [[f"_{n}" for n in range(match[0].count("&"))] if match else [""] for match in lists]
    titles = titles and [title + suffix for title, each in zip(titles, suffixes) for suffix in each]
    cells = parse_rows(path, rows, separator, sum(map(len, suffixes)))
    numbers = np.array([row.number for row in rows])
    return Table(path, separator, cells, numbers, gaps, titles, titles and [*map(column_name, titles)])
