"""The paper's experiments as commands: prints them, runs them on this machine, or submits them to Slurm.

    python reproduce.py main-table --env cheetah-run                 # prints a command a line
    python reproduce.py main-table --env cheetah-run --jobs 4        # runs four at a time, one per GPU
    python reproduce.py all --slurm partition=gpu time=48:00:00      # submits them as job arrays
    python reproduce.py all --laptop                                 # runs them at a laptop's size, on all cores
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
from dataclasses import dataclass, field, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Literal

import torch
import tyro

from common.advice import dataset_gigabytes, duration
from common.arguments import PRESETS, convert_paths, with_switches
from common.cli import UserError, read_json, start_script
from common.data import Dataset
from common.installation import python_command, require_extra
from common.run.saved_script import NOTICE, USE_SAVED_SCRIPT
from common.system import cpu_count
from common.tasks import TASKS
from reports import overnight, recorded
from reports.flags import check_flags, flags_for
from reports.paper import ABLATIONS, DCS, DMW, EXTRA_METHODS, METHODS, SEEDS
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
    seeds: int | None = None
    """seeds 1 to this one; None: 3, but with --laptop only on two tasks of main-table, and else 1"""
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
    trackers: int = 1
    """with --slurm: jobs, a GPU each, that share SAM's tracking of a render; --jobs alone starts one per GPU"""
    laptop: bool = False
    """the scripts' --laptop on small datasets, in data/overnight and runs/overnight; it runs them, one for each core"""


@dataclass
class Step:
    """Commands that may run side by side, by name."""

    commands: dict[str, str]
    needs: str = ""  # the step that must have succeeded
    after: str = ""  # a step that must have ended
    is_tracking: bool = False  # its command may be started once for each GPU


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


def planned_runs(args: Args) -> list[tuple[str, str, int]]:
    """The task, script with flags, and seed of each run of the chosen experiments."""
    if args.methods and args.experiment not in ("main-table", "clean", "label-budget"):
        raise UserError(f"--methods is for main-table, clean and label-budget; {args.experiment} has its own")
    rows = METHODS | EXTRA_METHODS
    built_in = {*rows, *(command.partition(".py")[0] for command in METHODS.values())}
    if missing := [name for name in args.methods if name not in built_in and not Path(f"{name}.py").exists()]:
        raise UserError(f"--methods: there is no {missing[0]}.py; the built-in rows are {', '.join(rows)}")
    methods = [rows.get(name, f"{name}.py") for name in args.methods or METHODS]
    if args.quick or args.laptop:
        methods = [method.removesuffix(" --policy-scale 32") for method in methods]

    def table(env: str) -> dict[str, tuple[list[str], list[str]]]:
        if args.laptop:
            return overnight.experiments(methods if args.methods else [], env)
        return experiments(methods, args.quick)

    planned = []
    for name, (envs, _) in table(DCS[0]).items():
        for env in (args.env or envs) if args.experiment in (name, "all") else []:
            usual = overnight.seeds(name, env) if args.laptop else SEEDS
            seeds = range(1, 1 + (usual if args.seeds is None else args.seeds))
            planned += itertools.product([env], table(env)[name][1], seeds)
    return planned


def run_commands(args: Args, further: list[str]) -> dict[str, dict[str, str]]:
    """The commands of all runs, by task and name. further: flags for the method scripts."""
    by_task: dict[str, dict[str, str]] = {}
    planned = planned_runs(args)
    scripts = sorted({run.split()[0] for _, run, _ in planned})
    check_flags(scripts, further)
    passed_on = {}
    for script in scripts:
        passed_on[script], left_out = flags_for(script, scripts, further)
        if left_out:
            print(f"{script} runs without {', '.join(left_out)}, which it does not have", file=sys.stderr)
    for env, run, seed in planned:
        script, *flags = run.split()
        if flags[:1] == ["--mask-source"]:
            flags[1] = sam_masks(args.data_dir / env, distilled=flags[1] == "sam-distilled")
        command = python(script, env, args, "--seed", str(seed), *flags, *passed_on[script])
        name = re.sub(r" --(num-labels|stages)( \w+)+", "", f"{run} --env {env} --seed {seed}")
        by_task.setdefault(env, {}).setdefault(name.replace(" --", "_").replace(" ", "="), command)
    return by_task


def render_of(command: str) -> str:
    return "clean" if "--no-distractors" in with_switches(command.split(), ["distractors"]) else "distractor"


def render_flags(settings: Path, commands: list[str]) -> list[str]:
    """The --render that these runs need; none if they need both, or if the masks were begun for both."""
    renders = {render_of(command) for command in commands}
    is_begun_for_both = settings.exists() and "render" not in read_json(settings)
    return [] if is_begun_for_both or len(renders) > 1 else ["--render", *renders]


