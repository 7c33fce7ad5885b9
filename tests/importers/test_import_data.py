"""Whole imports: videos, gifs and images at their rates, damaged files, a real robot, and a kill."""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import import_inputs
import numpy as np
import pandas as pd
import pytest
from checkout import ROOT, SHARED, first_existing
from PIL import Image

import import_data
from common import media
from common.cli import UserError
from common.data import Dataset


def picture(number: int, height: int = 24, width: int = 32) -> np.ndarray:
    """Shows its number as its brightness, and which side is up by a white line on top."""
    pixels = np.full((height, width, 3), 4 * number, np.uint8)
    pixels[:2] = 255
    return pixels


write_video = partial(import_inputs.write_video, draw=picture, encoder=import_inputs.LOSSLESS)


def run(data_dir: Path, kind: str, source: Any, *words: Any) -> None:
    import_inputs.run(data_dir, kind, source, "--size", 16, *words)


def found(data_dir: Path) -> dict[tuple[str, float], dict[str, Any]]:
    """(recording, its start in seconds) -> split, the numbers that its frames show, and its arrays."""
    table, result = pd.read_csv(data_dir / "own/episodes.csv"), {}
    for split, rows in table.groupby("split"):
        dataset = Dataset(data_dir, "own", split)
        assert rows["episode"].tolist() == list(range(len(dataset.episode_start) - 1))
        for row, start, end in zip(rows.itertuples(), dataset.episode_start, dataset.episode_start[1:]):
            names = [name for name in dataset.shards[0] if name != "episode_start"]
            arrays = {name: dataset.load(name)[start:end] for name in names}
            shown = np.round(arrays["video/observation"][:, 8, 8, 0] / 4).astype(int).tolist()
            result[row.recording, row.start_seconds] = arrays | {"split": split, "shown": shown}
    return result


def test_videos_gifs_and_folders_of_images(tmp_path: Path) -> None:
    """Every frame in natural order; hidden files do no harm."""
    write_video(tmp_path / "in/clip10.mp4", range(12))
    write_video(tmp_path / "in/clip9.MKV", range(7))
    images = [Image.fromarray(picture(number)) for number in range(11)]
    images[0].save(tmp_path / "in/clip12.gif", save_all=True, append_images=images[1:3], duration=100)
    (tmp_path / "in/folder11").mkdir()
    for number, image in enumerate(images):
        image.save(tmp_path / f"in/folder11/{number}.png")
    for name in (".DS_Store", "._clip10.mp4", "notes.txt", "folder11/._0.png"):
        (tmp_path / "in" / name).write_bytes(b"nothing")
    run(tmp_path, "videos", tmp_path / "in", "--copies", "keep")
    episodes = found(tmp_path)
    lengths = {"clip9.MKV": 7, "clip10.mp4": 12, "clip12.gif": 3, "folder11": 11}
    assert {name: one["shown"] for (name, _), one in episodes.items()} == {
        name: list(range(length)) for name, length in lengths.items()
    }
    assert [name for (name, _), one in episodes.items() if one["split"] == "test"] == ["folder11"]


VARIABLE = [100 * number if number < 10 else 1000 + 300 * (number - 10) for number in range(20)]  # milliseconds


def test_a_rate_takes_the_frames_that_are_shown(tmp_path: Path) -> None:
    for name, rate in {"12.mp4": 12, "30.mp4": 30, "30.mkv": 30}.items():
        write_video(tmp_path / "in" / name, range(20), rate)
    write_video(tmp_path / "in/vary.mp4", range(20), rate=1000, milliseconds=VARIABLE)
    run(tmp_path, "videos", tmp_path / "in", "--fps", 5)
    assert {name: one["shown"] for (name, _), one in found(tmp_path).items()} == {
        "12.mp4": [0, 2, 4, 7, 9, 12, 14, 16],
        "30.mp4": [0, 6, 12, 18],
        "30.mkv": [0, 6, 12, 18],  # whose times are rounded to milliseconds
        "vary.mp4": [0, 2, 4, 6, 8, *range(10, 19)],  # where it pauses, no frame comes twice
    }


@pytest.mark.parametrize("movflags", ["faststart", "frag_keyframe+empty_moov"])
def test_a_long_video_becomes_episodes(tmp_path: Path, movflags: str) -> None:
    """Each is decoded from where it begins; the last tenth is for testing; a rest of one frame is dropped."""
    numbers = np.arange(61) % 50
    write_video(tmp_path / "in/long.mp4", numbers, movflags=movflags)
    run(tmp_path, "videos", tmp_path / "in", "--clip-seconds", 1)
    episodes = sorted(found(tmp_path).items())
    assert [one["shown"] for _, one in episodes] == numbers[:60].reshape(6, 10).tolist()
    assert [one["split"] for _, one in episodes] == ["train"] * 5 + ["test"]


