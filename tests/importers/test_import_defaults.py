"""Without any flag, an import has one time step and heeds what its source states, or else asks."""

import csv
import json
import shutil
import subprocess
import sys
from fractions import Fraction
from unittest import mock

import av
import h5py
import numpy as np
import pandas as pd
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    FRAMES,
    T,
    assert_complete,
    by_recording,
    new,
    run,
    with_tables,
    write_demos,
    write_images,
    write_lerobot,
    write_video,
    write_videos,
)
from PIL import Image
from scipy.spatial.transform import Rotation

from common import media
from common.cli import UserError
from lamtools.importers.sources import frame_sources
from lamtools.recordings.sources import dataset_frame, read_listing


def write_rates(folder, *rates, first=0):
    """A second of video at each rate. Take n shows the numbers from `first` + n on."""
    for take, rate in enumerate(rates):
        write_video(folder / f"take{take}.mp4", range(first + take, first + take + rate), rate)
    return folder


def steps(episodes):
    return [np.unique(np.diff(one.numbers)).item() for one in episodes]


def test_faster_recordings_get_the_time_step_of_the_dataset(tmp_path):
    assert steps(run(tmp_path, "videos", write_rates(tmp_path / "a", 30, 60, 31))) == [1, 2, 1]
    assert steps(run(tmp_path, "videos", tmp_path / "a", "--stride", 3, name="third")) == [3, 6, 3]
    assert steps(run(tmp_path, "videos", write_rates(tmp_path / "b", 90, first=9), "--add")) == [1, 2, 3, 1]
    for flags in ((), ("--fps", 15)):
        with pytest.raises(UserError, match=r"gives 15 frames per second and \S+own 30, but a dataset has one time"):
            run(tmp_path, "videos", write_rates(tmp_path / "c", 15), "--add", *flags)


@pytest.mark.parametrize("slowest", [25, 5])
def test_rates_that_do_not_fit_together_ask_for_one(tmp_path, slowest):
    with pytest.raises(UserError, match=r"take0.mp4 gives 30 frames per second .* take --fps 5 "):
        run(tmp_path, "videos", write_rates(tmp_path / "in", 30, slowest))
    assert steps(run(tmp_path, "videos", tmp_path / "in", "--fps", 5)) == [6, slowest / 5]


@pytest.mark.parametrize("is_log", [False, True])
def test_dropping_displacements_asks_for_reduce(tmp_path, is_log):
    dx = np.random.default_rng(0).normal(size=60)
    table = pd.DataFrame({"target": np.sin(np.arange(60) / 9), "dx": dx})
    words = with_tables(tmp_path, table, table)
    if is_log:  # three rows for each frame
        write_videos(tmp_path / "in", numbers=range(20))
        for path in tmp_path.glob("actions/*"):
            table.assign(time=np.arange(60) / 30).to_csv(path, index=False)
    else:
        words += ("--stride", 3)
    with pytest.raises(UserError, match=r"in column dx the last one misses .* --reduce sum"):
        run(tmp_path, *words)
    for name, flags in {"told": ("--action-kinds", "dx=sum"), "summed": ("--reduce", "sum")}.items():
        actions = run(tmp_path, *words, *flags, name=name)[0].actions
        np.testing.assert_allclose(actions[:, 1], dx[:57].reshape(-1, 3).sum(1), atol=1e-4)


def test_rows_that_name_their_images_are_matched_by_those(tmp_path):
    table = pd.DataFrame({"file": [f"C:\\frames\\{t}.png" for t in ALL], "x": ACTIONS[:, 0], "y": ACTIONS[:, 1]})
    write_images(tmp_path / "in", FRAMES)
    for take in range(2):
        table.sort_values("file").to_csv(new(tmp_path / f"actions/take{take}.csv"), index=False)
    words = "videos", tmp_path / "in", "--actions", tmp_path / "actions"
    assert_complete(run(tmp_path, *words), 2)
    table.drop(index=4).to_csv(tmp_path / "actions/take1.csv", index=False)
    with pytest.raises(UserError, match=r"take1\.csv has no row for the image 4\.png"):
        run(tmp_path, *words, name="other")


