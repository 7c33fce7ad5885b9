"""Writes the commands, datasets and metrics of finished runs into one record.

python -m benchmarks.collect record.json runs/masklam/*/quick*/seed*
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tyro

from common.cli import UserError, read_json, start_script, write_json
from trained.loading import find_run
from trained.outputs import output_folder

METRICS = ("core_minutes", "dead", "untrained", "trained", "slots", "slot_overlap", "policy-", "idm-", "decoder-")


@dataclass
class Args:
    record: tyro.conf.Positional[Path]
    runs: tyro.conf.Positional[list[Path]]


def describe(folder: Path) -> dict[str, Any]:
    """A run without the folders that it happened to use."""
    if not (folder / "result.json").exists():
        raise UserError(f"{folder} has no result.json; give the folders of single seeds")
    result = read_json(folder / "result.json")
    *_, last = result["stages"].values()
    data = {
        name.removeprefix("data."): value
        for name, value in read_json(folder / "args.json").items()
        if name.startswith("data.") and not name.endswith(("_dir", ".clips", ".shards"))
    }
    probes = sorted(output_folder(folder, for_writing=False).glob("evaluations/probes*.json"))
    return {
        "command": re.sub(r" --(data|runs|clips)-dir \S+", "", last["command"]),
        **{name: last[name] for name in ("commit", "machine", "torch")},
        "data": data,
        "commits": {name: stage["commit"] for name, stage in result["stages"].items()},
        "minutes": {name: stage["minutes"] for name, stage in result["stages"].items()},
        **{name: value for name, value in result.items() if name.startswith(METRICS)},
        **({"probes": [read_json(path) for path in probes]} if probes else {}),
    }


def main(args: Args) -> None:
    write_json(args.record, {"runs": [describe(find_run(folder)) for folder in args.runs]})


if __name__ == "__main__":
    start_script()
    main(tyro.cli(Args, description=__doc__))
