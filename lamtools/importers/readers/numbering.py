"""Whether the listing, tables and videos of a LeRobot dataset number their episodes alike.

After an episode is deleted by hand, some of them are renumbered and others not. Every later episode would then get
another's frames, although only two look broken.
"""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from common import media
from common.cli import UserError


def number_in_name(path: Path) -> int | None:
    """The episode of a file in version 2.1."""
    match = re.fullmatch(r"episode_(\d+)", path.stem)
    return int(match[1]) if match else None


def numbers_in_table(path: Path) -> set[int]:
    """The values of its episode_index; none if it cannot be read, which is reported later."""
    with contextlib.suppress(UserError), media.naming(path), pq.ParquetFile(path) as file:
        column = file.read(["episode_index"])["episode_index"].to_numpy()
        return {*map(int, np.unique(np.concatenate(column) if column.dtype == object else column))}
    return set()


def misnumbered(root: Path, cause: str, first: int) -> UserError:
    return UserError(
        f"{root} does not number its episodes alike: {cause}, so later episodes may get another's frames. "
        f"Give each episode one number in all its files, or import those before it with --episodes :{first}"
    )


def goes_by_names(root: Path, listed: set[int], camera: str | None, chosen: range) -> bool:
    """Whether the tables' names tell their episodes, although their episode_index differs. UserError if nothing does.

    listed: the episodes in meta/. camera: one whose videos should all be there.
    """
    inside = {path: numbers_in_table(path) for path in sorted((root / "data").rglob("[!.]*.parquet"))}
    named = {path: number for path in inside if (number := number_in_name(path)) is not None}
    renamed = [path for path, number in named.items() if inside[path] - {number}]
    parts = {}
    if len(named) == len(inside):
        parts["table"] = {*named.values()}
    elif all(inside.values()):
        parts["table"] = {number for numbers in inside.values() for number in numbers}
    videos = [path for path in (root / "videos").rglob("episode_*") if camera in path.parts]
    if numbers := {number for path in videos if (number := number_in_name(path)) is not None}:
        parts["video"] = numbers

    for part, numbers in parts.items():
        missing = listed - numbers
        surplus = numbers - listed
        # One of the two alone is a lost file, or a recording that was interrupted.
        if (missing and surplus) or (renamed and (missing or surplus)):
            causes = [f"episode {min(missing)} has no {part}"] if missing else []
            causes += [f"meta/ lacks episode {min(surplus)}, which has a {part}"] if surplus else []
            if (first := min({*missing, *surplus, *map(named.__getitem__, renamed)})) < chosen.stop:
                raise misnumbered(root, " and ".join(causes), first)
    if renamed:
        more = f" and {len(renamed) - 1:,} more" if renamed[1:] else ""
        print(f"{renamed[0]}{more}: episode_index is not that of the file's name, by which its video is found")
    return bool(renamed) and len(named) == len(inside)


def check_lengths(root: Path, lengths: dict[int, tuple[int, int]]) -> None:
    """Refuses videos that are as long as their neighbours' tables. lengths: each episode's rows and frames."""
    for step in (1, -1):
        moved = [
            number
            for number, (rows, frames) in lengths.items()
            if frames != rows and number + step in lengths and frames == lengths[number + step][0]
        ]
        if len(moved) > 1 and 2 * len(moved) >= sum(number >= min(moved) for number in lengths):
            first = min(moved)
            raise misnumbered(root, f"the video of episode {first} is as long as episode {first + step}", first)
