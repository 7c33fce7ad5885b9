"""label_actions.py on a planted dataset, whose action is the position of the agent in the next frame."""

import os
import shutil
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import tiny_runs
import torch
from pose_code import pose_code_only

from common import action_files
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset, open_arrays
from common.masks import dilate
from robots import keypoint_policy, label_actions, pose
from robots.label_actions import learned_coder

pytestmark = pytest.mark.slow


@pytest.fixture
def args(data_dir, tmp_path, monkeypatch):
    """Four labelled episodes of a copy of the dataset, and a small search."""
    shutil.copytree(data_dir, tmp_path / "data")
    monkeypatch.setattr(label_actions, "BLURS", (1 / 8,))
    monkeypatch.setattr(label_actions, "OFFSETS", ((-2,), (1,), (3,)))
    with pose_code_only():
        yield label_actions.Args("planted", "four", num_episodes=4, data_dir=tmp_path / "data")


def stored(args, split="train"):
    dataset = Dataset(args.data_dir, args.env, split)
    return dataset, *dataset.inferred_actions(args.name)


def quality(args):
    return read_json(args.data_dir / args.env / f"actions-{args.name}.quality.json")


@pytest.mark.usefixtures("real_figures")
def test_actions_are_inferred_from_the_frame_that_shows_them(args):
    label_actions.main(args)
    dataset, actions, labelled = stored(args)
    true = dataset.rows["action"]
    assert np.array_equal(labelled, dataset.labelled(100, seed=1))
    assert np.array_equal(actions[labelled], true[labelled])
    assert np.array_equal(np.isnan(actions), np.isnan(true))
    others = np.setdiff1d(dataset.transitions, labelled)
    error = np.square(actions - true)[others].mean() / true[others].var(0).mean()
    assert 0 < error < 0.15
    assert quality(args)["offsets"] == [1]
    assert error / 2 < quality(args)["cross_validation_nmse"] < 3 * error
    assert error / 2 < quality(args)["test_nmse"] < 2 * error
    for column in quality(args)["columns"].values():
        assert column["mean action"] == pytest.approx(3**-0.5, abs=0.06)  # of uniform actions
        assert column["inferred"] < column["mean action"] / 2


@pytest.mark.parametrize("source", ["learned", "latents"])
def test_no_other_action_has_any_influence(args, source, tmp_path, monkeypatch):
    monkeypatch.setattr(label_actions, "learned_coder", learned_coder)

    def infer(args):
        if source == "latents":
            flags = f"--env planted --stages lam --variant {args.name} --lam-updates 2 --encoder patch"
            tiny_runs.run("masklam", tmp_path, *flags.split())
            args = replace(args, latents=tmp_path / f"runs/masklam/planted/{args.name}/seed1")
        label_actions.main(replace(args, code_updates=3))

    infer(args)
    dataset, actions, labelled = stored(args)
    wrong = -dataset.rows["action"]
    wrong[labelled] *= -1
    for number, part in enumerate(np.split(wrong, dataset.shard_start[1:-1])):
        write_arrays(dataset.folder / f"{number:05d}.h5", dataset.shards[number] | {"action": part})
    for path in (args.data_dir / "planted/test").glob("?????.h5"):
        arrays = open_arrays(path)
        write_arrays(path, arrays | {"action": -arrays["action"]})
    again = replace(args, name="again")
    infer(again)
    assert np.array_equal(stored(again)[1], actions, equal_nan=True)
    assert quality(again)["cross_validation_nmse"] == quality(args)["cross_validation_nmse"]


def test_chunks_give_the_same_actions(args, monkeypatch):
    label_actions.main(args)
    monkeypatch.setattr(label_actions, "CHUNK", 30)
    label_actions.main(replace(args, name="chunks"))
    np.testing.assert_allclose(stored(replace(args, name="chunks"))[1], stored(args)[1], atol=1e-4)


def test_a_single_episode_is_cross_validated_in_parts(args):
    label_actions.main(replace(args, num_episodes=1))
    assert quality(args)["labels"] == 25
    assert 0 < quality(args)["cross_validation_nmse"] < 1


