"""What a benchmark record says about its own origin, and the flags that repeat its runs."""

from __future__ import annotations

import shlex
import sys
from importlib.metadata import version
from pathlib import Path
from typing import Any

import torch

from common.device import machine
from common.installation import code_version
from common.tasks import TASKS

# What its policies had on all tasks of the Control Suite up to 0.40.0.
UNIFORM_POLICY = "--no-level-frames --action-gain 1"
# What --laptop had in 0.29.1, by suite: in stages 1 and 2 of lapo.py and masklam.py, and in all policies.
FORMER_LAM = {
    "dcs": "--latent-dim 1024 --probe-size 2400 --lam-updates 1800 --batch-size 64 --decoder-updates 8000",
    "dmw": "--latent-dim 512 --probe-size 1000 --lam-updates 2000 --decoder-updates 8000",
}
FORMER_POLICY = {"dcs": f"--num-labels 20000 --policy-updates 9000 --eval-envs 10 {UNIFORM_POLICY}"}
# What --laptop had on both suites before it took each method's tuned settings.
UNTUNED = {
    "lapo.py": "--lam-lr 0.003 --lam-weight-decay None --warp --max-offset 4",
    "masklam.py": "--lam-lr 0.003 --lam-weight-decay None --max-offset 4",
    "-m baselines.idm": "--idm-lr 0.002 --idm-weight-decay None --idm-shift 0 --no-idm-censored-loss",
}


def untuned(command: str) -> str:
    """A command of --laptop on a suite's task, without the tuned settings. Its own flags overrule."""
    script, _, own_flags = command.partition(" --")
    return f"{script} {UNTUNED[script]} --{own_flags}" if script in UNTUNED else command


def with_former_preset(command: str, env: str) -> str:
    """A command of LAPO, MaskLAM or BC with the --laptop of 0.29.1, which made the records. Its own flags overrule."""
    if "--laptop" not in command.split():
        return command
    script, _, own_flags = command.partition(" --")
    suite = TASKS[env].suite if env in TASKS else ""
    flags = FORMER_POLICY.get(suite, "").split()
    flags += FORMER_LAM.get(suite, "").split() if script in ("lapo.py", "masklam.py") else []
    flags += ["--idm-mask"] if script == "masklam.py" else []
    command = " ".join([script, *flags, f"--{own_flags}"])
    return untuned(command) if suite else command


def origin(*packages: str) -> dict[str, Any]:
    """The command, commit and processor of this process, and the versions of `packages`."""
    return {
        "command": shlex.join(["python", *sys.orig_argv[1:]]),
        "commit": code_version(Path(__file__)),
        "machine": machine(torch.device("cpu")),
        "versions": {package: version(package) for package in packages},
    }
