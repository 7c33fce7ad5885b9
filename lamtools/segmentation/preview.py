"""The figure of --show-boxes: enlarged frames with pixel axes, the prompts, and SAM's masks for them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
from matplotlib import pyplot as plt
from matplotlib.axes import Axes
from matplotlib.patches import Rectangle
from matplotlib.ticker import MaxNLocator

from common import pictures
from common.data import Dataset
from lamtools.segmentation.carry import Carrier
from lamtools.segmentation.frame_prompts import FrameId
from lamtools.segmentation.motion import spread
from lamtools.segmentation.prompts import Prompts
from lamtools.segmentation.teacher import Teacher

EPISODES = {"train": 4, "test": 1}


def draw_frame(axis: Axes, frame: np.ndarray) -> None:
    size = len(frame)
    axis.imshow(frame, extent=(0, size, size, 0), interpolation="nearest")  # coordinates count pixel edges, as boxes do
    axis.set(xlabel="x", ylabel="y")
    axis.xaxis.set_major_locator(MaxNLocator(13, steps=[1, 2, 5, 10]))
    axis.yaxis.set_major_locator(MaxNLocator(13, steps=[1, 2, 5, 10]))


def draw_boxes(axis: Axes, boxes: np.ndarray, style: str = "solid") -> None:
    for x0, y0, x1, y1 in boxes:
        axis.add_patch(Rectangle((x0, y0), x1 - x0, y1 - y0, fill=False, color="yellow", linewidth=2, linestyle=style))


def draw_prompt(axis: Axes, frame_id: FrameId, carrier: Carrier) -> str:
    """Draws the prompt that the carrier has just used for this frame. Returns where the mask came from."""
    for prompt in carrier.prompts:
        if prompt.frame_id == frame_id:
            draw_boxes(axis, prompt.boxes)
            for clicks, color, marker in ((prompt.clicks, "lime", "P"), (prompt.negative_clicks, "red", "X")):
                axis.scatter(clicks[:, 0], clicks[:, 1], s=120, c=color, marker=marker, edgecolors="black")
            return "prompted"
    if frame_id.frame:
        return "tracked"
    if carrier.starts[-1] == "box":
        draw_boxes(axis, next(prompt.boxes for prompt in carrier.prompts if len(prompt.boxes)), "dashed")
    return carrier.starts[-1]


def middle_of(frame_id: FrameId, datasets: dict[str, Dataset]) -> FrameId:
    return frame_id._replace(frame=int(np.diff(datasets[frame_id.split].episode_start)[frame_id.episode]) // 2)


def show_boxes(
    path: Path,
    datasets: dict[str, Dataset],
    episode_boxes: Prompts | None,
    teacher: Teacher,
    carrier: Carrier | None = None,
    frame_ids: Sequence[FrameId] = (),
) -> None:
    """Draws `frame_ids` and a frame of a few episodes; with boxes also the prompts, and below them SAM's masks.

    A carrier takes the place of the boxes. SAM jumps to a later frame from its episode's first one.
    """
    prompted = [prompt.frame_id for prompt in carrier.prompts] if carrier else []
    samples = [
        FrameId(split, int(episode), 0)
        for split, dataset in datasets.items()
        for episode in spread(len(dataset.episode_start) - 1, EPISODES[split])
    ]
    if datasets["train"].render == "video":  # the agent may enter late
        samples[1:-1] = [middle_of(frame_id, datasets) for frame_id in samples[1:-1] or samples[:1]]
    frame_ids = list(dict.fromkeys([*prompted, *frame_ids, *samples]))
    rows = 2 if episode_boxes else 1
    figure, axes = plt.subplots(rows, len(frame_ids), figsize=(4.5 * len(frame_ids), 4.5 * rows), squeeze=False)
    for column, frame_id in zip(axes.T, frame_ids):
        clip = np.stack([frame_id._replace(frame=t).read(datasets) for t in sorted({0, frame_id.frame})])
        for axis in column:
            draw_frame(axis, clip[-1])
        column[0].set_title(f"--frame {frame_id}")
        column[0].grid(color="white", alpha=0.25)
        if not episode_boxes:
            continue
        boxes = episode_boxes[frame_id.split][frame_id.episode]
        size = clip.shape[1]
        mask = np.unpackbits(teacher.segment(clip, carrier or boxes)[-1]).reshape(size, size, 1)
        if carrier:
            origin = draw_prompt(column[0], frame_id, carrier)
        elif frame_id.frame:
            origin = "tracked"
        else:
            origin = "box"
            draw_boxes(column[0], boxes)
        column[1].imshow(mask * np.array([1, 0, 1, 0.55]), extent=(0, size, size, 0), interpolation="nearest")
        column[1].set_title(f"SAM's mask ({origin}): {mask.mean():.1%} of the frame")
    figure.tight_layout()
    pictures.save(figure, path)
