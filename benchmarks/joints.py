"""Films a held-out recording: its frames, their masks, and the actions read from a run's z beside the true ones.

This makes the README's animation:

    python -m benchmarks.joints runs/masklam/g1/keypoints/seed1 --milliseconds 133 --output docs/g1.gif \
        --columns 'kRightShoulder*' kRightElbow 'kRightWrist*' kRightHandIndex \
        --credit 'Data: github.com/YifanTian07/G1-policy-train, © 2026 Yifan Tian, MIT license'
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
import tyro
from matplotlib import pyplot as plt
from matplotlib.backends.backend_agg import FigureCanvasAgg

from benchmarks.animation import save
from common import action_columns
from common.arguments import parse_flags
from common.cli import UserError
from common.data import open_split
from common.masks import unpack_masks
from lamtools.recordings.column_probe import ColumnProbe
from trained.loading import load_run

STRIDE = 2  # transitions per frame of the GIF


@dataclass
class Args:
    run: tyro.conf.Positional[Path]
    columns: tuple[str, ...] = ("*",)
    """names or patterns of the action columns to draw"""
    credit: str = ""
    """a line below the figure"""
    output: Path = Path("joints.gif")
    milliseconds: int = 200
    """for each frame, which is two transitions"""


def main(args: Args) -> None:
    script, run_args, model, size = load_run(args.run, "cpu")
    train_set, test_set = (open_split(run_args, split, ["masks"]) for split in ("train", "test"))
    if not (len(train_set.labelled_episodes) and len(test_set.labelled_episodes)):
        raise UserError(f"{test_set.folder.parent} needs episodes with actions in both splits")
    encode = partial(script.encode, model, args=run_args)
    probe = ColumnProbe(encode, script.FIELDS, train_set, test_set, torch.device("cpu"), 10 * run_args.probe_size)
    t = probe.shown
    true = action_columns.decode(probe.columns, test_set.rows["action"][t])
    names = [name for name in true if any(fnmatchcase(name, pattern) for pattern in args.columns)]
    if not names:
        raise UserError(f"--columns: {test_set.folder.parent} has only {', '.join(true)}")
    predicted = probe.predict(probe.fitted, train_set.rows["action"][probe.fitted], t, getattr(run_args, "offset", 1))
    read = action_columns.decode(probe.columns, predicted)
    frames = test_set.read("frames", t[:, None])[:, 0].numpy()
    masks = unpack_masks(test_set.read("masks", t[:, None]), size)[:, 0, 0].numpy()

    figure = plt.figure(figsize=(8.4, 4.4), layout="constrained")
    grid: Any = figure.add_gridspec(1, 2, width_ratios=(1, 3.4))
    images = []
    for axis, title, pixels in zip(grid[0].subgridspec(2, 1).subplots(), ("held-out frame", "mask"), (frames, masks)):
        axis.set(title=title, xticks=[], yticks=[])
        images.append(axis.imshow(pixels[0], cmap="gray", vmin=0, vmax=1))
    curves = {}
    for cell, name in zip(grid[1].subgridspec(-(-len(names) // 2), 2), names):
        axis = figure.add_subplot(cell, xticks=[])
        axis.set_title(name, fontsize="small")
        axis.plot(true[name], color="black", label="true")
        (curves[name],) = axis.plot(read[name], color="tab:orange", label="read from z")
    figure.legend(handles=list(axis.lines), loc="outside upper right", ncols=2, frameon=False)
    figure.supxlabel(args.credit, fontsize="small")

    canvas = FigureCanvasAgg(figure)
    film = []
    for step in range(0, len(t), STRIDE):
        for image, pixels in zip(images, (frames, masks)):
            image.set_data(pixels[step])
        for name, curve in curves.items():
            curve.set_data(range(step + 1), read[name][: step + 1])
        canvas.draw()
        figure.set_layout_engine("none")  # the first frame's layout stays
        film.append(np.array(canvas.buffer_rgba())[..., :3])
    plt.close(figure)
    save(np.stack(film), args.output, args.milliseconds)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
