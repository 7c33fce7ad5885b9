"""Adds the finished runs of reproduce.py defaults, suites and claims to their record, and prints the manual's tables.

python -m benchmarks.main_table --figure docs/main-table.png
"""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
from matplotlib.axes import Axes

from common import pictures
from common.arguments import parse_flags
from common.cli import UserError
from common.intervals import mean_interval
from lamtools.experiments import claims, default_claims, defaults, recorded, suites
from lamtools.experiments.averages import paper_numbers
from lamtools.experiments.defaults import NAMES
from lamtools.experiments.paper import SEEDS
from lamtools.experiments.runs import read_runs, run_folders

COLORS = {"MaskLAM": "C0", "BC": "0.85", "IDM": "0.85"}
AXES = {"score": "score (higher is better)", "nmse": "NMSE (lower is better)"}


@dataclass
class Args:
    data_dir: Path = Path("data")
    runs_dir: Path = Path("runs")
    """if it has no runs, the record is only shown"""
    record: Path = defaults.RECORD
    allow_other_frames: bool = False
    """add runs whose frames differ from the record's, as the Control Suite's do by another processor's rounding"""
    figure: Path | None = None
    """where to draw the table"""


def cells_of(runs: pd.DataFrame, envs: Sequence[str] = defaults.ENVS) -> pd.DataFrame:
    """The policies of the plain commands, from the rows of `read_runs` or of a record.

    A task keeps its runs with an earlier preset until every row has run with today's.
    """

    def plain(runs: pd.DataFrame) -> pd.DataFrame:
        cells = defaults.with_usual_labels(defaults.policies(runs, [*envs]))
        return cells[cells.method.isin(defaults.ROWS)] if len(cells) else cells

    is_earlier = runs.notes.map(lambda notes: defaults.EARLIER in notes)
    todays = plain(runs[~is_earlier])
    repeated = [env for env, cells in todays.groupby("env") if cells.method.nunique() == len(defaults.ROWS)]
    return plain(with_one_preset(runs[~(is_earlier & runs.env.isin(repeated))]))


def with_one_preset(runs: pd.DataFrame) -> pd.DataFrame:
    """Of a task that has runs with an earlier preset, only those, so that no column or claim mixes two presets.

    Once all of a task's runs have been repeated with today's preset, delete the earlier ones from the record.
    """
    is_earlier = runs.notes.map(lambda notes: defaults.EARLIER in notes)
    runs = runs[is_earlier | ~runs.env.isin(runs.env[is_earlier])]
    return runs.assign(notes=[[note for note in notes if note != defaults.EARLIER] for notes in runs.notes])


def tasks_of(cells: pd.DataFrame) -> list[str]:
    return [env for env in defaults.ENVS if env in set(cells.env)]


def seeds_of(cells: pd.DataFrame, row: str, env: str, metric: str) -> pd.Series:
    return cells[metric][(cells.method == row) & (cells.env == env)].dropna()


def paper_text(cells: pd.DataFrame, env: str, metric: str, row: str = "MaskLAM") -> str:
    """The paper's value of a row, for MaskLAM with SAM's masks. It has neither our controls nor decoded actions."""
    if metric not in AXES:
        return ""
    paper = paper_numbers(metric, cells[cells.env == env])
    name = defaults.PAPER_NAMES.get(row, row)
    return defaults.cell(paper["mean"][paper.method == f"{name}, paper"], defaults.DIGITS[metric])


def table(cells: pd.DataFrame, metrics: Sequence[str] = ("nmse", "score")) -> str:
    """A row for each method, and a column for each task and metric.

    A cell ends with the paper's value in parentheses. A ± over fewer than three seeds says so.
    """

    def text(row: str, env: str, metric: str) -> str:
        seeds = seeds_of(cells, row, env, metric)
        count = f" over {len(seeds)} seeds" if 1 < len(seeds) < SEEDS else ""
        paper = paper_text(cells, env, metric, row) if len(seeds) else ""
        return defaults.cell(seeds, defaults.DIGITS[metric]) + count + (f" ({paper})" if paper else "")

    columns = [(env, metric) for env in tasks_of(cells) for metric in metrics]
    names = {metric: defaults.TITLES[metric] + " (paper)" * (metric in AXES) for metric in metrics}
    titles = [f"{env}: " * (metric == metrics[0]) + names[metric] for env, metric in columns]
    rows = [[NAMES.get(row, row), *(text(row, *column) for column in columns)] for row in defaults.ROWS]
    lines = [f"| {' | '.join(row)} |".replace("  ", " ") for row in (["method", *titles], *rows) if any(row[1:])]
    return "\n".join([lines[0], "|---" * (1 + len(columns)) + "|", *lines[1:]])


