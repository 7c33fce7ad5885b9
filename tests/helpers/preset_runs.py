"""Tiny runs with the flags that a preset has on a suite. As a program, it makes the runs SCRIPT:PRESET:TASK:FLAGS."""

import dataclasses
import importlib
import sys
from pathlib import Path
from unittest import mock

import tyro

METHODS = ("lapo", "masklam", "laom_labels", "laof", "lapo_slots")
PRESETS = ("paper", "quick", "laptop")
SHORT = {"batch_size": 4, "probe_size": 1, "num_labels": (40,), "lam_labels": 40, "log_every": 1}
SHORT |= {"checkpoint_minutes": 0, "device": "cpu", "compile": False}
NARROW = {"idm_scale": 1, "fdm_scale": 1, "policy_scale": 1, "latent_dim": 8, "head_dim": 8, "world_model_width": 2}
NARROW |= {"raft": "small", "raft_iterations": 1, "raft_checkpoint": Path("raft.pth"), "slot_dim": 8, "lam_dim": 8}
NARROW |= {"dino_model": "test_vit", "dino_weights": "random", "dino_image_size": 32, "renderer_dim": 8}


def run(script, preset, task, flags="", updates=2, sizes=NARROW):
    """Trains on the planted dataset of the working folder."""
    module = importlib.import_module(script)
    default = module.defaults(task, preset == "quick", *[True] * (preset == "laptop"))
    changes = {name: value for name, value in (SHORT | sizes).items() if name in vars(default)}
    changes |= {name: updates for name in vars(default) if name.endswith("_updates")}
    changes |= {name: 8 for name in ("policy_batch_size", "flow_transitions") if vars(default).get(name)}
    default = dataclasses.replace(default, env="planted", **changes)
    module.main(tyro.cli(module.Args, default=default, args=flags.split()))


if __name__ == "__main__":
    import shortcuts

    with shortcuts.taken(), mock.patch("common.pictures.frame_rows"):
        for number, case in enumerate(sys.argv[1:]):
            *names, flags = case.split(":")
            run(*names, f"{flags} --runs-dir runs/{number}")
