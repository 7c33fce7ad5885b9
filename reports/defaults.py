"""The runs of reproduce.py defaults, which are each script's --laptop with no other setting, and their table."""

from __future__ import annotations

from pathlib import Path

import pandas as pd

from common.cli import UserError
from common.intervals import mean_interval
from common.tasks import TASKS, is_meta_world
from reports import recorded
from reports.page import escape_markdown, escape_table
from reports.runs import DISTILLED, in_order, read_runs, unfold, with_labels

ENVS = ["cheetah-run", "hopper-hop", "push", "pick-place"]
ROWS = {
    "LAPO": "lapo.py",
    "LAOM-Labels": "laom_labels.py",
    "LAOF": "laof.py",
    "LAPO-Slots": "lapo_slots.py",
    "MaskLAM": "masklam.py",
    "BC": "baselines.bc",
    "IDM": "baselines.idm",
}
GIGABYTES = 1.6  # of the largest dataset, with its masks
MASKS = ["--mask-source", "sam"]
PRESET_NOTES = {"laptop", "synthetic backgrounds"}
LEGEND = """NMSE is that of the linear probe at k = 1, or of the supervised IDM's actions. The score is relative to the
paper's expert. Each ± is half the width of a 95% interval over training seeds."""


def script_of(row: str) -> str:
    script = ROWS.get(row, f"{row}.py")
    if script not in ROWS.values() and not Path(script).exists():
        raise UserError(f"--methods: there is no {script}; the built-in rows are {', '.join(ROWS)}")
    return script


def score(policy: pd.Series) -> float:
    return policy["success_rate" if is_meta_world(policy.env) else "return"] / TASKS[policy.env].expert_score


def read(runs_dir: Path, envs: list[str]) -> pd.DataFrame:
    """The policies on the preset's data and masks. Any further setting stands in the name of the `method`."""
    runs = read_runs(runs_dir)
    has_data = runs.notes.map(PRESET_NOTES.issubset) & runs.distilled & (runs.render == "distractors")
    runs = unfold(runs[has_data & runs.env.isin(envs) & ~runs.former_preset], "policies")
    if runs.empty:
        raise UserError(f"{runs_dir} has no finished runs of the defaults on these tasks; add --jobs to run them")
    runs = runs.assign(
        notes=[[note for note in recorded.setup(notes) if note not in PRESET_NOTES] for notes in runs.notes],
        settings=[settings - {DISTILLED} for settings in runs.settings],
        nmse=runs.nmse.where(runs.has_lam, runs.action_nmse.astype(float)),
        score=runs.apply(score, axis="columns"),
    )
    return with_labels(runs)


def cell(values: pd.Series, decimals: int) -> str:
    """The mean over seeds with its interval. It says how many seeds have the value if not all do."""
    known = values.dropna()
    if known.empty:
        return ""
    text = f"{known.mean():.{decimals}f}"
    if interval := mean_interval(known.tolist()):
        text += f" ± {interval[1] - known.mean():.{decimals}f}"
    return text if len(known) == len(values) else f"{text} ({len(known)} of {len(values)})"


def table(runs: pd.DataFrame) -> str:
    rows = [
        [env, method, f"{labels:,.0f}", str(len(seeds)), cell(seeds.nmse, 3), cell(seeds.score, 2)]
        for env in sorted(set(runs.env), key=lambda env: (is_meta_world(env), env))
        for method in in_order(runs.method)
        for labels, seeds in runs[(runs.env == env) & (runs.method == method)].groupby("labels")
    ]
    cells = pd.DataFrame(rows, columns=["task", "method", "labels", "seeds", "NMSE", "score"])
    cells["method"] = cells.method.str.replace("@GT", "")  # `read` drops the masks, which are distilled in all rows
    cells.loc[cells.task.duplicated(), "task"] = ""
    return escape_table(cells, escape_markdown).to_markdown(index=False, disable_numparse=True)
