"""Tables and figures of the paper from finished runs, beside the paper's own numbers.

    python make_figures.py                          # reads runs/, writes figures/index.md and what it shows
    python make_figures.py --compare runs/lapo/cheetah-run/quick/seed1 runs/masklam/cheetah-run/quick/seed1

Runs of your own scripts and settings become rows and lines beside the paper's. What the paper's runs have not stands in
brackets or titles. Runs with different settings, defaults, data or masks are never averaged; those with --quick are in
figures/quick/index.md.
"""

from __future__ import annotations

import json
import re
import textwrap
import warnings
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import numpy as np
import pandas as pd
import torch
import torch.nn.functional as F
import tyro
from torch import Tensor, nn

from common import evaluation, pictures
from common.cli import UserError, atomic_path, read_json
from common.data import Dataset, open_split, ordered
from common.loading import load_run
from common.run import get_device, read_metrics
from reproduce import ABLATIONS, DCS, DMW, METHODS

PAPER = Path(__file__).parent / "benchmarks/paper_numbers.json"
SEEDS = 3  # of the paper; what has fewer says so
SUITES = {"DCS": DCS, "DMW": DMW}
METRICS = {  # name in result.json: in tables
    "nmse": "NMSE",
    "normalised_paper": "score (paper's expert: 1)",
    "normalised_data": "score (data's expert: 1)",
    "background_share": "background share",
    "agent_share": "agent share",
}
LEGEND = """Mean ± standard deviation over seeds. NMSE: error of a linear map from latent actions to true ones (1: the
mean action's); untrained: before training. Score: return, on Meta-World success rate, relative to an expert's.
Background and agent share: how far (squared) a latent action moves when only that is exchanged; 1: as far as with both.
Without future: the model saw no frame after t. BC: behavior cloning. IDM: a supervised inverse dynamics model, then BC.
"""
SWEEPS = ["latent-dim", "occlusion", "mask-dilation"]
DISTILLED = "mask-source=distilled SAM"  # mask names have no spaces, so no flag gives this setting
LATEX_ESCAPES = {
    **{character: "\\" + character for character in "&%$#_{}"},
    **{character: "{" + character + "}" for character in "[]*"},  # the \\ of the previous row would consume them
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "±": r"$\pm$",
}


@dataclass
class Args:
    runs_dir: Path = Path("runs")
    """folder of the runs"""
    out: Path = Path("figures")
    """folder to write to"""
    env: list[str] = field(default_factory=lambda: ["cheetah-run", "push"])
    """tasks of UMAP, Eigen-CAM and world models, which need the data sets"""
    data_dir: Path | None = None
    """folder of the data sets; None: where each run had them"""
    compare: list[Path] = field(default_factory=list)
    """only print a short table of these runs"""
    quick: bool = False
    """only the runs that were made with --quick"""
    seeds: int = SEEDS
    """table cells with fewer seeds say how many they have"""


def settings_of(command: str) -> tuple[str, frozenset[str]]:
    """Script and settings of a command such as masklam.py --max-offset 1, as a run's folder has them: max-offset=1."""
    script, *settings = command.removesuffix(" --policy-scale 32").split(" --")
    return script.removesuffix(".py"), frozenset(setting.replace(" ", "=") for setting in settings)


NAMES = {settings_of(command): name for name, command in (ABLATIONS | METHODS).items()}
NAMES["masklam", frozenset({DISTILLED})] = "MaskLAM@SAM-distilled"
NAMES["bc", frozenset()] = "BC"
NAMES["idm", frozenset()] = "IDM"
ORDER = [*METHODS, "BC", "IDM", *ABLATIONS]
KNOWN = {one.partition("=")[0] for _, settings in NAMES for one in settings} | set(SWEEPS)  # others are notes


def split_difference(difference: str, names: Iterable[str]) -> list[str]:
    """Splits quick_mask-source=my_masks_augment into its settings. names: the script's arguments."""
    flags = "|".join(re.escape(name.replace("_", "-")) for name in names)
    return re.split(f"_(?=no-|input-|latent-tanh|[^_]+=|(?:{flags})(?:_|$))", difference)


