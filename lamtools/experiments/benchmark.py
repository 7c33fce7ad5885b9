"""The rows of our benchmark of latent actions, and of the grid that tunes its methods."""

from __future__ import annotations

import functools
import itertools
from pathlib import Path

from common.cli import UserError
from lamtools.experiments.flags import declared
from lamtools.experiments.paper import DCS, suite_of
from lamtools.experiments.records import RESULTS, read_record

Point = tuple[float, float]  # a learning rate and a weight decay
GRID: list[Point] = list(itertools.product((0.003, 0.01), (0.1, 1.0)))
BEYOND = {0.003: 0.001, 0.01: 0.03, 0.1: 0.03, 1.0: 3.0}  # each of these values, one step further out
CONTROLS = ["silhouettes", "mask-motion", "DINOv2"]
TUNED = ["LAPO", "LAOM-Labels", "LAOF", "LAPO-Slots", "MaskLAM"]
PART_MOTION = "--part-motion --fdm-scale 2 --batch-size 32 --lam-updates 800"
ROWS = {  # where they differ from the presets
    "LAOM-Labels": "LAOM-Labels --max-offset 1",
    "LAOF": "LAOF --raft-size 128 --raft-iterations 2",
    "LAPO-Slots": "LAPO-Slots --slots-starts 1 --slots-updates 1500 --latent-gelu",
    "LAPO-part-motion": f"LAPO {PART_MOTION}",
    "MaskLAM-part-motion": f"MaskLAM {PART_MOTION}",
}
PROBE_SIZES = {"benchmark": 300, "grid": 150}


def tuned_as(row: str) -> str:
    """The row whose grid counts. A copy of masklam.py or lapo.py has theirs."""
    method = row.partition("@")[0]
    fields = set() if method in (*TUNED, *ROWS) else declared(f"{method}.py")
    return method if "part_motion" not in fields else "MaskLAM" if "loss_mask" in fields else "LAPO"


@functools.cache
def grid_errors(row: str, suite: str) -> dict[Point, float]:
    """The product of both probes' errors at each recorded point of a row on a suite."""
    errors = {}
    for run in read_record(RESULTS / "grid.jsonl"):
        if run["variant"].startswith(f"grid-{row}_") and suite_of(run["env"]) == suite:
            point = run["args"]["lam_lr"], run["args"]["lam_weight_decay"]
            errors[point] = run["trained"]["nmse"] * run["probes"][0]["counterfactual_k4"]
    return errors


def points(errors: dict[Point, float]) -> list[Point]:
    """The points of GRID. All lie on its edge, so once their errors are known, the one beyond the best follows."""
    if not errors.keys() >= set(GRID):
        return GRID
    lr, decay = min(GRID, key=errors.__getitem__)
    return [*GRID, (BEYOND[lr], BEYOND[decay])]


def runs_of(experiment: str, row: str, env: str) -> list[str]:
    """A row of the benchmark with its flags and its best point, or the same row at each point of the grid."""
    run = f"{ROWS.get(row, row)} --probe-size {PROBE_SIZES[experiment]}"
    if row in CONTROLS:
        if experiment == "grid":
            raise UserError(f"--methods {row}: a control trains nothing, so it has no grid")
        return [run]
    if row == "LAOM-Labels":  # in the grid and on Meta-World, it has only the decoder's labels
        run += f" --lam-labels {2000 if env not in DCS else 4000 if experiment == 'grid' else 20_000}"
    elif row == "LAPO-Slots" and env in DCS:
        run += " --lam-labels 5000"
    elif tuned_as(row) in ("LAPO", "MaskLAM") and env in ("walker-run", "hopper-hop"):
        run += " --max-offset 4"  # the probe on branches reads k = 4, and the presets of these tasks have less
    run += f" --stages lam --latent-dim 128 --variant {experiment}-{Path(row).name}"
    errors = grid_errors(tuned_as(row), suite_of(env))
    if experiment == "grid":
        return [f"{run}_lr={lr}_decay={decay} --lam-lr {lr} --lam-weight-decay {decay}" for lr, decay in points(errors)]
    if not errors:
        return [run]
    lr, decay = min(errors, key=errors.__getitem__)
    return [f"{run} --lam-lr {lr} --lam-weight-decay {decay}"]
