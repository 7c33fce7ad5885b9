"""Targets of a frozen network are computed once, and are those that each batch would get."""

import contextlib
import itertools
import random
import resource
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from common import data, targets
from common.cli import UserError
from common.computed import ComputedArrays
from common.data import Dataset, shuffled
from common.run import seed_update

CPU = torch.device("cpu")
BATCH_SIZE = 16


@contextlib.contextmanager
def file_size_limit(size):
    """As a quota does, it refuses a file although the disk has room."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def plain(batch):
    return batch["frames"].float().mean((2, 3, 4))


def with_slight_noise(batch):
    return plain(batch) + torch.rand(len(batch["frames"]), 1) / 100


def with_the_neighbor(batch):
    return plain(batch) - plain(batch).roll(1, 0)


def computed_rows(function, dataset, folder, epochs, start=0, stop=None, reference=None):
    """Checks a stage's batches against the function, and returns how many transitions it was asked for."""
    updates, rows = epochs * len(dataset) // BATCH_SIZE, []
    args = SimpleNamespace(policy_updates=updates, policy_lr=1, policy_clip=1, weight_decay=0)
    vars(args).update(device="cpu", cpu_bfloat16=False, batch_size=BATCH_SIZE, seed=3)
    start %= updates

    def counting(batch):
        rows.append(len(batch["frames"]))
        return function(batch)

    run = SimpleNamespace(args=args, dir=folder)
    batches = targets.with_targets(run, "policy", "z", counting, dataset, ["frames"], start=start)
    expected = shuffled(dataset, ["frames"], batch_size=BATCH_SIZE, seed=3, device=CPU, start=start)
    for step, batch, plain_batch in zip(range(start, stop or updates), batches, expected):
        seed_update(3, step)
        torch.testing.assert_close(batch, plain_batch | {"z": (reference or function)(plain_batch)}, rtol=0, atol=0)
    batches.close()
    assert (stop or not any(folder.rglob("*.float32"))) and "z" not in dataset.rows
    return sum(rows)


@pytest.fixture
def dataset(data_dir):
    return Dataset(data_dir, "planted", "train")


@pytest.mark.parametrize("start", [0, 7])
def test_each_transition_is_computed_once(start, dataset, tmp_path):
    assert computed_rows(plain, dataset, tmp_path, 3, start) == len(dataset) + targets.SAMPLES + 1


def test_a_resumed_stage_reads_the_very_targets_that_it_began_with(dataset, tmp_path):
    computed_rows(plain, dataset, tmp_path, 3, stop=2)
    rounded = computed_rows(lambda batch: plain(batch) + 1e-3, dataset, tmp_path, 3, start=2, reference=plain)
    assert rounded == targets.SAMPLES + 1


@pytest.mark.parametrize("function", [lambda batch: 2 * plain(batch), lambda batch: plain(batch)[:, :2]])
def test_a_stage_that_resumes_with_other_targets_computes_only_those_that_are_left(function, dataset, tmp_path):
    computed_rows(plain, dataset, tmp_path, 3, stop=2)
    assert computed_rows(function, dataset, tmp_path, 3, start=-1) == BATCH_SIZE + targets.SAMPLES + 1
    assert computed_rows(plain, dataset, tmp_path, 3, start=-1) == BATCH_SIZE


def test_a_stage_that_starts_anew_takes_no_targets_of_an_earlier_attempt(dataset, tmp_path):
    computed_rows(plain, dataset, tmp_path, 3, stop=2)
    assert computed_rows(lambda batch: plain(batch) + 1e-3, dataset, tmp_path, 3) > len(dataset)


def test_targets_beyond_a_quota_are_computed_for_each_batch(dataset, tmp_path):
    with file_size_limit(1000):
        assert computed_rows(plain, dataset, tmp_path, 3) > 2 * len(dataset)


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


def test_arrays_get_their_disk_before_any_row_is_computed(tmp_path):
    def parts():
        (file,) = tmp_path.glob(".*.arrays.bin")
        assert 512 * file.stat().st_blocks >= 9 * (4096 + 2)
        for rows in (torch.tensor([0, 1, 3]), torch.tensor([4, 7])):
            yield {"wide": rows[:, None].expand(-1, 1024).float(), "narrow": rows.short()}

    def arrays():
        sample = {"wide": torch.zeros(1, 1024), "narrow": torch.zeros(1).short()}
        return ComputedArrays("rows", 9, sample, parts(), transitions=np.array([0, 1, 3, 4, 7]))

    with file_size_limit(1000), pytest.raises(UserError, match=r"cannot be written .*; make room"):
        arrays().temporary(tmp_path)
    stored = arrays().kept(tmp_path / "arrays.bin")
    assert stored["wide"][:, -1].tolist() == stored["narrow"].tolist() == [0, 1, 0, 3, 4, 0, 0, 7, 0]


def test_random_rows_follow_from_the_seed_and_their_number(monkeypatch):
    monkeypatch.setattr(data, "INDEX_BATCHES", 3)
    batches = data.random_rows({"row": torch.arange(50)}, batch_size=4, seed=2, device=CPU, start=5)
    for number, batch in enumerate(itertools.islice(batches, 8), 5):
        assert batch["row"].tolist() == np.random.default_rng([2, number]).integers(50, size=4).tolist()
