"""Datasets in LeRobot's formats v2.1 and v3.0."""

from __future__ import annotations

import functools
import json
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
import tyro
from tqdm import tqdm

from common import media
from common.cli import UserError
from importers.recordings import Recording, Settings


@dataclass(frozen=True, kw_only=True)
class Lerobot(Settings):
    """A robot's data set in LeRobot's format v2.1 or v3.0. Broken episodes are left out and listed."""

    folder: tyro.conf.Positional[str]
    """its folder, or its name on the Hugging Face hub (user/name)"""
    camera: str | None = None
    """which camera, if there are several"""
    action: str = "action"
    """which feature holds the actions"""


def fetch(folder: str, files: list[str]) -> Path:
    """The folder of a data set. Of one on the hub, it then holds these files."""
    if Path(folder).is_dir():
        return Path(folder)
    from huggingface_hub import snapshot_download  # only here: it takes a while

    with media.naming(Path(folder)):
        return Path(snapshot_download(folder, repo_type="dataset", allow_patterns=files))


def read_lerobot(args: Lerobot) -> list[Recording]:
    root = fetch(args.folder, ["meta/*"])
    with media.naming(root / "meta/info.json"):
        info = json.loads((root / "meta/info.json").read_text())
    cameras = [name for name, feature in info["features"].items() if feature["dtype"] == "video"]
    camera = args.camera or (cameras[0] if len(cameras) == 1 else None)
    if camera not in cameras or args.action not in info["features"]:
        raise UserError(f"{args.folder}: --camera is one of {cameras}, --action one of {[*info['features']]}")
    fetch(args.folder, ["data/*", f"videos/*{camera}/*"])

    parts = []  # of a table with all steps; rows say themselves to which episode they belong
    for path in sorted((root / "data").rglob("[!.]*.parquet")):
        with media.naming(path):
            parts.append(pd.read_parquet(path, columns=["episode_index", "frame_index", args.action]))
    actions = dict(iter(pd.concat(parts).sort_values("frame_index").groupby("episode_index")[args.action]))
    if info["codebase_version"] < "v3":
        episodes = pd.read_json(root / "meta/episodes.jsonl", lines=True)
    else:  # a video holds many episodes
        episodes = pd.read_parquet(root / "meta/episodes")
        episodes.columns = episodes.columns.str.removeprefix(f"videos/{camera}/")

    frame_times, half = functools.lru_cache(media.frame_times), 0.5 / info["fps"]
    recordings = []
    for episode in tqdm(episodes.to_dict("records"), "looking at episodes"):
        number = episode["episode_index"]
        episode["episode_chunk"] = number // info["chunks_size"]
        clip = root / info["video_path"].format(video_key=camera, **episode)
        begin, end = episode.get("from_timestamp", -np.inf), episode.get("to_timestamp", np.inf)
        try:
            times = frame_times(clip)
            times = times[(begin - half < times) & (times < end - half)]
            rows = actions.get(number, ())
            if len(times) != len(rows):
                raise UserError(f"{clip} has {len(times)} frames for {len(rows)} rows in the tables")
            action = np.stack(rows).reshape(len(rows), -1)
            recordings.append(Recording(clip, f"episode {number}", times, np.arange(len(times)), action))
        except UserError as error:
            tqdm.write(f"left out: episode {number}: {error}")
    return recordings
