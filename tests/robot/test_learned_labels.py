"""label_actions.py with the learned code and with another dataset's labels, and what it says about its errors."""

import shutil
from dataclasses import replace
from pathlib import Path
from unittest import mock

import flying
import numpy as np
import pandas as pd
import pytest
from pose_code import pose_code_only

import evaluate
from common import action_columns
from common.action_columns import Column
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset, open_arrays
from robots import borrowed, coverage, keypoint_policy, label_actions, learned_code
from robots.label_actions import learned_coder
from trained.control import Controller

ARGS = label_actions.Args("task", align=False)
PLAY = Path("data/play")
BORROWING = replace(ARGS, labels_from=(PLAY,))


@pytest.fixture(autouse=True)
def small_search(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(label_actions, "BLURS", (1 / 8,))
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    with pose_code_only():
        yield


def learning():
    return mock.patch.object(label_actions, "learned_coder", learned_coder)


def inferred(args):
    """The train split's actions in the source's units, (T, 4)."""
    label_actions.main(args)
    dataset = Dataset(args.data_dir, args.env, "train")
    actions = dataset.inferred_actions(args.name)[0]
    values = action_columns.decode(action_columns.from_meta(dataset.meta), actions)
    return np.stack([values[column.name] for column in flying.COLUMNS], axis=1)


def motion_nmse(actions, true):
    return np.nanmean(np.square(actions - true)[:, :3]) / np.nanvar(true[:, :3], 0).mean()


@pytest.mark.slow
def test_the_learned_code_holds_far_from_the_labelled_poses():
    true = flying.write(Path("data/task"), labelled=6)
    with learning():
        learned = inferred(replace(ARGS, name="learned", code_updates=200))
    assert motion_nmse(learned, true) < min(0.25, motion_nmse(inferred(ARGS), true) / 2)


@learning()
def test_a_rerun_learns_the_same_code():
    flying.write(Path("data/task"), train=4, labelled=3)
    args = replace(ARGS, code_updates=2)
    before = inferred(args)
    Path("data/task/train/00000.actions-inferred.h5").unlink()
    np.testing.assert_array_equal(inferred(args), before)


def test_joined_datasets_are_read_in_any_order():
    flying.write(Path("data/task"), train=2, labelled=2, length=5)
    flying.write(PLAY, train=2, labelled=2, length=5, seed=1)
    own, play = (Dataset(Path("data"), name, "train") for name in ("task", "play"))
    frames = np.concatenate([dataset.load("video/observation") for dataset in (own, play)])
    index = np.array([[14], [3], [20], [0]])
    np.testing.assert_array_equal(borrowed.Joined(own, [play]).read("frames", index), frames[index])


@pytest.mark.slow
def test_a_policy_from_videos_without_any_action_and_play(capsys):
    true = flying.write(Path("data/task"), train=8)
    flying.write(PLAY, train=24, labelled=24, seed=1)
    with pytest.raises(UserError, match="--labels-from"):
        label_actions.main(ARGS)
    assert motion_nmse(inferred(replace(BORROWING, export=Path("out"))), true) < 0.3
    assert list(pd.read_csv("out/train/00000.csv").columns[2:]) == ["dx", "dy", "dz", "grip"]

    args = keypoint_policy.Args(env="task", variant="v", align=False, keypoints_updates=2, policy_updates=2)
    with pytest.raises(UserError, match="no labelled transitions to clone"):
        keypoint_policy.main(replace(args, labelled_only=True))
    keypoint_policy.main(args)
    assert "trains on 192 transitions" in capsys.readouterr().out  # none of the play
    run = Path("runs/keypoint_policy/task/v/seed1")
    controller = Controller(run, "cpu")
    assert controller.columns == ["dx", "dy", "dz", "grip"]
    assert controller(flying.draw(np.array([0, 0, 1]), True)[0])[3] in (-1, 1)
    assert evaluate.main(evaluate.Args(run, device="cpu"))["open_loop"] is None


@pytest.mark.slow
def test_fingers_are_learned_from_play_where_the_parts_miss_them(monkeypatch):
    fit_parts = learned_code.LearnedCode.fit_parts
    monkeypatch.setattr(learned_code.LearnedCode, "fit_parts", lambda code, dataset, _: fit_parts(code, dataset, 1))
    monkeypatch.setattr(label_actions, "CODE_DIM", 4)
    true = flying.write(Path("data/task"))
    flying.write(PLAY, train=40, labelled=40, seed=1)
    with learning():
        actions = inferred(replace(BORROWING, code_updates=600))
    assert np.nanmean(np.abs(actions - true)[:, 3] / 2) < 0.03


@pytest.mark.slow
def test_borrowed_labels_are_converted_and_help_beside_the_datasets_own():
    true = flying.write(Path("data/task"), labelled=4)
    columns = [Column("grip", "switch"), Column("dy", low=-3, high=1), Column("dx", low=-1, high=2), Column("dz")]
    flying.write(PLAY, labelled=24, columns=columns, seed=1)
    actions = inferred(replace(BORROWING, name="both"))
    assert motion_nmse(actions, true) < min(0.3, motion_nmse(inferred(ARGS), true) / 2)
    np.testing.assert_array_equal(actions[:100], true[:100])

    label_actions.main(replace(BORROWING, name="none", num_episodes=0))
    assert not len(Dataset(Path("data"), "task", "train").inferred_actions("none")[1])
    flying.write(PLAY, labelled=24, columns=columns, seed=2)
    with pytest.raises(UserError, match="labels_from was"):
        label_actions.main(replace(BORROWING, name="both"))


def test_good_borrowed_labels_do_not_hide_the_errors_on_the_datasets_own():
    flying.write(Path("data/task"), train=4, labelled=4)
    flying.write(PLAY, labelled=24, seed=1)
    arrays = open_arrays(path := Path("data/task/train/00000.h5"))
    write_arrays(path, arrays | {"action": -arrays["action"]})
    label_actions.main(BORROWING)
    assert read_json(Path("data/task/actions-inferred.quality.json"))["cross_validation_nmse"] > 1


def test_each_column_comes_from_the_first_dataset_that_moves_it(capsys):
    flying.write(Path("data/task"), train=2, length=5)
    still = [*flying.COLUMNS[:3], Column("grip", "still", low=1, high=1)]
    flying.write(Path("data/still"), train=2, labelled=2, length=5, columns=still)
    flying.write(PLAY, train=2, labelled=2, length=5, columns=[Column("dx", low=-3, high=3), *flying.COLUMNS[1:]])
    own = Dataset(Path("data"), "task", "train")
    borrowed.open_all([Path("data/still"), PLAY], own)
    assert action_columns.from_meta(own.meta) == flying.COLUMNS
    assert "dx is taken to have the same units, although it spans -3 to 3, not -1 to 1" in capsys.readouterr().out


def test_borrowed_columns_are_refused_once_the_dataset_has_its_own():
    flying.write(Path("data/task"), train=4)
    flying.write(PLAY, train=4, labelled=4)
    label_actions.main(BORROWING)
    meta = Path("data/task/meta.json")
    write_json(meta, read_json(meta) | action_columns.to_meta([*flying.COLUMNS[1:], flying.COLUMNS[0]]))
    with pytest.raises(UserError, match=r"the true actions of .* have changed"):
        Dataset(Path("data"), "task", "train").inferred_actions("inferred")


def with_column(**changes):
    return action_columns.to_meta([replace(flying.COLUMNS[0], **changes), *flying.COLUMNS[1:]])


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (with_column(name="x"), "its action columns are x, dy, dz, grip, not dx, dy, dz, grip"),
        (with_column(low=-57, high=57), "dx has other units.*: -57 to 57, not -1 to 1"),
        (with_column(low=2, high=4), "dx has other units"),
        (with_column(kind="switch"), "dx is a switch column"),
        (with_column(kind="still", low=250, high=250), "dx rests at 250"),
        (with_column(merge="sum"), "dx was merged by sum"),
        ({"image_size": 64}, "its frame size is 64"),
        ({"source_shapes": [[480, 640]]}, "its aspect ratio is 1.33"),
        ({"action_dim": 0}, "has no actions"),
    ],
)
def test_a_dataset_that_does_not_fit_is_refused_by_name(changes, message):
    for folder, extra in ((Path("data/task"), {}), (PLAY, changes)):
        flying.write(folder, train=2, labelled=2, length=5)
        write_json(folder / "meta.json", read_json(folder / "meta.json") | {"source_shapes": [[96, 96]]} | extra)
    with pytest.raises(UserError, match=f"--labels-from {PLAY}: .*{message}"):
        label_actions.main(BORROWING)