def draw_seeds(axis: Axes, place: int, seeds: pd.Series, color: str) -> None:
    """Draws the mean as a bar and as a number, and each seed as a dot. Three seeds also get their interval."""
    interval = mean_interval(seeds.tolist()) if len(seeds) >= SEEDS else None
    margin = interval[1] - seeds.mean() if interval else None
    axis.barh(place, seeds.mean(), xerr=margin, color=color, error_kw={"linewidth": 1})
    heights = place + np.linspace(-0.4, 0.4, len(seeds) + 2)[1:-1]  # so that equal seeds do not hide each other
    axis.plot(seeds, heights, "o", markersize=3.5, color="black", markerfacecolor="white")
    axis.text(-0.02, place, f"{seeds.mean():.2f}", ha="right", va="center", transform=axis.get_yaxis_transform())


def draw(cells: pd.DataFrame, path: Path) -> None:
    """Draws a panel for each metric and task, with a row for each method."""
    tasks = tasks_of(cells)
    rows = {
        metric: [row for row in defaults.ROWS if cells[metric][cells.method == row].notna().any()] for metric in AXES
    }
    figure = pictures.plt.figure(figsize=(1.6 + max(2.6 * len(tasks), 6), 5.4), layout="constrained")
    heights = [max(1, len(names)) for names in rows.values()]
    grid = figure.subplots(len(AXES), len(tasks), sharex=True, sharey="row", squeeze=False, height_ratios=heights)
    for axes, (metric, names) in zip(grid, rows.items()):
        for axis, env in zip(axes, tasks):
            for place, row in enumerate(names):
                if len(seeds := seeds_of(cells, row, env, metric)):
                    draw_seeds(axis, place, seeds, COLORS.get(row, "0.6"))
                else:
                    axis.text(0.01, place, "not run", color="0.4", va="center", size="small")
            axis.set(title=env, xlabel=AXES[metric], ylim=(len(names) - 0.5, -0.5))
            axis.tick_params(labelbottom=True)
            axis.tick_params("y", length=0, pad=36)  # which leaves room for the means
            axis.spines[["top", "right"]].set_visible(False)
        axes[0].set_yticks(range(len(names)), [NAMES.get(row, row).replace(" (", "\n(") for row in names])
    largest = cells[list(AXES)].max(axis=None)
    grid[0, 0].set(xticks=[0, 0.5, 1], xlim=(0, max(1, largest) + 0.05))
    pictures.save(figure, path)


def without_clips(data: str) -> str:
    """A dataset's settings without the names of its clips, which would be half of the record."""
    return json.dumps({name: value for name, value in json.loads(data).items() if name != "data.clips"})


def add_runs(args: Args) -> None:
    runs = defaults.with_earlier_presets(read_runs(args.runs_dir))
    runs = runs[runs.notes.map({defaults.EARLIER}.isdisjoint)]
    cells = cells_of(runs, suites.ENVS)
    plain = runs[runs.folder.isin([*cells.get("folder", []), *default_claims.planned(runs).folder])]
    if plain.empty:
        raise UserError(f"{args.runs_dir} has no finished run of reproduce.py defaults --laptop, or of claims")
    plain = plain.assign(data=plain.data.map(without_clips))
    recorded.write(plain, args.data_dir, args.record, args.allow_other_frames, ["defaults", "data"])


def main(args: Args) -> None:
    if run_folders(args.runs_dir) or not args.record.exists():
        add_runs(args)
    else:
        print(f"{args.runs_dir} has no runs to add to {args.record}\n")
    runs = recorded.read(args.record)
    if len(cells := cells_of(runs)):
        print(*(table(cells, [metric]) for metric in ("score", "nmse", "action_nmse")), sep="\n\n", end="\n\n")
        if args.figure:
            draw(cells, args.figure)
    if len(cells := suites.recorded_cells(runs)):
        print(suites.table(cells), suites.table(cells, only_means=True), sep="\n\n", end="\n\n")
    tested = default_claims.claims_on(default_claims.ENVS)
    print(claims.markdown(with_one_preset(runs), is_short=True, claims=tested))


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
