"""Orientation, channel order, depth, HDR and blank frames; which clips are cameras, and --second-camera."""

import json
from pathlib import Path

import av
import h5py
import numpy as np
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    FRAMES,
    MASKS,
    T,
    encoded,
    new,
    run,
    write_demos,
    write_images,
    write_lerobot,
    write_video,
    write_videos,
)

from common.cli import UserError, read_json
from common.data import Dataset
from lamtools.importers.folders import find_clips
from lamtools.importers.mask_import import fitted
from lamtools.recordings.sources import dataset_frame
from robots.borrowed import require_compatible

DEPTH = np.where(MASKS, 550, 750).astype(np.uint16)


def write_arrays(folder: Path, arrays: dict) -> Path:
    for take in range(2):
        with h5py.File(new(folder / f"episode_{take}.hdf5"), "w") as file:
            file.update(arrays | {"action": ACTIONS})
    return folder


def write_deep_videos(folder: Path, frames: np.ndarray, pixels: str, source: str, transfer: int = 2) -> Path:
    for take in range(2):
        with av.open(str(new(folder / f"take{take}.mkv")), "w") as file:
            stream = file.add_stream("ffv1", 10)
            stream.width = stream.height = 64
            stream.pix_fmt = pixels
            stream.codec_context.color_trc = transfer
            for frame in frames:
                file.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format=source)))
            file.mux(stream.encode())
    return folder


SOURCES = {
    "videos": ("videos", write_videos),
    "images": ("videos", lambda folder: write_images(folder, FRAMES)),
    "lerobot": ("lerobot", write_lerobot),
    "arrays": ("arrays", lambda folder: write_arrays(folder, {"rgb": FRAMES})),
}


@pytest.mark.parametrize("source", SOURCES)
def test_every_source_prints_and_takes_orientation_and_channels(tmp_path, capsys, source):
    kind, write = SOURCES[source]
    plain = run(tmp_path, kind, write(tmp_path / "in"), name="plain")
    assert "taken as upright (--flip none), colors taken as stored (--channels rgb)" in capsys.readouterr().out
    turned = run(tmp_path, kind, tmp_path / "in", "--flip", "both", "--channels", "bgr")
    np.testing.assert_array_equal(turned[-1].frames, plain[-1].frames[:, ::-1, ::-1, ::-1])


def test_flags_overrule_a_layout(tmp_path, capsys):
    jpegs = np.array([encoded(frame, "jpeg") for frame in FRAMES])
    aloha = write_arrays(tmp_path / "aloha", {"observations/images/top": jpegs})
    run(tmp_path, "arrays", aloha, name="swapped")
    assert "red and blue are swapped (--channels bgr)" in capsys.readouterr().out
    assert abs(run(tmp_path, "arrays", aloha, "--channels", "rgb")[0].frames - FRAMES.astype(int)).mean() < 5
    libero = write_arrays(tmp_path / "libero", {"data/0/obs/agentview_rgb": FRAMES, "data/0/actions": ACTIONS})
    np.testing.assert_array_equal(run(tmp_path, "arrays", libero, "--flip", "none", name="upright")[0].frames, FRAMES)


DEPTHS = {
    "png": lambda folder: ["videos", write_images(folder, DEPTH)],
    "metres in tiff": lambda folder: [
        "videos",
        write_images(folder, np.float32(DEPTH / 1000), map("{}.tif".format, ALL)),
    ],
    "video": lambda folder: ["videos", write_deep_videos(folder, DEPTH, "gray16le", "gray16le")],
    "array": lambda folder: ["arrays", write_arrays(folder, {"rgb": FRAMES, "depth": DEPTH}), "--camera", "depth"],
    "encoded": lambda folder: ["arrays", write_arrays(folder, {"depth": np.array([*map(encoded, DEPTH)])})],
}


@pytest.mark.parametrize("source", DEPTHS)
def test_depth_is_stretched(tmp_path, source):
    for episode in run(tmp_path, *DEPTHS[source](tmp_path / "in")):
        np.testing.assert_array_equal(episode.frames, np.where(MASKS, 0, 255)[..., None].repeat(3, axis=3))


