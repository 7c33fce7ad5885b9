"""Milliseconds that a Controller takes for a 640 by 480 frame on one core, in push's scene.

    python -m benchmarks.latency --run runs/robustness/runs/keypoint_policy/plain/default/seed1

It counts this thread's processor time, so other programs matter only through the caches that they share.
"""

from __future__ import annotations

import contextlib
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
import torch

from benchmarks import demo
from benchmarks.changes import CAMERAS, Change
from benchmarks.records import origin
from benchmarks.robustness import shipped_run
from common.arguments import parse_flags
from common.cli import write_json
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from trained.control import Controller

HEIGHT, WIDTH = 480, 640


@dataclass
class Args:
    run: Path | None = None
    """a run of benchmarks.robustness; None: the policy in pretrained/, whose exact renders take less aligning"""
    episodes: int = 5
    """cameras for each setting, which all see the same demonstration"""
    record: Path | None = None
    """a JSON file for the result"""


def demonstration(controller: Controller) -> list[np.ndarray]:
    steps = 60
    options = {"masks": False, "quality": "draft", "image_size": demo.IMAGE_SIZE, "max_steps": steps}
    backgrounds = DistractorConfig(backgrounds="synthetic")
    env = make_env(demo.TASK, renders=("distractor",), distractors=backgrounds, **options)  # type: ignore[arg-type]
    with contextlib.closing(env):
        frames = [env.reset(seed=0)[0]["distractor/observation"]]
        while len(frames) < steps:
            frames.append(env.step(controller(frames[-1]))[0]["distractor/observation"])
    return frames


def measure(controller: Controller, frames: list[np.ndarray], camera: str, episodes: int) -> dict[str, float]:
    milliseconds = np.empty((episodes, len(frames)))
    bar = (WIDTH - HEIGHT) // 2
    for episode in range(episodes):
        change = Change(CAMERAS[camera], np.random.default_rng(episode))
        large = (change(cv2.resize(frame, (HEIGHT, HEIGHT)), step) for step, frame in enumerate(frames))
        controller.reset()
        for step, frame in enumerate([np.pad(frame, ((0, 0), (bar, bar), (0, 0))) for frame in large]):
            start = time.thread_time()
            controller(frame)
            milliseconds[episode, step] = 1000 * (time.thread_time() - start)
    return {
        "median": float(np.median(milliseconds[:, 1:])),
        "99th percentile": float(np.quantile(milliseconds[:, 1:], 0.99)),
        "first frame": float(np.median(milliseconds[:, 0])),
    }


def main(args: Args) -> None:
    torch.set_num_threads(1)
    cv2.setNumThreads(0)
    with tempfile.TemporaryDirectory() as folder:
        run = args.run or shipped_run(Path(folder))
        aligning, plain = Controller(run, "cpu"), Controller(run, "cpu", align=False)
    frames = demonstration(plain)
    settings = {"not aligned": (plain, "none"), "unmoved": (aligning, "none"), "all changes": (aligning, "all")}
    results = {name: measure(one, frames, camera, args.episodes) for name, (one, camera) in settings.items()}
    for name, result in results.items():
        print(f"{name}:", ", ".join(f"{measure} {value:.1f} ms" for measure, value in result.items()))
    if args.record:
        write_json(args.record, origin("torch", "opencv-python-headless", "pillow") | {"milliseconds": results})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
