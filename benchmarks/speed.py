"""How fast this machine reads batches and trains each method: samples/s, as a record for benchmarks/results.

    python -m benchmarks.speed --env cheetah-run --quick --data-dir data/quickstart --out speed.json

Training is the script's own stage 1, with the loading of its data. Flags that are not listed here go to the scripts,
such as --batch-size 256. Cold reads need a dataset of several GB; this measures only the reader, on random frames:

    python -m benchmarks.speed --methods --random-gb 4
"""

from __future__ import annotations

import gc
import itertools
import json
import math
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import torch

from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import write_arrays, write_json
from common.data import THREADS, Batch, Dataset, ahead
from common.installation import ROOT
from common.memory_maps import WARM_BATCHES
from common.run import machine, read_metrics
from common.system import cpu_count


@dataclass
class Args:
    methods: tuple[str, ...] = ("lapo", "masklam", "laom_labels", "laof", "lapo_slots")
    """scripts to measure, without .py"""
    env: str = "cheetah-run"
    """data set to train on"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    quick: bool = False
    """the scripts' small networks for a CPU"""
    updates: int = 300
    """of each method; the first third is warm-up"""
    batches: int = 50
    """of 512 samples, to read from memory in each round"""
    out: Path | None = None
    """also write the record to this file"""
    rounds: int = 5
    """of reading, with and without prefetching"""
    cold_batch_size: int = 64
    """samples that each thread reads from the disk in a round; few, so that the dataset stays mostly uncached"""
    random_gb: float = 0
    """measure the reader on so many GB of random frames instead, written to --data-dir and deleted afterwards"""


def forget(folder: Path) -> None:
    """Makes the system forget the files of a folder, so that they come from the disk again."""
    for path in folder.glob("*.h5"):
        with open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def disk_bytes() -> int:
    return 512 * resource.getrusage(resource.RUSAGE_SELF).ru_inblock


def read(dataset: Dataset, chosen: list[np.ndarray], prefetch: bool) -> dict[str, float]:
    """Reads windows for MaskLAM (seven frames with masks) as `shuffled` does, but no batch beyond the chosen ones."""
    fields = ["frames", "masks"] if dataset.has_masks else ["frames"]

    def load(number: int) -> Batch:
        t = chosen[number]
        k = np.random.default_rng(t).integers(1, np.minimum(10, dataset.frames_left(t)) + 1)
        if prefetch:
            dataset.prefetch(t, k, fields)
        return dataset.batch(t, k, fields)

    before = disk_bytes()
    start = time.perf_counter()
    cpu_start = time.process_time()
    batches = ahead(load, range(len(chosen)), torch.device("cpu"))
    needed = sum(tensor.nbytes for batch in batches for tensor in batch.values())
    samples = sum(map(len, chosen))
    return {
        "samples_per_s": samples / (time.perf_counter() - start),
        "samples_per_cpu_s": samples / (time.process_time() - cpu_start),
        "needed_bytes_per_sample": needed / samples,
        "disk_bytes_per_sample": (disk_bytes() - before) / samples,
    }


