"""The runs of reproduce.py defaults, which are each script's --laptop with no other setting, and their table."""

from __future__ import annotations

import importlib
import json
from pathlib import Path
from typing import Any

import pandas as pd

from common.cli import UserError
from common.intervals import mean_interval
from common.run import fixed_settings
from common.tasks import TASKS, is_meta_world
from lamtools.experiments import recorded
from lamtools.experiments.overnight import suite_of
from lamtools.experiments.page import escape_markdown, escape_table
from lamtools.experiments.paper import ABLATIONS
from lamtools.experiments.runs import DISTILLED, defaults_of, in_order, read_runs, unfold, with_labels

RECORD = Path(__file__).with_name("default_runs.json")
ENVS = ["cheetah-run", "hopper-hop", "push", "pick-place"]
UNMASKED = "w/o all masking"  # the paper's ablation, which has MaskLAM's networks and settings
ROWS = {
    "LAPO": "lapo.py",
    "LAOM-Labels": "laom_labels.py",
    "LAOF": "laof.py",
    "LAPO-Slots": "lapo_slots.py",
    "MaskLAM": "masklam.py",
    UNMASKED: "masklam.py",
    "BC": "baselines.bc",
    "IDM": "baselines.idm",
}
NAMES = {
    "LAOM-Labels": "LAOM-Labels (20,000 labels in stage 1)",
    UNMASKED: "MaskLAM without masks",
    "BC": "behavior cloning",
    "IDM": "supervised IDM",
}
PAPER_NAMES = {"MaskLAM": "MaskLAM@SAM"}
LABELS = {"dcs": 4000, "dmw": 2000}  # those of --laptop
GIGABYTES = 1.6  # of the largest dataset, with its masks
MASKS = ["--mask-source", "sam"]
PRESET_NOTES = {"laptop", "synthetic backgrounds"}
EARLIER = "earlier preset"
DIGITS = {"nmse": 3, "action_nmse": 3, "score": 2}
TITLES = {"nmse": "NMSE", "action_nmse": "actions' NMSE", "score": "score"}
LEGEND = """NMSE is the linear probe's at k = 1, or 10 in LAPO-Slots. The actions' NMSE is that of the decoder or
supervised IDM whose actions the policy clones. The score is relative to the paper's expert. Each ± spans a 95%
interval over seeds."""


def script_of(row: str) -> str:
    script = ROWS.get(row, f"{row}.py")
    if script not in ROWS.values() and not Path(script).exists():
        raise UserError(f"--methods: there is no {script}; the built-in rows are {', '.join(ROWS)}")
    return script


def command_of(row: str) -> str:
    return " ".join([ABLATIONS[row] if row == UNMASKED else script_of(row), *MASKS])


def score(policy: pd.Series) -> float:
    return policy["success_rate" if is_meta_world(policy.env) else "return"] / TASKS[policy.env].expert_score


def with_earlier_presets(runs: pd.DataFrame) -> pd.DataFrame:
    """Notes which rows of `read_runs` began when a built-in script had other defaults. They resume with those.

    Rows with today's defaults lose the notes that told them from such runs, so their labels do not depend on these.
    """
    modules = {script.removesuffix(".py").rpartition(".")[2]: script.removesuffix(".py") for script in ROWS.values()}

    def notes_of(run: Any) -> list[str]:
        if run.script not in modules or not run.laptop:
            return run.notes
        today = fixed_settings(importlib.import_module(modules[run.script]).defaults(run.env, False, True))
        stored = defaults_of(json.loads(json.dumps(today, default=str)), [])
        # A file of pretrained weights is given on the command line, though the run's name leaves it out.
        own = {flag: value for flag, value in run.defaults.items() if not flag.endswith("-checkpoint")}
        if any(stored.get(flag, value) != value for flag, value in own.items()):
            return [*run.notes, EARLIER]
        return [note for note in run.notes if note not in {f"{flag}={value}" for flag, value in own.items()}]

    return runs.assign(notes=[notes_of(run) for run in runs.itertuples()])


def policies(runs: pd.DataFrame, envs: list[str]) -> pd.DataFrame:
    """The policies on the preset's data and masks, of `read_runs` or a record. The `method` names further settings."""
    has_data = runs.notes.map(PRESET_NOTES.issubset) & runs.settings.map({DISTILLED}.issubset)
    is_wanted = has_data & (runs.render == "distractors") & runs.env.isin(envs) & ~runs.former_preset
    runs = unfold(runs[is_wanted], "policies")
    if runs.empty:
        return runs
    runs = runs.assign(
        notes=[[note for note in recorded.setup(notes) if note not in PRESET_NOTES] for notes in runs.notes],
        settings=[settings - {DISTILLED} for settings in runs.settings],
        score=runs.apply(score, axis="columns"),
    )
    runs = with_labels(runs)
    return runs.assign(method=runs.method.str.replace("@GT", ""))  # the masks are distilled in all rows


def with_usual_labels(cells: pd.DataFrame) -> pd.DataFrame:
    """The rows of `policies` that have the preset's number of labels."""
    return cells[cells.labels == cells.env.map(suite_of).map(LABELS)] if len(cells) else cells


def read(runs_dir: Path, envs: list[str]) -> pd.DataFrame:
    runs = policies(with_earlier_presets(read_runs(runs_dir)), envs)
    if runs.empty:
        raise UserError(f"{runs_dir} has no finished runs of the defaults on these tasks; add --jobs to run them")
    return runs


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
    """The rows of `policies` in Markdown, averaged over seeds."""
    rows = [
        [
            env,
            method,
            f"{labels:,.0f}",
            str(len(seeds)),
            *(cell(seeds[name], digits) for name, digits in DIGITS.items()),
        ]
        for env in sorted(set(runs.env), key=lambda env: (is_meta_world(env), env))
        for method in in_order(runs.method)
        for labels, seeds in runs[(runs.env == env) & (runs.method == method)].groupby("labels")
    ]
    cells = pd.DataFrame(rows, columns=["task", "method", "labels", "seeds", *TITLES.values()])
    cells.loc[cells.task.duplicated(), "task"] = ""
    return escape_table(cells, escape_markdown).to_markdown(index=False, disable_numparse=True)


def dataset_warnings(runs: pd.DataFrame) -> list[str]:
    """A line for each dataset of these runs that has other settings than today's preset, and so than our record."""
    make_dataset = importlib.import_module("make_dataset")
    lines = []
    for env, data in sorted(set(zip(runs.env, runs.data))):
        today = make_dataset.settings_of(make_dataset.defaults(env, False, True))
        del today["backgrounds"], today["davis_dir"]  # all these runs have synthetic backgrounds
        stored = {name.removeprefix("data."): value for name, value in json.loads(data).items()}
        if other := {name: value for name, value in stored.items() if today.get(name, value) != value}:
            lines.append(
                f"warning: the dataset of {env} has {' '.join(make_dataset.as_flags(other))}, so its rows do not "
                "compare with our record. A new --data-dir and --runs-dir get today's preset."
            )
    return lines


def summary(runs_dir: Path, envs: list[str]) -> str:
    """The table of a folder's runs on these tasks, and that of our record on the same ones."""
    runs = read(runs_dir, envs)
    ours = policies(recorded.read(RECORD), list(runs.env))
    record = ["Our record:", table(ours)] if len(ours) else []
    return "\n\n".join([table(runs), *dataset_warnings(runs), *record, LEGEND])
