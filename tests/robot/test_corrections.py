"""The keypoint policy's inputs and corrections, on planted keypoints: a hand that follows a line, and an object."""

from unittest import mock

import numpy as np
import planted
import pytest
import torch

from common.data import Dataset
from robots import keypoint_policy
from trained.control import Controller


@pytest.fixture(scope="module")
def reaching(tmp_path_factory):
    return Dataset(planted.write_reaching(tmp_path_factory.mktemp("data")), "reaching", "train")


def walks(dataset):
    """Keypoints (T, 4) of a hand and a resting object, the hand's velocity, and its next position."""
    rng = np.random.default_rng(0)
    episodes = len(dataset.episode_start) - 1
    velocity = rng.uniform(-0.3, 0.3, (episodes, 1, 2)) + rng.normal(0, 0.05, (episodes, 11, 2))
    after = rng.uniform(-0.5, 0.5, (episodes, 1, 2)) + 0.05 * velocity.cumsum(1)
    points = np.concatenate([after - 0.05 * velocity, rng.uniform(-1, 1, (episodes, 1, 2)).repeat(11, 1)], axis=2)
    points, velocity, after = (each.reshape(11 * episodes, -1).astype(np.float32) for each in (points, velocity, after))
    return torch.from_numpy(points), velocity, after


def test_only_velocities_get_corrections(reaching):
    points, velocity, target = walks(reaching)

    def dimensions(*columns):
        actions = np.stack(columns, axis=1)
        return keypoint_policy.velocity_dimensions(reaching, points, actions, reaching.transitions).tolist()

    assert dimensions(velocity[:, 0], target[:, 1]) == [True, False]
    assert dimensions(np.sign(velocity[:, 0]), velocity[:, 1]) == [False, True]  # a switch
    assert dimensions(0 * velocity[:, 0], np.random.default_rng(0).normal(size=len(points))) == [False, False]
    assert not keypoint_policy.fit_corrections(keypoint_policy.Args(), reaching, points, target, reaching.transitions)


def test_targets_on_straight_paths_from_one_start_are_no_velocities(reaching, monkeypatch):
    """The further its goal, the faster the hand: so its motion tells where it is, as it would tell a velocity."""
    rng = np.random.default_rng(0)
    goals = rng.uniform(0.2, 1, (len(reaching.episode_start) - 1, 1, 2))
    hand, target = ((goals * np.arange(start, start + 11)[:, None] / 11).reshape(-1, 2) for start in (0, 1))
    points = torch.from_numpy(np.concatenate([hand, hand**2], axis=1))
    inferred = target + rng.normal(0, 0.02, target.shape)
    assert not keypoint_policy.velocity_dimensions(reaching, points, inferred, reaching.transitions).any()

    monkeypatch.setattr(reaching, "env", "reach")  # the same numbers from a simulator that takes displacements
    assert keypoint_policy.velocity_dimensions(reaching, points, inferred, reaching.transitions).all()


def test_a_correction_moves_only_the_hand_and_leads_back_across_its_path(reaching):
    points, velocity, _ = walks(reaching)
    args = keypoint_policy.Args(policy_updates=400)
    corrections = keypoint_policy.fit_corrections(args, reaching, points, velocity, reaching.transitions)
    moved, corrected = corrections(points, torch.from_numpy(velocity), 0.4)
    hand, still = (moved - points).split(2, dim=1)
    change = corrected - torch.from_numpy(velocity)
    assert hand.std() > 0.005 and still.std() < 0.1 * hand.std()
    assert (change + 0.4 * hand / 0.05).std() < 0.1 * change.std()
    assert (change * torch.from_numpy(velocity)).sum(1).abs().max() < 1e-5


@pytest.mark.slow
def test_a_run_trains_on_corrections_and_whitened_keypoints(reaching, tmp_path):
    points, *_ = walks(reaching)
    t = reaching.transitions
    actions = np.full((len(points), 2), np.nan, np.float32)
    actions[t] = 20 * (points[t + 1] - points[t])[:, :2]
    points[:, 2] = points[:, 0] + 0.1 * points[:, 2]

    def trained(name):
        folders = {"data_dir": reaching.folder.parents[1], "runs_dir": tmp_path}
        args = keypoint_policy.Args(env="reaching", variant=name, keypoints_count=2, policy_updates=20, **folders)
        with (
            mock.patch.object(keypoint_policy, "train_keypoints", return_value=points),
            mock.patch.object(Dataset, "inferred_actions", return_value=(actions, t)),
            mock.patch.object(keypoint_policy, "train", wraps=keypoint_policy.train) as train,
        ):
            keypoint_policy.main(args)
        policy, _, load, _ = train.call_args.args[3:]
        assert Controller(tmp_path / f"keypoint_policy/reaching/{name}/seed1")._act.network.whitening.equal(
            policy.whitening
        )
        policy.head = torch.nn.Identity()
        return (load(t)["action"].numpy() - actions[t]).std(), policy.act(points).T.corrcoef()[0, 2]

    change, correlation = trained("on")
    assert change > 0.03 and correlation < 0.7
    with mock.patch.object(keypoint_policy, "velocity_dimensions", return_value=torch.zeros(2, dtype=torch.bool)):
        change, correlation = trained("off")
    assert change == 0 and correlation > 0.9


def test_weights_without_a_whitening_act_as_they_did():
    args = keypoint_policy.Args(keypoints_count=2)
    old, new = (keypoint_policy.Policy(args, 32, 2) for _ in range(2))
    new.fit_inputs(torch.randn(20, 4), whiten=True)
    new.load_state_dict({name: value for name, value in old.state_dict().items() if name != "whitening"})
    points = torch.randn(5, 4)
    assert new.act(points).equal(old.head(points))
