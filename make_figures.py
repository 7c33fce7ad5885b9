"""Tables and figures from finished runs, as Markdown, CSV, LaTeX and PDF: means over seeds, with their spread.

    python make_figures.py                                  # reads runs/, writes figures/index.md and what it shows
    python make_figures.py --rows LAPO MaskLAM mine=Ours    # chooses, orders and renames the rows
    python make_figures.py --compare runs/{lapo,masklam}/cheetah-run/quick/seed*

Runs with different code, settings, data or masks are never averaged, unless --join accepts the other code.
Those with --quick go to figures/quick.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pandas as pd
from matplotlib import pyplot as plt

from common import pictures
from common.arguments import parse_flags, validate_args
from common.cli import UserError, atomic_path
from common.installation import require_extra
from lamtools.experiments import label_budget, plots, tables
from lamtools.experiments.experiments import OVERNIGHT, PRESETS
from lamtools.experiments.model_figures import strips, umap_plots
from lamtools.experiments.paper import SUITES
from lamtools.experiments.records import Line, describe, read_runs, run_folders
from lamtools.experiments.reports import differences_from_record, preset_of, recorded
from lamtools.experiments.rows import BASELINES, SWEEPS, choose_rows, name_rows
from lamtools.recordings.sources import escaped
from trained.loading import find_run

PICTURED = ("cheetah-run", "push")


@dataclass
class Args:
    runs_dir: Path | None = None
    """folder of the runs; None: runs, or with --laptop runs/overnight if that has any"""
    out: Path = Path("figures")
    """folder to write to"""
    rows: list[str] = field(default_factory=list)
    """the rows to show, in this order, as index.md names them; ROW=NAME renames one; none: all"""
    join: list[str] = field(default_factory=list)
    """methods whose runs are averaged although their code differs, as after a harmless edit; the caption says so"""
    env: list[str] = field(default_factory=list)
    """the tasks to show; none: all, with UMAP and Eigen-CAM of cheetah-run and push"""
    spread: tables.Spread = "ci95"
    """what ± and error bars show: the 95% interval of the mean, or the standard deviation over seeds"""
    record: bool = False
    """add the rows of our main table, which are runs with --laptop"""
    model_figures: bool = True
    """draw UMAP, Eigen-CAM and predicted frames, which need the weights and datasets, and take minutes"""
    data_dir: Path | None = None
    """folder of the datasets; None: where each run had them"""
    compare: list[Path] = field(default_factory=list)
    """only print a table of these runs: folders, or shipped ones, such as masklam-cheetah"""
    quick: bool = False
    """only the runs that were made with --quick"""
    laptop: bool = False
    """only the runs that were made with --laptop, in figures/laptop"""


class Page:
    """A folder with index.md, whose tables are also there as CSV and LaTeX, and whose figures as PNG and PDF."""

    def __init__(self, folder: Path, caption: str, spread: tables.Spread) -> None:
        self.folder, self.sections = folder, list[str]()
        self.spread = spread
        self.about = f" ({caption})" if caption else ""

    def write(self, name: str, text: str) -> None:
        with atomic_path(self.folder / name) as path:
            path.write_text(text)

    def caption(self, title: str, values: pd.DataFrame) -> str:
        seeds = tables.statistics(values).seeds
        spread = f"Mean ± {tables.SPREADS[self.spread]} over {seeds.max()} seeds" if seeds.max() > 1 else "One seed"
        spread += "; a value without ± has none" if seeds.min() == 1 < seeds.max() else ""
        return f"{title}{self.about}. {spread}."

    def table(self, name: str, title: str, values: pd.DataFrame, index: list[str], columns: list[str]) -> None:
        stats = tables.statistics(values).drop(columns="episodes").rename(columns={"label": "method"})
        stats = stats.assign(method=stats.method.map(escaped), task=stats.task.map(escaped))
        self.write(f"{name}.csv", stats.to_csv(index=False))
        for_paper = tables.pivot(values.assign(episodes=None), index, columns, with_paper=False, spread=self.spread)
        self.write(f"{name}.tex", tables.latex(for_paper, self.caption(title, values)))
        table = tables.markdown(tables.pivot(values, index, columns, spread=self.spread))
        files = f"[CSV]({quote(name)}.csv), [LaTeX]({quote(name)}.tex)"
        self.sections.append(f"## {tables.escape_markdown(title)}\n\n{table}\n\n{files}")

    def picture(self, name: str, caption: str) -> Path:
        """Adds a figure, which the caller saves at the path that it gets."""
        self.sections.append(
            f"![{tables.escape_markdown(name)}]({quote(name)}.png)\n\n{tables.escape_markdown(caption)}"
        )
        return self.folder / f"{name}.png"

    def figure(self, name: str, figure: Any, caption: str) -> None:
        for path in (self.folder / f"{name}.pdf", self.picture(name, caption)):
            pictures.save(figure, path)


def add_tables(page: Page, runs: pd.DataFrame) -> None:
    """The main table, which averages over each suite's tasks, and a table for each metric, suite and render."""
    values = tables.values_of(tables.with_trivial_policies(runs), list(tables.METRICS), with_means=True)
    performance = next(
        (name for name in ("score", "success_rate", "return", "open_loop") if values.metric.eq(name).any()), ""
    )
    main = values[values.metric.isin(["nmse", performance]) & ~tables.is_in_a_mean(values)]
    if len(main):
        page.table("main-table", "Main results", main, ["label"], ["task", "metric"])
        if absent := [label for label in values.label.unique() if not main.label.eq(label).any()]:
            remark = f"Left out, since they lack a suite's task or these metrics: {'; '.join(absent)}."
            page.sections[-1] += f"\n\n{tables.escape_markdown(remark)}"
        page.figure("main-table", plots.bars(main, page.spread), page.caption("Main results", main))
    suites = {env: suite for suite, envs in SUITES.items() for env in envs}
    suite = values.env.map(
        lambda env: suites.get(env) or next((name for name in SUITES if env.startswith(name)), "other")
    )
    for (metric, name, render), part in values.groupby(["metric", suite, "render"], observed=True):
        title = f"{tables.METRICS[metric][0]}: {name}, {render} frames"
        page.table(f"{metric}-{name}-{render}".lower().replace(" ", "-"), title, part, ["label"], ["task"])


