"""import_data.py videos: which frames and actions are read, in which order, and what a rerun does."""

import json
import shutil
import tracemalloc
from pathlib import Path
from types import SimpleNamespace

import h5py
import numpy as np
import pandas as pd
import pytest
from import_inputs import ACTIONS, ALL, T, assert_complete, encoded, frame, new, run, write_video, write_videos
from PIL import Image

from common.cli import UserError
from lamtools.importers.episodes import frames_at_rate
from lamtools.importers.recordings import Recording


def write_images(folder: Path, names: list[str], first: int = 0) -> None:
    for take in ("take0", "take1"):
        for t, name in enumerate(names, first):
            Image.fromarray(frame(t)).save(new(folder / take / name))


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
    write_images(tmp_path / "in", [*map(NAMES[kind], ALL)])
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
    write_images(tmp_path / "in", [*map(first.format, ALL)], first=100)
    write_images(tmp_path / "in", [*map(second.format, ALL)])
    with pytest.raises(UserError, match=r"take0 .*several .*: .+, .+; select one with --camera"):
        numbers(tmp_path)
    assert numbers(tmp_path, "--camera", camera) == [ALL] * 2


def test_no_file_is_left_out_silently(tmp_path, capsys):
    write_images(tmp_path / "in", [*map("{}.png".format, ALL), "thumbnail.png"])
    for name in ("take3.m4v", "old/take4.mp4"):
        write_video(tmp_path / "in" / name)
    write_video(tmp_path / "in/still.mp4", [0])
    (tmp_path / "in/take5.bag").touch()
    assert numbers(tmp_path, "--copies", "keep") == [ALL] * 3
    printed = capsys.readouterr().out
    assert all(name in printed for name in ("thumbnail.png", "old/take4.mp4", "still.mp4", "take5.bag"))
    assert "take3" not in printed


@pytest.mark.parametrize("suffix", [".avi", ".mp4", ".mkv", ".ts", ".flv"])
def test_b_frames_from_the_start_and_after_a_seek(tmp_path, monkeypatch, suffix):
    monkeypatch.setattr("import_data.SHARD_BYTES", 1)
    write_videos(tmp_path / "in", 1, suffix, numbers=range(70))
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
        kept = frames_at_rate(Recording(Path(), "", times, ticks, np.empty((len(ticks), 0))), rate / stride)
        assert np.array_equal(ticks[kept], ticks[ticks % stride == 0]), seed


def test_frames_in_a_burst_are_distinct(tmp_path):
    write_videos(tmp_path / "in", milliseconds=[100 * (t // 2) + t % 2 for t in ALL])
    assert numbers(tmp_path) == [ALL] * 2


TABLES = {
    "numbered header": pd.DataFrame(ACTIONS[:-1]).to_csv(index=False),
    "named header": pd.DataFrame(ACTIONS, columns=["shoulder", "elbow"]).to_csv(index=False),
    "index": pd.DataFrame(ACTIONS).to_csv(),
    "spaces": "".join(f"{x} {y}\n" for x, y in ACTIONS),
    "semicolons": "".join(f"{x};{y}\n" for x, y in ACTIONS),
    "trailing comma": "".join(f"{x},{y},\n" for x, y in ACTIONS),
    "other order": "elbow,shoulder\n" + "".join(f"{y},{x}\n" for x, y in ACTIONS),
}


def test_action_tables(tmp_path):
    for number, text in enumerate(TABLES.values()):
        write_video(tmp_path / f"in/take{number}/video.mp4")
        new(tmp_path / f"actions/take{number}.csv").write_text(text)
    episodes = run(tmp_path, "videos", tmp_path / "in", "--actions", tmp_path / "actions", name="R&D_50%|<b>x")
    assert_complete(episodes, len(TABLES))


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
    write_images(tmp_path / "in", [*map("{}.png".format, ALL)])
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


@pytest.mark.parametrize("misread", [False, True])
def test_an_import_without_fingerprints_resumes(tmp_path, misread):
    """Its shards are kept, unless the version that wrote them read the input differently."""
    write_videos(tmp_path / "in")
    numbers(tmp_path)
    path = tmp_path / "own/meta.json"
    added = ("folder_fingerprint", "source_shapes", "undecodable", "stride", "episodes", "test", "camera")
    old = json.dumps({name: value for name, value in json.loads(path.read_text()).items() if name not in added})
    path.write_text(old)
    (tmp_path / "own/test/00000.h5").unlink()
    if misread:
        with h5py.File(tmp_path / "own/train/00000.h5", "a") as file:
            file["video/observation"][1] = frame(2)
    assert numbers(tmp_path) == [ALL] * 2
    assert (path.read_text() == old) != misread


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
