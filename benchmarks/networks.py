"""Records the long runs of the paper's networks, and draws their NMSE against the samples that they have seen.

    python -m benchmarks.networks --runs-dir runs/networks

The record has the commands of the runs and controls. Their dataset is:

    python make_dataset.py --env cheetah-run --laptop --backgrounds davis --num-videos 4 --camera-scale 0.1 \
        --color-scale 0.1 --pushes 0 --expert laom --seed 3 --episode-length 250 --test-transitions 5000 \
        --train-transitions 120000

LAOF and LAPO-Slots have --train-transitions 10000 --test-transitions 3000, since RAFT and DINOv2 are slow.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from typing import Any

from benchmarks import collect
from common import pictures
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from lamtools.experiments.paper import PAPER

ENV = "cheetah-run"
METHODS = {"masklam": "MaskLAM@GT", "lapo": "LAPO"}
BASELINES = {"laom_labels": "LAOM-Labels", "laof": "LAOF", "lapo_slots": "LAPO-Slots"}
BASELINES |= {"control/laom_labels": "LAOM-Labels, label weight 1, no augmentation"}  # by folder in --runs-dir
PAPER_SAMPLES = 18_000_000
UNTRAINED = 500  # where the logarithmic axis shows the networks before training


@dataclass
class Args:
    runs_dir: Path | None = None
    """its runs, one of a method and those of trained.controls, replace the record's; None: only draw the record"""
    record: Path = Path("benchmarks/results/networks_cpu.json")
    figure: Path = Path("docs/networks.png")


def read(runs_dir: Path) -> dict[str, Any]:
    controls = sorted(runs_dir.glob(f"controls/{ENV}/*.json"))
    record: dict[str, Any] = {"controls": [collect.without_folders(read_json(path)) for path in controls]}
    for script in METHODS | BASELINES:
        folders = list(runs_dir.glob(f"{script}/{ENV}/*/seed*"))
        if len(folders) > 1:
            raise UserError(f"{runs_dir} has {len(folders)} runs of {script}.py on {ENV}, instead of one")
        if folders:
            record[script] = collect.describe(folders[0], curve=True)
    if not any(record.values()):
        raise UserError(f"{runs_dir} has no runs on {ENV}")
    return record


def draw(record: dict[str, Any], path: Path) -> None:
    paper = read_json(PAPER)["nmse"]["dcs"]["distractor"]
    figure, axis = pictures.plt.subplots(figsize=(10, 5), layout="constrained")
    shown = []  # in the legend
    for place, (script, name) in enumerate((METHODS | BASELINES).items(), start=-2):
        if run := record.get(script):
            samples, nmse = ([line[key] for line in run["curve"]] for key in ("samples", "nmse"))
            shown += axis.plot(samples, nmse, ".-", label=name)
            color = shown[-1].get_color()
            start = UNTRAINED * 1.15**place  # side by side, since several have the same error
            axis.plot([start, samples[0]], [run["untrained"]["nmse"], nmse[0]], ":o", markevery=2, color=color)
            if name in paper:
                published = paper[name][ENV][0]
                axis.plot(PAPER_SAMPLES, published, "*", color=color, markersize=12, label=f"{name}, the paper's")
    for control, style in zip(record["controls"], cycle(("-.", "--"))):
        shown.append(axis.axhline(control["nmse"], color="gray", linestyle=style, linewidth=1, label=control["row"]))
    shown += axis.plot([], [], "*", color="gray", markersize=12, label="the paper's value")
    axis.set(title=ENV, xlabel="training samples", ylabel="linear-probe NMSE", xscale="log", yscale="log")
    ticks = {UNTRAINED: "untrained", **{10**power: f"{10**power:,}" for power in (4, 5, 6)}, PAPER_SAMPLES: "the paper"}
    axis.set_xticks(list(ticks), list(ticks.values()))
    axis.set_yticks([0.1, 0.2, 0.3, 0.5, 1, 2])
    axis.yaxis.set_major_formatter("{x:g}")
    axis.set_ylim(0.1, 2.2)
    axis.minorticks_off()
    figure.legend(handles=shown, loc="outside lower center", ncols=4, frameon=False)
    pictures.save(figure, path)


def main(args: Args) -> None:
    if args.runs_dir:
        record = read_json(args.record) if args.record.exists() else {"controls": []}
        write_json(args.record, record | {name: runs for name, runs in read(args.runs_dir).items() if runs})
    draw(read_json(args.record), args.figure)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