def test_a_rerun_completes_the_actions_and_refuses_other_settings(args):
    label_actions.main(args)
    dataset, actions, _ = stored(args)
    action_files.files(dataset, args.name)[1].unlink()
    with pytest.raises(UserError, match=r"00001\.actions-four\.h5 is missing; make the actions with .*--name four"):
        stored(args)
    with pytest.raises(UserError, match="num_labels was 100, is 75"):
        label_actions.main(replace(args, num_episodes=3))
    label_actions.main(args)
    assert np.array_equal(stored(args)[1], actions, equal_nan=True)


def change(path, name, row):
    arrays = open_arrays(path)
    changed = arrays[name].copy()
    changed[row] = changed[row + 1]
    write_arrays(path, arrays | {name: changed})


def assert_refused(args, what):
    message = f"the {what} of .*train have changed since the actions four were inferred"
    with pytest.raises(UserError, match=message):
        label_actions.main(args)
    policy = keypoint_policy.Args(
        env=args.env, actions=args.name, data_dir=args.data_dir, runs_dir=args.data_dir / "runs"
    )
    with pytest.raises(UserError, match=message):
        keypoint_policy.main(replace(policy, keypoints_updates=1, policy_updates=1))


@pytest.mark.parametrize(
    ("array", "what"), [("video/mask", "masks"), ("video/observation", "frames"), ("action", "true actions")]
)
def test_actions_are_refused_once_one_row_of_their_input_has_changed(args, array, what):
    label_actions.main(args)
    before, _, labelled = stored(args)
    change(before.folder / "00000.h5", array, labelled[0] + 7 * (what != "frames"))
    assert_refused(args, what)
    for path in args.data_dir.glob("planted/*/*.actions-four.h5"):
        path.unlink()
    label_actions.main(args)
    assert stored(args)[0].meta["four actions"] != before.meta["four actions"]  # so no run resumes with them


def without_checksums(args):
    """Turns the actions into those of version 0.6."""
    for path in args.data_dir.glob("planted/*/*.actions-four.h5"):
        write_arrays(path, {name: array for name, array in open_arrays(path).items() if name != "checksums"})


def test_older_actions_are_refused_once_their_named_masks_have_other_settings(args):
    for path in list(args.data_dir.glob("planted/*/?????.h5")):
        write_arrays(path.with_suffix(".mine.h5"), {"video/mask": open_arrays(path)["video/mask"]})
    write_json(args.data_dir / "planted/mine.json", {"import": "masks"})
    args = replace(args, mask_source="mine")
    label_actions.main(args)
    without_checksums(args)
    assert stored(args)[0].meta["four actions"] == read_json(args.data_dir / "planted/actions-four.json")
    write_json(args.data_dir / "planted/mine.json", {"import": "masks", "revision": 1})
    assert_refused(args, "masks")
    for path in args.data_dir.glob("planted/*/*.mine.h5"):  # deleting masks loses no actions
        path.unlink()
    assert len(stored(args)[2]) == 100


def test_older_actions_warn_of_a_newer_shard(args, capsys):
    label_actions.main(args)
    without_checksums(args)
    dataset, actions, _ = stored(args)
    assert "is newer" not in capsys.readouterr().out
    os.utime(action_files.files(dataset, args.name)[1], (0, 0))
    np.testing.assert_array_equal(stored(args)[1], actions)
    assert "00001.h5 is newer than 00001.actions-four.h5" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"num_labels": 50}, "not both"),
        ({"num_episodes": 13}, "train has 12 with actions"),
        ({"num_episodes": None, "num_labels": 2}, "2 labels are too few"),
        ({"num_episodes": None, "num_labels": 301}, "only 300"),
        ({"name": "true"}, "--name true"),
        ({"name": "../up"}, "--name"),
        ({"mask_source": "sam"}, "has no sam masks"),
    ],
)
def test_mistakes_get_one_line(args, changes, message):
    with pytest.raises(UserError, match=message):
        label_actions.main(replace(args, **changes))


