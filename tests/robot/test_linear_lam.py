"""LinearLAM: z is the agent's motion, and augmentation ends with training."""

import itertools

import h5py
import numpy as np
import planted
import pytest
import torch
import torch.nn.functional as F
from tiny_runs import run

from common.cli import UserError, read_json
from robots import linear_lam


def test_two_dimensions_learn_the_displacement(tmp_path):
    """A square's steps are random, so only the next frame shows them."""
    planted.write(tmp_path / "data", train=20, test=6, plain=True)
    for path in tmp_path.glob("data/planted/*/*.h5"):
        with h5py.File(path, "r+") as file:  # planted actions are positions
            file["action"][:] = (file["action"] - np.nan_to_num(np.roll(file["action"], 1, axis=0))) / 2
    flags = "--env planted --variant x --stages lam --offset 1 --latent-dim 2 --grid-size 4 --lam-updates 300"
    run("linear_lam", tmp_path, *flags.split(), "--log-every", "100")
    result = read_json(tmp_path / "runs/linear_lam/planted/x/seed1/result.json")
    assert result["trained"]["nmse"] < min(0.05, result["untrained"]["nmse"] / 2)
    assert result["trained"]["nmse_without_future"] > 0.7
    assert result["trained"]["background_share"] < 1e-6


def test_random_shift_is_a_crop_of_the_padded_sample():
    torch.manual_seed(0)
    x = torch.rand(200, 2, 8, 8)
    shifted = linear_lam.random_shift(x, pixels=1)
    padded = F.pad(x, (1, 1, 1, 1), "replicate")
    crops = torch.stack([padded[..., i : i + 8, j : j + 8] for i, j in itertools.product(range(3), repeat=2)])
    matches = (crops == shifted).flatten(2).all(2)
    assert (matches.sum(0) == 1).all()
    assert matches.any(1).all()


def test_policy_and_decoder_are_random_only_in_training():
    networks = linear_lam.policy_and_decoder(linear_lam.defaults("push", quick=True), size=24, action_dim=4)
    for network, x in zip(networks, (torch.rand(2, 9, 24, 24), torch.rand(2, 16))):
        assert not network(x).equal(network(x))
        network.eval()
        assert network(x).equal(network(x))


def test_empty_masks_are_refused(tmp_path):
    planted.write(tmp_path / "data", train=4, test=1, shards=1)
    with h5py.File(tmp_path / "data/planted/train/00000.h5", "r+") as file:
        file["video/mask"][:] = 0
    with pytest.raises(UserError, match="planted/train: nothing moves inside the gt masks"):
        run("linear_lam", tmp_path, "--env", "planted")
