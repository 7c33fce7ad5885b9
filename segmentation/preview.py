"""The figure of --show-boxes: enlarged first frames with pixel axes, the prompt, and SAM's masks for it."""

from __future__ import annotations

from pathlib import Path

import numpy as np
from matplotlib.patches import Rectangle
from matplotlib.ticker import MaxNLocator

from common import pictures, sam
from common.data import Dataset
from segmentation.prompts import Prompts
from segmentation.teacher import Teacher

EPISODES = {"train": 3, "test": 1}


def show_boxes(path: Path, datasets: dict[str, Dataset], prompts: Prompts | None, teacher: Teacher) -> None:
    """Draws a few episodes' first frames; with prompts also their boxes, and below them what SAM finds."""
    episodes = [
        (dataset, episode)
        for split, dataset in datasets.items()
        for episode in np.unique(np.linspace(0, len(dataset.episode_start) - 2, EPISODES[split]).astype(int))
    ]
    rows = 2 if prompts else 1
    figure, axes = pictures.plt.subplots(rows, len(episodes), figsize=(4.5 * len(episodes), 4.5 * rows), squeeze=False)
    for column, (dataset, episode) in zip(axes.T, episodes):
        size = dataset.image_size
        extent = (0, size, size, 0)  # coordinates count pixel edges, as boxes do
        frame = dataset.read("frames", dataset.episode_start[episode].reshape(1, 1))[0, 0].numpy()
        for axis in column:
            axis.imshow(frame, extent=extent, interpolation="nearest")
            axis.set(xlabel="x", ylabel="y")
            axis.xaxis.set_major_locator(MaxNLocator(13, steps=[1, 2, 5, 10]))
            axis.yaxis.set_major_locator(MaxNLocator(13, steps=[1, 2, 5, 10]))
        column[0].set_title(f"{dataset.split}, episode {episode}")
        column[0].grid(color="white", alpha=0.25)
        if prompts:
            boxes = prompts[dataset.split][episode]
            for x0, y0, x1, y1 in boxes:
                column[0].add_patch(Rectangle((x0, y0), x1 - x0, y1 - y0, fill=False, color="yellow", linewidth=2))
            mask = np.unpackbits(sam.segment(teacher.predictor, [frame[None]], [boxes], 1)).reshape(size, size, 1)
            column[1].imshow(mask * np.array([1, 0, 1, 0.55]), extent=extent, interpolation="nearest")
            column[1].set_title(f"SAM's mask: {mask.mean():.1%} of the frame")
    figure.tight_layout()
    pictures.save(figure, path)
