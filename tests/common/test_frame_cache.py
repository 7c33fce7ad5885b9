"""The cache of a frozen network's outputs that runs share on disk."""

import shutil
from types import SimpleNamespace

import numpy as np
import planted
import pytest
import torch

from common.cli import UserError
from common.data import Dataset
from common.frame_cache import CHECKED_FRAMES, share_frames


class Network:
    """Returns a corner of each window's last frame, and counts the windows."""

    def __init__(self, scale=1.0):
        self.scale, self.windows = scale, 0

    def __call__(self, batch):
        self.windows += len(batch["frames"])
        return self.scale * batch["frames"][:, -1:, :2, :2].float()


@pytest.fixture
def dataset(tmp_path):
    return Dataset(planted.write(tmp_path / "data", train=4, test=4, length=10), "planted", "train")


def share(dataset, folder, scale=1.0, settings=(), window=1):
    network = Network(scale)
    share_frames(dataset, network, folder, settings, torch.device("cpu"), window)
    return network.windows - CHECKED_FRAMES


def test_only_the_first_run_computes(dataset, tmp_path):
    assert [share(dataset, tmp_path) for _ in range(2)] == [44, 0]
    np.testing.assert_array_equal(dataset.cached, dataset.load("video/observation")[:, :2, :2])


def test_windows_stay_in_their_episode(dataset, tmp_path):
    share(dataset, tmp_path, window=2)
    expected = dataset.load("video/observation")[[1, 10, 10, 12, 43], :2, :2]
    np.testing.assert_array_equal(dataset.cached[[0, 9, 10, 11, 43]], expected)


def test_another_setting_or_pixel_gets_its_own_file(dataset, tmp_path):
    share(dataset, tmp_path)
    assert share(dataset, tmp_path, scale=2, settings=(2,)) == 44
    frames = dataset.shards[-1]["video/observation"] = dataset.shards[-1]["video/observation"].copy()
    frames[-1, -1, -1] ^= 1
    assert share(dataset, tmp_path) == 44


def test_an_edited_network_and_a_truncated_file_are_refused(dataset, tmp_path):
    share(dataset, tmp_path)
    with pytest.raises(UserError, match=r"planted\.train\.\w+\.float16 was computed with other weights"):
        share(dataset, tmp_path, scale=1.1)
    (path,) = tmp_path.glob("*.float16")
    path.write_bytes(path.read_bytes()[:100])
    with pytest.raises(UserError, match=f"{path.name} has 100 bytes instead of 1,056"):
        share(dataset, tmp_path)


def test_an_unusable_folder_is_one_line(dataset, tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    with pytest.raises(UserError, match=r"file/planted.* does not open"):
        share(dataset, tmp_path / "file")
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=1000))
    with pytest.raises(UserError, match=r"to write, .* free; make room"):
        share(dataset, tmp_path)
