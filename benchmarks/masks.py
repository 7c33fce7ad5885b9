"""Distilled masks with the defaults of make_masks.py: their quality beside SAM's, and their cost.

    python -m benchmarks.masks --data-dir data/masks

It makes the data and masks that it lacks, and adds to one record. Times are processor seconds of one thread.
With --carry, SAM carries the default boxes from one frame; those masks and records have names of their own.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shlex
import subprocess
import sys
import time
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import numpy as np
import torch

from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.data import Dataset
from common.device import machine
from common.masks import count_pixels, iou
from common.sim.envs import DMWEnv, make_env
from common.tasks import is_meta_world
from lamtools.segmentation import sam
from lamtools.segmentation.carry import Carrier
from lamtools.segmentation.frame_prompts import PromptArgs, parse_prompts
from lamtools.segmentation.labelling import with_student
from lamtools.segmentation.prompts import ROBOT_PARTS
from lamtools.segmentation.student import load_student
from lamtools.segmentation.weights import load_predictor

CONTROL_SUITE = "--expert laom --camera-scale 0.1 --color-scale 0.1"
DATASETS = {
    "cheetah-run": f"{CONTROL_SUITE} --train-transitions 30000 --test-transitions 6000",
    "walker-run": f"{CONTROL_SUITE} --quality full --episode-length 60 --train-transitions 2400 --test-transitions 600 "
    "--shard-transitions 600",
    "hopper-hop": f"{CONTROL_SUITE} --train-transitions 10000",
    "humanoid-walk": f"{CONTROL_SUITE} --train-transitions 10000",
    "push": "--image-size 128 --train-transitions 2500 --test-transitions 1000",
    "door-open": "",
}
SAMPLE_EPISODES, SAMPLE_FRAMES = 4, 8  # that SAM tracks; at the eighth frame its memory is full
MASK = "distractor/mask"


@dataclass
class Args:
    env: tuple[str, ...] = ()
    """tasks; none: those of the docs"""
    data_dir: Path = Path("data/masks")
    davis_dir: Path = Path("data/DAVIS")
    expert_dir: Path | None = None
    record: Path = Path("benchmarks/results/masks_cpu.json")
    carry: bool = False
    """measure the masks of make_masks.py --carry yes"""

    @property
    def masks(self) -> str:
        return "carried" if self.carry else "sam"


def run(command: str, env: str, data_dir: Path, *flags: object) -> dict[str, float]:
    """Runs a script with one thread. Returns its time and its peak heap: resident memory without mapped files."""
    words = [sys.executable, *command.split(), *map(str, ["--env", env, "--data-dir", data_dir, *flags])]
    before = os.times()
    peak_kib = 0
    with subprocess.Popen(words, env=os.environ | {"OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": ""}) as process:
        while process.poll() is None:
            if match := re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak_kib = max(peak_kib, int(match[1]))
            time.sleep(0.1)
    if process.returncode:
        raise UserError(f"failed: {shlex.join(words)}")
    after = os.times()
    seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return {"seconds": seconds, "peak_heap_mb": peak_kib * 1024 / 1e6}


def prepare(args: Args, env: str) -> dict[str, float] | None:
    """Makes the dataset and its masks. Returns the cost of the masks, unless part of that work was already done."""
    folder = args.data_dir / env
    if not (folder / "episodes.png").exists():
        expert = ["--expert-dir", args.expert_dir] if args.expert_dir and not is_meta_world(env) else []
        command = f"make_dataset.py --quick --renders distractor {DATASETS[env]}"
        run(command, env, args.data_dir, "--davis-dir", args.davis_dir, *expert)
    is_fresh = not (folder / ("carried.json" if args.carry else "sam-labels")).exists()
    flags = ["--carry", "yes", "--name", args.masks] if args.carry else []
    cost = run("make_masks.py --distill", env, args.data_dir, *flags)
    return cost if is_fresh else None


def summary(scores: np.ndarray) -> dict[str, float]:
    return {"frames": len(scores), "mean_iou": scores.mean(), "first_percentile_iou": float(np.quantile(scores, 0.01))}


def track_sample(test: Dataset) -> tuple[np.ndarray, np.ndarray, float]:
    """SAM on the first frames of some episodes: these frames, their packed masks, and a frame's time at full memory."""
    settings = test.meta[f"{test.mask_source} masks"]
    predictor = load_predictor(None, settings["resolution"], torch.device("cpu"))
    carrier = None
    if settings.get("carried"):
        datasets = {"train": Dataset(test.folder.parents[1], test.env, "train")}
        carrier = Carrier(parse_prompts([PromptArgs(**each) for each in settings["prompts"]], datasets), datasets)
    length = test.meta["episode_length"]
    episodes = np.linspace(0, len(test.episode_start) - 2, SAMPLE_EPISODES).astype(int)
    t = test.episode_start[episodes, None] + np.arange(SAMPLE_FRAMES)
    masks, seconds = [], []
    for clip in test.read("frames", t):
        if carrier:
            tracker = carrier.tracker(predictor, 1, length)
        else:
            tracker = sam.Tracker(predictor, np.reshape(settings["box"], (1, -1, 4)), test.image_size, length)
        for frame in clip:
            start = time.process_time()
            masks.append(np.packbits(tracker.step(frame[None]).numpy() > 0))
        seconds.append(time.process_time() - start)
    return t.ravel(), np.stack(masks), float(np.median(seconds))


