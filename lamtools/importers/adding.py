"""`import_data.py --add`: more recordings for a finished dataset.

They are imported as a dataset of their own in a hidden folder, which resumes as any import does. Its shards then move
behind the others, where they do not count until meta.json is replaced. Each entry of `added` in that file holds the
settings of one addition.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Collection
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from common.action_columns import from_meta
from common.cli import UserError, write_json
from lamtools.importers import resume
from lamtools.importers.identity import NothingNewError
from lamtools.importers.recordings import SPLITS, Inherited, Settings
from lamtools.importers.sources import frame_sources, shard_paths, write_listing
from lamtools.recordings.sources import episode_lengths, file_stem, read_listing, source_file

Source = TypeVar("Source", bound=Settings)
Meta = dict[str, Any]
Rows = list[dict[str, str]]  # of episodes.csv
MAPPING = ("action_dim", "action_low", "action_high", "action_mapping")


def with_settings_of(folder: Path, meta: Meta, args: Source) -> Source:
    """The flags, with the dataset's in place of those that were left at their defaults."""
    if not meta or meta["renders"] != ["video"]:
        raise UserError(f"--add: {folder} is no dataset of imported recordings; leave out --add to begin one")
    if args.size not in (Settings.size, meta["image_size"]):
        raise UserError(f"--add: {folder} has frames of {meta['image_size']} pixels, not of --size {args.size}")
    if bool(args.second_camera) != bool(meta.get("second_camera")):
        cause = "one camera; leave out" if args.second_camera else "two cameras; add"
        raise UserError(f"--add: the frames of {folder} show {cause} --second-camera")
    if args.action_kinds and meta["action_dim"]:
        raise UserError(f"--add: the action columns of {folder} have their kinds; leave out --action-kinds")
    names = ["fit", "flip", "channels"] + ([] if args.fps or args.stride else ["fps", "stride"])
    defaults: Meta = {name: meta.get(name) for name in names}
    if meta.get("fps") or meta.get("stride") or meta.get("reduce") != "last":  # else no rows may have been merged
        defaults["reduce"] = meta.get("reduce")
    if (kind := resume.source_kind(meta)) == resume.source_kind(vars(args)):  # these describe a source's files
        defaults["pixel_range"] = meta.get("pixel_range") and tuple(meta["pixel_range"])
        defaults["skip_frames"] = meta.get("skip_frames")
        defaults["uneven_steps"] = meta.get("uneven_steps")
        if args.actions or kind != "videos":
            defaults["action_shift"] = meta.get("action_shift")
        if args.actions and args.time_column != "none":
            defaults["log_gaps"] = meta.get("log_gaps")
        if kind == "videos" and not args.fps and has_image_folders(folder, meta):
            defaults["source_fps"] = meta.get("source_fps") or meta.get("fps")
    unset = [name for name in defaults if getattr(args, name) == getattr(type(args), name)]
    flags = {name: defaults[name] for name in unset if defaults[name] is not None} | {"size": meta["image_size"]}
    words = (f"--{name.replace('_', '-')} {' '.join(map(str, np.ravel(value)))}" for name, value in flags.items())
    print(f"as in {folder}:", *words)
    ranges = (entry.get("depth_range") or entry.get("pixel_range") for entry in resume.imports_of(meta))
    depths = next((tuple(limits) for limits in ranges if limits), None)
    inherited = Inherited([*flags], depths, not depths and "depth_range" not in meta, from_meta(meta))
    return replace(args, **flags, inherited=inherited)


def has_image_folders(folder: Path, meta: Meta) -> bool:
    """Whether the first import, of a folder of recordings, had any that are no videos."""
    rows = read_listing(folder)
    first = rows_before(rows, meta["added"][0]["first_episodes"]) if "added" in meta else rows
    return any(file_stem(row["recording"]) == row["recording"] for row in first)


def places(folder: Path, entry: Meta) -> list[Path]:
    """Where the shards of an addition lie in the dataset."""
    firsts = entry["first_shards"]
    return [path for split in SPLITS for path in shard_paths(folder, split, firsts[split], entry["shards"][split])]


def rows_before(listing: Rows, end: dict[str, int]) -> Rows:
    return [row for row in listing if int(row["episode"]) < end[row["split"]]]


def free_prefix(listing: Rows, new: Rows, source: str) -> str:
    """What keeps the new recordings' names apart from the dataset's: nothing, or the name of their source."""
    taken = {file_stem(row["recording"]) for row in listing}
    prefix = ""
    while any(file_stem(prefix + row["recording"]) in taken for row in new):
        prefix += f"{Path(source).resolve().name}/"
    return prefix


