"""The score tables, and the short comparison of runs."""

from __future__ import annotations

from pathlib import Path

import pandas as pd

from lamtools.experiments.averages import over_seeds, paper_numbers, with_suites
from lamtools.experiments.page import Page, escape_markdown, escape_table
from lamtools.experiments.runs import METRICS, read_run, with_distinct_notes, with_labels, without_shared

LEGEND = """Mean ± standard deviation over seeds. NMSE: error of a linear map from latent actions to true ones (1: the
mean action's); untrained: before training. Score: return, on Meta-World success rate, relative to an expert's.
Background and agent share: how far (squared) a latent action moves when only that is exchanged; 1: as far as with both.
Without future: the model saw no frame after t. BC: behavior cloning. IDM: a supervised inverse dynamics model, then BC.
"""


def score_tables(page: Page, runs: pd.DataFrame) -> None:
    """The paper's main table, which averages over tasks, and one with all tasks for each metric, suite and render."""
    averages = []
    for metric, title in METRICS.items():
        tasks = [over_seeds(runs, metric, ["method"])]
        controls = {f"{metric} untrained": ", untrained", f"{metric}_without_future": ", without future"}
        for column, suffix in controls.items():
            if column in runs:
                control = over_seeds(runs, column, ["method"])
                tasks.append(control.assign(method=control.method + suffix))
        if metric in ("nmse", "normalised_paper"):
            tasks.append(paper_numbers(metric, tasks[0]))
        for (suite, render), part in pd.concat(tasks).groupby(["suite", "render"]):
            name, stats = f"{suite}, {render}: {title}", with_suites(part, ["method"])
            page.table(f"{metric}-{suite}-{render}".lower(), name, stats)
            averages.append(stats[stats.tasks > 1].assign(column=name))
    if any(map(len, averages)):
        page.table("main-table", "Averages over tasks", pd.concat(averages), "column")
        page.sections.insert(0, page.sections.pop())


def probe_warnings(runs: pd.DataFrame) -> list[str]:
    """A line of Markdown for each run whose training or probe is in doubt, and for each metric that says nothing."""
    lines = [f"{run.folder}: {run.warning}" for run in runs.dropna(subset="warning").itertuples()]
    lines += [f"{run.folder}: {warning}" for run in runs.itertuples() for warning in run.dead]
    for column in runs.columns[runs.columns.str.endswith("_reason")]:
        for folder, reason in runs.set_index("folder")[column].dropna().items():
            lines.append(f"{folder}: {column.removesuffix('_reason')} was not measured: {reason}")
    with_gt = runs[(runs.mask_source == "gt") & runs.background_share.notna()]
    by_construction = "with ground-truth masks sees no background: its background share is 0 by construction"
    if (with_gt.script == "linear_lam").any():
        lines.append(f"LinearLAM {by_construction}")
    if any("input-mask" in settings for settings in with_gt.settings):
        lines.append(f"Input masking {by_construction}")
    return [*map(escape_markdown, lines)]


def compare(folders: list[Path]) -> str:
    """A short table of runs."""
    columns = ["method", "env", "seed", "nmse", "nmse untrained", "nmse without future"]
    columns += ["background_share", "agent_share", "return", "return 95% CI", "success_rate", "success_rate 95% CI"]
    columns += ["normalised_paper", "open_loop", "open_loop_previous_action"]
    runs, about = without_shared(with_distinct_notes(pd.DataFrame([read_run(folder) for folder in folders])))
    footnotes = probe_warnings(runs)
    runs = runs.rename(columns={"nmse_without_future": "nmse without future"})
    for metric in ("return", "success_rate"):
        if f"{metric}_ci95" in runs:
            runs[f"{metric} 95% CI"] = runs[f"{metric}_ci95"].dropna().map(lambda ci: f"{ci[0]:.2f} to {ci[1]:.2f}")
    runs = with_labels(runs).reindex(columns=columns).dropna(axis="columns", how="all").rename(columns=METRICS)
    runs = escape_table(runs, escape_markdown).astype(object).where(runs.notna(), None)
    table = runs.to_markdown(index=False, floatfmt=".3f", missingval="-")
    return "\n\n".join([f"Runs{escape_markdown(about)}:", table, *footnotes])
