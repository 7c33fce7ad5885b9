"""The paper's experiments and ours as commands: prints them, runs them on this machine, or submits them to Slurm.

    python reproduce.py main-table clean                             # prints the paper's Table 1, and what it costs
    python reproduce.py main-table --env cheetah-run --jobs 4        # runs four at a time, one per GPU
    python reproduce.py all --slurm partition=gpu time=48:00:00      # submits them as job arrays
    python reproduce.py defaults --laptop --methods mine MaskLAM     # runs your script beside ours, on a CPU
    python make_figures.py                                           # tables and figures of what is there

Missing datasets and masks are made first. Finished runs end at once and stopped ones resume, so repeat the command to
do what is left. Flags that are not listed below go to the scripts that have them.
"""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass, field, fields
from importlib.util import find_spec
from pathlib import Path
from typing import Literal

import tyro

from common.arguments import parse_flags, validate_args
from common.cli import UserError
from common.installation import python_command, require_extra
from common.system import cpu_count
from lamtools.experiments import claims
from lamtools.experiments.costs import check_disk, total_cost
from lamtools.experiments.experiments import (
    PAPER_EXPERIMENTS,
    Experiment,
    laptop_experiments,
    paper_experiments,
    starter_experiments,
)
from lamtools.experiments.flags import by_field, flag_value, words_of
from lamtools.experiments.jobs import check_gpus, job_limits, run_plan
from lamtools.experiments.plan import Plan, runs_of
from lamtools.experiments.reports import report
from lamtools.experiments.slurm import submit_plan

Name = (
    Literal["main-table", "clean", "label-budget", "latent-dim", "occlusion", "mask-dilation", "ablations", "all"]
    | Literal["defaults", "suites", "paper-nmse", "claims", "benchmark", "grid", "narrow"]
)


@dataclass
class Args:
    experiments: tyro.conf.Positional[list[Name]]
    """the paper's, which `all` stands for (with --laptop, but for label-budget); or with --laptop ours: defaults (our
    main table), suites (all fourteen tasks), paper-nmse (the NMSE on the paper's episodes), claims (the paper's,
    tested), benchmark (both probes) and grid (its tuning); or narrow (the scripts' own networks at width 1)"""
    env: list[str] = field(default_factory=list)
    """tasks; none: those of the experiment"""
    methods: list[str] = field(default_factory=list)
    """rows such as LAPO MaskLAM@SAM BC IDM, or your own script, as in mine or mine@SAM; none: the experiment's"""
    seeds: int | None = None
    """seeds 1 to this one; None: 3, or fewer in some experiments with --laptop"""
    quick: bool = False
    """small networks, short schedules and little data, for a CPU"""
    laptop: bool = False
    """the scripts' --laptop on small datasets; it runs as many commands at once as fit"""
    backgrounds: str | None = None
    """of missing datasets: davis, synthetic, or a folder of clips; None: those of the experiment"""
    data_dir: Path | None = None
    """folder of the datasets; None: the experiment's own, inside data"""
    runs_dir: Path | None = None
    """folder of the runs, with the commands' output in logs; None: runs, or the experiment's own folder inside it"""
    jobs: int = 0
    """run the commands on this machine, so many at a time; with --slurm: at most so many at a time"""
    slurm: list[str] | None = None
    """submit them to Slurm; options of sbatch, overruling gpus-per-node=1 cpus-per-task=16 mem=64G time=24:00:00"""
    trackers: int = 1
    """with --slurm: jobs, a GPU each, that share SAM's tracking of a render; --jobs alone starts one per GPU"""
    dry_run: bool = False
    """only print the commands and their cost, even with --jobs or --slurm"""
    table: bool = False
    """print a table of the tasks' finished runs; with --jobs, after running the commands"""

    @property
    def preset(self) -> str:
        return "quick" if self.quick else "laptop" if self.laptop else "paper"


def parse(words: list[str]) -> tuple[Args, list[str]]:
    """The arguments of a command line, and the further words, which go to the scripts."""
    flags = by_field(words)
    own = {name: flags.pop(name) for name in ("", "help", *(each.name for each in fields(Args))) if name in flags}
    return parse_flags(Args, words_of(own), __doc__), words_of(flags)