def defaults_of(saved: dict[str, Any], difference: list[str]) -> dict[str, Any]:
    """The settings of an args.json that the run's name leaves out, by flag: its script's defaults, and paths."""
    named = {setting.partition("=")[0] for setting in difference} | {"env", "seed", "distractors"}
    flags = {name.replace("_", "-"): value for name, value in saved.items() if not name.startswith("data.")}
    return {flag: value for flag, value in flags.items() if named.isdisjoint({flag, f"no-{flag}"})}


def read_run(folder: Path) -> dict[str, Any]:
    """A run as a row of a table. UserError if it has neither a latent action model nor a policy yet."""
    path = folder / "result.json"
    result = read_json(path) if path.exists() else {}
    if not any(name == "trained" or name.startswith("policy-") for name in result):
        raise UserError(f"{folder} has no finished latent action model or policy; run its command again")
    args = result["args"]
    difference = split_difference(result["difference"], args)
    settings = {args["variant"], *difference} - {"", "default", "quick", "no-distractors"}
    if "input-mask" in settings:  # which implies these
        settings -= {"no-loss-mask", "no-mask-channel"}
    known = frozenset(setting for setting in settings if setting.partition("=")[0] in KNOWN)
    if settings - known:  # with flags of its own it is a row of the tables, not a point of a sweep
        known = frozenset(setting for setting in known if setting.partition("=")[0] not in SWEEPS)
    own, metrics = read_json(folder / "args.json"), read_metrics(folder)
    policies = {int(name.removeprefix("policy-")): value for name, value in result.items() if "policy-" in name}
    usual = 5000 if args["quick"] else 128_000
    labels = usual if usual in policies else max(policies, default=usual)
    masks = {name: value for name, value in own.items() if name.startswith("data.") and name.endswith(" masks")}
    data = {name: value for name, value in own.items() if name.startswith("data.") and name not in masks}
    notes = ["--quick"] if args["quick"] else []
    notes += [f"{own['data.backgrounds']} backgrounds"] if own.get("data.backgrounds", "davis") != "davis" else []
    notes += [f"labels={labels}"] if labels != usual else []
    notes += [f"converted from {result['converted_from']}"] if "converted_from" in result else []
    notes += sorted(settings - known)
    mask_source = args.get("mask_source", "gt")
    distilled = any(recipe.get("distilled") for recipe in masks.values())
    if mask_source == ("sam-distilled" if distilled else "sam-tracked"):  # reproduce.py's names for the two kinds
        known -= {f"mask-source={mask_source}"}
        known |= {"mask-source=sam"}
        mask_source = "sam"
    if distilled:
        known = frozenset(setting for setting in known if not setting.startswith("mask-source=")) | {DISTILLED}
        notes += [f"mask-source={mask_source}"] if mask_source not in ("gt", "sam") else []
    elif result["script"] == "masklam" and mask_source != "gt":  # not MaskLAM@GT, even as an edited default
        known |= {f"mask-source={mask_source}"}
    return {
        "folder": folder,
        "script": result["script"],
        "suite": next((suite for suite, envs in SUITES.items() if args["env"] in envs), "other data"),
        "env": args["env"],
        "render": "distractors" if args["distractors"] else "clean",
        "seed": args["seed"],
        "quick": args["quick"],
        "settings": known,
        "notes": notes,
        "defaults": defaults_of(own, difference),
        "data": json.dumps(data, sort_keys=True),
        "masks": json.dumps([masks[name] for name in sorted(masks)], sort_keys=True),
        "mask_source": mask_source,
        "distilled": distilled,
        "has_lam": "trained" in result,
        "policies": [{"labels": labels, **policy} for labels, policy in policies.items()],
        "curve": [line | {"samples": line["step"] * args["batch_size"]} for line in metrics if "nmse" in line],
        **{name: args.get(name.replace("-", "_")) for name in SWEEPS},
        **dict.fromkeys([*METRICS, "labels", "samples", "warning"]),
        **policies.get(labels, {}),
        **result.get("trained", {}),
        **{f"{name} untrained": value for name, value in result.get("untrained", {}).items()},
    }


