"""From recordings to a policy object in a control loop."""

import contextlib
import os
import shutil
import subprocess
import sys
import warnings
from dataclasses import asdict

import cv2
import numpy as np
import pandas as pd
import pytest
import recordings
import tiny_runs
import torch
import tyro
from changes import Change
from checkout import ROOT

import make_dataset
from baselines.supervised import Policy
from benchmarks import demo
from common.cli import UserError, read_json, write_json
from common.data import Dataset
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from robots import keypoint_policy
from trained.control import Controller
from trained.inference import TrainedRun
from trained.loading import load_weights

# Appended to a run's script: its action is the first pixel of the oldest and of the newest frame.


def record_and_drive(folder, sizes, schedule, **options):
    """The success rate of a policy that learns from recordings of the simulator."""
    flags = "--image-size 128 --renders distractor --quality draft --backgrounds synthetic --num-videos 2 --workers 1"
    words = f"{flags} {sizes} --data-dir {folder}".split()
    make_dataset.main(tyro.cli(make_dataset.Args, args=words, default=make_dataset.defaults("drawer-close", True)))
    return recordings.main(recordings.Args("drawer-close", folder, folder / "own", policy_flags=schedule, **options))


def unlabelled_episode(tmp_path):
    """The exported and the true actions of an episode that had no CSV file."""
    train_set = Dataset(tmp_path, "drawer-close", "train")
    unlabelled = train_set.labelling_order(seed=1)[-1]
    name = f"train/take{train_set.episode_of(unlabelled[0])}.csv"
    assert not (tmp_path / "own/drawer-close/actions" / name).exists()
    table = pd.read_csv(tmp_path / "own/drawer-close/export" / name)
    assert table.columns.tolist() == ["frame", "time", *recordings.COLUMNS]
    np.testing.assert_allclose(table.time, np.arange(len(unlabelled)) / 30, atol=1e-3)
    true = train_set.rows["action"][unlabelled] * recordings.SCALE + recordings.OFFSET
    return table[recordings.COLUMNS].to_numpy(), true


@pytest.mark.slow
def test_from_mp4_and_csv_files_to_actions_in_their_units(tmp_path):
    sizes = "--episode-length 12 --train-transitions 48 --test-transitions 12"
    schedule = "--keypoints-updates 2 --keypoints-pixels 128 --policy-updates 2"
    record_and_drive(tmp_path, sizes, schedule, labelled=3, eval_episodes=1, eval_steps=3)
    exported, true = unlabelled_episode(tmp_path)
    np.testing.assert_allclose(exported, true, atol=0.1)  # in its first steps the expert only rises


@pytest.mark.slow
def test_from_mp4_and_csv_files_to_a_robot_that_closes_the_drawer(tmp_path):
    sizes = "--train-transitions 850 --test-transitions 50 --shard-transitions 850"
    schedule = "--keypoints-updates 150 --keypoints-pixels 128 --policy-updates 600"
    success_rate = record_and_drive(tmp_path, sizes, schedule, eval_episodes=4, eval_steps=120)
    assert success_rate > 0  # eleven episodes are too few for a steady rate
    exported, true = unlabelled_episode(tmp_path)
    assert np.square(exported - true).mean() < 0.25 * true.var(0).mean()


@pytest.fixture(scope="module")
def frames(data_dir):
    return Dataset(data_dir, "planted", "test").load("video/observation")[:5]


def tiny_run(script, data_dir, folder, *flags):
    tiny_runs.run(script, folder, "--env", "planted", "--data-dir", str(data_dir), "--variant", "v", *flags)
    return folder / "runs" / script.rpartition(".")[2] / "planted/v/seed1"


@pytest.fixture(scope="module")
def method_run(data_dir, tmp_path_factory):
    flags = "--lam-updates 2 --policy-updates 2 --probe-size 4"
    return tiny_run("lapo", data_dir, tmp_path_factory.mktemp("control"), *flags.split())


@pytest.fixture
def folder(method_run, tmp_path):
    return shutil.copytree(method_run, tmp_path / "run")


def actions_of(controller, frames):
    """An episode's actions. They vary, so that equal ones mean something."""
    controller.reset()
    actions = np.stack([controller(frame) for frame in frames])
    assert np.ptp(actions, axis=0).min() > 1e-6
    return actions


def test_a_methods_controller_keeps_the_frame_history(folder, frames):
    controller = Controller(folder)
    buffer = np.empty_like(frames[0])
    for episode in (frames, frames[::-1].copy()):
        controller.reset()
        actions = []
        for buffer[:] in episode:
            actions.append(controller(buffer))
        expected = TrainedRun(folder).actions(episode)
        np.testing.assert_allclose(actions, expected, atol=0.05 * np.ptp(expected, axis=0).min())
    with pytest.raises(UserError, match="float32"):
        controller(frames[0].astype(np.float32))
    with pytest.raises(Exception, match=r"no policy for 7 labels, only for \[100\]"):
        Controller(folder, num_labels=7)