def add_curves(page: Page, name: str, title: str, values: pd.DataFrame, levels: pd.DataFrame) -> None:
    """A metric's values over the column x, if there are any. `levels` are runs to compare with."""
    if len(values):
        if values.x.nunique() < 9:
            page.table(name, title, values, ["task", "label"], ["x"])
        varied = "training samples" if name == "learning-curves" else name.replace("-", " ")
        levels = tables.values_of(levels, [values.metric.iloc[0]], with_means=True)
        page.figure(name, plots.lines(values, varied, levels, page.spread), page.caption(title, values))


def nmse_curves(points: pd.DataFrame) -> pd.DataFrame:
    points = tables.with_several_x(points, "nmse")
    return tables.values_of(points, ["nmse"], with_means=True) if len(points) else points


def add_sweeps(page: Page, runs: pd.DataFrame, with_published: bool) -> None:
    """The curves over label budgets, over training, and over each of the paper's sweeps."""
    plain, none = runs[~is_swept(runs)], runs[:0]
    add_curves(page, "labels", "Score against the number of labels", label_budget.scores(plain, with_published), none)
    steps = []
    for run in plain.to_dict("records"):
        shared = {name: run[name] for name in ("label", "env", "render", "seed")}
        steps += [shared | {"x": step["samples"], "nmse": step["nmse"]} for step in run["line"].get("curve", [])]
    title = "NMSE during stage 1. Its probe has a tenth of the tables' samples, so it lies above their NMSE"
    add_curves(page, "learning-curves", title, nmse_curves(pd.DataFrame(steps)), none)
    for name in SWEEPS:
        flag = name.replace("_", "-")
        points = runs.assign(
            x=[line.get("args", {}).get(name) for line in runs.line],
            label=runs.label.str.replace(rf" --{flag} \S+", "", regex=True),
            paper_nmse=None,
        )
        baselines = runs[runs.method.isin(BASELINES)] if name == "mask_dilation" else none
        add_curves(page, flag, f"NMSE against --{flag}", nmse_curves(points.dropna(subset="x")), baselines)