def note_defaults(runs: pd.DataFrame) -> None:
    """Notes the defaults that differ between runs which could share a row, a suite's mean or a sweep.

    A setting that a run lacks was added to the script later, and counts as its default.
    """
    scope = runs.suite.where(runs.suite.isin(SUITES), runs.env)
    varied = {"labels", *SWEEPS}  # plots drop these notes from their labels
    label = runs.notes.map(lambda notes: str([note for note in notes if note.partition("=")[0] not in varied]))
    for _, group in runs.groupby([runs.script, scope, label]):
        for flag in sorted(set().union(*group.defaults)):
            values = [(run.notes, run.defaults[flag]) for run in group.itertuples() if flag in run.defaults]
            if any(value != values[0][1] for _, value in values):
                for notes, value in values:
                    notes.append(f"{flag}={value}")


def note_versions(runs: pd.DataFrame, column: str, name: str, by: list[str]) -> None:
    """Numbers the values of a column within each group; all but the most common get a note, such as `masks 2`."""
    for _, group in runs.groupby(by):
        for number, value in enumerate(group[column].value_counts().index[1:], start=2):
            for notes in group.notes[group[column] == value]:
                notes.append(f"{name} {number}")


def with_distinct_notes(runs: pd.DataFrame) -> pd.DataFrame:
    """Adds notes so that runs with different defaults, masks or data never have the same label."""
    runs = runs.assign(notes=runs.notes.map(list))
    note_defaults(runs)
    note_versions(runs, "masks", "masks", by=["env", "quick", "render", "data", "mask_source", "distilled"])
    note_versions(runs, "data", "data set", by=["env", "quick"])
    return runs


def read_runs(folder: Path) -> pd.DataFrame:
    """All runs with a result, with notes on what sets them apart."""
    rows = []
    for path in sorted(folder.glob("*/*/*/seed*/result.json")):
        try:
            rows.append(read_run(path.parent))
        except UserError as error:
            print(f"left out: {error}")
    if not rows:
        raise UserError(f"{folder} has no finished runs; begin with: python reproduce.py main-table --env cheetah-run")
    return with_distinct_notes(pd.DataFrame(rows).astype(dict.fromkeys(METRICS, float)))


def with_labels(runs: pd.DataFrame, varied: str = "") -> pd.DataFrame:
    """Adds `method`: the paper's name of a run, or its script and settings but the varied one; notes in brackets."""

    def label(run: pd.Series) -> str:
        settings = frozenset(setting for setting in run.settings if setting.partition("=")[0] != varied)
        notes = [note for note in run.notes if note.partition("=")[0] != varied]
        name = NAMES.get((run.script, settings)) or " ".join([run.script, *sorted(settings)])
        return name + (f" ({', '.join(notes)})" if notes else "")

    return runs.assign(method=[label(run) for _, run in runs.iterrows()])


def with_settings(runs: pd.DataFrame, *names: str) -> pd.DataFrame:
    """Those that have no other settings than these."""
    return runs.loc[[{setting.partition("=")[0] for setting in settings} <= {*names} for settings in runs.settings]]


def without_shared(runs: pd.DataFrame) -> tuple[pd.DataFrame, str]:
    """What all runs have stands in the titles, not in each row: notes, and values of a sweep that is none."""
    shared = [note for note in runs.notes.iloc[0] if all(note in notes for notes in runs.notes)]
    shared += [one for one in frozenset.intersection(*runs.settings) if one.partition("=")[0] in SWEEPS]
    notes = [[note for note in notes if note not in shared] for notes in runs.notes]
    settings = [settings.difference(shared) for settings in runs.settings]
    return runs.assign(notes=notes, settings=settings), f" ({', '.join(shared)})" if shared else ""


