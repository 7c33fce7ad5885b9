"""--level-frames undoes the camera's roll, and --action-gain scales the policy's actions."""

import copy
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
from common.cli import UserError
from common.data import Dataset
from common.masks import unpack_masks
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from laptop_recipe import cloning, flags, levelling, policy
from laptop_recipe.foreground import color_bins
from trained.control import Controller

FLOOR, AGENT = (20, 40, 70), (250, 150, 40)
SIZE = 64
POLICY = f"{tiny_runs.CLIPS} {tiny_runs.MASKED} --policy-updates 2"


def scene(slope, rng):
    """A frame and its mask: a bar that lies parallel to a floor with this slope, under a sky of noise."""
    y, x = np.mgrid[:SIZE, :SIZE] - (SIZE - 1) / 2
    depth = (y - slope * x) / np.hypot(1, slope)
    mask = (abs(depth) < 2) & (abs(x) < 20)
    frame = rng.integers(100, 200, (SIZE, SIZE, 3), dtype=np.uint8)
    frame[depth > 10], frame[mask] = FLOOR, AGENT
    return frame, mask


def slopes_of(count):
    return 0.2 * np.sin(np.arange(count))


@pytest.fixture(scope="module")
def rolled(tmp_path_factory):
    """The folder of a planted dataset whose frames are such scenes."""
    data_dir = planted.write(tmp_path_factory.mktemp("rolled"), train=6, test=2, size=SIZE)
    rng = np.random.default_rng(0)
    for path in data_dir.glob("planted/*/*.h5"):
        with h5py.File(path, "r+") as file:
            frames, masks = zip(*(scene(slope, rng) for slope in slopes_of(len(file["action"]))))
            file["video/observation"][:] = frames
            file["video/mask"][:] = np.packbits(np.reshape(masks, (len(masks), -1)), axis=1)
    return data_dir


def frames_and_masks(dataset):
    index = np.arange(dataset.shard_start[-1])[:, None]
    return dataset.read("frames", index)[:, 0], unpack_masks(dataset.read("masks", index), SIZE)[:, 0, 0].bool()


def is_level(dataset):
    """Whether the bar is horizontal in all masks and frames."""
    frames, masks = frames_and_masks(dataset)
    bars = (masks, (frames == torch.tensor(AGENT)).all(-1))
    return all(bar[:, 31:33, 15:49].all() and not bar[:, :29].any() and not bar[:, 35:].any() for bar in bars)


def run(script, folder, data_dir, words):
    tiny_runs.run(script, folder, *f"--env planted --data-dir {data_dir} --variant x {POLICY} {words}".split())
    return next(folder.glob("runs/*/planted/x/seed1"))


@pytest.mark.parametrize("is_mixed", [False, True])
def test_the_floors_slope_is_found(rolled, is_mixed):
    dataset = Dataset(rolled, "planted", "train")
    floor = levelling.find_floor(dataset)
    with torch.autocast("cpu", enabled=is_mixed):
        found = floor(frames_and_masks(dataset)[0][:78])
    np.testing.assert_allclose(found, slopes_of(78), atol=0.015)


def test_it_is_the_roll_of_the_simulators_camera():
    distractors = DistractorConfig(backgrounds="synthetic", num_videos=1)
    env = make_env("walker-run", renders=("distractor",), quality="smooth", distractors=distractors)
    frames, rolls = [], []
    for seed in range(20):
        frames.append(env.reset(seed=seed)[0]["distractor/observation"])
        rolls.append(env._camera_walk.roll)
    env.close()
    floor = levelling.Floor()
    colors = torch.cartesian_prod(*[torch.arange(16)] * 3)  # blue, green and red, in the order of the bins
    floor.colors.copy_((colors[:, 0] > colors[:, 2]) & (colors.amax(1) < 6))  # dark blue
    assert np.corrcoef(floor(torch.from_numpy(np.stack(frames))), rolls)[0, 1] > 0.8


def test_frames_and_masks_are_levelled_and_leave_no_file(rolled, tmp_path):
    dataset = Dataset(rolled, "planted", "train")
    dataset.cached = np.zeros((dataset.shard_start[-1], 1))
    levelled = levelling.levelled(dataset, levelling.find_floor(dataset), tmp_path)
    assert is_level(levelled) and not is_level(dataset)
    assert "cached" not in levelled.batch(dataset.transitions[:2], None, ["frames"])
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"render": "clean"}, "has a fixed camera"),
        ({"meta": {"camera_scale": 0.0}}, "has a fixed camera"),
        ({"has_masks": False}, "has no gt masks"),
        ({}, "shows no floor"),
    ],
)
def test_frames_stay_as_they_are_and_a_line_says_why(rolled, data_dir, tmp_path, capsys, change, cause):
    dataset = Dataset(rolled if change else data_dir, "planted", "train")
    vars(dataset).update(change)
    splits = levelling.levelled_splits(flags.PolicyFlags(level_frames=True), tmp_path, dataset, copy.copy(dataset))
    assert splits[0] is dataset and splits[1].sources is dataset.sources
    (line,) = capsys.readouterr().out.splitlines()
    assert str(dataset.folder) in line and cause in line
    assert not levelling.find_floor(dataset)(torch.randint(256, (3, 32, 32, 3), dtype=torch.uint8)).any()


