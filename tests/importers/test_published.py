"""Recordings with the faults of public datasets are read rightly, or get a message that names the cause."""

import re
from pathlib import Path

import import_inputs
import numpy as np
import pytest
import torch
from import_inputs import ACTIONS, FRAMES, MASKS, new, write_demos, write_lerobot, write_table
from PIL import Image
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

TRAIN = "--env d --laptop --stages lam --variant v --lam-updates 2 --probe-size 5"


@pytest.fixture
def load(tmp_path, monkeypatch, capsys):
    """Runs an import in an empty working folder. Returns the episodes and what was printed."""
    monkeypatch.chdir(tmp_path)
    return lambda words, name="d": (import_inputs.run(Path("data"), *words.split(), name=name), capsys.readouterr().out)


def film(take, places):
    """Writes the frames and masks of a striped ball, whose center is at these (x, y)."""
    wall = Image.fromarray(np.random.default_rng(0).integers(30, 180, (9, 9, 3), np.uint8))
    y, x = np.mgrid[:64, :64][:, None] - places.T[::-1, :, None, None]
    cover = np.clip(8.5 - np.hypot(x, y), 0, 1)[..., None]
    ball = np.stack([220 + 30 * np.sin(x / 1.5), 130 + 70 * np.sin(y / 1.5), 40 + 0 * x], axis=-1)
    for t, frame in enumerate(np.uint8(cover * ball + (1 - cover) * wall.resize((64, 64), Image.BILINEAR))):
        Image.fromarray(frame).save(new(Path(f"takes/take{take}/{t:03d}.png")))
    np.save(new(Path(f"takes-masks/take{take}.npy")), cover[..., 0] > 0.5)


def film_straight_takes(speed, frames):
    for take in range(4):
        film(take, np.c_[9 + speed * np.arange(frames), np.full(frames, 20 + 6 * take)])


@torch.no_grad()
def hottest_columns():
    script, args, model, _ = load_run(Path("runs/masklam/d/v/seed1"), "cpu")
    test_set = Dataset(Path("data"), "d", "test")
    batch = next(ordered(test_set, script.FIELDS, np.arange(10), torch.device("cpu")))
    heat = eigen_cam(model, script.model_inputs(batch, args)).sum(1)
    return (heat @ torch.arange(64.0) / heat.sum(1)).tolist()


def test_eigen_cam_of_keypoints_lies_on_each_tiles_ball(load):
    film_straight_takes(speed=4, frames=12)
    load("videos takes --masks takes-masks")
    python(f"masklam.py {TRAIN} --keypoint-flow --idm-mask")
    assert hottest_columns() == pytest.approx(9 + 4 * np.arange(10), abs=3)


@pytest.mark.slow
@pytest.mark.parametrize(("script", "flag"), [("lapo", "--keypoint_flow=True"), ("masklam", "--keypoint-flow")])
def test_keypoint_flow_brings_its_schedule_and_flags_overrule_it(load, script, flag):
    film_straight_takes(speed=4, frames=12)
    load("videos takes --masks takes-masks")
    python(f"{script}.py {TRAIN} {flag}")
    stored = result("v", script)
    assert [stored["args"][name] for name in ("lam_lr", "batch_size", "lam_updates")] == [0.01, 16, 2]
    assert "lam-lr" not in stored["difference"]


def test_imported_masks_are_flipped_with_liberos_frames(load, capsys):
    demo = {"obs/agentview_rgb": FRAMES[:, ::-1], "actions": ACTIONS}
    write_demos(Path("demos.hdf5"), [demo] * 2, bddl_file_name="task.bddl", macros_image_convention="opengl")
    for split in ("train", "test"):
        np.save(new(Path(f"masks/{split}/video/00000.npy")), MASKS[:, ::-1])
    frames = load("arrays demos.hdf5 --size 32")[0][-1].frames
    python("make_masks.py --env d --name sim --import masks")
    masks = stored_masks(Dataset(Path("data"), "d", "test", mask_source="sim"))[0]
    assert iou(masks, np.packbits(frames[..., 0] - frames[..., 1].astype(int) > 60).reshape(masks.shape)).mean() > 0.7
    assert "arning" not in capsys.readouterr().out
    load("arrays demos.hdf5 --size 64", "same")
    python("make_masks.py --env same --name sim --import masks")
    assert "warning: the frames were flipped on import (--flip vertical)" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize(("script", "offset"), [("masklam", 10), ("lapo", 5), ("masklam", 4)])
def test_part_motion_names_the_offsets_that_it_measures(load, capsys, script, offset):
    film_straight_takes(speed=1, frames=30)
    load("videos takes --masks takes-masks --size 32")
    python(f"{script}.py {TRAIN} --batch-size 4 --part-motion --max-offset {offset}")
    assert capsys.readouterr().out.count("single steps only up to --max-offset 4") == (offset > 4)
    assert result("v", script)["args"]["max_offset"] == offset and "trained" in result("v", script)


def test_git_lfs_pointers_get_one_line_in_every_reader(load, capsys):
    clone = write_lerobot(Path("clone"), "v2.1")
    images = [f"images/{take}/{t}.png" for take in "ab" for t in range(2)]
    for pointer in map(Path, [*clone.rglob("episode_*"), "a.hdf5", "a.npz", *images]):
        new(pointer).write_text(f"version https://git-lfs.github.com/spec/v1\noid sha256:{1:064x}\nsize 50000\n")
    for words in ("lerobot clone", "videos clone/videos", "videos images", "arrays a.hdf5", "arrays a.npz"):
        with pytest.raises(UserError, match=r"^\S+ is only a Git LFS pointer.*git lfs pull"):
            load(words)
    assert "left out" not in capsys.readouterr().out
    for read in (read_text, read_json, read_checkpoint, load_student, open_arrays):
        with pytest.raises(UserError, match="git lfs pull"):
            read(pointer)


@pytest.mark.parametrize("kind", ["arrays", "videos", "lerobot"])
def test_formats_without_a_reader_are_named(load, kind):
    for name in ("bags/take.bag", "bags/take/take_0.mcap", "rlds/1.0.0/bridge-train.tfrecord-00000-of-00001"):
        new(Path(name)).touch()
    for source, name in {"bags/take.bag": "ROS 1", "bags": "ROS 1", "bags/take": "MCAP", "rlds": "RLDS"}.items():
        with pytest.raises(UserError, match=f"{name} .*, which has no reader here; "):
            load(f"{kind} {source}")


@pytest.mark.slow
def test_a_run_probes_the_transitions_in_view_and_ends_with_what_it_predicts(load, capsys):
    for number in range(10):
        rng = np.random.default_rng(number)
        places = 32 + 14 * np.sin(np.arange(30)[:, None] * rng.uniform(0.05, 0.1, 2) + rng.uniform(0, 6.3, 2))
        write_table(Path(f"log/take{number}.csv"), {"x": places[:, 0], "idle": rng.normal(size=30)})
        places[15:] += 200
        film(number, places)
    load("videos takes --masks takes-masks --actions log --size 32")
    python(f"masklam.py {TRAIN} --keypoint-flow --idm-mask --probe-size 30")
    stored = result("v")
    assert stored["share_in_view"] == pytest.approx(14 / 29)
    assert stored["trained_columns_in_view"]["action"]["x"] < stored["trained_columns"]["action"]["x"] / 2
    last = capsys.readouterr().out.splitlines()[-1]
    assert re.match(r"While the agent is in view, z predicts 1 of 2 .*best: x .*--action-kinds", last)