def in_order(names: Iterable[str]) -> list[str]:
    """Names of rows: the paper's in its order, each with what stands beside it, then all others."""

    def place(name: str) -> tuple[int, str]:
        known = [one for one in ORDER if name.startswith(one)]
        return ORDER.index(max(known, key=len)) if known else len(ORDER), name

    return sorted(set(names), key=place)


def unfold(runs: pd.DataFrame, column: str) -> pd.DataFrame:
    """A row for each point that runs have in a column, such as their label budgets."""
    runs = runs.explode(column).dropna(subset=[column]).reset_index(drop=True)
    points = pd.DataFrame(runs[column].tolist())
    return runs.drop(columns=points.columns, errors="ignore").join(points)


def over_seeds(runs: pd.DataFrame, metric: str, by: list[str]) -> pd.DataFrame:
    """Mean, standard deviation (n - 1) and number of seeds of each task."""
    groups = runs.dropna(subset=[metric]).groupby([*by, "render", "suite", "env"], sort=False)[metric]
    return groups.agg(["mean", "std", "count"]).reset_index()


def with_suites(tasks: pd.DataFrame, by: list[str]) -> pd.DataFrame:
    """Adds averages over the tasks of a suite, as a task called DCS mean; the paper averages deviations too."""
    groups = tasks[tasks.suite.isin(SUITES)].groupby([*by, "render", "suite"], sort=False)
    suites = groups.agg({"mean": "mean", "std": "mean", "count": "min", "env": "size"}).reset_index()
    suites = suites.rename(columns={"env": "tasks"}).assign(env=suites.suite + " mean")
    stats = pd.concat([suites[suites.tasks > 1], tasks.assign(tasks=1)], ignore_index=True)
    stats["env"] = pd.Categorical(stats.env, dict.fromkeys(["DCS mean", "DMW mean", *DCS, *DMW, *stats.env]))
    return stats.sort_values(["env", *by])


def paper_numbers(metric: str, tasks: pd.DataFrame) -> pd.DataFrame:
    """The paper's numbers of these tasks, in the same form."""
    table = json.loads(PAPER.read_text())["nmse" if metric == "nmse" else "return"]
    numbers = pd.json_normalize(table, sep="/").iloc[0]  # of dcs/distractor/LAPO/cheetah-run and so on
    rows = pd.DataFrame([name.split("/")[1:] for name in numbers.index], columns=["render", "method", "env"])
    rows["render"] = rows.render.map({"distractor": "distractors", "vanilla": "clean"})
    rows["method"] += ", paper"
    rows["mean"], rows["std"], rows["count"] = numbers.str[0].values, numbers.str[1].values, SEEDS
    return rows.merge(tasks[["render", "suite", "env"]].drop_duplicates())


def as_text(row: pd.Series, seeds: int = SEEDS) -> str:
    """0.117 ± 0.001; with the number of seeds or tasks if they are fewer than the paper's."""
    notes = [f"{row['count']} seed{'s' * (row['count'] > 1)}"] if row["count"] < seeds else []
    if row.env.endswith(" mean") and row.tasks < len(SUITES[row.suite]):
        notes.append(f"{row.tasks}/{len(SUITES[row.suite])} tasks")
    deviation = "" if np.isnan(row["std"]) else f" ± {row['std']:.3f}"
    return f"{row['mean']:.3f}{deviation}" + (f" ({', '.join(notes)})" if notes else "")


def escape_markdown(text: str) -> str:
    """Text that Markdown shows literally, also in a table. An underscore inside a word needs no escape."""
    return re.sub(r"[\\`*\[\]<>|&$~]|(?<![^\W_])_|_(?![^\W_])", r"\\\g<0>", text)


def escape_latex(text: str) -> str:
    """Text that LaTeX shows literally. pandas leaves out captions, and < > |, which print as other characters."""
    return text.translate(str.maketrans(LATEX_ESCAPES)).replace("--", "-{}-")


def escape_table(table: pd.DataFrame, escape: Callable[[str], str]) -> pd.DataFrame:
    """Escapes the text in cells, row names and column names."""

    def escape_text(value: Any) -> Any:
        return escape(value) if isinstance(value, str) else value

    return table.map(escape_text).rename(index=escape_text, columns=escape_text)


