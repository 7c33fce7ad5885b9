"""--second-camera: the first camera's frame t shows the number t, and the second's 100 + t."""

import import_inputs as inputs
import numpy as np
import pytest
from import_inputs import ACTIONS, ALL, T

from common.cli import UserError, read_json
from common.data import Dataset
from lamtools.importers.mask_import import fitted
from lamtools.robot.borrowed import require_compatible
from lamtools.robot.sources import dataset_frame

LATER = [100 + t for t in ALL]
BOTH = ("--camera", "front", "--second-camera", "side")


def numbers(episode):
    """Those in the upper and in the lower view."""
    return tuple(np.packbits(episode.frames[:, row, 4::8, 1] > 127).tolist() for row in (1, 33))


def film(folder, pattern="take{take}/{camera}.mp4", cameras=("front", "side"), second=LATER, rate=10, first=0):
    """Two takes; the second camera of each shows other numbers."""
    for take in range(2):
        for camera, shown, fps in zip(cameras, (ALL, second), (10, rate)):
            path = folder / pattern.format(take=take, camera=camera)
            inputs.write_video(path, [first + 20 * take + t for t in shown], fps)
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
    first, second = inputs.run(tmp_path, "videos", source, "--camera", cameras[0], "--second-camera", cameras[1])
    assert numbers(first) == (ALL, LATER)
    assert numbers(second) == ([20 + t for t in ALL], [20 + t for t in LATER])
    assert "left out" not in capsys.readouterr().out


def test_frames_are_matched_in_time_also_across_processes(tmp_path):
    source = film(tmp_path / "in", second=range(100, 100 + 2 * T - 3), rate=20)
    np.save(inputs.new(tmp_path / "actions/take0.npy"), ACTIONS)
    flags = ["--actions", tmp_path / "actions", "--workers", 2]
    episode, _ = inputs.run(tmp_path, "videos", source, *BOTH, *flags)
    assert numbers(episode) == (ALL, [*range(100, 122, 2), 120])
    assert episode.actions == pytest.approx(ACTIONS[:-1], abs=1e-3)
    assert numbers(inputs.run(tmp_path, "videos", source, *BOTH, "--fps", 5, name="slow")[0])[1] == [
        *range(100, 122, 4)
    ]


def test_lerobot(tmp_path):
    cameras = ("observation.images.front", "observation.images.side")
    source = inputs.write_lerobot(
        tmp_path / "in", cameras=cameras, first=lambda episode, camera: 20 * episode + 100 * cameras.index(camera)
    )
    episodes = inputs.run(tmp_path, "lerobot", source, *BOTH)
    assert [numbers(episode)[1][0] for episode in episodes] == [100, 120, 140]
    assert numbers(episodes[0]) == (ALL, LATER) and episodes[0].actions == pytest.approx(ACTIONS[:-1], abs=1e-3)


def test_arrays_and_a_controllers_frames_agree_and_a_missing_view_is_named(tmp_path, capsys):
    views = np.random.default_rng(0).integers(0, 256, (3, 2, T, 48, 80, 3), np.uint8)
    demos = [{"obs/front": front, "obs/side": side, "actions": ACTIONS} for front, side in views]
    del demos[1]["obs/side"]
    source = inputs.write_demos(tmp_path / "demos.hdf5", demos)
    episodes = inputs.run(tmp_path, "arrays", source, *BOTH, "--flip", "vertical", "--channels", "bgr")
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
def test_mistakes_are_named(tmp_path, flags, second, message):
    with pytest.raises(UserError, match=message):
        inputs.run(tmp_path, "videos", film(tmp_path / "in", second=second), *flags)


def test_a_take_with_one_view_is_refused_or_listed(tmp_path, capsys):
    source = film(tmp_path / "in")
    inputs.write_video(source / "take2/side.mp4", range(60, 72))
    assert len(inputs.run(tmp_path, "videos", source, *BOTH)) == 2
    assert "left out: take2/side.mp4: no view of --camera front" in capsys.readouterr().out
    with pytest.raises(UserError, match=r"take2/side\.mp4 has no view of --second-camera front"):
        inputs.run(tmp_path, "videos", source, "--camera", "side", "--second-camera", "front", name="other")


def test_one_view_and_two_are_never_mixed(tmp_path):
    source, more = film(tmp_path / "in"), film(tmp_path / "more", first=40)
    inputs.run(tmp_path, "videos", source, *BOTH)
    inputs.run(tmp_path, "videos", source, "--camera", "front", name="single")
    with pytest.raises(UserError, match="two cameras; add --second-camera"):
        inputs.run(tmp_path, "videos", more, "--add", "--camera", "front")
    with pytest.raises(UserError, match="one camera; leave out --second-camera"):
        inputs.run(tmp_path, "videos", more, "--add", *BOTH, name="single")
    assert sorted(numbers(one)[1][0] for one in inputs.run(tmp_path, "videos", more, "--add", *BOTH)) == [
        *range(100, 180, 20)
    ]

    tiled = Dataset(tmp_path, "own", "train")
    with pytest.raises(UserError, match="number of cameras"):
        require_compatible(tiled, Dataset(tmp_path, "single", "train"))
    with pytest.raises(UserError, match="masks of"):
        fitted(np.ones((128, 128), bool), tiled, tmp_path)
