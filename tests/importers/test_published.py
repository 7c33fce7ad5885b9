"""Recordings with the faults of public datasets are read rightly, or get a message that names the cause."""

import re
from pathlib import Path

import import_inputs
import numpy as np
import pandas as pd
import published_inputs as inputs
import pytest
import torch
from research import python, result

from common.cli import UserError, read_json
from common.data import Dataset, open_arrays, ordered
from common.masks import iou
from common.run import read_checkpoint
from lamtools.experiments.model_figures import eigen_cam
from lamtools.importers.tables import read_text
from lamtools.segmentation.quality import stored_masks
from lamtools.segmentation.student import load_student
from trained.loading import load_run

HERE = Path()
TRAIN = "--env d --laptop --stages lam --variant v --lam-updates 2 --probe-size 5"


@pytest.fixture
def load(tmp_path, monkeypatch, capsys):
    """Runs an import in an empty working folder. Returns the episodes and what was printed."""
    monkeypatch.chdir(tmp_path)
    return lambda words, name="d": (import_inputs.run(Path("data"), *words.split(), name=name), capsys.readouterr().out)


def test_a_crop_names_what_it_drops_whatever_else_moves(load):
    inputs.crop_with_distractors(HERE)
    for name in ("still", "wall", "screen"):
        assert re.search("drops 25 pixels each at the left and right.*--fit pad", load(f"videos {name}", name)[1])
    assert "drops" not in load("videos wall --fit pad")[1]


@torch.no_grad()
def hottest_columns():
    script, args, model, _ = load_run(Path("runs/masklam/d/v/seed1"), "cpu")
    test_set = Dataset(Path("data"), "d", "test")
    batch = next(ordered(test_set, script.FIELDS, np.arange(10), torch.device("cpu")))
    heat = eigen_cam(model, script.model_inputs(batch, args)).sum(1)
    return (heat @ torch.arange(64.0) / heat.sum(1)).tolist()


def test_eigen_cam_of_keypoints_lies_on_each_tiles_ball(load):
    inputs.keypoint_eigen_cam(HERE)
    load("videos takes --masks takes-masks")
    python(f"masklam.py {TRAIN} --keypoint-flow --idm-mask")
    assert hottest_columns() == pytest.approx(9 + 4 * np.arange(10), abs=3)


@pytest.mark.parametrize(("script", "flag"), [("lapo", "--keypoint_flow=True"), ("masklam", "--keypoint-flow")])
def test_keypoint_flow_brings_its_schedule_and_flags_overrule_it(load, script, flag):
    inputs.keypoint_eigen_cam(HERE)
    load("videos takes --masks takes-masks")
    python(f"{script}.py {TRAIN} {flag}")
    stored = result("v", script)
    assert [stored["args"][name] for name in ("lam_lr", "batch_size", "lam_updates")] == [0.01, 16, 2]
    assert "lam-lr" not in stored["difference"]


def test_imported_masks_are_flipped_with_liberos_frames(load, capsys):
    inputs.libero_masks(HERE)
    frames = load("arrays demos.hdf5 --size 32")[0][-1].frames
    python("make_masks.py --env d --name sim --import masks")
    masks = stored_masks(Dataset(Path("data"), "d", "test", mask_source="sim"))[0]
    assert iou(masks, np.packbits(frames[..., 0] > 180).reshape(masks.shape)).mean() > 0.7
    assert "arning" not in capsys.readouterr().out
    load("arrays demos.hdf5 --size 64", "same")
    python("make_masks.py --env same --name sim --import masks")
    assert "warning: the frames were flipped on import (--flip vertical)" in capsys.readouterr().out


@pytest.mark.parametrize(("script", "offset"), [("masklam", 10), ("lapo", 5), ("masklam", 4)])
def test_part_motion_names_the_offsets_that_it_measures(load, capsys, script, offset):
    inputs.part_motion_long_offset(HERE)
    load("videos takes --masks takes-masks --size 32")
    python(f"{script}.py {TRAIN} --batch-size 4 --part-motion --max-offset {offset}")
    assert capsys.readouterr().out.count("single steps only up to --max-offset 4") == (offset > 4)


def test_dark_frames_are_named(load):
    inputs.dark_frames(HERE)
    assert "dark frames, such as 9, 20 of take0. Remove" in load("videos drop", "drop")[1]
    assert re.search("such as 0, 1 of take0.* --skip-frames 2\n", load("videos start", "start")[1])
    episodes, printed = load("videos start --skip-frames 2")
    assert "warning" not in printed
    np.testing.assert_array_equal(episodes[0].frames, inputs.film(inputs.roll(0)[0])[0][2:])


