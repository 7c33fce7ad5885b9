"""Prints the tables of the README and docs/results.md from our records. benchmarks.collect adds runs to them.

python -m benchmarks.main_table --figures docs
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path

import pandas as pd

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


def manual_tables() -> dict[str, pd.DataFrame]:
    """The tables by their titles."""
    main, probed = preset_runs(MAIN_TASKS, MAIN_ROWS), benchmark_runs()
    headline = tables.values_of(preset_runs(MAIN_TASKS, ["LAPO", "MaskLAM"]), ["score"])
    all_tables = {"README": tables.pivot(headline, ["label"], ["task"])}
    all_tables["All tasks"] = suites_table(preset_runs(DCS + DMW, SUITE_ROWS))
    for metric in ("score", "nmse", "action_nmse"):
        values = tables.values_of(main, [metric])
        all_tables[f"Main table: {tables.METRICS[metric][0]}"] = tables.pivot(values, ["label"], ["task"])
    values = tables.values_of(name_rows([], recorded(PROBED, DCS))[0], ["nmse_paper_episodes"], with_means=True)
    all_tables["NMSE on the paper's episodes"] = tables.pivot(values, ["label"], ["task"])
    all_tables["Score against labels"] = tables.pivot(label_scores(), ["label", "x"], ["task"])
    all_tables["Claims"] = claims.verdicts(name_rows([], read_record(RESULTS / "claims.jsonl"))[0], claims.TASKS)
    for metric in ("nmse", "counterfactual_k4"):
        values = tables.values_of(probed, [metric])
        all_tables[f"Benchmark: {tables.METRICS[metric][0]}"] = tables.pivot(
            values, ["label"], ["task"], with_paper=False
        )
    return all_tables


def markdown(table: pd.DataFrame) -> str:
    """A table without the padding that aligns its columns in a terminal."""
    cells = tables.escaped(table, tables.escape_markdown)
    header, *rows = (f"| {' | '.join(row)} |".replace("  ", " ") for row in (cells.columns, *cells.to_numpy()))
    return "\n".join([header, "|---" * len(cells.columns) + "|", *rows])


def main(args: Args) -> None:
    for title, table in manual_tables().items():
        print(f"{title}\n\n{markdown(table)}\n")
    if args.figures:
        main_values = tables.values_of(preset_runs(MAIN_TASKS, MAIN_ROWS), ["score", "nmse"])
        pictures.save(plots.bars(main_values), args.figures / "main-table.png")
        probes = tables.values_of(benchmark_runs(), ["nmse", "counterfactual_k4"])
        pictures.save(plots.bars(probes), args.figures / "benchmark.png")
        scores = label_scores()
        pictures.save(plots.lines(scores, "labels", scores[:0]), args.figures / "label-budget.png")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
