"""Copies of the scripts of 0.45.2 keep working through the helpers that docs/api.md promises."""

import shutil
import subprocess
from pathlib import Path

import numpy as np
import planted
import preset_runs
import pytest
import torch
from checkout import ROOT, require_git
from stored_formats import expected, unpack

from common import evaluation, pictures
from common.cli import UserError, read_json, write_json
from trained.inference import TrainedRun

pytestmark = pytest.mark.slow

RELEASE = "db17e84"
CASES = [(script, preset, "") for script in preset_runs.METHODS for preset in ("quick", "laptop")]
CASES += [("masklam", "laptop", flags) for flags in ("--keypoint-flow", "--part-motion --predict-mask 1")]


@pytest.mark.parametrize(("script", "preset", "flags"), CASES)
def test_a_copy_trains_and_its_run_loads(script, preset, flags, folder, tmp_path, monkeypatch):
    require_git("the scripts of an earlier release")
    shown = subprocess.run(["git", "show", f"{RELEASE}:{script}.py"], cwd=ROOT, capture_output=True)
    if shown.returncode:
        pytest.skip(f"this clone lacks the commit {RELEASE}")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "frame_rows", lambda *args: None)
    Path("mine.py").write_bytes(shown.stdout)
    Path("raft.pth").symlink_to(folder / "raft.pth")
    planted.write(Path("data"), train=4, test=2)

    preset_runs.run("mine", preset, "push", f"--variant x {flags}")
    result = read_json(Path("runs/mine/planted/x/seed1/result.json"))
    assert result["policy-40"]["open_loop"] > 0
    run = TrainedRun("runs/mine/planted/x/seed1", device="cpu")  # which compares its outputs with the stored ones
    frames, masks = torch.randint(256, (6, 32, 32, 3)).byte().numpy(), torch.ones(6, 32, 32).bool().numpy()
    assert run.latent_actions(frames, masks).shape == (5, 8) and run.actions(frames).shape == (6, 2)


def test_the_run_of_an_older_copy_opens_with_a_new_copy(tmp_path, monkeypatch):
    monkeypatch.chdir(unpack("1b134ac", tmp_path))
    run = Path("runs/masklam/cheetah-run/paper/seed1")
    write_json(run / "result.json", read_json(run / "result.json") | {"script": "mine", "is_copy": True})
    with pytest.raises(UserError, match=r"mine\.py does not import .*'initialize'"):
        TrainedRun(run, "cpu", script=shutil.copy(run / "masklam.py", "mine.py"))
    stored, trained = expected(run), TrainedRun(run, "cpu", script=shutil.copy(ROOT / "masklam.py", "mine.py"))
    np.testing.assert_allclose(trained.latent_actions(stored["frames"], stored["masks"]), stored["z"], atol=1e-4)
