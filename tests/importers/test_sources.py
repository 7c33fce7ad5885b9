"""From a dataset's frames back to the recordings, and from a camera to a dataset's frames."""

import json
import shutil

import numpy as np
import pytest
from import_inputs import ACTIONS, FRAMES, run, write_demos, write_lerobot, write_videos

from common.cli import UserError
from lamtools.importers.sources import frame_sources
from lamtools.robot.sources import dataset_frame


def write_source(folder, kind):
    if kind == "videos":
        return write_videos(folder / "in", 3)
    if kind == "lerobot":
        write_lerobot(folder / "in")
    else:
        env_args = json.dumps({"env_kwargs": {"control_freq": 10}})
        (folder / "in").mkdir()
        write_demos(folder / "in/demos.hdf5", [{"obs/cam": FRAMES, "actions": ACTIONS}] * 3, env_args=env_args)
    return folder / "in"


@pytest.mark.parametrize("kind", ["videos", "lerobot", "arrays"])
@pytest.mark.parametrize("flags", [("--fps", 5), ("--stride", 2)])
def test_frame_numbers_and_times(tmp_path, kind, flags):
    source = write_source(tmp_path, kind)
    episodes = run(tmp_path, kind, source, *flags, "--clip-seconds", 0.6, "--test", 0.5, "--reduce", "last")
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
