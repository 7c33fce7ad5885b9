"""What only a real GPU shows: its compiler, its bfloat16, resuming on it, and runs that move to and from a CPU."""

import json

import numpy as np
import planted
import pytest
import real_gpu
import torch
from checkout import ROOT
from tiny_runs import TINY

from common.cli import read_json
from common.preflight import loads
from common.run import read_metrics

pytestmark = pytest.mark.gpu

# Two bfloat16 kernels differ by 0.5% in stage 1. The policy's targets come from its weights, and differ by 16%.
TOLERANCES = {"lam": 0.03, "policy": 0.5, "decoder-100": 0.1}

# Each of these programs runs masklam.py with the words after it.
PLAIN = "import runpy, sys; sys.argv = sys.argv[1:]; runpy.run_path(sys.argv[0], run_name='__main__')"
IN_FLOAT32 = f"import common.device; common.device.uses_bfloat16 = lambda device: False; {PLAIN}"
KILLED = f"""
import itertools, os
from torch.optim.optimizer import register_optimizer_step_post_hook
updates = itertools.count(1)
register_optimizer_step_post_hook(lambda *_: next(updates) == 12 and os._exit(9))
{PLAIN}
"""
LOADED = """
import sys, numpy
from trained.inference import TrainedRun
run, frames = TrainedRun(sys.argv[1], device=sys.argv[2]), numpy.load("frames.npy")
numpy.savez(sys.argv[2], z=run.latent_actions(frames, frames[..., 0] > 127), actions=run.actions(frames))
"""


@pytest.fixture(scope="module")
def workspace(tmp_path_factory):
    folder = tmp_path_factory.mktemp("gpu")
    planted.write(folder / "data", train=12, test=4)
    return folder


def train(workspace, variant, flags="--no-compile --device cuda", program=PLAIN, check=True):
    words = f"{TINY} --env planted --variant {variant} {flags}".split()
    real_gpu.python("-c", program, ROOT / "masklam.py", *words, cwd=workspace, check=check)
    return workspace / "runs/masklam/planted" / variant / "seed1"


def losses(run):
    return {(line["stage"], line["step"]): line["loss"] for line in read_metrics(run) if "loss" in line}


def assert_similar(losses, others):
    assert losses.keys() == others.keys()
    for (stage, step), loss in losses.items():
        assert loss == pytest.approx(others[stage, step], rel=TOLERANCES[stage]), (stage, step)


@pytest.fixture(scope="module")
def eager(workspace):
    run = train(workspace, "eager")
    assert read_json(run / "result.json")["stages"]["lam"]["gpu_gib"] > 0
    assert {stage for stage, _ in losses(run)} == {"lam", "policy", "decoder-100"}
    return run


def test_compiled_training_agrees_with_eager(workspace, eager):
    assert_similar(losses(train(workspace, "compiled", "--compile --device cuda")), losses(eager))


@pytest.mark.parametrize("case", ["masklam:lam", "masklam:policy", "laom_labels:lam"])
def test_compiled_gradients_at_the_papers_width_are_as_exact_as_eager_ones(case):
    errors = json.loads(real_gpu.python("-m", "gradient_errors", *case.split(":")).stdout.splitlines()[-1])
    assert len(errors) > 20
    assert not {name: each for name, each in errors.items() if not each["compiled"] < 0.02 + 2 * each["eager"]}


def test_bfloat16_agrees_with_float32(workspace, eager):
    exact = losses(train(workspace, "float32", program=IN_FLOAT32))
    assert exact != losses(eager)
    assert_similar(exact, losses(eager))


def test_a_killed_run_resumes(workspace, eager):
    assert torch.load(train(workspace, "killed", program=KILLED, check=False) / "lam.pt", "cpu")["step"] == 10
    assert_similar(losses(train(workspace, "killed")), losses(eager))


@pytest.mark.parametrize("trained_on", ["cuda", "cpu"])
def test_a_run_gives_the_same_on_the_other_device(trained_on, workspace, eager):
    run = eager if trained_on == "cuda" else train(workspace, "cpu", "--no-compile --device cpu")
    np.save(workspace / "frames.npy", np.random.default_rng(0).integers(256, size=(6, 32, 32, 3), dtype=np.uint8))
    for device in ("cpu", "cuda"):
        real_gpu.python("-c", LOADED, run, device, cwd=workspace)
    with np.load(workspace / "cpu.npz") as on_cpu, np.load(workspace / "cuda.npz") as on_gpu:
        for name in ("z", "actions"):
            assert np.linalg.norm(on_gpu[name] - on_cpu[name]) < 0.05 * np.linalg.norm(on_cpu[name])


def test_egl_names_the_gpu_that_trains():
    if not (loads("libEGL.so.1") and loads("libEGL_nvidia.so.0")):
        pytest.skip("EGL or the driver's library for it is not installed")
    numbers = real_gpu.python("-c", "from common.sim.egl_device import cuda_numbers; print(*cuda_numbers())").stdout
    assert "0" in numbers.split()
