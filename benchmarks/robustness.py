"""Success on push when the camera is bumped, the light changes, or the demonstrator pauses.

    python -m benchmarks.robustness --training plain --cameras none shift turn zoom gain drift all
    python -m benchmarks.robustness --training half-changed
    python -m benchmarks.robustness --training pauses

The demonstrations become H.264 files, ten of them with actions, and take the path of a user's recordings. A Controller
then drives the simulator. All policies learn from the same demonstrations, and play the same episodes.
"""

from __future__ import annotations

import contextlib
import shlex
import shutil
import sys
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

import cv2
import numpy as np
import pandas as pd
import tyro

import import_data
import make_dataset
import make_masks
from benchmarks import demo
from benchmarks.changes import CAMERAS, KINDS, Change, enlarged
from benchmarks.records import origin
from benchmarks.ten_episodes import EVAL_SEED, SEGMENTER
from common.arguments import parse_flags
from common.cli import UserError, atomic_path, keep_settings, read_json, write_json
from common.data import Dataset
from common.evaluation import episode_seed
from common.intervals import rate_interval
from common.sim.distractors import BackgroundPlayer, DistractorConfig, load_clips
from common.sim.envs import make_test_env
from common.tasks import get_task
from common.video import write_h264
from robots import keypoint_policy, label_actions
from trained.control import Controller

DATA = (
    "--env push --quick --seed 2 --image-size 128 --renders clean distractor --quality draft --episode-length 200 "
    "--train-transitions 12000 --test-transitions 300 --shard-transitions 2000 --workers 1"
)
FPS = 30
LABELLED = 10
SEED = 1


@dataclass
class Args:
    training: Literal["plain", "half-changed", "pauses", "shipped"] = "plain"
    """half-changed: every other video has all changes; pauses: each has three of up to a second, at its start, within
    it and at its end; shipped: the policy in pretrained/, which learned from exact renders"""
    cameras: tuple[str, ...] = ("none",)
    """changes in the rollouts: none, shift, turn, zoom, gain, drift or all"""
    align: bool = True
    """--no-align: a control, in which the Controller takes the frames as they are"""
    episodes: int = 100
    steps: int = 150
    davis_dir: Path = Path("data/DAVIS")
    folder: Path = Path("runs/robustness")
    """for the rendered dataset, the recordings and the runs"""
    data_flags: str = ""
    """further flags of make_dataset.py"""
    policy_flags: str = ""
    """further flags of keypoint_policy.py"""
    record: Path | None = None
    """a JSON file to add the results to"""


