"""Tells cameras from recordings by the structure of their paths: each recording has the same set of siblings."""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import numpy as np

MAX_CAMERAS = 8
MEASURED = 8  # recordings whose lengths are compared
TOKEN = re.compile(r"[^\W\d_]+|\d+")
# A grid of paths cannot tell day1/take0 from take1/cam0 if all clips are equally long. Only such a name can.
NUMBERED_RECORDING = re.compile(
    r"(?<![a-z])(take|ep|episode|demo|trial|run|rollout|traj|trajectory|clip|seq|day|session|part)[-_ ]?\d+$", re.I
)


@dataclass
class Siblings:
    """Groups of paths that differ in one place, and have the same names there."""

    groups: list[dict[str, str]]  # for each would-be recording, its paths by their names in that place
    is_numbered_recording: bool
    position: int  # of that place in the first path


def sibling_groups(stems: list[str]) -> Iterator[tuple[str, str, dict[str, str]]]:
    """Paths that are the same before and after some words or numbers: both texts, and the paths by what is between."""
    tokens = {stem: [match.span() for match in TOKEN.finditer(stem)] for stem in stems}
    longest = max(map(len, tokens.values()), default=0)
    for leading, trailing in itertools.product(range(longest), repeat=2):
        places: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
        for stem, spans in tokens.items():
            if leading + trailing < len(spans):
                start = spans[leading][0]
                end = spans[-1 - trailing][1]
                if "/" not in stem[start:end]:
                    places[stem[:start], stem[end:]][stem[start:end]] = stem
        yield from ((*place, group) for place, group in places.items() if 2 <= len(group) <= MAX_CAMERAS)


def find_siblings(stems: list[str]) -> list[Siblings]:
    """Each way in which at least half of the paths, given without suffixes, form two or more such groups."""
    by_names = defaultdict(list)
    for before, after, group in sibling_groups(stems):
        tokens = [TOKEN.findall(name) for name in group]
        if len({each[0] for each in tokens}) > 1 and len({each[-1] for each in tokens}) > 1:  # the shortest names
            by_names[frozenset(group), before.count("/"), not TOKEN.search(after)].append((before, group))
    found = []
    for members in by_names.values():
        before, group = members[0]
        if len(members) > 1 and 2 * len(members) * len(group) >= len(stems):
            is_numbered_recording = all(NUMBERED_RECORDING.search(before + name) for name in group)
            found.append(Siblings([group for _, group in members], is_numbered_recording, len(before)))
    return found


def find_cameras(candidates: list[Siblings], length_of: Callable[[str], int]) -> list[Siblings]:
    """Those of the candidates that are cameras, the most likely first.

    Cameras film the same time, so their numbers of frames are the same, or in the same ratio in every recording.
    """
    ranked = []
    for siblings in candidates:
        if siblings.is_numbered_recording:
            continue
        names = sorted(siblings.groups[0])
        lengths = np.log([[length_of(group[name]) for name in names] for group in siblings.groups[:MEASURED]])
        ratios = lengths - lengths[:, :1]
        is_equal = np.median(abs(ratios).max(axis=1)) < 0.1
        if is_equal or np.median(abs(np.diff(ratios, axis=0)).max(axis=1)) < 0.1:
            is_numeric = all(name.isdecimal() for name in names)
            ranked.append(((not is_equal, is_numeric, -siblings.position), siblings))
    return [siblings for _, siblings in sorted(ranked, key=lambda pair: pair[0])]
