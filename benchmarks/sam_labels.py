"""Compares the labels that SAM gives to make_masks.py --distill with the simulator's masks. It trains no student.

python -m benchmarks.sam_labels --env walker-run

The recorded cheetah at --quality full has this dataset:
python make_dataset.py --env cheetah-run --renders distractor --expert student --episode-length 60 \\
    --train-transitions 600 --test-transitions 60 --data-dir data/full
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch

from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import read_json, write_json
from common.data import Dataset
from common.masks import iou, unpack_masks
from lamtools.segmentation.carry import Carrier
from lamtools.segmentation.strategy import from_own_masks
from lamtools.segmentation.teacher import Teacher, choose_frames

RESOLUTION = 512  # the default of --distill


@dataclass
class Args:
    env: str = "cheetah-run"
    data_dir: Path = Path("data/benchmark")
    episodes: int = 28
    """train episodes, of which SAM labels four frames each"""
    record: Path = Path(__file__).with_name("results") / "sam_labels_cpu.json"
    """a JSON file to add the task to"""


def main(args: Args) -> None:
    splits = {split: Dataset(args.data_dir, args.env, split) for split in ("train", "test")}
    train = splits["train"]
    strategy = from_own_masks(splits, ["distractor"], "auto", {}, distill=True)
    carrier = Carrier(strategy.prompts, splits) if strategy.prompts else None
    chosen = choose_frames(train, args.episodes, 4, len(train.episode_start) - 1, carrier)
    teacher = Teacher(None, RESOLUTION, torch.device("cpu"), args.data_dir / args.env / "sam-labels")
    labels = teacher.label(train, carrier or strategy.boxes["train"], chosen).masks.numpy()

    packed = train.load("distractor/mask")[np.concatenate(list(chosen.values()))]
    truth = unpack_masks(torch.from_numpy(packed), train.image_size)[:, 0].numpy() > 0
    scores = iou(labels, truth)
    metrics = {
        "labels": len(scores),
        "mean_iou": float(scores.mean()),
        "median_iou": float(np.median(scores)),
        "precision": float((labels & truth).sum() / labels.sum()),
        "recall": float((labels & truth).sum() / truth.sum()),
    }
    print(metrics)
    data = {name: value for name, value in train.meta.items() if not name.endswith(("_dir", "clips", "shards"))}
    record = read_json(args.record) if args.record.exists() else {}
    write_json(args.record, record | {args.env: origin("torch", "sam2") | {"data": data} | metrics})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
