"""Turns recordings into a dataset: plans episodes, splits and shards, then writes the shards that are missing."""

from __future__ import annotations

import csv
import io
import math
import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mode
from typing import Any

import numpy as np
from tqdm import tqdm

from common.action_columns import Column
from common.cli import UserError, atomic_path, in_processes, write_json
from lamtools.importers.actions.clock import RESTS
from lamtools.importers.dataset import content, resume
from lamtools.importers.dataset.columns import with_columns
from lamtools.importers.dataset.identity import MAX_NAMED
from lamtools.importers.dataset.shards import check_mask_shape, has_actions_of, make_shard, starts_with
from lamtools.importers.files import left_out
from lamtools.importers.recordings import (
    SPLITS,
    Recording,
    Settings,
    assign_splits,
    cut,
    decoded,
    normalise_actions,
    with_same_action_width,
)


@dataclass
class Plan:
    meta: dict[str, Any]
    shards: dict[Path, list[Recording]]
    listing: bytes  # episodes.csv


def report_unlogged(recordings: list[Recording]) -> None:
    counts = [
        f"{np.sum(~one.logged):,} of {one.name}"
        for one in recordings
        if one.logged is not None and not one.logged.all() and one.action_frames is None
    ]
    if counts:
        more = f" and some of {len(counts) - MAX_NAMED:,} more" if counts[MAX_NAMED:] else ""
        print(f"left out: frames that no row of actions covers: {', '.join(counts[:MAX_NAMED])}{more}")
        if any(one.log and (one.log.end[:-1] < one.log.start[1:]).any() for one in recordings):
            print(RESTS)


def make_episodes(
    recordings: list[Recording], args: Settings, source: str, fixed: list[Column] | None = None
) -> list[Recording]:
    episodes, too_short = [], []
    for recording in with_columns(recordings, args, fixed) if recordings else ():
        parts = cut(recording, args)
        if not parts:
            too_short.append(recording.name)
        episodes += parts
    left_out.report((name, "it gives no episode of two or more frames") for name in too_short)
    report_unlogged(recordings)
    if args.clip_seconds:
        assign_splits(episodes, args.test, args.add)
    else:  # a recording that a stalled log has cut stays in one split
        whole = {episode.name: episode for episode in episodes}
        assign_splits([*whole.values()], args.test, args.add)
        for episode in episodes:
            episode.split = whole[episode.name].split
    if args.add and episodes:
        return episodes
    if missing := sorted({*SPLITS} - {episode.split for episode in episodes}):
        if len(episodes) == 1 and not episodes[0].skip_if_broken:
            raise UserError(
                f"{source}: 1 episodes in its videos and folders of images, but each split needs one; "
                "--clip-seconds makes more"
            )
        raise UserError(f"{source} has {len(episodes)} usable episodes, which leaves none for the {missing[0]} split")
    return episodes


def count_labelled(episodes: list[Recording]) -> dict[str, int]:
    """How many episodes of each split have actions. Prints it, unless none has."""
    counts = {split: sum(one.is_labelled for one in episodes if one.split == split) for split in SPLITS}
    if total := sum(counts.values()):
        print(f"{total} of {len(episodes)} episodes have actions: {counts['train']} in train, {counts['test']} in test")
    return counts


def make_plan(
    episodes: list[Recording],
    args: Settings,
    folder: Path,
    settings: dict[str, Any],
    shard_bytes: float,
    fixed: list[Column] | None = None,
) -> Plan:
    meta: dict[str, Any] = settings | {"renders": ["video"], "image_size": args.size, "shards": {}}
    meta |= normalise_actions(episodes, fixed)
    meta["labelled_episodes"] = count_labelled(episodes)
    meta["applied_flip"] = mode(episode.flip for episode in episodes)
    meta["depth_range"] = next((episode.depth_range for episode in episodes if episode.depth_range), None)
    shards = {}
    listing = io.StringIO()
    table = csv.writer(listing, lineterminator="\n")
    table.writerow(["split", "episode", "recording", "start_seconds", "frames"])
    for split in SPLITS:
        chosen = [episode for episode in episodes if episode.split == split]
        table.writerows((split, n, one.name, float(one.times[0]), len(one.times)) for n, one in enumerate(chosen))
        size = sum(len(episode.times) for episode in chosen) * args.size**2 * 3
        count = min(len(chosen), math.ceil(size / shard_bytes))
        parts = np.array_split(np.arange(len(chosen)), count) if chosen else []
        meta["shards"][split] = len(parts)
        for shard, part in enumerate(parts):
            shards[folder / split / f"{shard:05d}.h5"] = [chosen[number] for number in part]
    return Plan(meta, shards, listing.getvalue().encode(errors="replace"))


