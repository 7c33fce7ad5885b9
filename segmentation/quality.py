"""How good masks are: statistics of stored masks, the student's agreement with SAM, and its most doubtful frames."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from common import pictures
from common.data import Dataset, normalise
from segmentation.distill import agreement
from segmentation.student import Student
from segmentation.teacher import Labels

NEARLY_FULL = 0.9  # share of a frame's pixels
GOOD_AGREEMENT = 0.75  # median IoU with SAM on held-out episodes
MAX_DROPPED = 0.4  # share of SAM's labels
SAMPLE = 1000  # frames of a split among which the doubtful ones are sought
COLUMNS = 8


def count_pixels(packed: np.ndarray) -> np.ndarray:
    return np.bitwise_count(packed).sum(axis=1, dtype=np.int64)


def iou(masks: np.ndarray, others: np.ndarray) -> np.ndarray:
    """IoU (N,) of bit-packed masks (N, H*W/8); 1 where both are empty."""
    union = count_pixels(masks | others)
    return np.where(union, count_pixels(masks & others) / union.clip(1), 1)


def report(dataset: Dataset) -> dict[str, float]:
    """Prints and returns the shares of empty and nearly full masks, and the mIoU with the dataset's own, if any."""
    name = f"{dataset.render}/mask"
    empty = full = 0
    iou_sums = []  # of each episode
    for shard, file in zip(dataset.shards, dataset.open_files(f".{dataset.mask_source}")):
        area = count_pixels(file[name]) / dataset.image_size**2
        empty += int((area == 0).sum())
        full += int((area > NEARLY_FULL).sum())
        if name in shard:
            iou_sums.append(np.add.reduceat(iou(file[name], shard[name]), shard["episode_start"][:-1]))

    frames = int(dataset.shard_start[-1])
    metrics = {"empty": empty / frames, "nearly_full": full / frames}
    text = f"{metrics['empty']:.1%} of the masks are empty, {metrics['nearly_full']:.1%} nearly full"
    if iou_sums:
        sums = np.concatenate(iou_sums)
        means = sums / np.diff(dataset.episode_start)
        metrics["iou"] = float(sums.sum() / frames)
        text += f"; mIoU with the simulator's {metrics['iou']:.3f}, worst episode {means.argmin()}: {means.min():.3f}"
    print(f"{dataset.folder}, {dataset.render}: {text}")
    if metrics["empty"] > 0.25 or metrics["nearly_full"] > 0.05:
        print("Warning: an empty mask teaches nothing, and a full one hides nothing. Check that they show the agent.")
    return metrics


def report_agreement(student: Student, labels: Labels, render: str) -> dict[str, float]:
    """Prints and returns how the student agrees with SAM on episodes it did not learn from; warns if that is poor."""
    offered = int((~labels.held_out).sum())
    metrics = {"labels": float(offered), "dropped": float(len(student.dropped))}
    print(f"{render}: the student dropped {len(student.dropped)} of SAM's {offered} training labels")
    predicted = student.segment(labels.frames[labels.held_out])
    expected = labels.masks[labels.held_out]
    union = (predicted | expected).sum((1, 2))
    scores = ((predicted & expected).sum((1, 2)) / union)[union > 0]  # two empty masks say nothing about quality
    if not len(scores):
        print("Warning: agreement with SAM is not measured; it needs a second labelled train episode with the agent.")
        return metrics

    metrics |= {"median_iou": scores.quantile(0.5).item(), "mean_iou": scores.mean().item()}
    print(
        f"{render}: IoU with SAM on {len(scores)} frames of held-out episodes: "
        f"median {metrics['median_iou']:.3f}, mean {metrics['mean_iou']:.3f}"
    )
    if metrics["median_iou"] < GOOD_AGREEMENT or len(student.dropped) > MAX_DROPPED * offered:
        print(
            "Warning: the student agrees poorly with SAM. If SAM is wrong in the sheet of doubtful frames, improve the "
            "prompt (--show-boxes; --boxes FILE if start poses vary) or try --resolution 1024. If the student is, "
            "raise --label-episodes or --student-updates. Give the new masks another --name."
        )
    return metrics


@torch.no_grad()
def uncertainty(student: Student, frames: Tensor) -> Tensor:
    """The number of pixels that the student expects to get wrong in each frame, relative to its mask's area: (N,)."""
    logits = student(normalise(frames.to(student.head.weight.device))).flatten(1).cpu()
    return (-logits.abs()).sigmoid().sum(1) / ((logits > 0).sum(1) + logits.shape[1] / 100)


def doubtful_frames(student: Student, dataset: Dataset) -> np.ndarray:
    """The frames of which the student is least sure, the worst first; no two from the same 32nd of the split."""
    count = int(dataset.shard_start[-1])
    sample = np.linspace(0, count - 1, min(count, SAMPLE)).astype(np.int64)
    worst = {}
    for t in np.array_split(sample, min(count, 32)):
        scores = uncertainty(student, dataset.read("frames", t[:, None])[:, 0])
        worst[t[int(scores.argmax())]] = scores.max().item()
    return np.array(sorted(worst, key=worst.__getitem__, reverse=True)[:COLUMNS])


def draw_doubtful(path: Path, student: Student, datasets: list[Dataset], labels: Labels | None) -> None:
    """Draws the student's least certain frames of each split, and its largest disagreements with SAM's labels."""
    rows, outlines = {}, {}
    for dataset in datasets:
        frames = torch.cat([dataset.read("frames", np.array([[t]]))[0] for t in doubtful_frames(student, dataset)])
        name = f"{dataset.split}:\nleast certain"
        rows[name] = normalise(frames)
        outlines[name] = student.segment(frames)[:, None]
    if labels is not None:
        predicted = student.segment(labels.frames)
        order = agreement(predicted, labels.masks).argsort(stable=True)
        groups = {
            "held out:\nleast agreement": order[labels.held_out[order]],
            "dropped\nlabels": order[torch.isin(order, torch.tensor(student.dropped))],
        }
        for name, group in groups.items():
            if len(shown := group[:COLUMNS]):
                rows[name] = normalise(labels.frames[shown])
                outlines[name] = torch.stack([predicted[shown], labels.masks[shown]], dim=1)
    pictures.frame_rows(path, rows, outlines, f"{datasets[0].env}: student in yellow, SAM in cyan")
    print(f"{path} shows the most doubtful frames")
