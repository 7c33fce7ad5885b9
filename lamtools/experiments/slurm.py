"""Submits the steps of reproduce.py to Slurm. `args` are that script's."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

from common.cli import UserError
from common.installation import ROOT
from lamtools.experiments.jobs import Step, shared

# Options of sbatch that ask for the same resource, and so conflict.
RESOURCES = (r"gpus|(gres|tres-per-task)=.*(gpu|mps|shard|none)", r"cpus-per-|tres-per-task=.*cpu", r"mem(=|-per-)")
MAX_ARRAY_SIZE = 1000  # Slurm's usual limit
JOB = """#!/bin/bash
commands=(
{commands}
)
echo "${{commands[SLURM_ARRAY_TASK_ID]}}"
{gpus}
# Before its time limit a task is queued again, to go on from its checkpoint. (SLURM_JOB_ID may be the whole array's.)
trap 'scontrol requeue "${{SLURM_ARRAY_JOB_ID}}_$SLURM_ARRAY_TASK_ID"' USR1
bash -c "${{commands[SLURM_ARRAY_TASK_ID]}}" &
wait $!
"""
# Unless a cluster confines devices, a job that asks for no GPU sees those of other jobs.
HIDE_GPUS = '[ "${SLURM_GPUS_ON_NODE:-0}" != 0 ] || export CUDA_VISIBLE_DEVICES='


def submit(commands: list[str], args: Any, logs: Path, after: str = "", needs: str = "") -> str:
    """Submits a job array, a task for each command, and returns its number.

    after: arrays that must have ended, joined by colons.
    needs: the array that must have succeeded, or this one is cancelled.
    """
    options = ["cpus-per-task=2", "mem=8G"] if args.laptop else ["gpus-per-node=1", "cpus-per-task=16", "mem=64G"]
    replaced = [resource for resource in RESOURCES if any(re.match(resource, option) for option in args.slurm)]
    options = [option for option in options if not any(re.match(resource, option) for resource in replaced)]
    options += ["time=24:00:00", *args.slurm]
    options += [f"array=0-{len(commands) - 1}" + (f"%{args.jobs}" if args.jobs else "")]
    options += ["requeue", "signal=B:USR1@60", f"output={logs}/slurm-%A_%a.log", "open-mode=append"]
    if conditions := [f"{kind}:{array}" for kind, array in (("afterany", after), ("afterok", needs)) if array]:
        options += [f"dependency={','.join(conditions)}", "kill-on-invalid-dep=yes"]
    gpus = HIDE_GPUS if args.laptop and RESOURCES[0] not in replaced else ""
    script = JOB.format(commands="\n".join(map(shlex.quote, commands)), gpus=gpus)
    sbatch = ["sbatch", "--parsable", *(f"--{option}" for option in options)]
    if not shutil.which("sbatch"):
        raise UserError("--slurm: sbatch is not on the PATH; use --jobs alone to run on this machine")
    ended = subprocess.run(sbatch, input=script, stdout=subprocess.PIPE, text=True)
    if ended.returncode:
        raise UserError(f"refused: {shlex.join(sbatch)}")  # and sbatch has said why
    array = ended.stdout.strip().partition(";")[0]  # a cluster's name may follow
    print(f"{len(commands)} tasks of array {array}, logs {logs}/slurm-{array}_*.log")
    return array


def submit_plan(data: dict[str, Step], groups: list[Step], args: Any, logs: Path, device: str = "auto") -> None:
    """Submits an array for each step, which waits only for what it needs.

    Slurm limits each array on its own, so under --jobs they take turns, as many together as fit.
    If one is refused, the others are cancelled, so that a rerun queues nothing twice.
    """
    steps = [*data.items(), *(("", group) for group in groups)]
    masks = {name for name, step in steps if name.startswith("masks_")}
    # Turns follow this order: runs that need no masks come before the tracking.
    steps.sort(key=lambda item: (item[1].needs in masks, item[0] in masks))
    arrays = {"": ""}
    submitted: list[str] = []
    earlier_turns: list[str] = []
    running = 0
    for name, step in steps:
        commands = list(shared(step, args.trackers).values())
        if name.startswith("data_"):  # only a job can check its GPU, and rendering does not
            check = shlex.quote(f'from common.device import choose_device; choose_device("{device}")')
            commands = [f"(cd {shlex.quote(str(ROOT))} && python -c {check}) && {command}" for command in commands]
        for first in range(0, len(commands), MAX_ARRAY_SIZE):
            part = commands[first : first + MAX_ARRAY_SIZE]
            if args.jobs and running + len(part) > args.jobs:
                earlier_turns = submitted.copy()  # all of them: a cancelled array ends before those it waits for
                running = 0
            running += len(part)
            after = ":".join(filter(None, dict.fromkeys([*earlier_turns, arrays[step.after]])))
            try:
                submitted.append(submit(part, args, logs, after, arrays[step.needs]))
            except UserError as error:
                if submitted and subprocess.run(["scancel", *reversed(submitted)]).returncode:
                    raise UserError(f"{error}; before a rerun: scancel {' '.join(submitted)}") from error
                raise UserError(f"{error}; nothing stays queued") from error
        if name:
            arrays[name] = submitted[-1]
