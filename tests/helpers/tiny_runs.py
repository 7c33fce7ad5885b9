"""Runs of the method scripts that take seconds."""

import contextlib
import importlib
from pathlib import Path
from typing import Any

import tyro

from common.arguments import has_switch, value_of

# Frozen networks are small and random, since the real weights are not on every machine.
SCRIPTS = {
    "lapo": "",
    "laom_labels": "--lam-labels 100 --head-dim 32",
    "laof": "--batch-size 8 --world-model-width 4 --raft-iterations 1 --raft-checkpoint raft.pth",
    "lapo_slots": "--lam-labels 100 --slots-updates 10 --slot-dim 8 --renderer-dim 16 --lam-dim 32 "
    "--dino-model test_vit --dino-image-size 48",
    "masklam": "",
    "linear_lam": "",
}
TINY = (
    "--quick --lam-updates 20 --policy-updates 20 --decoder-updates 20 --batch-size 16 --latent-dim 16 "
    "--num-labels 100 --probe-size 20 --eval-episodes 1 --eval-steps 10 --log-every 5 --checkpoint-minutes 0"
)
TINY_BASELINE = (
    "--quick --policy-updates 20 --batch-size 16 --latent-dim 16 --num-labels 100 --eval-episodes 1 --eval-steps 10 "
    "--log-every 5 --checkpoint-minutes 0"
)
BASELINES = {"baselines.bc": TINY_BASELINE, "baselines.idm": f"{TINY_BASELINE} --idm-updates 20"}
CLIPS = "--encoder patch --history 4 --crop --policy-batch-size 32"
DECODE_FIRST = f"{CLIPS} --decode-first"
MASKED = "--policy-mask --pretrain-encoder --censored-loss --clip-steps 1 --policy-shift 1"
RELABELLED = f"{MASKED} --find-floor --relabel-rounds 2 --level-frames --action-gain 1.5"
SINGLE_FRAMES = "--history 1 --clip-steps 1 --policy-shift 1"
MOTION = "--warp --frame-codes --predict-later --max-offset 4 --lam-size 16"


def module_name(script: str) -> str:
    return f"robots.{script}" if script == "linear_lam" else script


def parse(script: str, *flags: str) -> Any:
    """The arguments of a tiny run."""
    module = importlib.import_module(module_name(script))
    words = [*BASELINES.get(script, f"{TINY} {SCRIPTS.get(script, '')}").split(), *flags]
    default = module.defaults(value_of(words, "env", "cheetah-run"), has_switch(words, "quick"))
    return tyro.cli(module.Args, default=default, args=words)


def run(script: str, folder: Path, *flags: str) -> None:
    """Runs a script to its end in this process, which saves it the imports."""
    module = importlib.import_module(module_name(script))
    with contextlib.chdir(folder):
        module.main(parse(script, *flags))
