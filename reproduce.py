"""The paper's experiments as commands: prints them, runs them on this machine, or submits them to Slurm.

    python reproduce.py main-table --env cheetah-run                 # prints a command a line
    python reproduce.py main-table --env cheetah-run --jobs 4        # runs four at a time, one per GPU
    python reproduce.py all --slurm partition=gpu time=48:00:00      # submits them as a job array
    python make_figures.py                                           # tables and figures of what is there

Data sets and masks that are missing are made first. Finished runs end at once and stopped ones go on, so repeat the
command to do what is left. Flags that are not listed below go to the scripts that have them.
"""

from __future__ import annotations

import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

import torch
import tyro

from common.cli import UserError, read_json
from common.data import Dataset
from common.flags import flags_for
from common.installation import python_command, require_extra
from common.saved_script import NOTICE, USE_SAVED_SCRIPT
from common.system import cpu_count
from common.tasks import TASKS
from reports.paper import ABLATIONS, DCS, DMW, EXTRA_METHODS, METHODS
from reports.runs import read_runs
from reports.summary import summary


@dataclass
class Args:
    experiment: tyro.conf.Positional[
        Literal["main-table", "clean", "label-budget", "latent-dim", "occlusion", "mask-dilation", "ablations", "all"]
    ]
    """clean: the main table without distractors; all: each of them"""
    env: list[str] = field(default_factory=list)
    """tasks; none: those of the paper's experiment"""
    methods: list[str] = field(default_factory=list)
    """rows such as LAPO MaskLAM@SAM-distilled BC IDM, or your own scripts; for main-table, clean and label-budget"""
    seeds: int = 3
    """seeds 1 to this one"""
    quick: bool = False
    """small networks, short schedules and little data, for a CPU"""
    backgrounds: str = "davis"
    """of data sets that are missing: davis, synthetic, or a folder of clips"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    runs_dir: Path = Path("runs")
    """folder of the runs; what the commands print goes to logs/ in it"""
    jobs: int = 0
    """run the commands on this machine, so many at a time; with --slurm: at most so many at a time"""
    slurm: list[str] | None = None
    """submit them to Slurm; options of sbatch beside gpus-per-node=1 cpus-per-task=16 mem=64G time=24:00:00"""
    dry_run: bool = False
    """only print the commands, even with --jobs or --slurm"""
    table: bool = False
    """print a table of the tasks' finished runs in --runs-dir; with --jobs, after running the commands"""


def experiments(methods: list[str], quick: bool) -> dict[str, tuple[list[str], list[str]]]:
    """Tasks and runs of each experiment. Of those that share a run, the one that goes further with it comes first."""
    budgets = "500 1000 2000 4000 5000" if quick else "2000 4000 8000 16000 32000 64000 128000"
    losses = ["masklam.py", "masklam.py --no-loss-mask"]

    def sweep(lines: list[str], flag: str, *values: float) -> list[str]:
        """The lines as they are, which is one of the paper's values too, and at the others. They report NMSE alone."""
        runs = lines + [f"{line} {flag} {value}" for line in lines for value in values]
        return [f"{run} --stages lam" for run in runs]

    return {
        "label-budget": (DCS + DMW, [f"{method} --num-labels {budgets}" for method in methods]),
        "main-table": (DCS + DMW, methods),
        "clean": (DCS + DMW, [f"{method} --no-distractors" for method in methods]),
        "latent-dim": (DCS, sweep(losses, "--latent-dim", 32, 64, 256, 512, 1024)),
        "occlusion": (DCS, sweep(losses, "--occlusion", 0.25, 0.5, 0.75)),
        "mask-dilation": (DMW, sweep(losses[:1], "--mask-dilation", -3, -2, -1, 1, 2, 3)),
        "ablations": (DCS + DMW, [f"{run} --stages lam" for run in ABLATIONS.values()]),
    }


def python(script: str, env: str, args: Args, *words: str) -> str:
    """The command that runs a script on a task."""
    folder = [] if args.data_dir == Args.data_dir else ["--data-dir", str(args.data_dir)]
    return python_command(script, "--env", env, *words, *folder)


def sam_masks(folder: Path, distilled: bool) -> str:
    """The name under which a dataset has, or will get, SAM's tracked or distilled masks. `sam` may be either kind."""
    names = ["sam-distilled", "sam"] if distilled else ["sam", "sam-tracked"]
    made = [name for name in names if (folder / f"{name}.json").exists()]
    for name in made:
        if bool(read_json(folder / f"{name}.json").get("distilled")) == distilled:
            return name
    kind = "distilled" if distilled else "tracked"
    if f"sam-{kind}" in made:
        raise UserError(f"{folder / f'sam-{kind}.json'} describes masks that are not {kind}; give them another name")
    return f"sam-{kind}" if distilled or made else "sam"


