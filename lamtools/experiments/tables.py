"""One pivot from runs to tables, and their forms as Markdown and LaTeX."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Literal

import numpy as np
import pandas as pd

from common.intervals import mean_interval
from common.run.closing import nmse_warning
from lamtools.experiments.paper import SUITES
from lamtools.experiments.rows import EARLIER_CODE

METRICS = {  # the title and the decimals
    "nmse": ("NMSE", 3),
    "nmse_paper_episodes": ("NMSE on the paper's episodes", 3),
    "ridge_nmse": ("ridge NMSE", 3),
    "untrained": ("untrained NMSE", 3),
    "nmse_without_future": ("NMSE without future", 3),
    "background_share": ("background share", 2),
    "agent_share": ("agent share", 2),
    "counterfactual_k1": ("NMSE on branches, k = 1", 2),
    "counterfactual_k4": ("NMSE on branches, k = 4", 2),
    "counterfactual_without_future": ("NMSE on branches without future", 2),
    "action_nmse": ("actions' NMSE", 3),
    "score": ("score", 2),
    "normalised_data": ("score relative to the data's expert", 2),
    "return": ("return", 0),
    "success_rate": ("success rate", 2),
    "open_loop": ("open-loop NMSE", 3),
    "open_loop_previous_action": ("repeating the previous action", 3),
    "core_minutes": ("core-minutes", 1),
}
HEADLINE = ["nmse", "nmse_paper_episodes", "counterfactual_k4", "action_nmse"]
HEADLINE += ["score", "return", "success_rate", "open_loop"]
Spread = Literal["ci95", "std"]  # the column of `statistics` that ± shows
SPREADS = {"ci95": "95% interval", "std": "standard deviation"}
LEGEND = """Each cell is a mean over seeds, with ± for its {} and the paper's value in parentheses. NMSE is
the error of a linear probe from z to the action (0 is perfect, 1 is chance). The score is the return relative to the
paper's expert, or on Meta-World the success rate; on your own task it is relative to the dataset's expert.
docs/metrics.md explains the others."""
LATEX_ESCAPES = {
    **{character: "\\" + character for character in "&%$#_{}"},
    **{character: "{" + character + "}" for character in "[]*"},  # the \\ of the previous row would consume them
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "±": r"$\pm$",
}


def legend(spread: Spread = "ci95") -> str:
    return LEGEND.format(SPREADS[spread])


def suite_means(values: pd.DataFrame) -> pd.DataFrame:
    """Each suite's mean as a further task, for the rows that have all of its tasks in `values`.

    The mean has a value for each seed if all tasks have the same seeds, and else only one, which gives no interval.
    """
    means = []
    for suite, envs in SUITES.items():
        of_suite = values[values.env.isin(envs)]
        tasks = of_suite.groupby("render").env.nunique()
        keys = [name for name in ("label", "metric", "render", "x") if name in values]
        for key, part in of_suite.groupby(keys, sort=False):
            count = tasks[part.render.iloc[0]]
            if part.env.nunique() == count > 1:
                by_seed = part.pivot_table("value", "seed", "env")
                seeds = by_seed.mean(axis="columns") if by_seed.notna().all(axis=None) else {0: by_seed.mean().mean()}
                env = suite if count == len(envs) else f"{suite}, {count} of {len(envs)} tasks"
                shared = dict(zip(keys, key), env=env, paper=part.groupby("env").paper.first().mean(skipna=False))
                means += [shared | {"seed": seed, "value": value} for seed, value in seeds.items()]
    return pd.DataFrame(means)


def with_trivial_policies(runs: pd.DataFrame) -> pd.DataFrame:
    """The runs, and below them a row for zero and one for random actions, where a dataset records their scores."""
    rows: list[dict[str, Any]] = []
    seen: dict[tuple[str, str], list[dict]] = {}
    for run in runs.to_dict("records"):
        scores, known = run.get("trivial"), seen.setdefault((run["env"], run["render"]), [])
        if isinstance(scores, dict) and scores and scores not in known:
            note = f" (dataset of {run['label']})" if known else ""
            shared = {"env": run["env"], "render": run["render"], "seed": 0}
            rows += [shared | metrics | {"label": label + note} for label, metrics in scores.items()]
            known.append(scores)
    return pd.DataFrame([*runs.to_dict("records"), *rows]) if rows else runs


def values_of(runs: pd.DataFrame, metrics: Sequence[str], with_means: bool = False) -> pd.DataFrame:
    """A line for each run and metric that it has. `label`, `task` and `metric` sort in the order of a table."""
    parts = []
    for metric in metrics:
        names = {metric: "value", f"paper_{metric}": "paper", f"{metric}_ci95": "episodes"}
        keys = [name for name in ("label", "env", "render", "seed", "x") if name in runs]
        part = runs.reindex(columns=[*keys, *names]).rename(columns=names).assign(metric=metric)
        parts.append(part.astype({"value": float, "paper": float, "episodes": object}))
    values = pd.concat(parts, ignore_index=True).dropna(subset="value")
    if with_means and len(means := suite_means(values)):
        values = pd.concat([values, means.dropna(axis="columns", how="all")], ignore_index=True)
    envs = sorted(set(values.env))
    order = [
        env for suite, tasks in SUITES.items() for env in (*tasks, *(each for each in envs if each.startswith(suite)))
    ]
    tasks = [env + suffix for suffix in ("", ", clean") for env in dict.fromkeys([*order, *envs])]
    return values.assign(
        task=pd.Categorical(values.env.where(values.render != "clean", values.env + ", clean"), tasks),
        label=pd.Categorical(values.label, runs.label.unique()),
        metric=pd.Categorical(values.metric, metrics),
    )


def with_several_x(points: pd.DataFrame, metric: str) -> pd.DataFrame:
    """The points of those rows that have a metric at more than one x on their task, and so make a curve."""
    if metric not in points:
        return points[:0]
    points = points.dropna(subset=metric)
    return points[points.groupby(["label", "env", "render"]).x.transform("nunique") > 1]


def is_in_a_mean(values: pd.DataFrame) -> pd.Series:
    """Whether each value's task is part of a suite's mean, which a short table shows in its place."""
    averaged = [env for suite, envs in SUITES.items() if values.env.str.startswith(suite).any() for env in envs]
    return values.env.isin(averaged)


def margin(seeds: pd.Series) -> float:
    """Half the width of the 95% interval of the mean. A single seed has none."""
    interval = mean_interval(seeds.tolist())
    return interval[1] - seeds.mean() if interval else np.nan


def statistics(values: pd.DataFrame) -> pd.DataFrame:
    """The mean over seeds of each row, task and metric, with its spreads and the paper's value."""
    groups = values.groupby([name for name in ("label", "task", "metric", "x") if name in values], observed=True)
    columns = {"mean": ("value", "mean"), "ci95": ("value", margin), "seeds": ("value", "size")}
    columns["std"] = ("value", "std")
    return groups.agg(**columns, paper=("paper", "first"), episodes=("episodes", "first")).reset_index()


