"""The package as runs depend on it: its losses, its place in a run's identity, and what it prints."""

import dataclasses
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

import numpy as np
import preset_runs
import pytest
import torch
from checkout import ROOT
from research import edit, python

import lapo
import masklam
from baselines import skeleton
from common import evaluation, pictures
from common.cli import UserError, read_json
from common.data import Dataset
from common.run import read_metrics
from laptop_recipe import flags
from trained.inference import TrainedRun
from trained.loading import saved_package

GOLDEN = Path(__file__).with_name("golden_losses.json")  # as a304826 computes them
UNTUNED = {  # the flags of docs/upgrading.md, for the tasks of these cases
    "masklam": "--lam-lr 0.003 --lam-weight-decay None",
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
    monkeypatch.setitem(masklam.LAPTOP_LAM, "idm_mask", True)  # the default of a304826
    script, preset, task, *own_flags = case.split(":")
    untuned = UNTUNED.get(script, "") if preset == "laptop" else ""
    preset_runs.run(script, preset, task, " ".join([untuned, *own_flags]))
    losses = [line["loss"] for line in read_metrics(next(Path("runs").rglob("seed1")))]
    assert losses == pytest.approx(read_json(GOLDEN)[case], rel=1e-5)


def test_copies_inherit_no_new_field():
    """It would take the place of a user's own field of that name."""
    assert [len(dataclasses.fields(each)) for each in (flags.RunFlags, flags.LaptopFlags)] == [13, 12]
    assert [len(dataclasses.fields(each)) for each in (flags.PolicyFlags, flags.ControlFlags)] == [2, 2]


def test_an_edit_of_the_package_is_other_code(monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    shutil.copytree(ROOT / "laptop_recipe", "laptop_recipe", ignore=shutil.ignore_patterns("__pycache__"))
    edit("laptop_recipe/networks.py", "return mlp(", "return 0 * mlp(")
    command = "lapo.py --env planted --laptop --stages lam --lam-updates 1 --variant x"
    with saved_package(Path(), ["laptop_recipe/networks.py"]):
        python(command)
    with pytest.raises(UserError, match=r"laptop_recipe/networks\.py was edited"):
        python(command)
    assert not TrainedRun("runs/lapo/planted/x/seed1").latent_actions(np.ones((2, 32, 32, 3), np.uint8)).any()


def test_after_an_update_of_the_package_a_users_module_stays_where_it_is(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    Path("table.txt").touch()
    Path("table.py").write_text("open(__file__[:-2] + 'txt').close()")
    shutil.copy(ROOT / "lapo.py", "mine.py")
    edit("mine.py", "import math", "import math, table")
    python("mine.py --env planted --laptop --stages lam --lam-updates 1 --variant x")
    edit("runs/mine/planted/x/seed1/laptop_recipe/networks.py", "return mlp(", "return 0 * mlp(")
    del sys.modules["table"]
    assert not TrainedRun("runs/mine/planted/x/seed1").latent_actions(np.ones((2, 32, 32, 3), np.uint8)).any()


@pytest.mark.parametrize(
    ("laptop", "shapes"), [(False, [(2, 24, 16, 16), (2, 12, 16, 16)]), (True, [(2, 7, 4, 16, 16), (2, 3, 16, 16)])]
)
def test_a_programs_own_networks_get_the_released_inputs(laptop, shapes):
    model, seen = masklam.LatentActionModel(masklam.defaults("mine", not laptop, laptop), 16, 2), []
    for network in (model.idm, model.fdm):
        network.register_forward_pre_hook(lambda module, inputs: seen.append(inputs[0].shape))
    window = torch.rand(2, 7, 4, 16, 16)
    model.predict(window, model.infer(window))
    assert seen == shapes


def test_a_run_lists_its_networks(capsys):
    preset_runs.run("masklam", "laptop", "push", "--no-frame-codes")
    output = capsys.readouterr().out
    assert re.findall(r"  (\w+: \w+ of \S+),", output) == [
        "idm: Encoder of masklam.py",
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
    assert "--warp" in last and "frames that the policy sees (default: 8)" in last
    assert all(f" --{name.replace('_', '-')}" in page for name in vars(masklam.Args()))


@pytest.mark.slow
def test_the_papers_networks_load_no_segmentation():
    program = "import sys, preset_runs; preset_runs.run('masklam', 'paper', 'push')"
    program += "; sys.exit('segmentation' in sys.modules)"
    paths = f"{ROOT}:{ROOT}/tests/helpers"
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": paths}, check=True)


@pytest.mark.parametrize("preset", ["--laptop", "--quick"])
def test_without_actions_a_run_says_why_it_ends(preset, capsys):
    np.savez("clips.npz", frames=np.ones((40, 16, 16, 3), np.uint8).cumsum(0, np.uint8), episode=np.arange(40) // 10)
    python("import_data.py arrays clips.npz --action none --name d --size 16 --data-dir own --workers 1")
    command = f"lapo.py --env d --data-dir own {preset} --lam-updates 1 --policy-updates 1 --batch-size 4"
    python(f"{command} --stages lam")
    assert "needs actions" not in capsys.readouterr().out
    for is_finished in (False, True):
        python(command)
        output = capsys.readouterr().out
        assert "a policy needs actions" in output and ("is finished" in output) == is_finished
    assert any(Path("runs").rglob("policy.pt")) == (preset == "--quick")


@pytest.mark.parametrize(("name", "env"), [("LAPTOP", "mine"), ("LAPTOP_DCS", "cheetah-run"), ("LAPTOP_DMW", "push")])
def test_a_program_replaces_a_table_in_one_script(name, env):
    with mock.patch.object(masklam, name, getattr(masklam, name) | {"history": 5}):
        assert masklam.defaults(env, False, True).history == 5 != lapo.defaults(env, False, True).history


@pytest.mark.parametrize(
    ("script", "owner", "stage"),
    [("lapo", lapo, "decode_videos"), ("lapo", lapo, "clone_actions"), ("baselines.bc", skeleton, "clone_actions")],
)
def test_a_program_wraps_a_stage_in_its_script(script, owner, stage):
    with mock.patch.object(owner, stage, wraps=getattr(owner, stage)) as wrapper:
        preset_runs.run(script, "laptop", "push")
    assert wrapper.call_count == 1 and any(Path("runs").rglob("policy-40.pt"))
