"""The results of reproduce.py benchmark and grid: read from their runs, as tables, and as a figure."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any

import pandas as pd

from common import pictures
from common.cli import UserError, read_json
from common.run import FREE
from common.tasks import is_meta_world
from lamtools.experiments import protocol
from lamtools.experiments.flags import by_field
from lamtools.experiments.page import escape_markdown, escape_table
from lamtools.experiments.paper import PAPER, SUITES
from lamtools.experiments.runs import read_runs, run_folders
from lamtools.experiments.summary import cell

Result = dict[str, Any]
COLUMNS = {  # title and decimals
    "nmse": ("NMSE", 3),
    "ridge_nmse": ("ridge", 3),
    "untrained": ("untrained", 2),
    "paper": ("paper's", 3),
    "counterfactual_k1": ("branches, k = 1", 2),
    "counterfactual_k4": ("k = 4", 2),
    "counterfactual_without_future": ("without future", 2),
}
POSE = "the simulator's pose"


def other_flags(command: str, planned: list[str]) -> list[str]:
    """Those of a command that change its results, and that no planned run has."""
    flags = by_field(shlex.split(command))
    planned = planned + [run.replace("--lam-weight-decay", "--weight-decay") for run in planned]  # as up to 0.33.0
    expected = [words for run in planned for words in by_field(run.split()).values()]
    ignored = {*FREE, "", "env", "seed", "laptop", "raft_checkpoint", "dino_checkpoint"} - {"variant"}
    # A flag that overrules the plan's comes after it.
    others = [" ".join(words) for name, words in flags.items() if name not in ignored and words not in expected]
    return [words[words.rindex("--") :] for words in others]


def run_result(experiment: str, run: Any) -> Result | None:
    """Of a row of `read_runs`; None if its probes are missing."""
    result = read_json(run.folder / "result.json")
    stage, args = result["stages"]["lam"], result["args"]
    probes = protocol.probes_file(run.folder)
    if not probes and experiment == "benchmark" and run.env not in protocol.TASKS:  # of --branches 0
        probes = next(run.folder.glob("evaluations/probes.json"), None)
    if not probes:
        print(f"left out: {run.folder} has no probes; run its command again")
        return None
    row = protocol.row_of(run.variant)
    if not protocol.ROWS.get(row, "").startswith(f"{run.script}.py"):
        row = str(run.folder / run.script)  # a user's script, as the run saved it
    notes = other_flags(stage["command"], protocol.row_runs(experiment, row, run.env, protocol.ALL_POINTS))
    notes += filter(re.compile(r"(code|masks|data set) \d+|.* backgrounds|dead|collapsed").fullmatch, run.notes)
    has_preset = "lam_lr" not in by_field(shlex.split(stage["command"]))
    if experiment == "benchmark" and (has_preset or not protocol.best_point(protocol.recipe(row)[1], run.env)):
        notes.append("no grid")
    decay = args.get("lam_weight_decay")
    return {
        "row": ", ".join([Path(row).name, *notes]),
        "env": run.env,
        "seed": run.seed,
        "lr": args["lam_lr"],
        "weight_decay": args["weight_decay"] if decay is None else decay,
        "untrained": result["untrained"]["nmse"],
        "core_minutes": run.core_minutes,
        **result["trained"],
        **read_json(probes),
        **{name: stage[name] for name in ("command", "commit", "machine")},
    }


def read(experiment: str, runs_dir: Path) -> list[Result]:
    """All finished runs and controls. What departs from the protocol stands in the name of the `row`."""
    results = [read_json(path) for path in sorted(runs_dir.glob("controls/*/*.json"))]
    for control in results:
        planned = protocol.row_runs("benchmark", control["row"], control["env"])
        control["row"] = ", ".join([control["row"], *other_flags(control["command"], planned)])
    if run_folders(runs_dir):
        results += filter(
            None, (run_result(experiment, run) for run in read_runs(runs_dir).query("has_lam").itertuples())
        )
    return results


def as_frame(results: list[Result]) -> pd.DataFrame:
    """In the order of the table, with the paper's NMSE, and with the simulator's pose as a row of each task."""
    numbers = read_json(PAPER)["nmse"]
    rows: list[Result] = []
    poses: dict[str, Result] = {}
    for run in results:
        method = run["row"].removesuffix(", no grid").removesuffix("-part-motion")
        method = "MaskLAM@SAM" if method == "MaskLAM" else method
        paper = {
            env: pair[0]
            for suite in SUITES
            for env, pair in numbers[suite.lower()]["distractor"].get(method, {}).items()
        }
        rows.append(run | {"paper": paper.get(run["env"])})
        if "counterfactual_k4" in run:
            pose = {f"counterfactual_{k}": run[f"counterfactual_pose_{k}"] for k in ("k1", "k4")}
            poses.setdefault(run["env"], {"row": POSE, "env": run["env"], **pose})
    places = {row: place for place, row in enumerate(protocol.ROWS)}
    rows.sort(key=lambda run: places.get(run["row"].partition(",")[0], len(places)))
    return pd.DataFrame(sorted([*rows, *poses.values()], key=lambda run: (is_meta_world(run["env"]), run["env"])))


def table(experiment: str, results: list[Result]) -> str:
    """Means over seeds in Markdown, with the deviations of the two main probes."""
    if experiment == "grid":
        results = [run | {"row": "{row}, lr {lr:g}, decay {weight_decay:g}".format(**run)} for run in results]
    groups = as_frame(results).reindex(columns=["env", "row", "seed", *COLUMNS]).groupby(["env", "row"], sort=False)
    cells = pd.DataFrame({"seeds": groups.seed.count().map(lambda count: str(count or ""))})
    for name, (title, decimals) in COLUMNS.items():
        cells[title] = groups[name].apply(cell, decimals, name in ("nmse", "counterfactual_k4"))
    cells = cells.rename_axis(["task", "method"]).reset_index()
    cells.loc[cells.task.duplicated(), "task"] = ""
    return escape_table(cells, escape_markdown).to_markdown(index=False, disable_numparse=True)


def beside_paper(results: list[Result], row: str = "MaskLAM") -> str:
    """A row's NMSE on the paper's tasks in Markdown, with the mean of each suite that has all its tasks."""
    titles = {"nmse": f"NMSE of {row}", "paper": "paper's", "nmse_without_future": "without future"}
    runs = as_frame([run for run in results if run["row"] == row]).set_index("env").query("row == @row")
    tasks = runs.reindex(columns=titles).astype(float).groupby("env").mean()
    parts = []
    for suite, envs in zip(("Control Suite", "Meta-World"), SUITES.values()):
        part = tasks.reindex(envs)
        part.loc[f"**{suite}**"] = part.mean(skipna=False)
        parts.append(part)
    cells = pd.concat(parts).dropna(subset="nmse").rename(columns=titles).rename_axis("task")
    return cells.to_markdown(floatfmt=".3f")


def tables(experiment: str, results: list[Result]) -> list[str]:
    """That of the runs with both probes; and `beside_paper` if MaskLAM has run on more than the main tasks."""
    rows = ("MaskLAM", "MaskLAM-part-motion")
    others = [run for run in results if run["row"] in rows and run["env"] not in protocol.TASKS]
    if experiment == "grid" or not others:
        return [table(experiment, results)]
    compared = [run for run in results if run not in others or "counterfactual_k4" in run]
    all_tasks = [beside_paper(results, row) for row in sorted({run["row"] for run in others})]
    return [*([table(experiment, compared)] if compared else []), *all_tasks]


def summary(experiment: str, runs_dir: Path, envs: list[str]) -> str:
    """The table of a folder's runs on these tasks, or on all; and that of our record on the same ones."""
    results = [run for run in read(experiment, runs_dir) if not envs or run["env"] in envs]
    if not results:
        raise UserError(f"{runs_dir} has no finished runs of these tasks; add --jobs to run them")
    parts = tables(experiment, results)
    tasks = {run["env"] for run in results}
    if ours := [run for run in read_json(protocol.RECORD)[experiment] if run["env"] in tasks]:
        parts += ["Our record, on a reduced DAVIS. For equal data, run these rows too:", *tables(experiment, ours)]
    return "\n\n".join(parts)