def cell(stats: Any, usual_seeds: int, intervals: Sequence[str], with_paper: bool, spread: Spread) -> str:
    digits = METRICS[stats.metric][1]
    text = f"{stats.mean:.{digits}f}"
    if stats.metric in intervals and stats.seeds > 1:
        text += f" ± {getattr(stats, spread):.{digits}f}"
        text += f" over {stats.seeds} seeds" if stats.seeds != usual_seeds else ""
    elif stats.metric in intervals and isinstance(stats.episodes, list):
        text += f" ({stats.episodes[0]:.{digits}f} to {stats.episodes[1]:.{digits}f} over episodes)"
    return text + (f" ({stats.paper:.{digits}f})" if with_paper and pd.notna(stats.paper) else "")


def pivot(
    values: pd.DataFrame,
    index: Sequence[str],
    columns: Sequence[str],
    intervals: Sequence[str] = tuple(METRICS),
    with_paper: bool = True,
    spread: Spread = "ci95",
) -> pd.DataFrame:
    """A table of text whose axes are some of label, task, metric and x. `intervals` are the metrics with a ±."""
    stats = statistics(values)
    stats["cell"] = [cell(each, stats.seeds.max(), intervals, with_paper, spread) for each in stats.itertuples()]
    titles = stats.assign(metric=[METRICS[metric][0] for metric in stats.metric])
    if "x" in stats:
        titles["x"] = stats.x.map("{:,g}".format)
    order = {}
    for axis, keys in {"row": list(index), "column": list(columns)}.items():
        stats[axis] = titles[keys].astype(str).agg(": ".join, axis="columns")
        order[axis] = stats.sort_values(keys)[axis].unique()
    table = stats.pivot(index="row", columns="column", values="cell").loc[order["row"], order["column"]].fillna("")
    return table.rename_axis(index="task" if index[0] == "task" else "method", columns=None).reset_index()


