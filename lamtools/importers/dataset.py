"""Turns recordings into a dataset: plans episodes, splits and shards, then writes the shards that are missing."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mode
from typing import Any

import numpy as np
from tqdm import tqdm

from common import media
from common.cli import UserError, atomic_path, in_processes, new_hdf5, open_hdf5, require_room, write_json
from lamtools.importers import content, left_out, resume
from lamtools.importers.columns import normalise_actions, require_fit, with_same_action_width
from lamtools.importers.episodes import make_episodes
from lamtools.importers.masks import Masks, same_aspect
from lamtools.importers.recordings import SPLITS, Recording, Settings
from lamtools.importers.sources import LISTING_COLUMNS, write_listing
from lamtools.recordings.sources import read_listing, source_file

BUFFER_BYTES = 16_000_000


# --- shards ---


def shard_rows(episodes: list[Recording], args: Settings) -> Iterator[dict[str, np.ndarray]]:
    """For each frame its row of the observations, and of the masks if there are any."""
    for _, group in itertools.groupby(episodes, lambda episode: (episode.clip, episode.name)):
        parts = list(group)  # of one recording, decoded in one pass
        numbers = np.concatenate([part.frames for part in parts])
        reader = parts[0].masks
        masks = reader.read(numbers) if reader else iter(())
        for frame in parts[0].read_frames(numbers):
            row = {"video/observation": media.as_square(frame, args.size, args.fit)}
            if reader:
                mask = media.flipped(next(masks), args.flip)
                check_mask_shape(reader, mask, frame)
                row["video/mask"] = np.packbits(media.as_square(mask, args.size, args.fit))
            yield row


def check_mask_shape(reader: Masks, mask: np.ndarray, frame: np.ndarray) -> None:
    if not same_aspect(mask.shape, frame.shape):
        raise UserError(f"{reader.files.path}: masks of {mask.shape} pixels for frames of {frame.shape[:2]}")


def make_shard(path: Path, episodes: list[Recording], args: Settings) -> None:
    """Decodes and writes some episodes. The arrays are contiguous, so that `common.data` can map them."""
    starts = np.cumsum([0, *(len(episode.times) for episode in episodes)])
    rows = shard_rows(episodes, args)
    buffer_frames = max(1, BUFFER_BYTES // (3 * args.size**2))
    with new_hdf5(path) as file:
        for start in range(0, starts[-1], buffer_frames):
            buffer = [next(rows) for _ in range(min(buffer_frames, starts[-1] - start))]
            for name, first in buffer[0].items():
                array = file.require_dataset(name, (starts[-1], *first.shape), np.uint8)
                array[start : start + len(buffer)] = np.stack([row[name] for row in buffer])
        file["episode_start"] = starts
        if any(episode.is_labelled for episode in episodes):
            file["action"] = shard_actions(episodes)
        numbers = np.concatenate([episode.frames for episode in episodes])
        times = np.concatenate([episode.times - episode.origin for episode in episodes])
        with atomic_path(source_file(path)) as sources:
            np.savez(sources, frame=numbers, time=times, fingerprint=[episode.fingerprint for episode in episodes])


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


# --- the plan ---


@dataclass
class Plan:
    meta: dict[str, Any]
    shards: dict[Path, list[Recording]]
    listing: list[dict[str, str]]  # the rows of episodes.csv


def make_plan(
    episodes: list[Recording], args: Settings, folder: Path, settings: dict[str, Any], shard_bytes: float
) -> Plan:
    meta: dict[str, Any] = settings | {"renders": ["video"], "image_size": args.size, "shards": {}}
    if args.inherited.columns and not args.inherited.was_added:
        require_fit(args.inherited.columns, episodes)
    meta |= normalise_actions(episodes, args.inherited.columns)
    counts = {split: sum(one.is_labelled for one in episodes if one.split == split) for split in SPLITS}
    if total := sum(counts.values()):
        print(f"{total} of {len(episodes)} episodes have actions: {counts['train']} in train, {counts['test']} in test")
    meta["labelled_episodes"] = counts
    meta["applied_flip"] = mode(episode.flip for episode in episodes)
    meta["depth_range"] = next((episode.depth_range for episode in episodes if episode.depth_range), None)
    shards = {}
    listing = []
    for split in SPLITS:
        chosen = [episode for episode in episodes if episode.split == split]
        for number, one in enumerate(chosen):
            if "\r" in one.name:  # tables and exports would break their rows there
                raise UserError(f"{str(one.clip)!r} has a carriage return in its name; rename it")
            cells = split, number, one.name.encode(errors="replace").decode(), float(one.times[0]), len(one.times)
            listing.append(dict(zip(LISTING_COLUMNS, map(str, cells))))
        size = sum(len(episode.times) for episode in chosen) * args.size**2 * 3
        count = min(len(chosen), math.ceil(size / shard_bytes))
        parts = np.array_split(np.arange(len(chosen)), count) if chosen else []
        meta["shards"][split] = len(parts)
        for shard, part in enumerate(parts):
            shards[folder / split / f"{shard:05d}.h5"] = [chosen[number] for number in part]
    return Plan(meta, shards, listing)


def source_shapes(episodes: list[Recording]) -> list[tuple[int, ...]]:
    """Height and width of the source frames, to check later masks against. Also checks those given now."""
    shapes = set()
    for episode in {episode.clip: episode for episode in reversed(episodes)}.values():
        frame = next(episode.decoded())
        shapes.add(frame.shape[:2])
        if episode.masks:
            check_mask_shape(episode.masks, next(episode.masks.read([0])), frame)
    return sorted(shapes)


def has_same_episodes(plan: Plan, folder: Path, meta: dict[str, Any]) -> bool:
    listed = read_listing(folder) or plan.listing
    if "added" in meta:
        return meta["added"][0]["first_shards"] == plan.meta["shards"] and listed[: len(plan.listing)] == plan.listing
    return meta.get("shards") == plan.meta["shards"] and listed == plan.listing


def has_same_content(plan: Plan, meta: dict[str, Any], args: Settings) -> bool:
    """An earlier version may have read the same files differently; its shards must not be mixed with new ones."""
    if meta["action_dim"] != plan.meta["action_dim"]:
        return False
    if not all(np.allclose(meta[name], plan.meta[name]) for name in ("action_low", "action_high")):
        return False
    written = {path: episodes for path, episodes in plan.shards.items() if path.exists()}
    return all(has_actions_of(path, shard) and starts_with(path, shard, args) for path, shard in written.items())


def import_episodes(episodes: list[Recording], args: Settings, folder: Path, plan: Plan, restart: bool) -> None:
    meta = resume.read_meta(folder)
    same_episodes = has_same_episodes(plan, folder, meta)
    can_resume = not restart and same_episodes and has_same_content(plan, meta, args)
    if not can_resume:
        if "added" in meta:
            raise UserError(f"{folder} has grown, so its first import can no longer change. Take another --name.")
        if resume.is_in_use(folder, meta):  # masks that were made for the stored frames must still fit
            firsts = {path: [replace(shard[0], masks=None)] for path, shard in plan.shards.items() if path.exists()}
            if not (restart and same_episodes and all(starts_with(path, firsts[path], args) for path in firsts)):
                raise UserError(f"{folder}: its input is now read differently. {resume.START_ANEW.format(folder)}")
        plan.meta["source_shapes"] = source_shapes(episodes)
        if stale := resume.written_shards(folder, meta):
            print(f"{folder}: its shards no longer match the input, and are written again")
        for path in stale:
            path.unlink()
        write_json(folder / "meta.json", plan.meta)
    if "added" not in meta:
        write_listing(folder, plan.listing)

    jobs = [(path, shard, args) for path, shard in plan.shards.items() if not path.exists()]
    if args.workers > 1:
        in_processes(make_shard, jobs, args.workers, args.name)
    else:
        for job in tqdm(jobs, args.name, unit="file", disable=None):
            make_shard(*job)
    content.check_shards(plan.shards)


def find_undecodable(recordings: list[Recording], workers: int) -> dict[str, str]:
    """Decodes the recordings that may be skipped, and returns the errors by name."""

    def first_error(recording: Recording) -> str | None:
        try:
            for _ in recording.decoded():
                pass
        except UserError as error:
            return str(error)
        return None

    candidates = [recording for recording in recordings if recording.skip_if_broken]
    with ThreadPoolExecutor(workers) as pool:
        return {one.name: error for one, error in zip(candidates, pool.map(first_error, candidates)) if error}


def write_dataset(
    recordings: list[Recording], args: Settings, folder: Path, settings: dict[str, Any], shard_bytes: float
) -> None:
    """Writes or resumes a dataset.

    Damage inside a video only shows when it is decoded. Checking first would double the time of every import, so the
    check runs after a failure, and the import starts again without the damaged episodes.
    """
    meta = resume.read_meta(folder)
    restart = resume.must_restart(folder, meta, settings)
    undecodable = {} if restart else meta.get("undecodable", {})
    recordings = with_same_action_width(recordings)
    while True:
        left_out.report(undecodable.items())
        recordings = [recording for recording in recordings if recording.name not in undecodable]
        episodes = make_episodes(recordings, args)
        plan = make_plan(episodes, args, folder, settings | {"undecodable": undecodable}, shard_bytes)
        missing = [episode for path, shard in plan.shards.items() if not path.exists() for episode in shard]
        needed = sum(len(one.times) * args.size**2 * (3 + bool(one.masks) / 8) + 4 * one.action.size for one in missing)
        require_room(folder, needed, "lower --size or --fps, or take another --data-dir")
        try:
            import_episodes(episodes, args, folder, plan, restart)
            return
        except UserError:
            damaged = find_undecodable(recordings, args.workers)
            if len(damaged) in (0, len(recordings)):  # if all fail, the cause is likely a flag
                raise
            undecodable = undecodable | damaged
