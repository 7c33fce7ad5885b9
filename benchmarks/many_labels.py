"""Processor time of label_actions.py on a million frames, under a memory cap.

    python -m benchmarks.many_labels --out benchmarks/results/many_labels_cpu.json

The large dataset links to the files of a small one, again and again. It needs no disk space, and since its frames
stay in the page cache, the time leaves out reading them from disk.
"""

from __future__ import annotations

import math
import os
import resource
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.data import Dataset
from common.installation import ROOT


@dataclass
class Args:
    env: str = "push"
    data_dir: Path = Path("data/ten-episodes")
    """holds the small dataset, with masks"""
    mask_source: str = "sam"
    frames: int = 1_000_000
    """of the large train split, at least"""
    num_labels: int = 128_000
    cap_gb: float = 3
    """limit on the data segment (RLIMIT_DATA), which does not count mapped files"""
    out: Path | None = None
    """JSON file for the record"""


def repeat(train_set: Dataset, folder: Path, times: int) -> None:
    """Makes a dataset in `folder` whose train split is this one so many times."""
    source = train_set.folder.parent.resolve()
    meta = read_json(source / "meta.json")
    for split, copies in {"train": times, "test": 1}.items():
        count = meta["shards"][split]
        meta["shards"][split] *= copies
        (folder / split).mkdir(parents=True)
        for shard in range(count * copies):
            for path in (source / split).glob(f"{shard % count:05d}.*h5"):
                if ".actions-" not in path.name:
                    (folder / split / f"{shard:05d}{path.name[5:]}").symlink_to(path)
    for path in source.glob("*.json"):
        if not path.name.startswith("actions-"):
            shutil.copy(path, folder)
    write_json(folder / "meta.json", meta)


def main(args: Args) -> None:
    train_set = Dataset(args.data_dir, args.env, "train", mask_source=args.mask_source)
    frames = int(train_set.shard_start[-1])
    times = math.ceil(args.frames / frames)
    cap = int(args.cap_gb * 1e9)
    with tempfile.TemporaryDirectory() as data_dir:
        repeat(train_set, Path(data_dir, args.env), times)
        flags = f"--env {args.env} --mask-source {args.mask_source} --num-labels {args.num_labels} --device cpu"
        process = subprocess.Popen(
            [sys.executable, ROOT / "label_actions.py", *flags.split(), "--data-dir", data_dir],
            env=os.environ | {"OMP_NUM_THREADS": "1"},
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (cap, cap)),
        )
        _, status, usage = os.wait4(process.pid, 0)
        if status:
            raise UserError(f"label_actions.py failed on {times * frames:,} frames with --cap-gb {args.cap_gb:g}")
        labels = read_json(Path(data_dir, args.env, "actions-inferred.quality.json"))["labels"]
    result = {
        "frames": times * frames,
        "image_size": train_set.image_size,
        "labels": labels,
        "cap_gb": args.cap_gb,
        "core_minutes": round((usage.ru_utime + usage.ru_stime) / 60, 2),
    }
    print(result)
    if args.out:
        write_json(args.out, origin("numpy", "scikit-learn", "torch") | result)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
