"""The paper's experiments at a laptop's size, for reproduce.py --laptop: datasets, runs, and what they cost."""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path

from common.installation import ROOT
from common.tasks import is_meta_world
from lamtools.experiments.paper import ABLATIONS, DCS, DMW, EXTRA_METHODS, METHODS

# Folders of their own, since the datasets that a method script makes for --laptop have synthetic backgrounds.
DATA_DIR, RUNS_DIR = Path("data/overnight"), Path("runs/overnight")
DATA = "--laptop --seed 2"  # the recipe was tuned on test splits of seed 7
CONTROL_SUITE = (
    "--num-videos 4 --camera-scale 0.1 --color-scale 0.1 --action-noise 0 --expert laom --train-transitions 50000 "
    "--test-transitions 10000 --episode-length 1000 --pushes 0"
)
META_WORLD = "--num-videos 0 --train-transitions 16000 --test-transitions 6400"
SEGMENTER = ROOT / "pretrained" / "metaworld-segmenter.pt"

ONE_PER_SUITE = ["cheetah-run", "push"]
CLEAN = ["cheetah-run", "hopper-hop", "reach", "door-open"]
SWEPT = {"dcs": ["cheetah-run", "hopper-hop"], "dmw": ["push", "door-open"]}
REPEATED = ["cheetah-run", "door-open"]  # they have three seeds in the main table
SINGLE_STEP = ["walker-run"]  # MaskLAM's preset has k = 1 there, so that ablation would be the same run
BUDGETS = {"dcs": (2000, 5000, 20_000), "dmw": (250, 750, 2000)}
# With --idm-mask the IDM sees no background, whatever the loss, so what tests the loss or the mask channel is without.
UNMASKED_IDM = "--no-idm-mask"
# These are defaults since 0.30.0, so only earlier runs have them in their names. The commands keep them to find those.
NOW_DEFAULT = frozenset({"no-idm-mask", "latent-dim=128", "batch-size=32"})
# The benchmark's recipe and each method's best setting of the grid.
BENCHMARK = "--part-motion --fdm-scale 2 --lam-updates 800 --latent-dim 128 --weight-decay 0.1"
TUNED = {
    ("tuned MaskLAM", "dcs"): f"masklam.py {BENCHMARK} --batch-size 32 {UNMASKED_IDM}",
    ("tuned MaskLAM", "dmw"): f"masklam.py {BENCHMARK} --lam-lr 0.01 {UNMASKED_IDM}",
    ("tuned LAPO", "dcs"): f"lapo.py {BENCHMARK} --lam-lr 0.01 --batch-size 32",
    ("tuned LAPO", "dmw"): f"lapo.py {BENCHMARK} --lam-lr 0.01",
    ("tuned IDM", "dcs"): "baselines.idm --idm-lr 0.003 --idm-weight-decay 1.0",
    ("tuned IDM", "dmw"): "baselines.idm --idm-lr 0.01 --idm-weight-decay 1.0",
}
# Places in BUDGETS. The IDM's preset is tuned, so its entries above only name stored runs.
TUNED_BUDGETS = {"tuned MaskLAM": (1, 2), "tuned LAPO": (2,), "tuned IDM": ()}

# Estimates for one core of a 2 GHz Xeon.
DATA_MINUTES = {"dcs": 10, "dmw": 7}
CLEAN_MINUTES = 3  # for that render beside the other
MASK_MINUTES = {"dcs": 9, "dmw": 3}
STAGE_1_MINUTES = 8
BENCHMARK_MINUTES = 5  # of its short runs and controls, with their probes
SLOWER_STAGE_1 = {"laof.py": 22, "lapo_slots.py": 24, "baselines.bc": 0, "baselines.idm": 0}
POLICY_MINUTES = {"dcs": 19, "dmw": 10}  # for each label budget
IDM_MINUTES = {"dcs": 3, "dmw": 3}  # the supervised IDM learns anew from each budget
GIGABYTES = {"dcs": 0.8, "dmw": 1.3}  # for each render


def suite_of(env: str) -> str:
    return "dmw" if is_meta_world(env) else "dcs"