def time_step(folder: Path, meta: Meta, shard_count: int) -> float | None:
    """The usual seconds between two frames, if known. Sources without a clock count a second for each frame."""
    if meta.get("fps"):
        return 1 / meta["fps"]
    steps = np.diff(frame_sources(folder, "train", shard_count).time)
    clockless = [entry.get("stride") or 1 for entry in resume.imports_of(meta)]
    steps = steps[(steps > 0) & ~np.isin(steps, clockless)]
    return float(np.median(steps)) if len(steps) else None


def grown(meta: Meta, entry: Meta, part_meta: Meta) -> Meta:
    """meta.json with an addition. The first import that has actions gives their mapping."""
    meta = meta | {"added": [*meta.get("added", []), entry]}
    for name in {"shards", "labelled_episodes"} & meta.keys():
        meta[name] = {split: meta[name][split] + entry[name][split] for split in SPLITS}
    return meta if meta["action_dim"] else meta | {name: part_meta[name] for name in MAPPING}


def move_shards(part: Path, part_meta: Meta, targets: list[Path]) -> None:
    for shard, target in zip(resume.written_shards(part, part_meta), targets, strict=True):
        shard.replace(target)  # first, so that after a kill both are written again
        source_file(shard).replace(source_file(target))


def is_repeated(entry: Meta, settings: Meta, inherited: Collection[str]) -> bool:
    """Whether an addition was made by the same command. An earlier version may have inherited fewer flags."""
    compared = settings.keys() - {*resume.SUMMARY} - {name for name in inherited if entry.get(name) is None}
    return not any(resume.is_changed(entry, name, settings[name]) for name in compared)


def add(
    args: Source, folder: Path, settings: Meta, make: Callable[[Source, Path, Meta], None], is_unsure: bool
) -> None:
    """Adds the recordings that the dataset lacks. For a finished addition, it writes the shards that were deleted.

    is_unsure: whether the source may have grown, although the fingerprints in `settings` are the same.
    """
    settings = json.loads(json.dumps(settings, default=str))  # as they are read back
    part = folder / ".adding"
    meta = resume.read_meta(folder)
    repeated = [entry for entry in meta.get("added", []) if is_repeated(entry, settings, args.inherited.flags)]
    earlier = next((entry for entry in repeated if not all(path.exists() for path in places(folder, entry))), None)
    if repeated and not earlier and (not is_unsure or args.copies == "keep"):
        print(f"{folder} already holds these recordings")
        return
    if not earlier and not resume.is_complete(folder, meta):
        raise UserError(f"--add: {folder} lacks shards; first repeat the commands that made it")
    shards = earlier["first_shards"] if earlier else meta["shards"]
    paths = {split: shard_paths(folder, split, 0, shards[split]) for split in SPLITS}
    end = {split: sum(len(episode_lengths(path)) for path in paths[split]) for split in SPLITS}
    listing = rows_before(read_listing(folder), end)  # a kill may have left more
    if len(listing) != sum(end.values()):
        raise UserError(f"{folder / 'episodes.csv'} does not list all episodes; import them again to add more")

    step = time_step(folder, meta, shards["train"])
    inherited = replace(args.inherited, shards=shards, time_step=step, was_added=bool(earlier))
    try:
        resume.must_restart(part, resume.read_meta(part), settings)
    except UserError:  # it holds another addition, which was interrupted
        shutil.rmtree(part)
    try:
        make(replace(args, inherited=inherited), part, settings)
    except NothingNewError as error:
        if earlier or not repeated:
            raise
        print(error)
        return
    part_meta = resume.read_meta(part)
    entry = {name: value for name, value in part_meta.items() if name not in (*MAPPING, *resume.SUMMARY)}
    if earlier:
        if any(entry[name] != earlier[name] for name in entry.keys() & earlier.keys()):
            raise UserError(f"{settings['folder']} is now read differently than when it was added to {folder}")
        move_shards(part, part_meta, places(folder, earlier))
    else:
        new = read_listing(part)
        entry |= {"first_shards": meta["shards"], "first_episodes": end}
        entry["prefix"] = free_prefix(listing, new, settings["folder"])
        move_shards(part, part_meta, places(folder, entry))
        for row in new:
            row["episode"] = str(end[row["split"]] + int(row["episode"]))
            row["recording"] = entry["prefix"] + row["recording"]
        write_listing(folder, listing + new)
        write_json(folder / "meta.json", grown(meta, entry, part_meta))
    shutil.rmtree(part)
