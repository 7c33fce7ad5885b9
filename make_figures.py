"""Tables and figures of the paper from finished runs, beside the paper's own numbers.

    python make_figures.py                          # reads runs/, writes figures/index.md and what it shows
    python make_figures.py --laptop                 # of reproduce.py --laptop, with the table of the paper's claims
    python make_figures.py --compare runs/lapo/cheetah-run/quick/seed1 runs/masklam/cheetah-run/quick/seed1

Runs of your own scripts and settings become rows and lines beside the paper's. What the paper's runs have not stands in
brackets or titles. Runs with different code, settings, defaults, data or masks are never averaged; those with --quick
are in figures/quick/index.md.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass, field
from pathlib import Path

import pandas as pd

from common import pictures
from common.arguments import PRESETS, parse_flags, validate_args
from common.cli import UserError
from common.installation import require_extra
from lamtools.experiments import claims, overnight
from lamtools.experiments.model_figures import strips, umap_plots
from lamtools.experiments.page import Page, escape_markdown
from lamtools.experiments.paper import SEEDS
from lamtools.experiments.plots import ablation_bars, against_paper, line_plots
from lamtools.experiments.runs import (
    KNOWN,
    SWEEPS,
    read_runs,
    unfold,
    with_labels,
    with_lam_labels,
    with_settings,
    without_shared,
)
from lamtools.experiments.tables import LEGEND, compare, probe_warnings, score_tables
from trained.loading import find_run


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
    """only print a short table of these runs: folders, or shipped ones, such as masklam-cheetah"""
    quick: bool = False
    """only the runs that were made with --quick"""
    seeds: int = SEEDS
    """table cells with fewer seeds say how many they have"""
    laptop: bool = False
    """only runs with --laptop, by default those in runs/overnight; figures/laptop/index.md opens with the claims"""


def make_page(page: Page, runs: pd.DataFrame, args: Args) -> None:
    """All tables and figures of runs at one scale."""
    score_tables(page, with_settings(runs, "mask-source"))
    page.sections += [f"{line}\n" for line in probe_warnings(runs)]
    for run in runs.drop_duplicates(["env", "render", "data", "masks"]).itertuples():
        if versions := [note for note in run.notes if re.fullmatch(r"(data set|masks) \d+", note)]:
            line = f"{run.env}, {run.render}, {', '.join(versions)}: as in {run.folder}/args.json\n"
            page.sections.append(escape_markdown(line))
    for run in runs.drop_duplicates(["script", "variant", "code"]).itertuples():
        for note in filter(re.compile(r"code \d+").fullmatch, run.notes):
            page.sections.append(escape_markdown(f"{run.script}, {note}: as saved in {run.folder}\n"))
    runs = runs[runs.render == "distractors"]
    methods, none = with_settings(runs, "mask-source"), runs[:0]
    for metric in ("normalised_paper", "normalised_data"):
        line_plots(page, f"labels-{metric}", unfold(with_lam_labels(methods), "policies"), "labels", metric, none)
    line_plots(page, "learning-curves", unfold(methods, "curve"), "samples", "nmse", none)
    is_baseline = runs.script.isin(["lapo", "laom_labels", "laof", "lapo_slots", "linear_lam"])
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
    validate_args(args)
    require_extra("figures", "tabulate")
    if args.compare:
        print(compare([find_run(run) for run in args.compare]))
        return
    require_extra("figures", "jinja2", "umap")
    if args.laptop and args.runs_dir == Args.runs_dir:
        args.runs_dir = overnight.RUNS_DIR
    selected = read_runs(args.runs_dir)
    for preset in (preset for preset in PRESETS if getattr(args, preset)):
        selected = selected[selected[preset]]
        if selected.empty:
            raise UserError(f"{args.runs_dir} has no finished runs that were made with --{preset}")
    for quick, of_scale in selected.groupby("quick"):
        runs, about = without_shared(of_scale)
        page = Page(args.out / ("quick" if quick else "laptop" if args.laptop else ""), about, args.seeds)
        with pictures.plt.rc_context({"text.parse_math": False}):  # a $ in a name starts no formula
            make_page(page, with_labels(runs), args)
            if args.laptop and against_paper(with_labels(runs), page.folder / "nmse-against-paper.png"):
                page.sections.insert(0, "![Our NMSE against the paper's](nmse-against-paper.png)\n")
        if args.laptop:
            page.sections.insert(0, f"## The paper's claims\n\n{claims.LEGEND}\n{claims.markdown(of_scale)}\n")
        title = escape_markdown(f"Runs in {args.runs_dir}{about}")
        page.write("index.md", "\n".join([f"# {title}\n", LEGEND, *page.sections]))
        print(page.folder / "index.md")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
