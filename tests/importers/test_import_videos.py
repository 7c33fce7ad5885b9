"""import_data.py videos: which frames and actions are read, in which order, and what a rerun does."""

import shutil
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import h5py
import numpy as np
import pandas as pd
import pytest
from checkout import ROOT
from import_inputs import (
    ACTIONS,
    ALL,
    FRAMES,
    MASKS,
    T,
    assert_complete,
    encoded,
    files,
    frame,
    new,
    run,
    write_images,
    write_video,
    write_videos,
)
from PIL import Image

import import_data
from common import media
from common.cli import UserError
from lamtools.importers.time_step import frames_at_rate


def numbers(tmp_path: Path, *flags: object) -> list[list[int]]:
    return [episode.numbers for episode in run(tmp_path, "videos", tmp_path / "in", *flags)]


NAMES = {
    "nested": lambda t: f"colors/{t:06d}.jpg",
    "seconds": lambda t: f"{1700000000 + t / 8}.png",
    "short seconds": lambda t: f"rgb_{t / 4:g}.png",
    "milliseconds": lambda t: f"12-00-{t // 2:02d}_{t % 2 * 500:03d}.png",
    "dotted counter": lambda t: f"cam1.{t}.png",
    "labels": lambda t: f"{t}_{'jump' if t % 6 < 3 else 'duck'}.png",
    "letters": lambda t: f"{chr(97 + t)}.tif",
}


@pytest.mark.parametrize("kind", NAMES)
def test_images_are_in_order(tmp_path, kind):
    write_images(tmp_path / "in", FRAMES, map(NAMES[kind], ALL))
    assert numbers(tmp_path) == [ALL] * 2


@pytest.mark.parametrize(
    ("first", "second", "camera"),
    [
        ("{:06d}_color_0.jpg", "{:06d}_color_1.jpg", "color_1"),
        ("{}_0.png", "{}_1.png", "*_1.png"),
        ("cam10_{}.png", "cam1_{}.png", "cam1"),
        ("left{}.png", "right{}.png", "right"),
        ("{}.11_a.png", "{}.13_b.png", "_b"),
        ("{}.jpg", "{}.png", ".png"),
        ("depths/{}.png", "colors/{}.png", "colors"),
    ],
)
def test_two_cameras_are_never_mixed(tmp_path, first, second, camera):
    write_images(tmp_path / "in", FRAMES[::-1], map(first.format, ALL))
    write_images(tmp_path / "in", FRAMES, map(second.format, ALL))
    with pytest.raises(UserError, match=r"take0 .*several .*: .+, .+; select one with --camera"):
        numbers(tmp_path)
    assert numbers(tmp_path, "--camera", camera) == [ALL] * 2


def test_no_file_is_left_out_silently(tmp_path, capsys):
    write_images(tmp_path / "in", FRAMES[:1], ["thumbnail.png"])
    write_images(tmp_path / "in", FRAMES)
    for name in ("take3.m4v", "old/take4.mp4"):
        write_video(tmp_path / "in" / name)
    write_video(tmp_path / "in/still.mp4", [0])
    (tmp_path / "in/take5.bag").touch()
    assert numbers(tmp_path, "--copies", "keep") == [ALL] * 3
    printed = capsys.readouterr().out
    assert all(name in printed for name in ("thumbnail.png", "old/take4.mp4", "still.mp4", "take5.bag"))
    assert "take3" not in printed


@pytest.mark.parametrize("suffix", [".avi", ".mp4", ".mkv", ".ts", ".flv", ".fragmented.mp4"])
def test_b_frames_from_the_start_and_after_a_seek(tmp_path, monkeypatch, suffix):
    """The rest of one frame is dropped."""
    monkeypatch.setattr("import_data.SHARD_BYTES", 1)
    options = {"movflags": "frag_keyframe+empty_moov"} if "fragmented" in suffix else {}
    write_videos(tmp_path / "in", 1, suffix, numbers=range(71), **options)
    assert numbers(tmp_path, "--clip-seconds", 1) == np.arange(70).reshape(7, 10).tolist()


def test_random_jitter_changes_no_frame():
    for seed in range(300):
        rng = np.random.default_rng(seed)
        rate = rng.choice([10, 24, 30, 60])
        stride = rng.integers(1, 4)
        ticks = np.arange(rng.integers(20, 500))
        jitter = rng.choice([0, 0.05, 0.1, 0.25])
        if jitter <= 0.1 and rng.random() < 0.5:
            ticks = np.delete(ticks, 7)  # a dropped frame
        times = ((ticks + rng.uniform(-jitter, jitter, len(ticks))) / rate).round(3)
        kept = frames_at_rate(times, rate / stride)
        assert np.array_equal(ticks[kept], ticks[ticks % stride == 0]), seed


