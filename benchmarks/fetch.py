"""Success on Gymnasium-Robotics' Fetch tasks, by the manual's path for a user's own videos.

    python -m benchmarks.fetch --task push
    python -m benchmarks.fetch --task push --views 2
    python -m benchmarks.fetch --task push --labels learned --seeds 1 --cameras none all

Demonstrations become mp4 files and CSV logs. They are imported, get distilled SAM masks from one box, and actions from
ten of the logs. A Controller then drives the simulator. Rerun the same command to resume.
"""

from __future__ import annotations

import contextlib
import itertools
import shlex
import sys
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import numpy as np
import pandas as pd
import tyro

import import_data
import make_masks
import masklam
from benchmarks import fetch_sim, laptop_idm
from benchmarks.changes import CAMERAS, KINDS, Change, enlarged
from benchmarks.fetch_sim import COLUMNS, EXPERTS, Actor, Episode, RandomPlay, Simulator
from benchmarks.records import origin
from common import action_files
from common.arguments import parse_flags
from common.cli import UserError, atomic_path, keep_settings, read_json, write_json
from common.data import Dataset
from common.intervals import rate_interval
from common.video import write_h264
from robots import keypoint_policy, label_actions, labels
from trained.control import Controller

FPS = 25
LABELLED = 10
PLAY_STEPS = 60 * FPS
# The first seed of each kind of episode. The recipe was tuned on those from 0 and from 50,000.
DEMONSTRATIONS, PLAY, ROLLOUTS = 10_000, 20_000, 100_000
BOXES = {"push": "42 0 82 77", "pick-and-place": "44 0 84 82"}  # the robot in the first frame
VIEWS = ("front", "side")
TILED_BOXES = {"push": "42 0 82 39 --box 47 64 75 102", "pick-and-place": "44 0 84 41 --box 51 64 128 104"}
LATENTS = "--laptop --idm-mask --stages lam --probe-size 10 --batch-size 16 --lam-updates 1500"
LAPTOP_LATENTS = "--laptop --idm-mask --stages lam"
KEYPOINT_LATENTS = f"{LAPTOP_LATENTS} --keypoint-flow --lam-lr 0.01 --batch-size 16 --lam-updates 2000"
LatentLabels = Literal["MaskLAM", "MaskLAM-laptop", "MaskLAM-keypoints"]
Labels = Literal["learned", LatentLabels, "IDM-laptop", "play", "play+ten", "alone", "true"]


@dataclass
class Args:
    task: Literal["push", "pick-and-place"] = "push"
    labels: tuple[Labels, ...] = ("learned", "alone", "true")
    """what the policies clone. learned, MaskLAM: actions inferred from ten labelled episodes by that code or z;
    MaskLAM-laptop: by the z of the whole --laptop schedule, trained once for all seeds; IDM-laptop: by a supervised IDM
    with its encoder and masks; play: by the learned code from a minute of random play; alone: only the ten episodes;
    true: all true actions; MaskLAM-keypoints: as MaskLAM-laptop, with the recipe for recordings"""
    seeds: tuple[int, ...] = (1, 2, 3)
    """of the weights, the choice of labelled episodes and the rollouts"""
    cameras: tuple[str, ...] = ("none",)
    """changes in the rollouts: none, shift, turn, zoom, gain, drift or all"""
    half_changed: bool = False
    """every other demonstration is filmed under all changes"""
    demonstrations: int = 400
    episodes: int = 50
    """rollouts of each policy under each camera"""
    folder: Path = Path("runs/fetch")
    """for the recordings, the datasets and the runs"""
    student: Path | None = None
    """a segmenter of make_masks.py to use, instead of distilling one"""
    label_flags: str = ""
    """further flags of label_actions.py"""
    policy_flags: str = ""
    """further flags of keypoint_policy.py"""
    record: Path | None = None
    """a JSON file to add the results to"""
    views: Literal[1, 2] = field(default=1, kw_only=True)
    """2: a second camera films from the side"""

    @property
    def scene(self) -> str:
        """What the names of the demonstrations and the play begin with."""
        return f"fetch-{self.task}{'-two-views' if self.views == 2 else ''}"

    @property
    def name(self) -> str:
        """Of the dataset."""
        return f"{self.scene}{'-half-changed' if self.half_changed else ''}"


