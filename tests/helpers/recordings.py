"""The whole way on real files: a Meta-World dataset as mp4 files, a few with CSV actions in other units, to a policy.

It imports the files, makes masks, labels and a keypoint policy, and lets a Controller drive the simulator.
"""

from __future__ import annotations

import contextlib
import shlex
from dataclasses import dataclass
from pathlib import Path

import av
import numpy as np
import pandas as pd
import tyro

import import_data
import make_masks
from benchmarks.ten_episodes import EVAL_SEED, SEGMENTER
from common.cli import atomic_path, keep_settings
from common.data import Dataset
from common.evaluation import episode_seed
from common.sim.envs import make_test_env
from robots import keypoint_policy, label_actions
from trained.control import Controller

NAME = "recorded"
COLUMNS = ["dx_mm", "dy_mm", "dz_mm", "grip_percent"]
SCALE, OFFSET = np.array([10, 10, 10, 50]), np.array([0, 0, 0, 50])
ZOOM = 2


@dataclass
class Args:
    env: str = "push"
    source_dir: Path = Path("data/ten-episodes")
    """folder of the rendered dataset, of 128 pixels"""
    folder: Path = Path("runs/recordings")
    """for the recordings, their dataset and the run"""
    labelled: int = 10
    """train episodes that get a CSV file"""
    seed: int = 1
    policy_flags: str = ""
    """further flags of keypoint_policy.py"""
    eval_episodes: int = 50
    eval_steps: int = 200
    zoom: int = ZOOM
    """the camera's frames are so much larger than the dataset's"""


def film(frame: np.ndarray, zoom: int = ZOOM) -> np.ndarray:
    """What a camera of 4:3 sees: the frame, larger, between two black bars."""
    frame = frame.repeat(zoom, axis=0).repeat(zoom, axis=1)
    bar = len(frame) // 12 * 2
    return np.pad(frame, ((0, 0), (bar, bar), (0, 0)))


def write_recordings(folder: Path, dataset: Dataset, labelled: np.ndarray, zoom: int = ZOOM) -> None:
    """An H.264 file with the encoder's default quality for each episode, and a CSV file for the labelled ones."""
    for episode, t in enumerate(np.split(np.arange(dataset.shard_start[-1]), dataset.episode_start[1:-1])):
        name = f"{dataset.split}/take{episode}"
        if (folder / f"videos/{name}.mp4").exists():
            continue
        if episode in labelled:
            with atomic_path(folder / f"actions/{name}.csv") as path:
                pd.DataFrame(dataset.rows["action"][t[:-1]] * SCALE + OFFSET, columns=COLUMNS).to_csv(path, index=False)
        frames = [film(frame, zoom) for frame in dataset.read("frames", t[:, None])[:, 0].numpy()]
        with atomic_path(folder / f"videos/{name}.mp4") as path, av.open(str(path), "w") as container:
            stream = container.add_stream("h264", rate=30, options={"preset": "veryfast"})
            stream.height, stream.width, _ = frames[0].shape
            for frame in frames:
                container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
            container.mux(stream.encode())


def drive(controller: Controller, test_set: Dataset, args: Args) -> list[bool]:
    """Whether each episode succeeded."""
    successes = []
    with contextlib.closing(make_test_env(test_set.meta, test_set.render, None, args.eval_steps)) as env:
        for episode in range(args.eval_episodes):
            observation, _ = env.reset(seed=episode_seed(episode, EVAL_SEED + args.seed))
            controller.reset()
            success = truncated = False
            while not (success or truncated):
                action = controller(film(observation["distractor/observation"], args.zoom))
                observation, _, success, truncated, _ = env.step((action - OFFSET) / SCALE)
            successes.append(success)
    return successes


def main(args: Args) -> float:
    folder = args.folder / args.env
    keep_settings(folder / "camera.json", {"zoom": args.zoom}, "Take another --folder.")
    train_set, test_set = (Dataset(args.source_dir, args.env, split) for split in ("train", "test"))
    first_transitions = [t[0] for t in train_set.labelling_order(args.seed)[: args.labelled]]
    write_recordings(folder, train_set, train_set.episode_of(np.array(first_transitions)), args.zoom)
    write_recordings(folder, test_set, np.array([0]), args.zoom)

    data = ["--data-dir", str(folder / "data")]
    source = [str(folder / "videos"), "--actions", str(folder / "actions"), "--size", str(train_set.image_size)]
    import_data.main(tyro.cli(import_data.Source, args=["videos", *source, "--name", NAME, *data]))
    make_masks.main(make_masks.Args(NAME, student=SEGMENTER, data_dir=folder / "data"))
    label_actions.main(label_actions.Args(NAME, mask_source="sam", export=folder / "export", data_dir=folder / "data"))
    flags = ["--env", NAME, "--mask-source", "sam", "--seed", str(args.seed), *shlex.split(args.policy_flags), *data]
    flags += ["--runs-dir", str(folder / "runs"), "--variant", "default"]
    keypoint_policy.main(tyro.cli(keypoint_policy.Args, args=flags))

    controller = Controller(folder / f"runs/keypoint_policy/{NAME}/default/seed{args.seed}")
    success_rate = float(np.mean(drive(controller, test_set, args)))
    print(f"success rate {success_rate:.2f}")
    return success_rate