def is_swept(runs: pd.DataFrame) -> pd.Series:
    """Whether each run is a further point of a sweep, which the sweep's own table shows."""
    flags = "|".join(name.replace("_", "-") for name in SWEEPS)
    bases = runs.label.str.replace(rf" --({flags}) \S+", "", regex=True)
    return (runs.label != bases) & (runs.label.groupby([bases, runs.env]).transform("nunique") > 2)


def add_model_figures(page: Page, runs: pd.DataFrame, args: Args) -> None:
    has_model = runs.line.map(lambda line: "folder" in line and "trained" in line and not line.get("external"))
    runs = runs[has_model & (runs.render != "clean")].drop_duplicates(["label", "env"])
    is_occluded = runs["flags"].map(lambda flags: any(flag.startswith("--occlusion") for flag in flags)).astype(bool)
    for env in args.env or PICTURED:
        plain = runs[(runs.env == env) & ~is_swept(runs) & ~is_occluded]
        if len(plain):
            umap_plots(page.picture, env, plain, args.data_dir)
        strips(page.picture, env, plain, args.data_dir)
        strips(page.picture, f"{env}-occlusion", runs[(runs.env == env) & is_occluded], args.data_dir)


def rows_of(lines: list[Line], args: Args) -> tuple[pd.DataFrame, str, list[str]]:
    """The chosen rows, their caption, and what sets the runs apart from our record."""
    record = recorded(PRESETS, [line["env"] for line in lines]) if args.record else []
    runs, caption = name_rows(lines, record, args.join)
    return choose_rows(runs, args.rows) if args.rows else runs, caption, differences_from_record(lines, record)


def write_page(folder: Path, lines: list[Line], args: Args) -> None:
    runs, caption, warnings = rows_of(lines, args)
    page = Page(folder, caption, args.spread)
    with plt.rc_context({"text.parse_math": False, "pdf.fonttype": 42}):  # a $ in a name starts no formula
        add_tables(page, runs if args.rows else runs[~is_swept(runs)])
        add_sweeps(page, runs, with_published=not args.rows)
        if args.model_figures:
            add_model_figures(page, runs, args)
    title = tables.escape_markdown(f"Runs{page.about}")
    page.write(
        "index.md",
        "\n\n".join([f"# {title}", tables.legend(args.spread), *page.sections, *tables.footnotes(runs), *warnings])
        + "\n",
    )
    print(re.sub(r"\n\n\[CSV.*", "", next(iter(page.sections), "")), *warnings, sep="\n\n")
    print(f"\nOpen {folder / 'index.md'}. Beside it are main-table.tex, main-table.csv, main-table.pdf and the others.")


def main(args: Args) -> None:
    validate_args(args)
    require_extra("figures", "tabulate")
    if args.compare:
        folders = {folder.resolve(): folder for folder in map(find_run, args.compare)}  # patterns can overlap
        runs, caption, warnings = rows_of([describe(folder) for folder in folders.values()], args)
        return print(tables.summary(runs, caption, args.spread), *warnings, sep="\n\n")
    require_extra("figures", "jinja2", *["umap"] * args.model_figures)
    if file := next((path for path in (args.out, *args.out.parents) if path.is_file()), None):
        raise UserError(f"--out {args.out}: {file} is a file, and not a folder")
    overnight = Path("runs", OVERNIGHT.folder)
    runs_dir = args.runs_dir or (overnight if args.laptop and run_folders(overnight) else Path("runs"))
    wanted = "quick" if args.quick else "laptop" if args.laptop else ""
    lines = [line for line in read_runs(runs_dir) if wanted in ("", preset_of(line))]
    lines = [line for line in lines if not args.env or line["env"] in args.env]
    if not lines:
        kind = f" with --{wanted}" * bool(wanted) + f" of {' or '.join(args.env)}" * bool(args.env)
        raise UserError(f"{runs_dir} has no finished runs{kind}; reproduce.py makes them, or give --runs-dir")
    full = [line for line in lines if preset_of(line) != "quick"]
    if full:
        write_page(args.out / ("laptop" if args.laptop else ""), full, args)
    if len(full) < len(lines) and not (full and (args.rows or args.join)):  # these name the rows of one page
        write_page(args.out / "quick", [line for line in lines if preset_of(line) == "quick"], args)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
