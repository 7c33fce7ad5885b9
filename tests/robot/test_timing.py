"""Pauses, and actions that lag or lead the frames, from a noisy code of the pose."""

import desk
import numpy as np
import pytest

from common.data import Dataset
from robots import action_offset, pauses


def dataset_of(tmp_path, actions):
    """Episodes with these actions, and no content in their frames."""
    episodes = [
        {"video/observation": np.zeros((len(each), 1, 1, 3), np.uint8), "action": np.vstack([each[:-1], [np.nan] * 2])}
        for each in actions
    ]
    return Dataset(desk.write(tmp_path, episodes, episodes[:1]), "desk", "train")


def paused_episodes(tmp_path, seed):
    """A dataset whose episodes wait at their start, within and at their end; its code; and where they wait."""
    rng = np.random.default_rng(seed)
    paths, waits = [], []
    for _ in range(6):
        repeats = np.ones(40, int)
        repeats[[0, rng.integers(5, 35), -1]] += rng.integers(6, 30, 3)
        angle = rng.uniform(0, 7) + 0.05 * np.arange(40).repeat(repeats)
        paths.append(np.stack([np.cos(angle), np.sin(angle)], 1))
        waits += [*(np.diff(angle) == 0), False]
    return dataset_of(tmp_path, paths), np.concatenate(paths) + rng.normal(0, 0.003, (len(waits), 2)), np.array(waits)


@pytest.mark.parametrize("seed", range(3))
def test_pauses_are_found_and_the_step_that_ends_them_stays(tmp_path, seed):
    dataset, code, waits = paused_episodes(tmp_path, seed)
    np.testing.assert_array_equal(pauses.find(dataset, code), waits)


def test_slow_motion_is_thinned_out_but_not_lost(tmp_path):
    position = np.r_[np.arange(40), 40 + np.arange(100) / 10][:, None] * [1.0, 0]
    kept = position[~pauses.find(dataset_of(tmp_path, [position]), position), 0]
    assert np.diff(kept).max() <= 1 + pauses.RADIUS and len(kept) < 65


def test_holding_still_at_the_goal_and_grasping_are_cloned(tmp_path):
    dataset = dataset_of(tmp_path, [np.zeros((60, 2))])
    t = np.arange(60)
    is_paused = (t < 10) | ((t >= 15) & (t < 30)) | ((t >= 35) & (t < 59))
    gripper = np.where(t < 59, t >= 20, np.nan)[:, None]
    kept = pauses.worth_cloning(dataset, is_paused, gripper, 4)
    assert t[kept & is_paused].tolist() == [20, 21, 22, 23, 35, 40, 46, 52, 58]
    assert kept[~is_paused].all()
    assert pauses.later(dataset, is_paused, [2, 7, 100])[[0, 14]].tolist() == [[12, 32, 59], [31, 59, 59]]


@pytest.mark.slow
@pytest.mark.parametrize("is_pose", [True, False])
@pytest.mark.parametrize("frames", [-2, 0, 1, 4])
def test_the_offset_of_targets_and_of_displacements(tmp_path, frames, is_pose):
    rng = np.random.default_rng(frames + 2)
    paths = [desk.wander(rng, 30) for _ in range(5)]
    later, before = (np.clip(np.arange(30) + frames - step, 0, 29) for step in (0, 1))
    dataset = dataset_of(tmp_path, [path[later] if is_pose else 2 * (path[later] - path[before]) for path in paths])
    code = np.tanh(np.concatenate(paths) @ rng.normal(size=(2, 8))) + rng.normal(0, 0.01, (150, 8))
    offset = action_offset.estimate(dataset, code, dataset.transitions)
    assert offset == action_offset.Offset(frames, is_pose)
    assert offset.describe().startswith("warning") == (frames < 1)
    assert (f"--action-shift that is larger by {1 - frames}" in offset.describe()) == (frames < 1)


def test_unrelated_actions_have_no_offset(tmp_path):
    rng = np.random.default_rng(0)
    dataset = dataset_of(tmp_path, rng.uniform(-1, 1, (5, 30, 2)))
    assert "unknown" in action_offset.describe(dataset, rng.normal(size=(150, 8)), dataset.transitions)
