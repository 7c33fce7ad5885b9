"""How fast this machine reads batches and trains each method: samples/s, as a record for benchmarks/results.

    python -m benchmarks.speed --env cheetah-run --quick --data-dir data/quickstart --out speed.json

Training is the script's own stage 1, with the loading of its data. Flags that are not listed here go to the scripts,
such as --batch-size 256.
"""

from __future__ import annotations

import itertools
import json
import os
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import torch
import tyro

from common.cli import write_json
from common.data import Dataset, shuffled
from common.run import machine, read_metrics
from common.system import cpu_count

ROOT = Path(__file__).parents[1]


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
    """to read, from the disk and from memory"""
    out: Path | None = None
    """also write the record to this file"""


def forget(folder: Path) -> None:
    """Makes the system forget the files of a folder, so that they come from the disk again."""
    for path in folder.glob("*.h5"):
        with open(path, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def loading(args: Args) -> dict[str, float]:
    """Samples/s of windows for MaskLAM (seven frames with masks) in batches of 512."""
    forget(args.data_dir / args.env / "train")
    dataset, rates = Dataset(args.data_dir, args.env, "train"), {}
    for state in ("cold", "hot"):
        batches = shuffled(
            dataset,
            ["frames", "masks"] if dataset.has_masks else ["frames"],
            batch_size=512,
            seed=0,
            device=torch.device("cpu"),
            max_offset=10,
        )
        start = time.perf_counter()
        for _ in itertools.islice(batches, args.batches):
            pass
        rates[state] = 512 * args.batches / (time.perf_counter() - start)
    return rates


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
    record = {
        "command": shlex.join(["python", *sys.argv]),
        "commit": subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True).stdout,
        "machine": machine(),
        "cores": cpu_count(),
        "loading": loading(args),
        "training": {},
    }
    for method in args.methods:
        record["training"][method] = training(method, args, flags)
        print(f"{method}: {record['training'][method]}", flush=True)
        if args.out:  # after each method, so that a time limit leaves what was measured
            write_json(args.out, record)
    print(json.dumps(record, indent=1))


if __name__ == "__main__":
    main(*tyro.cli(Args, description=__doc__, return_unknown_args=True))
