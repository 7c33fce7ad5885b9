"""Prints the tables of the README and docs/results.md from our records, and writes the others to a page beside them.

python -m benchmarks.main_table --figures docs
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path

import pandas as pd

from benchmarks import other_tables
from common import pictures
from common.arguments import parse_flags
from lamtools.experiments import claims, label_budget, plots, tables
from lamtools.experiments.experiments import BENCHMARK, BENCHMARK_TASKS, LABELS, MAIN_TASKS, PRESETS, PROBED
from lamtools.experiments.paper import DCS, DMW
from lamtools.experiments.records import RESULTS, read_record
from lamtools.experiments.reports import UNMASKED_TITLE, recorded, suites_table, with_pose, with_titles
from lamtools.experiments.rows import choose_rows, name_rows

SUITE_ROWS = ["MaskLAM", "LAPO", "BC=behavior cloning"]
LABEL_NAMES = {"MaskLAM": "MaskLAM", "LAPO": "LAPO", "BC": "behavior cloning", "IDM": "supervised IDM"}
MAIN_ROWS = ["LAPO", "LAOM-Labels=LAOM-Labels (20,000 labels in stage 1)", "LAOF", "LAPO-Slots", "MaskLAM"]
MAIN_ROWS += [UNMASKED_TITLE, "BC=behavior cloning", "IDM=supervised IDM"]
BENCHMARK_ROWS = ["silhouettes", "mask-motion", "DINOv2", "LAPO", "LAOM-Labels", "LAOF", "LAPO-Slots", "MaskLAM"]
BENCHMARK_ROWS += ["LAPO-part-motion", "MaskLAM-part-motion"]
PAGE = RESULTS / "tables.md"
INTRODUCTION = (
    "`python -m benchmarks.main_table` writes this page from our records. [The results](../../../docs/results.md) "
    "and [the benchmarks](../../../benchmarks/README.md) give each table's setup and findings. "
    "Each ± spans a 95% interval over three seeds, and the paper's value is in parentheses."
)
# What a reader needs to know about a table, by its title.
NOTES = {
    "NMSE": "This is the NMSE on the dataset's own episodes. It can favor LAPO-Slots, whose z spans ten steps and "
    "whose slot is chosen with true actions.",
    "Error of the decoded actions": "The policies clone these actions, which come from z at "
    "[different offsets](../../../docs/laptop.md#stage-1). The error varies widely on the cheetah, which gets stuck "
    "in two test episodes that one seed's labels never show.",
    "Score against labels": "A single seed's 20 episodes give an interval of up to ±0.13. The supervised IDM trains "
    "about as long as MaskLAM's stage 1 and decoder, which is under two epochs of 128,000 labels. A longer schedule "
    "may help it.",
    "Claims": "A comparison is a ratio of NMSEs or a difference of scores, with Welch's 95% interval. A match whose "
    "interval lies between 1 and 1.2 is only *within 20%*. Masks are the simulator's (GT) unless marked "
    "as distilled. The claim on policies has distilled masks, 1,000 or 750 labels, and on the cheetah 20 episodes.",
    "Benchmark: linear probe": "Untrained LAPO and MaskLAM have 0.74 to 1.02.",
    "Benchmark: counterfactual probe": "This is the error at k = 4. The simulator's pose is the true joint positions "
    "before and after the action.",
    **other_tables.NOTES,
}


@dataclass
class Args:
    figures: Path | None = None
    """a folder for main-table.png, label-budget.png and benchmark.png"""


def preset_runs(envs: list[str], rows: list[str]) -> pd.DataFrame:
    return choose_rows(with_titles(name_rows([], recorded(PRESETS, envs))[0]), rows)


def benchmark_runs() -> pd.DataFrame:
    return with_pose(choose_rows(name_rows([], recorded(BENCHMARK, BENCHMARK_TASKS))[0], BENCHMARK_ROWS))


def label_scores() -> pd.DataFrame:
    runs = name_rows([], recorded(LABELS, DCS))[0]
    return label_budget.scores(runs.assign(label=runs.method.map(LABEL_NAMES)))


def by_task(runs: pd.DataFrame, metric: str, with_paper: bool = True) -> pd.DataFrame:
    return tables.pivot(tables.values_of(runs, [metric]), ["label"], ["task"], with_paper=with_paper)


def task_rows(of_suites: bool) -> pd.DataFrame:
    """The rows of the table of all tasks that are a suite's mean, or the others."""
    table = suites_table(preset_runs(DCS + DMW, SUITE_ROWS))
    return table[table.iloc[:, 0].isin(DCS + DMW) != of_suites]


def manual_tables() -> dict[str, list[pd.DataFrame]]:
    """The tables that stand in the manual, by their page."""
    return {
        "README.md": [by_task(preset_runs(MAIN_TASKS, ["LAPO", "MaskLAM"]), "score")],
        "docs/results.md": [by_task(preset_runs(MAIN_TASKS, MAIN_ROWS), "score"), task_rows(of_suites=True)],
    }


def further_tables() -> dict[str, pd.DataFrame]:
    """The tables of the generated page, by their titles."""
    main, probed = preset_runs(MAIN_TASKS, MAIN_ROWS), benchmark_runs()
    on_papers = tables.values_of(name_rows([], recorded(PROBED, DCS))[0], ["nmse_paper_episodes"], with_means=True)
    return {
        "NMSE": by_task(main, "nmse"),
        "Error of the decoded actions": by_task(main, "action_nmse"),
        "Single tasks": task_rows(of_suites=False),
        "Score against labels": tables.pivot(label_scores(), ["label", "x"], ["task"]),
        "NMSE on the paper's episodes": tables.pivot(on_papers, ["label"], ["task"]),
        "Claims": claims.verdicts(name_rows([], read_record(RESULTS / "claims.jsonl"))[0], claims.TASKS),
        "Benchmark: linear probe": by_task(probed, "nmse", with_paper=False),
        "Benchmark: counterfactual probe": by_task(probed, "counterfactual_k4", with_paper=False),
        **other_tables.by_title(),
    }


def markdown(table: pd.DataFrame) -> str:
    """A table without the padding that aligns its columns in a terminal."""
    cells = tables.escaped(table, tables.escape_markdown)
    header, *rows = (f"| {' | '.join(row)} |".replace("  ", " ") for row in (cells.columns, *cells.to_numpy()))
    return "\n".join([header, "|---" * len(cells.columns) + "|", *rows])


def page() -> str:
    parts = ["# Tables", INTRODUCTION]
    for title, table in further_tables().items():
        parts += [f"## {title}", NOTES.get(title, ""), markdown(table)]
    return "\n\n".join(filter(None, parts)) + "\n"


def main(args: Args) -> None:
    for path, shown in manual_tables().items():
        print(path, *map(markdown, shown), sep="\n\n", end="\n\n")
    PAGE.write_text(page(), encoding="utf-8")
    if args.figures:
        main_values = tables.values_of(preset_runs(MAIN_TASKS, MAIN_ROWS), ["score", "nmse"])
        pictures.save(plots.bars(main_values), args.figures / "main-table.png")
        probes = tables.values_of(benchmark_runs(), ["nmse", "counterfactual_k4"])
        pictures.save(plots.bars(probes), args.figures / "benchmark.png")
        scores = label_scores()
        pictures.save(plots.lines(scores, "labels", scores[:0]), args.figures / "label-budget.png")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
