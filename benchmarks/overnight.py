"""Adds the finished runs of reproduce.py --laptop to the record, and makes the manual's figure and table from it.

python -m benchmarks.overnight
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import tyro

from common.cli import start_script
from reports import claims, overnight, recorded
from reports.plots import against_paper
from reports.runs import read_runs, with_labels, without_shared


@dataclass
class Args:
    data_dir: Path = overnight.DATA_DIR
    runs_dir: Path = overnight.RUNS_DIR
    record: Path = recorded.RECORD
    figure: Path = Path("docs/nmse.png")


def main(args: Args) -> None:
    recorded.write(read_runs(args.runs_dir), args.data_dir, args.record)
    runs = recorded.read(args.record)
    against_paper(with_labels(without_shared(runs)[0]), args.figure)
    print(claims.markdown(runs))
    print(f"\n{len(runs)} runs, {runs.core_minutes.sum() / 60:.1f} core-hours without their data and masks")


if __name__ == "__main__":
    start_script()
    main(tyro.cli(Args, description=__doc__))
