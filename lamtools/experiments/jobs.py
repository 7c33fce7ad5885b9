"""Runs the steps of reproduce.py on this machine."""

from __future__ import annotations

import itertools
import os
import subprocess
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import psutil
import torch

from common.cli import UserError
from common.device import choose_device, expects_gpu, memory_gib
from common.system import cpu_count, memory_limit

RUN_GIGABYTES = 2.5  # of memory; a short masklam.py --laptop peaks at 2.3
FEATURE_GIGABYTES = 5  # that LAPO-Slots holds beside them
RUN_GPU_GIB = 1.25  # an estimate: CUDA's and OpenGL's contexts take more than a --laptop run's tensors


@dataclass
class Step:
    """Commands that may run side by side, by name."""

    commands: dict[str, str]
    needs: str = ""  # the step that must have succeeded
    after: str = ""  # a step that must have ended
    is_tracking: bool = False  # its command may be started once for each GPU


def visible_gpus() -> list[str]:
    """Their names for CUDA_VISIBLE_DEVICES; without any, one empty name."""
    return os.environ.get("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(torch.cuda.device_count())))).split(",")


def free_gigabytes() -> float:
    return min(psutil.virtual_memory().available, memory_limit()) / 1e9


def jobs_on_gpus(device: str) -> int:
    """How many --laptop runs the GPUs of a --device hold. Each GPU gets equally many, so the smallest decides."""
    count = torch.cuda.device_count()
    # `check_gpus` explains a GPU that does not work, and why several jobs cannot pick one of many by its number.
    if not torch.cuda.is_available() or (":" in device and count > 1):
        return 1
    smallest = min(memory_gib(torch.device("cuda", index)) for index in range(count))
    return count * max(1, int(smallest / RUN_GPU_GIB))


def job_limits(commands: list[str], device: str) -> dict[str, int]:
    """How many of these --laptop runs fit at a time, by what limits them."""
    holds_features = ["lapo_slots" in command and "--shared-cache-dir" not in command for command in commands]
    sizes = sorted((RUN_GIGABYTES + FEATURE_GIGABYTES * holds for holds in holds_features), reverse=True)
    free = free_gigabytes()
    limits = {}
    if sum(sizes) > free:
        limits["free memory"] = max(1, sum(total <= free for total in itertools.accumulate(sizes)))
    if device != "cpu" and expects_gpu():
        limits["GPU memory"] = jobs_on_gpus(device)
    return limits


def check_gpus(name: str, jobs: int) -> None:
    """UserError unless each job can use the --device of this name."""
    device = choose_device(name)
    gpus = torch.cuda.device_count() if device.type == "cuda" else 0
    if device.index and device.index >= gpus // jobs:
        raise UserError(f"--device {name}: {jobs} jobs divide the GPUs; choose them with CUDA_VISIBLE_DEVICES instead")
    if not device.index:
        for index in range(1, min(jobs, gpus)):
            choose_device(f"cuda:{index}")


def shared(step: Step, trackers: int) -> dict[str, str]:
    """The commands of a step, with that of tracking so many times: the processes share the shards."""
    if not step.is_tracking or trackers <= 1:
        return step.commands
    return {f"{name}_{copy}": command for name, command in step.commands.items() for copy in range(trackers)}


def run_here(commands: dict[str, str], at_once: int, logs: Path) -> int:
    """Runs commands on this machine, a GPU or more for each while there are enough, and returns how many failed."""
    gpus = visible_gpus()
    free = deque(",".join(gpus[job % len(gpus) :: at_once]) for job in range(at_once))
    # Threads that wait in a loop for their turn would take the cores from the other commands.
    usual = {"OMP_WAIT_POLICY": "passive", "OMP_NUM_THREADS": str(max(1, cpu_count() // at_once))}

    ended_so_far = itertools.count(1)

    def execute(name: str) -> bool:
        log = logs / f"{name.replace('/', '_')}.log"
        environment = os.environ | usual | {"CUDA_VISIBLE_DEVICES": free.popleft()}
        with open(log, "a+", errors="replace") as file:
            start = file.tell()
            ended = subprocess.run(["bash", "-c", commands[name]], env=environment, stdout=file, stderr=file)
            file.seek(start)
            lines = file.read().splitlines()
        free.append(environment["CUDA_VISIBLE_DEVICES"])
        progress = f" ({next(ended_so_far)} of {len(commands)})" if len(commands) > 1 else ""
        # A failure ends with its cause.
        shown = lines[-1:] if ended.returncode else [line for line in lines if line.startswith("warning:")]
        print("\n    ".join([f"{'FAILED' if ended.returncode else 'done'}{progress}: {log}", *shown]), flush=True)
        return ended.returncode == 0

    with ThreadPoolExecutor(at_once) as pool:
        return list(pool.map(execute, commands)).count(False)


def run_plan(data: dict[str, Step], groups: list[Step], jobs: int, logs: Path) -> None:
    """Makes the data step by step, since each takes all cores, and then starts the runs that have theirs."""
    failed = 0
    made = {""}
    for name, step in data.items():
        if step.needs in made:
            commands = shared(step, min(jobs, len(visible_gpus())))
            failures = run_here(commands, len(commands), logs)
            failed += failures
            made |= set() if failures else {name}
    runs = {name: command for group in groups if group.needs in made for name, command in group.commands.items()}
    if failed := failed + run_here(runs, jobs, logs):
        waiting = sum(len(group.commands) for group in groups) - len(runs)
        skipped = f" and {waiting} runs lack their data" if waiting else ""
        raise UserError(f"{failed} commands failed{skipped}, see the logs; run the same command to try them again")
