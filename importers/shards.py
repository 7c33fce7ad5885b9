"""Distributes episodes over shards, and writes them."""

from __future__ import annotations

import itertools
import math
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from common import media
from common.cli import UserError, atomic_path, in_processes, write_arrays, write_json
from importers.recordings import SPLITS, Recording, Settings, as_categories, cut, normalise_actions


def make_shard(path: Path, episodes: list[Recording], args: Settings) -> None:
    """Decodes and writes some episodes."""
    starts = np.cumsum([0, *(len(episode.times) for episode in episodes)])
    arrays = {"video/observation": np.empty((starts[-1], args.size, args.size, 3), np.uint8), "episode_start": starts}
    if episodes[0].action.shape[1]:
        arrays["action"] = np.concatenate([episode.action for episode in episodes]).astype(np.float32)
        arrays["action"][starts[1:] - 1] = np.nan
    if episodes[0].masks:
        arrays["video/mask"] = np.empty((starts[-1], args.size**2 // 8), np.uint8)
    row = 0
    for (clip, masks), parts in itertools.groupby(episodes, lambda episode: (episode.clip, episode.masks)):
        parts = list(parts)
        times = np.concatenate([part.times for part in parts])
        frames = np.concatenate([part.frames for part in parts])
        read_mask = media.open_masks(masks)[1] if masks else None
        for frame, picture in zip(frames, media.frames(clip, frames if clip.is_dir() else times)):
            arrays["video/observation"][row] = media.as_square(picture, args.size, args.fit)
            if read_mask:
                mask = read_mask(frame)
                if mask.shape != picture.shape[:2]:
                    raise UserError(f"{masks}: masks of {mask.shape} pixels for frames of {picture.shape[:2]}")
                arrays["video/mask"][row] = np.packbits(media.as_square(mask, args.size, args.fit))
            row += 1
    write_arrays(path, arrays)


def write_dataset(
    recordings: list[Recording], args: Any, folder: Path, settings: dict[str, Any], shard_bytes: float
) -> None:
    """Plans all files, and writes those that are missing."""
    as_categories(recordings)
    episodes = [episode for recording in recordings for episode in cut(recording, args)]
    first_test = len(episodes) - max(2 if len(episodes) > 9 else 1, len(episodes) // 10)  # shares compare two
    for number, episode in enumerate(episodes):
        episode.split = episode.split or SPLITS[number >= first_test]
    if {episode.split for episode in episodes} != {*SPLITS}:
        found = f"{len(episodes)} episodes in its videos and folders of images"
        raise UserError(f"{args.folder}: {found}, but each split needs one; --clip-seconds makes more")

    settings = settings | {"renders": ["video"], "image_size": args.size, "shards": {}} | normalise_actions(episodes)
    jobs, rows = [], []
    for split in SPLITS:
        chosen = [episode for episode in episodes if episode.split == split]
        rows += [(split, number, one.name, one.times[0], len(one.times)) for number, one in enumerate(chosen)]
        size = sum(len(episode.times) for episode in chosen) * args.size**2 * 3
        parts = np.array_split(np.arange(len(chosen)), min(len(chosen), math.ceil(size / shard_bytes)))
        settings["shards"][split] = len(parts)
        for shard, part in enumerate(parts):
            jobs.append((folder / split / f"{shard:05d}.h5", [chosen[number] for number in part], args))
    write_json(folder / "meta.json", settings)
    table = pd.DataFrame(rows, columns=["split", "episode", "recording", "start_seconds", "frames"])
    with atomic_path(folder / "episodes.csv") as path:
        table.to_csv(path, index=False)
    in_processes(make_shard, [job for job in jobs if not job[0].exists()], args.workers, args.name)