def run_commands(args: Args, further: list[str]) -> dict[str, dict[str, str]]:
    """The commands of all runs, by task and name. further: flags for the method scripts."""
    if args.methods and args.experiment not in ("main-table", "clean", "label-budget"):
        raise UserError(f"--methods is for main-table, clean and label-budget; {args.experiment} has its own")
    rows = METHODS | EXTRA_METHODS
    built_in = {*rows, *(command.partition(".py")[0] for command in METHODS.values())}
    if missing := [name for name in args.methods if name not in built_in and not Path(f"{name}.py").exists()]:
        raise UserError(f"--methods: there is no {missing[0]}.py; the built-in rows are {', '.join(rows)}")
    methods = [rows.get(name, f"{name}.py") for name in args.methods or METHODS]
    if args.quick:
        methods = [method.removesuffix(" --policy-scale 32") for method in methods]
    by_task: dict[str, dict[str, str]] = {}
    table = experiments(methods, args.quick)
    chosen = list(table.values()) if args.experiment == "all" else [table[args.experiment]]
    scripts = sorted({run.split()[0] for _, runs in chosen for run in runs})
    passed_on = {}
    for script in scripts:
        passed_on[script], left_out = flags_for(script, scripts, further)
        if left_out:
            print(f"{script} runs without {', '.join(left_out)}, which it does not have", file=sys.stderr)
    for envs, runs in chosen:
        for env, run, seed in itertools.product(args.env or envs, runs, range(1, args.seeds + 1)):
            script, *flags = run.split()
            if flags[:1] == ["--mask-source"]:
                flags[1] = sam_masks(args.data_dir / env, distilled=flags[1] == "sam-distilled")
            command = python(script, env, args, "--seed", str(seed), *flags, *passed_on[script])
            name = re.sub(r" --(num-labels|stages)( \w+)+", "", f"{run} --env {env} --seed {seed}")
            by_task.setdefault(env, {}).setdefault(name.replace(" --", "_").replace(" ", "="), command)
    return by_task


def render_flags(settings: Path, commands: list[str]) -> list[str]:
    """The --render with which masks were begun, if any. UserError if one of these runs needs the other render."""
    render = read_json(settings).get("render") if settings.exists() else None
    if render and any(("--no-distractors" in command) != (render == "clean") for command in commands):
        raise UserError(
            f"{settings}: these masks cover only the {render} render, but this experiment needs the other; "
            "make them again without --render, or leave their row out with --methods"
        )
    return ["--render", render] if render else []


def data_command(args: Args, env: str, runs: dict[str, str]) -> str:
    """Makes the data set of a task, and SAM's masks if runs need them; empty if they are there."""

    def is_there(masks: str) -> bool:
        try:
            return all(Dataset(args.data_dir, env, split, mask_source=masks).shards for split in ("train", "test"))
        except UserError:
            if env not in TASKS:  # nothing here can make it
                raise
            return False

    commands = []
    if not is_there("gt"):
        words = [*(["--quick"] if args.quick else []), "--backgrounds", args.backgrounds]
        commands.append(python("make_dataset.py", env, args, *words))
    for source, distilled in (("sam", False), ("sam-distilled", True)):
        if users := [command for name, command in runs.items() if f"mask-source={source}_" in name]:
            masks = sam_masks(args.data_dir / env, distilled)
            words = ["--distill"] if distilled else []
            words += ["--name", masks] if masks != "sam" else []
            words += render_flags(args.data_dir / env / f"{masks}.json", users)
            if not is_there(masks):
                commands.append(python("make_masks.py", env, args, *words))
    return " && ".join(commands)


