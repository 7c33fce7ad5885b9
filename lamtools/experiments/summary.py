"""One table per task: each method's metrics, controls and cost, beside the paper's numbers."""

from __future__ import annotations

import pandas as pd

from lamtools.experiments.averages import paper_numbers
from lamtools.experiments.page import escape_markdown, escape_table
from lamtools.experiments.runs import in_order, with_labels, without_shared
from lamtools.experiments.tables import probe_warnings

COLUMNS = {  # title, decimals, and whether to show the standard deviation
    "nmse": ("NMSE", 3, True),
    "nmse untrained": ("untrained", 3, False),
    "nmse_without_future": ("without future", 3, False),
    "background_share": ("background share", 2, False),
    "return": ("return", 0, True),
    "success_rate": ("success rate", 2, True),
    "open_loop": ("open-loop error", 3, True),
    "core_minutes": ("core-minutes", 1, False),
}
PAPER_COLUMNS = {"nmse": ("paper's NMSE", 3), "normalised_paper": ("paper's score", 2)}


def cell(values: pd.Series, decimals: int, deviation: bool) -> str:
    """The mean over seeds. It says how many have the value if not all do."""
    known = values.dropna().astype(float)
    if known.empty:
        return ""
    text = f"{known.mean():.{decimals}f}"
    if deviation and len(known) > 1:
        text += f" ± {known.std():.{decimals}f}"
    return text if len(known) == len(values) else f"{text} ({len(known)} of {len(values)})"


def with_shared_probe_size(runs: pd.DataFrame) -> pd.DataFrame:
    """Behavior cloning has no probe, so a --probe-size that all other rows share counts as its own too."""
    others = [set(notes) for notes in runs.notes[runs.script != "bc"]] or [set()]
    shared = [note for note in set.intersection(*others) if note.startswith("probe-size=")]
    return runs.assign(notes=[run.notes + shared if run.script == "bc" else run.notes for run in runs.itertuples()])


def task_table(runs: pd.DataFrame) -> pd.DataFrame:
    """A row for each method, from labelled runs of one task and render."""
    runs = runs.assign(nmse=runs.nmse.fillna(runs.idm_nmse.astype(float))).dropna(axis="columns", how="all")
    if "success_rate" in runs:  # episodes end on success, so a better policy can have a lower return
        runs = runs.drop(columns="return")
    methods = runs.groupby("method")
    table = pd.DataFrame({"seeds": methods.size().astype(str)})
    for metric, (title, decimals, deviation) in COLUMNS.items():
        if metric in runs:
            table[title] = methods[metric].apply(cell, decimals, deviation)
    for metric, (title, decimals) in PAPER_COLUMNS.items():
        if paper := {row.method: f"{row.mean:.{decimals}f}" for row in paper_numbers(metric, runs).itertuples()}:
            names = (name.partition(" (")[0].removesuffix("-distilled") for name in table.index)
            table[title] = [paper.get(f"{name}, paper", "") for name in names]
    return table.loc[in_order(table.index)].reset_index()


def summary(runs: pd.DataFrame, others: pd.DataFrame | None = None) -> str:
    """The tables of all tasks in Markdown. others: further rows, which have no folder."""
    rows = runs if others is None or others.empty else pd.concat([runs, others], ignore_index=True)
    parts = []
    for (env, render, _), of_task in rows.groupby(["env", "render", "quick"]):
        of_task, about = without_shared(with_shared_probe_size(of_task))
        table = escape_table(task_table(with_labels(of_task)), escape_markdown)
        parts += [escape_markdown(f"{env}, {render}{about}:"), table.to_markdown(index=False, disable_numparse=True)]
    return "\n\n".join([*parts, *probe_warnings(runs)])
