"""Finds the recordings in a folder tree, tells cameras apart, and lists the files that are left out."""

from __future__ import annotations

import fnmatch
import functools
import itertools
import os
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from common import media
from common.cli import UserError
from common.installation import python_command
from lamtools.importers.left_out import some_of
from lamtools.importers.stores import find_stores, is_dataset, refuse_unsupported, store_format, walk

MAX_CAMERAS = 8
MEASURED = 8  # recordings whose lengths are compared
TOKEN = re.compile(r"[^\W\d_]+|\d+")
# A grid of paths cannot tell day1/take0 from take1/cam0 if all clips are equally long. Only such a name can.
NUMBERED_RECORDING = re.compile(
    r"(?<![a-z])(take|ep|episode|demo|trial|run|rollout|traj|trajectory|clip|seq|day|session|part)[-_ ]?\d+$", re.I
)
CAMERA_WORD = r"(?<![a-z])(?:cam|camera|colou?r|rgb|depth|view|wrist|left|right|front|top|side|mask|seg)s?"
NUMBER = re.compile(r"\d+(?:\.\d+)?")


@dataclass
class Clip:
    path: Path  # a video, or a folder of images
    images: list[str]  # their names, in order; empty for a video

    def files(self) -> set[str]:
        """Their absolute paths."""
        return {os.path.abspath(self.path / name) for name in self.images or [""]}


def matches(name: str, camera: str) -> bool:
    """--camera is a part of the path, and may hold wildcards. cam1 does not match cam10."""
    return fnmatch.fnmatchcase(f"{name}/", f"*{camera}[!0-9]*" if camera[-1].isdigit() else f"*{camera}*")


def grouped(names: list[str], keys: Iterable[str]) -> dict[str, list[str]]:
    groups = defaultdict(list)
    for name, key in zip(names, keys):
        groups[key].append(name)
    return groups


