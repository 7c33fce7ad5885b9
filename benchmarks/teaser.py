"""Draws the background and agent shares of runs, beside the swaps that define them.

python -m benchmarks.teaser docs/shares.png runs/lapo/window-open/quick/seed1 runs/masklam/window-open/quick/seed1
"""

import sys
from dataclasses import dataclass
from pathlib import Path

import torch
import tyro

from common.arguments import parse_flags
from common.cli import UserError, read_json
from common.data import normalise, open_split
from common.masks import unpack_masks
from common.pictures import plt, save
from trained.loading import load_run

NAMES = {"lapo": "LAPO", "masklam": "MaskLAM"}


@dataclass
class Args:
    out: tyro.conf.Positional[Path]
    """image file to write"""
    runs: tyro.conf.Positional[tuple[Path, ...]]
    """folders of a run of LAPO and one of MaskLAM"""


def main(args: Args) -> None:
    if not args.runs:
        raise UserError(f"give the folders of runs after {args.out}")
    results = [read_json(folder / "result.json") for folder in args.runs]
    test_set = open_split(load_run(args.runs[0])[1], "test", [])
    frames, masks = test_set.batch(test_set.some(8)[[1, 3]], None, ["frames", "agent"]).values()
    a, b = normalise(frames)[:, 2].movedim(1, -1) + 0.5
    agents = unpack_masks(masks[0, 2] | masks[1, 2], test_set.image_size)[0, ..., None] > 0
    rows = {"background_share": torch.where(agents, a, b), "agent_share": torch.where(agents, b, a)}
    titles = ["a video", "other background,\nsame robot", "a video", "same background,\nrobot elsewhere"]
    figure, axes = plt.subplots(2, 3, figsize=(9, 4.6), width_ratios=[1, 1, 2], layout="constrained")
    for axis, image, title in zip(axes[:, :2].flat, [a, rows["background_share"], a, rows["agent_share"]], titles):
        axis.imshow(image, interpolation="bicubic")
        axis.set(xticks=[], yticks=[], title=title)
    questions = ["background\n(shorter is better)", "robot\n(longer is better)"]
    for axis, share, question in zip(axes[:, 2], rows, questions):
        values = [100 * result["trained"][share] for result in results]
        bars = axis.barh([NAMES[result["script"]] for result in results], values, color=["0.6", "tab:red"])
        axis.bar_label(bars, fmt=" %.0f%%", fontsize=13)
        axis.set(xlim=(0, 120), ylim=(1.6, -0.6), xticks=[], title=f"the latent action is about the {question}")
        axis.spines[:].set_visible(False)
    save(figure, args.out)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
