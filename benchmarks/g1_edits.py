"""Copies the G1's LeRobot dataset and edits its videos, so that a distractor plays or the hand leaves the picture.

python -m benchmarks.g1_edits G1-policy-train G1-screen --edit screen
"""

from __future__ import annotations

import functools
import shutil
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import av
import numpy as np
import tyro

from common import media
from common.arguments import parse_flags
from common.cli import UserError, atomic_path, read_json
from common.sim.distractors import BackgroundPlayer, Clip, davis_clips, read_clip

SCREEN = 5 / 16  # share of the width, at the left edge, which the right arm hardly enters


@dataclass
class Args:
    source: tyro.conf.Positional[Path]
    target: tyro.conf.Positional[Path]
    edit: Literal["screen", "cut"]
    """screen plays DAVIS clips at the left edge; cut keeps the left two thirds, which the hand enters and leaves"""
    test: float = 0.2
    """the --test of the import: this share of the episodes, the last ones, shows held-out clips"""
    davis_dir: Path = Path("data/DAVIS")


def with_screen(frames: Iterable[np.ndarray], player: BackgroundPlayer) -> Iterator[np.ndarray]:
    for frame in frames:
        width = round(SCREEN * frame.shape[1])
        left = (len(frame) - width) // 2
        yield np.hstack([player.frame[:, left : left + width], frame[:, width:]])
        player.step()


def write_video(path: Path, frames: list[np.ndarray], fps: int) -> None:
    with atomic_path(path) as temporary, av.open(str(temporary), "w") as file:
        stream = file.add_stream("libx264", fps, {"crf": "16", "preset": "ultrafast"})
        stream.height, stream.width = frames[0].shape[:2]
        for frame in frames:
            file.mux(stream.encode(av.VideoFrame.from_ndarray(np.ascontiguousarray(frame), "rgb24")))
        file.mux(stream.encode())


def main(args: Args) -> None:
    fps = read_json(args.source / "meta/info.json")["fps"]
    if args.target.exists():
        raise UserError(f"{args.target} exists; give a new folder for the copy")
    shutil.copytree(args.source, args.target, ignore=shutil.ignore_patterns("*.mp4", ".git"))
    videos = sorted((args.source / "videos").rglob("*.mp4"))
    for number, video in enumerate(videos):
        frames = list(media.frames(video))
        height, width = frames[0].shape[:2]
        if args.edit == "cut":
            frames = [frame[:, : width // 3 * 2] for frame in frames]
        else:
            split = "train" if number < len(videos) - round(args.test * len(videos)) else "test"
            paths = davis_clips(args.davis_dir, split)
            clips = [Clip(path.name, functools.partial(read_clip, path, height, "crop")) for path in paths]
            frames = list(with_screen(frames, BackgroundPlayer(clips, np.random.default_rng(number))))
        write_video(args.target / video.relative_to(args.source), frames, fps)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
