"""Commands, copies and programs of earlier releases mean today what they meant."""

import dataclasses
import importlib
import os
import shutil
import subprocess
import sys
import warnings
from pathlib import Path
from unittest import mock

import numpy as np
import old_versions
import pandas as pd
import planted
import pytest
import torch
from research import FAST, FIRST, edit, python, result

import masklam
from common.cli import UserError
from common.data import Dataset
from common.run import Run
from trained.control import Controller
from trained.inference import TrainedRun

pytestmark = pytest.mark.slow

ALL_STAGES = "--stages all --policy-updates 2 --decoder-updates 2"


@pytest.fixture(autouse=True)
def saved_scripts_run_here(monkeypatch):
    def execve(program, arguments, environment):
        raise ChildProcessError(" ".join(arguments[1:]))

    monkeypatch.setattr(os, "execve", execve)
    monkeypatch.setattr("common.run.run_folder.lock", lambda *args, **kwargs: mock.Mock())  # execve would free it


def begin(command):
    """Runs a command up to its first checkpoint."""

    def save_and_stop(*args, save=Run.save):
        save(*args)
        raise KeyboardInterrupt

    with mock.patch.object(Run, "save", save_and_stop), pytest.raises(KeyboardInterrupt):
        python(f"{command} --log-every 1 --checkpoint-minutes 0")


def test_a_copy_with_a_history_of_its_own(case, tmp_path):
    case("first_day")
    shutil.copy(old_versions.export("6f4c371", tmp_path / "old") / "masklam.py", "mine.py")
    edit("mine.py", "    seed: int = 1\n", "    history: int = 2\n    seed: int = 1\n")
    flags = f"--env d --quick --lam-updates 1 --probe-size 4 {ALL_STAGES}"
    frames = np.asarray(Dataset(Path("data"), "d", "test").shards[0]["video/observation"][:6])
    outcomes = []
    for history in (2, 3, 5):
        python(f"mine.py {flags} --history {history} --variant {history}")
        folder = f"runs/mine/d/{history}/seed1"
        actions = [*map(Controller(folder, "cpu"), frames), *TrainedRun(folder, "cpu").actions(frames)]
        outcomes.append([result(history, "mine")["policy-343"]["open_loop"], *np.ravel(actions)])
    assert outcomes[0] == outcomes[1] == outcomes[2]


@pytest.mark.parametrize("field", ["policy_shift: int = 2", "clip_steps: int = 0", "policy_mask: bool = True"])
@pytest.mark.parametrize("preset", ["--quick", "--laptop"])
def test_a_copys_own_field_is_no_later_flag_of_ours(field, preset, case, tmp_path):
    case("first_day")
    shutil.copy(old_versions.export("83420d9", tmp_path / "old") / "masklam.py", "mine.py")
    command = f"mine.py --env d {preset} --lam-updates 1 --probe-size 4 --batch-size 4 {ALL_STAGES}"
    python(f"{command} --variant plain")
    edit("mine.py", "    seed: int = 1\n", f"    {field}\n    seed: int = 1\n")
    python(f"{command} --variant own")
    assert result("own", "mine")["policy-343"] == result("plain", "mine")["policy-343"]


def test_a_flag_with_an_earlier_default_asks_for_a_new_run(case, tmp_path):
    case("first_day")
    old_versions.export("83420d9", tmp_path / "old")
    command = "masklam.py --env d --laptop --stages lam --lam-updates 2 --probe-size 4"
    python(f"old/{command}")
    python(f"{command} --max-offset 1")
    new = result("laptop_lam-updates=2_max-offset=1_probe-size=4")
    assert new["args"]["warp"] and "trained" in new


