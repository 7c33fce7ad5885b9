"""Adds the finished runs of reproduce.py --laptop to the record, and makes tables and a figure from it.

python -m benchmarks.overnight
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path

import pandas as pd

from common.arguments import parse_flags
from common.tasks import TASKS, is_meta_world
from lamtools.experiments import claims, overnight, recorded
from lamtools.experiments.averages import over_seeds, paper_numbers
from lamtools.experiments.paper import METHODS, SUITES
from lamtools.experiments.plots import against_paper
from lamtools.experiments.runs import in_order, read_runs, unfold, with_labels, without_shared


@dataclass
class Args:
    data_dir: Path = overnight.DATA_DIR
    runs_dir: Path = overnight.RUNS_DIR
    record: Path = recorded.RECORD
    figure: Path = Path("docs/nmse.png")
    allow_other_frames: bool = False
    """add runs whose frames differ from the record's, as the Control Suite's do by another processor's rounding"""


def suite_means(runs: pd.DataFrame) -> str:
    """NMSE under distractors beside its control and the paper's, in Markdown, of methods that have a whole suite."""
    runs = with_labels(without_shared(runs)[0]).query("render == 'distractors'")
    runs = runs.assign(method=runs.method.str.removesuffix("-distilled"))
    paper = paper_numbers("nmse", runs)
    paper["method"] = paper.method.str.removesuffix(", paper")
    ours, untrained = (over_seeds(runs, metric, ["method"]) for metric in ("nmse", "nmse untrained"))
    columns = []
    for envs, suite in zip(SUITES.values(), ("Control Suite", "Meta-World")):
        for title, tasks in {suite: ours, "untrained": untrained, "paper's": paper}.items():
            by_task = tasks.pivot(index="method", columns="env", values="mean").reindex(index=METHODS, columns=envs)
            columns.append(by_task.mean(axis="columns", skipna=False).rename(title))
    table = pd.concat(columns, axis="columns")
    table = table[table.untrained.notna().any(axis="columns")]
    return table.map("{:.3f}".format).replace("nan", "").to_markdown(disable_numparse=True)


def label_budgets(runs: pd.DataFrame) -> str:
    """Seed 1's scores relative to the expert, with their 95% intervals and the cloned actions' NMSE, in Markdown."""

    def cell(policy: pd.Series) -> str:
        name = "success_rate" if is_meta_world(policy.env) else "return"
        score, low, high = (value / TASKS[policy.env].expert_score for value in (policy[name], *policy[f"{name}_ci95"]))
        nmse = "" if pd.isna(policy.get("action_nmse")) else f"; {policy.action_nmse:.3f}"
        return f"{score:.2f} ({low:.2f} to {high:.2f}){nmse}"

    runs = with_labels(without_shared(runs)[0], varied="labels")
    policies = unfold(runs.query("render == 'distractors' and seed == 1"), "policies")
    if policies.empty:
        return ""
    policies = policies.assign(cell=policies.apply(cell, axis="columns"), task=policies.env)
    table = policies.pivot(index=["task", "labels"], columns="method", values="cell")[in_order(policies.method)]
    return table.fillna("").reset_index().to_markdown(index=False, intfmt=",")


def main(args: Args) -> None:
    recorded.write(read_runs(args.runs_dir), args.data_dir, args.record, args.allow_other_frames)
    runs = recorded.read(args.record)
    against_paper(with_labels(without_shared(runs)[0]), args.figure)
    print(claims.markdown(runs, is_short=True), suite_means(runs), label_budgets(runs), sep="\n\n")
    print(f"\n{len(runs)} runs, {runs.core_minutes.sum() / 60:.1f} core-hours without their data and masks")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
