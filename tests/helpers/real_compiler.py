"""Compares compiled with eager training, for the paper's networks at full width under bfloat16 autocast.

    PYTHONPATH=. python tests/helpers/real_compiler.py [SCRIPT...]

Too slow for CI. RAFT has random weights and one iteration.
"""

import contextlib
import sys
import tempfile
import warnings
from pathlib import Path
from unittest import mock

import planted
import preset_runs
import shortcuts
import torch
from torch._inductor import config
from torchvision.models.optical_flow import raft_large

from common.run import read_metrics

SIZES = {
    "batch_size": 2,
    "raft_checkpoint": Path("raft.pth"),
    "raft_iterations": 1,
    "lam_labels": 4,
    "num_labels": (4,),
}
# No weight moves, or Adam would amplify one stage's rounding for the next.
SIZES |= {f"{stage}_lr": 0.0 for stage in ("slots", "lam", "policy")}


def compare(script):
    for mode in ("compile", "no-compile"):
        with contextlib.redirect_stdout(sys.stderr):
            preset_runs.run(script, "paper", "cheetah-run", f"--{mode} --variant {mode} --cpu-bfloat16", 1, SIZES)
    for compiled, eager in zip(*map(read_metrics, sorted(Path("runs", script).glob("*/*/seed1"))), strict=True):
        pairs = [f"{name} {compiled[name]:.5g} (eager {eager[name]:.5g})" for name in ("loss", "gradient")]
        print(script, compiled["stage"], *pairs, flush=True)


if __name__ == "__main__":
    warnings.filterwarnings("error", "torch.compile failed")
    with (
        tempfile.TemporaryDirectory() as folder,
        contextlib.chdir(folder),
        shortcuts.taken(),
        config.patch(fallback_random=True),  # the same augmentations
        mock.patch("common.device.is_mixed", lambda device, cpu_bfloat16: cpu_bfloat16),
        mock.patch("common.evaluation.probe", return_value={}),
        mock.patch("common.pictures.held_out"),
    ):
        planted.write(Path("data"), train=4, test=2, size=64, length=2)
        torch.save(raft_large().state_dict(), "raft.pth")
        for script in sys.argv[1:] or preset_runs.METHODS:
            compare(script)
