"""On recordings, a run says what z knows of each action column."""

import re
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import planted
import pytest
import torch
from PIL import Image
from research import FAST, python, result

from benchmarks import joints
from common import pictures
from common.cli import UserError
from common.data import Dataset
from lamtools.recordings.column_probe import ColumnProbe, changes, describe
from lamtools.recordings.ridge import ridge_predictions

IMPORT = "import_data.py videos {0}/frames --actions {0}/actions --masks {0}/masks --size 16 --test 0.3 --workers 1"
IDLE = "idle $_$ [0]"
CPU = torch.device("cpu")


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """Red shows the last `joint`, a random walk, and green the last `push`, white noise. Two takes have no actions."""
    folder, rng = tmp_path_factory.mktemp("source"), np.random.default_rng(0)
    for name in ("frames", "actions", "masks"):
        (folder / name).mkdir()
    for take in range(12):
        joint = 80 + 45 * (take % 3) + rng.integers(-6, 7, 41).cumsum()
        push = rng.integers(100, 150, 41)
        table = {"joint": joint, "push": push, IDLE: rng.normal(0, 30, 41), "mode": rng.choice(["up", "down"], 41)}
        if take > 1:
            pd.DataFrame(table | {"fixed": 3})[1:].to_csv(folder / f"actions/{take}.csv", index=False)
        np.save(folder / f"masks/{take}.npy", np.pad(np.ones((41, 12, 12), bool), ((0, 0), (2, 2), (2, 2))))
        (folder / f"frames/{take}").mkdir()
        for step, color in enumerate(zip(joint, push)):
            Image.new("RGB", (16, 16), (*color, 0)).save(folder / f"frames/{take}/{step}.png")
    python(f"{IMPORT.format(folder)} --name d --data-dir {folder}/data")
    return folder


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(pictures, "held_out", lambda *args: None)


def colors(batch):
    """A perfect z: the colors at t and t + k."""
    return batch["frames"][:, [2, -1], 0, 0].flatten(1)


def probe_of(data_dir, env="d", encode=colors):
    return ColumnProbe(encode, ["frames"], Dataset(data_dir, env, "train"), Dataset(data_dir, env, "test"), CPU)


def test_known_answers(source):
    probe = probe_of(source / "data")
    errors, control = probe.measure(4), probe.without_future().measure(4)
    assert errors["action"] == pytest.approx({"joint": 0, "push": 0, IDLE: 1, "mode": 1}, abs=0.05)
    assert errors["4-step change"] == pytest.approx({"joint": 0}, abs=0.05)
    assert control["action"] == pytest.approx({"joint": 0, "push": 1, IDLE: 1, "mode": 1}, abs=0.1)
    assert control["4-step change"] == pytest.approx({"joint": 1}, abs=0.1)
    assert probe.train_set.offset == probe.test_set.offset == 1


def test_changes_stay_within_an_episode():
    dataset = Dataset(planted.write(Path("data"), train=2, test=2, length=6), "planted", "train")
    assert changes(dataset, dataset.transitions, 4)[0].tolist() == [1, 2, 8, 9]


def test_noise_in_another_column_changes_no_prediction():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(60, 20))
    y = np.c_[x[:, 0], rng.normal(size=(60, 9))]
    assert ridge_predictions(x, y, np.arange(60), x, shared_penalty=False)[:, 0] == pytest.approx(x[:, 0], abs=1e-3)


def test_the_figure_shows_a_held_out_episode_in_the_sources_units(source):
    with mock.patch.object(pictures, "save", wraps=pictures.save) as save:
        probe_of(source / "data").measure(1, Path("actions.png"))
    axis = save.call_args.args[0].axes[1]
    assert axis.get_title() == "push: error 0.00"
    true, read = (line.get_ydata() for line in axis.lines)
    assert true == pytest.approx(pd.read_csv(source / "actions/9.csv").push, abs=0.5)
    assert read == pytest.approx(true, abs=0.5)


def test_the_advice_leaves_out_what_nothing_predicts(source, capsys):
    python(f"lapo.py {FAST} --latent-dim 16 --data-dir {source}/data --variant all")
    printed = capsys.readouterr().out
    assert f"Nothing predicts {IDLE}, mode, which" in printed
    assert re.search(r"action +1-step change *\n( +trained +untrained +no future){2}\njoint( +\d\.\d\d){6}\n", printed)
    python(f"{IMPORT.format(source)} --name d {re.search('--action-kinds .*', printed)[0]}")
    python(f"lapo.py {FAST} --latent-dim 16 --variant fewer")
    before, after = result("all", "lapo"), result("fewer", "lapo")
    del before["trained_columns"]["action"][IDLE]
    assert after["trained_columns"]["action"] == pytest.approx(before["trained_columns"]["action"])
    assert after["trained"]["nmse_per_dimension"][2] == 0 < before["trained"]["nmse_per_dimension"][2]


def test_no_advice_to_leave_out_everything_or_what_a_control_predicts():
    useless = {"action": {"x": 1.0, "y": 0.95}}
    assert "--action-kinds" not in describe({"trained": useless, "untrained": {}}, [])
    assert describe({"trained": useless, "untrained": {"action": {"x": 0.3}}}, []).endswith("--action-kinds y=still")


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize(("episodes", "length"), [(1, 1), (1, 3), (1, 4), (2, 2), (5, 1)])
def test_tiny_recordings(episodes, length):
    planted.write(Path("data"), train=episodes, test=1, length=length, shards=1)
    errors = probe_of(Path("data"), "planted").measure(4, Path("actions.png"))
    assert list(errors) == (["action"] if episodes * length >= 4 else [])
    assert not probe_of(Path("data"), "planted", lambda batch: colors(batch) * torch.nan).measure(4)


def test_a_run_that_is_stopped_in_the_report_gives_it_on_resuming(source):
    command = f"masklam.py {FAST} --data-dir {source}/data --variant x --predict-later --max-offset 3"
    with (
        mock.patch("lamtools.recordings.column_probe.draw_actions", side_effect=InterruptedError),
        pytest.raises(InterruptedError),
    ):
        python(command)
    python(command)
    for name in ("untrained_columns", "trained_columns", "trained_columns_without_future"):
        assert list(result("x")[name]) == ["action", "3-step change"]


@pytest.mark.slow
@pytest.mark.usefixtures("real_figures")
def test_the_figure_and_the_animation_of_a_run(source):
    python(f"masklam.py {FAST} --data-dir {source}/data --variant x")
    run = Path("runs/masklam/d/x/seed1")
    assert Image.open(run / "actions.png").width > 500

    joints.main(joints.Args(run, ("j*",)))
    assert Image.open("joints.gif").n_frames == 20
    with pytest.raises(UserError, match="has only joint, push"):
        joints.main(joints.Args(run, ("knee",)))
