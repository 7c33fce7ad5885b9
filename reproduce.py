"""The paper's experiments as commands: prints them, runs them on this machine, or submits them to Slurm.

    python reproduce.py main-table --env cheetah-run                 # prints a command a line
    python reproduce.py main-table --env cheetah-run --jobs 4        # runs four at a time, one per GPU
    python reproduce.py all --slurm partition=gpu time=48:00:00      # submits them as job arrays
    python reproduce.py defaults --laptop                            # runs every script's preset, with policies
    python reproduce.py suites --laptop                              # runs three of them on all fourteen tasks
    python reproduce.py claims --laptop                              # tests the paper's claims with those presets
    python reproduce.py benchmark --laptop                           # runs our benchmark, with both probes
    python reproduce.py all --laptop                                 # runs the paper's at a laptop's size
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
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Literal

import tyro

from common.advice import dataset_gigabytes, duration
from common.arguments import PRESETS, parse_known_flags, validate_args, with_switches
from common.cli import UserError, read_json
from common.data import Dataset
from common.installation import python_command, require_extra
from common.missing_data import is_custom_dataset, preset_of, resolve_data_dir
from common.system import cpu_count
from common.tasks import TASKS
from lamtools.experiments import default_claims, defaults, overnight, protocol, protocol_results, recorded, suites
from lamtools.experiments.flags import (
    DATA_SCRIPTS,
    SOURCES,
    by_field,
    check_flags,
    check_single_values,
    flags_for,
    value_of,
)
from lamtools.experiments.jobs import Step, check_gpus, job_limits, run_plan
from lamtools.experiments.jobs import run_here as run_here
from lamtools.experiments.jobs import shared as shared
from lamtools.experiments.jobs import visible_gpus as visible_gpus
from lamtools.experiments.paper import ABLATIONS, DCS, DMW, EXTRA_METHODS, METHODS, SEEDS
from lamtools.experiments.runs import read_runs
from lamtools.experiments.slurm import JOB as JOB
from lamtools.experiments.slurm import MAX_ARRAY_SIZE, submit_plan
from lamtools.experiments.slurm import submit as submit
from lamtools.experiments.summary import summary

ON_PRESETS = ("defaults", "suites", "claims")  # these have the datasets and folders of a script's plain command
OUR_EXPERIMENTS = (*protocol.EXPERIMENTS, *ON_PRESETS)
SINGLE_VALUED = ("seeds", "backgrounds", "data_dir", "runs_dir", "jobs", "trackers")


@dataclass
class Args:
    experiment: tyro.conf.Positional[
        Literal[
            "main-table",
            "clean",
            "label-budget",
            "latent-dim",
            "occlusion",
            "mask-dilation",
            "ablations",
            "all",
            "benchmark",
            "grid",
            "defaults",
            "suites",
            "claims",
        ]
    ]
    """clean: the main table without distractors; all: each of the paper's; benchmark: ours, which grid tunes;
    defaults: each script with --mask-source sam --laptop alone, in the scripts' own folders; suites: the same
    for MaskLAM, LAPO and BC on all fourteen tasks; claims: the paper's claims, tested with those runs and datasets"""
    env: list[str] = field(default_factory=list)
    """tasks; none: those of the paper's experiment"""
    methods: list[str] = field(default_factory=list)
    """rows such as LAPO MaskLAM@SAM-distilled BC IDM, or your own scripts; not for the sweeps and ablations"""
    seeds: int | None = None
    """seeds 1 to this one; None: 3, but with --laptop only on some tasks of main-table, benchmark and suites,
    and else 1"""
    quick: bool = False
    """small networks, short schedules and little data, for a CPU"""
    backgrounds: str = "davis"
    """of data sets that are missing: davis, synthetic, or a folder of clips"""
    data_dir: Path = Path("data")
    """folder of the datasets; by default new ones of the paper's size go to data/paper"""
    runs_dir: Path = Path("runs")
    """folder of the runs; what the commands print goes to logs/ in it"""
    jobs: int = 0
    """run the commands on this machine, so many at a time; with --slurm: at most so many at a time"""
    slurm: list[str] | None = None
    """submit them to Slurm; options of sbatch, overruling gpus-per-node=1 cpus-per-task=16 mem=64G time=24:00:00"""
    dry_run: bool = False
    """only print the commands, even with --jobs or --slurm"""
    table: bool = False
    """print a table of the tasks' finished runs in --runs-dir; with --jobs, after running the commands"""
    trackers: int = 1
    """with --slurm: jobs, a GPU each, that share SAM's tracking of a render; --jobs alone starts one per GPU"""
    laptop: bool = False
    """the scripts' --laptop on small datasets, in data/overnight and runs/overnight; it runs as many at once as fit"""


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


