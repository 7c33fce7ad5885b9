"""How much a moving background changes RAFT's optical flow inside the agent's mask, which is LAOF's target.

    python -m benchmarks.flow --out benchmarks/results/flow_cpu.json

The same states are rendered clean and with a background video. Camera and colors stay fixed, so the agent moves
identically in both, and an exact estimator would give the same flow inside the mask.
"""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from torch import nn
from torchvision.models import optical_flow

from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import UserError, write_json
from common.data import normalise
from common.masks import iou
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from common.sim.experts import load_expert
from common.tasks import is_meta_world

SIZE = 64
RAFT_SIZE = 128  # the smallest it accepts; laof.py takes it with --quick
STEPS = 50  # per episode
STRIDE = 10  # steps between two measured transitions
RENDERS = ("clean", "distractor")


@dataclass
class Args:
    env: tuple[str, ...] = ("cheetah-run", "window-open")
    """tasks"""
    episodes: int = 10
    """episodes per task, with seeds from 0; each gives up to five transitions"""
    backgrounds: str = "davis"
    """davis, synthetic, or a folder of clips"""
    davis_dir: Path = Path("data/DAVIS")
    """DAVIS 2017; downloaded if it is missing"""
    raft_checkpoint: Path | None = None
    """weights of RAFT small; None: torchvision downloads them"""
    raft_iterations: int = 12
    """flow updates in RAFT"""
    out: Path | None = None
    """JSON file for the record"""


@torch.inference_mode()
def estimate_flow(raft: nn.Module, pair: np.ndarray, iterations: int) -> np.ndarray:
    """The flow (H, W, 2) in pixels between two frames, uint8 (2, H, W, 3)."""
    frames = F.interpolate(2 * normalise(torch.from_numpy(pair)), RAFT_SIZE, mode="bilinear")
    flow = raft(*frames.split(1), num_flow_updates=iterations)[-1][0]
    return (F.adaptive_avg_pool2d(flow, SIZE) * SIZE / RAFT_SIZE).movedim(0, -1).numpy()


def median_length(flow: np.ndarray) -> float:
    return round(float(np.median(np.linalg.norm(flow, axis=1))), 3)


def measure(task: str, raft: nn.Module, args: Args) -> dict[str, Any]:
    expert = load_expert(task, "scripted" if is_meta_world(task) else "student")
    config = DistractorConfig(backgrounds=args.backgrounds, davis_dir=args.davis_dir, camera_scale=0, color_scale=0)
    flows: dict[str, list[np.ndarray]] = {render: [] for render in RENDERS}
    overlaps = []  # a control: the agent must cover the same pixels in both renders
    with contextlib.closing(make_env(task, quality="fast", distractors=config, image_size=SIZE)) as env:
        for seed in range(args.episodes):
            current, _ = env.reset(seed=seed)
            for step in range(1, STEPS + 1):
                following, _, success, _, _ = env.step(expert(current["state"]))
                if step % STRIDE == 0 or success:
                    clean_mask, mask = (following[f"{render}/mask"] for render in RENDERS)
                    overlaps.append(iou(clean_mask[None], mask[None])[0])
                    for render in RENDERS:
                        pair = np.stack([current[f"{render}/observation"], following[f"{render}/observation"]])
                        flows[render].append(estimate_flow(raft, pair, args.raft_iterations)[mask])
                if success:
                    break
                current = following
    clean, distractor = (np.concatenate(flows[render]) for render in RENDERS)
    return {
        "env": task,
        "seeds": f"0 to {args.episodes - 1}",
        "transitions": len(overlaps),
        "mask_iou": round(float(np.mean(overlaps)), 3),
        "median_speed_clean": median_length(clean),
        "median_speed_distractor": median_length(distractor),
        "median_difference": median_length(distractor - clean),
        "correlation_xy": [round(float(np.corrcoef(a, b)[0, 1]), 3) for a, b in zip(clean.T, distractor.T)],
    }


def main(args: Args) -> None:
    if min(args.episodes, args.raft_iterations) < 1:
        raise UserError("--episodes and --raft-iterations must be at least 1")
    record = origin("torch", "torchvision", "mujoco")
    raft = optical_flow.raft_small(weights=None if args.raft_checkpoint else "DEFAULT").eval()
    if args.raft_checkpoint:
        raft.load_state_dict(torch.load(args.raft_checkpoint, map_location="cpu", weights_only=True))
    results = []
    for task in args.env:
        results.append(measure(task, raft, args))
        print(results[-1], flush=True)
    if args.out:
        write_json(args.out, record | {"results": results})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
