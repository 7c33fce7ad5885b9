"""How good masks are: statistics of stored masks, the student's agreement with SAM, and its most doubtful frames."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from common import pictures
from common.data import Dataset, normalise, open_arrays
from common.masks import count_pixels, iou
from lamtools.recordings.aligned import MAX_NAMES
from lamtools.recordings.sources import recording_names
from lamtools.segmentation.distill import agreement
from lamtools.segmentation.frame_prompts import FrameId
from lamtools.segmentation.motion import draw_clips, report_still, sample_clips
from lamtools.segmentation.student import Student
from lamtools.segmentation.teacher import Labels

NEARLY_FULL = 0.9  # share of a frame's pixels
GOOD_AGREEMENT = 0.75  # median IoU with SAM on held-out episodes
MAX_DROPPED = 0.4  # share of SAM's labels
SAMPLE = 1000  # frames of a split among which the doubtful ones are sought
COLUMNS = 8
OVERSIZED = 1.6  # times the usual area: a mask of the agent and something else


def stored_masks(dataset: Dataset) -> dict[int, np.ndarray]:
    """The bit-packed masks of the dataset's mask source, by the number of their shard."""
    _, files = dataset.sources["masks"][0]
    return {number: file[f"{dataset.render}/mask"] for number, file in enumerate(files)}


def report(dataset: Dataset) -> dict[str, float]:
    """Prints and returns the shares of empty and nearly full masks, and the mIoU with the dataset's own, if any."""
    return report_shards(dataset.folder, dataset, dataset.render, stored_masks(dataset))


def report_motion(name: str, splits: list[Dataset]) -> float:
    """Warns if the masks of one render stand still while something else moves. Returns the share of such episodes."""
    clips = [clip for dataset in splits for clip in sample_clips(dataset, dataset.render, stored_masks(dataset))]
    return report_still(splits[0].folder.parent / f"{name}.{splits[0].render}.still.png", clips)


def report_oversized(splits: list[Dataset], prompted: Sequence[FrameId] = ()) -> list[str]:
    """Warns of recordings whose masks are far larger than usual, throughout or all of a sudden. Returns their names.

    An agent that approaches the camera grows too, but slowly. One that enters and leaves is whole only in its largest
    masks, and a mask as large as that of a `prompted` frame is never suspect.
    """
    episodes = []
    for dataset in splits:
        areas = np.concatenate([count_pixels(packed) for packed in stored_masks(dataset).values()])
        by_episode = zip(recording_names(dataset), np.split(areas, dataset.episode_start[1:-1]))
        episodes += [(name, f"{dataset.split}:{i}", area) for i, (name, area) in enumerate(by_episode) if area.any()]
    medians = [np.median(area[area > 0]) for _, _, area in episodes]
    usual = np.median([median if area.all() else area.max() for (*_, area), median in zip(episodes, medians)] or 0)
    known = [
        area[at.frame] for _, episode, area in episodes for at in prompted if episode == f"{at.split}:{at.episode}"
    ]
    limit = OVERSIZED * max([usual, *known])
    places = {}
    for (name, episode, area), median in zip(episodes, medians):
        neighbor = np.minimum(np.r_[area[0], area[:-1]], np.r_[area[1:], area[-1]])
        is_oversized = (area > limit) & ((median > limit) | (area > OVERSIZED * neighbor))
        if is_oversized.any():
            places[name] = f"{episode}:{is_oversized.argmax()}"
    if places:
        named = ", ".join(f"{name} (--frame {places[name]})" for name in list(places)[:MAX_NAMES])
        more = f" and {len(places) - MAX_NAMES:,} more" if len(places) > MAX_NAMES else ""
        print(
            f"Warning: in {named}{more}, masks are over {OVERSIZED} times their usual size. Look at that --frame with "
            "--show-boxes. If its mask holds a look-alike, prompt it with a --box on the agent and a --negative-click "
            "on the other, or with --empty if the agent is away. Give the new masks another --name."
        )
    return list(places)


def report_first_shard(name: str, renders: list[str], dataset: Dataset, number: int, path: Path) -> None:
    """The report on one file of masks, while a wrong prompt has not yet cost much."""
    for render in renders:
        masks = {number: open_arrays(path)[f"{render}/mask"]}
        report_shards(path, dataset, render, masks)
        clips = sample_clips(dataset, render, masks)
        figure = dataset.folder.parent / f"{name}.{render}.first-shard.png"
        draw_clips(figure, clips, f"{dataset.env}: the masks of {path.name}")
        report_still(figure.with_name(f"{name}.{render}.still.png"), clips)
        print(f"{figure} shows the first shard's masks; tracking continues", flush=True)


def report_shards(label: Path, dataset: Dataset, render: str, masks: dict[int, np.ndarray]) -> dict[str, float]:
    """As `report`, for bit-packed masks by the number of their shard."""
    name = f"{render}/mask"
    empty = full = 0
    iou_sums: dict[int, float] = {}  # by episode
    for number, packed in masks.items():
        shard = dataset.shards[number]
        area = count_pixels(packed) / dataset.image_size**2
        empty += int((area == 0).sum())
        full += int((area > NEARLY_FULL).sum())
        if name in shard:
            sums = np.add.reduceat(iou(packed, shard[name]), shard["episode_start"][:-1])
            iou_sums |= dict(enumerate(sums, int(dataset.episode_of(dataset.shard_start[number]))))

    frames = sum(map(len, masks.values()))
    metrics = {"empty": empty / frames, "nearly_full": full / frames}
    text = f"{metrics['empty']:.1%} of the masks are empty, {metrics['nearly_full']:.1%} nearly full"
    if iou_sums:
        episodes = list(iou_sums)
        sums = np.array(list(iou_sums.values()))
        lengths = np.diff(dataset.episode_start)[episodes]
        means = sums / lengths
        metrics["iou"] = float(sums.sum() / lengths.sum())
        worst = episodes[means.argmin()]
        text += f"; mIoU with the simulator's {metrics['iou']:.3f}, worst episode {worst}: {means.min():.3f}"
    print(f"{label}, {render}: {text}")
    max_empty = 0.9 if render == "video" else 0.25  # a recorded agent may leave the picture
    if 0.25 < metrics["empty"] <= max_empty:
        print("Empty masks are right while the agent is away. If it is in view, prompt such a --frame too.")
    if metrics["empty"] > max_empty or metrics["nearly_full"] > 0.05:
        print("Warning: an empty mask teaches nothing, and a full one hides nothing. Check that they show the agent.")
    return metrics


def report_agreement(student: Student, labels: Labels, render: str) -> dict[str, float]:
    """Prints and returns how the student agrees with SAM on episodes it did not learn from; warns if that is poor."""
    offered = int((~labels.held_out).sum())
    metrics = {"labels": float(offered), "dropped": float(len(student.dropped))}
    print(f"{render}: the student dropped {len(student.dropped)} of SAM's {offered} training labels")
    predicted = student.segment(labels.frames[labels.held_out])
    expected = labels.masks[labels.held_out]
    shown = (predicted | expected).any((1, 2))  # two empty masks say nothing about quality
    scores = torch.from_numpy(iou(predicted[shown].numpy(), expected[shown].numpy())).float()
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
            "prompt (--show-boxes; further --frame prompts if needed) or try --resolution 1024. If the student is, "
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
