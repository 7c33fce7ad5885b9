"""Make a data set of your own videos, a robot's recordings or published data; all method scripts train on it.

    python import_data.py videos DIR --name mine --size 128 --fps 10
    python import_data.py lerobot DIR --name robot --fps 10
    python import_data.py authors push

Writes data/<name>, for --env NAME. If DIR has folders train and test, these are the splits; else the last tenth of the
episodes, in the order of their names, is for testing. episodes.csv says where each comes from. Masks and actions may be
absent; make_masks.py makes masks later. `authors` takes a task's data as the paper's authors published it.
"""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path
from typing import Any

import tyro

from common.cli import UserError, keep_settings
from common.tasks import TASKS
from importers.authors import (
    Authors,
    convert,
    episode_ends,
    import_published,
    keep_strength,
    published_columns,
    unfinished_episode,
    write_published,
)
from importers.lerobot import Lerobot, fetch, read_lerobot
from importers.recordings import PERCENTILES, SPLITS, Recording, Settings, as_categories, cut, normalise_actions
from importers.shards import make_shard, write_dataset
from importers.videos import Videos, beside, read_actions, read_videos

# With the names that other code may import from here, although they are defined in importers/.
__all__ = [
    "PERCENTILES",
    "SHARD_BYTES",
    "SPLITS",
    "Authors",
    "Lerobot",
    "Recording",
    "Settings",
    "Videos",
    "as_categories",
    "beside",
    "convert",
    "cut",
    "episode_ends",
    "fetch",
    "keep_strength",
    "main",
    "make",
    "make_published",
    "make_shard",
    "normalise_actions",
    "published_columns",
    "read_actions",
    "read_lerobot",
    "read_videos",
    "unfinished_episode",
    "write_published",
]

SHARD_BYTES = 250e6


def make(args: Videos | Lerobot, folder: Path, settings: dict[str, Any]) -> None:
    """Imports recordings: plans all shards, and writes those that are missing."""
    recordings = read_videos(args) if isinstance(args, Videos) else read_lerobot(args)
    write_dataset(recordings, args, folder, settings, SHARD_BYTES)


def make_published(args: Authors, folder: Path, settings: dict[str, Any]) -> None:
    """The same for the authors' data."""
    import_published(args, folder, settings, SHARD_BYTES)


def main(args: Videos | Lerobot | Authors) -> None:
    from common.data import Dataset  # only here: they import torch, which no worker needs
    from common.pictures import contact_sheet

    folder = args.data_dir / args.name
    settings = {name: value for name, value in asdict(args).items() if name not in ("data_dir", "workers", "strength")}
    if isinstance(args, Authors):
        settings["renders"] = [*published_columns(args)]
    else:
        if args.name in TASKS or args.size % 8:
            raise UserError("--name must not be a task's, and --size a multiple of 8")
        sources = [Path(source) for name in ("folder", "masks", "actions") if (source := getattr(args, name, None))]
        files = [path.stat().st_mtime for source in sources for path in source.rglob("[!.]*") if path.is_file()]
        settings |= {"files": len(files), "newest": int(max(files, default=0))}
    made = json.loads((folder / "meta.json").read_text()) if (folder / "meta.json").exists() else {}
    if not made and any(folder.glob("*/*.h5")):
        raise UserError(f"{folder} holds files of an earlier version; delete it, or take another --name")
    if made:  # what else it says follows from the settings
        keep_settings(folder / "meta.json", made | settings, f"Repeat them, take another --name, or delete {folder}.")
    if not made or len([*folder.glob("*/?????.h5")]) < sum(made["shards"].values()):
        (make_published if isinstance(args, Authors) else make)(args, folder, made | settings)
    renders = json.loads((folder / "meta.json").read_text())["renders"]
    for split in SPLITS:
        data, *others = [Dataset(args.data_dir, args.name, split, render=render) for render in renders]
        if isinstance(args, Authors) and split == "train":
            keep_strength(args.strength, data)
        contact_sheet(folder / f"{split}.png", data, *others)
        print(f"{data.folder}: {len(data.transitions):,} transitions in {len(data.episode_start) - 1:,} episodes")


if __name__ == "__main__":
    main(tyro.cli(Videos | Lerobot | Authors, description=__doc__))