def test_latent_actions_of_a_run_are_decoded(args, tmp_path):
    flags = "--env planted --stages lam --variant v --offset 1 --lam-updates 100"
    tiny_runs.run("linear_lam", tmp_path, *flags.split())
    label_actions.main(replace(args, latents=tmp_path / "runs/linear_lam/planted/v/seed1"))
    assert quality(args)["blur"] is None
    assert quality(args)["test_nmse"] < 0.3
    with pytest.raises(UserError, match="latents_sha256 was"):
        label_actions.main(args)


def test_latent_actions_are_read_from_the_runs_render_and_its_labels_are_named(args, tmp_path, capsys):
    flags = "--env planted --stages lam --variant v --lam-updates 2 --no-distractors"
    tiny_runs.run("laom_labels", tmp_path, *flags.split())
    folder = tmp_path / "runs/laom_labels/planted/v/seed1"
    label_actions.main(replace(args, name="recorded", latents=folder))
    assert "saw up to 100 true actions in stage 1" in capsys.readouterr().out

    for path in args.data_dir.glob("planted/*/?????.h5"):
        arrays = open_arrays(path)
        frames = arrays.pop("video/observation")
        write_arrays(path, arrays | {"clean/observation": frames, "distractor/observation": 255 - frames})
    for path, key in ((args.data_dir / "planted/meta.json", "renders"), (folder / "args.json", "data.renders")):
        write_json(path, read_json(path) | {key: ["clean", "distractor"]})
    label_actions.main(replace(args, name="clean", latents=folder, distractors=False))
    label_actions.main(replace(args, latents=folder))
    np.testing.assert_array_equal(stored(args)[1], stored(replace(args, name="clean"))[1])


def test_export_overwrites_nothing(args, tmp_path):
    args = replace(args, export=tmp_path / "out")
    label_actions.main(args)
    label_actions.main(args)
    path = tmp_path / "out/train/00001.csv"
    table = pd.read_csv(path)
    assert table.frame.tolist() == list(range(25))
    np.testing.assert_allclose(table[["action_0", "action_1"]], stored(args)[1][26:51], atol=1e-6)
    path.write_text("mine")
    with pytest.raises(UserError, match=r"00001\.csv exists and has other content"):
        label_actions.main(args)
    assert path.read_text() == "mine"


def test_fast_dilation_equals_max_pooling():
    masks = torch.rand(3, 16, 16, generator=torch.Generator().manual_seed(0)) < 0.02
    expected = dilate(masks[:, None, None].float(), pose.MARGIN)[:, 0, 0]
    assert torch.equal(pose.dilated(masks.byte()), expected.byte())


def test_a_two_valued_action_gets_only_its_two_values(args):
    for path in (args.data_dir / "planted").glob("*/?????.h5"):
        arrays = open_arrays(path)
        action = arrays["action"].copy()
        action[:, 1] = 0.25 * np.sign(action[:, 1]) + 0.25
        write_arrays(path, arrays | {"action": action})
    label_actions.main(args)
    dataset, actions, _ = stored(args, "test")
    inferred, true = (each[dataset.transitions] for each in (actions, dataset.rows["action"]))
    assert set(inferred[:, 1]) == {0, 0.5}
    assert np.mean(inferred[:, 1] == true[:, 1]) > 0.8
    assert len(set(inferred[:, 0])) > 50


def test_noise_in_the_code_hardly_shrinks_slow_actions(args, monkeypatch):
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    dataset = Dataset(args.data_dir, args.env, "train")
    t = dataset.transitions
    action = dataset.rows["action"] = 0.8 * np.sin(np.arange(dataset.shard_start[-1])[:, None] / [7, 9])
    position = action.cumsum(0) - action
    codes = {0.1: position + np.random.default_rng(0).normal(0, 0.4, position.shape)}

    def gain():
        predicted = label_actions.cross_validate(dataset, codes, t)[2]
        return (predicted * action[t]).sum() / np.square(action[t]).sum()

    assert gain() > 0.7
    monkeypatch.setattr(label_actions, "FAST_WEIGHT", 1)  # plain least squares
    assert gain() < 0.55