@pytest.mark.slow
def test_the_decoder_and_the_policy_see_levelled_frames_and_stage_1_does_not(rolled, tmp_path):
    words = f"{tiny_runs.MOTION} --decode-first --lam-updates 2 --decoder-updates 2 --probe-size 4 --level-frames"
    with (
        mock.patch("laptop_recipe.policy.Latents", wraps=policy.Latents) as latents,
        mock.patch.object(masklam, "Probes", wraps=masklam.Probes) as stage_1,
        mock.patch.object(levelling, "rotate", wraps=levelling.rotate) as rotate,
    ):
        folder = run("masklam", tmp_path, rolled, words)
        assert [is_level(call.args[1]) for call in latents.call_args_list] == [True, True]
        assert not any(map(is_level, stage_1.call_args.args[-2:]))
        assert all(call.args[1].any() for call in rotate.call_args_list)  # also while the encoder trains
        Controller(folder, "cpu", align=False)(scene(0.15, np.random.default_rng(0))[0])
        np.testing.assert_allclose(rotate.call_args.args[1], 0.15, atol=0.015)
    scenery = torch.load(folder / "policy-100.pt")["model"]["foreground.scenery"]
    assert scenery[color_bins(torch.tensor([*FLOOR, 0], dtype=torch.uint8).view(torch.int32))] > 0.9


@pytest.mark.parametrize(
    ("top", "height", "taller"), [(17, 40, (13, 48)), (2, 40, (0, 48)), (8, 56, (0, 64)), (0, 64, (0, 64))]
)
def test_the_crop_of_levelled_frames_is_taller_and_inside_the_frame(rolled, top, height, taller):
    args = masklam.defaults("cheetah-run", False, True)
    moving, fixed = (Dataset(rolled, "planted", "train") for _ in range(2))
    fixed.meta["camera_scale"] = 0.0
    with mock.patch.object(cloning, "region", return_value={"box": [top, 5, height, 56]}):
        assert levelling.region(args, moving)["box"] == [taller[0], 5, taller[1], 56]
        assert levelling.region(args, fixed)["box"] == [top, 5, height, 56]
        args.level_frames = False
        assert levelling.region(args, moving)["box"] == [top, 5, height, 56]


def test_the_supervised_idm_sees_levelled_frames(rolled, tmp_path):
    with (
        mock.patch.object(idm, "labelled_batches", wraps=idm.labelled_batches) as batches,
        mock.patch.object(idm, "predict", wraps=idm.predict) as predict,
    ):
        run("baselines.idm", tmp_path, rolled, "--idm-updates 2 --input-mask --level-frames")
    assert is_level(batches.call_args.args[0])
    assert [is_level(call.args[1]) for call in predict.call_args_list] == [True, True]


def test_the_gain_scales_the_actions_of_a_loaded_policy_and_no_weight(rolled, tmp_path):
    actions, frame = [], scene(0.1, np.random.default_rng(0))[0]
    for gain in (0.01, 0.03):  # so that no action is clipped
        (folder := tmp_path / str(gain)).mkdir()
        actions.append(
            Controller(run("baselines.bc", folder, rolled, f"--action-gain {gain}"), "cpu", align=False)(frame)
        )
    assert actions[0].any()
    np.testing.assert_allclose(actions[1], 3 * actions[0], rtol=1e-5)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--level-frames", "need --decode-first"),
        ("--action-gain 2", "need --decode-first"),
    ],
)
def test_flags_without_effect_are_refused(words, message):
    with pytest.raises(UserError, match=message):
        masklam.main(tiny_runs.parse("masklam", *words.split()))


@pytest.mark.parametrize("task", ["cheetah-run", "walker-run", "hopper-hop"])
def test_all_methods_and_the_supervised_idm_get_the_same_policy(task):
    presets = [importlib.import_module(name).defaults(task, False, True) for name in (*METHODS, "baselines.idm")]
    assert all(preset.level_frames for preset in presets)
    assert len({(preset.action_gain, preset.policy_scale, preset.policy_updates) for preset in presets}) == 1


def test_a_policy_that_lacks_both_options_gets_a_warning(rolled, capsys):
    dataset = Dataset(rolled, "planted", "train")
    for task, lines in (("push", 0), ("walker-run", 1)):
        assert not levelling.give_floor(torch.nn.Identity(), masklam.defaults(task, False, True), dataset)
        assert capsys.readouterr().out.count("warning: your Identity ignores --level-frames") == lines
