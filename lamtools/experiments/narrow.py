"""The experiment `narrow`: the scripts' own networks at width 1 on the starter, and the paper's central ablation."""

from __future__ import annotations

import re

ABLATIONS = ["MaskLAM --no-loss-mask", "MaskLAM --no-mask-channel"]  # these end after stage 1
ROWS = ["MaskLAM", "LAPO", "BC", *ABLATIONS]
COMMON = "--no-laptop --cpu-bfloat16 --batch-size 128"  # only a processor with native bfloat16 takes it
STAGE_1 = "--idm-scale 1 --fdm-scale 1 --lam-updates 4000 --lam-lr 0.001"
POLICY = "--policy-scale 1 --policy-updates 12000 --policy-lr 0.001 --num-labels 4000 128000"
# The minutes of a stage on one core of a 2 GHz EPYC, in float32. Behavior cloning trains a policy for each budget.
CORE_MINUTES = {"lam": 350, "policy": 210}


def has_stage_1(row: str) -> bool:
    return re.split("[@ ]", row)[0] not in ("BC", "IDM")


def run_of(row: str, stages: str = "") -> str:
    """A row's run, in a folder whose name the plan knows, so that evaluate.py can follow it."""
    name, _, flags = row.partition(" ")
    variant = "_".join(["narrow", *re.findall(r"\w[\w.-]*", flags)])
    return f"{name} --variant {variant} {COMMON} {STAGE_1 * has_stage_1(row)} {POLICY} {flags} {stages}"


def runs_of(row: str, env: str) -> list[str]:
    return [run_of(row, "--stages lam" * (row in ABLATIONS))]


def repeats_of(row: str, env: str) -> list[str]:
    """The second seed repeats stage 1 alone."""
    return [run_of(row, "--stages lam")] if has_stage_1(row) else []
