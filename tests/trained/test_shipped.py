"""The cheetahs in pretrained/, and their video."""

import contextlib
import re
import shutil

import av
import numpy as np
import pytest

from benchmarks import animation, cheetahs
from common.cli import UserError
from common.sim.envs import make_test_env
from trained.control import Controller
from trained.inference import TrainedRun
from trained.loading import SHIPPED, find_run


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_they_take_at_most_12_mb():
    assert 0 < sum(path.stat().st_size for path in SHIPPED.glob("*-cheetah/*")) <= 12e6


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
    (tmp_path / "masklam.py").write_text(source.replace("z = self.idm(", "z = -self.idm("))
    monkeypatch.setattr("trained.loading.ROOT", tmp_path)
    with pytest.raises(UserError, match=r"masklam\.py was edited, and the shipped run masklam-cheetah"):
        TrainedRun("masklam-cheetah")


def test_todays_scripts_still_fit_their_weights():
    controller = Controller("masklam-cheetah", "cpu")
    with contextlib.closing(make_test_env(controller.meta, "distractor", None, 60)) as env:
        frames, returns = animation.play(controller, env, "distractor", 0, 60)
    assert returns[-1] > 3  # random actions give less than 1

    masks = TrainedRun("masklam-cheetah", "cpu").masks(frames)
    assert 0.02 < masks.mean() < 0.08
    for name in cheetahs.RUNS.values():
        run = TrainedRun(name, "cpu")
        predicted = run.next_frames(frames, run.latent_actions(frames, masks), masks)
        error, without_motion = (
            np.square(each - frames[1:].astype(float))[masks[1:]] for each in (predicted, frames[:-1])
        )
        assert error.mean() < 0.9 * without_motion.mean(), name

        counted, motion = cheetahs.what_z_holds(run, frames)
        shows_background = [(each[~masks[1:]] < 250).any() for each in (counted, motion)]
        assert shows_background == [name == "lapo-cheetah", True]  # no mask hides either flow


@pytest.mark.slow
def test_the_demo_films_both(tmp_path, capsys):
    cheetahs.main(cheetahs.Args(tmp_path / "both.mp4", steps=11))
    assert re.search(r"LAPO \d+ and MaskLAM \d+", capsys.readouterr().out)
    with av.open(tmp_path / "both.mp4") as video:
        assert [frame.to_ndarray(format="rgb24").shape for frame in video.decode()] == [(2 * 296, 3 * 256, 3)] * 5