class Page:
    """A folder with index.md; its tables are there as LaTeX too, and its figures as PNG."""

    def __init__(self, folder: Path, about: str, seeds: int = SEEDS) -> None:
        """about: the end of each title. seeds: cells with fewer say so."""
        self.folder, self.about, self.sections = folder, about, list[str]()
        self.seeds = seeds

    def write(self, name: str, text: str) -> None:
        with atomic_path(self.folder / name) as path:
            path.write_text(text)

    def table(self, name: str, title: str, stats: pd.DataFrame, columns: str = "env") -> None:
        """Adds a table with a row for each method."""
        cells = stats.apply(as_text, axis=1, seeds=self.seeds)
        rows = stats.assign(text=cells).pivot(index="method", columns=columns, values="text")
        rows = rows.loc[in_order(rows.index)].fillna("-").rename_axis(index=None, columns=None)
        title += self.about
        latex = escape_table(rows, escape_latex).to_latex(
            escape=False, caption=escape_latex(title), column_format="l" + "c" * len(rows.columns)
        )
        self.write(f"{name}.tex", latex)
        markdown = escape_table(rows, escape_markdown).to_markdown(floatfmt=".3f")
        self.sections.append(f"## {escape_markdown(title)}\n\n{markdown}\n")

    def picture(self, name: str) -> Path:
        """Adds a picture, which the caller draws at the path that it gets."""
        self.sections.append(f"![{escape_markdown(name)}]({quote(name)}.png)\n")
        return self.folder / f"{name}.png"


def score_tables(page: Page, runs: pd.DataFrame) -> None:
    """The paper's main table, which averages over tasks, and one with all tasks for each metric, suite and render."""
    averages = []
    for metric, title in METRICS.items():
        tasks = [over_seeds(runs, metric, ["method"])]
        controls = {f"{metric} untrained": ", untrained", f"{metric}_without_future": ", without future"}
        for column, suffix in controls.items():
            if column in runs:
                control = over_seeds(runs, column, ["method"])
                tasks.append(control.assign(method=control.method + suffix))
        if metric in ("nmse", "normalised_paper"):
            tasks.append(paper_numbers(metric, tasks[0]))
        for (suite, render), part in pd.concat(tasks).groupby(["suite", "render"]):
            name, stats = f"{suite}, {render}: {title}", with_suites(part, ["method"])
            page.table(f"{metric}-{suite}-{render}".lower(), name, stats)
            averages.append(stats[stats.tasks > 1].assign(column=name))
    if any(map(len, averages)):
        page.table("main-table", "Averages over tasks", pd.concat(averages), "column")
        page.sections.insert(0, page.sections.pop())


