"""Means and standard deviations over seeds and tasks, of runs and from the paper."""

from __future__ import annotations

import pandas as pd

from common.cli import read_json
from lamtools.experiments.paper import DCS, DMW, PAPER, SEEDS, SUITES


def over_seeds(runs: pd.DataFrame, metric: str, by: list[str]) -> pd.DataFrame:
    """Mean, standard deviation (n - 1) and number of seeds of each task."""
    groups = runs.dropna(subset=[metric]).groupby([*by, "render", "suite", "env"], sort=False)[metric]
    return groups.agg(["mean", "std", "count"]).reset_index()


def with_suites(tasks: pd.DataFrame, by: list[str]) -> pd.DataFrame:
    """Adds averages over the tasks of a suite, as a task called DCS mean; the paper averages deviations too."""
    groups = tasks[tasks.suite.isin(SUITES)].groupby([*by, "render", "suite"], sort=False)
    suites = groups.agg({"mean": "mean", "std": "mean", "count": "min", "env": "size"}).reset_index()
    suites = suites.rename(columns={"env": "tasks"}).assign(env=suites.suite + " mean")
    stats = pd.concat([suites[suites.tasks > 1], tasks.assign(tasks=1)], ignore_index=True)
    stats["env"] = pd.Categorical(stats.env, dict.fromkeys(["DCS mean", "DMW mean", *DCS, *DMW, *stats.env]))
    return stats.sort_values(["env", *by])


def paper_numbers(metric: str, tasks: pd.DataFrame) -> pd.DataFrame:
    """The paper's numbers of these tasks, in the same form."""
    table = read_json(PAPER)["nmse" if metric == "nmse" else "return"]
    numbers = pd.json_normalize(table, sep="/").iloc[0]  # of dcs/distractor/LAPO/cheetah-run and so on
    rows = pd.DataFrame([name.split("/")[1:] for name in numbers.index], columns=["render", "method", "env"])
    rows["render"] = rows.render.map({"distractor": "distractors", "vanilla": "clean"})
    rows["method"] += ", paper"
    rows["mean"], rows["std"], rows["count"] = numbers.str[0].values, numbers.str[1].values, SEEDS
    return rows.merge(tasks[["render", "suite", "env"]].drop_duplicates())