@pytest.mark.parametrize("white", [1, 255])
def test_floats_keep_their_brightness_despite_overshoot_and_a_dark_frame(tmp_path, white):
    frames = FRAMES.copy()
    frames[3] = FRAMES[3] > 127
    floats = np.select([frames == 255, frames == 0], [1.09, -0.05], frames / 255) * white
    np.testing.assert_array_equal(
        run(tmp_path, "arrays", write_arrays(tmp_path / "in", {"rgb": floats}))[0].frames, frames
    )


def test_the_range_of_depth_ignores_holes_and_can_be_given(tmp_path, capsys):
    depth = DEPTH.copy()
    depth[:, 0] = 0
    depth[:, 1] = 65535
    run(tmp_path, "videos", write_images(tmp_path / "in", depth), name="inferred")
    assert "(--pixel-range 550 750)" in capsys.readouterr().out
    frames = run(tmp_path, "videos", tmp_path / "in", "--pixel-range", 0, 2550)[0].frames
    assert np.unique(frames).tolist() == [0, 55, 75, 255]


def test_gray_images_that_use_their_16_bits_keep_the_upper_8(tmp_path):
    gray = np.random.default_rng(0).integers(2000, 60000, (3, 64, 64), dtype=np.uint16)
    np.testing.assert_array_equal(
        run(tmp_path, "videos", write_images(tmp_path / "in", gray))[0].frames[..., 1], gray >> 8
    )


@pytest.mark.parametrize(("transfer", "name"), [(18, "HLG"), (16, "PQ"), (1, None)])
def test_hdr_is_named(tmp_path, capsys, transfer, name):
    episodes = run(tmp_path, "videos", write_deep_videos(tmp_path / "in", FRAMES[:3], "yuv420p10le", "rgb24", transfer))
    printed = capsys.readouterr().out
    assert f"take0.mkv and 1 more: HDR ({name}) is not tone-mapped" in printed if name else "HDR" not in printed
    assert abs(episodes[0].frames.astype(int) - FRAMES[:3]).mean() < 3


def test_blank_recordings_are_refused_but_not_a_fade_in(tmp_path, capsys):
    with pytest.raises(UserError, match="take0: every pixel of every frame is 2,2,2"):
        run(tmp_path, "videos", write_images(tmp_path / "blank", np.full((3, 64, 64), 700, np.uint16)))
    assert not (tmp_path / "own").exists()
    fading = np.concatenate([0 * FRAMES[:2], FRAMES[2:]])
    write_arrays(tmp_path / "in", {"rgb": fading})
    with h5py.File(tmp_path / "in/episode_2.hdf5", "w") as file:
        file.update({"rgb": 0 * FRAMES, "action": ACTIONS})
    np.testing.assert_array_equal([one.frames for one in run(tmp_path, "arrays", tmp_path / "in")], [fading] * 2)
    assert "left out: episode_2.hdf5" in capsys.readouterr().out


def write_tree(root: Path, lengths: dict[str, int]) -> Path:
    """Folders of images, of which only the names are read."""
    for name, length in lengths.items():
        for t in range(length):
            new(root / name / f"{t}.png").touch()
    return root


def names_in(root: Path, camera: str | None = None) -> list[str]:
    return [clip.path.relative_to(root).as_posix() for clip in find_clips(root, camera, set())]


@pytest.mark.parametrize(
    ("pattern", "cameras"),
    [
        ("{take}/{camera}", ["0", "1"]),
        ("{take}/{camera}", ["0", "1", "2", "3"]),
        ("{camera}/take{take}", ["gopro", "phone"]),
        ("day1/{camera}/{take}", ["oben", "seite"]),
        ("take{take}_{camera}", ["high", "left_arm"]),
        ("{camera}{take}", ["ego", "exo"]),
        ("demo{take}/{camera}/data", ["18026681", "22008760"]),
    ],
)
@pytest.mark.parametrize("lengths", [(4, 4, 4), (3, 6, 9)])
def test_cameras_are_found_by_structure(tmp_path, pattern, cameras, lengths):
    clips = {pattern.format(take=take, camera=one): length for take, length in enumerate(lengths) for one in cameras}
    write_tree(tmp_path, clips)
    with pytest.raises(UserError, match=f"several cameras: .*{cameras[0]}.*, .*{cameras[1]}.*--camera"):
        names_in(tmp_path)
    assert names_in(tmp_path, cameras[1]) == [pattern.format(take=take, camera=cameras[1]) for take in range(3)]
    assert len(names_in(tmp_path, "*")) == len(clips)


