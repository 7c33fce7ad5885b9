"""Return or success rate, and action variance, of the expert policies beside the paper's. Nothing is rendered.

python -m benchmarks.experts --out benchmarks/results/experts_cpu.json
"""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import UserError, write_json
from common.sim.envs import make_env
from common.sim.experts import ExpertName, load_expert
from common.tasks import TASKS, Task, get_task


@dataclass
class Args:
    env: tuple[str, ...] = tuple(name for name, task in TASKS.items() if task.expert_score)
    """tasks; by default the paper's fourteen"""
    dcs_episodes: int = 5
    """episodes per Control Suite task and expert, with seeds from 0"""
    dmw_episodes: int = 50
    """episodes per Meta-World task, with seeds from 0"""
    expert_dir: Path | None = None
    """folder of LAOM's experts; None: downloaded"""
    out: Path | None = None
    """JSON file for the record"""


def measure(task: Task, name: ExpertName, args: Args) -> dict[str, Any]:
    expert = load_expert(task.name, name, args.expert_dir if name == "laom" else None)
    episodes = args.dcs_episodes if task.suite == "dcs" else args.dmw_episodes
    scores = []
    actions = []
    with contextlib.closing(make_env(task.name, renders=())) as env:
        for seed in range(episodes):
            observation, _ = env.reset(seed=seed)
            episode_return = 0.0
            success = truncated = False
            while not (success or truncated):
                actions.append(expert(observation["state"]).clip(-1, 1))
                observation, reward, success, truncated, _ = env.step(actions[-1])
                episode_return += reward
            scores.append(episode_return if task.suite == "dcs" else float(success))
    return {
        "env": task.name,
        "expert": name,
        "seeds": f"0 to {episodes - 1}",
        "score": round(float(np.mean(scores)), 3),
        "score_std": round(float(np.std(scores)), 3),
        "action_variance": round(float(np.var(actions, axis=0, dtype=np.float64).mean()), 4),
        "saturated_actions": round(float((np.abs(actions) > 0.95).mean()), 3),
        "paper_score": task.expert_score,
        "paper_action_variance": task.action_variance,
    }


def main(args: Args) -> None:
    if min(args.dcs_episodes, args.dmw_episodes) < 1:
        raise UserError("--dcs-episodes and --dmw-episodes must be at least 1")
    tasks = [get_task(name) for name in args.env]
    record = origin("mujoco", "dm_control", "metaworld")
    results = []
    for task in tasks:
        experts: list[ExpertName] = ["laom", "student"] if task.suite == "dcs" else ["scripted"]
        for name in experts:
            results.append(measure(task, name, args))
            print(results[-1], flush=True)
    if args.out:
        write_json(args.out, record | {"results": results})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