def chosen_experiments(args: Args) -> dict[str, Experiment]:
    """The experiments of the arguments. UserError if they cannot run with them, or together."""
    if args.quick and args.laptop:
        raise UserError("--laptop and --quick are two presets; take one")
    table = laptop_experiments() if args.laptop else paper_experiments(args.quick)
    # With --laptop, label-budget has larger datasets of its own, and is not part of `all`.
    all_names = [name for name in PAPER_EXPERIMENTS if table[name].setup == table["main-table"].setup]
    names = {*args.experiments, *(all_names if "all" in args.experiments else ())} - {"all"}
    if not names:
        raise UserError(f"name an experiment first: {', '.join(laptop_experiments())} or all")
    if (own := names & starter_experiments().keys()) and args.preset != "paper":
        raise UserError(f"{min(own)} trains the scripts' own networks; leave out --{args.preset}")
    table |= starter_experiments()
    if ours := names - table.keys():
        raise UserError(f"{min(ours)} is defined for the laptop recipe; add --laptop")
    chosen = {name: experiment for name, experiment in table.items() if name in names}
    if len({experiment.setup for experiment in chosen.values()}) > 1:
        raise UserError(f"{' and '.join(args.experiments)} have different datasets or probes; run one after the other")
    if not all(map(str.strip, args.methods)):
        raise UserError("--methods: a row is empty")
    if args.methods and {"all", "claims"} & set(args.experiments):
        raise UserError("--methods: all and claims have their own rows; name another experiment")
    if "claims" in names and (unknown := set(args.env) - set(claims.TASKS)):
        raise UserError(f"--env {min(unknown)}: the claims are tested on {' and '.join(claims.TASKS)}")
    return chosen


def make_plan(args: Args, further: list[str]) -> Plan:
    experiments = list(chosen_experiments(args).values())
    setup, flags = experiments[0].setup, by_field(further)
    if "seed" in flags:
        raise UserError("--seed would give all runs the same seed; --seeds N runs the seeds 1 to N")
    if setup.is_plain and args.backgrounds not in (None, setup.backgrounds):
        raise UserError(f"--backgrounds {args.backgrounds}: this experiment has its preset's, {setup.backgrounds}")
    flags["backgrounds"] = ["--backgrounds", args.backgrounds or setup.backgrounds]
    source = flag_value(flags, "mask_source")
    runs = [run for each in experiments for run in runs_of(each, args.env, args.methods, args.seeds, source)]
    return Plan(runs, setup, args.preset, args.data_dir, args.runs_dir or Path("runs", setup.folder), flags)


def print_tables(args: Args) -> None:
    experiments = chosen_experiments(args)
    setup = next(iter(experiments.values())).setup
    envs = args.env or list(
        dict.fromkeys(env for each in experiments.values() for env in (*each.tasks, *each.further_tasks))
    )
    own_tables = ("claims", "suites", "label-budget")
    for name in dict.fromkeys(name if name in own_tables else "" for name in experiments):
        tasks = [env for env in envs if name != "claims" or env in claims.TASKS]
        print(f"\n{report(name, setup, args.preset, args.runs_dir or Path('runs', setup.folder), tasks)}")


def fitting_jobs(plan: Plan, device: str) -> int:
    """A job for each core, as far as the memory allows."""
    limits = job_limits([command for group in plan.groups for command in group.commands.values()], device)
    cause = min(limits, key=limits.__getitem__, default=None)
    if cause and limits[cause] < cpu_count():
        print(f"Choosing --jobs {limits[cause]}, limited by {cause}", file=sys.stderr)
    return min([cpu_count(), *limits.values()])


def main(args: Args, further: list[str]) -> None:
    validate_args(args)
    if args.table and not args.dry_run:
        require_extra("figures", "tabulate")
        if args.slurm is not None:
            raise UserError("--table does not wait for --slurm; use it without --slurm once the jobs have ended")
        if not args.jobs:
            return print_tables(args)
    plan = make_plan(args, further)
    device = flag_value(plan.further, "device", "auto")
    jobs = args.jobs or (fitting_jobs(plan, device) if args.laptop and args.slurm is None else 0)
    is_dry = args.dry_run or (not jobs and args.slurm is None)
    if is_dry:
        print(*plan.commands(), sep="\n", flush=True)
    print(total_cost(plan, jobs or cpu_count()), file=sys.stderr, flush=True)  # so that the commands can be piped
    if is_dry:
        return
    if args.slurm is None:
        check_gpus(device, jobs)
    check_disk(plan)
    logs = plan.runs_dir / "logs"
    logs.mkdir(parents=True, exist_ok=True)
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # so that python is this one
    if args.slurm is not None:
        return submit_plan(plan.data, plan.groups, args, logs, device)
    run_plan(plan.data, plan.groups, jobs, logs)
    if args.table or ((args.methods or plan.setup.record or plan.setup.is_plain) and find_spec("tabulate")):
        print_tables(args)
    folder = [] if plan.runs_dir == Path("runs") else ["--runs-dir", str(plan.runs_dir)]
    print(f"\nFor LaTeX tables and figures: {python_command('make_figures.py', *folder)}")


if __name__ == "__main__":
    main(*parse(sys.argv[1:]))