def is_there(args: Args, env: str, masks: str = "gt", render: str = "distractor") -> bool:
    """Whether a task's dataset is complete, or with `masks` those of a render."""
    try:
        splits = [Dataset(args.data_dir, env, split, render=render, mask_source=masks) for split in ("train", "test")]
    except UserError:
        if env not in TASKS:  # nothing here can make it
            raise
        return False
    return masks == "gt" or all(split.has_masks for split in splits)


def data_steps(args: Args, env: str, runs: dict[str, str]) -> tuple[dict[str, Step], dict[str, str]]:
    """The steps that make what a task's runs lack, and for each run the last of them that it needs, if any."""
    steps, dataset = {}, ""
    if not is_there(args, env):
        dataset = f"data_{env}"
        words = ["--quick"] if args.quick else []
        if args.laptop:
            words = overnight.dataset_flags(env, needs_clean="clean" in map(render_of, runs.values()))
        words += ["--backgrounds", args.backgrounds]
        steps[dataset] = Step({dataset: python("make_dataset.py", env, args, *words)})
    needs = dict.fromkeys(runs, dataset)
    for source, distilled in (("sam", False), ("sam-distilled", True)):
        previous = ""  # two renders that start at once would both take the name of the masks
        for render in ("distractor", "clean"):
            users = [name for name in runs if f"mask-source={source}_" in name and render_of(runs[name]) == render]
            if not users or is_there(args, env, masks := sam_masks(args.data_dir / env, distilled), render):
                continue
            flags = render_flags(args.data_dir / env / f"{masks}.json", [runs[name] for name in users])
            words = (overnight.mask_flags(env) if args.laptop else ["--distill"]) if distilled else []
            words += ["--name", masks] if masks != "sam" else []
            step = f"masks_{env}_{masks}_{render if flags else 'both'}"
            command = python("make_masks.py", env, args, *words, *flags)
            steps.setdefault(step, Step({step: command}, dataset, previous, is_tracking=not distilled))
            needs |= dict.fromkeys(users, step)
            previous = step
    return steps, needs


def data_command(args: Args, env: str, runs: dict[str, str]) -> str:
    """Makes the data set of a task, and SAM's masks if runs need them; empty if they are there."""
    steps, _ = data_steps(args, env, runs)
    return " && ".join(command for step in steps.values() for command in step.commands.values())


def plan(args: Args, by_task: dict[str, dict[str, str]]) -> tuple[dict[str, Step], list[Step]]:
    """The missing data of all tasks, and the runs in groups that need the same."""
    data: dict[str, Step] = {}
    groups: dict[str, Step] = {}
    for env, runs in by_task.items():
        steps, needs = data_steps(args, env, runs)
        data |= steps
        for name, need in needs.items():
            groups.setdefault(need, Step({}, need)).commands[name] = runs[name]
    return data, list(groups.values())


def check_disk(args: Args, envs: list[str]) -> None:
    """UserError unless the datasets of these tasks fit together: each of their jobs checks only its own."""
    needed = 0.0
    for env in envs:
        written = sum(path.stat().st_size for path in args.data_dir.glob(f"{env}/*/[0-9]*.h5")) / 1e9
        needed += max(0, (overnight.gigabytes(env) if args.laptop else dataset_gigabytes(env, args.quick)) - written)
    folder = args.data_dir.resolve()
    free = shutil.disk_usage(next(path for path in (folder, *folder.parents) if path.exists())).free / 1e9
    if needed > free:
        raise UserError(
            f"{args.data_dir}: the missing datasets need {needed:,.1f} GB, {free:,.1f} GB are free; "
            "make room, take another --data-dir, or choose fewer tasks with --env"
        )


def print_cost(args: Args, by_task: dict[str, dict[str, str]]) -> None:
    """What the plan of --laptop takes; to stderr, so that its commands can be piped."""
    data, groups = plan(args, by_task)
    minutes = sum(overnight.core_minutes(each) for step in (*data.values(), *groups) for each in step.commands.values())
    runs = sum(map(len, by_task.values()))
    cores = min(args.jobs or cpu_count(), runs) or 1
    gigabytes = sum(overnight.gigabytes(env) for env in by_task if f"data_{env}" in data)
    time = f"about {duration(60 * minutes / cores)} on {cores} core{'s' * (cores > 1)}, less if some have finished"
    print(f"Runs: {runs}. Time: {time}. Datasets to make: {gigabytes:.1f} GB.", file=sys.stderr, flush=True)