def film(folder: Path, episodes: Iterable[Episode], half_changed: bool = False) -> None:
    """Writes near-lossless videos and their logs. The last tenth is the test split."""
    episodes = list(episodes)
    for number, episode in enumerate(episodes):
        name = f"{'train' if number < int(0.9 * len(episodes)) else 'test'}/take{number:03}"
        frames = episode.frames
        if half_changed:
            change = Change(KINDS if number % 2 else (), np.random.default_rng([DEMONSTRATIONS, number]))
            frames = [change(enlarged(frame), step) for step, frame in enumerate(frames)]
        views = np.split(np.stack(frames), frames[0].shape[0] // frames[0].shape[1] or 1, axis=1)
        for stem, view in zip([f"{name}/{view}" for view in VIEWS] if views[1:] else [name], views):
            write_h264(folder / f"videos/{stem}.mp4", view, FPS, crf=10, pixel_format="yuv444p")
        with atomic_path(folder / f"actions/{name}.csv") as path:
            pd.DataFrame(episode.actions, columns=COLUMNS).to_csv(path, index=False, float_format="%.5f")


def make_dataset(args: Args, name: str, episodes: Iterable[Episode], student: Path | None) -> None:
    """Films and imports the episodes and makes their masks, unless that is done."""
    folder, data_dir = args.folder / name, args.folder / "data"
    if (data_dir / name / "sam.quality.json").exists():
        return
    if not (data_dir / name / "meta.json").exists():
        film(folder, episodes, args.half_changed and name == args.name)
    words = f"--name {name} --size {fetch_sim.SIZE} --workers 1".split()
    words += ["--actions", str(folder / "actions"), "--data-dir", str(data_dir)]
    words += ["--camera", VIEWS[0], "--second-camera", VIEWS[1]] if args.views == 2 else []
    import_data.main(tyro.cli(import_data.Source, args=["videos", str(folder / "videos"), *words]))
    boxes = (TILED_BOXES if args.views == 2 else BOXES)[args.task]
    source = ["--student", str(student)] if student else ["--distill", "--box", *boxes.split()]
    make_masks.main(make_masks.parse_args(["--env", name, "--data-dir", str(data_dir), *source]))


def play(simulator: Simulator, task: str) -> Iterable[Episode]:
    """Random play, of which the train split has about a minute."""
    steps = 0
    for episode in simulator.episodes(PLAY, lambda seed: RandomPlay(task, seed)):
        yield episode
        steps += len(episode.actions)
        if 0.9 * steps >= PLAY_STEPS:
            return


def shared_flags(args: Args, seed: int) -> list[str]:
    return ["--env", args.name, "--mask-source", "sam", "--seed", str(seed), "--data-dir", str(args.folder / "data")]


def train_latents(args: Args, flags: str, variant: str, seed: int) -> Path:
    """The folder of a MaskLAM run that has finished stage 1."""
    words = [*shared_flags(args, seed), *flags.split(), "--variant", variant, "--runs-dir", str(args.folder / "runs")]
    masklam.main(tyro.cli(masklam.Args, args=words, default=masklam.defaults(args.name, False, laptop=True)))
    return args.folder / "runs/masklam" / args.name / variant / f"seed{seed}"


def infer_actions(args: Args, source: str, seed: int) -> str:
    """Stores the actions from one source beside the dataset, and returns their name."""
    name = f"{source.replace('+', '-')}-seed{seed}"
    flags = ["--name", name, "--num-episodes", "0" if source == "play" else str(LABELLED)]
    if source == "IDM-laptop":
        laptop_idm.main([*shared_flags(args, seed), *flags])
        return name
    if source == "MaskLAM":
        flags += ["--latents", str(train_latents(args, LATENTS, "z", seed))]
    elif source == "MaskLAM-laptop":
        flags += ["--latents", str(train_latents(args, LAPTOP_LATENTS, "laptop", 1))]
    elif source == "MaskLAM-keypoints":
        flags += ["--latents", str(train_latents(args, KEYPOINT_LATENTS, "keypoints", 1))]
    if source.startswith("play"):
        flags += ["--labels-from", str(args.folder / "data" / f"{args.scene}-play")]
    words = [*shared_flags(args, seed), *flags, *shlex.split(args.label_flags)]
    label_actions.main(tyro.cli(label_actions.Args, args=words))
    return name


def label_quality(args: Args, name: str) -> dict[str, Any]:
    """What label_actions.py printed, and the error that it could not know: that on the unlabelled train episodes."""
    train_set = Dataset(args.folder / "data", args.name, "train")
    inferred, labelled = train_set.inferred_actions(name)
    others = np.setdiff1d(train_set.transitions, labelled)
    true = train_set.rows["action"][others]
    quality = read_json(action_files.settings_path(train_set, name).with_suffix(".quality.json"))
    return quality | {"unlabelled_nmse": labels.nmse(inferred[others], true, true.var(0, dtype=np.float64).mean())}


def train(args: Args, source: str, seed: int) -> tuple[Path, dict[str, Any] | None]:
    """The folder of a finished policy, and the quality of the inferred actions that it cloned."""
    actions = "true" if source == "true" else infer_actions(args, "learned" if source == "alone" else source, seed)
    flags = ["--actions", actions, "--variant", source, "--runs-dir", str(args.folder / "runs")]
    flags += ["--labelled-only"] if source == "alone" else []
    words = [*shared_flags(args, seed), *flags, *shlex.split(args.policy_flags)]
    keypoint_policy.main(tyro.cli(keypoint_policy.Args, args=words))
    run = args.folder / "runs/keypoint_policy" / args.name / source / f"seed{seed}"
    return run, None if source in ("true", "alone") else label_quality(args, actions)


def drive(simulator: Simulator, controller: Controller, camera: str, seed: int, episodes: int) -> dict[str, Any]:
    def new_actor(episode_seed: int) -> Actor:
        controller.reset()
        change = Change(CAMERAS[camera], np.random.default_rng(episode_seed))
        steps = itertools.count()
        if camera == "none":
            return lambda frame, state: controller(*np.split(frame, len(simulator.views)))
        return lambda frame, state: controller(change(enlarged(frame), next(steps)))

    successes = [each.success for each in itertools.islice(simulator.episodes(ROLLOUTS * seed, new_actor), episodes)]
    return {
        "success_rate": float(np.mean(successes)),
        "success_rate_ci95": rate_interval(successes),
        "outcomes": "".join(str(int(success)) for success in successes),
    }


def main(args: Args) -> None:
    if unknown := [camera for camera in args.cameras if camera not in CAMERAS]:
        raise UserError(f"--cameras {unknown[0]}: take some of {', '.join(CAMERAS)}")
    if min(*args.seeds, args.episodes) < 1 or args.demonstrations < 2 * LABELLED:
        raise UserError(f"--seeds and --episodes must be at least 1, and --demonstrations {2 * LABELLED}")
    if args.views == 2 and (args.half_changed or set(args.cameras) != {"none"}):
        raise UserError("--cameras and --half-changed change a single camera; leave out --views 2")
    settings = {name: getattr(args, name) for name in ("demonstrations", "student")}
    keep_settings(args.folder / "settings.json", settings, "Take another --folder.")
    with contextlib.closing(Simulator(args.task, args.views)) as simulator:
        provenance = origin("torch", "gymnasium-robotics", "mujoco", "av")
        solved = (each for each in simulator.episodes(DEMONSTRATIONS, lambda seed: EXPERTS[args.task]) if each.success)
        make_dataset(args, args.name, itertools.islice(solved, args.demonstrations), args.student)
        if any(source.startswith("play") for source in args.labels):
            student = args.student or args.folder / "data" / args.name / "sam.video.pt"
            make_dataset(args, f"{args.scene}-play", play(simulator, args.task), student)

        for seed, source in itertools.product(args.seeds, args.labels):
            run, quality = train(args, source, seed)
            for camera in args.cameras:
                path = run / f"rollouts-{camera}-{args.episodes}.json"
                if not path.exists():
                    write_json(path, provenance | drive(simulator, Controller(run, "cpu"), camera, seed, args.episodes))
                name = f"{args.name}, {source}, seed {seed}, camera {camera}"
                result = read_json(path) | {"label_quality": quality}
                print(f"{name}: success rate {result['success_rate']:.2f} in {args.episodes} episodes", flush=True)
                if args.record:
                    write_json(args.record, (read_json(args.record) if args.record.exists() else {}) | {name: result})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
