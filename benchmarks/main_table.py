"""Adds the finished runs of reproduce.py defaults to their record, and prints the manual's table.

python -m benchmarks.main_table
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import tyro

from common.cli import UserError, start_script
from reports import defaults, recorded
from reports.runs import read_runs


@dataclass
class Args:
    data_dir: Path = Path("data")
    runs_dir: Path = Path("runs")
    record: Path = defaults.RECORD
    allow_other_frames: bool = False
    """add runs whose frames differ from the record's, as the Control Suite's do by another processor's rounding"""


def main(args: Args) -> None:
    runs = defaults.with_earlier_presets(read_runs(args.runs_dir))
    cells = defaults.policies(runs, defaults.ENVS)
    plain = runs[runs.folder.isin(cells.folder[cells.method.isin(defaults.ROWS)])] if len(cells) else cells
    if plain.empty:
        raise UserError(f"{args.runs_dir} has no finished run of reproduce.py defaults --laptop")
    recorded.write(plain, args.data_dir, args.record, args.allow_other_frames, ["defaults", "data"])
    print(defaults.table(defaults.policies(recorded.read(args.record), defaults.ENVS)))


if __name__ == "__main__":
    start_script()
    main(tyro.cli(Args, description=__doc__))