def visible_gpus() -> list[str]:
    """Their names for CUDA_VISIBLE_DEVICES; without any, one empty name."""
    return os.environ.get("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(torch.cuda.device_count())))).split(",")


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
        environment = os.environ | usual | {"CUDA_VISIBLE_DEVICES": free.popleft(), USE_SAVED_SCRIPT: "1"}
        with open(log, "a+", errors="replace") as file:
            start = file.tell()
            ended = subprocess.run(["bash", "-c", commands[name]], env=environment, stdout=file, stderr=file)
            file.seek(start)
            notices = "".join(line for line in file if line.startswith(NOTICE))
        free.append(environment["CUDA_VISIBLE_DEVICES"])
        progress = f" ({next(ended_so_far)} of {len(commands)})" if len(commands) > 1 else ""
        print(f"{notices}{'FAILED' if ended.returncode else 'done'}{progress}: {log}", flush=True)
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

    after: arrays that must have ended, joined by colons.
    needs: the array that must have succeeded, or this one is cancelled.
    """
    options = ["cpus-per-task=2", "mem=8G"] if args.laptop else ["gpus-per-node=1", "cpus-per-task=16", "mem=64G"]
    options += ["time=24:00:00", *args.slurm]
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


def submit_plan(data: dict[str, Step], groups: list[Step], args: Args, logs: Path) -> None:
    """Submits an array for each step, which waits only for what it needs.

    Slurm limits each array on its own, so under --jobs they take turns, as many together as fit.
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
        for first in range(0, len(commands), MAX_ARRAY_SIZE):
            part = commands[first : first + MAX_ARRAY_SIZE]
            if args.jobs and running + len(part) > args.jobs:
                earlier_turns = submitted.copy()  # all of them: a cancelled array ends before those it waits for
                running = 0
            running += len(part)
            after = ":".join(filter(None, dict.fromkeys([*earlier_turns, arrays[step.after]])))
            submitted.append(submit(part, args, logs, after, arrays[step.needs]))
        if name:
            arrays[name] = submitted[-1]


def print_table(args: Args) -> None:
    runs = read_runs(args.runs_dir)
    runs = runs[(runs.quick == args.quick) & runs.env.isin(args.env or runs.env)]
    if runs.empty:
        scale = "with" if args.quick else "without"
        raise UserError(f"{args.runs_dir} has no finished runs of these tasks {scale} --quick; add --jobs to run them")
    ours = recorded.beside(runs) if args.laptop and args.methods else runs[:0]
    print(f"\n{summary(runs, ours)}")
    for line in recorded.other_frames(args.data_dir, sorted(set(ours.env))):
        print(f"\n{line}")


def laptop_defaults(args: Args) -> Args:
    """The arguments with the folders of --laptop, and with a job for each core unless they only ask for a table."""
    if args.quick:
        raise UserError("--laptop and --quick are two presets; take one")
    return replace(
        args,
        experiment="main-table" if args.methods and args.experiment == "all" else args.experiment,
        data_dir=overnight.DATA_DIR if args.data_dir == Args.data_dir else args.data_dir,
        runs_dir=overnight.RUNS_DIR if args.runs_dir == Args.runs_dir else args.runs_dir,
        jobs=args.jobs or (cpu_count() if args.slurm is None and not args.table else 0),
        table=args.table or bool(args.methods and args.slurm is None and find_spec("tabulate")),
    )


def main(args: Args, further: list[str]) -> None:
    convert_paths(args)
    args = laptop_defaults(args) if args.laptop else args
    if args.table and not args.dry_run:
        require_extra("figures", "tabulate")
        if args.slurm is not None:
            raise UserError("--table does not wait for --slurm; use it without --slurm once the jobs have ended")
        if not args.jobs:
            print_table(args)
            return
    if not 1 <= args.trackers <= MAX_ARRAY_SIZE:
        raise UserError(f"--trackers {args.trackers}: give 1 to {MAX_ARRAY_SIZE}")
    further += [f"--{preset}" for preset in PRESETS if getattr(args, preset)]
    further += [] if args.runs_dir == Args.runs_dir else ["--runs-dir", str(args.runs_dir)]
    by_task = run_commands(args, further)
    if args.laptop:
        print_cost(args, by_task)
    if args.dry_run or (not args.jobs and args.slurm is None):
        commands = [data_command(args, env, runs) for env, runs in by_task.items()]
        commands += [command for runs in by_task.values() for command in runs.values()]
        print(*filter(None, commands), sep="\n")
        return
    data, groups = plan(args, by_task)
    check_disk(args, [env for env in by_task if f"data_{env}" in data])
    logs = args.runs_dir / "logs"
    logs.mkdir(parents=True, exist_ok=True)
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # so that python is this one
    if args.slurm is not None:
        submit_plan(data, groups, args, logs)
        return
    run_plan(data, groups, args.jobs, logs)
    if args.table:
        print_table(args)
    if args.laptop:
        folder = [] if args.runs_dir == overnight.RUNS_DIR else ["--runs-dir", str(args.runs_dir)]
        print(f"For the claims, tables and figures: {python_command('make_figures.py', '--laptop', *folder)}")


if __name__ == "__main__":
    start_script()
    main(*tyro.cli(Args, description=__doc__, return_unknown_args=True))
