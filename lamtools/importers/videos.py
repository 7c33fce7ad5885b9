"""A folder of videos or image sequences, with optional masks and actions."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import tyro
from tqdm import tqdm

from common import media
from common.cli import UserError
from lamtools.importers import resume
from lamtools.importers.companions import add_actions, add_masks
from lamtools.importers.folders import Clip, find_clips, report_unused, search_clips
from lamtools.importers.pixels import as_upright_rgb, packet_fingerprint, video_frames
from lamtools.importers.recordings import SPLITS, Recording, Settings
from lamtools.importers.splits import named_splits, splits_by_path, with_stated_splits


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
    source_fps: float | None = None
    """frame rate of folders of images, from which --fps then takes some; None: --fps"""

    def check(self) -> None:
        super().check()
        if (self.mask_labels and not self.masks) or ((self.action_columns or self.action_shift) and not self.actions):
            raise UserError("--mask-labels needs --masks, and --action-columns and --action-shift need --actions")
        if self.masks and self.second_camera:
            raise UserError("--masks show one camera; with --second-camera, make masks with make_masks.py")


def read_images(folder: Path, names: list[str], numbers: np.ndarray) -> Iterator[np.ndarray]:
    return (media.read_image(folder / names[number], deep=True) for number in numbers)


def as_recording(clip: Clip, args: Videos) -> Recording:
    fingerprint = ""
    if clip.images:
        if "fps" in args.inherited.flags and not args.source_fps:
            raise UserError(
                f"{clip.path}: images store no frame rate; give it with --source-fps, for --fps {args.fps:g}"
            )
        times = np.arange(len(clip.images)) / (args.source_fps or args.fps or 1)
    elif clip.path.suffix.lower() == ".gif":
        times = media.frame_times(clip.path)
    else:
        times, checksums = media.frame_checksums(clip.path)
        fingerprint = packet_fingerprint(checksums)
    return Recording(
        clip.path,
        name=str(clip.path.relative_to(args.folder)),
        times=times,
        frames=np.arange(len(times)),
        action=np.empty((len(times), 0)),
        read_frames=partial(read_images, clip.path, clip.images)
        if clip.images
        else partial(video_frames, clip.path, times, False),
        has_clock=bool(not clip.images or args.source_fps or args.fps),
        fingerprint=fingerprint,
        images=clip.images,
    )


def read_videos(args: Videos, only_frames: bool = False) -> list[Recording]:
    """only_frames: without masks and actions, and without listing unused files."""
    parts = [path for path in sorted(args.folder.glob("*/")) if named_splits([path.name])]
    parts.sort(key=lambda path: named_splits([path.name]) == {"test"})
    has_splits = named_splits(path.name for path in parts) == {*SPLITS}
    companions = [folder for folder in (args.masks, args.actions) if folder]
    excluded = {folder.resolve() for folder in companions}
    meta = resume.read_meta(args.data_dir / args.name)
    is_begun = bool(resume.written_shards(args.data_dir / args.name, meta))
    recordings = []
    used: set[str] = set()
    for part in parts if has_splits else [args.folder]:  # apart, since train/a.mp4 and test/a.mp4 are no two cameras
        clips = find_clips(part, args.camera, excluded, is_begun)
        if args.second_camera:
            used.update(*map(Clip.files, search_clips(part, args.second_camera, excluded)))
        chosen = args.episode_range()
        for clip in tqdm(clips[chosen.start : chosen.stop], "looking at clips", disable=None):
            recordings.append(as_recording(clip, args))
            used |= clip.files()
    for recording, split in zip(recordings, splits_by_path([one.name for one in recordings], args)):
        recording.split = split
    recordings = as_upright_rgb(with_stated_splits(recordings, args), args)
    if only_frames:
        return recordings
    if args.masks and recordings:
        used |= add_masks(recordings, args.masks, args.folder, args.mask_labels or (), args.camera)
    if args.actions and recordings:
        used |= add_actions(recordings, args.actions, args)
    report_unused([args.folder, *companions], used)
    return recordings