def experiments(methods: list[str], env: str) -> dict[str, tuple[list[str], list[str]]]:
    """Default tasks of each experiment, and its runs on `env`. methods: their commands; none: the experiment's own.

    Of experiments that share a run, the one that goes further with it comes first.
    """
    rows = {name: command.removesuffix(" --policy-scale 32") for name, command in (METHODS | EXTRA_METHODS).items()}
    table = [rows["MaskLAM@SAM-distilled" if name == "MaskLAM@SAM" else name] for name in METHODS]
    policies = [rows[name] for name in ("MaskLAM@GT", "LAPO", "BC", "IDM")]
    losses = [f"masklam.py {UNMASKED_IDM}", f"masklam.py --no-loss-mask {UNMASKED_IDM}"]
    occluded = [f"{run} --occlusion 0.75" for run in losses]
    ablations = [run for name, run in ABLATIONS.items() if "all masking" not in name]  # that is the main table's LAPO
    if env in SINGLE_STEP:
        ablations.remove(ABLATIONS["w/ k=1"])

    def stage_1(runs: list[str]) -> list[str]:
        return [run if run.startswith("baselines.") else f"{run} --stages lam" for run in runs]

    def sweep(flag: str, *values: float) -> list[str]:
        return stage_1(["masklam.py", *(f"masklam.py {flag} {value}" for value in values)])

    def with_budgets(run: str, places: tuple[int, ...] | None = None) -> str:
        counts = [str(count) for place, count in enumerate(BUDGETS[suite_of(env)]) if not places or place in places]
        return f"{run} --num-labels {' '.join(counts)}"

    tuned = [with_budgets(TUNED[name, suite_of(env)], places) for name, places in TUNED_BUDGETS.items() if places]
    return {
        "label-budget": (
            ONE_PER_SUITE,
            [with_budgets(run) for run in methods or policies] + ([] if methods else tuned),
        ),
        "main-table": (DCS + DMW, stage_1(methods or table)),
        "clean": (CLEAN, stage_1([f"{run} --no-distractors" for run in methods or policies[:2]])),
        "latent-dim": (SWEPT["dcs"], stage_1([f"{run} --latent-dim {size}" for run in losses for size in (64, 256)])),
        "occlusion": (SWEPT["dcs"], sweep("--occlusion", 0.25, 0.5, 0.75) + stage_1(occluded)),
        "mask-dilation": (SWEPT["dmw"], sweep("--mask-dilation", -3, 3)),
        "ablations": (ONE_PER_SUITE, stage_1([f"{run} {UNMASKED_IDM}" for run in ablations])),
    }


def seeds(experiment: str, env: str) -> int:
    if experiment == "ablations":
        return 2
    return 3 if experiment == "main-table" and env in REPEATED else 1


def dataset_flags(env: str, needs_clean: bool) -> list[str]:
    """Of make_dataset.py. A dataset cannot get a render later, so the tasks of `clean` always have both."""
    renders = ["--renders", "both"] if needs_clean or env in CLEAN else []
    return [*DATA.split(), *(META_WORLD if is_meta_world(env) else CONTROL_SUITE).split(), *renders]


def mask_flags(env: str) -> list[str]:
    """Of make_masks.py. Meta-World's tasks have one robot, so they share the shipped distilled segmenter."""
    return ["--student", os.path.relpath(SEGMENTER)] if is_meta_world(env) else ["--distill"]


def gigabytes(env: str) -> float:
    return GIGABYTES[suite_of(env)] * (1 + (env in CLEAN))


def core_minutes(command: str) -> int:
    """An estimate for a command of the plan, from its start."""
    words = shlex.split(command)
    script = Path(words[2] if words[1] == "-m" else words[1]).name
    suite = suite_of(words[words.index("--env") + 1])
    if script.startswith("make_dataset"):
        return DATA_MINUTES[suite] + CLEAN_MINUTES * ("both" in words)
    if script.startswith("make_masks"):
        return MASK_MINUTES["dcs" if "--distill" in words else suite]
    if script == "trained.controls":
        return BENCHMARK_MINUTES
    budgets = re.findall(r"--num-labels((?: \d+)+)", command)
    policies = len(budgets[-1].split()) if budgets else int("--stages" not in words)
    usual = BENCHMARK_MINUTES if "--part-motion" in words else STAGE_1_MINUTES
    stage_1 = SLOWER_STAGE_1.get(script, SLOWER_STAGE_1.get(f"{script}.py", usual))
    idm = IDM_MINUTES[suite] if script == "baselines.idm" else 0
    return stage_1 + policies * (idm + POLICY_MINUTES[suite])
