"""Adds finished runs to a record, which has a line of JSON for each run, with its command, dataset and metrics.

python -m benchmarks.collect lamtools/experiments/results/defaults.jsonl runs/masklam/push/laptop_mask-source=sam/seed*
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path

import tyro

from common.arguments import parse_flags
from lamtools.experiments.records import add_to_record, describe, describe_control
from trained.loading import find_run


@dataclass
class Args:
    record: tyro.conf.Positional[Path]
    runs: tyro.conf.Positional[list[Path]]
    """folders of single seeds, or the JSON files of trained.controls"""


def main(args: Args) -> None:
    lines = [describe_control(run) if run.suffix == ".json" else describe(find_run(run)) for run in args.runs]
    add_to_record(args.record, lines)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