def panels(stats: pd.DataFrame, height: float, **options: Any) -> tuple[Any, list[tuple[Any, pd.DataFrame]]]:
    """A figure with a plot for the mean of each suite and for each task, and the numbers of each."""
    groups = [part for _, part in stats.groupby("env", observed=True)]
    columns = min(4, len(groups))
    rows = -(-len(groups) // columns)
    size = 3.6 * columns + 1, height * rows + 0.8
    figure, axes = pictures.plt.subplots(rows, columns, figsize=size, squeeze=False, layout="constrained", **options)
    for axis in axes.flat[len(groups) :]:
        axis.set_visible(False)
    for axis, part in zip(axes.flat, groups):
        seeds = "-".join(map(str, sorted({part["count"].min(), part["count"].max()})))
        tasks = f"{part.tasks.max()} tasks, " if part.tasks.max() > 1 else ""
        axis.set_title(f"{part.env.iloc[0]} ({tasks}seeds: {seeds})", fontsize=9)
        axis.grid(alpha=0.3)
    return figure, list(zip(axes.flat, groups))


def line_plots(page: Page, name: str, runs: pd.DataFrame, varied: str, metric: str, level: pd.DataFrame) -> None:
    """A metric over what is varied, a line for each method, and its table.

    level: runs that do not vary it, which become dashed lines.
    """
    title, by = f"{METRICS[metric]} against {varied}", ["method", varied]
    stats = with_suites(over_seeds(with_labels(runs, varied).astype({metric: float}), metric, by), by)
    # Means over the same tasks, and lines with two points or more.
    stats = stats[stats.tasks == stats.groupby("env", observed=True).tasks.transform("max")]
    stats = stats[stats.groupby(["env", "method"], observed=True)[varied].transform("nunique") > 1]
    if stats.empty:
        print(f"{title}: no runs, which reproduce.py makes")
        return
    levels = with_suites(over_seeds(level[level.env.isin(stats.env)], metric, ["method"]), ["method"])
    names = in_order([*stats.method, *levels.method])
    figure, drawn = panels(stats, height=2.6)
    for axis, part in drawn:
        for method, line in part.groupby("method", observed=True):
            colour = f"C{names.index(method)}"
            axis.errorbar(line[varied], line["mean"], line["std"], color=colour, label=method, marker="o", ms=4)
        for _, line in levels[levels.env == part.env.iloc[0]].iterrows():
            axis.axhline(line["mean"], ls="--", color=f"C{names.index(line.method)}", label=line.method)
        values = np.unique(part[varied])
        if len(values) < 9:
            axis.set_xscale("log" if values[0] > 0 and values[-1] >= 8 * values[0] else "linear")
            axis.set_xticks(values, [f"{value:,g}" for value in values])
            axis.minorticks_off()
        axis.tick_params(axis="x", labelsize=7)
        axis.set_xlabel(varied)
    figure.supylabel(METRICS[metric], fontsize=10)
    handles = {text: handle for axis in figure.axes for handle, text in zip(*axis.get_legend_handles_labels())}
    figure.legend([handles[method] for method in names], names, loc="outside lower center", ncols=4, fontsize=8)
    if stats[varied].nunique() < 9:
        page.table(name, title, stats.assign(method=stats.env.astype(str) + ": " + stats.method), varied)
    figure.suptitle(title + page.about)
    pictures.save(figure, page.picture(name))


def ablation_bars(page: Page, runs: pd.DataFrame) -> None:
    """NMSE of MaskLAM without each of its parts, and of own scripts."""
    stats = with_suites(over_seeds(runs, "nmse", ["method"]), ["method"])
    names = in_order(stats.method)[::-1]  # the first bar is the lowest
    if len(names) < 2:
        print("Ablations: no runs, which reproduce.py makes")
        return
    figure, drawn = panels(stats, height=0.25 * len(names) + 0.4, sharey=True)
    for axis, part in drawn:
        axis.barh([names.index(method) for method in part.method], part["mean"], xerr=part["std"])
        axis.set_yticks(range(len(names)), names, fontsize=8)
    page.table("ablations", "NMSE of ablations", stats)
    figure.suptitle("NMSE of ablations" + page.about)
    pictures.save(figure, page.picture("ablations"))


def models(runs: pd.DataFrame, data_dir: Path | None) -> Iterator[tuple[str, Any, Any, nn.Module, Dataset]]:
    """The name of each run, its script and arguments, its latent action model, and the held-out split."""
    for _, run in runs.set_index("method", drop=False).loc[in_order(runs.method)].iterrows():
        try:
            module, args, model, _ = load_run(run.folder)
            args.data_dir = data_dir or args.data_dir
            test_set = open_split(args, "test", module.FIELDS)
        except (UserError, OSError) as error:
            print(f"no pictures of {run.folder}: {error}")
            continue
        test_set.offset = getattr(args, "offset", 1)  # LAPO-Slots compares frames that lie further apart
        yield textwrap.fill(run.method, 22), module, args, model, test_set


def umap_plots(page: Page, env: str, runs: pd.DataFrame, data_dir: Path | None) -> None:
    """Held-out latent actions in two dimensions: a row for each run, a column and colours for each true action."""
    if runs.nmse.isna().all():
        return
    import umap  # only here: it takes seconds

    runs, places, device = runs[runs.nmse.notna()], {}, get_device("auto")  # without actions there are no colours
    for method, module, args, model, test_set in models(runs, data_dir):
        encode, t = partial(module.encode, model.to(device), args=args), test_set.some(3000)
        z = evaluation.outputs(encode, test_set, module.FIELDS, t, device).numpy()
        with warnings.catch_warnings(action="ignore"):  # about its next version
            places[method] = umap.UMAP(random_state=0, n_jobs=1).fit_transform(z), test_set.rows["action"][t]
    if not places:
        return
    columns = min(6, test_set.meta["action_dim"])
    size = (1.8 * columns + 1, 1.8 * len(places) + 0.5)
    figure, axes = pictures.plt.subplots(len(places), columns, figsize=size, squeeze=False, layout="constrained")
    for row, (method, (place, action)) in zip(axes, places.items()):
        row[0].set_ylabel(method, fontsize=8)
        for dimension, axis in enumerate(row):
            dots = axis.scatter(*place.T, c=action[:, dimension], s=2, cmap="coolwarm", vmin=-1, vmax=1)
            axis.set(xticks=[], yticks=[])
            axes[0, dimension].set_title(f"action {dimension}", fontsize=9)
    figure.colorbar(dots, ax=axes, shrink=0.5, aspect=40)
    figure.suptitle(f"UMAP of latent actions, {env}{page.about}")
    pictures.save(figure, page.picture(f"umap-{env}"))


def eigen_cam(model: Any, window: Tensor) -> Tensor:
    """Where an inverse model looks (Eigen-CAM, arXiv 2008.00299): (B, H, W) in [0, 1] for windows (B, F, C, H, W)."""
    found: list[Tensor] = []
    with model.idm[0].register_forward_hook(lambda module, inputs, output: found.append(F.relu(output))):
        model.infer(window)
    left, values, _ = torch.linalg.svd(found[0].flatten(2).mT, full_matrices=False)  # of (B, places, channels)
    saliency = (left[..., 0] * values[:, :1]).abs().view(-1, 1, *found[0].shape[-2:])
    saliency /= saliency.amax((2, 3), keepdim=True).clamp(min=1e-12)
    return F.interpolate(saliency, window.shape[-2:], mode="bilinear")[:, 0]


@torch.inference_mode()
def strips(page: Page, name: str, runs: pd.DataFrame, data_dir: Path | None) -> None:
    """Ten consecutive held-out transitions: what the models predict, and where they look."""
    predicted: dict[str, Tensor] = {}
    looks: dict[str, Tensor] = {}
    for method, module, args, model, test_set in models(runs, data_dir):
        if hasattr(module, "ForwardModel") and isinstance(model.idm, nn.Sequential):  # LAPO, MaskLAM and copies
            batch = next(ordered(test_set, module.FIELDS, test_set.transitions[:30][-10:], torch.device("cpu")))
            now, following, prediction, *_ = module.world_model(model, batch, args).values()
            if not any(torch.equal(following, above) for above in predicted.values()):  # occluded ones differ
                predicted[f"o(t+1)\n{method}" if predicted else "o(t+1)"] = following
            predicted[method] = prediction
            saliency = eigen_cam(model, module.model_inputs(batch, args))
            colours = pictures.plt.get_cmap("jet")(saliency.numpy())[..., :3]
            looks |= {"o(t)": now, method: (now + torch.from_numpy(colours).movedim(-1, 1) - 0.5) / 2}
    if predicted:
        pictures.frame_rows(page.picture(f"world-models-{name}"), predicted, title=f"World models, {name}{page.about}")
        pictures.frame_rows(page.picture(f"eigen-cam-{name}"), looks, title=f"Eigen-CAM, {name}{page.about}")


def probe_warnings(runs: pd.DataFrame) -> list[str]:
    """A line of Markdown for each run whose linear probe had too few samples."""
    return [escape_markdown(f"{run.folder}: {run.warning}") for run in runs.dropna(subset="warning").itertuples()]


def compare(folders: list[Path]) -> str:
    """A short table of runs."""
    columns = ["method", "env", "seed", "nmse", "nmse untrained", "nmse without future"]
    columns += ["background_share", "agent_share", "return", "return 95% CI", "success_rate", "success_rate 95% CI"]
    columns += ["normalised_paper", "open_loop", "open_loop_previous_action"]
    runs, about = without_shared(with_distinct_notes(pd.DataFrame([read_run(folder) for folder in folders])))
    footnotes = probe_warnings(runs)
    runs = runs.rename(columns={"nmse_without_future": "nmse without future"})
    for metric in ("return", "success_rate"):
        if f"{metric}_ci95" in runs:
            runs[f"{metric} 95% CI"] = runs[f"{metric}_ci95"].dropna().map(lambda ci: f"{ci[0]:.2f} to {ci[1]:.2f}")
    runs = with_labels(runs).reindex(columns=columns).dropna(axis="columns", how="all").rename(columns=METRICS)
    runs = escape_table(runs, escape_markdown).astype(object).where(runs.notna(), None)
    table = runs.to_markdown(index=False, floatfmt=".3f", missingval="-")
    return "\n\n".join([f"Runs{escape_markdown(about)}:", table, *footnotes])


def make_page(page: Page, runs: pd.DataFrame, args: Args) -> None:
    """All tables and figures of runs at one scale."""
    score_tables(page, with_settings(runs, "mask-source"))
    page.sections += [f"{line}\n" for line in probe_warnings(runs)]
    for run in runs.drop_duplicates(["env", "render", "data", "masks"]).itertuples():
        if versions := [note for note in run.notes if re.fullmatch(r"(data set|masks) \d+", note)]:
            line = f"{run.env}, {run.render}, {', '.join(versions)}: as in {run.folder}/args.json\n"
            page.sections.append(escape_markdown(line))
    runs = runs[runs.render == "distractors"]
    methods, none = with_settings(runs, "mask-source"), runs[:0]
    for metric in ("normalised_paper", "normalised_data"):
        line_plots(page, f"labels-{metric}", unfold(methods, "policies"), "labels", metric, none)
    line_plots(page, "learning-curves", unfold(methods, "curve"), "samples", "nmse", none)
    is_baseline = runs.script.isin(["lapo", "laom_labels", "laof", "lapo_slots"])
    baselines = {"mask-dilation": with_settings(runs[is_baseline])}
    for name in SWEEPS:
        line_plots(page, name, with_settings(runs, name, "no-loss-mask"), name, "nmse", baselines.get(name, none))
    ablation_bars(page, with_settings(runs[~is_baseline], *KNOWN.difference(SWEEPS, ["mask-source"])))
    occluded = with_settings(runs, "occlusion", "no-loss-mask").query("occlusion > 0")
    for env in args.env:
        first = methods[(methods.env == env) & methods.has_lam].drop_duplicates("method")
        umap_plots(page, env, first, args.data_dir)
        strips(page, env, first, args.data_dir)
        strips(page, f"{env}-occlusion", occluded[occluded.env == env].drop_duplicates("method"), args.data_dir)


def main(args: Args) -> None:
    if args.compare:
        print(compare(args.compare))
        return
    selected = read_runs(args.runs_dir)
    if args.quick:
        selected = selected[selected.quick]
        if selected.empty:
            raise UserError(f"{args.runs_dir} has no finished runs that were made with --quick")
    for quick, runs in selected.groupby("quick"):
        runs, about = without_shared(runs)
        page = Page(args.out / "quick" if quick else args.out, about, args.seeds)
        with pictures.plt.rc_context({"text.parse_math": False}):  # a $ in a name starts no formula
            make_page(page, with_labels(runs), args)
        title = escape_markdown(f"Runs in {args.runs_dir}{about}")
        page.write("index.md", "\n".join([f"# {title}\n", LEGEND, *page.sections]))
        print(page.folder / "index.md")


if __name__ == "__main__":
    main(tyro.cli(Args, description=__doc__))
