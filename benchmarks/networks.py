"""Draws the NMSE of the long runs of the paper's networks against the samples that they have seen.

    python -m benchmarks.networks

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

from matplotlib import pyplot as plt

from common import pictures
from common.arguments import parse_flags
from lamtools.experiments.paper import NUMBERS
from lamtools.experiments.records import Line, read_record
from lamtools.experiments.rows import METHODS

ENV = "cheetah-run"
PAPER_SAMPLES = 18_000_000
UNTRAINED = 500  # where the logarithmic axis shows the networks before training


@dataclass
class Args:
    record: Path = Path("benchmarks/results/networks.jsonl")
    figure: Path = Path("docs/networks.png")


def name_of(run: Line) -> str:
    is_modified = any(flag.startswith("--label-weight") for flag in run["flags"])
    return (
        METHODS[run["script"]]
        + "@GT" * (run["script"] == "masklam")
        + ", label weight 1, no augmentation" * is_modified
    )


def draw(record: list[Line], path: Path) -> None:
    paper = NUMBERS["nmse"]["dcs"]["distractor"]
    figure, axis = plt.subplots(figsize=(10, 5), layout="constrained")
    shown = []  # in the legend
    for place, run in enumerate((run for run in record if not run.get("is_control")), start=-2):
        name = name_of(run)
        samples, nmse = ([step[key] for step in run["curve"]] for key in ("samples", "nmse"))
        shown += axis.plot(samples, nmse, ".-", label=name)
        color = shown[-1].get_color()
        start = UNTRAINED * 1.15**place  # side by side, since several have the same error
        axis.plot([start, samples[0]], [run["untrained"]["nmse"], nmse[0]], ":o", markevery=2, color=color)
        if name in paper:
            axis.plot(PAPER_SAMPLES, paper[name][ENV][0], "*", color=color, markersize=12, label=f"{name}, the paper's")
    for control, style in zip((run for run in record if run.get("is_control")), cycle(("-.", "--"))):
        level = control["trained"]["nmse"]
        shown.append(axis.axhline(level, color="gray", linestyle=style, linewidth=1, label=control["script"]))
    shown += axis.plot([], [], "*", color="gray", markersize=12, label="the paper's value")
    axis.set(xlabel="training samples", ylabel="linear-probe NMSE", xscale="log", yscale="log")
    ticks = {UNTRAINED: "untrained", **{10**power: f"{10**power:,}" for power in (4, 5, 6)}, PAPER_SAMPLES: "the paper"}
    axis.set_xticks(list(ticks), list(ticks.values()))
    axis.set_yticks([0.1, 0.2, 0.3, 0.5, 1, 2])
    axis.yaxis.set_major_formatter("{x:g}")
    axis.set_ylim(0.1, 2.2)
    axis.minorticks_off()
    figure.legend(handles=shown, loc="outside lower center", ncols=4, frameon=False)
    pictures.save(figure, path)


def main(args: Args) -> None:
    draw(read_record(args.record), args.figure)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
