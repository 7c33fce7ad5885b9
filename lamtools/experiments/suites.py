"""The runs of reproduce.py suites, which are the plain commands on all fourteen tasks, and their table."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pandas as pd

from common.cli import UserError
from lamtools.experiments import defaults, recorded
from lamtools.experiments.averages import paper_numbers
from lamtools.experiments.paper import DCS, DMW, SEEDS

ENVS = [*DCS, *DMW]
ROWS = ["MaskLAM", "LAPO", "BC"]
MEANS = {"**Control Suite**": DCS, "**Meta-World**": DMW}
LEGEND = """The score is relative to the paper's expert, and NMSE is the linear probe's. Each cell is a mean over seeds,
with the paper's value in parentheses. A suite has a mean once all its tasks have run."""


def planned_runs(envs: Sequence[str], rows: Sequence[str], seeds: int | None) -> list[tuple[str, str, int]]:
    """The task, command and seed of each run. By default only the main table's tasks have more than one seed."""
    if unknown := [env for env in envs if env not in ENVS]:
        raise UserError(f"--env {unknown[0]}: suites has the paper's fourteen tasks; for another, run defaults")
    counts = {env: (SEEDS if env in defaults.ENVS else 1) if seeds is None else seeds for env in envs}
    return [(env, defaults.command_of(row), 1 + seed) for env in envs for row in rows for seed in range(counts[env])]


def with_means(by_task: pd.Series) -> pd.Series:
    """The value of each task, and after each suite its mean, which is NaN if a task is missing."""
    values: dict[str, float] = {}
    for suite, envs in MEANS.items():
        tasks = by_task.reindex(envs)
        values |= {**tasks, suite: tasks.mean(skipna=False)}
    return pd.Series(values)


def column(cells: pd.DataFrame, method: str, metric: str) -> pd.Series:
    """A method's mean over seeds on each task and suite, as text with the paper's value."""
    runs = cells[cells.method == method]
    paper = paper_numbers(metric, runs)
    paper = paper[paper.method == f"{defaults.PAPER_NAMES.get(method, method)}, paper"]
    ours, theirs = (
        with_means(values.astype(float)).dropna().map(f"{{:.{defaults.DIGITS[metric]}f}}".format)
        for values in (runs.groupby("env")[metric].mean(), paper.set_index("env")["mean"])
    )
    return pd.Series({name: f"{text} ({theirs[name]})" if name in theirs else text for name, text in ours.items()})


def table(cells: pd.DataFrame, only_means: bool = False) -> str:
    """The rows of `defaults.policies` in Markdown, with a row for each task and a column for each metric and method."""
    columns = {
        f"{defaults.NAMES.get(method, method)}: {defaults.TITLES[metric]}": column(cells, method, metric)
        for metric in ("score", "nmse")
        for method in dict.fromkeys([*ROWS, *sorted(cells.method)])
        if cells[metric][cells.method == method].notna().any()
    }
    counts = cells.groupby(["env", "method"]).size().groupby("env").agg(["min", "max"])
    if not only_means:
        spans = {env: f"{least} to {most}" if least < most else str(most) for env, least, most in counts.itertuples()}
        columns = {"seeds": pd.Series(spans)} | columns
    names = MEANS if only_means else [name for mean, envs in MEANS.items() for name in (*envs, mean)]
    frame = pd.DataFrame(columns).reindex(list(names)).dropna(how="all").fillna("")
    return frame.rename_axis("suite" if only_means else "task").to_markdown(disable_numparse=True)


def of_rows(runs: pd.DataFrame, rows: Sequence[str]) -> pd.DataFrame:
    """The policies of these rows' scripts that have the preset's labels."""
    scripts = [Path(defaults.script_of(row).removeprefix("baselines.")).stem for row in rows]
    return defaults.with_usual_labels(runs[runs.script.isin(scripts)])


def recorded_cells(record: pd.DataFrame, envs: Sequence[str] = ENVS) -> pd.DataFrame:
    """The policies of today's plain commands among the runs of a record."""
    cells = of_rows(defaults.policies(record, [*envs]), ROWS)
    return cells[cells.method.isin(ROWS)] if len(cells) else cells


def summary(runs_dir: Path, envs: Sequence[str], rows: Sequence[str]) -> str:
    """The table of a folder's runs on these tasks, and that of our record on the same ones."""
    cells = of_rows(defaults.read(runs_dir, [*envs]), rows)
    if cells.empty:
        raise UserError(f"{runs_dir} has no finished runs of {', '.join(rows)} on these tasks; add --jobs to run them")
    ours = recorded_cells(recorded.read(defaults.RECORD), list(cells.env))
    record = ["Our record:", table(ours)] if len(ours) else []
    return "\n\n".join([table(cells), *defaults.dataset_warnings(cells), *record, LEGEND])
