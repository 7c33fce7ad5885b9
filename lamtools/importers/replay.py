"""Recovers the source's frame numbers and times for imports that did not store them."""

from __future__ import annotations

import contextlib
import io
from collections import Counter
from dataclasses import fields
from pathlib import Path
from typing import Any

import numpy as np

from common import media
from common.cli import UserError
from lamtools.importers.arrays import Arrays, read_arrays
from lamtools.importers.episodes import cut
from lamtools.importers.lerobot import Lerobot, read_lerobot
from lamtools.importers.recordings import Recording
from lamtools.importers.resume import source_kind
from lamtools.importers.time_step import divides, frames_at_rate, frames_on_display
from lamtools.importers.videos import Videos, read_videos
from lamtools.recordings.sources import UNKNOWN_FRAME

IRRELEVANT = {"folder", "action", "actions", "action_columns", "action_shift", "masks", "mask_labels", "pixel_range"}


def former_frames_at_rate(times: np.ndarray, fps: float) -> np.ndarray:
    """These imports counted a clock's ticks only if its timestamps had jitter, and took any --fps."""
    if len(times) > 1 and np.ptp(gaps := np.diff(times)) > media.SAME_TIME and np.median(gaps) > 0:
        if divides(fps, len(gaps) / gaps.sum()):
            return frames_at_rate(times, fps)
    return frames_on_display(times, fps)


def read_again(folder: Path, meta: dict[str, Any]) -> list[Recording]:
    """The episodes of the first import, without masks and actions."""

    def flags(source: type) -> dict[str, Any]:
        kept = {field.name: meta[field.name] for field in fields(source) if field.name in meta.keys() - IRRELEVANT}
        kept["uneven_steps"] = "keep"  # these imports cut no episode at a stall
        return kept | {"data_dir": folder.parent, "name": folder.name, "test": 0}  # the listing has the splits

    args: Videos | Lerobot | Arrays
    if source_kind(meta) == "arrays":
        args = Arrays(folder=Path(meta["folder"]), action="none", **flags(Arrays))
        recordings = read_arrays(args)
    elif source_kind(meta) == "lerobot":
        args = Lerobot(folder=meta["folder"], action="none", **flags(Lerobot))
        recordings = read_lerobot(args)
    else:
        args = Videos(folder=Path(meta["folder"]), **flags(Videos))
        recordings = read_videos(args)
    return [episode for recording in recordings for episode in cut(recording, args, former_frames_at_rate)]


def replay(
    folder: Path, meta: dict[str, Any], listing: list[dict[str, str]], split: str
) -> tuple[np.ndarray, np.ndarray]:
    """Frame numbers and times for a split's rows of episodes.csv, from the source if it is still there.

    Without it, the flags give only the times after --fps, and otherwise only the numbers.
    """
    episodes = {}
    if "folder" in meta and Path(meta["folder"]).exists():
        silence = io.StringIO()
        with contextlib.suppress(UserError), contextlib.redirect_stdout(silence), contextlib.redirect_stderr(silence):
            episodes = {(one.name, float(one.times[0]), len(one.times)): one for one in read_again(folder, meta)}
    frames = []
    times = []
    earlier: Counter[str] = Counter()  # frames in a recording's earlier episodes
    for row in listing:
        count = int(row["frames"])
        places = earlier[row["recording"]] + np.arange(count)
        earlier[row["recording"]] += count
        if row["split"] != split:
            continue
        if episode := episodes.get((row["recording"], float(row["start_seconds"]), count)):
            frames.append(episode.frames)
            times.append(episode.times - episode.origin)
        elif meta.get("fps"):
            frames.append(np.full(count, UNKNOWN_FRAME))
            times.append(places / meta["fps"])
        else:
            frames.append(places * (meta.get("stride") or 1))
            times.append(np.full(count, np.nan))
    return np.concatenate(frames), np.concatenate(times)