def run_here(commands: dict[str, str], at_once: int, logs: Path) -> int:
    """Runs commands on this machine, a GPU or more for each while there are enough, and returns how many failed."""
    gpus = os.environ.get("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(torch.cuda.device_count())))).split(",")
    free = deque(",".join(gpus[job % len(gpus) :: at_once]) for job in range(at_once))
    # Threads that wait in a loop for their turn would take the cores from the other commands.
    usual = {"OMP_WAIT_POLICY": "passive", "OMP_NUM_THREADS": str(max(1, cpu_count() // at_once))}

    def execute(name: str) -> bool:
        log = logs / f"{name.replace('/', '_')}.log"
        environment = os.environ | usual | {"CUDA_VISIBLE_DEVICES": free.popleft(), USE_SAVED_SCRIPT: "1"}
        with open(log, "a+", errors="replace") as file:
            start = file.tell()
            ended = subprocess.run(["bash", "-c", commands[name]], env=environment, stdout=file, stderr=file)
            file.seek(start)
            notices = "".join(line for line in file if line.startswith(NOTICE))
        free.append(environment["CUDA_VISIBLE_DEVICES"])
        print(f"{notices}{'FAILED' if ended.returncode else 'done'}: {log}", flush=True)
        return ended.returncode == 0

    with ThreadPoolExecutor(at_once) as pool:
        return list(pool.map(execute, commands)).count(False)


MAX_ARRAY_SIZE = 1000  # Slurm's usual limit
JOB = """#!/bin/bash
export MASKLAM_USE_SAVED_SCRIPT=1
commands=(
{commands}
)
echo "${{commands[SLURM_ARRAY_TASK_ID]}}"
# Before its time limit a task is queued again, to go on from its checkpoint. (SLURM_JOB_ID may be the whole array's.)
trap 'scontrol requeue "${{SLURM_ARRAY_JOB_ID}}_$SLURM_ARRAY_TASK_ID"' USR1
bash -c "${{commands[SLURM_ARRAY_TASK_ID]}}" &
wait $!
"""


def submit(commands: list[str], args: Args, logs: Path, after: str = "", needs: str = "") -> str:
    """Submits a job array, a task for each command, and returns its number.

    after: the array that must have ended. needs: the array that must have succeeded, or this one is cancelled.
    """
    options = ["gpus-per-node=1", "cpus-per-task=16", "mem=64G", "time=24:00:00", *args.slurm]
    options += [f"array=0-{len(commands) - 1}" + (f"%{args.jobs}" if args.jobs else "")]
    options += ["requeue", "signal=B:USR1@60", f"output={logs}/slurm-%A_%a.log", "open-mode=append"]
    if conditions := [f"{kind}:{array}" for kind, array in (("afterany", after), ("afterok", needs)) if array]:
        options += [f"dependency={','.join(conditions)}", "kill-on-invalid-dep=yes"]
    script = JOB.format(commands="\n".join(map(shlex.quote, commands)))
    sbatch = ["sbatch", "--parsable", *(f"--{option}" for option in options)]
    if not shutil.which("sbatch"):
        raise UserError("--slurm: sbatch is not on the PATH; use --jobs alone to run on this machine")
    ended = subprocess.run(sbatch, input=script, stdout=subprocess.PIPE, text=True)
    if ended.returncode:
        raise UserError(f"refused: {shlex.join(sbatch)}")  # and sbatch has said why
    array = ended.stdout.strip().partition(";")[0]  # a cluster's name may follow
    print(f"{len(commands)} tasks of array {array}, logs {logs}/slurm-{array}_*.log")
    return array


def print_table(args: Args) -> None:
    runs = read_runs(args.runs_dir)
    runs = runs[(runs.quick == args.quick) & runs.env.isin(args.env or runs.env)]
    if runs.empty:
        scale = "with" if args.quick else "without"
        raise UserError(f"{args.runs_dir} has no finished runs of these tasks {scale} --quick; add --jobs to run them")
    print(f"\n{summary(runs)}")


def main(args: Args, further: list[str]) -> None:
    if args.table and not args.dry_run:
        require_extra("figures", "tabulate")
        if args.slurm is not None:
            raise UserError("--table does not wait for --slurm; use it without --slurm once the jobs have ended")
        if not args.jobs:
            print_table(args)
            return
    further += ["--quick"] if args.quick else []
    further += [] if args.runs_dir == Args.runs_dir else ["--runs-dir", str(args.runs_dir)]
    by_task = run_commands(args, further)
    data = {f"data_{env}": command for env, runs in by_task.items() if (command := data_command(args, env, runs))}
    runs = {name: command for of_task in by_task.values() for name, command in of_task.items()}
    if args.dry_run or (not args.jobs and args.slurm is None):
        print(*data.values(), *runs.values(), sep="\n")
        return
    logs = args.runs_dir / "logs"
    logs.mkdir(parents=True, exist_ok=True)
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # so that python is this one
    if args.slurm is not None:
        data_array = submit([*data.values()], args, logs) if data else ""
        previous = ""
        for first in range(0, len(runs), MAX_ARRAY_SIZE):
            commands = [*runs.values()][first : first + MAX_ARRAY_SIZE]
            # Slurm limits each array on its own, so under --jobs they take turns.
            previous = submit(commands, args, logs, after=previous if args.jobs else "", needs=data_array)
    # Data sets are made one after the other, since each takes all cores.
    elif failed := run_here(data, 1, logs) + run_here(runs, args.jobs, logs):
        raise UserError(f"{failed} commands failed, see their logs; run the same command to try them again")
    elif args.table:
        print_table(args)


if __name__ == "__main__":
    main(*tyro.cli(Args, description=__doc__, return_unknown_args=True))