def draw(results: list[Result], path: Path) -> None:
    """Draws a panel for each probe and main task, with a bar for each method's mean and the range of its seeds."""
    runs = as_frame([run for run in results if run["env"] in protocol.TASKS])
    names = list(runs.row[runs.row != POSE].unique())
    colors = ["C0" if name.startswith("MaskLAM") else "0.7" for name in names]
    tasks = runs.groupby("env", sort=False)
    probes = {"nmse": "NMSE, expert actions", "counterfactual_k4": "NMSE, random actions, k = 4"}
    options: dict[str, Any] = {"sharey": True, "squeeze": False, "layout": "constrained"}
    figure, axes = pictures.plt.subplots(2, len(tasks), figsize=(2 + 2.3 * len(tasks), 5.6), **options)
    for column, (env, of_task) in zip(axes.T, tasks):
        for axis, (probe, label) in zip(column, probes.items()):
            low, mean, high = of_task.groupby("row")[probe].agg(["min", "mean", "max"]).reindex(names).T.to_numpy()
            axis.barh(names, mean, color=colors)
            axis.hlines(names, low, high, color="black", label="range of the seeds")
            axis.axvline(1, color="black", linestyle=":", label="chance")
            axis.set(xlabel=label, xlim=0, ylim=(len(names) - 0.5, -0.5))
        column[0].set_title(env)
        column[1].axvline(of_task.counterfactual_k4[of_task.row == POSE].item(), color="C3", linestyle="--", label=POSE)
    figure.legend(*axes[1, 0].get_legend_handles_labels(), loc="outside lower center", ncols=3, frameon=False)
    pictures.save(figure, path)
