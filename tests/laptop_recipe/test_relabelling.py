"""--relabel-rounds corrects inferred actions, and --find-floor finds a floor whose color changes."""

import dataclasses
import importlib
from unittest import mock

import h5py
import numpy as np
import planted
import pytest
import tiny_runs
import torch
from preset_runs import METHODS

import masklam
from baselines import idm
from common.cli import UserError, read_json
from common.data import Dataset
from laptop_recipe import cloning, foreground

POLICY = f"{tiny_runs.CLIPS} --pretrain-encoder --censored-loss --clip-steps 1"


def run(script, folder, words):
    tiny_runs.run(script, folder, *f"--env planted --variant x {POLICY} {words}".split())
    return next(folder.glob("runs/*/planted/x/seed1"))


@pytest.mark.slow
def test_the_policy_clones_corrected_actions_and_keeps_its_labels(tmp_path, monkeypatch):
    dataset = Dataset(planted.write(tmp_path / "data", train=100, test=2, size=16, plain=True), "planted", "train")
    rng = np.random.default_rng(0)

    def noisy(network, split, t, device):
        true = split.rows["action"][t]
        return true + rng.normal(0, true.std(), true.shape)

    monkeypatch.setattr(idm, "predict", noisy)
    with mock.patch.object(cloning, "frozen_codes", wraps=cloning.frozen_codes) as head_data:
        folder = run(
            "baselines.idm",
            tmp_path,
            "--num-labels 2000 --idm-updates 1 --policy-updates 120 --policy-lr 3e-3 --relabel-rounds 2",
        )
    cloned, true, labelled = head_data.call_args.args[2], dataset.rows["action"], dataset.labelled(2000, 1)
    others = np.setdiff1d(dataset.transitions, labelled)
    error = np.square(cloned - true)[others].mean() / np.nanvar(true, axis=0).mean()
    assert error < 0.4  # averaging twice with a constant would give 0.625
    assert np.array_equal(cloned[labelled], true[labelled]) and np.array_equal(np.isnan(cloned), np.isnan(true))
    reported = read_json(folder / "result.json")["relabelled-2000"]
    assert reported == {"nmse": pytest.approx(error, rel=0.01), "nmse_before": pytest.approx(1, abs=0.15)}
    assert torch.load(folder / "policy-2000.pt")["model"]["encoder.0.layers.0.num_batches_tracked"] == 120


def test_behavior_cloning_still_learns_from_its_labels_alone(data_dir, tmp_path):
    weights = []
    for rounds in (0, 2):
        (folder := tmp_path / str(rounds)).mkdir()
        run_dir = run("baselines.bc", folder, f"--data-dir {data_dir} --policy-updates 4 --relabel-rounds {rounds}")
        weights.append(torch.load(run_dir / "policy-100.pt")["model"])
    torch.testing.assert_close(*weights, rtol=0, atol=0)


def test_a_floor_that_moves_and_changes_its_color_is_found_without_the_sky(tmp_path):
    floors = np.array([(20, 40, 70), (20, 40, 84), (20, 50, 70)], np.uint8)
    sky = np.array([(200, green, 0) for green in range(0, 256, 20)], np.uint8)  # a texture in all episodes
    wall = np.array([(250, 250, 250)], np.uint8)  # flat, but in one episode
    planted.write(tmp_path / "data", train=12, test=1, size=16, plain=True, shards=1)
    with h5py.File(tmp_path / "data/planted/train/00000.h5", "r+") as file:
        frames = file["video/observation"][:]
        scenes = np.random.default_rng(0).choice(sky, frames.shape[:3])
        scenes[:26] = wall
        for t, scene in enumerate(scenes):
            scene[t % 10 : t % 10 + 6] = floors[0 if t % 2 else t // 26 % 3]  # only the first is in all episodes
        masks = np.unpackbits(file["video/mask"][:], axis=1).reshape(-1, 16, 16, 1)
        file["video/observation"][:] = np.where(masks, frames, scenes)
    with mock.patch.object(foreground, "with_saved_masks", side_effect=lambda saved, dataset, device: dataset):
        folder = run("baselines.bc", tmp_path, "--policy-updates 1 --policy-mask --find-floor")
    table = torch.load(folder / "policy-100.pt")["model"]["foreground.scenery"]
    floor_values, sky_values = (table[colors // 16 @ [1, 16, 256]] for colors in (floors, np.vstack([sky, wall])))
    assert floor_values.min() > 0.8 and sky_values.max() < 0.1


@pytest.mark.parametrize("script", [*METHODS, "baselines.bc", "baselines.idm"])
def test_all_methods_have_both_options_and_the_preset_has_neither(script):
    preset = importlib.import_module(script).defaults("hopper-hop", False, True)
    assert not preset.find_floor and not preset.relabel_rounds


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"relabel_rounds": 1}, "needs --pretrain-encoder"),
        ({"find_floor": True}, "needs --policy-mask"),
    ],
)
def test_flags_without_an_effect_are_refused(changes, message):
    with pytest.raises(UserError, match=message):
        cloning.check(dataclasses.replace(masklam.defaults("push", False, True), **changes), True, "--decode-first")
