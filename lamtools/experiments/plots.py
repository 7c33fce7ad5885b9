"""Plots of metrics: sweeps, learning curves and ablations."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from common import pictures
from lamtools.experiments.averages import over_seeds, paper_numbers, with_suites
from lamtools.experiments.page import Page
from lamtools.experiments.paper import SUITES
from lamtools.experiments.runs import METRICS, in_order, with_labels


def panels(stats: pd.DataFrame, height: float, **options: Any) -> tuple[Any, list[tuple[Any, pd.DataFrame]]]:
    """A figure with a plot for the mean of each suite and for each task, and the numbers of each."""
    groups = [part for _, part in stats.groupby("env", observed=True)]
    columns = min(4, len(groups))
    rows = -(-len(groups) // columns)
    size = 3.6 * columns + 1, height * rows + 0.8
    figure, axes = pictures.plt.subplots(rows, columns, figsize=size, squeeze=False, layout="constrained", **options)
    for axis in axes.flat[len(groups) :]:
        axis.set_visible(False)
    for axis, part in zip(axes.flat, groups):
        seeds = "-".join(map(str, sorted({part["count"].min(), part["count"].max()})))
        tasks = f"{part.tasks.max()} tasks, " if part.tasks.max() > 1 else ""
        axis.set_title(f"{part.env.iloc[0]} ({tasks}seeds: {seeds})", fontsize=9)
        axis.grid(alpha=0.3)
    return figure, list(zip(axes.flat, groups))


def line_plots(page: Page, name: str, runs: pd.DataFrame, varied: str, metric: str, level: pd.DataFrame) -> None:
    """A metric over what is varied, a line for each method, and its table.

    level: runs that do not vary it, which become dashed lines.
    """
    title, by = f"{METRICS[metric]} against {varied}", ["method", varied]
    stats = with_suites(over_seeds(with_labels(runs, varied).astype({metric: float}), metric, by), by)
    # Means over the same tasks, and lines with two points or more.
    stats = stats[stats.tasks == stats.groupby("env", observed=True).tasks.transform("max")]
    stats = stats[stats.groupby(["env", "method"], observed=True)[varied].transform("nunique") > 1]
    if stats.empty:
        print(f"{title}: no runs, which reproduce.py makes")
        return
    levels = with_suites(over_seeds(level[level.env.isin(stats.env)], metric, ["method"]), ["method"])
    names = in_order([*stats.method, *levels.method])
    figure, drawn = panels(stats, height=2.6)
    for axis, part in drawn:
        for method, line in part.groupby("method", observed=True):
            colour = f"C{names.index(method)}"
            axis.errorbar(line[varied], line["mean"], line["std"], color=colour, label=method, marker="o", ms=4)
        for _, line in levels[levels.env == part.env.iloc[0]].iterrows():
            axis.axhline(line["mean"], ls="--", color=f"C{names.index(line.method)}", label=line.method)
        values = np.unique(part[varied])
        if len(values) < 9:
            axis.set_xscale("log" if values[0] > 0 and values[-1] >= 8 * values[0] else "linear")
            axis.set_xticks(values, [f"{value:,g}" for value in values])
            axis.minorticks_off()
        axis.tick_params(axis="x", labelsize=7)
        axis.set_xlabel(varied)
    figure.supylabel(METRICS[metric], fontsize=10)
    handles = {text: handle for axis in figure.axes for handle, text in zip(*axis.get_legend_handles_labels())}
    figure.legend([handles[method] for method in names], names, loc="outside lower center", ncols=4, fontsize=8)
    if stats[varied].nunique() < 9:
        page.table(name, title, stats.assign(method=stats.env.astype(str) + ": " + stats.method), varied)
    figure.suptitle(title + page.about)
    pictures.save(figure, page.picture(name))


def ablation_bars(page: Page, runs: pd.DataFrame) -> None:
    """NMSE of MaskLAM without each of its parts, and of own scripts."""
    stats = with_suites(over_seeds(runs, "nmse", ["method"]), ["method"])
    names = in_order(stats.method)[::-1]  # the first bar is the lowest
    if len(names) < 2:
        print("Ablations: no runs, which reproduce.py makes")
        return
    figure, drawn = panels(stats, height=0.25 * len(names) + 0.4, sharey=True)
    for axis, part in drawn:
        axis.barh([names.index(method) for method in part.method], part["mean"], xerr=part["std"])
        axis.set_yticks(range(len(names)), names, fontsize=8)
    page.table("ablations", "NMSE of ablations", stats)
    figure.suptitle("NMSE of ablations" + page.about)
    pictures.save(figure, page.picture("ablations"))


def against_paper(runs: pd.DataFrame, path: Path) -> bool:
    """Draws our NMSE under distractors over the paper's, a point for each method and task; False if there is none."""
    ours = over_seeds(runs[runs.render == "distractors"], "nmse", ["method"])
    ours["named"] = [f"{method.removesuffix('-distilled')}, paper" for method in ours.method]
    paper = paper_numbers("nmse", ours).rename(columns={"method": "named"})
    points = ours.merge(paper, on=["named", "render", "suite", "env"], suffixes=("", " paper"))
    if points.empty:
        return False
    figure, axes = pictures.plt.subplots(1, len(SUITES), figsize=(9, 4.6), layout="constrained")
    for axis, suite, title in zip(axes, SUITES, ("Control Suite", "Meta-World")):
        of_suite = points[points.suite == suite]
        for color, method in enumerate(in_order(points.method)):
            own = of_suite[of_suite.method == method]
            axis.scatter(own["mean paper"], own["mean"], color=f"C{color}", marker="osD^vP"[color % 6], label=method)
        both = (points if of_suite.empty else of_suite)[["mean", "mean paper"]].to_numpy()
        limits = both.min() / 1.4, both.max() * 1.4
        axis.plot(limits, limits, color="gray", linewidth=1, label="equal")
        axis.set(xscale="log", yscale="log", xlim=limits, ylim=limits, aspect="equal", title=title)
        axis.set(xlabel="the paper's NMSE", ylabel="our NMSE")
        for ticks in (axis.xaxis, axis.yaxis):
            ticks.set_major_locator(pictures.plt.LogLocator(subs=(1, 3) if limits[1] > 50 * limits[0] else (1, 2, 5)))
            ticks.set_major_formatter("{x:g}")
            ticks.set_minor_formatter("")
    figure.legend(*axes[0].get_legend_handles_labels(), loc="outside lower center", ncols=4, frameon=False)
    pictures.save(figure, path)
    return True