def test_a_baselines_controller(data_dir, frames, tmp_path):
    folder = tiny_run("baselines.bc", data_dir, tmp_path)
    policy = Policy(Dataset(data_dir, "planted", "train"), 1, 16, torch.device("cpu"))
    expected = load_weights(policy, folder / "policy-100.pt")(torch.from_numpy(frames[None, :3])).clamp(-1, 1)
    np.testing.assert_allclose(actions_of(Controller(folder), frames[:3])[-1], expected[0].detach(), atol=1e-5)


@pytest.mark.filterwarnings("ignore:.*imported with --channels bgr")
def test_frames_are_rgb_whatever_the_recordings_were(folder, frames):
    expected = actions_of(Controller(folder), frames)
    write_json(folder / "args.json", read_json(folder / "args.json") | {"data.channels": "bgr"})
    np.testing.assert_array_equal(actions_of(Controller(folder), frames), expected)
    np.testing.assert_array_equal(actions_of(Controller(folder, channels="bgr"), frames[..., ::-1]), expected)
    assert not np.array_equal(actions_of(Controller(folder), frames[..., ::-1]), expected)
    with pytest.raises(UserError, match="channels='gray'"):
        Controller(folder, channels="gray")


@pytest.mark.slow
def test_loading_touches_no_global_setting(folder):
    script = folder / "lapo.py"
    script.write_text(script.read_text() + "get_device('cuda:1')\n")  # as the networks of LAPO-Slots do
    program = f"""
from unittest import mock
import torch
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from trained.control import Controller
from trained.inference import TrainedRun

def settings():
    backends = torch.backends
    precisions = [each.fp32_precision for each in (backends, backends.cuda.matmul, backends.mkldnn.matmul)]
    return precisions, backends.cudnn.benchmark, backends.cudnn.benchmark_limit, torch.get_rng_state().tolist()

frames = torch.zeros(1, 32, 32, 3, dtype=torch.uint8).numpy()
for precision in ("none", "tf32"):
    torch.backends.cuda.matmul.fp32_precision = precision
    before = settings()
    card = dict(get_device_capability=lambda *_: (8, 0), get_arch_list=lambda: ["sm_80"])
    with mock.patch.multiple("torch.cuda", is_available=lambda: True, device_count=lambda: 2, set_device=None, **card):
        controller, run = Controller("{folder}", "cpu"), TrainedRun("{folder}", "cpu")
    controller(frames[0]), run.actions(frames)
    assert settings() == before
"""
    subprocess.run([sys.executable, "-c", program], check=True, env=os.environ | {"PYTHONPATH": str(ROOT)})


@pytest.fixture(scope="module")
def shipped(tmp_path_factory):
    """The folder of the shipped push policy, and frames of an episode that it played."""
    folder = tmp_path_factory.mktemp("shipped")
    write_json(folder / "args.json", {"data.image_size": demo.IMAGE_SIZE, "data.action_dim": 4})
    args = asdict(keypoint_policy.Args())
    write_json(folder / "result.json", {"script": "keypoint_policy", "args": args, "stages": {}, "policy-0": {}})
    shutil.copy(keypoint_policy.__file__, folder)
    shutil.copy(demo.Args.weights, folder / "policy.pt")
    controller, steps = Controller(folder, align=False), 60
    options = {"masks": False, "quality": "draft", "image_size": demo.IMAGE_SIZE, "max_steps": steps}
    env = make_env(demo.TASK, renders=("distractor",), distractors=DistractorConfig(backgrounds="synthetic"), **options)
    with contextlib.closing(env):
        frames = [env.reset(seed=0)[0]["distractor/observation"]]
        while len(frames) < steps:
            frames.append(env.step(controller(frames[-1]))[0]["distractor/observation"])
    return folder, frames[::6]


def test_a_released_policy_acts_as_before_on_unchanged_frames(shipped):
    folder, frames = shipped
    aligning, plain = Controller(folder), Controller(folder, align=False)
    np.testing.assert_array_equal(*([controller(frame) for frame in frames] for controller in (aligning, plain)))
    assert aligning.match > 0.9 and plain.match is None


@pytest.mark.parametrize("kinds", [("gain", "drift"), ("shift", "turn", "zoom")], ids="+".join)
def test_its_actions_survive_other_light_and_a_bump(shipped, kinds):
    folder, frames = shipped
    change = Change(kinds, np.random.default_rng(0))
    seen = [change(frame, 6 * step, cv2.INTER_NEAREST) for step, frame in enumerate(frames)]
    expected, aligned, plain = (
        np.stack([*map(Controller(folder, align=align), episode)])
        for align, episode in ((False, frames), (True, seen), (False, seen))
    )
    assert np.abs(aligned - expected).mean() < min(0.1, 0.4 * np.abs(plain - expected).mean())


def test_another_scene_gets_one_warning_and_a_low_match(shipped):
    folder, frames = shipped
    controller = Controller(folder)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        matches = [(controller(frame), controller.match)[1] for frame in (frames[0][::-1], frames[1], 0 * frames[2])]
    assert [match > 0.5 for match in matches] == [False, True, False]
    (warning,) = caught
    assert "does not show the scene" in str(warning.message) and warning.filename == __file__


def test_only_a_policy_with_a_scene_can_align(method_run):
    assert Controller(method_run).match is None
    with pytest.raises(UserError, match="knows no still scene"):
        Controller(method_run, align=True)