@pytest.mark.parametrize("lights_the_room", [False, True])
def test_a_lamp_is_no_reset(load, lights_the_room):
    for number in range(3):
        frames = inputs.film(inputs.roll(number)[0])[0]
        if lights_the_room:
            frames[:12] //= 2
        else:
            frames[12:, :16, :16] = 255, 20, 20
        inputs.save_take(Path("takes"), number, frames)
    assert "warning" not in load("videos takes")[1]


def test_the_last_frames_time_as_the_end(load):
    inputs.last_frame_as_end(HERE)
    episodes, printed = load("lerobot converted")
    assert [len(episode.frames) for episode in episodes] == [30] * 3 and "left out" not in printed

    # If another episode begins at that time, the frame is its first, and this one does lack a frame.
    path = "converted/meta/episodes/chunk-000/file-000.parquet"
    listing = pd.read_parquet(path)
    following = listing[:1].assign(**{"episode_index": 3, "videos/front/from_timestamp": 2.9})
    pd.concat([listing, following]).to_parquet(path)
    assert re.search("left out: episode 0: .* 29 frames for 30 rows", load("lerobot converted", "short")[1])


def test_git_lfs_pointers_get_one_line_in_every_reader(load, capsys):
    inputs.lfs_pointers(HERE)
    pointer = next(HERE.rglob("*.mp4"))
    for name in ("a.hdf5", "a.npz", "images/a/0.png", "images/a/1.png", "images/b/0.png", "images/b/1.png"):
        inputs.made(Path(name)).write_bytes(pointer.read_bytes())
    for words in ("lerobot clone", "videos clone/videos", "videos images", "arrays a.hdf5", "arrays a.npz"):
        with pytest.raises(UserError, match=r"^\S+ is only a Git LFS pointer.*git lfs pull"):
            load(words)
    assert "left out" not in capsys.readouterr().out
    for read in (read_text, read_json, read_checkpoint, load_student, open_arrays):
        with pytest.raises(UserError, match="git lfs pull"):
            read(pointer)


def test_the_advised_flag_drops_stale_first_frames_with_their_actions(load):
    inputs.stale_first_frame(HERE)
    advice = re.search("first frames do not belong.* with (--.*)", load("arrays demos.hdf5", "stale")[1])[1]
    episodes, printed = load(f"arrays demos.hdf5 {advice}")
    places, actions = inputs.roll(1)
    assert "warning" not in printed
    np.testing.assert_array_equal(episodes[0].frames, inputs.film(places)[0][1:])
    np.testing.assert_allclose(episodes[0].actions, actions[1:-1], atol=0.01)


@pytest.mark.parametrize("kind", ["arrays", "videos", "lerobot"])
def test_formats_without_a_reader_are_named(load, kind):
    inputs.ros_bags(HERE)
    inputs.made(Path("rlds/1.0.0/bridge-train.tfrecord-00000-of-00001")).touch()
    for source, name in {"bags/take.bag": "ROS 1", "bags": "ROS 1", "bags/take": "MCAP", "rlds": "RLDS"}.items():
        with pytest.raises(UserError, match=f"{name} .*, which has no reader here; "):
            load(f"{kind} {source}")


def test_fifty_episodes_that_are_left_out_for_one_reason_get_one_line(load):
    for number in range(53):
        places, actions = inputs.roll(number)
        rows = 3 if number < 3 else 5 + number % 9
        np.savez(inputs.made(Path(f"in/{number}.npz")), frames=inputs.film(places[:3])[0], actions=actions[:rows])
    Path("in/0.npz").write_text("damaged")
    episodes, printed = load("arrays in")
    damaged, too_long = re.findall("left out: .*", printed)
    assert len(episodes) == 2 and "0.npz" in damaged and "likewise 49 more: 4.npz, 5.npz" in too_long


def test_a_run_probes_the_transitions_in_view_and_ends_with_what_it_predicts(load, capsys):
    for number in range(10):
        places = inputs.roll(number)[0]
        idle = np.random.default_rng(number).normal(size=len(places))
        pd.DataFrame({"x": places[:, 0], "idle": idle}).to_csv(inputs.made(Path(f"log/take{number}.csv")), index=False)
        places[15:] += 200
        inputs.save_take(Path("takes"), number, *inputs.film(places))
    load("videos takes --masks takes-masks --actions log --size 32")
    python(f"masklam.py {TRAIN} --keypoint-flow --idm-mask --probe-size 30")
    stored = result("v")
    assert stored["share_in_view"] == pytest.approx(14 / 29)
    assert stored["trained_columns_in_view"]["action"]["x"] < stored["trained_columns"]["action"]["x"] / 2
    last = capsys.readouterr().out.splitlines()[-1]
    assert re.match(r"While the agent is in view, z predicts 1 of 2 .*best: x .*--action-kinds", last)
