"""A folder of videos or image sequences, with optional masks and actions."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

import numpy as np
import tyro
from tqdm import tqdm

from common import media
from common.cli import UserError
from importers import actions, masks
from importers.dataset import resume
from importers.files.folders import Clip, find_clips, is_dataset, report_unused
from importers.readers.pixels import as_upright_rgb
from importers.recordings import SPLITS, Recording, Settings

MAX_STRAY = 20  # action files that a warning names


@dataclass(frozen=True, kw_only=True)
class Videos(Settings):
    """A folder of recordings: videos (mp4, avi, mov, mkv, webm, gif ...) or folders of images."""

    folder: tyro.conf.Positional[Path]
    """folder of the videos"""
    camera: str | None = None
    """with several cameras: a part of the paths to import, such as color_0; wildcards are allowed"""
    masks: Path | None = None
    """folder of masks, named as the recordings: for clip.mp4 a folder clip of images, clip.npy or clip.npz"""
    mask_labels: tuple[str, ...] | None = None
    """labels (3), or colors (255,0,0), that are the agent; None: everything but the background"""
    actions: Path | None = None
    """folder of actions, named as the recordings: for clip.mp4 clip.npy, .csv, .tsv or .txt, with a row for each frame;
    the last row is optional. A recording without a file is action-free"""
    action_header: Literal["yes", "no"] | None = None
    """whether a first row of numbers, such as 0,1,2, is a header; None: inferred"""


def find_companion(folder: Path, clip: Path, root: Path, suffixes: tuple[str, ...]) -> Path | None:
    """The masks or actions of a clip. Those of take0/colors may also be named take0, and of a.mp4 also a.mp4.csv."""
    whole = clip.relative_to(root)
    name = whole if clip.is_dir() else whole.with_suffix("")
    parents = [parent for parent in name.parents[:-1] if parent.name not in SPLITS]
    for candidate in (name, *parents, whole):
        for path in (folder / f"{candidate}{suffix}" for suffix in suffixes):
            if path != clip and path.exists() and (candidate == name or path.is_file() or media.image_files(path)):
                return path
    return None


def companion(folder: Path, clip: Path, root: Path, suffixes: tuple[str, ...]) -> Path:
    """The same, or UserError."""
    if path := find_companion(folder, clip, root, suffixes):
        return path
    name = (clip if clip.is_dir() else clip.with_suffix("")).relative_to(root)
    raise UserError(f"{folder / name}{' or '.join(suffixes[:2])} is missing, which belongs to {clip}")


def read_images(folder: Path, names: list[str], numbers: np.ndarray, deep: bool = False) -> Iterator[np.ndarray]:
    return (media.read_image(folder / names[number], deep) for number in numbers)


def as_recording(clip: Clip, split: str | None, args: Videos) -> Recording:
    times = np.arange(len(clip.images)) / (args.fps or 1) if clip.images else media.frame_times(clip.path)
    return Recording(
        clip.path,
        name=str(clip.path.relative_to(args.folder)),
        times=times,
        frames=np.arange(len(times)),
        action=np.empty((len(times), 0)),
        split=split,
        read_frames=partial(read_images, clip.path, clip.images, deep=True) if clip.images else None,
    )


def add_masks(recordings: list[Recording], folder: Path, args: Videos) -> set[str]:
    """Finds and checks the masks of each recording. Returns the absolute paths of their files."""
    readers = []
    for recording in tqdm(recordings, "looking at masks"):
        frames = len(recording.times)
        recording.masks = companion(folder, recording.clip, args.folder, masks.SUFFIXES)
        reader = masks.open_masks(recording.masks, frames, args.mask_labels or (), args.camera)
        if reader.files.count != frames:
            raise UserError(
                f"{recording.clip} has {frames} frames, but {reader.files.count} masks in {recording.masks}"
            )
        recording.mask_reader = reader
        readers.append(reader)
    masks.report(folder, readers)
    return {os.path.abspath(path) for reader in readers for path in reader.files.paths()}


def add_actions(recordings: list[Recording], folder: Path, args: Videos) -> set[str]:
    """The same for actions. A recording without a file is action-free, but at least one must have a file."""
    found = [find_companion(folder, recording.clip, args.folder, actions.SUFFIXES) for recording in recordings]
    paths = [path for path in found if path]
    if not paths:
        companion(folder, recordings[0].clip, args.folder, actions.SUFFIXES)
    recordings = [recording for recording, path in zip(recordings, found) if path]
    tables = (path for path in folder.rglob("[!.]*") if path.suffix.lower() in actions.SUFFIXES)
    stray = sorted({path for path in tables if not is_dataset(path.parent)} - {*paths})
    if stray and len(paths) < len(found):
        more = f" and {len(stray) - MAX_STRAY:,} more" if stray[MAX_STRAY:] else ""
        print(f"warning: action files that match no recording: {', '.join(map(str, stray[:MAX_STRAY]))}{more}")
    header = None if args.action_header is None else args.action_header == "yes"
    headerless = any(map(actions.starts_with_data, paths))
    notes = defaultdict(list)
    orders: dict[frozenset[str], list[str]] = {}
    taken: dict[str, Path] = {}
    left_out: dict[str, Path] = {}
    for recording, path in zip(recordings, paths):
        times = recording.times if args.fps or not recording.clip.is_dir() else None
        read = actions.load_actions(path, len(recording.times), times, args.action_columns or (), header, headerless)
        taken |= dict.fromkeys(read.names or (), path)
        left_out |= dict.fromkeys(read.left_out, path)
        for name in sorted(taken.keys() & left_out.keys() - {""}):
            cause = f"column {name} is empty or a counter, but holds actions in {taken[name]}"
            raise UserError(f"{left_out[name]}: {cause}; {actions.CHOOSE}")
        recording.action = read.values
        recording.action_frames = read.frames
        width = read.values.shape[1]
        if width != recordings[0].action.shape[1]:
            first = f"{paths[0]} has {recordings[0].action.shape[1]}"
            raise UserError(f"{path} has {width} action columns, but {first}; {actions.CHOOSE}")
        recording.action_names = read.titles
        if read.names:  # the first table with these names sets their order
            order = orders.setdefault(frozenset(read.names), read.names)
            if order != read.names:
                places = [read.names.index(name) for name in order]
                recording.action = read.values[:, places]
                recording.action_names = read.titles and [read.titles[place] for place in places]
        for note in (f"action columns: {', '.join(order) if read.names else width}", *read.notes):
            notes[note].append(path)
    for note, files in notes.items():
        print(f"{files[0]}{f' and {len(files) - 1} more' if files[1:] else ''}: {note}")
    return {os.path.abspath(path) for path in paths}


def read_videos(args: Videos) -> list[Recording]:
    if (args.mask_labels and not args.masks) or (args.action_columns and not args.actions):
        raise UserError("--mask-labels needs --masks, and --action-columns needs --actions")
    has_splits = all((args.folder / split).is_dir() for split in SPLITS)
    if has_splits and args.test is not None:
        raise UserError(f"{args.folder} is already split into train and test; leave out --test")
    companions = [folder for folder in (args.masks, args.actions) if folder]
    excluded = {folder.resolve() for folder in companions}
    meta = resume.read_meta(args.data_dir / args.name)
    is_begun = bool(resume.written_shards(args.data_dir / args.name, meta))
    recordings = []
    used = set()
    for split in SPLITS if has_splits else (None,):
        clips = find_clips(args.folder / (split or ""), args.camera, excluded, is_begun)
        chosen = args.episode_range()
        for clip in tqdm(clips[chosen.start : chosen.stop], "looking at clips"):
            recordings.append(as_recording(clip, split, args))
            used |= {os.path.abspath(clip.path / name) for name in clip.images or [""]}
    if args.masks and recordings:
        used |= add_masks(recordings, args.masks, args)
    if args.actions and recordings:
        used |= add_actions(recordings, args.actions, args)
    report_unused([args.folder, *companions], used)
    return as_upright_rgb(recordings, args)
