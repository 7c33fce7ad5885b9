"""Adds the runs of reproduce.py benchmark or grid to their record, and makes the manual's table and figure from it.

python -m benchmarks.protocol benchmark
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import tyro

from benchmarks.collect import without_folders
from common.arguments import parse_flags
from common.cli import read_json, write_json
from lamtools.experiments import protocol, protocol_results, recorded


@dataclass
class Args:
    experiment: tyro.conf.Positional[Literal["benchmark", "grid"]]
    runs_dir: Path | None = None
    """None: where reproduce.py puts them"""
    figure: Path = Path("docs/benchmark.png")


def errors(run: protocol_results.Result) -> set[float]:
    """Those of the probes that a run has."""
    return {run[name] for name in ("nmse", "counterfactual_k4") if name in run}


def main(args: Args) -> None:
    experiment = args.experiment
    record = read_json(protocol.RECORD)
    merged: dict[tuple, protocol_results.Result] = {}
    for run in record[experiment] + protocol_results.read(experiment, args.runs_dir or Path("runs", experiment)):
        point = (run["lr"], run["weight_decay"]) if experiment == "grid" else ()
        key = run["env"], run["row"], run["seed"], point
        merged[key] = recorded.keep_both(without_folders(run), merged.get(key), errors)
    results = [merged[key] for key in sorted(merged)]
    write_json(protocol.RECORD, record | {experiment: results})
    print(*protocol_results.tables(experiment, results), sep="\n\n")
    if experiment == "benchmark":
        protocol_results.draw(results, args.figure)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
