"""A folder of videos or image sequences, with optional masks and actions."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
import tyro
from tqdm import tqdm

from common import media
from common.cli import UserError
from importers.recordings import SPLITS, Recording, Settings


@dataclass(frozen=True, kw_only=True)
class Videos(Settings):
    """A folder of recordings: videos (mp4, avi, mov, mkv, webm, gif) or folders of images."""

    folder: tyro.conf.Positional[Path]
    """folder of the videos"""
    masks: Path | None = None
    """folder with masks under the same names: for clip.mp4 a folder clip of images, in which the agent is what is not
    black, or clip.npy (frames, height, width)"""
    actions: Path | None = None
    """folder with actions under the same names: for clip.mp4 clip.npy or clip.csv (numbers only, no header), a row for
    each frame; the last one may be missing. One column of integers is taken as categories"""


def beside(folder: Path | None, clip: Path, root: Path, suffixes: tuple[str, ...]) -> Path | None:
    """What belongs to a clip: it lies in another folder under the same name."""
    if folder is None:
        return None
    name = folder / (clip if clip.is_dir() else clip.with_suffix("")).relative_to(root)
    for path in (name.with_name(name.name + suffix) for suffix in suffixes):
        if path.exists():
            return path
    raise UserError(f"{name}{' or '.join(suffixes)} is missing, which belongs to {clip}")


def read_actions(path: Path) -> np.ndarray:
    """(rows, A), integers if the file has no other numbers."""
    with media.naming(path):
        table = pd.DataFrame(np.load(path)) if path.suffix == ".npy" else pd.read_csv(path, header=None)
        return table.apply(pd.to_numeric).to_numpy()  # which refuses words, such as a header


def read_videos(args: Videos) -> list[Recording]:
    folders = [args.folder / split for split in SPLITS]
    split_by_folder = all(folder.is_dir() for folder in folders)
    clips = [clip for folder in (folders if split_by_folder else [args.folder]) for clip in media.clips(folder)]
    recordings, has_agent = [], False
    for clip in tqdm(clips, "looking at clips"):
        times = media.frame_times(clip)
        if masks := beside(args.masks, clip, args.folder, ("", ".npy")):
            count, read_mask = media.open_masks(masks)
            if count != len(times):
                raise UserError(f"{clip} has {len(times)} frames, but {count} masks in {masks}")
            has_agent = has_agent or any(read_mask(number).any() for number in range(count))
        actions = beside(args.actions, clip, args.folder, (".npy", ".csv"))
        recording = Recording(
            clip,
            name=str(clip.relative_to(args.folder)),
            times=times / (args.fps or 1) if clip.is_dir() else times,
            frames=np.arange(len(times)),
            action=read_actions(actions) if actions else np.empty((len(times), 0)),
            masks=masks,
            split=clip.parent.name if split_by_folder else None,
        )
        recordings.append(recording)
    if args.masks and not has_agent:
        raise UserError(f"{args.masks}: all masks are empty; the agent is what is not black")
    return recordings
