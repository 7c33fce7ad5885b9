"""The table of experiments: the tasks, rows, seeds and data of each. rows.py says how a row is named."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from common.cli import UserError
from lamtools.experiments import benchmark, claims, label_budget, narrow
from lamtools.experiments.paper import DCS, DMW, suite_of

UNMASKED = "MaskLAM --no-loss-mask --no-mask-channel"
ALIASES = {"w/o all masking": UNMASKED, "stage 1 without masks": UNMASKED}
PAPER_ROWS = ["LAPO", "LAOM-Labels", "LAOF", "LAPO-Slots", "MaskLAM@GT", "MaskLAM@SAM"]
PAPER_EXPERIMENTS = ("label-budget", "main-table", "clean", "latent-dim", "occlusion", "mask-dilation", "ablations")
MAIN_TASKS = ["cheetah-run", "hopper-hop", "push", "pick-place"]
BENCHMARK_TASKS = ["cheetah-run", "hopper-hop", "pick-place", "door-open"]
CLEAN_TASKS = ["cheetah-run", "hopper-hop", "reach", "door-open"]  # of the paper's experiments with --laptop
ABLATIONS = ["", "--no-loss-mask", "--no-mask-channel", "--no-loss-mask --no-mask-channel", "--max-offset 1"]
ABLATIONS += ["--no-loss-mask --no-mask-channel --max-offset 1", "--input-mask"]
BOTH_LOSSES = ["", "--no-loss-mask"]
OCCLUSIONS = ["", "--occlusion 0.25", "--occlusion 0.5", "--occlusion 0.75"]

# The flags of make_dataset.py for --laptop's experiments with DAVIS backgrounds. The recipe was tuned on seed 7.
DAVIS_DATA = {
    "dcs": "--laptop --seed 2 --num-videos 4 --camera-scale 0.1 --color-scale 0.1 --action-noise 0 --expert laom "
    "--train-transitions 50000 --test-transitions 10000 --episode-length 1000 --pushes 0",
    "dmw": "--laptop --seed 2 --num-videos 0 --train-transitions 16000 --test-transitions 6400",
}
GRID_DATA = {
    "walker-run": "--train-transitions 24000 --test-transitions 4000 --shard-transitions 4000 --episode-length 500",
    "push": "--train-transitions 8000 --test-transitions 2000",
}


@dataclass(frozen=True)
class Setup:
    """The data and the folders of a group of experiments, which can therefore share runs."""

    dataset_flags: Callable[[str], str]  # of make_dataset.py, by task
    folder: str = ""  # inside data/ and runs/; without one, datasets and runs are where the scripts put them
    masks: str = "GT"  # of the rows that name none
    record: str = ""  # the name of our record in results/
    has_probes: bool = False  # whether evaluate.py --probes follows each run
    backgrounds: str = "davis"
    is_plain: bool = False  # whether its datasets and masks are those that the scripts make for themselves
    as_authors: bool = False  # whether evaluate.py --as-authors follows each policy


@dataclass(frozen=True)
class Experiment:
    tasks: list[str]
    rows: list[str]  # --methods replaces them
    runs: Callable[[str, str], list[str]] = lambda row, env: [row]  # a row on a task, with the flags of each run
    seeds: Callable[[str], int] = lambda env: 3
    setup: Setup = Setup(lambda env: "")
    further_tasks: tuple[str, ...] = ()  # only MaskLAM runs on these, and only if no tasks or rows are chosen
    repeats: Callable[[str, str], list[str]] | None = (
        None  # `runs` of the seeds after the first, unless --seeds is given
    )


PRESETS = Setup(lambda env: "--laptop", "", "SAM-distilled", "defaults", backgrounds="synthetic", is_plain=True)
PROBED = replace(PRESETS, record="paper_nmse", has_probes=True)
LABELS = Setup(label_budget.dataset_flags, "labels", "SAM-distilled", "label_budget", backgrounds="synthetic")
BENCHMARK = Setup(lambda env: DAVIS_DATA[suite_of(env)], "benchmark", "SAM-distilled", "benchmark", has_probes=True)
GRID = Setup(lambda env: f"{DAVIS_DATA[suite_of(env)]} --seed 7 {GRID_DATA.get(env, '')}", "grid", "GT", "grid", True)
STARTER = Setup(lambda env: "--starter", "", "SAM-distilled", is_plain=True, as_authors=True)
# A dataset cannot get a render later, so the tasks of `clean` always have both.
OVERNIGHT = Setup(lambda env: DAVIS_DATA[suite_of(env)] + " --renders both" * (env in CLEAN_TASKS), "overnight")


def stage_1(*variations: str) -> Callable[[str, str], list[str]]:
    """Runs that end with their probe, one with each of these flags. BC and IDM have no such stage, and train fully."""
    return lambda row, env: [
        f"{row} {flags}" + " --stages lam" * (row.partition("@")[0] not in ("BC", "IDM")) for flags in variations
    ]


def probed(row: str, env: str) -> list[str]:
    """A row's stage 1 in a folder whose name the plan knows, so that evaluate.py can follow it."""
    name, _, flags = row.partition(" ")
    if name.partition("@")[0] in ("BC", "IDM"):
        raise UserError(f"--methods {name}: it has no latent actions to probe")
    variant = "_".join(["probed", *re.findall(r"\w[\w.-]*", flags)])
    return [f"{name} --variant {variant} {flags} --stages lam"]


