"""Writes the commands, datasets and metrics of finished runs into one record.

python -m benchmarks.collect record.json runs/masklam/*/quick*/seed*
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tyro

from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.run import read_metrics
from trained.loading import find_run
from trained.outputs import output_folder

METRICS: tuple[str, ...] = ("core_minutes", "dead", "untrained", "trained", "slots", "slot_overlap")
METRICS += ("policy-", "idm-", "decoder-", "relabelled-")
EVALUATIONS = {"probes": "probes*.json", "rollouts": "policy-*.json"}


@dataclass
class Args:
    record: tyro.conf.Positional[Path]
    runs: tyro.conf.Positional[list[Path]]
    curves: bool = False
    """also what stage 1 logged at each of its probes"""


def without_folders(record: dict[str, Any]) -> dict[str, Any]:
    return record | {"command": re.sub(r" --[\w-]+-(dir|checkpoint) \S+", "", record["command"])}


def learning_curve(folder: Path, batch_size: int) -> list[dict[str, Any]]:
    lines = [line for line in read_metrics(folder) if line["stage"] == "lam" and "nmse" in line]
    return [{"samples": line["step"] * batch_size} | line for line in lines]


def describe(folder: Path, curve: bool = False) -> dict[str, Any]:
    """A run without the folders that it happened to use."""
    if not (folder / "result.json").exists():
        raise UserError(f"{folder} has no result.json; give the folders of single seeds")
    result = read_json(folder / "result.json")
    if not result.get("stages"):
        raise UserError(f"{folder} has finished no stage; run its command again to resume")
    *_, last = result["stages"].values()
    data = {
        name.removeprefix("data."): value
        for name, value in read_json(folder / "args.json").items()
        if name.startswith("data.") and not name.endswith(("_dir", ".clips", ".shards"))
    }
    outputs = output_folder(folder, for_writing=False) / "evaluations"
    evaluations = {name: sorted(outputs.glob(pattern)) for name, pattern in EVALUATIONS.items()}
    return {
        **without_folders({name: last[name] for name in ("command", "commit", "machine", "torch")}),
        "data": data,
        "commits": {name: stage["commit"] for name, stage in result["stages"].items()},
        "minutes": {name: stage["minutes"] for name, stage in result["stages"].items()},
        **{name: value for name, value in result.items() if name.startswith(METRICS)},
        **{name: [without_folders(read_json(path)) for path in paths] for name, paths in evaluations.items() if paths},
        **({"curve": learning_curve(folder, result["args"]["batch_size"])} if curve else {}),
    }


def main(args: Args) -> None:
    write_json(args.record, {"runs": [describe(find_run(folder), args.curves) for folder in args.runs]})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
