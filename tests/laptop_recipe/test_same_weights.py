"""The scripts train what they trained when each held the whole recipe, which is what the records were made with."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import old_versions
import planted
import preset_runs
import pytest
import torch
from preset_runs import METHODS

import laof
import laom_labels
import lapo_slots
import masklam
from common import pictures
from trained.control import Controller

pytestmark = pytest.mark.slow

CASES = [f"{script}:{preset}:cheetah-run:" for script in METHODS for preset in ("paper", "laptop")]
CASES += ["masklam:quick:cheetah-run:"]
CASES += [f"{script}:laptop:push:--lam-size 16" for script in ("masklam", "laof")]
CASES += [f"baselines.{name}:{preset}:cheetah-run:" for name in ("bc", "idm") for preset in ("quick", "laptop")]
CASES += [
    "masklam:laptop:planted:--predict-mask 0.5 --no-mask-channel --fdm-reduction 2 --occlusion 0.3",
    "masklam:laptop:planted:--no-warp --no-frame-codes --predict-mask 0.5 --fdm-reduction 2 --latent-tanh",
    "lapo:laptop:planted:--encoder impala --idm-scale 2 --fdm-scale 2 --no-warp",
    "laom_labels:laptop:planted:--augment --max-offset 3",
]


@pytest.fixture(scope="module")
def released(tmp_path_factory, folder):
    checkout = old_versions.export("a304826", tmp_path_factory.mktemp("released"))
    planted.write(checkout / "data", train=4, test=2)
    shutil.copy(folder / "raft.pth", checkout)
    environment = os.environ | {"PYTHONPATH": str(checkout)}
    subprocess.run([sys.executable, preset_runs.__file__, *CASES], cwd=checkout, env=environment, check=True)
    return checkout


@pytest.fixture(autouse=True)
def workspace(released, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(pictures, "frame_rows", lambda *args: None)
    monkeypatch.setitem(masklam.LAPTOP_LAM, "idm_mask", True)  # the defaults of a304826
    monkeypatch.setitem(laof.DCS, "gaussian_idm", False)
    monkeypatch.setitem(laof.DCS, "raft_size", 128)
    monkeypatch.setitem(laof.LAPTOP_LAM, "raft_size", 128)
    monkeypatch.setitem(lapo_slots.LAPTOP_LAM, "slots_starts", 1)
    monkeypatch.setitem(lapo_slots.DCS, "gelu_mlp", False)
    monkeypatch.setitem(laom_labels.LAPTOP_LAM, "max_offset", 1)
    always_one = property(lambda _: 1, lambda *_: None)
    monkeypatch.setattr(laom_labels.LatentActionModel, "decoder_offset", always_one, raising=False)
    for script in METHODS:
        monkeypatch.setattr(f"{script}.LAPTOP_TUNED", None)
    monkeypatch.setattr("laptop_recipe.presets.BY_TASK", {})
    monkeypatch.setattr("baselines.idm.LAPTOP_TUNED", {"dcs": {}})
    for name in ("data", "raft.pth"):
        Path(name).symlink_to(released / name)


def weights(runs):
    saved = {path.relative_to(runs): torch.load(path) for path in runs.rglob("*.pt")}
    assert saved
    return {path: state.get("model") or state["student"] for path, state in saved.items()}


@pytest.mark.parametrize("case", CASES)
def test_same_folder_weights_and_actions(case, released):
    preset_runs.run(*case.split(":"))
    both = Path("runs"), released / f"runs/{CASES.index(case)}"
    torch.testing.assert_close(*map(weights, both), rtol=0, atol=0)
    frame = torch.randint(256, (32, 32, 3), dtype=torch.uint8).numpy()
    new, old = (Controller(next(runs.rglob("seed1")), "cpu")(frame).tolist() for runs in both)
    assert new == old


@pytest.mark.parametrize("script", METHODS)
def test_a_released_copy_trains_the_same_on_todays_package(script, released, tmp_path, monkeypatch):
    shutil.copy(released / f"{script}.py", "copied.py")
    monkeypatch.syspath_prepend(tmp_path)
    preset_runs.run("copied", "laptop", "cheetah-run")
    old = released / f"runs/{CASES.index(f'{script}:laptop:cheetah-run:')}/{script}"
    torch.testing.assert_close(weights(Path("runs/copied")), weights(old), rtol=0, atol=0)
