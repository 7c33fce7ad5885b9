"""MaskLAM's score on the Control Suite from 4,000 labels, under the paper's distractors, beside its controls.

    python -m benchmarks.control_suite --figure scores.png
    python -m benchmarks.control_suite --tasks hopper-hop --rows MaskLAM BC

All rows have the same policy, masks and evaluation episodes. Stage 1 has the untuned preset of 0.33.0, which
made the record. Rerun the same command to resume.
"""

from __future__ import annotations

import itertools
import math
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import pandas as pd

from benchmarks import collect, scaling, ten_episodes
from benchmarks.records import UNIFORM_POLICY, untuned
from common import pictures
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.system import cpu_count
from common.tasks import TASKS
from lamtools.experiments.recorded import keep_both


class Setup(NamedTuple):
    transitions: int
    episode_length: int
    policy_updates: int
    max_offset: int = 4


# Short episodes put more starts among the labels, where an agent must first get up. The walker moves too far for the
# FDM to predict four steps.
SETUPS = {
    "cheetah-run": Setup(200_000, 250, 10_000),
    "walker-run": Setup(100_000, 100, 7000, max_offset=1),
    "hopper-hop": Setup(60_000, 100, 5000),
    "humanoid-walk": Setup(20_000, 100, 2000),
}
LABELS = 4000
POLICY = "--laptop --mask-source sam --find-floor --relabel-rounds 3"
ROWS = {
    "MaskLAM": "masklam.py",
    "LAPO": "lapo.py",
    "IDM": "-m baselines.idm",
    "BC": "-m baselines.bc",
    "true-actions": "-m baselines.bc",
}
CHEETAH_ONLY = ("LAPO", "IDM")
TITLES = {"IDM": "supervised IDM", "BC": "behavior cloning", "true-actions": "cloning all true actions"}
PAPER_TITLE = "the paper's MaskLAM@SAM"
Record = dict[str, dict[str, Any]]  # runs by task and row


class Score(NamedTuple):
    """A return relative to the paper's expert, and half the width of its 95% interval over episodes."""

    mean: float
    margin: float

    def __str__(self) -> str:
        return f"{self.mean:.2f} ± {self.margin:.2f}"


@dataclass
class Args:
    tasks: tuple[str, ...] = tuple(SETUPS)
    """tasks of the Control Suite; none: only show --record"""
    rows: tuple[str, ...] = ()
    """some of MaskLAM, LAPO, IDM, BC and true-actions; none: all, but LAPO and IDM only on the cheetah"""
    davis_dir: Path = Path("data/DAVIS")
    """downloaded (0.8 GB) if it is missing"""
    data_dir: Path = Path("data/control-suite")
    runs_dir: Path = Path("runs/control-suite")
    jobs: int = min(cpu_count(), 4)
    """commands at a time, with one thread each"""
    record: Path | None = None
    """a JSON file to add the results to; the table and the figure then show all that it holds"""
    figure: Path | None = None
    """an image file for the scores"""


def execute(args: Args, task: str, name: str, command: str, *flags: object) -> None:
    ten_episodes.execute(ten_episodes.Args(data_dir=args.data_dir, runs_dir=args.runs_dir), task, name, command, *flags)


def make_data(args: Args, task: str) -> None:
    size = f"--train-transitions {SETUPS[task].transitions} --episode-length {SETUPS[task].episode_length}"
    execute(args, task, "data", f"{scaling.DATA} {size}", "--davis-dir", args.davis_dir)
    if not (args.data_dir / task / "sam.quality.json").exists():
        execute(args, task, "masks", "make_masks.py --distill")


def command(task: str, row: str) -> str:
    setup = SETUPS[task]
    labels = setup.transitions if row == "true-actions" else LABELS
    stage_1 = f" --max-offset {setup.max_offset}" if row in ("MaskLAM", "LAPO") else ""
    return f"{ROWS[row]} {POLICY}{stage_1} --num-labels {labels} --policy-updates {setup.policy_updates}"


