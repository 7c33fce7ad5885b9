"""Make a dataset from your own videos, robot demonstrations or published data; all method scripts train on it.

    python import_data.py videos DIR --name mine --size 128 --fps 10
    python import_data.py lerobot DIR --name robot --fps 10
    python import_data.py arrays demos.hdf5 --name lift --camera agentview_image
    python import_data.py videos MORE --name robot --add
    python import_data.py authors push
    python import_data.py legacy DIR --data-dir NEW

Writes data/<name>, for --env NAME. If DIR has folders train and test, these are the splits; otherwise the last tenth of
the episodes is held out. episodes.csv lists the source of each episode. Masks are optional, and make_masks.py adds
them later; some recordings, or all, may lack actions. `authors` imports a task's data as the paper's authors published
it; `legacy` converts datasets and runs of earlier versions. See docs/videos.md.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

from common import locks
from common.arguments import parse_flags, validate_args
from common.cli import UserError, keep_settings, refuse_pointer
from common.tasks import TASKS
from lamtools.importers import adding, content, identity, left_out, pixels, repeats, resume
from lamtools.importers.arrays import Arrays, read_arrays
from lamtools.importers.authors import (
    Authors,
    import_published,
    keep_strength,
    published_columns,
)
from lamtools.importers.dataset import write_dataset
from lamtools.importers.lerobot import Lerobot, read_lerobot
from lamtools.importers.recordings import SPLITS, Recording, Settings
from lamtools.importers.videos import Videos, read_videos
from lamtools.migrate import legacy

SHARD_BYTES = 250e6
NOT_KEPT = ("data_dir", "workers", "strength", "add", "inherited")  # flags that meta.json leaves out
Source = Videos | Lerobot | Arrays | Authors | legacy.Legacy


def read(args: Videos | Lerobot | Arrays, only_frames: bool = False) -> list[Recording]:
    """The recordings of a source, with the views of all chosen cameras."""
    if isinstance(args, Videos):
        recordings = read_videos(args, only_frames)
    else:
        args = replace(args, action="none", actions=None) if only_frames else args
        recordings = read_lerobot(args) if isinstance(args, Lerobot) else read_arrays(args)
    content.report_fit(recordings, args)
    if args.uneven_steps != "keep":
        recordings = recordings if only_frames else repeats.without_frozen(recordings)  # a second view may rest
        if not (args.data_dir / args.name / "meta.json").exists() or args.add:  # a begun import has passed this check
            repeats.check_repeats(recordings, args)
    if not args.second_camera:
        return recordings
    seconds = read(replace(args, camera=args.second_camera, second_camera=None), only_frames=True)
    return pixels.with_second_camera(recordings, seconds, args)


def make(args: Videos | Lerobot | Arrays, folder: Path, settings: dict[str, Any]) -> None:
    """Imports recordings: plans all shards, and writes those that are missing."""
    with left_out.together():
        recordings = read(args)
        if not recordings:
            for path in filter(Path.is_file, [Path(args.folder), *sorted(Path(args.folder).rglob("*.*"))]):
                refuse_pointer(path)
            chosen = f" in --episodes {args.episodes}" if args.episodes else ""
            raise UserError(f"{args.folder} has no readable episode{chosen}")
    if args.add:
        recordings = identity.without_held(recordings, args)
    if not recordings:
        raise identity.NothingNewError(f"{args.data_dir / args.name} already holds these recordings of {args.folder}")
    recordings = identity.without_copies(recordings, args)
    write_dataset(recordings, args, folder, {"folder": args.folder} | settings, SHARD_BYTES)


def summarise(args: Settings | Authors, folder: Path) -> None:
    """Prints the size of each split, and draws some of its frames."""
    from common.data import Dataset  # only here: they import torch, which no worker needs
    from common.pictures import contact_sheet

    renders = resume.read_meta(folder)["renders"]
    for split in SPLITS:
        data, *others = [Dataset(args.data_dir, args.name, split, render=render) for render in renders]
        if isinstance(args, Authors) and split == "train":
            keep_strength(args.strength, data)
        contact_sheet(folder / f"{split}.png", data, *others)
        print(f"{data.folder}: {len(data.transitions):,} transitions in {len(data.episode_start) - 1:,} episodes")


def write(args: Videos | Lerobot | Arrays | Authors, folder: Path) -> None:
    """Begins, resumes or grows the dataset, or finds it finished."""
    meta = resume.read_meta(folder)
    if isinstance(args, Settings) and args.add:
        args = adding.with_settings_of(folder, meta, args)
    settings = {name: value for name, value in vars(args).items() if name not in NOT_KEPT}
    if isinstance(args, Authors):
        settings = meta | settings | {"renders": [*published_columns(args)]}
        if meta:
            keep_settings(folder / "meta.json", settings, resume.advice(folder))
        if not resume.is_complete(folder, meta):
            resume.remove_partial_files(folder)
            import_published(args, folder, settings, SHARD_BYTES)
    else:
        if args.name in TASKS:
            raise UserError(f"--name must not be a task's, as {args.name} is")
        args.check()
        resume.remove_partial_files(folder)
        settings["reduce"] = args.reduce or "last"
        settings |= resume.describe_sources(settings, args.data_dir)
        unlinked = resume.without_links(meta, settings, args.data_dir)  # if any, only reading the source shows a change
        settings |= unlinked
        if args.add:
            is_on_hub = not settings["files"]
            adding.add(args, folder, settings, make, is_unsure=is_on_hub or bool(unlinked))
        elif resume.must_restart(folder, meta, settings):
            make(args, folder, settings)
        elif unlinked or not resume.is_complete(folder, meta):
            make(replace(args, **resume.former_settings(folder, meta)), folder, settings)


def import_lock(folder: Path) -> BinaryIO:
    """Waits for any other import under this name, whose shards would mix with this one's."""
    path = folder.with_name(f".{folder.name}.import.lock")
    try:
        return locks.lock(path, wait=False)
    except BlockingIOError:
        print(f"{folder}: waiting for another import under this name to end", flush=True)
        return locks.lock(path, wait=True)


def main(args: Source) -> None:
    validate_args(args)
    if isinstance(args, legacy.Legacy):
        legacy.convert(args)
        return
    folder = args.data_dir / args.name
    with import_lock(folder):
        write(args, folder)
        summarise(args, folder)


if __name__ == "__main__":
    main(parse_flags(Source, sys.argv[1:], __doc__))
