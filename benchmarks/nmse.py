"""Linear-probe NMSE of MaskLAM and LAPO with --laptop on the paper's fourteen tasks, and on random play.

    python -m benchmarks.nmse
    python -m benchmarks.nmse --tasks push play --methods masklam

The datasets have the paper's distractors and noiseless experts. Rerun the same command to resume.
"""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Literal

import numpy as np
import pandas as pd
import torch

from benchmarks import collect, ten_episodes
from common import evaluation
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.data import open_split
from common.system import cpu_count
from lamtools.experiments import overnight
from lamtools.experiments.paper import DCS, DMW, PAPER
from trained.loading import load_run

DATA = f"make_dataset.py {overnight.DATA} --backgrounds davis --workers 1"
CONTROL_SUITE, META_WORLD = overnight.CONTROL_SUITE, overnight.META_WORLD
STAGE_1 = "--laptop --stages lam"
PLAY_FLAGS = "--lam-updates 3500"  # play has far more poses than a task
METHODS = {"masklam": "masklam.py --mask-source sam", "lapo": "lapo.py"}
PAPER_NAMES = {"masklam": "MaskLAM@SAM", "lapo": "LAPO"}
HAND = 3  # the first dimensions of a Meta-World action; the last is the gripper


@dataclass
class Args:
    tasks: tuple[str, ...] = (*DCS, *DMW, "play")
    """the paper's tasks; play: random motions of Meta-World's robot"""
    methods: tuple[Literal["masklam", "lapo"], ...] = ("masklam", "lapo")
    davis_dir: Path = Path("data/DAVIS")
    """downloaded (0.8 GB) if it is missing"""
    data_dir: Path = Path("data/nmse")
    runs_dir: Path = Path("runs/nmse")
    jobs: int = min(cpu_count(), 4)
    """tasks at a time, with one thread each"""
    record: Path | None = None
    """a JSON file to add the results to; the table then shows all that it holds"""


def probe_of_play(run: Path) -> dict[str, Any]:
    """The NMSE of the hand and of the gripper, each relative to its own variance, by the offset k; 0 has no future."""
    script, args, model, _ = load_run(run, "cpu")
    splits = [open_split(args, split, script.FIELDS) for split in ("train", "test")]
    variances = np.nanvar(splits[0].rows["action"], axis=0)

    def at_offset(k: int) -> dict[str, float]:
        def encode(batch: dict[str, torch.Tensor]) -> torch.Tensor:
            return script.encode(model, batch if k else evaluation.without_future(batch), args)

        pairs = []
        for split in splits:
            split.offset, t = k, split.some(10 * args.probe_size)
            z = evaluation.outputs(encode, split, script.FIELDS, t, torch.device("cpu"))
            pairs.append((z, torch.from_numpy(split.rows["action"][t])))
        errors = evaluation.nmse(*pairs[0], *pairs[1], 1.0)["nmse_per_dimension"] / variances
        return {"hand": errors[:HAND].mean(), "gripper": errors[HAND]}

    return {f"k={k}": at_offset(k) for k in (0, 1, args.max_offset)}


def make_data(folders: ten_episodes.Args, env: str, command: str, davis_dir: Path) -> float:
    """Makes a task's dataset and masks, or checks the finished dataset. Returns the masks' IoU."""
    quality = folders.data_dir / env / "sam.quality.json"
    ten_episodes.execute(folders, env, "data", command + " --check" * quality.exists(), "--davis-dir", davis_dir)
    if not quality.exists():
        ten_episodes.prepare(folders, env)
    return read_json(quality)["test/distractor"]["iou"]


def measure(args: Args, task: str) -> dict[str, dict[str, Any]]:
    """Makes a task's dataset and masks, and trains stage 1 of each method. Returns their records."""
    is_play = task == "play"
    env, inner = (ten_episodes.PLAY_TASK, "play") if is_play else (task, "")
    folders = ten_episodes.Args(data_dir=args.data_dir / inner, runs_dir=args.runs_dir / inner, distill=task in DCS)
    data = f"{DATA} {CONTROL_SUITE if task in DCS else META_WORLD}" + " --expert play" * is_play
    mask_iou = make_data(folders, env, data, args.davis_dir)
    records: dict[str, dict[str, Any]] = {}
    for method in args.methods:
        run = ten_episodes.train(folders, env, method, 1, f"{METHODS[method]} {STAGE_1} {PLAY_FLAGS * is_play}")
        records[method] = collect.describe(run) | {"mask_iou": mask_iou}
        if is_play:
            records[method]["probe"] = probe_of_play(run)
    return records


def table(record: dict[str, dict[str, Any]]) -> str:
    """A row for each task, and the mean of each suite where no task is missing."""
    parts = []
    for suite, tasks in {"dcs": DCS, "dmw": DMW}.items():
        paper = read_json(PAPER)["nmse"][suite]["distractor"]
        rows = pd.DataFrame(index=tasks)
        for task in tasks:
            for method, run in record.get(task, {}).items():
                rows.loc[task, method] = run["trained"]["nmse"]
                rows.loc[task, f"{method}, untrained"] = run["untrained"]["nmse"]
                rows.loc[task, f"{method}, without future"] = run["trained"]["nmse_without_future"]
                rows.loc[task, f"{method}, paper"] = paper[PAPER_NAMES[method]][task][0]
        parts += [rows, rows.mean(skipna=False).to_frame(f"{suite} mean").T]
    return pd.concat(parts).dropna(how="all").to_markdown(floatfmt=".3f")


def main(args: Args) -> None:
    if unknown := [task for task in args.tasks if task not in Args.tasks]:
        raise UserError(f"--tasks {unknown[0]}: take some of {', '.join(Args.tasks)}")
    if args.jobs < 1:
        raise UserError(f"--jobs {args.jobs}: must be at least 1")
    record = read_json(args.record) if args.record and args.record.exists() else {}
    tasks = list(dict.fromkeys(args.tasks))
    with ThreadPoolExecutor(args.jobs) as pool:
        for task, runs in zip(tasks, pool.map(partial(measure, args), tasks)):
            record.setdefault(task, {}).update(runs)
            if args.record:
                write_json(args.record, record)
    print(table(record))
    for method, run in record.get("play", {}).items():
        print(f"\n{method} on random play:\n{pd.DataFrame(run['probe']).to_markdown(floatfmt='.3f')}")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
