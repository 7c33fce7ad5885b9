"""Play the policy in pretrained/ on held-out synthetic backgrounds, and write a video. It downloads nothing.

python -m benchmarks.demo
"""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch

from common.arguments import parse_flags
from common.cli import UserError
from common.evaluation import episode_seed
from common.installation import ROOT
from common.sim.distractors import DistractorConfig
from common.sim.envs import DistractingEnv, make_env
from common.video import write_video
from robots import keypoint_policy
from trained.loading import load_weights

TASK = "push"
IMAGE_SIZE = 128
MAX_STEPS = 200
SLOW_MOTION = 2  # an episode lasts about a second
COLUMNS = 4


@dataclass
class Args:
    weights: Path = ROOT / "pretrained" / "push-policy.pt"
    """policy.pt of a run of keypoint_policy.py on push, with its default networks"""
    video: Path = Path("runs/demo.mp4")
    episodes: int = 8


@torch.no_grad()
def play(policy: torch.nn.Module, env: DistractingEnv, seed: int) -> tuple[list[np.ndarray], bool]:
    """An episode's frames, and whether it succeeded."""
    frames = [env.reset(seed=seed)[0]["distractor/observation"]]
    success = truncated = False
    while not (success or truncated):
        action = policy(torch.from_numpy(frames[-1])[None, None])[0].numpy()
        observation, _, success, truncated, _ = env.step(action)
        frames.append(observation["distractor/observation"])
    return frames, success


def main(args: Args) -> None:
    if args.episodes < 1:
        raise UserError(f"--episodes {args.episodes}: must be at least 1")
    policy = load_weights(keypoint_policy.Policy(keypoint_policy.Args(), IMAGE_SIZE, 4), args.weights)
    env = make_env(
        TASK,
        split="test",
        renders=("distractor",),
        masks=False,
        quality="draft",
        distractors=DistractorConfig(backgrounds="synthetic"),
        image_size=IMAGE_SIZE,
        max_steps=MAX_STEPS,
    )
    with contextlib.closing(env):
        episodes, successes = zip(*(play(policy, env, episode_seed(number, 0)) for number in range(args.episodes)))
    # Each column plays its episodes one after the other.
    columns = [np.concatenate(episodes[start::COLUMNS]) for start in range(min(COLUMNS, args.episodes))]
    write_video(args.video, [list(column.repeat(SLOW_MOTION, axis=0)) for column in columns])
    print(f"The robot pushed the puck to the goal in {sum(successes)} of {args.episodes} episodes. Watch {args.video}")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