def test_cameras_with_other_rates_and_a_missing_one(tmp_path):
    write_tree(tmp_path, {"x/a": 3, "x/b": 6, "y/a": 5, "y/b": 10, "z/a": 4})
    with pytest.raises(UserError, match="x seems to hold several cameras: a, b"):
        names_in(tmp_path)


@pytest.mark.parametrize(
    "lengths",
    [
        {"day1/take0": 4, "day1/take1": 4, "day2/take0": 4, "day2/take1": 4},
        {"left_turn/0": 3, "left_turn/1": 9, "right_turn/0": 7, "right_turn/1": 4},
        {"walk": 4, "run": 4, "jump": 4},
        {"a/1": 4, "a/2": 4, "b/3": 4, "b/4": 4},
    ],
)
def test_recordings_are_not_taken_for_cameras(tmp_path, lengths):
    assert sorted(names_in(write_tree(tmp_path, lengths))) == sorted(lengths)


def test_a_selection_that_leaves_two_cameras(tmp_path):
    paths = [
        f"take{take}/{side}/{kind}" for take in range(2) for side in ("left", "right") for kind in ("rgb", "depth")
    ]
    write_tree(tmp_path, dict.fromkeys(paths, 3))
    with pytest.raises(UserError, match="several cameras: left, right"):
        names_in(tmp_path, "rgb")
    assert names_in(tmp_path, "left/rgb") == ["take0/left/rgb", "take1/left/rgb"]


@pytest.mark.slow
def test_numbered_cameras_of_videos(tmp_path, capsys):
    for take in range(3):
        for camera in range(2):
            write_video(tmp_path / f"in/{take}/{camera}.mp4", [100 * camera + take + t for t in ALL])
    with pytest.raises(UserError, match=r"0 seems to hold several cameras: 0\.mp4, 1\.mp4"):
        run(tmp_path, "videos", tmp_path / "in")
    episodes = run(tmp_path, "videos", tmp_path / "in", "--camera", 1, name="one")
    assert [one.numbers for one in episodes] == [[*range(100 + take, 100 + take + T)] for take in range(3)]

    # An import that took them all as recordings, before there was this check, still resumes.
    run(tmp_path, "videos", tmp_path / "in", "--camera", "*")
    meta = tmp_path / "own/meta.json"
    meta.write_text(json.dumps(json.loads(meta.read_text()) | {"camera": None}))
    (tmp_path / "own/test/00000.h5").unlink()
    assert len(run(tmp_path, "videos", tmp_path / "in")) == 6
    assert "seems to hold several cameras" in capsys.readouterr().out


LATER = [100 + t for t in ALL]
BOTH = ("--camera", "front", "--second-camera", "side")


def views_of(episode):
    """Those in the upper and in the lower view."""
    return tuple(np.packbits(episode.frames[:, row, 4::8, 1] > 127).tolist() for row in (1, 33))


def film(folder, pattern="take{take}/{camera}.mp4", cameras=("front", "side"), second=LATER, rate=10, first=0):
    """Two takes. In the first, the first camera's frame t shows the number t, and the second's 100 + t."""
    for take in range(2):
        for camera, shown, fps in zip(cameras, (ALL, second), (10, rate)):
            path = folder / pattern.format(take=take, camera=camera)
            write_video(path, [first + 20 * take + t for t in shown], fps)
    return folder


@pytest.mark.parametrize(
    ("pattern", "cameras"),
    [
        ("take{take}/{camera}.mp4", ("front", "side")),
        ("{camera}/take{take}.mp4", ("front", "side")),
        ("take{take}_{camera}.mp4", ("cam0", "cam1")),
        ("{take}/{camera}.mp4", ("0", "1")),
    ],
)
def test_videos_are_paired_by_their_names(tmp_path, capsys, pattern, cameras):
    source = film(tmp_path / "in", pattern, cameras)
    first, second = run(tmp_path, "videos", source, "--camera", cameras[0], "--second-camera", cameras[1])
    assert views_of(first) == (ALL, LATER)
    assert views_of(second) == ([20 + t for t in ALL], [20 + t for t in LATER])
    assert "left out" not in capsys.readouterr().out


