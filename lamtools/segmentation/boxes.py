"""Box files: where the agent is in the first frame of each episode, as JSON or as a table."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import numpy as np

from common.cli import UserError, parse_json
from lamtools.importers.tables import Table, read_table, read_text

CORNER_NAMES = (
    ("x0", "y0", "x1", "y1"),
    ("x1", "y1", "x2", "y2"),
    ("xmin", "ymin", "xmax", "ymax"),
    ("left", "top", "right", "bottom"),
)
EXTENT_NAMES = (("x", "y", "w", "h"), ("x", "y", "width", "height"), ("left", "top", "width", "height"))
KNOWN = re.compile("|".join(["split", "episode", *(name for names in CORNER_NAMES + EXTENT_NAMES for name in names)]))


def read_boxes(path: Path, episodes: dict[str, int], size: int) -> dict[str, list[np.ndarray]]:
    """For each split and episode its boxes, float64 (K, 4): x0 y0 x1 y1 in frames of `size` pixels.

    episodes: the number of episodes in each split.
    """
    text = read_text(path)
    if path.suffix.lower() == ".json" or text.lstrip().startswith("{"):
        boxes = from_json(path, text, episodes, size)
    else:
        boxes = from_table(read_table(path, KNOWN), episodes, size)
    if all(box.max() <= 1 for split in boxes.values() for box in split):
        raise UserError(f"{path}: all coordinates are between 0 and 1; give them in pixels, from 0 to {size}")
    return boxes


def check_box(box: np.ndarray, size: int, place: str) -> None:
    x0, y0, x1, y1 = box
    if not (0 <= x0 < x1 <= size and 0 <= y0 < y1 <= size):
        raise UserError(f"{place}: {x0:g} {y0:g} {x1:g} {y1:g} is no box X0 Y0 X1 Y1 in frames of {size} pixels")


def from_json(path: Path, text: str, episodes: dict[str, int], size: int) -> dict[str, list[np.ndarray]]:
    def without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        keys = [key for key, _ in pairs]
        if repeated := [split for split in episodes if keys.count(split) > 1]:
            raise UserError(f'{path} has "{repeated[0]}" twice')
        return dict(pairs)

    given = parse_json(text, path, object_pairs_hook=without_duplicates)
    if not isinstance(given, dict) or not all(isinstance(given.get(split, []), list) for split in episodes):
        raise UserError(f'{path} must have the form {{"train": [[x0, y0, x1, y1], ...], "test": [...]}}')

    boxes = {}
    for split, count in episodes.items():
        entries = given.get(split, [])
        if all(isinstance(entry, int | float) for entry in entries):  # a flat list of coordinates
            entries = [entries[start : start + 4] for start in range(0, len(entries), 4)]
        if len(entries) != count:
            raise UserError(f"{path} has {len(entries)} boxes for the {count} episodes of {split}")
        boxes[split] = [as_boxes(entry, size, f"{path}, {split} episode {n}") for n, entry in enumerate(entries)]
    return boxes


def as_boxes(entry: Any, size: int, place: str) -> np.ndarray:
    """One episode's JSON entry: a box, its two corners, or a list of boxes."""
    try:
        boxes = np.array(entry, np.float64)
    except (TypeError, ValueError, OverflowError):
        boxes = np.empty(0)
    if boxes.shape[-1:] != (4,) and boxes.shape != (2, 2):
        raise UserError(f"{place}: {json.dumps(entry)[:60]} is neither [x0, y0, x1, y1] nor a list of such boxes")
    boxes = boxes.reshape(-1, 4)
    for box in boxes:
        check_box(box, size, place)
    return boxes


def column_names(table: Table) -> list[str]:
    """Without named coordinates, the columns are [split] [episode] x0 y0 x1 y1."""
    if table.names:
        names = [re.sub(r"^episode_(index|id|number)$", "episode", name).replace("_", "") for name in table.names]
        return [*names[:-4], *CORNER_NAMES[0]] if names[-4:] == ["0", "1", "2", "3"] else names
    leading = ["split" if cell.isalpha() else "episode" for cell in table.cells[0, :-4]]
    if table.width < 4 or len(set(leading)) < len(leading):
        raise table.error(0, f"{table.width} columns; expected split, episode, x0, y0, x1, y1")
    return [*leading, *CORNER_NAMES[0]]


def coordinates(table: Table, names: list[str]) -> np.ndarray:
    for wanted in CORNER_NAMES + EXTENT_NAMES:
        if all(names.count(name) == 1 for name in wanted):
            boxes = table.numbers([names.index(name) for name in wanted])
            if wanted in EXTENT_NAMES:
                boxes[:, 2:] += boxes[:, :2]
            return boxes
    raise UserError(f"{table.path} has the columns {', '.join(names)}; it needs x0, y0, x1, y1, once each")


def from_table(table: Table, episodes: dict[str, int], size: int) -> dict[str, list[np.ndarray]]:
    if table.starts_with_column_numbers() and len(table) > 1:
        table = table[1:]
    names = column_names(table)
    numbers = table.numbers([names.index("episode")])[:, 0] if "episode" in names else None
    boxes: dict[str, list[list[np.ndarray]]] = {split: [[] for _ in range(count)] for split, count in episodes.items()}
    # Without a split column, episodes are counted through all splits.
    groups = boxes if "split" in names else {"the dataset": [episode for split in boxes.values() for episode in split]}
    rows_seen = dict.fromkeys(groups, 0)
    for row, box in enumerate(coordinates(table, names)):
        check_box(box, size, f"{table.path}, line {table.lines[row]}")
        group = table.cells[row, names.index("split")].lower() if "split" in names else "the dataset"
        if group not in groups:
            raise table.error(row, f"the split is {group!r}, not {' or '.join(episodes)}")
        number = float(rows_seen[group] if numbers is None else numbers[row])
        if not (number.is_integer() and 0 <= number < len(groups[group])):
            raise table.error(row, f"a box for episode {number:g}, but {group} has 0 to {len(groups[group]) - 1}")
        groups[group][int(number)].append(box)
        rows_seen[group] += 1
    for split, lists in boxes.items():
        if missing := [episode for episode, given in enumerate(lists) if not given]:
            raise UserError(f"{table.path} has no box for episode {missing[0]} of {split}")
    return {split: [np.stack(given) for given in lists] for split, lists in boxes.items()}
