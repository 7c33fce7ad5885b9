"""Return of `masklam.py --laptop` on the Control Suite against the size of its dataset, under the paper's distractors.

    python -m benchmarks.scaling
    python -m benchmarks.scaling --tasks hopper-hop --sizes 50000 150000 450000 --figure scaling.png

Labels and the updates of stages 2 and 3 grow in proportion to the data. A smaller dataset has the first episodes of a
larger one, and the same segmenter. The full size takes 6 GB of disk for each task.

It uses one core; start it again with other --tasks for each further one. Rerun the same command to resume.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pandas as pd

from benchmarks import collect, nmse, ten_episodes
from benchmarks.few_labels import run_logged
from common import pictures
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.tasks import TASKS
from lamtools.experiments.paper import DCS, PAPER

DATA = f"{nmse.DATA} {nmse.CONTROL_SUITE} --seed 4 --episode-length 250 --test-transitions 5000"
RUN = "masklam.py --laptop --mask-source sam --probe-size 1200 --eval-episodes 30"
SEGMENTER_SIZE, FULL_SIZE, PAPER_SIZE = 50_000, 450_000, 9_000_000
AT_FULL_SIZE = {"num-labels": 128_000, "decoder-updates": 18_000, "policy-updates": 27_000}
Record = dict[str, dict[str, Any]]  # runs by task and size


@dataclass
class Args:
    tasks: tuple[str, ...] = tuple(DCS)
    """tasks of the Control Suite; none: only show --record"""
    sizes: tuple[int, ...] = (FULL_SIZE,)
    """train transitions; from 450,000 on, the policy is also evaluated with --as-authors"""
    davis_dir: Path = Path("data/DAVIS")
    """downloaded (0.8 GB) if it is missing"""
    data_dir: Path = Path("data/scaling")
    runs_dir: Path = Path("runs/scaling")
    record: Path | None = None
    """a JSON file to add the results to; the table and the figure then show all that it holds"""
    figure: Path | None = None
    """an image file for the scores against the size"""


def make_data(args: Args, task: str, size: int) -> ten_episodes.Args:
    """Makes a dataset and its masks. Returns its folders."""
    folders = ten_episodes.Args(data_dir=args.data_dir / str(size), runs_dir=args.runs_dir / str(size))
    ten_episodes.execute(folders, task, "data", DATA, "--train-transitions", size, "--davis-dir", args.davis_dir)
    if not (folders.data_dir / task / "sam.quality.json").exists():
        source: list[object] = ["--distill"]
        if size != SEGMENTER_SIZE:
            source = ["--student", make_data(args, task, SEGMENTER_SIZE).data_dir / task / "sam.distractor.pt"]
        ten_episodes.execute(folders, task, "masks", "make_masks.py", *source)
    return folders


def measure(args: Args, task: str, size: int) -> dict[str, Any]:
    folders = make_data(args, task, size)
    scaled = " ".join(f"--{name} {value * size // FULL_SIZE}" for name, value in AT_FULL_SIZE.items())
    run = ten_episodes.train(folders, task, "scaled", 1, f"{RUN} {scaled}")
    if size >= FULL_SIZE and "as authors" not in rollouts(collect.describe(run)):
        run_logged(folders.runs_dir / "logs" / f"{task}_as-authors.log", "evaluate.py", run, "--as-authors")
    quality = read_json(folders.data_dir / task / "sam.quality.json")
    return collect.describe(run) | {"mask_iou": quality["test/distractor"]["iou"]}


def rollouts(run: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """A recorded run's own evaluation, and that of --as-authors if it has one."""
    (own,) = (value for name, value in run.items() if name.startswith("policy-"))
    others = [each for each in run.get("rollouts", []) if each.get("rollout_clips") == "train"]
    return {"held out": own} | ({"as authors": others[0]} if others else {})


def paper_score(task: str) -> float:
    return read_json(PAPER)["return"]["dcs"]["distractor"]["MaskLAM@SAM"][task][0]


def scores(record: Record) -> pd.DataFrame:
    """Returns and their 95% intervals relative to the paper's expert: a row for each evaluation."""
    rows = [
        [task, int(size), name, *(value / TASKS[task].expert_score for value in (each["return"], *each["return_ci95"]))]
        for task, runs in record.items()
        for size, run in runs.items()
        for name, each in rollouts(run).items()
    ]
    return pd.DataFrame(sorted(rows), columns=["task", "transitions", "rollouts", "score", "low", "high"])


def draw(record: Record, path: Path) -> None:
    figure, axis = pictures.plt.subplots(figsize=(7, 3.4), layout="constrained")
    for task, rows in scores(record).query("rollouts == 'held out'").groupby("task"):
        errors = [rows.score - rows.low, rows.high - rows.score]
        line, *_ = axis.errorbar(rows.transitions, rows.score, errors, fmt="o-", capsize=3, label=task)
        axis.plot(PAPER_SIZE, paper_score(str(task)), "*", color=line.get_color(), markersize=12)
    axis.plot([], "*", color="gray", markersize=12, label="the paper's")
    axis.set(xlabel="train transitions", ylabel="return relative to the expert", xscale="log", ylim=0)
    figure.legend(loc="outside right center", frameon=False)
    pictures.save(figure, path)


def main(args: Args) -> None:
    if unknown := [task for task in args.tasks if task not in DCS]:
        raise UserError(f"--tasks {unknown[0]}: take some of {', '.join(DCS)}")
    if small := [size for size in args.sizes if size < SEGMENTER_SIZE]:
        raise UserError(f"--sizes {small[0]}: must be at least {SEGMENTER_SIZE}, which the segmenter learns from")
    record: Record = read_json(args.record) if args.record and args.record.exists() else {}
    for task in args.tasks:
        for size in args.sizes:
            run = measure(args, task, size)
            if args.record and args.record.exists():  # another start may have added to it
                record = read_json(args.record)
            record.setdefault(task, {})[str(size)] = run
            if args.record:
                write_json(args.record, record)
    if not record:
        raise UserError("there is nothing to show; give --tasks and --sizes, or a --record that exists")
    print(scores(record).to_markdown(index=False, floatfmt=".2f"))
    if args.figure:
        draw(record, args.figure)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
