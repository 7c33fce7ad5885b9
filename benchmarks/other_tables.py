"""The tables of the records in benchmarks/results, for the page that main_table.py writes."""

from __future__ import annotations

from pathlib import Path

import pandas as pd

from benchmarks import networks, speed
from common.cli import read_json
from lamtools.experiments.records import read_record

RECORDS = Path(__file__).with_name("results")
MASKS = {"student": "distilled, test split", "student_on_sample": "distilled, sample", "sam_on_sample": "SAM, sample"}
NOTES = {
    "Minutes of the plain command": "Each row is one run from nothing, on two cores of an AMD EPYC without bfloat16. "
    "Repeated timings differ by up to a fifth, and memory includes the mapped dataset. The cheetah had "
    "`--eval-episodes 20`; the default of 100 adds about nine core-minutes.",
    "Speed": "`benchmarks.speed` times a small and a large input on one core of an AMD EPYC, with SAM at 256 pixels. "
    "The rate leaves out a command's start of about 3 seconds.",
    "IoU of masks": "This is the mean IoU with the simulator's masks on held-out backgrounds, and its first "
    "percentile. The sample is the first eight frames of four test episodes, which SAM tracks at 512 pixels. Frames "
    "have 64 pixels and `--quality fast`, but push has 128 pixels, and the walker `--quality full`.",
}


def narrow_networks() -> pd.DataFrame:
    return pd.DataFrame(
        {
            "method": networks.name_of(run),
            "untrained NMSE": f"{run['untrained']['nmse']:.2f}",
            "NMSE": f"{run['trained']['nmse']:.2f}",
            "samples": f"{run['curve'][-1]['samples']:,}",
            "transitions": f"{run['data']['train_transitions']:,}",
        }
        for run in read_record(RECORDS / "networks.jsonl")
        if not run.get("is_control")
    )


def minutes() -> pd.DataFrame:
    return pd.DataFrame(
        {"command": run["command"]}
        | {step.replace("_", " "): f"{seconds / 60:.1f}" for step, seconds in run["wall_seconds"].items()}
        | {"core-minutes": f"{run['core_minutes']:.1f}", "GiB": f"{run['peak_gib']:.1f}"}
        for run in read_json(RECORDS / "default_cpu.json")["runs"]
    )


def rates() -> pd.DataFrame:
    rows = read_json(RECORDS / "speed_cpu.json")["rows"]
    cells = pd.DataFrame({"work": name} | speed.cells(sizes, speed.ROWS[name].unit) for name, sizes in rows.items())
    return cells[["work", "rate", "peak GB"]].dropna()


def mask_quality() -> pd.DataFrame:
    return pd.DataFrame(
        {"task": env}
        | {title: "{mean_iou:.3f} ({first_percentile_iou:.2f})".format(**ious[key]) for key, title in MASKS.items()}
        for env, ious in read_json(RECORDS / "masks_cpu.json")["quality"].items()
    )


def by_title() -> dict[str, pd.DataFrame]:
    return {
        "The paper's networks": narrow_networks(),
        "Minutes of the plain command": minutes(),
        "Speed": rates(),
        "IoU of masks": mask_quality(),
    }
