"""The package as runs depend on it: its losses, and what it prints."""

import os
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import preset_runs
import pytest
from checkout import ROOT
from research import python

import masklam
from common import evaluation, pictures
from common.cli import read_json
from common.data import Dataset
from common.run import read_metrics
from common.run.flags import StageFlags

GOLDEN = Path(__file__).with_name("golden_losses.json")
UNTUNED = {  # the flags with which they were recorded
    "masklam": "--idm-mask --lam-lr 0.003 --lam-weight-decay None",
    "laom_labels": "--lam-lr 0.006 --lam-weight-decay 1 --max-offset 1",
    "laof": "--lam-lr 0.006 --lam-weight-decay 0.5 --raft-size 128",
}


@pytest.fixture(autouse=True)
def workspace(data_dir, folder, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "held_out", lambda *args: None)
    Path("data").symlink_to(data_dir)
    Path("raft.pth").symlink_to(folder / "raft.pth")


@pytest.mark.parametrize("case", read_json(GOLDEN))
def test_golden_losses(case, double_precision, monkeypatch):
    monkeypatch.setattr(Dataset, "load", lambda self, name, load=Dataset.load: load(self, name).astype(float))
    script, preset, task, *own_flags = case.split(":")
    untuned = UNTUNED.get(script, "") if preset == "laptop" else ""
    preset_runs.run(script, preset, task, " ".join([untuned, *own_flags]))
    losses = [line["loss"] for line in read_metrics(next(Path("runs").rglob("seed1")))]
    assert losses == pytest.approx(read_json(GOLDEN)[case], rel=1e-5)


def test_a_run_lists_its_networks(capsys):
    preset_runs.run("masklam", "laptop", "push", "--no-frame-codes")
    output = capsys.readouterr().out
    assert re.findall(r"  (\w+: \w+ of \S+),", output) == [
        "idm: StackEncoder of laptop_recipe/networks.py",
        "fdm: WarpModel of laptop_recipe/networks.py",
        "policy: HistoryPolicy of laptop_recipe/policy.py",
    ]
    assert f"networks.py, {9 * 64 + 65 * 2 * 8 * 8:,} parameters" in output and "your" not in output


def test_help_has_every_flag_in_its_group(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")
    with pytest.raises(SystemExit):
        python("masklam.py --laptop --help")
    page = capsys.readouterr().out
    _, _, first, *_, last = page.split("options")
    assert all(f" {flag}" in first for flag in ("--env", "--mask-source", "--quick", "--laptop"))
    assert "--warp" in last and "frames that it sees (default: 8)" in last
    assert all(f" --{name.replace('_', '-')}" in page for name in vars(masklam.Args()))


def test_help_has_the_recipes_flags_only_with_the_preset(capsys):
    with pytest.raises(SystemExit):
        python("masklam.py --help")
    listed = set(re.findall(r"^\W*--([\w-]+)", capsys.readouterr().out, re.MULTILINE))
    hidden = {name for name in vars(masklam.Args()) if name.replace("_", "-") not in listed}
    assert hidden == vars(masklam.Args()).keys() - {*vars(StageFlags()), *masklam.Args.__annotations__, "laptop"}


@pytest.mark.slow
def test_the_papers_networks_load_no_segmentation():
    program = "import sys, preset_runs; preset_runs.run('masklam', 'paper', 'push')"
    program += "; sys.exit('lamtools.segmentation' in sys.modules)"
    paths = f"{ROOT}:{ROOT}/tests/helpers"
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": paths}, check=True)


@pytest.mark.parametrize("preset", ["--laptop", "--quick"])
def test_without_actions_a_run_says_why_it_ends(preset, capsys):
    frames = np.random.default_rng(0).integers(256, size=(40, 16, 16, 3), dtype=np.uint8)
    np.savez("clips.npz", frames=frames, episode=np.arange(40) // 10)
    python("import_data.py arrays clips.npz --action none --name d --size 16 --data-dir own --workers 1")
    command = f"lapo.py --env d --data-dir own {preset} --lam-updates 1 --policy-updates 1 --batch-size 4"
    python(f"{command} --stages lam")
    assert "needs actions" not in capsys.readouterr().out
    for is_finished in (False, True):
        python(command)
        output = capsys.readouterr().out
        assert "a policy needs actions" in output and ("is finished" in output) == is_finished
    assert any(Path("runs").rglob("policy.pt")) == (preset == "--quick")