def test_lerobots_own_split_is_kept(tmp_path, capsys):
    root = write_lerobot(tmp_path / "in", images=True, files=[{n: 3} for n in range(6)], first=lambda n, camera: n)
    info = json.loads((root / "meta/info.json").read_text())
    (root / "meta/info.json").write_text(json.dumps(info | {"splits": {"val": "0:2", "train": "2:5"}}))
    splits = [(one.numbers[0], one.split) for one in run(tmp_path, "lerobot", root)]
    assert splits == [(2, "train"), (3, "train"), (4, "train"), (0, "test"), (1, "test")]
    assert "left out: episode 5: the source lists it neither" in capsys.readouterr().out
    assert [one.numbers[0] for one in run(tmp_path, "lerobot", root, "--test", 0.5, name="new")] == [*range(6)]


def test_linked_folders_are_followed_once(tmp_path):
    for number, folder in enumerate(("in/day0", "disk/day1")):
        with h5py.File(new(tmp_path / folder / "a.h5"), "w") as file:
            file.update({"rgb": np.roll(FRAMES, number, axis=0), "action": ACTIONS})
    for link, target in {"in/day1": "disk/day1", "in/current": "in/day0", "disk/day1/loop": "in"}.items():
        (tmp_path / link).symlink_to(tmp_path / target)
    run(tmp_path, "arrays", tmp_path / "in", "--copies", "keep")
    assert [row["recording"] for row in read_listing(tmp_path / "own")] == ["day0/a.h5", "day1/a.h5"]


def write_displayed(path, pixels, matrix=(1, 0, 0, 1), aspect=1):
    """One frame, with the upper left part of a display matrix and the pixels' aspect ratio."""
    with av.open(str(path), "w") as file:
        stream = file.add_stream("libx264", 10, {"qp": "0"}, height=pixels.shape[0], width=pixels.shape[1])
        stream.codec_context.sample_aspect_ratio = Fraction(aspect)
        file.mux([*stream.encode(av.VideoFrame.from_ndarray(pixels, "gray")), *stream.encode()])
    content = bytearray(path.read_bytes())
    place = content.index(b"tkhd") + 44
    content[place : place + 20] = (np.insert(matrix, 2, 0) << 16).astype(">i4").tobytes()
    path.write_bytes(content)
    return path


@pytest.mark.parametrize(
    ("matrix", "shown"),
    [
        ((-1, 0, 0, 1), np.fliplr),
        ((1, 0, 0, -1), np.flipud),
        ((-1, 0, 0, -1), np.flip),
        ((0, 1, -1, 0), lambda pixels: np.rot90(pixels, -1)),
        ((0, -1, 1, 0), np.rot90),
        ((0, 1, 1, 0), np.transpose),
    ],
)
@pytest.mark.parametrize("aspect", [1, 2])
def test_videos_are_read_as_a_player_shows_them(tmp_path, matrix, shown, aspect):
    pixels = np.zeros((32, 48), np.uint8)
    pixels[:8, :16] = 255
    (picture,) = media.frames(write_displayed(tmp_path / "a.mp4", pixels, matrix, aspect))
    np.testing.assert_array_equal(picture[..., 0] > 127, shown(pixels.repeat(aspect, axis=1) > 127))


def test_oversized_frames_and_actions_are_refused(tmp_path, monkeypatch):
    np.save(new(tmp_path / "actions/take0.npy"), np.ones((T, 5000)))
    with pytest.raises(UserError, match=r"take0\.npy has 5,000 action columns, more than the limit"):
        run(tmp_path, "videos", write_videos(tmp_path / "in"), "--actions", tmp_path / "actions")
    monkeypatch.setattr(media, "MAX_PIXELS", 63 * 64)
    for name in ("a.gif", "images/0.png"):
        Image.fromarray(FRAMES[0]).save(new(tmp_path / name))
    for clip in ("in/take0.mp4", "a.gif", "images"):
        with pytest.raises(UserError, match=f"{clip}.* 64 x 64 pixels exceed the limit"):
            next(media.frames(tmp_path / clip))


def test_a_quaternion_keeps_one_sign(tmp_path):
    """The gripper points down, where w changes its sign. The second recording has the opposite sign throughout."""
    t = np.arange(40)
    rotations = Rotation.from_euler("xyz", np.c_[np.pi + 0.1 * np.sin(t / 4), 0.05 * np.cos(t / 5), 1 + t / 99])
    keys = np.eye(4)[t % 3] * np.where(t % 2, 1, -1)[:, None]  # of length 1 too
    tables = [np.c_[0 * t, sign * rotations.as_quat(canonical=True), keys] for sign in (1, -1, 1)]
    first, *others = run(tmp_path, *with_tables(tmp_path, *(pd.DataFrame(one).add_prefix("a") for one in tables)))
    assert abs(np.diff(first.actions[:, 1:5], axis=0)).max() < 0.05
    assert (Rotation.from_quat(first.actions[:, 1:5]) * rotations[:-1].inv()).magnitude().max() < 1e-4
    np.testing.assert_allclose(first.actions[:, 5:], keys[:-1], atol=1e-5)
    assert all(np.allclose(one.actions, first.actions) for one in others)