def escape_markdown(text: str) -> str:
    """Text that Markdown shows literally, also in a table. An underscore inside a word needs no escape."""
    return re.sub(r"[\\`*\[\]<>|&$~]|(?<![^\W_])_|_(?![^\W_])", r"\\\g<0>", text)


def escape_latex(text: str) -> str:
    """Text that LaTeX shows literally. pandas leaves out captions, and < > |, which print as other characters."""
    return text.translate(str.maketrans(LATEX_ESCAPES)).replace("--", "-{}-")


def escaped(table: pd.DataFrame, escape: Callable[[str], str]) -> pd.DataFrame:
    return table.map(escape).rename(columns=escape)


def markdown(table: pd.DataFrame) -> str:
    return escaped(table, escape_markdown).to_markdown(index=False, disable_numparse=True)


def latex(table: pd.DataFrame, caption: str) -> str:
    """A table environment, which needs the packages booktabs and graphicx. A wide table shrinks to the line."""
    cells = escaped(table, escape_latex)
    if any(": " in title for title in cells.columns):  # the task stands above its metrics
        cells.columns = pd.MultiIndex.from_tuples([title.rpartition(": ")[::2] for title in cells.columns])
    layout = "l" + "c" * (len(cells.columns) - 1)
    tabular = cells.to_latex(index=False, column_format=layout, multicolumn_format="c").strip()
    fitted = f"\\resizebox{{\\ifdim\\width>\\linewidth\\linewidth\\else\\width\\fi}}{{!}}{{%\n{tabular}}}"
    return f"\\begin{{table}}\n\\centering\n\\caption{{{escape_latex(caption)}}}\n{fitted}\n\\end{{table}}\n"


def footnotes(runs: pd.DataFrame) -> list[str]:
    """Markdown on the rows whose training or probe is in doubt, on metrics that say nothing, and on numbered notes."""
    lines = []
    for run in runs.to_dict("records"):
        reasons = {name.removesuffix("_reason"): run[name] for name in run if name.endswith("_reason")}
        remarks = [run.get("warning"), nmse_warning(run), *run["line"].get("dead", {}).values()]
        if isinstance(warning := run.get("nmse_paper_episodes_warning"), str):
            remarks.append(f"on the paper's episodes, {warning}")
        remarks += [f"{name} was not measured: {why}" for name, why in reasons.items() if isinstance(why, str)]
        if folder := run["line"].get("folder"):
            versions = [note for note in run["notes"] if re.fullmatch(r"(code|dataset|masks|weights|run) \d+", note)]
            join = f"; if it computes the same, make_figures.py --join {run['method']} averages all versions"
            remarks += [f"{note} is that of {folder}" + join * note.startswith("code") for note in versions]
            remarks += [f"its code has changed since{join}"] * (EARLIER_CODE in run["notes"])
        if run["masks"] == "GT" and (run["method"] == "LinearLAM" or "--input-mask" in run["flags"]):
            remarks.append("it sees no background, so its background share is 0 by construction")
        lines += [f"{run['label']} on {run['env']}: {remark}" for remark in remarks if isinstance(remark, str)]
    return ["\n".join(f"- {escape_markdown(line)}" for line in dict.fromkeys(lines))] if lines else []


def summary(runs: pd.DataFrame, caption: str, spread: Spread = "ci95") -> str:
    """A table in Markdown for each task, with each row's metrics, controls and cost."""
    parts = []
    values = values_of(with_trivial_policies(runs), [metric for metric in METRICS if metric != "normalised_data"])
    for task, part in values.groupby("task", observed=True):
        if part.metric.eq("success_rate").any():  # episodes end on success, so a better policy can have a lower return
            is_the_score = part.metric.eq("score")
            part = part[~part.metric.isin(["return", "success_rate"] if is_the_score.any() else ["return"])]
        table = pivot(part, ["label"], ["metric"], HEADLINE, spread=spread)
        table.insert(1, "seeds", [str(part.seed[part.label == label].nunique()) for label in table.method])
        parts += [escape_markdown(f"{task} ({caption}):" if caption else f"{task}:"), markdown(table)]
    return "\n\n".join([*parts, *footnotes(runs)])