def is_chosen(data_dir: Path) -> bool:
    return data_dir != Args.data_dir or "data_dir" in by_field(sys.argv)


def python(script: str, env: str, args: Args, *words: str) -> str:
    """The command that runs a script on a task."""
    folder = ["--data-dir", str(args.data_dir)] if is_chosen(args.data_dir) else []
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
    if args.experiment in protocol.EXPERIMENTS:
        return protocol.planned_runs(args.experiment, args.env, args.methods, args.seeds)
    seeds = range(1, 1 + (SEEDS if args.seeds is None else args.seeds))
    if args.experiment == "defaults":
        runs = map(defaults.command_of, args.methods or defaults.ROWS)
        return list(itertools.product(args.env or defaults.ENVS, runs, seeds))
    if args.experiment == "suites":
        return suites.planned_runs(args.env or suites.ENVS, args.methods or suites.ROWS, args.seeds)
    if args.methods and args.experiment not in ("main-table", "clean", "label-budget"):
        raise UserError(f"--methods is for main-table, clean and label-budget; {args.experiment} has its own")
    if args.experiment == "claims":
        envs = args.env or default_claims.ENVS
        return [(env, run, seed) for env in envs for seed in seeds for run in default_claims.commands(env)]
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


def scripts_of(args: Args) -> list[str]:
    if args.experiment in protocol.EXPERIMENTS:
        return protocol.scripts(args.experiment, args.methods)
    return sorted({run.split()[0] for _, run, _ in planned_runs(args)})


def run_commands(args: Args, further: list[str]) -> dict[str, dict[str, str]]:
    """The commands of all runs, by task and name. further: flags for the method scripts."""
    by_task: dict[str, dict[str, str]] = {}
    scripts = scripts_of(args)
    check_flags(scripts, further)
    passed_on = {}
    for script in scripts:
        passed_on[script], left_out = flags_for(script, scripts, further)
        if script not in SOURCES and (needed := {"--quick", "--laptop", "--runs-dir"}.intersection(left_out)):
            raise UserError(f"{min(needed)} is no flag of {script}")
        if left_out:
            print(f"{script} runs without {', '.join(left_out)}, which it does not have", file=sys.stderr)
    planned = planned_runs(args)
    tasks = {env: for_task(args, env) for env in {env for env, _, _ in planned}}
    for env, run, seed in planned:
        script, *flags = run.split()
        if flags[:1] == ["--mask-source"] and args.experiment not in ON_PRESETS:
            flags[1] = sam_masks(tasks[env].data_dir / env, distilled=flags[1] == "sam-distilled")
        apart = with_data_of(args, render_of(run))
        command = python(
            script, env, tasks[env] if apart == args else apart, "--seed", str(seed), *flags, *passed_on[script]
        )
        name = re.sub(r" --(num-labels|stages)( \w+)+", "", f"{run} --env {env} --seed {seed}")
        name = name.replace(f" {overnight.UNMASKED_IDM}", "")  # the same run as without that flag
        if args.experiment in protocol.EXPERIMENTS:
            command = protocol.with_probes(script, command)
        if variant := value_of(flags, "variant", ""):
            name = f"{script} --{variant} --env {env} --seed {seed}"
        by_task.setdefault(env, {}).setdefault(name.replace(" --", "_").replace(" ", "="), command)
    return by_task


def render_of(command: str) -> str:
    return "clean" if "--no-distractors" in with_switches(command.split(), ["distractors"]) else "distractor"


def with_data_of(args: Args, render: str) -> Args:
    """The arguments with the folder of a render's datasets. Only the claims keep their clean frames apart."""
    is_apart = args.experiment == "claims" and render == "clean"
    return replace(args, data_dir=args.data_dir / default_claims.CLEAN_DATA) if is_apart else args


def wanted_data(args: Args) -> str:
    return next((preset for preset in PRESETS if getattr(args, preset)), "paper")