@pytest.mark.parametrize("updates", [10_000, 4000])  # the default of today, and of that release
def test_a_command_finds_its_run_after_a_default_has_changed(updates, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    planted.write_reaching(tmp_path / "data")
    old_versions.export("6f4c371", tmp_path / "old")
    command = "keypoint_policy.py --env reaching --actions true --keypoints-pixels 16"
    begin(f"old/{command} --policy-updates {updates}")
    (saved,) = Path().glob("runs/*/*/*/seed1/keypoint_policy.py")
    with pytest.raises(ChildProcessError, match=f"^{saved} "):
        python(f"{command} --policy-updates {updates}")
    begin(command if updates == 10_000 else f"{command} --policy-updates 5000")  # another command, so another run
    assert len(list(Path().glob("runs/keypoint_policy/*/*"))) == 2


def test_a_flag_that_has_become_the_default_finds_its_run_beside_that_of_the_former_default(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    planted.write_reaching(tmp_path / "data")
    old_versions.export("6f4c371", tmp_path / "old")
    command = "keypoint_policy.py --env reaching --actions true --keypoints-pixels 16"
    begin(f"old/{command}")
    begin(f"old/{command} --policy-updates 10000")
    (saved,) = Path().glob("runs/*/*/*policy-updates=10000*/seed1/keypoint_policy.py")
    with pytest.raises(ChildProcessError, match=f"^{saved} "):
        python(f"{command} --policy-updates 10000")


@pytest.mark.parametrize("flags", ["", "--predict-mask 0", "--predict-mask 0.1"])
def test_a_run_of_the_earlier_laptop_recipe_resumes_as_it_was(flags, case, tmp_path):
    case("first_day")
    old_versions.export("83420d9", tmp_path / "old")
    command = f"masklam.py --env d --laptop --stages lam --lam-updates 2 --probe-size 4 {flags}"
    python(f"old/{command} --runs-dir whole")
    begin(f"old/{command}")
    with pytest.raises(ChildProcessError) as replaced:
        python(command)
    python(str(replaced.value))
    resumed, whole = (torch.load(path)["model"] for path in Path().glob("*/masklam/d/*/seed1/lam.pt"))
    torch.testing.assert_close(resumed, whole, rtol=0, atol=0)


def test_main_returns_on_a_finished_older_run(case, tmp_path, capsys):
    case("first_day")
    old_versions.export("83420d9", tmp_path / "old")
    python("old/masklam.py --env d --laptop --stages lam --lam-updates 2 --variant a")
    before = result("a")
    args = dataclasses.replace(masklam.defaults("d", False, True), stages="lam", lam_updates=2, variant="a")
    masklam.main(args)
    assert "by an earlier release" in capsys.readouterr().out and result("a") == before
    for changes in ({"lam_updates": 3}, {"loss_mask": False}):
        with pytest.raises(UserError, match="was updated"):
            masklam.main(dataclasses.replace(args, **changes))


def test_an_unfinished_import_whose_log_has_another_clock(case, tmp_path):
    case("first_day")
    shutil.rmtree("data")
    for path in Path("day1-actions").iterdir():
        pd.read_csv(path).assign(timestamp=np.arange(50) / 7).to_csv(path, index=False)
    old_versions.export("6f4c371", tmp_path / "old")
    subprocess.run([sys.executable, *f"old/{FIRST}".split()], check=True)
    expected = Dataset(Path("data"), "d", "test").load("action")
    Path("data/d/test/00000.h5").unlink()
    python(FIRST)
    np.testing.assert_array_equal(Dataset(Path("data"), "d", "test").load("action"), expected)
    with pytest.raises(UserError, match="at other times"):
        python(f"{FIRST} --name new")


def test_a_controller_warns_after_an_import_of_bgr(case):
    case("first_day")
    python(f"{FIRST} --name bgr --channels bgr")
    for env in ("d", "bgr"):
        python(f"masklam.py {FAST} {ALL_STAGES} --env {env} --variant a")
    with pytest.warns(UserWarning, match="channels='bgr'"):
        controller = Controller("runs/masklam/bgr/a/seed1")
    with warnings.catch_warnings(action="error", category=UserWarning):
        controller(np.zeros((32, 32, 3), np.uint8))
        Controller("runs/masklam/bgr/a/seed1", channels="rgb")
        Controller("runs/masklam/d/a/seed1")


def test_released_figures_are_drawn(case):
    case("first_day")
    figures, teaser, ten = map(
        importlib.import_module, ["benchmarks.figures", "benchmarks.teaser", "benchmarks.ten_episodes"]
    )
    figures.draw_additions(Path("additions.png"))
    figures.main(figures.Args(Path()))
    runs = pd.DataFrame({"task": "push", "labels": "pose", "episodes": [1, 10], "success_rate": [0.1, 0.9]})
    ten.draw_budgets(Path("episodes.png"), runs)
    python(f"{FIRST} --name two --test 0.25")
    python(f"masklam.py {FAST} --env two --variant a")
    teaser.main(teaser.Args(Path("shares.png"), (Path("runs/masklam/two/a/seed1"),)))
    assert len(list(Path().glob("*.png"))) == 5