def check_disk_space(plan: Plan, folder: Path, size: int) -> None:
    episodes = [episode for path, shard in plan.shards.items() if not path.exists() for episode in shard]
    needed = sum(len(one.times) * size**2 * (3 + bool(one.masks) / 8) + 4 * one.action.size for one in episodes)
    free = shutil.disk_usage(next(path for path in (folder, *folder.parents) if path.exists())).free
    if needed > free:
        raise UserError(
            f"{folder} needs {needed / 1e9:,.1f} GB, but {free / 1e9:,.1f} GB are free; "
            "lower --size or --fps, or take another --data-dir"
        )


def source_shapes(episodes: list[Recording]) -> list[tuple[int, ...]]:
    """Height and width of the source frames, to check later masks against. Also checks those given now."""
    shapes = set()
    for episode in {episode.clip: episode for episode in reversed(episodes)}.values():
        frame = next(decoded(episode))
        shapes.add(frame.shape[:2])
        if episode.mask_reader:
            check_mask_shape(episode, next(episode.mask_reader.read([0])), frame)
    return sorted(shapes)


def has_same_episodes(plan: Plan, folder: Path, meta: dict[str, Any]) -> bool:
    listing = folder / "episodes.csv"
    listed = listing.read_bytes() if listing.exists() else plan.listing
    if "added" in meta:
        return meta["added"][0]["first_shards"] == plan.meta["shards"] and listed.startswith(plan.listing)
    return meta.get("shards") == plan.meta["shards"] and listed == plan.listing


def has_same_content(plan: Plan, meta: dict[str, Any], args: Settings) -> bool:
    """An earlier version may have read the same files differently; its shards must not be mixed with new ones."""
    if meta["action_dim"] != plan.meta["action_dim"]:
        return False
    if not all(np.allclose(meta[name], plan.meta[name]) for name in ("action_low", "action_high")):
        return False
    written = {path: episodes for path, episodes in plan.shards.items() if path.exists()}
    return all(has_actions_of(path, shard) and starts_with(path, shard, args) for path, shard in written.items())


def has_same_frames(plan: Plan, args: Settings) -> bool:
    """Whether masks that were made for the stored frames still fit."""
    written = {path: episodes[0] for path, episodes in plan.shards.items() if path.exists()}
    return all(starts_with(path, [replace(first, masks=None)], args) for path, first in written.items())


def import_episodes(episodes: list[Recording], args: Settings, folder: Path, plan: Plan, restart: bool) -> None:
    meta = resume.read_meta(folder)
    same_episodes = has_same_episodes(plan, folder, meta)
    can_resume = not restart and same_episodes and has_same_content(plan, meta, args)
    if not can_resume:
        if "added" in meta:
            raise UserError(f"{folder} has grown, so its first import can no longer change. Take another --name.")
        if resume.is_in_use(folder, meta) and not (restart and same_episodes and has_same_frames(plan, args)):
            raise UserError(f"{folder}: its input is now read differently. Take another --name, or delete {folder}.")
        plan.meta["source_shapes"] = source_shapes(episodes)
        if stale := resume.written_shards(folder, meta):
            print(f"{folder}: its shards no longer match the input, and are written again")
        for path in stale:
            path.unlink()
        write_json(folder / "meta.json", plan.meta)
    if "added" not in meta:
        with atomic_path(folder / "episodes.csv") as temporary:
            temporary.write_bytes(plan.listing)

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
            for _ in decoded(recording):
                pass
        except UserError as error:
            return str(error)
        return None

    candidates = [recording for recording in recordings if recording.skip_if_broken]
    with ThreadPoolExecutor(workers) as pool:
        return {one.name: error for one, error in zip(candidates, pool.map(first_error, candidates)) if error}


def write_dataset(
    recordings: list[Recording],
    args: Settings,
    folder: Path,
    settings: dict[str, Any],
    shard_bytes: float,
    fixed: list[Column] | None = None,
) -> None:
    """Writes or resumes a dataset. `fixed` are the action columns of another one, which it is going to join.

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
        episodes = make_episodes(recordings, args, settings["folder"], fixed)
        plan = make_plan(episodes, args, folder, settings | {"undecodable": undecodable}, shard_bytes, fixed)
        check_disk_space(plan, folder, args.size)
        try:
            import_episodes(episodes, args, folder, plan, restart)
            return
        except UserError:
            damaged = find_undecodable(recordings, args.workers)
            if len(damaged) in (0, len(recordings)):  # if all fail, the cause is likely a flag
                raise
            undecodable = undecodable | damaged
