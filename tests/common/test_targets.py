"""Targets of a frozen network are computed once, and are those that each batch would get."""

import itertools
import random
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from common import data, targets
from common.data import Dataset, shuffled
from common.run import seed_update

CPU = torch.device("cpu")
BATCH_SIZE = 16


def plain(batch):
    return batch["frames"].float().mean((2, 3, 4))


def with_slight_noise(batch):
    return plain(batch) + torch.rand(len(batch["frames"]), 1) / 100


def with_the_neighbor(batch):
    return plain(batch) - plain(batch).roll(1, 0)


def computed_rows(function, dataset, folder, epochs, start=0):
    """Checks a stage's batches against the function, and returns how many transitions it was asked for."""
    updates, rows = epochs * len(dataset) // BATCH_SIZE, []
    args = SimpleNamespace(policy_updates=updates, policy_lr=1, policy_clip=1, weight_decay=0)
    vars(args).update(device="cpu", cpu_bfloat16=False, batch_size=BATCH_SIZE, seed=3)

    def counting(batch):
        rows.append(len(batch["frames"]))
        return function(batch)

    run = SimpleNamespace(args=args, dir=folder)
    batches = targets.with_targets(run, "policy", "z", counting, dataset, ["frames"], start=start)
    expected = shuffled(dataset, ["frames"], batch_size=BATCH_SIZE, seed=3, device=CPU, start=start)
    for step, batch, reference in zip(range(start, updates), batches, expected):
        seed_update(3, step)
        torch.testing.assert_close(batch, reference | {"z": function(reference)}, rtol=0, atol=0)
    assert not any(folder.iterdir()) and "z" not in dataset.rows
    return sum(rows)


@pytest.fixture
def dataset(data_dir):
    return Dataset(data_dir, "planted", "train")


@pytest.mark.parametrize("start", [0, 7])
def test_each_transition_is_computed_once(start, dataset, tmp_path):
    assert computed_rows(plain, dataset, tmp_path, 3, start) == len(dataset) + targets.SAMPLES + 1


@pytest.mark.parametrize("function", [with_slight_noise, with_the_neighbor])
def test_targets_that_vary_are_computed_for_each_batch(function, dataset, tmp_path):
    assert computed_rows(function, dataset, tmp_path, 3, start=2) > 2 * len(dataset)


@pytest.mark.parametrize("draw", [random.random, np.random.rand])
def test_an_augmentation_that_draws_without_torch_is_repeated_too(draw, dataset, tmp_path):
    assert computed_rows(lambda batch: plain(batch) + 0 * draw(), dataset, tmp_path, 3) > 2 * len(dataset)


def test_a_short_stage_and_large_targets_keep_nothing(dataset, tmp_path, monkeypatch):
    assert computed_rows(plain, dataset, tmp_path, 1) <= len(dataset)
    monkeypatch.setattr(targets, "MAX_GB", 1e-6)
    assert computed_rows(plain, dataset, tmp_path, 3) > 2 * len(dataset)


def test_random_rows_follow_from_the_seed_and_their_number(monkeypatch):
    monkeypatch.setattr(data, "INDEX_BATCHES", 3)
    batches = data.random_rows({"row": torch.arange(50)}, batch_size=4, seed=2, device=CPU, start=5)
    for number, batch in enumerate(itertools.islice(batches, 8), 5):
        assert batch["row"].tolist() == np.random.default_rng([2, number]).integers(50, size=4).tolist()