def test_frames_in_a_burst_are_distinct(tmp_path):
    write_videos(tmp_path / "in", milliseconds=[100 * (t // 2) + t % 2 for t in ALL])
    assert numbers(tmp_path, "--uneven-steps", "keep") == [ALL] * 2


def test_tables_are_matched_by_their_names_or_by_position(tmp_path):
    table = pd.DataFrame(ACTIONS, columns=["shoulder", "elbow"])
    for number, each in enumerate([table, table[["elbow", "shoulder"]], pd.DataFrame(ACTIONS[:-1])]):
        write_video(tmp_path / f"in/take{number}/video.mp4")
        each.to_csv(new(tmp_path / f"actions/take{number}.csv"), index=False)
    episodes = run(tmp_path, "videos", tmp_path / "in", "--actions", tmp_path / "actions", name="R&D_50%|<b>x")
    assert_complete(episodes, 3)


def test_stride_episodes_and_test_fraction(tmp_path):
    for take in range(6):
        write_video(tmp_path / f"in/{take}.mp4", range(take, take + T))
    episodes = run(tmp_path, "videos", tmp_path / "in", "--stride", 5, "--episodes", "1:5", "--test", 0.5)
    assert [one.numbers for one in episodes] == [[take, take + 5, take + 10] for take in range(1, 5)]
    assert [one.split for one in episodes] == ["train", "train", "test", "test"]


@pytest.mark.parametrize("flags", ["--stride 2 --fps 5", "--episodes 3"])
def test_wrong_flags(tmp_path, flags):
    with pytest.raises(UserError, match=flags.split()[0]):
        numbers(tmp_path, *flags.split())


def test_corrected_input_works_with_the_same_command(tmp_path):
    write_images(tmp_path / "in", FRAMES)
    (tmp_path / "in/take1/5.png").write_bytes(b"broken")
    with pytest.raises(UserError, match=r"5\.png cannot be read"):
        numbers(tmp_path)
    assert (tmp_path / "own/train/00000.h5").exists()
    for take in ("take0", "take1"):
        (tmp_path / f"in/{take}/5.png").write_bytes(encoded(frame(99)))
    assert [episode[5] for episode in numbers(tmp_path)] == [99, 99]
    (tmp_path / "in/take1/5.png").write_bytes(encoded(frame(5)))
    with pytest.raises(UserError, match="its input has changed"):
        numbers(tmp_path)


def test_output_inside_the_input(tmp_path):
    write_videos(tmp_path / "day1")
    for _ in range(2):
        assert len(run(tmp_path / "data", "videos", tmp_path)) == 2


def test_an_episode_is_not_held_in_memory(tmp_path, monkeypatch):
    write_videos(tmp_path / "in", numbers=range(100))
    monkeypatch.setattr("lamtools.importers.dataset.BUFFER_BYTES", 600_000)
    with monkeypatch.context() as patch:
        patch.setattr("import_inputs.stored", lambda folder: [])
        tracemalloc.start()
        numbers(tmp_path, "--size", 256)
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak < 100 * 256 * 256 * 3 / 2
    with h5py.File(tmp_path / "own/test/00000.h5") as file:
        assert np.packbits(file["video/observation"][:, 12, 16::32, 1] > 127).tolist() == [*range(100)]


def test_too_little_disk_space_is_refused_before_writing(tmp_path, monkeypatch):
    write_videos(tmp_path / "in")
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=1e8))
    with pytest.raises(UserError, match=r"0\.30 GB to write, 0\.10 GB free"):
        numbers(tmp_path, "--size", 2048)
    assert not (tmp_path / "own").exists()


def test_videos_gifs_and_folders_of_images(tmp_path):
    """The recordings are in natural order, and hidden files do no harm."""
    write_video(tmp_path / "in/take10.mp4", range(5))
    write_video(tmp_path / "in/take9.MKV", range(7))
    first, *others = map(Image.fromarray, FRAMES[:3])
    first.save(tmp_path / "in/take12.gif", save_all=True, append_images=others, duration=100)
    write_images(tmp_path / "in", FRAMES)
    for name in (".DS_Store", "._take10.mp4", "notes.txt", "take1/._0.png"):
        (tmp_path / "in" / name).write_bytes(b"nothing")
    assert numbers(tmp_path, "--copies", "keep") == [ALL, ALL, ALL[:7], ALL[:5], ALL[:3]]


def test_a_rate_takes_the_frames_that_are_shown(tmp_path):
    for name, rate in {"a.mp4": 15, "b.mp4": 30, "c.mkv": 30}.items():  # mkv rounds its times to milliseconds
        write_video(tmp_path / "in" / name, range(20), rate)
    write_video(tmp_path / "in/d.mp4", range(20), rate=1000, milliseconds=np.r_[0:1000:100, 1000:4000:300])
    with_pauses = [0, 2, 4, 6, 8, *range(10, 19)]  # no frame comes twice
    expected = [[*range(0, 20, 3)], [0, 6, 12, 18], [0, 6, 12, 18], with_pauses]
    assert numbers(tmp_path, "--fps", 5, "--copies", "keep", "--uneven-steps", "keep") == expected


def test_images_as_cameras_and_programs_write_them(tmp_path: Path) -> None:
    gray = np.arange(0, 256, 4, dtype=np.uint8).reshape(8, 8)
    path, turned = tmp_path / "0.png", Image.Exif()
    turned[0x0112] = 6  # to be rotated by 90 degrees to the right
    Image.fromarray(gray).save(path, exif=turned)
    assert np.array_equal(media.read_image(path)[..., 0], np.rot90(gray, -1))
    Image.fromarray(gray.astype(np.uint16) * 257).save(path)
    assert np.array_equal(media.read_image(path)[..., 2], gray)
    path.write_bytes(path.read_bytes()[:60])
    for read in (media.read_image, lambda path: list(media.frames(path.parent))):
        with pytest.raises(UserError, match=r"0\.png cannot be read"):
            read(path)


def cut_off(path):
    """Near its end, where a player shows the first frames and says nothing."""
    write_video(path, range(60), movflags="faststart")
    path.write_bytes(path.read_bytes()[:-500])


def write(content):
    return lambda path: np.save(path, content) if isinstance(content, np.ndarray) else path.write_bytes(content)


@pytest.mark.parametrize(
    ("file", "make", "message"),
    [
        ("in/b.mp4", cut_off, "it is cut off"),
        ("in/b.mp4", write(b"<!DOCTYPE html>"), "Invalid data"),
        ("in/b.gif", write(b"GIF89a"), "cannot be read"),
        ("in/b.mp4", lambda path: write_video(path, range(9), rate=2), "2 frames per second, fewer than --fps 5"),
        ("actions/b.npy", write(np.zeros((5, 2))), "5 rows of actions"),
        ("actions/b.npy", write(np.full((9, 2), np.nan)), "not finite"),
        ("actions/b.csv", write(b"x,hand\n" + b"0.5,open\n" * 9), "only one holds words in column hand"),
        ("actions/b.npy", write(np.zeros((9, 3))), r"b\.npy has 3 action columns"),
        ("masks/b.npy", write(np.ones((5, 64, 64))), "9 frames, but 5 masks"),
        ("in/a.mp4", Path.unlink, "1 usable episodes, which leaves none .*; --clip-seconds makes more"),
    ],
)
def test_what_is_wrong_with_a_file_is_one_line(tmp_path: Path, file: str, make: Callable, message: str) -> None:
    for name in ("a", "b"):
        write_video(tmp_path / f"in/{name}.mp4", range(9))
        np.save(new(tmp_path / f"actions/{name}.npy"), np.ones((9, 2)))
        np.save(new(tmp_path / f"masks/{name}.npy"), MASKS[:9])
    path = tmp_path / file
    (path.parent / "b.npy").unlink(missing_ok=True)
    make(path)
    with pytest.raises(UserError, match=message) as caught:
        numbers(tmp_path, "--fps", 5, "--actions", tmp_path / "actions", "--masks", tmp_path / "masks")
    assert "\n" not in str(caught.value)


@pytest.mark.slow
def test_killed_and_begun_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It needs no simulator, gives the same bytes as without a kill, and refuses other settings and other videos."""
    write_videos(tmp_path / "in", 6, numbers=range(40))
    monkeypatch.setattr(import_data, "SHARD_BYTES", 1)  # a file for each video
    numbers(tmp_path)
    made = files(tmp_path / "own")
    assert sum(path.suffix == ".h5" for path in made) == 6

    words = f"videos {tmp_path}/in --name own --workers 2 --data-dir {tmp_path}/killed".split()
    program = f"""
import sys
sys.modules |= dict.fromkeys(("dm_control", "mujoco", "metaworld", "OpenGL"))
import import_data, tyro
import_data.SHARD_BYTES = 1
import_data.main(tyro.cli(import_data.Videos | import_data.Lerobot, args={words}))
"""
    killed = subprocess.Popen([sys.executable, "-c", program], cwd=ROOT)
    while not list((tmp_path / "killed").glob("own/train/0*.h5")):
        assert killed.poll() is None
        time.sleep(0.01)
    killed.kill()
    killed.wait()
    partial_shard = tmp_path / "killed/own/train/.0123abcd.00000.h5"
    masks_in_progress = partial_shard.with_suffix(".sam.h5")
    for path in (partial_shard, masks_in_progress):
        path.touch()
    run(tmp_path / "killed", "videos", tmp_path / "in")
    assert masks_in_progress.exists() and not partial_shard.exists()
    assert all((tmp_path / "killed/own" / path).read_bytes() == content for path, content in made.items())

    with pytest.raises(UserError, match=r"begun with other settings: fps was None, is 5\.0\. Repeat them"):
        numbers(tmp_path, "--fps", 5)
    (tmp_path / "in/take3.mp4").unlink()
    with pytest.raises(UserError, match="files was 6, is 5"):
        numbers(tmp_path)
