"""The cheetahs in pretrained/, and their video."""

import contextlib
import shutil

import numpy as np
import pytest
import torch

from benchmarks import animation
from common import installation
from common.cli import UserError, read_json
from common.sim.envs import make_test_env
from lamtools.experiments.records import describe
from laptop_recipe.foreground import Foreground
from trained.control import Controller
from trained.inference import TrainedRun
from trained.loading import SHIPPED, find_run


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("pair", ["cheetah", "quickstart"])
def test_they_take_at_most_12_mb(pair):
    assert 0 < sum(path.stat().st_size for path in SHIPPED.glob(f"*-{pair}/*")) <= 12e6


def test_a_folder_of_the_same_name_comes_first(tmp_path):
    assert find_run("lapo-cheetah") == SHIPPED / "lapo-cheetah"
    (tmp_path / "lapo-cheetah").mkdir()
    with pytest.raises(UserError, match=r"^lapo-cheetah is no run"):
        TrainedRun("lapo-cheetah")


def test_a_copy_of_one_loads():
    shutil.copytree(SHIPPED / "masklam-cheetah", "copy")
    frame = np.full((64, 64, 3), 100, np.uint8)
    np.testing.assert_array_equal(Controller("copy", "cpu")(frame), Controller("masklam-cheetah", "cpu")(frame))


def test_an_edit_of_their_script_is_named(tmp_path, monkeypatch):
    source = (SHIPPED.parent / "masklam.py").read_text()
    (tmp_path / "masklam.py").write_text(source.replace("return self.idm(", "return -self.idm("))
    monkeypatch.setitem(installation.SCRIPTS, "masklam", tmp_path / "masklam.py")
    with pytest.raises(UserError, match=r"masklam-cheetah: with \S+masklam\.py, its latent actions differ"):
        TrainedRun("masklam-cheetah")


def test_todays_scripts_still_fit_their_weights():
    controller = Controller("masklam-cheetah", "cpu")
    with contextlib.closing(make_test_env(controller.meta, "distractor", None, 60)) as env:
        frames, returns = animation.play(controller, env, "distractor", 0, 60)
    assert returns[-1] > 3  # random actions give less than 1

    masks = TrainedRun("masklam-cheetah", "cpu").masks(frames)
    assert 0.02 < masks.mean() < 0.08
    for name in ("lapo-cheetah", "masklam-cheetah"):
        run = TrainedRun(name, "cpu")
        predicted = run.next_frames(frames, run.latent_actions(frames, masks), masks)
        error, without_motion = (
            np.square(each - frames[1:].astype(float))[masks[1:]] for each in (predicted, frames[:-1])
        )
        assert error.mean() < 0.9 * without_motion.mean(), name


def test_each_episode_of_the_demo_has_its_own_return(monkeypatch):
    def play(controller, env, render, seed, steps):
        return np.zeros((steps, 64, 64, 3), np.uint8), np.full(steps, next(totals))

    totals = iter([3, 40])
    monkeypatch.setattr(animation, "play", play)
    run = find_run("lapo-quickstart")
    (picture,) = animation.draw_row(run, "LAPO", animation.Args(run, episodes=2, steps=1, returns=True))
    headers = [animation.draw_header(title, animation.WIDTH) for title in ("LAPO: return 3", "LAPO: return 40")]
    np.testing.assert_array_equal(picture[: animation.HEADER], np.hstack(headers))


@pytest.mark.parametrize("method", ["LAPO", "MaskLAM"])
def test_the_quick_starts_record_has_the_shipped_run(method):
    name, root = f"{method.lower()}-quickstart", SHIPPED.parent
    record = read_json(root / "benchmarks/results/quickstart_cpu.json")
    runs = [run for run in record["runs"] if f"{method.lower()}.py" in run["command"]]
    shipped = describe(find_run(name))
    assert all(shipped[part] == runs[0][part] for part in ("command", "commit", "trained", "policy-500"))
    assert TrainedRun(name, "cpu").latent_actions(np.zeros((2, 64, 64, 3), np.uint8)).shape == (1, 128)


def test_a_runs_folder_may_begin_with_a_tilde(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert find_run("~/runs/mine") == tmp_path / "runs/mine"


def test_a_change_of_what_the_policy_sees_of_the_agent_is_noticed(monkeypatch):
    with torch.autocast("cpu", torch.bfloat16):  # which is no change
        Controller("masklam-cheetah", "cpu")
    forward = Foreground.forward
    gains = torch.tensor([-1, -1, -1, 1])[:, None, None]
    monkeypatch.setattr(Foreground, "forward", lambda *args: gains * forward(*args))
    with pytest.raises(UserError, match="on masked frames differ"):
        Controller("masklam-cheetah", "cpu")
