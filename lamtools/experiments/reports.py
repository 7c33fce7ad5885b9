"""What an experiment prints when it ends: the table of its finished runs, beside our record."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

import pandas as pd

from common.cli import UserError, atomic_path, describe_changes
from lamtools.experiments import benchmark, claims, label_budget, tables
from lamtools.experiments.experiments import UNMASKED, Setup, laptop_experiments
from lamtools.experiments.records import RESULTS, Line, dataset_settings, read_record, read_runs
from lamtools.experiments.rows import CLEAN, METHODS, masks_of, name_rows

UNMASKED_TITLE = "MaskLAM, stage 1 without masks"
POSE = "the simulator's pose"


def preset_of(line: Line) -> str:
    return next((preset for preset in ("quick", "laptop") if f"--{preset}" in line["flags"]), "paper")


def recorded(setup: Setup, envs: Sequence[str]) -> list[Line]:
    """Our runs of a setup on these tasks. Of the presets' runs, those are the rows of the main table."""
    lines = [line for line in read_record(RESULTS / f"{setup.record}.jsonl") if line["env"] in envs]
    if setup.is_plain:
        return [without_episodes(line) for line in lines if masks_of(line) == setup.masks]
    return [as_benchmark_row(line, setup) for line in lines]


def without_episodes(line: Line) -> Line:
    """A recorded run in its method's row, however many episodes it played. Their number changes only the error."""
    flags = [flag for flag in line["flags"] if not flag.startswith("--eval-episodes")]
    args = {name: value for name, value in line["args"].items() if name != "eval_episodes"}
    return line | {"flags": flags, "args": args}


def as_benchmark_row(line: Line, setup: Setup) -> Line:
    """A run of the benchmark or the grid under its row's name, with only those flags that the plan did not give it."""
    name = line["script"] if line.get("is_control") else line["variant"].removeprefix(f"{setup.record}-")
    if not line.get("is_control") and name == line["variant"]:
        return line
    planned = benchmark.runs_of(
        "benchmark" if line.get("is_control") else setup.record, name.partition("_lr=")[0], line["env"]
    )
    is_ours = "folder" not in line and not line.get("is_control")  # our record names its exceptions in the manual
    flags = [flag for flag in line["flags"] if not is_ours and not any(f"{flag} " in f"{run} " for run in planned)]
    method = re.sub(r"@\S+?(?=_lr=|$)", "", name).replace("_lr=", ", lr ").replace("_decay=", ", decay ")
    kept = [flag for flag in line["flags"] if flag == "--laptop" or flag.startswith("--mask-source")]
    return line | {"method": method, "variant": "", "flags": sorted({*flags, *kept})}


def with_titles(runs: pd.DataFrame) -> pd.DataFrame:
    """The same runs, where the ablation without masks has its name. Its policy still sees masked frames."""
    return runs.assign(label=runs.label.str.replace(UNMASKED, UNMASKED_TITLE, regex=False))


def with_pose(runs: pd.DataFrame) -> pd.DataFrame:
    """Adds a row for the probe that reads the simulator's joint positions on the branches."""
    if "counterfactual_pose_k4" not in runs:
        return runs
    pose = runs.dropna(subset="counterfactual_pose_k4").drop_duplicates("env")
    errors = {f"counterfactual_{k}": pose[f"counterfactual_pose_{k}"] for k in ("k1", "k4")}
    pose = pose[["env", "render", "seed", "masks", "flags"]].assign(label=POSE, method=POSE, **errors)
    return pd.concat([runs, pose.assign(line=[{}] * len(pose))], ignore_index=True)


def differences_from_record(lines: Sequence[Line], record: Sequence[Line]) -> list[str]:
    """A warning for each dataset, and for each row's defaults, that are not those of the recorded runs."""
    warnings = []
    for line in lines:
        for ours in (ours for ours in record if ours["env"] == line["env"] and CLEAN not in line["flags"]):
            if ours.get("data") and (changes := describe_changes(ours["data"], dataset_settings(line))):
                warnings.append(f"the dataset of {line['env']} differs from our record's: {changes}")
            if (ours["script"], sorted(ours["flags"])) == (line["script"], sorted(line["flags"])):
                names = (ours.get("args", {}).keys() & line.get("args", {}).keys()) - {"seed"}
                if changes := describe_changes(
                    *({name: each["args"][name] for name in sorted(names)} for each in (ours, line))
                ):
                    method = METHODS.get(line["script"], line["script"])
                    warnings.append(f"{method} on {line['env']} had other defaults than our record: {changes}")
    return [tables.escape_markdown(f"warning: {warning}") for warning in dict.fromkeys(warnings)]


def suites_table(runs: pd.DataFrame) -> pd.DataFrame:
    """A row for each task and suite, and a column for each method's score and NMSE."""
    table = tables.pivot(tables.values_of(runs, ["score", "nmse"], with_means=True), ["task"], ["metric", "label"], ())
    return table.rename(columns=lambda name: ": ".join(reversed(name.split(": ", 1))))


def claims_report(lines: list[Line], envs: Sequence[str], runs_dir: Path) -> str:
    """The comparison that decides each claim. All comparisons are written to claims.md."""
    runs, caption = name_rows(
        [line for line in lines if line.get("data", {}).get("backgrounds") == "synthetic"] or lines
    )
    title = tables.escape_markdown(f"The paper's claims ({caption})")
    with atomic_path(runs_dir / "claims.md") as path:
        table = tables.markdown(claims.verdicts(runs, envs, only_deciding=False))
        path.write_text(f"# {title}\n\n{claims.LEGEND}\n\n{table}\n")
    table = tables.markdown(claims.verdicts(runs, envs))
    return f"{title}:\n\n{table}\n\n{claims.LEGEND}\nAll comparisons are in {runs_dir / 'claims.md'}."


def report(name: str, setup: Setup, preset: str, runs_dir: Path, envs: Sequence[str]) -> str:
    """The tables of an experiment, from all runs of its preset on these tasks."""
    lines = [line for line in read_runs(runs_dir) if preset_of(line) == preset and line["env"] in envs]
    if not lines:
        raise UserError(f"{runs_dir} has no finished {preset} runs of these tasks; add --jobs to run them")
    if name == "claims":
        return claims_report(lines, envs, runs_dir)
    record = recorded(setup, [line["env"] for line in lines]) if setup.record else []
    if setup.has_probes:
        lines = [as_benchmark_row(line, setup) for line in lines]
    if name == "suites":
        rows = laptop_experiments()[name].rows
        record = [line for line in record if METHODS[line["script"]] in rows and "--no-loss-mask" not in line["flags"]]
    runs, caption = name_rows(lines, record)
    if name == "suites":
        runs = runs[runs.render != "clean"]
        parts = [
            tables.escape_markdown(f"Runs ({caption}):"),
            tables.markdown(suites_table(runs)),
            *tables.footnotes(runs),
        ]
    elif name == "label-budget" and len(scores := label_budget.scores(runs)):
        table = tables.pivot(scores, ["label", "x"], ["task"])
        title = tables.escape_markdown(f"Score against the number of labels ({caption}):")
        parts = [title, tables.markdown(table), *tables.footnotes(runs)]
    else:
        parts = [tables.summary(with_pose(with_titles(runs)), caption)]
    if record and setup.backgrounds == "davis":
        parts.append("Our record has a reduced DAVIS. For equal data, run its rows too.")
    return "\n\n".join([*parts, *differences_from_record(lines, record), tables.legend()])