def by_camera_number(names: list[str]) -> dict[str, list[str]]:
    """Splits names that differ only in their numbers, if one of these counts cameras: 000012_color_1.jpg."""
    texts = NUMBER.split(names[0])
    fields = list(zip(*(NUMBER.findall(name) for name in names)))
    counts = {place: len(set(field)) for place, field in enumerate(fields)}
    for place in sorted(counts, key=counts.__getitem__):
        if not 2 <= counts[place] <= min(MAX_CAMERAS, len(names) // 2) or texts[place] == ".":
            continue
        is_named = re.search(rf"{CAMERA_WORD}[-_ ]?$", texts[place], re.IGNORECASE)
        moments = len(set(zip(*fields[:place], *fields[place + 1 :])))
        is_digit = all(len(value) == 1 for value in fields[place])
        alternates = sum(a != b for a, b in itertools.pairwise(fields[place])) > len(names) / 2
        if is_named or (is_digit and alternates and counts[place] <= moments < 0.75 * len(names)):
            before = "*".join(texts[: place + 1])
            after = "*".join(texts[place + 1 :])
            return grouped(names, (before + value + after for value in fields[place]))
    return {"*": names}


def image_series(names: list[str]) -> dict[str, list[str]]:
    """The series among the ordered images of a folder, by a pattern of their names. Stray images are in none."""
    stems = [os.path.splitext(name)[0] for name in names]
    keys = stems if len(set(stems)) == len(stems) else names  # 0.jpg and 0.png are color and depth
    patterns = [NUMBER.sub("*", key) for key in keys]
    series = {pattern: group for pattern, group in grouped(names, patterns).items() if len(group) > 1}
    if sum(map(len, series.values())) <= len(names) / 2:  # unnumbered names, or names with a hash
        return {"*": names}
    if len(set(patterns)) > 1:
        # A frame number followed by a label, as in 0007_jump.png, is one series, unless the labels take turns.
        shared = itertools.takewhile(lambda pair: pair[0] == pair[1], zip(min(stems), max(stems)))
        prefix = "".join(letter for letter, _ in shared).rstrip("0123456789.")
        numbers = {match[0] for stem in stems if (match := NUMBER.match(stem[len(prefix) :]))}
        turns = sum(a != b for a, b in itertools.pairwise(patterns))
        if len(numbers) == len(names) and turns < 0.8 * len(names):
            return {"*": names}
    return series if len(series) > 1 else by_camera_number(*series.values())


def one_series(folder: Path, names: list[str], camera: str | None) -> list[str]:
    if not names or camera == "*":
        return names
    series = image_series(names)
    if len(series) > 1:
        patterns = ", ".join(f"'{pattern}'" for pattern in [*series][:MAX_CAMERAS])
        raise UserError(f"{folder} holds several image series: {patterns}; select one with --camera, or all with '*'")
    return next(iter(series.values()))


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


def check_one_camera(root: Path, clips: list[Clip]) -> None:
    """Refuses take0/color next to take0/depth by their names, where too few recordings show a structure."""
    variants = defaultdict(list)
    for clip in clips:
        parts = clip.path.relative_to(root).parts
        for level, part in enumerate(parts if len(parts) > 1 else ()):
            variants[parts[:level], parts[level + 1 :]].append(part)
    for (parents, _), names in variants.items():
        words = {tuple(re.findall(rf"{CAMERA_WORD}(?![a-z])(?:[-_]?\d(?!\d))?", name.lower())) for name in names}
        if len(words) > 1:
            raise UserError(
                f"{root.joinpath(*parents)} seems to hold several cameras: {', '.join(names[:MAX_CAMERAS])}; "
                "select one with --camera, or all with '*'"
            )


def of_one_camera(root: Path, everything: list[Clip], clips: list[Clip], camera: str | None, begun: bool) -> list[Clip]:
    """The `clips` that --camera matched among `everything`. UserError if they show a recording more than once."""

    def stem(clip: Clip) -> str:
        return (clip.path if clip.images else clip.path.with_suffix("")).relative_to(root).as_posix()

    by_stem = {stem(clip): clip for clip in everything}

    @functools.cache
    def length_of(name: str) -> int:
        try:
            return len(by_stem[name].images or media.frame_times(by_stem[name].path))
        except UserError:  # reported if it is imported
            return 1

    def describe(group: dict[str, str]) -> tuple[Path, str]:
        paths = [by_stem[name].path for name in group.values()]
        folder = Path(os.path.commonpath(paths))
        return folder, ", ".join(str(path.relative_to(folder)) for path in paths)

    rigs = find_cameras(find_siblings([*by_stem]), length_of)
    for rig in rigs:
        if camera in rig.groups[0]:  # 0 means 1/0.mp4, not 0/1.mp4
            others = {name for group in rig.groups for each, name in group.items() if each != camera}
            clips = [clip for clip in clips if stem(clip) not in others]
            break
    chosen = dict.fromkeys(map(stem, clips))
    if rigs and all(any(len(chosen.keys() & group.values()) > 1 for group in rig.groups) for rig in rigs):
        folder, names = describe(rigs[0].groups[0])
        problem = f"{folder} seems to hold several cameras: {names}"
        if not begun:
            example = next(iter(rigs[0].groups[0]))
            raise UserError(
                f"{problem}; select one with --camera, as in --camera {example}. "
                "If they are separate recordings whose lengths happen to match, add --camera '*'"
            )
        print(f"warning: {problem}; the import that was begun takes each as a recording")
        return clips

    remaining = find_siblings([*chosen])
    if camera or not remaining:
        check_one_camera(root, clips)
    for siblings in sorted(remaining, key=lambda siblings: siblings.is_numbered_recording)[:1]:
        folder, names = describe(siblings.groups[0])
        print(f"{folder}: {names} and their like are taken as separate recordings; --camera would select one")
    return clips


def refuse_other_sources(root: Path) -> None:
    """Says how to import a folder that holds no clips, but data of another kind."""
    refuse_unsupported(root)
    if root.is_dir() or store_format(root):
        for store in find_stores(root)[:1]:
            source = root.parent if root.name in ("train", "test") else root
            command = python_command("import_data.py", "arrays", str(source), "--name", "NAME")
            raise UserError(f"{root} holds no videos, but {store_format(store)} arrays; import them with `{command}`")


def find_clips(root: Path, camera: str | None, excluded: set[Path], begun: bool = False) -> list[Clip]:
    """The recordings in a folder, in natural order. A folder that has none is searched deeper.

    begun: whether an unfinished import has taken these clips already; it goes on even if they look like cameras.
    """
    if not root.is_dir():
        refuse_other_sources(root)
        raise UserError(f"{root} is no folder")
    clips = search_clips(root, camera, excluded)
    if not clips:
        if not camera or not search_clips(root, "*", excluded):
            refuse_other_sources(root)
        selection = f" that match --camera {camera}" if camera else ""
        raise UserError(f"{root} has no videos and no subfolders of images{selection}; each recording needs its own")
    if camera == "*":
        return clips
    return of_one_camera(root, search_clips(root, "*", excluded) if camera else clips, clips, camera, begun)


def search_clips(root: Path, camera: str | None, excluded: set[Path]) -> list[Clip]:
    def is_selected(path: Path) -> bool:
        return not camera or matches(str(path.relative_to(root)), camera)

    def as_clip(path: Path) -> Clip | None:
        if path.is_dir():
            names = one_series(path, [image.name for image in media.image_files(path) if is_selected(image)], camera)
            return Clip(path, names) if len(names) > 1 else None
        is_video = path.suffix.lower() in media.VIDEOS | media.OTHER_VIDEOS
        return Clip(path, []) if is_video and is_selected(path) else None

    def search(folder: Path, avoided: set[Path]) -> list[Clip]:
        avoided = avoided | {folder.resolve()}  # links may form a loop
        entries = [path for path in sorted(folder.glob("[!.]*")) if path.resolve() not in avoided]
        entries = sorted((path for path in entries if not is_dataset(path)), key=media.natural_order)
        clips = [clip for path in entries if (clip := as_clip(path))]
        return clips or [clip for path in entries if path.is_dir() for clip in search(path, avoided)]

    with media.naming(root):
        return search(root, excluded)


def report_unused(roots: Iterable[Path], used: set[str]) -> None:
    """Prints the visible files whose absolute paths are not in `used`: a line for each suffix."""
    unused = set()
    for root in roots:
        for folder, subfolders, names in walk(Path(os.path.abspath(root))):
            visible = [folder / name for name in subfolders if name[0] != "."]
            subfolders[:] = [path.name for path in visible if not is_dataset(path) and str(path) not in used]
            unused |= {str(folder / name) for name in names if name[0] != "."} - used
    paths = sorted(unused)
    for group in grouped(paths, (os.path.splitext(path)[1] for path in paths)).values():
        print(f"left out: {some_of(group)}")