def measure(args: Args, task: str, row: str) -> dict[str, Any]:
    recorded = f"{untuned(command(task, row))} {UNIFORM_POLICY}"
    execute(args, task, row, recorded, "--variant", row, "--runs-dir", args.runs_dir)
    (folder,) = args.runs_dir.glob(f"*/{task}/{row}/seed1")
    quality = read_json(args.data_dir / task / "sam.quality.json")
    return collect.describe(folder) | {"mask_iou": quality["test/distractor"]["iou"]}


def scores(record: Record, row: str) -> dict[str, Score]:
    """A row's score on each task, and their mean if it has all four. The tasks' episodes are independent."""
    by_task = {}
    for task in SETUPS:
        if run := record.get(task, {}).get(row):
            rollouts, expert = scaling.rollouts(run)["held out"], TASKS[task].expert_score
            low, high = rollouts["return_ci95"]
            by_task[task] = Score(rollouts["return"] / expert, (high - low) / 2 / expert)
    if len(by_task) == len(SETUPS):
        means, margins = zip(*by_task.values())
        by_task["mean"] = Score(sum(means) / len(means), math.hypot(*margins) / len(means))
    return by_task


def paper_scores() -> dict[str, float]:
    by_task = {task: scaling.paper_score(task) for task in SETUPS}
    return by_task | {"mean": sum(by_task.values()) / len(by_task)}


def table(record: Record) -> str:
    cells = {TITLES.get(row, row): {task: str(score) for task, score in scores(record, row).items()} for row in ROWS}
    cells[PAPER_TITLE] = {task: f"{score:.2f}" for task, score in paper_scores().items()}
    frame = pd.DataFrame(cells, index=list(paper_scores())).T.dropna(how="all").fillna("")
    return frame.rename_axis("method").to_markdown(disable_numparse=True)


def draw(record: Record, path: Path) -> None:
    """Draws a panel for each task and for the mean, with a bar for each recorded row and a line for the paper."""
    paper = paper_scores()
    rows = [row for row in ROWS if scores(record, row)]
    options: dict[str, Any] = {"sharex": True, "sharey": True, "layout": "constrained"}
    figure, axes = pictures.plt.subplots(1, len(paper), figsize=(10, 2.8), **options)
    for axis, task in zip(axes, paper):
        for place, row in enumerate(rows):
            if score := scores(record, row).get(task):
                axis.barh(place, score.mean, xerr=score.margin, capsize=3, color="C0" if row == "MaskLAM" else "0.7")
            else:
                axis.text(0.98, place, "not run", color="0.4", ha="right", va="center", size="small")
        line = axis.axvline(paper[task], color="C3", linestyle="--")
        axis.set(title=task, xlim=(0, 1), xticks=[0, 0.5, 1], ylim=(len(rows) - 0.5, -0.5))
    axes[0].set_yticks(range(len(rows)), [TITLES.get(row, row) for row in rows])
    figure.supxlabel("return relative to the expert, with its 95% interval", size="medium")
    figure.legend([line], [f"{PAPER_TITLE}, from 128,000 labels"], loc="outside upper right", frameon=False)
    pictures.save(figure, path)


def main(args: Args) -> None:
    for flag, given, known in (("--tasks", args.tasks, SETUPS), ("--rows", args.rows, ROWS)):
        if unknown := [name for name in given if name not in known]:
            raise UserError(f"{flag} {unknown[0]}: take some of {', '.join(known)}")
    if args.jobs < 1:
        raise UserError(f"--jobs {args.jobs}: must be at least 1")
    record: Record = read_json(args.record) if args.record and args.record.exists() else {}
    cells = [
        (task, row)
        for task, row in dict.fromkeys(itertools.product(args.tasks, args.rows or ROWS))
        if args.rows or task == "cheetah-run" or row not in CHEETAH_ONLY
    ]
    with ThreadPoolExecutor(args.jobs) as pool:
        list(pool.map(lambda task: make_data(args, task), dict.fromkeys(args.tasks)))
        for (task, row), run in zip(cells, pool.map(lambda cell: measure(args, *cell), cells)):
            runs = record.setdefault(task, {})
            runs[row] = keep_both(run, runs.get(row), lambda each: {scaling.rollouts(each)["held out"]["return"]})
            if args.record:
                write_json(args.record, record)
    if not record:
        raise UserError("there is nothing to show; give --tasks, or a --record that exists")
    print(table(record))
    if args.figure:
        draw(record, args.figure)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