def test_other_frame_rates_folders_and_masks_are_refused():
    for folder, fps in ((Path("data/task"), 10), (PLAY, 30)):
        flying.write(folder, train=2, labelled=2, length=5)
        np.savez(folder / "train/00000.source.npz", time=np.tile(np.arange(6) / fps, 2))
    shutil.copytree("data/task", "data/bare")
    arrays = open_arrays(path := Path("data/bare/train/00000.h5"))
    write_arrays(path, {name: array for name, array in arrays.items() if name != "video/mask"})
    own = Dataset(Path("data"), "task", "train")
    cases = {"play": "its frame rate is 30", "task": "used already", "": "no meta.json", "bare": "no gt masks"}
    for name, message in cases.items():
        with pytest.raises(UserError, match=message):
            borrowed.open_all([Path("data", name)], own)


def test_distant_recordings_are_named_and_one_of_each_place_is_suggested():
    flying.write(Path("data/task"), train=10, labelled=2, length=5)
    dataset = Dataset(Path("data"), "task", "train")
    places = np.array([0, 1, 1, 20, 20, 20, -12, -12, 6, 1.5])
    code = places.repeat(6)[:, None]
    labelled = dataset.labelled_transitions
    table = coverage.table(dataset, code, labelled, code[labelled], [np.arange(5), np.arange(5, 10)])
    np.testing.assert_allclose(table.distance, [0, 19, 19, 19, 12, 12, 5, 0.5], atol=1e-4)
    suggested = table.label_next.dropna().sort_values().index
    assert [places[int(name[-2:])] for name in suggested] == [20, -12, 6]


def test_the_report_names_what_to_label_and_what_is_no_better_than_the_mean(capsys):
    flying.write(Path("data/task"), labelled=6)
    arrays = open_arrays(path := Path("data/task/train/00000.h5"))
    action = arrays["action"].copy()
    action[:, 1] = 0 * action[:, 1] + np.random.default_rng(0).uniform(-1, 1, len(action))
    write_arrays(path, arrays | {"action": action})
    label_actions.main(ARGS)
    output = capsys.readouterr().out
    (warning,) = (line for line in output.splitlines() if line.startswith("warning: the inferred"))
    assert "dy" in warning and "dx" not in warning
    assert "warning: 18 of 18 recordings lie over" in output
    table = pd.read_csv("data/task/actions-inferred.coverage.csv", index_col="recording")
    assert len(table) == 18 and table.distance.median() > 2
    assert f"Labels would help most for {table.label_next.idxmin()}" in output
    quality = read_json(Path("data/task/actions-inferred.quality.json"))
    low, high = quality["cross_validation_nmse_ci95"]
    assert low < quality["cross_validation_nmse"] == pytest.approx((low + high) / 2, rel=1e-4)
