"""The paper's claims on the scripts' presets and datasets: the runs of reproduce.py claims, and their verdicts.

The comparisons and bounds are those of claims.py, on one task of each suite. The runs share the main table's folders.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pandas as pd

from common.cli import UserError, atomic_path
from lamtools.experiments import claims, defaults, recorded
from lamtools.experiments.claims import Claim, Comparison, Runs
from lamtools.experiments.overnight import ONE_PER_SUITE, UNMASKED_IDM, suite_of
from lamtools.experiments.runs import read_runs, without_shared

ENVS = ONE_PER_SUITE
FEWER_LABELS = {"dcs": 1000, "dmw": 750}
DISTILLED_MASKS = "--mask-source sam-distilled"
# The presets are tuned, so the main table's runs take the place of the tuned ones.
TUNED = {"tuned MaskLAM": claims.SAM.command, "tuned LAPO": claims.LAPO.command}
CLEAN_DATA = "claims"  # a folder in --data-dir; the presets' datasets have no clean render, and cannot get one later


def on_defaults(runs: Runs, env: str) -> Runs:
    """The same runs among ours. A baseline has the main table's masks, and MaskLAM keeps those that the paper used."""
    command = TUNED.get(runs.command, runs.command).replace(f" {UNMASKED_IDM}", "")
    if not command.startswith("masklam.py") and runs.render == "distractors":
        command += f" {DISTILLED_MASKS}"
    budgets = {1: FEWER_LABELS[suite_of(env)], 2: defaults.LABELS[suite_of(env)]}
    return replace(runs, command=command, labels=None if runs.budget is None else budgets[runs.budget])


def claims_on(envs: Sequence[str]) -> list[Claim]:
    """The claims with their comparisons on these of our tasks."""
    if unknown := [env for env in envs if env not in ENVS]:
        raise UserError(f"--env {unknown[0]}: the claims are tested on {' and '.join(ENVS)}")

    def within(each: Comparison) -> list[Comparison]:
        return [
            replace(each, ours=on_defaults(each.ours, env), other=on_defaults(each.other, env), envs=[env])
            for env in envs
            if suite_of(env) in map(suite_of, each.envs)
        ]

    return [
        replace(claim, comparisons=[ours for each in claim.comparisons for ours in within(each)])
        for claim in claims.CLAIMS
    ]


def commands(env: str) -> list[str]:
    """The script and flags of each run that a claim needs on a task. Only the policy claim goes beyond stage 1."""
    budgets: dict[str, set[int]] = {}
    for comparison in (each for claim in claims_on([env]) for each in claim.comparisons):
        for runs in (comparison.ours, comparison.other):
            command = runs.command.replace(DISTILLED_MASKS, " ".join(defaults.MASKS))
            command += " --no-distractors" if runs.render == "clean" else ""
            budgets.setdefault(command, set()).update([runs.labels] if runs.labels else [])
    return [
        f"{command} --num-labels {' '.join(map(str, sorted(labels)))}" if labels else f"{command} --stages lam"
        for command, labels in budgets.items()
    ]


def on_preset_data(runs: pd.DataFrame) -> pd.DataFrame:
    """The rows of `read_runs` or of a record that have today's preset and its data."""
    is_todays = ~runs.former_preset & runs.notes.map({defaults.EARLIER}.isdisjoint)
    return runs[runs.notes.map(defaults.PRESET_NOTES.issubset) & is_todays]


def planned(runs: pd.DataFrame) -> pd.DataFrame:
    """The rows of `read_runs` that a comparison needs, without those that have a further setting."""
    runs = on_preset_data(runs)
    runs = runs.loc[[set(recorded.setup(notes)) == defaults.PRESET_NOTES for notes in runs.notes]]
    runs = runs.assign(flags_given=runs.settings)
    comparisons = (each for claim in claims_on(ENVS) for each in claim.comparisons)
    found = [claims.select(runs, side, *each.envs) for each in comparisons for side in (each.ours, each.other)]
    return pd.concat(found).drop_duplicates("folder")


def summary(runs_dir: Path, envs: Sequence[str]) -> str:
    """A short row for each claim and task, from a folder's runs. All comparisons are written to claims.md there."""
    tested = claims_on(envs)
    runs = on_preset_data(defaults.with_earlier_presets(read_runs(runs_dir)))
    runs = runs[runs.env.isin(envs)]
    if runs.empty:
        raise UserError(f"{runs_dir} has no finished runs of the claims on these tasks; add --jobs to run them")
    title = f"The paper's claims{without_shared(runs)[1]}"  # which names any flag that all runs were given
    report = runs_dir / "claims.md"
    with atomic_path(report) as path:
        path.write_text(f"# {title}\n\n{claims.LEGEND}\n{claims.markdown(runs, claims=tested)}\n")
    table = claims.markdown(runs, is_short=True, claims=tested)
    return f"{title}:\n\n{table}\n\n{claims.LEGEND}All comparisons are in {report}."
