"""What MaskLAM with the paper's settings needs of a server: reads from the disk, and the host's memory.

    python -m benchmarks.server --data-dir /shared/data --out server.json

It repeats the first shard of a simulated dataset in a temporary folder beside it, so it measures that disk. The loader
reads copies that are not in the page cache. The runs train narrow networks for two updates on links to the shard, with
the paper's number of transitions. Their memory is the peak of all processes together, without the mapped dataset.
"""

from __future__ import annotations

import itertools
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import psutil
import torch

from benchmarks.records import origin
from benchmarks.speed import measure
from common.arguments import DATA_PRESETS, parse_flags
from common.cli import UserError, require_room, write_json
from common.data import THREADS, Dataset, shuffled
from common.installation import ROOT
from common.system import cpu_count

TIMED_BATCHES = 32
NARROW = "--no-laptop --idm-scale 1 --fdm-scale 1 --policy-scale 1 --lam-updates 2 --policy-updates 2"
NARROW += " --decoder-updates 2 --probe-size 20 --num-labels 100 --eval-episodes 20 --eval-steps 5"


@dataclass
class Args:
    env: str = "cheetah-run"
    """task of the dataset"""
    data_dir: Path = Path("data")
    """folder of the datasets, on the disk to measure"""
    gigabytes: float = 20
    """size of the copies; the loader reads 2.5 GB of the cheetah's, so with less it finds much in the cache"""
    transitions: int = 9_000_000
    """size of the runs' dataset"""
    batch_size: int = 512
    """transitions in one batch"""
    out: Path = Path("runs/server.json")
    """the record"""


def repeat_shard(source: Dataset, data_dir: Path, count: int, copy: Callable[[Path, Path], object]) -> None:
    """Makes a dataset whose train split has the source's first shard so many times."""
    counts, folder = {"train": max(1, count), "test": 1}, data_dir / source.env
    for split, shards in counts.items():
        (folder / split).mkdir(parents=True)
        for number in range(shards):
            copy(source.folder.with_name(split) / "00000.h5", folder / split / f"{number:05d}.h5")
    meta = {name: value for name, value in source.meta.items() if name not in DATA_PRESETS}
    write_json(folder / "meta.json", meta | {"shards": counts})


def copy_uncached(source: Path, target: Path) -> None:
    shutil.copyfile(source, target)
    with open(target, "rb") as file:
        os.fsync(file)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def loader(dataset: Dataset, batch_size: int) -> dict[str, float]:
    """The rate of stage 1's batches, and what the process reads from the disk for them."""
    cpu, process = torch.device("cpu"), psutil.Process()
    batches = shuffled(dataset, ["frames", "masks"], batch_size=batch_size, seed=1, device=cpu, max_offset=10)
    all(itertools.islice(batches, 2 * THREADS))  # the loader is then as far ahead as it stays
    start, before = time.perf_counter(), process.io_counters().read_bytes
    all(itertools.islice(batches, TIMED_BATCHES))
    seconds, read = time.perf_counter() - start, process.io_counters().read_bytes - before
    samples = TIMED_BATCHES * batch_size
    return {"samples_per_s": samples / seconds, "kb_per_sample": read / samples / 1e3}


def memory(args: Args, data_dir: Path, stages: str) -> dict[str, float]:
    flags = f"--env {args.env} --batch-size {args.batch_size} --stages {stages} {NARROW}".split()
    folders = ["--data-dir", str(data_dir), "--runs-dir", str(data_dir / "runs")]
    if not (costs := measure([str(ROOT / "masklam.py"), *flags, *folders], data_dir, ROOT)):
        raise UserError("masklam.py failed, as it says above")
    return {"peak_gb": costs["peak_gb"]}


def main(args: Args) -> None:
    source = Dataset(args.data_dir, args.env, "train", shards=1)
    require_room(args.data_dir, args.gigabytes * 1e9, "lower --gigabytes")
    with tempfile.TemporaryDirectory(dir=args.data_dir.absolute()) as temporary:
        copies, links = Path(temporary, "copies"), Path(temporary, "links")
        shard_bytes = (source.folder / "00000.h5").stat().st_size
        repeat_shard(source, copies, int(args.gigabytes * 1e9 / shard_bytes), copy_uncached)
        rows = {"uncached": loader(Dataset(copies, args.env, "train"), args.batch_size)}
        rows["cached"] = loader(source, args.batch_size)
        repeat_shard(source, links, args.transitions // len(source), os.link)
        rows["stage 1"] = memory(args, links, "lam")
        rows["later stages and rollouts"] = memory(args, links, "all")
    for name, row in rows.items():
        print(f"{name}: {', '.join(f'{key} {value:,.1f}' for key, value in row.items())}")
    write_json(args.out, origin("torch") | {"cores": cpu_count(), "rows": rows})


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
