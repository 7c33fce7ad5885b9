"""Figures of metrics without captions, drawn from the values of tables.py. Error bars are a spread over seeds."""

from __future__ import annotations

import textwrap
from typing import Any

import numpy as np
import pandas as pd
from matplotlib import pyplot as plt

from lamtools.experiments.tables import METRICS, Spread, statistics


def panels(count: int, columns: int, width: float, height: float, **options: Any) -> tuple[Any, list[Any]]:
    """A figure with so many axes of about this size."""
    rows = -(-count // columns)
    size = max(width * columns + 1.6, 5), height * rows + 0.4
    figure, axes = plt.subplots(rows, columns, figsize=size, squeeze=False, layout="constrained", **options)
    for axis in axes.flat[count:]:
        axis.set_visible(False)
    return figure, list(axes.flat[:count])


def limits(stats: pd.DataFrame, spread: Spread, others: pd.Series) -> tuple[float, float]:
    """Those of an axis that shows zero, each mean with its error bar, and the `others`."""
    ends = [stats["mean"] + sign * stats[spread].fillna(0) for sign in (-1, 1)]
    shown = np.concatenate([[0], *ends, others])
    margin = 0.05 * np.ptp(shown) or 1
    return shown.min() - margin * (shown.min() < 0), shown.max() + margin


def bars(values: pd.DataFrame, spread: Spread = "ci95") -> Any:
    """A panel for each metric and task, with a bar for each row's mean and a dot for each seed."""
    stats = statistics(values)
    labels, tasks, metrics = (list(stats.sort_values(name)[name].unique()) for name in ("label", "task", "metric"))
    pairs = [(metric, task) for metric in metrics for task in tasks]
    columns = min(len(tasks), 4) if len(tasks) > 1 else len(metrics)
    figure, axes = panels(len(pairs), columns, 2.5, 0.32 * len(labels) + 0.7, sharey=True)
    for axis, (metric, task) in zip(axes, pairs):
        for row in stats[(stats.metric == metric) & (stats.task == task)].itertuples():
            place = labels.index(row.label)
            error = getattr(row, spread)
            axis.barh(place, row.mean, xerr=error, color=f"C{place}", alpha=0.75, error_kw={"linewidth": 1})
            seeds = values.value[(values.metric == metric) & (values.task == task) & (values.label == row.label)]
            heights = place + np.linspace(-0.4, 0.4, len(seeds) + 2)[1:-1]  # so that equal seeds do not hide each other
            axis.plot(seeds, heights, "o", markersize=3, color="black", markerfacecolor="white")
        axis.set_title(task, fontsize=10)
        axis.set(xlabel=METRICS[metric][0], ylim=(len(labels) - 0.5, -0.5))
        axis.set_xlim(limits(stats[stats.metric == metric], spread, values.value[values.metric == metric]))
        axis.set_yticks(range(len(labels)), [textwrap.fill(label, 34) for label in labels], fontsize=8)
        axis.spines[["top", "right"]].set_visible(False)
    return figure


def lines(values: pd.DataFrame, varied: str, levels: pd.DataFrame, spread: Spread = "ci95") -> Any:
    """A panel for each task, with a line for each row's metric over x. The rows of `levels` become dashed lines."""
    stats, levels = statistics(values), statistics(levels)
    labels = list(dict.fromkeys([*stats.label, *levels.label]))
    tasks = stats.groupby("task", observed=True)
    columns = 3 if tasks.ngroups in (5, 6) else min(tasks.ngroups, 4)
    figure, axes = panels(tasks.ngroups, columns, 3.4, 2.8 + 0.1 * len(labels))
    handles = {}
    for axis, (task, part) in zip(axes, tasks):
        for label, line in part.groupby("label", observed=True):
            color = f"C{labels.index(label)}"
            style = {"marker": "o", "ms": 4} if len(line) > 1 else {"marker": "*", "ms": 10, "ls": "", "zorder": 3}
            handle = axis.errorbar(line.x, line["mean"], line[spread], color=color, elinewidth=0.7, **style)
            if len(line) > 1 or label not in handles:
                handles[label] = handle
        for level in levels[levels.task == task].itertuples():
            handles[level.label] = axis.axhline(level.mean, linestyle="--", color=f"C{labels.index(level.label)}")
        ticks = np.unique(part.x)
        if len(ticks) < 9:
            axis.set_xscale("log" if ticks[0] > 0 and ticks[-1] >= 8 * ticks[0] else "linear")
            axis.set_xticks(ticks, [f"{tick:,.10g}" for tick in ticks], fontsize=7)
            axis.minorticks_off()
        axis.set_title(task, fontsize=10)
        axis.set(xlabel=varied, ylabel=METRICS[stats.metric.iloc[0]][0])
        axis.set_ylim(limits(part, spread, levels["mean"][levels.task == task]))
        axis.grid(alpha=0.3)
    names = [textwrap.fill(label, 40) for label in handles]
    columns += all(len(name) < 25 for name in names)
    figure.legend(handles.values(), names, loc="outside lower center", ncols=columns, fontsize=8, frameon=False)
    return figure
