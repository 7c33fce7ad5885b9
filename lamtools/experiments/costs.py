"""Estimates of what a plan costs in time and disk."""

from __future__ import annotations

import shutil
from pathlib import Path

from common.advice import dataset_gigabytes, duration
from common.cli import UserError
from lamtools.experiments import narrow
from lamtools.experiments.experiments import LABELS
from lamtools.experiments.flags import CONTROLS, by_field, flag_value
from lamtools.experiments.paper import NUMBERS, suite_of
from lamtools.experiments.plan import Plan, Run
from lamtools.experiments.rows import SCRIPTS

# SAM's work on one render, in frames with one box. Meta-World's four boxes take three times as long as one.
TRACKED_FRAMES = {"paper": {"dcs": 10e6, "dmw": 3 * 1.1e6}, "laptop": {"dcs": 60e3, "dmw": 3 * 22.4e3}}
TRACKED_FRAMES["starter"] = {"dcs": 500e3, "dmw": 3 * 165e3}
TRACKED_FRAMES["quick"] = {"dcs": 18e3, "dmw": 3 * 7.5e3}
TRACKING_SECONDS = 19  # for a frame on one core
# The minutes of --laptop on one core of a 2 GHz Xeon. --quick is counted as stage 1 of --laptop.
DATA_MINUTES = {"dcs": 8, "dmw": 7}
DISTILL_MINUTES = 7
STAGE_1_MINUTES = {"laof.py": 22, "lapo_slots.py": 24, "baselines.bc": 0, "baselines.idm": 0, CONTROLS: 5}
USUAL_STAGE_1_MINUTES = 8
POLICY_MINUTES = {"dcs": 14, "dmw": 8}  # for each label budget
IDM_MINUTES = 3  # the supervised IDM learns anew from each budget
LAPTOP_GIGABYTES = {"dcs": 0.8, "dmw": 1.3}  # for each render
PRESET_GIGABYTES = 1.6  # of the largest dataset that a script makes for --laptop, with its masks
LABELS_GIGABYTES = 3.7  # of a Control Suite dataset of label-budget
STARTER_GIGABYTES = {"dcs": 6.7, "dmw": 9.1}  # with the masks
LABELS_FACTOR = 2  # on the minutes of that experiment's datasets and runs


def gigabytes(plan: Plan, folder: Path) -> float:
    """The disk that a dataset of the plan still needs."""
    if plan.preset == "starter":
        size = STARTER_GIGABYTES[suite_of(folder.name)]
    elif plan.setup is LABELS and suite_of(folder.name) == "dcs":
        size = LABELS_GIGABYTES
    elif plan.setup.is_plain or plan.setup is LABELS:
        size = PRESET_GIGABYTES
    elif plan.preset == "laptop":
        has_clean = any(run.env == folder.name and run.render == "clean" for run in plan.runs.values())
        has_both = has_clean or "both" in plan.setup.dataset_flags(folder.name)
        size = LAPTOP_GIGABYTES[suite_of(folder.name)] * (1 + has_both)
    else:
        size = dataset_gigabytes(folder.name, plan.preset == "quick")
    return max(0, size - sum(path.stat().st_size for path in folder.glob("*/[0-9]*.h5")) / 1e9)


def check_disk(plan: Plan) -> None:
    """UserError unless the missing datasets fit together: each of their jobs checks only its own."""
    if not plan.new_datasets or plan.dataset_flags.keys() & {
        "train_transitions",
        "test_transitions",
        "image_size",
        "renders",
    }:
        return  # only the usual sizes are known
    needed, folder = sum(gigabytes(plan, each) for each in plan.new_datasets), plan.new_datasets[0].parent
    free = shutil.disk_usage(next(path for path in (folder, *folder.resolve().parents) if path.exists())).free / 1e9
    if needed > free:
        raise UserError(
            f"{folder}: the missing datasets need {needed:,.1f} GB, {free:,.1f} GB are free; "
            "make room, take another --data-dir, or choose fewer tasks with --env"
        )


def a100_hours(run: Run) -> float:
    """The paper's time for all stages of a run. Other scripts than its five are counted as MaskLAM."""
    hours = {SCRIPTS[method]: by_suite for method, by_suite in NUMBERS["wall_clock_hours_a100"].items()}
    return hours.get(run.script, hours["masklam.py"])[suite_of(run.env)]


def core_minutes(run: Run, preset: str) -> float:
    if preset == "quick":
        return USUAL_STAGE_1_MINUTES
    has_policy = flag_value(run.flags, "stages") != "lam" and run.script != CONTROLS
    budgets = has_policy * max(1, len(run.flags.get("num_labels", [])) - 1)
    if preset == "starter":
        if run.script.startswith("baselines."):
            return budgets * narrow.CORE_MINUTES["policy"]
        return narrow.CORE_MINUTES["lam"] + has_policy * narrow.CORE_MINUTES["policy"]
    policy = POLICY_MINUTES[suite_of(run.env)] + IDM_MINUTES * (run.script == "baselines.idm")
    return STAGE_1_MINUTES.get(run.script, USUAL_STAGE_1_MINUTES) + budgets * policy


def total_cost(plan: Plan, cores: int) -> str:
    """A line with the number of runs, their estimated time from the start, and the disk for the missing datasets."""
    runs = list(plan.runs.values())
    masks = [step for name, step in plan.data.items() if name.startswith("masks_")]
    tracked = [by_field(command.split()) for step in masks if step.is_tracking for command in step.commands.values()]
    frames = sum(TRACKED_FRAMES[plan.preset][suite_of(flag_value(flags, "env"))] for flags in tracked)
    if plan.preset == "paper":
        is_bound = any(flag_value(run.flags, "stages") == "lam" for run in runs)
        time = (
            f"{'at most' if is_bound else 'about'} {sum(map(a100_hours, runs)):,.0f} A100-hours by the paper's timings"
        )
        time += f", and {frames / NUMBERS['sam_fps_a100'] / 3600:,.0f} for SAM's masks" if frames else ""
    else:
        minutes = sum(core_minutes(run, plan.preset) for run in runs) + frames * TRACKING_SECONDS / 60
        minutes += sum(DATA_MINUTES[suite_of(folder.name)] for folder in plan.new_datasets)
        minutes += DISTILL_MINUTES * (len(masks) - len(tracked))
        minutes *= LABELS_FACTOR if plan.setup is LABELS else 1
        cores = min(cores, len(runs))
        time = f"about {duration(60 * minutes / cores)} on {cores} core{'s' * (cores > 1)}"
    disk = sum(gigabytes(plan, folder) for folder in plan.new_datasets)
    return f"Runs: {len(runs):,}. Estimated time: {time}; less if some have finished. Datasets to make: {disk:,.1f} GB."