def for_task(args: Args, env: str) -> Args:
    """The arguments with the folder in which a task has the plan's kind of dataset, as in the scripts."""
    if is_chosen(args.data_dir):
        return args
    return replace(args, data_dir=resolve_data_dir(wanted_data(args), args.data_dir / env, args.runs_dir))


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


def is_distilled(args: Args, settings: Path, runs: dict[str, str]) -> bool:
    """Whether masks are, or will be. With a preset `sam` is, as in the scripts, unless the row MaskLAM@SAM needs it."""
    if settings.exists():
        return bool(read_json(settings).get("distilled"))
    if settings.stem == "sam" and args.experiment in ON_PRESETS:
        return True
    if settings.stem == "sam":
        return (args.quick or args.laptop) and not any("mask-source=sam_" in name for name in runs)
    return settings.stem == "sam-distilled"


def data_steps(
    args: Args, env: str, runs: dict[str, str], further: Sequence[str] = ()
) -> tuple[dict[str, Step], dict[str, str]]:
    """The steps that make what a task's runs lack, and for each run the last of them that it needs, if any."""
    steps, dataset = {}, ""
    clean = for_task(with_data_of(args, "clean"), env)
    args = for_task(args, env)
    for_dataset, for_masks = (flags_for(script, scripts_of(args), further)[0] for script in DATA_SCRIPTS)
    given = by_field(further)
    if not is_there(args, env):
        dataset = f"data_{env}"
        words = ["--quick"] if args.quick else []
        if args.experiment in protocol.EXPERIMENTS:
            words = protocol.dataset_flags(args.experiment, env)
        elif args.experiment in ON_PRESETS:
            words = ["--laptop"]
        elif args.laptop:
            words = overnight.dataset_flags(env, needs_clean="clean" in map(render_of, runs.values()))
        words += ["--backgrounds", args.backgrounds, *for_dataset]
        steps[dataset] = Step({dataset: python("make_dataset.py", env, args, *words)})
    needs = dict.fromkeys(runs, dataset)
    if clean != args:
        step = "" if is_there(clean, env, render="clean") else f"data_{env}_clean"
        needs |= {name: step for name in runs if render_of(runs[name]) == "clean"}
        if step:
            words = ["--laptop", "--backgrounds", args.backgrounds, *for_dataset, "--renders", "clean"]
            steps[step] = Step({step: python("make_dataset.py", env, clean, *words)})
    sources = {name: value_of(shlex.split(command), "mask_source", "gt").split("+") for name, command in runs.items()}
    for masks in ("sam", "sam-tracked", "sam-distilled"):
        settings = args.data_dir / env / f"{masks}.json"
        previous = ""  # two renders that start at once would both take the name of the masks
        for render in ("distractor", "clean"):
            users = [name for name in runs if masks in sources[name] and render_of(runs[name]) == render]
            if not users or is_there(args, env, masks, render):
                continue
            distilled = is_distilled(args, settings, runs)
            flags = render_flags(settings, [runs[name] for name in users])
            may_share = args.laptop and args.experiment not in OUR_EXPERIMENTS
            words = (overnight.mask_flags(env) if may_share else ["--distill"]) if distilled else []
            words += ["--name", masks] if masks != "sam" else []
            words += [] if distilled else with_switches(given.get("compile", []), ["compile"])
            words += given.get("device", []) + for_masks
            step = f"masks_{env}_{masks}_{render if flags else 'both'}"
            command = python("make_masks.py", env, args, *words, *flags)
            steps.setdefault(step, Step({step: command}, dataset, previous, is_tracking=not distilled))
            needs |= dict.fromkeys(users, step)
            previous = step
    return steps, needs


def data_command(args: Args, env: str, runs: dict[str, str], further: Sequence[str] = ()) -> str:
    """Makes the data set of a task, and SAM's masks if runs need them; empty if they are there."""
    steps, _ = data_steps(args, env, runs, further)
    return " && ".join(command for step in steps.values() for command in step.commands.values())