def with_pauses(t: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """An episode's frames, of which the first, the last and one between are held for up to a second."""
    repeats = np.ones(len(t), np.int64)
    repeats[[0, int(rng.integers(1, len(t) - 1)), -1]] += rng.integers(0, FPS + 1, 3)
    return t.repeat(repeats)


def demonstrations(args: Args, split: str) -> Iterator[tuple[list[np.ndarray], np.ndarray]]:
    """The camera's frames and the actions of each episode. The background plays on during a pause."""
    clean, distracted = (Dataset(args.folder / "data", "push", split, render=name) for name in ("clean", "distractor"))
    config = DistractorConfig(clean.meta["backgrounds"], davis_dir=args.davis_dir, num_videos=clean.meta["num_videos"])
    clips = load_clips(config, get_task("push"), split, clean.image_size)
    for episode, t in enumerate(np.split(np.arange(clean.shard_start[-1]), clean.episode_start[1:-1])):
        rng = np.random.default_rng([SEED, episode, split == "test"])
        player = BackgroundPlayer(clips, rng)
        change = Change(KINDS if args.training == "half-changed" and episode % 2 else (), rng)
        t = with_pauses(t, rng) if args.training == "pauses" else t
        frames = []
        for step, (frame, other) in enumerate(
            zip(*(one.read("frames", t[None])[0].numpy() for one in (clean, distracted)))
        ):
            frames.append(change(enlarged(np.where((frame == other).all(2, keepdims=True), frame, player.frame)), step))
            player.step()
        actions = pd.DataFrame(clean.rows["action"][t[:-1]]).ffill().to_numpy(copy=True)
        actions[np.diff(t) == 0, :3] = 0  # the hand waits, and the gripper keeps its command
        yield frames, actions


def record_dataset(args: Args) -> None:
    """Films the demonstrations, imports them and makes their masks."""
    folder, data_dir = args.folder / args.training, args.folder / "data"
    for split in ("train", "test"):
        for episode, (frames, actions) in enumerate(demonstrations(args, split)):
            name = f"{split}/take{episode}"
            if not (folder / f"videos/{name}.mp4").exists():
                if episode < LABELLED:
                    with atomic_path(folder / f"actions/{name}.csv") as path:
                        pd.DataFrame(actions, columns=["dx", "dy", "dz", "grip"]).to_csv(path, index=False)
                write_h264(folder / f"videos/{name}.mp4", frames, FPS, crf=18)
    source = ["videos", folder / "videos", "--actions", folder / "actions", "--size", 128, "--workers", 1]
    words = [*source, "--name", args.training, "--data-dir", data_dir]
    import_data.main(tyro.cli(import_data.Source, args=[*map(str, words)]))
    make_masks.main(make_masks.Args(args.training, student=SEGMENTER, data_dir=data_dir))


def train(args: Args) -> Path:
    """Returns the folder of the finished run."""
    run = args.folder / "runs" / "keypoint_policy" / args.training / "default" / f"seed{SEED}"
    if args.training == "shipped":
        return shipped_run(run)
    data_dir = args.folder / "data"
    if not (data_dir / args.training / "sam.quality.json").exists():
        record_dataset(args)
    label_actions.main(label_actions.Args(args.training, mask_source="sam", data_dir=data_dir))
    flags = ["--env", args.training, "--mask-source", "sam", "--variant", "default", *shlex.split(args.policy_flags)]
    flags += ["--data-dir", str(data_dir), "--runs-dir", str(args.folder / "runs")]
    keypoint_policy.main(tyro.cli(keypoint_policy.Args, args=flags))
    return run


def shipped_run(folder: Path) -> Path:
    """Writes what a Controller needs around the policy in pretrained/."""
    write_json(folder / "args.json", {"data.image_size": demo.IMAGE_SIZE, "data.action_dim": 4})
    args = asdict(keypoint_policy.Args())
    write_json(folder / "result.json", {"script": "keypoint_policy", "args": args, "stages": {}, "policy-0": {}})
    shutil.copy(keypoint_policy.__file__, folder)
    shutil.copy(demo.Args.weights, folder / "policy.pt")
    return folder


def drive(controller: Controller, camera: str, args: Args) -> dict[str, object]:
    meta = read_json(args.folder / "data/push/meta.json")
    successes, matches = [], []
    with contextlib.closing(make_test_env(meta, "distractor", args.davis_dir, args.steps)) as env:
        for episode in range(args.episodes):
            change = Change(CAMERAS[camera], np.random.default_rng([EVAL_SEED, episode]))
            observation, _ = env.reset(seed=episode_seed(episode, EVAL_SEED + SEED))
            controller.reset()
            for step in range(args.steps):
                frame = observation["distractor/observation"]
                if args.training == "shipped":  # a renderer's camera that has moved mixes no colors either
                    frame = change(frame, step, cv2.INTER_NEAREST)
                else:
                    frame = change(enlarged(frame), step)
                observation, _, success, _, _ = env.step(controller(frame))
                matches.append(controller.match)
                if success:
                    break
            successes.append(success)
    return {
        "success_rate": float(np.mean(successes)),
        "success_rate_ci95": rate_interval(successes),
        "outcomes": "".join(str(int(success)) for success in successes),
        "least_match": min((match for match in matches if match is not None), default=None),
    }


def main(args: Args) -> None:
    if unknown := [camera for camera in args.cameras if camera not in CAMERAS]:
        raise UserError(f"--cameras {unknown[0]}: take some of {', '.join(CAMERAS)}")
    keep_settings(args.folder / "settings.json", {"data_flags": args.data_flags}, "Take another --folder.")
    words = [*DATA.split(), "--davis-dir", str(args.davis_dir), "--data-dir", str(args.folder / "data")]
    words += shlex.split(args.data_flags)
    if not (args.folder / "data/push/episodes.png").exists():
        make_dataset.main(tyro.cli(make_dataset.Args, args=words, default=make_dataset.defaults("push", True)))
    provenance = origin("torch", "opencv-python-headless", "av")
    controller = Controller(train(args), "cpu", align=args.align)
    for camera in args.cameras:
        name = f"{args.training}, {camera}{'' if args.align else ', not aligned'}"
        result = drive(controller, camera, args)
        print(f"{name}: success rate {result['success_rate']:.2f} in {args.episodes} episodes", flush=True)
        if args.record:
            earlier = read_json(args.record) if args.record.exists() else {}
            write_json(args.record, earlier | {name: provenance | result})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