def loading_round(args: Args, seed: int, prefetch: bool) -> dict[str, dict[str, float]]:
    """One measurement from the disk and one from memory."""
    gc.collect()  # the system forgets no page that an earlier round still has mapped
    forget(args.data_dir / args.env / "train")
    dataset = Dataset(args.data_dir, args.env, "train")
    rng = np.random.default_rng(seed)
    cold = read(dataset, list(np.sort(rng.choice(dataset.transitions, (THREADS, args.cold_batch_size)))), prefetch)
    warm = list(np.sort(rng.choice(dataset.transitions, (4, 512))))
    read(dataset, warm, prefetch=True)
    read(dataset, warm * (WARM_BATCHES // len(warm) + 1), prefetch)
    return {"cold": cold, "hot": read(dataset, list(itertools.islice(itertools.cycle(warm), args.batches)), prefetch)}


def loading(args: Args) -> dict[str, Any]:
    """Samples/s of the reader, cold and hot; and its rounds beside those with the kernel's read-ahead alone.

    The two take turns on the same windows, so that other load on the machine meets both alike.
    """
    rounds: dict[str, list[dict[str, dict[str, float]]]] = {"prefetch": [], "read_ahead": []}
    for seed in range(args.rounds):
        for way in sorted(rounds, reverse=seed % 2 == 1):
            rounds[way].append(loading_round(args, seed, prefetch=way == "prefetch"))
    record: dict[str, Any] = {}
    for state, (way, results) in itertools.product(("cold", "hot"), rounds.items()):
        medians = {name: statistics.median(each[state][name] for each in results) for name in results[0][state]}
        rates = [round(each[state]["samples_per_s"]) for each in results]
        record[f"{state}/{way}"] = medians | {"samples_per_s_by_round": rates}
    size = sum(path.stat().st_size for path in (args.data_dir / args.env).glob("train/*.h5"))
    return {state: record[f"{state}/prefetch"]["samples_per_s"] for state in ("cold", "hot")} | record | {"bytes": size}


def loading_random(args: Args) -> dict[str, Any]:
    """`loading` on shards of the Control Suite's shape: ten episodes of 1,001 frames at 64 pixels."""
    rng = np.random.default_rng(0)
    arrays: dict[str, np.ndarray] = {
        "distractor/observation": rng.integers(256, size=(10_010, 64, 64, 3), dtype=np.uint8),
        "distractor/mask": rng.integers(256, size=(10_010, 512), dtype=np.uint8),
        "episode_start": np.arange(11) * 1001,
    }
    shards = math.ceil(args.random_gb * 1e9 / sum(array.nbytes for array in arrays.values()))
    args.data_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=args.data_dir) as data_dir:
        for shard in range(shards):
            write_arrays(Path(data_dir, args.env, "train", f"{shard:05d}.h5"), arrays)
        meta = {"renders": ["distractor"], "image_size": 64, "action_dim": 0, "shards": {"train": shards}}
        write_json(Path(data_dir, args.env, "meta.json"), meta)
        return loading(replace(args, data_dir=Path(data_dir)))


def training(method: str, args: Args, flags: list[str]) -> dict[str, float]:
    """Samples/s and memory of a method's stage 1, as it logs them itself."""
    every = max(1, args.updates // 15)
    with tempfile.TemporaryDirectory() as runs_dir:
        command = [sys.executable, ROOT / f"{method}.py", "--env", args.env, "--data-dir", args.data_dir]
        command += ["--quick"] * args.quick + ["--stages", "lam", "--lam-updates", args.updates, "--probe-size", 100]
        command += ["--log-every", every, "--runs-dir", runs_dir, "--variant", "speed", *flags]
        subprocess.run([str(word) for word in command], check=True)
        run_dir = Path(runs_dir, method, args.env, "speed", "seed1")
        lines = [line for line in read_metrics(run_dir) if line["stage"] == "lam" and "samples_per_s" in line]
        rates = [line["samples_per_s"] for line in lines if line["step"] > args.updates / 3]
        result = json.loads((run_dir / "result.json").read_text())
    memory = result["stages"]["lam"]["gpu_gib"]
    return {"samples_per_s": statistics.median(rates), "gpu_gib": memory, "batch_size": result["args"]["batch_size"]}


def main(args: Args, flags: list[str]) -> None:
    record: dict[str, Any] = origin() | {"machine": machine(), "cores": cpu_count(), "training": {}}
    record["loading"] = loading_random(args) if args.random_gb else loading(args)
    if args.out:
        write_json(args.out, record)
    for method in args.methods:
        record["training"][method] = training(method, args, flags)
        print(f"{method}: {record['training'][method]}", flush=True)
        if args.out:  # after each method, so that a time limit leaves what was measured
            write_json(args.out, record)
    print(json.dumps(record, indent=1))


if __name__ == "__main__":
    main(*parse_flags(Args, sys.argv[1:], __doc__, return_unknown=True))