def plan(
    args: Args, by_task: dict[str, dict[str, str]], further: Sequence[str] = ()
) -> tuple[dict[str, Step], list[Step]]:
    """The missing data of all tasks, and the runs in groups that need the same."""
    data: dict[str, Step] = {}
    groups: dict[str, Step] = {}
    for env, runs in by_task.items():
        steps, needs = data_steps(args, env, runs, further)
        data |= steps
        for name, need in needs.items():
            groups.setdefault(need, Step({}, need)).commands[name] = runs[name]
    return data, list(groups.values())


def warn_of_other_data(args: Args, env: str, steps: list[str], further: list[str]) -> None:
    """Says if a task's existing data is another preset's, or leaves flags without a step."""
    wanted, preset = wanted_data(args), preset_of(args.data_dir / env)
    if preset and (own := for_task(args, env).data_dir) != args.data_dir:
        print(f"{args.data_dir / env} is a --{preset} dataset, so {env} takes --data-dir {own}", file=sys.stderr)
    elif preset not in (None, wanted) or (args.experiment in ON_PRESETS and is_custom_dataset(args.data_dir / env)):
        folders = ["--data-dir", str(args.data_dir / wanted), "--runs-dir", str(args.runs_dir / wanted)]
        remedy = f"for the {wanted} dataset: {python_command('reproduce.py', *sys.argv[1:], *folders)}"
        if wanted == "paper" and preset == "laptop" and not is_chosen(args.data_dir):
            raise UserError(f"{args.data_dir / env} is a --laptop dataset, and runs on it take that preset; {remedy}")
        kind = f"a --{preset} dataset" if preset else "which no preset made"
        print(f"warning: the runs will use {args.data_dir / env}, {kind}; {remedy}", file=sys.stderr)
    for script, step in zip(DATA_SCRIPTS, (f"data_{env}_", f"masks_{env}_")):
        words, _ = flags_for(script, scripts_of(args), further)
        if words and not any(f"{name}_".startswith(step) for name in steps):
            print(f"warning: {env} does not need {script}, so {shlex.join(words)} has no effect", file=sys.stderr)


def gigabytes_of(args: Args, env: str) -> float:
    if args.experiment in ON_PRESETS:
        return defaults.GIGABYTES
    return overnight.gigabytes(env) if args.laptop else dataset_gigabytes(env, args.quick)


def missing_datasets(by_task: dict[str, dict[str, str]], data: dict[str, Step]) -> list[str]:
    """The folder in --data-dir of each dataset that the steps make."""
    folders = {f"data_{env}": env for env in by_task}
    folders |= {f"data_{env}_clean": f"{default_claims.CLEAN_DATA}/{env}" for env in by_task}
    return [folder for step, folder in folders.items() if step in data]


def check_disk(args: Args, envs: list[str]) -> None:
    """UserError unless the datasets of these tasks fit together: each of their jobs checks only its own."""
    needed = 0.0
    for env in envs:
        shards = for_task(args, env).data_dir.glob(f"{env}/*/[0-9]*.h5")
        written = sum(path.stat().st_size for path in shards) / 1e9
        needed += max(0, gigabytes_of(args, env) - written)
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
    gigabytes = sum(gigabytes_of(args, env) for env in missing_datasets(by_task, data))
    time = f"about {duration(60 * minutes / cores)} on {cores} core{'s' * (cores > 1)}, less if some have finished"
    print(f"Runs: {runs}. Time: {time}. Datasets to make: {gigabytes:.1f} GB.", file=sys.stderr, flush=True)


def print_table(args: Args) -> None:
    if args.experiment in protocol.EXPERIMENTS:
        print(f"\n{protocol_results.summary(args.experiment, args.runs_dir, args.env)}")
        return
    if args.experiment == "defaults":
        print(f"\n{defaults.summary(args.runs_dir, args.env or defaults.ENVS)}")
        return
    if args.experiment == "suites":
        print(f"\n{suites.summary(args.runs_dir, args.env or suites.ENVS, args.methods or suites.ROWS)}")
        return
    if args.experiment == "claims":
        print(f"\n{default_claims.summary(args.runs_dir, args.env or default_claims.ENVS)}")
        return
    runs = read_runs(args.runs_dir)
    runs = runs[(runs.quick == args.quick) & runs.env.isin(args.env or runs.env)]
    if runs.empty:
        scale = "with" if args.quick else "without"
        raise UserError(f"{args.runs_dir} has no finished runs of these tasks {scale} --quick; add --jobs to run them")
    ours = recorded.beside(runs) if args.laptop and args.methods else runs[:0]
    ours = ours[ours.former_preset.isin(runs.former_preset)]  # the preset of 0.29.1 has a wider z and an untuned LAPO
    print(f"\n{summary(runs, ours)}")
    if args.laptop and args.methods and ours.empty:
        print("\nWe have no record of this setup. The experiments defaults and benchmark print ours beside your rows.")
    for line in recorded.other_frames(args.data_dir, sorted(set(ours.env))):
        print(f"\n{line}")


