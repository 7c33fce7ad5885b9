"""The masks and actions that lie in folders of their own: which file belongs to which recording."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from tqdm import tqdm

from common import media
from common.cli import UserError
from lamtools.importers import actions, masks
from lamtools.importers.actions import CHOOSE
from lamtools.importers.exported import INDEX, Exported, read_index, table_stem
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import Recording, Settings
from lamtools.importers.splits import named_splits
from lamtools.importers.stores import is_dataset
from lamtools.recordings.sources import file_stem


def find_companion(folder: Path, clip: Path, root: Path, suffixes: tuple[str, ...]) -> Path | None:
    """The masks or actions of a clip. Those of take0/colors may also be named take0, and of a.mp4 also a.mp4.csv."""
    whole = clip.relative_to(root)
    name = whole if clip.is_dir() else whole.with_suffix("")
    parents = [parent for parent in name.parents[:-1] if not named_splits([parent.name])]
    for candidate in (whole, name, *parents):
        for path in (folder / f"{candidate}{suffix}" for suffix in media.in_both_cases(suffixes)):
            if path != clip and path.exists() and (candidate == name or path.is_file() or media.image_files(path)):
                return path
    return None


def check_distinct(recordings: list[Recording], paths: Sequence[Path]) -> None:
    """Refuses one file for take2.mp4 and take2.mov, unless they hold the same frames. Cameras may share theirs."""
    owners: dict[tuple[str, Path], Recording] = {}
    for recording, path in zip(recordings, paths):
        owner = owners.setdefault((file_stem(recording.name), path), recording)
        if owner.fingerprint != recording.fingerprint:
            suffix = path.suffix if path.is_file() else ""
            raise UserError(
                f"{path} may belong to {owner.clip} or to {recording.clip}; name it {owner.clip.name}{suffix} "
                f"or {recording.clip.name}{suffix}"
            )


def add_masks(
    recordings: list[Recording], folder: Path, root: Path, labels: Sequence[str], camera: str | None
) -> set[str]:
    """Gives each recording its masks in a folder, and returns the absolute paths of their files."""
    readers = []
    for recording in tqdm(recordings, "looking at masks", disable=None):
        if not (path := find_companion(folder, recording.clip, root, masks.SUFFIXES)):
            raise UserError(
                f"{folder / file_stem(recording.name)} or .npy is missing, which belongs to {recording.clip}"
            )
        frames = len(recording.times)
        recording.masks = masks.open_masks(path, frames, labels, camera)
        if recording.masks.files.count != frames:
            raise UserError(f"{recording.clip} has {frames} frames, but {recording.masks.files.count} masks in {path}")
        readers.append(recording.masks)
    check_distinct(recordings, [reader.files.path for reader in readers])
    masks.report(folder, readers)
    return {os.path.abspath(path) for reader in readers for path in reader.files.paths()}


def table_by_name(folder: Path, recording: Recording, root: Path) -> Path | None:
    if recording.clip == root / recording.name and recording.clip != root:
        if path := find_companion(folder, recording.clip, root, actions.SUFFIXES):
            return path
    paths = (folder / f"{table_stem(recording.name)}{suffix}" for suffix in media.in_both_cases(actions.SUFFIXES))
    return next((path for path in paths if path.is_file()), None)


def find_tables(
    recordings: list[Recording], folder: Path, index: dict[Path, Exported], args: Settings
) -> list[Path | None]:
    """The file of each recording's actions: the one that was exported for its frames, or else the one of its name."""
    root = Path(vars(args)["folder"])
    exported = defaultdict(list)
    for table, entry in index.items():
        if entry.fingerprint:
            exported[entry.fingerprint].append(table)
    named = [table_by_name(folder, recording, root) for recording in recordings]
    inner = folder / root.resolve().name  # where an export has the recordings whose names were taken
    if inner.is_dir() and not any(recording.fingerprint in exported for recording in recordings):
        if any(nested := [table_by_name(inner, recording, root) for recording in recordings]):
            if any(named):
                print(f"actions: taken from {inner}, which is named as {root}, and not from {folder}")
            named = nested

    found: list[Path | None] = []
    foreign = []
    for recording, path in zip(recordings, named):
        own = exported.get(recording.fingerprint, [])
        is_exported = path in index and index[path].fingerprint
        if own and (not path or is_exported):
            found.append(path if path in own else own[0])
        elif is_exported:
            foreign.append(f"{path} was exported for another recording than {recording.name}")
            found.append(None)
        else:
            found.append(path)
    if foreign:
        more = f", and so were {len(foreign) - 1:,} more" if foreign[1:] else ""
        problem = f"{foreign[0]}{more}. If they were only encoded again, delete {folder / INDEX} to go by names"
        if not any(found):
            raise UserError(problem)
        print(f"warning: {problem}")
    if not any(found):
        raise UserError(
            f"{folder / table_stem(recordings[0].name)}.npy or .csv is missing, which belongs to {recordings[0].clip}"
        )
    return found


def add_actions(recordings: list[Recording], folder: Path, args: Settings) -> set[str]:
    """Gives the recordings the actions in a folder, and returns the absolute paths of their files.

    A recording without a file is action-free, but at least one must have a file.
    """
    index = read_index(folder)
    found = find_tables(recordings, folder, index, args)
    paths = [path for path in found if path]
    recordings = [recording for recording, path in zip(recordings, found) if path]
    check_distinct(recordings, paths)
    tables = (path for path in folder.rglob("[!.]*") if path.suffix.lower() in actions.SUFFIXES)
    stray = sorted({path for path in tables if not is_dataset(path.parent)} - {*paths, *index})
    if stray and len(paths) < len(found):
        print(f"warning: action files that match no recording: {some_of(stray, 20)}")
    headerless = any(map(actions.starts_with_data, paths))
    notes = defaultdict(list)
    orders: dict[frozenset[str], list[str]] = {}
    taken: dict[str, Path] = {}
    left_out: dict[str, Path] = {}
    for recording, path in zip(recordings, paths):
        read = actions.load_actions(path, recording, args, headerless, index.get(path))
        taken |= dict.fromkeys(read.names or (), path)
        left_out |= dict.fromkeys(read.left_out, path)
        for name in sorted(taken.keys() & left_out.keys() - {""}):
            cause = f"column {name} is empty or a counter, but holds actions in {taken[name]}"
            raise UserError(f"{left_out[name]}: {cause}; {CHOOSE}")
        recording.action = read.values
        recording.action_frames = read.frames
        recording.log = read.log
        recording.logged = read.logged
        width = read.values.shape[1]
        if width != recordings[0].action.shape[1]:
            first = f"{paths[0]} has {recordings[0].action.shape[1]}"
            raise UserError(f"{path} has {width} action columns, but {first}; {CHOOSE}")
        recording.action_names = read.titles
        if read.names:  # the first table with these names sets their order
            order = orders.setdefault(frozenset(read.names), read.names)
            if order != read.names:
                place_of = {name: place for place, name in enumerate(read.names)}
                places = [place_of[name] for name in order]
                recording.action = read.values[:, places]
                recording.action_names = read.titles and [read.titles[place] for place in places]
        for note in (f"action columns: {', '.join(order) if read.names else width}", *read.notes):
            notes[note].append(path)
    for note, files in notes.items():
        print(f"{some_of(files, 1)}: {note}")
    return {os.path.abspath(path) for path in (*paths, folder / INDEX)}