def test_a_word_in_another_case_is_the_same_word(tmp_path):
    words = ["open", "closed"] * 6
    run(tmp_path, *with_tables(tmp_path / "a", {"hand": ["OPEN", *words[1:]]}, {"hand": words}))
    run(tmp_path, *with_tables(tmp_path / "b", {"hand": [word.title() for word in words]}), "--add")
    assert [table.hand.tolist() for table in by_recording(tmp_path / "own").values()] == [words[:-1]] * 3


def test_names_stay_text_in_the_listing(tmp_path):
    write_videos(tmp_path / "in").joinpath("take0.mp4").rename(tmp_path / "in/=1+1.mp4")
    run(tmp_path, "videos", tmp_path / "in")
    run(tmp_path, "videos", write_videos(tmp_path / "more", 1), "--add")
    assert [*csv.reader((tmp_path / "own/episodes.csv").read_text().splitlines())][1][2] == "'=1+1.mp4"
    assert "=1+1.mp4" in by_recording(tmp_path / "own")
    write_video(tmp_path / "in/take2\r.mp4")
    with pytest.raises(UserError, match="carriage return"):
        run(tmp_path, "videos", tmp_path / "in", name="other")


def test_an_import_holds_the_lock_of_its_name(tmp_path):
    outcomes = []

    def try_to_lock(*args):
        program = "import fcntl, sys; fcntl.flock(open(sys.argv[1]), fcntl.LOCK_EX | fcntl.LOCK_NB)"
        outcomes.append(subprocess.run([sys.executable, "-c", program, tmp_path / ".own.import.lock"]).returncode)

    with mock.patch("lamtools.importers.content.check_shards", try_to_lock):
        run(tmp_path, "videos", write_videos(tmp_path / "in"))
    try_to_lock()
    assert outcomes == [1, 0]


@pytest.mark.parametrize("flags", [("--fps", 5), ("--stride", 2)])
def test_frame_numbers_and_times(tmp_path, flags):
    source = write_videos(tmp_path / "in", 3)
    episodes = run(tmp_path, "videos", source, *flags, "--clip-seconds", 0.6, "--test", 0.5, "--reduce", "last")
    shown = np.array([number for episode in episodes if episode.split == "test" for number in episode.numbers])
    assert shown[0] == 6  # the split begins in the middle of a recording

    def check(frame, time):
        sources = frame_sources(tmp_path / "own", "test")
        assert len(set(sources.recording[:3])) == len(set(sources.recording[3:])) == 1 < len(set(sources.recording))
        np.testing.assert_array_equal(sources.frame, frame)
        np.testing.assert_allclose(sources.time, time, atol=1e-6)

    check(shown, shown / 10)
    for path in tmp_path.glob("own/*/*.source.npz"):  # as older imports left it
        path.unlink()
    check(shown, shown / 10)
    shutil.rmtree(source)
    check(*((-1, shown / 10) if "--fps" in flags else (shown, np.nan)))


def test_simulated_episodes_are_their_own_recordings(data_dir):
    sources = frame_sources(data_dir / "planted", "test")
    assert sources.recording[sources.frame == 0].tolist() == [f"test/0000{episode}" for episode in range(4)]


@pytest.mark.parametrize("flags", ["", "--fit pad --flip both", "--fit squash --channels bgr --flip none"])
def test_a_camera_frame_becomes_the_stored_one(tmp_path, flags):
    frames = np.random.default_rng(0).integers(0, 256, (12, 30, 51, 3), np.uint8)
    demos = [{"obs/cam": frames, "actions": ACTIONS}] * 2
    write_demos(tmp_path / "in.hdf5", demos, macros_image_convention="opengl")
    episodes = run(tmp_path, "arrays", tmp_path / "in.hdf5", "--size", 16, *flags.split())
    meta = json.loads((tmp_path / "own/meta.json").read_text())
    np.testing.assert_array_equal(dataset_frame(frames[3], meta), episodes[0].frames[3])
    with pytest.raises(UserError, match="not float64"):
        dataset_frame(frames[3] / 255, meta)