def crossed(first: list[str], second: list[str]) -> list[str]:
    return [f"{one} {other}" for one in first for other in second]


def paper_experiments(quick: bool) -> dict[str, Experiment]:
    """The paper's experiments at its own size, or with --quick."""
    budgets = "500 1000 2000 4000 5000" if quick else "2000 4000 8000 16000 32000 64000 128000"
    widths = ["", *(f"--latent-dim {size}" for size in (32, 64, 256, 512, 1024))]
    dilations = ["", *(f"--mask-dilation {pixels}" for pixels in (-3, -2, -1, 1, 2, 3))]

    def methods(flags: str) -> Experiment:
        wider = "" if quick else "--policy-scale 32"  # the paper gives LAOM-Labels a wider policy
        return Experiment(
            DCS + DMW, PAPER_ROWS, lambda row, env: [f"{row} {wider * row.startswith('LAOM-Labels')} {flags}"]
        )

    table = {
        "label-budget": methods(f"--num-labels {budgets}"),
        "main-table": methods(""),
        "clean": methods("--no-distractors"),
        "latent-dim": Experiment(DCS, ["MaskLAM"], stage_1(*crossed(BOTH_LOSSES, widths))),
        "occlusion": Experiment(DCS, ["MaskLAM"], stage_1(*crossed(BOTH_LOSSES, OCCLUSIONS))),
        "mask-dilation": Experiment(DMW, ["MaskLAM"], stage_1(*dilations)),
        "ablations": Experiment(DCS + DMW, ["MaskLAM"], stage_1(*ABLATIONS)),
    }
    setup = Setup(lambda env: "--quick" * quick)
    return {name: replace(experiment, setup=setup) for name, experiment in table.items()}


def starter_experiments() -> dict[str, Experiment]:
    """Ours with the scripts' own networks, which take no preset."""
    return {
        "narrow": Experiment(
            ["cheetah-run"], narrow.ROWS, narrow.runs_of, lambda env: 2, STARTER, repeats=narrow.repeats_of
        )
    }


def laptop_experiments() -> dict[str, Experiment]:
    """The paper's experiments at a laptop's size, and ours."""
    overnight = partial(Experiment, seeds=lambda env: 1, setup=OVERNIGHT)
    swept = ["cheetah-run", "hopper-hop"]

    def ablations(row: str, env: str) -> list[str]:
        """Without both masks, MaskLAM is the main table's LAPO. On the walker, its preset has k = 1 already."""
        is_repeat = [flags for flags in ABLATIONS if "--no-loss-mask --no-mask-channel" in flags]
        is_repeat += ["--max-offset 1"] if env == "walker-run" else []
        return stage_1(*(flags for flags in ABLATIONS if flags not in is_repeat))(row, env)

    return {
        "label-budget": Experiment(
            DCS, label_budget.ROWS, label_budget.runs_of, setup=LABELS, repeats=label_budget.repeats_of
        ),
        "main-table": overnight(
            DCS + DMW,
            [*PAPER_ROWS[:-1], "MaskLAM@SAM-distilled"],
            stage_1(""),
            seeds=lambda env: 3 if env in ("cheetah-run", "door-open") else 1,
        ),
        "clean": overnight(CLEAN_TASKS, ["MaskLAM", "LAPO"], stage_1("--no-distractors")),
        "latent-dim": overnight(
            swept, ["MaskLAM"], stage_1(*crossed(BOTH_LOSSES, ["--latent-dim 64", "--latent-dim 256"]))
        ),
        "occlusion": overnight(swept, ["MaskLAM"], stage_1(*OCCLUSIONS, "--no-loss-mask --occlusion 0.75")),
        "mask-dilation": overnight(
            ["push", "door-open"], ["MaskLAM"], stage_1("", "--mask-dilation -3", "--mask-dilation 3")
        ),
        "ablations": overnight(claims.TASKS, ["MaskLAM"], ablations, seeds=lambda env: 2),
        "defaults": Experiment(MAIN_TASKS, [*benchmark.TUNED, UNMASKED, "BC", "IDM"], setup=PRESETS),
        "suites": Experiment(
            DCS + DMW, ["MaskLAM", "LAPO", "BC"], seeds=lambda env: 3 if env in MAIN_TASKS else 1, setup=PRESETS
        ),
        "paper-nmse": Experiment(DCS, benchmark.TUNED, probed, lambda env: 1, PROBED),
        "claims": Experiment(claims.TASKS, [""], lambda _, env: claims.needed_rows(env), setup=PRESETS),
        "benchmark": Experiment(
            BENCHMARK_TASKS,
            [*benchmark.CONTROLS, *benchmark.TUNED, "MaskLAM-part-motion"],
            partial(benchmark.runs_of, "benchmark"),
            seeds=lambda env: 3 if env in BENCHMARK_TASKS else 1,
            setup=BENCHMARK,
            further_tasks=tuple(env for env in DCS + DMW if env not in BENCHMARK_TASKS),
        ),
        "grid": Experiment([*GRID_DATA], benchmark.TUNED, partial(benchmark.runs_of, "grid"), lambda env: 1, GRID),
    }