def finger_masks(test: Dataset) -> np.ndarray:
    """Packed masks of the gripper's fingers in the first shard, from a replay of its episodes."""
    shard = test.shards[0]
    fingers = ROBOT_PARTS[0] + ROBOT_PARTS[1]
    env = cast(DMWEnv, make_env(test.env, renders=("clean",), quality="fast", image_size=test.image_size))
    masks = []
    with contextlib.closing(env):
        for episode, (start, end) in enumerate(itertools.pairwise(shard["episode_start"])):
            key = [zlib.crc32(test.env.encode()), 1, 0, episode]  # as make_dataset.make_shard
            observation, _ = env.reset(seed=int(np.random.SeedSequence(key).generate_state(1, np.uint64)[0]))
            masks.append(np.packbits(env.body_mask(fingers)))
            for action in shard["action"][start : end - 1]:
                observation, *_ = env.step(action)
                masks.append(np.packbits(env.body_mask(fingers)))
            np.testing.assert_allclose(observation["state"], shard["state"][end - 1], atol=1e-4)
    return np.stack(masks)


def quality(args: Args, env: str) -> dict[str, Any]:
    """The student on the test split, beside SAM's tracking of a sample of it; and the cost of both."""
    cost = prepare(args, env)
    folder = args.data_dir / env
    test = Dataset(args.data_dir, env, "test", mask_source=args.masks)
    students = {"distractor": load_student(folder / f"{args.masks}.distractor.pt").frozen()}
    start = time.process_time()
    masks = np.concatenate([with_student(students, test, number, "distractor") for number in range(len(test.shards))])
    frames_per_second = len(masks) / (time.process_time() - start)
    truth = test.load(MASK)
    t, tracked, seconds = track_sample(test)
    frames = len(masks) + int(Dataset(args.data_dir, env, "train").shard_start[-1])
    metrics = {
        "settings": test.meta[f"{args.masks} masks"],
        "frames": frames,
        "student": summary(iou(masks, truth)),
        "student_on_sample": summary(iou(masks[t], truth[t])),
        "sam_on_sample": summary(iou(tracked, truth[t])),
        "agreement": read_json(folder / f"{args.masks}.quality.json")["agreement/distractor"],
        "student_frames_per_second": frames_per_second,
        "sam_seconds_per_frame": seconds,
    }
    if cost:
        metrics["end_to_end"] = cost | {"speedup": frames * seconds / cost["seconds"]}
    if is_meta_world(env):
        fingers = finger_masks(test)
        recall = count_pixels(masks[: len(fingers)] & fingers).sum() / count_pixels(fingers).sum()
        metrics["fingers"] = {"frames": len(fingers), "recall": recall}
    return metrics


def main(args: Args) -> None:
    torch.set_num_threads(1)
    commit = subprocess.check_output(["git", "describe", "--always", "--dirty"], text=True).strip()
    for env in args.env or DATASETS:
        entry = {
            "command": f"python -m benchmarks.masks --env {env}" + (" --carry" if args.carry else ""),
            "commit": commit,
            "machine": machine(torch.device("cpu")),
            "torch": torch.__version__,
        } | quality(args, env)
        print(entry, flush=True)
        record = read_json(args.record) if args.record.exists() else {}
        record.setdefault("quality, carried" if args.carry else "quality", {})[env] = entry
        write_json(args.record, record)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