@pytest.mark.parametrize("fit", ["crop", "pad", "squash"])
def test_frames_and_masks_become_square_alike(tmp_path: Path, fit: str) -> None:
    """The folders train and test are the splits. Masks are folders of images or arrays."""
    masks = np.zeros((5, 24, 32), np.uint8)
    masks[:, 4:12, 8:16] = 255
    for folder in ("in/train/1", "in/test/1", "masks/train/1", "masks/test"):
        (tmp_path / folder).mkdir(parents=True)
    for place, mask in enumerate(masks):
        for folder in ("in/train/1", "in/test/1", "masks/train/1"):
            Image.fromarray(mask).save(tmp_path / folder / f"{place}.png")
    np.save(tmp_path / "masks/test/1.npy", masks > 0)
    run(tmp_path, "videos", tmp_path / "in", "--masks", tmp_path / "masks", "--fit", fit, "--size", 24)
    episodes = found(tmp_path)
    for split in ("train", "test"):
        one = episodes[f"{split}/1", 0]
        mask = np.unpackbits(one["video/mask"], axis=1).reshape(5, 24, 24) > 0
        assert one["split"] == split and mask.any() and (mask == (one["video/observation"][..., 0] > 127)).all()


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


def cut_off(path: Path) -> None:
    """Near its end, where a player shows the first frames and says nothing."""
    write_video(path, range(60), movflags="faststart")
    path.write_bytes(path.read_bytes()[:-500])


def write(content: Any) -> Callable[[Path], None]:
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
        ("masks/b.npy", write(np.ones((5, 24, 32))), "9 frames, but 5 masks"),
        ("masks/b.npy", write(np.zeros((9, 24, 32))), "all masks are empty"),
        ("masks/b.npy", write(np.ones((9, 24, 24))), r"masks of \(24, 24\) pixels for frames of \(24, 32\)"),
        ("in/a.mp4", Path.unlink, "1 episodes in its videos and folders of images, but each split needs one"),
    ],
)
def test_what_is_wrong_with_a_file_is_one_line(tmp_path: Path, file: str, make: Callable, message: str) -> None:
    for name in ("a", "b"):
        write_video(tmp_path / f"in/{name}.mp4", range(9))
        for folder, content in (("actions", np.ones((9, 2))), ("masks", np.zeros((9, 24, 32)))):
            (tmp_path / folder).mkdir(exist_ok=True)
            np.save(tmp_path / f"{folder}/{name}.npy", content)
    path = tmp_path / file
    path.parent.mkdir(exist_ok=True)
    (path.parent / "b.npy").unlink(missing_ok=True)
    make(path)
    options = ("--actions", "--masks") if "masks" in file else ("--actions",)
    words = [word for option in options for word in (option, tmp_path / option[2:])]
    with pytest.raises(UserError, match=message) as caught:
        run(tmp_path / "data", "videos", tmp_path / "in", "--fps", 5, *words)
    assert "\n" not in str(caught.value)


@pytest.mark.slow
def test_a_real_robot(tmp_path: Path) -> None:
    """Three episodes of a Unitree G1: AV1, 30 frames per second, 26 joint actions."""
    reason = "a real robot's recordings are not distributed; test_import_robots.py generates their format"
    source = first_existing(SHARED / "lerobot/g1-three", otherwise=reason)
    run(tmp_path, "lerobot", source, "--fps", 10)
    episodes, meta = found(tmp_path), json.loads((tmp_path / "own/meta.json").read_text())
    assert {name: len(one["shown"]) for (name, _), one in episodes.items()} == {
        f"episode {n}": length for n, length in ((28, 93), (29, 74), (30, 93))
    }
    rows = np.stack(pd.read_parquet(source / "data/chunk-000/episode_000028.parquet")["action"])
    low, high = np.array(meta["action_low"]), np.array(meta["action_high"])
    action = (episodes["episode 28", 0]["action"] + 1) / 2 * (high - low) + low
    assert np.allclose(action[:-1], rows[2::3][:92], atol=1e-4)
    frames = episodes["episode 28", 0]["video/observation"].astype(int)
    assert 1 < np.abs(np.diff(frames, axis=0)).mean() < 20  # it moves, and is no noise


@pytest.mark.slow
def test_killed_and_begun_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It needs no simulator, gives the same bytes as without a kill, and refuses other settings and other videos."""
    for number in range(6):
        write_video(tmp_path / f"in/{number}.mp4", range(40))
    monkeypatch.setattr(import_data, "SHARD_BYTES", 40 * 16 * 16 * 3)  # a file for each video
    run(tmp_path / "alone", "videos", tmp_path / "in")
    made = {path.relative_to(tmp_path / "alone"): path.read_bytes() for path in (tmp_path / "alone").rglob("[!.]*.*")}
    assert sum(path.suffix == ".h5" for path in made) == 6

    words = f"videos {tmp_path}/in --name own --size 16 --workers 2 --data-dir {tmp_path}/killed".split()
    program = f"""
import sys
sys.modules |= dict.fromkeys(("dm_control", "mujoco", "metaworld", "OpenGL"))
import import_data, tyro
import_data.SHARD_BYTES = {import_data.SHARD_BYTES}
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
    assert all((tmp_path / "killed" / path).read_bytes() == content for path, content in made.items())

    times = {path: path.stat().st_mtime_ns for path in (tmp_path / "alone").rglob("*.h5")}
    run(tmp_path / "alone", "videos", tmp_path / "in")
    assert times == {path: path.stat().st_mtime_ns for path in (tmp_path / "alone").rglob("*.h5")}
    with pytest.raises(UserError, match=r"begun with other settings: fps was None, is 5\.0\. Repeat them"):
        run(tmp_path / "alone", "videos", tmp_path / "in", "--fps", 5)
    (tmp_path / "in/3.mp4").unlink()
    with pytest.raises(UserError, match="files was 6, is 5"):
        run(tmp_path / "alone", "videos", tmp_path / "in")
