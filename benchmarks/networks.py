"""Records the long runs of the paper's networks, and draws their NMSE against the samples that they have seen.

    python -m benchmarks.networks --runs-dir runs/networks

The record has the commands of the runs and controls. Their dataset is:

    python make_dataset.py --env cheetah-run --laptop --backgrounds davis --num-videos 4 --camera-scale 0.1 \
        --color-scale 0.1 --action-noise 0 --expert laom --seed 3 --episode-length 250 --test-transitions 5000 \
        --train-transitions 120000
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from typing import Any

import tyro

from benchmarks import collect
from common import pictures
from common.cli import UserError, read_json, start_script, write_json
from reports.paper import PAPER

ENV = "cheetah-run"
METHODS = {"masklam": "MaskLAM@GT", "lapo": "LAPO"}
BASELINES = {"laom_labels": "LAOM-Labels", "laof": "LAOF", "lapo_slots": "LAPO-Slots"}
PAPER_SAMPLES = 18_000_000


@dataclass
class Args:
    runs_dir: Path | None = None
    """holds one run of each method, and those of trained.controls; None: only draw the record"""
    record: Path = Path("benchmarks/results/networks_cpu.json")
    figure: Path = Path("docs/networks.png")


def read(runs_dir: Path) -> dict[str, Any]:
    controls = sorted(runs_dir.glob(f"controls/{ENV}/*.json"))
    record: dict[str, Any] = {"controls": [collect.without_folders(read_json(path)) for path in controls]}
    for script in METHODS:
        folders = list(runs_dir.glob(f"{script}/{ENV}/*/seed*"))
        if len(folders) != 1:
            raise UserError(f"{runs_dir} has {len(folders)} runs of {script}.py on {ENV}, instead of one")
        record[script] = collect.describe(folders[0], curve=True)
    return record


def draw(record: dict[str, Any], path: Path) -> None:
    paper = read_json(PAPER)["nmse"]["dcs"]["distractor"]
    figure, axis = pictures.plt.subplots(figsize=(8, 3.6), layout="constrained")
    for (script, name), color in zip(METHODS.items(), ("C0", "C1")):
        run = record[script]
        samples, nmse = ([line[key] for line in run["curve"]] for key in ("samples", "nmse"))
        axis.plot(samples, nmse, ".-", color=color, label=name)
        axis.axhline(run["untrained"]["nmse"], color=color, linestyle=":", label=f"{name}, untrained")
        axis.plot(PAPER_SAMPLES, paper[name][ENV][0], "*", color=color, markersize=12, label=f"{name}, the paper's")
    for control, style in zip(record["controls"], cycle(("-.", "--"))):
        axis.axhline(control["nmse"], color="gray", linestyle=style, linewidth=1, label=control["row"])
    axis.set(title=ENV, xlabel="training samples", ylabel="linear-probe NMSE", xscale="log", ylim=0)
    figure.legend(loc="outside right center", frameon=False)
    pictures.save(figure, path)


def main(args: Args) -> None:
    if args.runs_dir:
        write_json(args.record, read(args.runs_dir))
    draw(read_json(args.record), args.figure)


if __name__ == "__main__":
    start_script()
    main(tyro.cli(Args, description=__doc__))