def laptop_defaults(args: Args) -> Args:
    """The arguments with the folders of --laptop, and with a job for each core unless they only ask for a table."""
    if args.quick:
        raise UserError("--laptop and --quick are two presets; take one")
    is_ours = args.experiment in OUR_EXPERIMENTS
    data_dir = Args.data_dir / args.experiment if is_ours else overnight.DATA_DIR
    runs_dir = Args.runs_dir / args.experiment if is_ours else overnight.RUNS_DIR
    if args.experiment in ON_PRESETS:
        if args.backgrounds != "synthetic" and (
            args.backgrounds != Args.backgrounds or "backgrounds" in by_field(sys.argv)
        ):
            cause = f"{args.experiment} has the scripts' own synthetic backgrounds"
            raise UserError(f"--backgrounds {args.backgrounds}: {cause}")
        args, data_dir, runs_dir = replace(args, backgrounds="synthetic"), Args.data_dir, Args.runs_dir
    return replace(
        args,
        experiment="main-table" if args.methods and args.experiment == "all" else args.experiment,
        data_dir=data_dir if args.data_dir == Args.data_dir else args.data_dir,
        runs_dir=runs_dir if args.runs_dir == Args.runs_dir else args.runs_dir,
        jobs=args.jobs or (cpu_count() if args.slurm is None and not args.table else 0),
        table=args.table or bool((args.methods or is_ours) and args.slurm is None and find_spec("tabulate")),
    )


def parse(words: list[str]) -> tuple[Args, list[str]]:
    """The arguments of a command line, and the further words, which go to the scripts."""
    args, further = parse_known_flags(Args, words, __doc__)
    check_single_values(words, SINGLE_VALUED, args.experiment)
    return args, further


def main(args: Args, further: list[str]) -> None:
    validate_args(args)
    if args.experiment in OUR_EXPERIMENTS and not args.laptop:
        raise UserError(f"{args.experiment} is defined for the laptop recipe; add --laptop")
    chooses_jobs = not args.jobs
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
    data, groups = plan(args, by_task, further)
    for env in by_task:
        warn_of_other_data(args, env, list(data), further)
    device = value_of(further, "device", "auto")
    if chooses_jobs and args.jobs:
        limits = job_limits([command for group in groups for command in group.commands.values()], device)
        cause = min(limits, key=limits.get, default=None)
        if cause and limits[cause] < args.jobs:
            args = replace(args, jobs=limits[cause])
            print(f"Choosing --jobs {args.jobs}, limited by {cause}", file=sys.stderr)
    if args.laptop:
        print_cost(args, by_task)
    if args.dry_run or (not args.jobs and args.slurm is None):
        commands = [data_command(args, env, runs, further) for env, runs in by_task.items()]
        commands += [command for runs in by_task.values() for command in runs.values()]
        print(*filter(None, commands), sep="\n")
        return
    if args.slurm is None:
        check_gpus(device, args.jobs)
    if not by_field(further).keys() & {"train_transitions", "test_transitions", "image_size", "renders"}:
        check_disk(args, missing_datasets(by_task, data))  # it knows only the usual sizes
    logs = args.runs_dir / "logs"
    logs.mkdir(parents=True, exist_ok=True)
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # so that python is this one
    if args.slurm is not None:
        submit_plan(data, groups, args, logs, device)
        return
    run_plan(data, groups, args.jobs, logs)
    if args.table:
        print_table(args)
    if args.laptop and args.experiment not in OUR_EXPERIMENTS:
        folder = [] if args.runs_dir == overnight.RUNS_DIR else ["--runs-dir", str(args.runs_dir)]
        print(f"For the claims, tables and figures: {python_command('make_figures.py', '--laptop', *folder)}")


if __name__ == "__main__":
    main(*parse(sys.argv[1:]))
