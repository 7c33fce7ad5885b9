"""Return and success rate of `masklam.py --laptop` on the paper's fourteen tasks, under the paper's distractors.

    python -m benchmarks.policy
    python -m benchmarks.policy --tasks pick-place --actions inferred true

It uses one core; start it again with other --tasks for each further one. Rerun the same command to resume.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import pandas as pd

from benchmarks import collect, nmse, ten_episodes
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.data import Dataset
from common.system import core_minutes
from common.tasks import TASKS
from lamtools.experiments.paper import DCS, DMW, PAPER

# Short episodes show more starts, from which the agent has to get up or gain speed. Rollouts have the task's length.
CONTROL_SUITE = "--seed 3 --episode-length 250 --train-transitions 120000 --test-transitions 5000"
NOISE = "--action-noise 0.15 --noise-correlation 0.8"
NOISY_CHEETAH = "noisy-cheetah"
TUNING_TASKS = ("reach", "push")  # the policy was tuned on their datasets of benchmarks.nmse


@dataclass
class Args:
    tasks: tuple[str, ...] = (*DCS, *DMW, NOISY_CHEETAH)
    """the paper's tasks; noisy-cheetah: cheetah-run with action noise"""
    actions: tuple[Literal["inferred", "true"], ...] = ("inferred",)
    """what the policy clones: actions decoded from MaskLAM's latent actions, or all true ones"""
    davis_dir: Path = Path("data/DAVIS")
    """downloaded (0.8 GB) if it is missing"""
    data_dir: Path = Path("data/laptop-policy")
    runs_dir: Path = Path("runs/laptop-policy")
    record: Path | None = None
    """a JSON file to add the results to; the table then shows all that it holds"""


def data_command(task: str) -> str:
    """That of benchmarks.nmse, with changes; of a repeated flag the last value counts."""
    if task in DMW:
        return f"{nmse.DATA} {nmse.META_WORLD}" + " --seed 3" * (task in TUNING_TASKS)
    if task == "humanoid-walk":  # nothing was tuned on its dataset either
        return f"{nmse.DATA} {nmse.CONTROL_SUITE}"
    return f"{nmse.DATA} {nmse.CONTROL_SUITE} {CONTROL_SUITE}" + f" {NOISE}" * (task == NOISY_CHEETAH)


def measure(args: Args, task: str) -> dict[str, Any]:
    """Makes a task's dataset and masks, and trains the policies. Returns their records."""
    env, inner = ("cheetah-run", task) if task == NOISY_CHEETAH else (task, "")
    folders = ten_episodes.Args(data_dir=args.data_dir / inner, runs_dir=args.runs_dir / inner, distill=env in DCS)
    is_new, start = not (folders.data_dir / env).exists(), core_minutes()
    mask_iou = nmse.make_data(folders, env, data_command(task), args.davis_dir)
    records: dict[str, Any] = {"data_core_minutes": core_minutes() - start} if is_new else {}
    records["mask_iou"] = mask_iou
    transitions = len(Dataset(folders.data_dir, env, "train").transitions)
    scripts = {"inferred": "masklam.py", "true": f"-m baselines.bc --num-labels {transitions}"}
    for actions in args.actions:
        run = ten_episodes.train(folders, env, actions, 1, f"{scripts[actions]} --laptop --mask-source sam")
        records[actions] = collect.describe(run)
    return records


def table(record: dict[str, dict[str, Any]]) -> str:
    """Scores relative to the paper's expert: a row for each task, and the mean of each suite where none is missing."""
    paper = read_json(PAPER)["return"]
    parts = []
    for suite, tasks in {"dcs": DCS, "dmw": DMW}.items():
        score = "return" if suite == "dcs" else "success_rate"
        rows = pd.DataFrame(index=[*tasks, *[NOISY_CHEETAH] * (suite == "dcs")])
        for task in rows.index.intersection(list(record)):
            env = "cheetah-run" if task == NOISY_CHEETAH else task
            for actions in ("inferred", "true"):
                if run := record[task].get(actions):
                    (policy,) = (value for name, value in run.items() if name.startswith("policy-"))
                    rows.loc[task, f"{actions} actions"] = policy[score] / TASKS[env].expert_score
            if task == env:
                rows.loc[task, "paper"] = paper[suite]["distractor"]["MaskLAM@SAM"][task][0]
        parts += [rows, rows.loc[list(tasks)].mean(skipna=False).to_frame(f"{suite} mean").T]
    return pd.concat(parts).dropna(how="all").to_markdown(floatfmt=".2f")


def main(args: Args) -> None:
    if unknown := [task for task in args.tasks if task not in Args.tasks]:
        raise UserError(f"--tasks {unknown[0]}: take some of {', '.join(Args.tasks)}")
    record: dict[str, dict[str, Any]] = {}
    for task in dict.fromkeys(args.tasks):
        runs = measure(args, task)
        if args.record and args.record.exists():  # only now: another start may have added to it
            record = read_json(args.record)
        record.setdefault(task, {}).update(runs)
        if args.record:
            write_json(args.record, record)
    print(table(record))


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