@pytest.mark.slow
def test_frames_are_matched_in_time_also_across_processes(tmp_path):
    source = film(tmp_path / "in", second=range(100, 100 + 2 * T - 3), rate=20)
    np.save(new(tmp_path / "actions/take0.npy"), ACTIONS)
    flags = ["--actions", tmp_path / "actions", "--workers", 2]
    episode, _ = run(tmp_path, "videos", source, *BOTH, *flags)
    assert views_of(episode) == (ALL, [*range(100, 122, 2), 120])
    assert episode.actions == pytest.approx(ACTIONS[:-1], abs=1e-3)


def test_two_cameras_of_lerobot(tmp_path):
    cameras = ("observation.images.front", "observation.images.side")
    source = write_lerobot(
        tmp_path / "in", cameras=cameras, first=lambda episode, camera: 20 * episode + 100 * cameras.index(camera)
    )
    episodes = run(tmp_path, "lerobot", source, *BOTH)
    assert [views_of(episode)[1][0] for episode in episodes] == [100, 120, 140]
    assert views_of(episodes[0]) == (ALL, LATER) and episodes[0].actions == pytest.approx(ACTIONS[:-1], abs=1e-3)


def test_arrays_and_a_controllers_frames_agree_and_a_missing_view_is_named(tmp_path, capsys):
    views = np.random.default_rng(0).integers(0, 256, (3, 2, T, 48, 80, 3), np.uint8)
    demos = [{"obs/front": front, "obs/side": side, "actions": ACTIONS} for front, side in views]
    del demos[1]["obs/side"]
    source = write_demos(tmp_path / "demos.hdf5", demos)
    episodes = run(tmp_path, "arrays", source, *BOTH, "--flip", "vertical", "--channels", "bgr")
    assert len(episodes) == 2 and "has no view of --second-camera side" in capsys.readouterr().out
    meta = read_json(tmp_path / "own/meta.json")
    front, side = views[2, :, 5]
    assert np.array_equal(dataset_frame(front, meta, side), episodes[1].frames[5])
    with pytest.raises(UserError, match="expected two frames, of front and side"):
        dataset_frame(front, meta)
    with pytest.raises(UserError, match="expected one frame"):
        dataset_frame(front, meta | {"second_camera": None}, side)


@pytest.mark.parametrize(
    ("flags", "second", "message"),
    [
        (("--second-camera", "side"), LATER, "needs --camera"),
        (("--camera", "front", "--second-camera", "front"), LATER, "front.mp4: .* have the same frames"),
        (("--camera", "front", "--second-camera", "rear"), LATER, "rear"),
        ((*BOTH, "--masks", "masks"), LATER, "--masks show one camera"),
        (BOTH, LATER[:6], "front.mp4 has 12 frames, but .*side.mp4 has 6"),
    ],
)
def test_mistakes_with_a_second_camera_are_named(tmp_path, flags, second, message):
    with pytest.raises(UserError, match=message):
        run(tmp_path, "videos", film(tmp_path / "in", second=second), *flags)


def test_a_take_with_one_view_is_refused_or_listed(tmp_path, capsys):
    source = film(tmp_path / "in")
    write_video(source / "take2/side.mp4", range(60, 72))
    assert len(run(tmp_path, "videos", source, *BOTH)) == 2
    assert "left out: take2/side.mp4: no view of --camera front" in capsys.readouterr().out
    with pytest.raises(UserError, match=r"take2/side\.mp4 has no view of --second-camera front"):
        run(tmp_path, "videos", source, "--camera", "side", "--second-camera", "front", name="other")


def test_one_view_and_two_are_never_mixed(tmp_path):
    source, more = film(tmp_path / "in"), film(tmp_path / "more", first=40)
    run(tmp_path, "videos", source, *BOTH)
    run(tmp_path, "videos", source, "--camera", "front", name="single")
    with pytest.raises(UserError, match="two cameras; add --second-camera"):
        run(tmp_path, "videos", more, "--add", "--camera", "front")
    with pytest.raises(UserError, match="one camera; leave out --second-camera"):
        run(tmp_path, "videos", more, "--add", *BOTH, name="single")
    assert sorted(views_of(one)[1][0] for one in run(tmp_path, "videos", more, "--add", *BOTH)) == [
        *range(100, 180, 20)
    ]

    tiled = Dataset(tmp_path, "own", "train")
    with pytest.raises(UserError, match="number of cameras"):
        require_compatible(tiled, Dataset(tmp_path, "single", "train"))
    with pytest.raises(UserError, match="masks of"):
        fitted(np.ones((128, 128), bool), tiled, tmp_path)
