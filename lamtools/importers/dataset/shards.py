"""Decodes episodes into a shard, a few frames at a time: memory does not depend on how long an episode is."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np

from common import media
from common.cli import UserError, atomic_path, open_hdf5
from lamtools.importers.masks import open_masks, same_aspect
from lamtools.importers.recordings import Recording, Settings, decoded
from lamtools.robot.sources import source_file

BUFFER_BYTES = 16_000_000


def shard_rows(episodes: list[Recording], args: Settings) -> Iterator[dict[str, np.ndarray]]:
    """For each frame its row of the observations, and of the masks if there are any."""
    for _, group in itertools.groupby(episodes, lambda episode: (episode.clip, episode.name)):
        parts = list(group)  # of one recording, decoded in one pass
        times = np.concatenate([part.times for part in parts])
        numbers = np.concatenate([part.frames for part in parts])
        whole = replace(parts[0], times=times, frames=numbers, action=np.empty((len(times), 0)))
        masks = (whole.mask_reader or open_masks(whole.masks)).read(numbers) if whole.masks else None
        for frame in decoded(whole):
            row = {"video/observation": media.as_square(frame, args.size, args.fit)}
            if masks:
                mask = media.flipped(next(masks), args.flip)
                check_mask_shape(whole, mask, frame)
                row["video/mask"] = np.packbits(media.as_square(mask, args.size, args.fit))
            yield row


def check_mask_shape(recording: Recording, mask: np.ndarray, frame: np.ndarray) -> None:
    if not same_aspect(mask.shape, frame.shape):
        raise UserError(f"{recording.masks}: masks of {mask.shape} pixels for frames of {frame.shape[:2]}")


def make_shard(path: Path, episodes: list[Recording], args: Settings) -> None:
    """Decodes and writes some episodes. The arrays are contiguous, so that `common.data` can map them."""
    starts = np.cumsum([0, *(len(episode.times) for episode in episodes)])
    rows = shard_rows(episodes, args)
    buffer_frames = max(1, BUFFER_BYTES // (3 * args.size**2))
    with atomic_path(path) as temporary, open_hdf5(temporary, "w") as file:
        for start in range(0, starts[-1], buffer_frames):
            buffer = [next(rows) for _ in range(min(buffer_frames, starts[-1] - start))]
            for name, first in buffer[0].items():
                array = file.require_dataset(name, (starts[-1], *first.shape), np.uint8)
                array[start : start + len(buffer)] = np.stack([row[name] for row in buffer])
        file["episode_start"] = starts
        if any(episode.is_labelled for episode in episodes):
            file["action"] = shard_actions(episodes)
        write_sources(source_file(path), episodes)


def write_sources(path: Path, episodes: list[Recording]) -> None:
    frame = np.concatenate([episode.frames for episode in episodes])
    time = np.concatenate([episode.times - episode.origin for episode in episodes])
    with atomic_path(path) as temporary:
        np.savez(temporary, frame=frame, time=time, fingerprint=[episode.fingerprint for episode in episodes])


def shard_actions(episodes: list[Recording]) -> np.ndarray:
    width = max(episode.action.shape[1] for episode in episodes)
    parts = [one.action if one.is_labelled else np.full((len(one.times), width), np.nan) for one in episodes]
    action = np.concatenate(parts, dtype=np.float32)
    action[np.cumsum([len(episode.times) for episode in episodes]) - 1] = np.nan
    return action


def has_actions_of(path: Path, episodes: list[Recording]) -> bool:
    """Whether the actions of a stored shard are those that `make_shard` would write now."""
    with media.naming(path), open_hdf5(path) as file:
        return "action" not in file or np.array_equal(file["action"], shard_actions(episodes), equal_nan=True)


def starts_with(path: Path, episodes: list[Recording], args: Settings) -> bool:
    """Whether the first frames and masks of a stored shard are those that `make_shard` would write now."""
    with media.naming(path), open_hdf5(path) as file:
        rows = enumerate(itertools.islice(shard_rows(episodes, args), 32))
        return all(np.array_equal(file[name][number], row[name]) for number, row in rows for name in row)
