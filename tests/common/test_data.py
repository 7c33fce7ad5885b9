"""Batches hold the frames that they should; a command that cannot work says why."""

import itertools
import pickle
import shutil

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, default_collate

from common.action_columns import Column, to_meta
from common.cli import UserError, atomic_path, write_arrays
from common.data import ITEM_FIELDS, Dataset, normalise, ordered, shuffled

CPU = torch.device("cpu")


def test_windows_against_a_naive_loop(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    frames = dataset.load("video/observation")
    batches = shuffled(dataset, ["frames", "masks", "action"], batch_size=16, seed=3, device=CPU, max_offset=10)
    seen, offsets = [], []
    for batch in itertools.islice(batches, len(dataset.transitions) // 16):
        for window, action, given_k in zip(batch["frames"].numpy(), batch["action"].numpy(), batch["k"]):
            t = int(np.flatnonzero((dataset.rows["action"] == action).all(1))[0])
            episode = t // 26  # of 25 transitions each
            k = next(k for k in range(1, 11) if (frames[min(t + k, len(frames) - 1)] == window[-1]).all())
            assert given_k == k
            assert t + k < 26 * (episode + 1), "a window stays in its episode"
            expected = [t - 2, t - 1, t, t + 1, t + k - 2, t + k - 1, t + k]
            np.testing.assert_array_equal(window, frames[[max(frame, 26 * episode) for frame in expected]])
            seen.append(t)
            offsets.append(k)
    assert len(set(seen)) == len(seen), "an epoch has every transition once"
    assert set(offsets) == set(range(1, 11))


def test_transitions_may_come_in_any_order_and_repeatedly(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    t = np.random.default_rng(0).choice(dataset.transitions, 400)
    stored = {"frames": dataset.load("video/observation"), "masks": dataset.load("video/mask")}
    for name, array in stored.items():
        batch = dataset.batch(t, None, [name, "action"])
        np.testing.assert_array_equal(batch[name][:, 2:], array[t[:, None] + [0, 1]])
        np.testing.assert_array_equal(batch["action"], dataset.load("action")[t])
        assert torch.equal(torch.cat([each[name] for each in ordered(dataset, [name], t, CPU)]), batch[name])
        across_shards = t.reshape(-1, 8)
        np.testing.assert_array_equal(dataset.read(name, across_shards), array[across_shards])


def test_no_other_frame_stands_in_for_one_that_does_not_exist(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    frames = dataset.load("video/observation")
    batch = dataset.batch(np.array([23, 3]), np.array([10, 10]), ["frames"])
    assert batch["k"].tolist() == [2, 10]
    np.testing.assert_array_equal(batch["frames"][0], frames[[21, 22, 23, 24, 23, 24, 25]])
    assert dataset.batch(np.array([23, 3]), None, ["frames"])["k"].tolist() == [1, 1]
    for outside in (np.array([-1]), np.array([len(frames)])):
        with pytest.raises(IndexError):
            dataset.read("frames", outside[None])
        with pytest.raises(IndexError):
            dataset.batch(outside, None, ["frames"])


@pytest.mark.parametrize("workers", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_a_shuffling_data_loader_gives_every_transition_with_its_own_arrays(data_dir, workers):
    fields = [name for name in ITEM_FIELDS if name not in ("state", "reward")]
    dataset = Dataset(data_dir, "planted", "train", fields=fields, max_offset=4)
    loader = DataLoader(dataset, 32, True, num_workers=workers, multiprocessing_context="spawn" if workers else None)
    batches = list(loader)
    items = {name: torch.cat([batch[name] for batch in batches]).numpy() for name in fields}
    t = 26 * items["episode"] + items["frame"]
    assert sorted(t) == dataset.transitions.tolist() != t.tolist()
    assert set(items["k"]) == {1, 2, 3, 4} and (items["frame"] + items["k"] <= 25).all()
    shown = np.stack([t, t + 1, t + items["k"]], axis=1)
    np.testing.assert_array_equal(items["frames"][:, [2, 3, 6]], dataset.load("video/observation")[shown])
    masks = np.unpackbits(dataset.load("video/mask")).reshape(-1, 32, 32).astype(bool)
    np.testing.assert_array_equal(items["masks"][:, [2, 3, 6]], masks[shown], strict=True)
    np.testing.assert_array_equal(items["action"], dataset.load("action")[t])


@pytest.mark.parametrize("history", [1, 6])
def test_both_stacks_have_the_length_of_the_history(data_dir, history):
    dataset = Dataset(data_dir, "planted", "train", fields=["masks", "k", "frame"], history=history, max_offset=4)
    frames = dataset.load("video/observation")
    for item in (dataset[25 + frame] for frame in (0, 3, 10, 24)):  # of the second episode
        t, later = item["frame"].item(), (item["frame"] + item["k"]).item()
        shown = [*range(t + 1 - history, t + 2), *range(later + 1 - history, later + 1)]
        np.testing.assert_array_equal(item["frames"], frames[26 + np.maximum(shown, 0)])
        assert item["masks"].shape == (2 * history + 1, 32, 32)


def test_collating_copies_only_what_a_user_has_changed(data_dir):
    items = Dataset(data_dir, "planted", "train", fields=["action", "frame"]).__getitems__([7, 3, 5])
    items[1]["action"] = torch.zeros(2)
    for item in items:
        item["weight"] = torch.tensor(2.0).unsqueeze(0)
    batch = default_collate(items)
    assert batch["frames"].data_ptr() == items[0]["frames"].data_ptr()
    assert batch["action"].any(1).tolist() == [True, False, True]
    assert batch["weight"].tolist() == [[2]] * 3
    assert default_collate(items[::-1])["frame"].tolist() == [5, 3, 7]
    assert default_collate(items[:2])["frame"].tolist() == [7, 3]


def test_a_data_loader_takes_the_items_of_a_subclass(data_dir):
    class Darkened(Dataset):
        def __getitem__(self, index):
            return {"frames": 0 * super().__getitem__(index)["frames"]}

    dataset = Darkened(data_dir, "planted", "train")
    for items in (dataset, dataset.labelled_subset(8)):
        assert not next(iter(DataLoader(items, 4)))["frames"].any()


def test_a_pickled_dataset_holds_no_frames(data_dir, monkeypatch):
    monkeypatch.chdir(data_dir)
    dataset = Dataset(".", "planted", "train")
    pickled = pickle.dumps(dataset)
    assert len(pickled) < dataset.load("video/observation").nbytes / 50
    monkeypatch.chdir("planted")
    assert torch.equal(pickle.loads(pickled)[-1]["frames"], dataset[len(dataset) - 1]["frames"])


def test_batches_follow_from_seed_and_number(data_dir):
    dataset = Dataset(data_dir, "planted", "train")

    def batches(seed, start):
        return shuffled(dataset, ["frames"], batch_size=16, seed=seed, device=CPU, max_offset=10, start=start)

    expected = [batch["frames"] for batch in itertools.islice(batches(1, 0), 30)]  # more than an epoch
    assert torch.equal(next(batches(1, 25))["frames"], expected[25])
    assert not torch.equal(next(batches(2, 0))["frames"], expected[0])


def test_labels_are_whole_episodes(data_dir):
    dataset = Dataset(data_dir, "planted", "train", fields=["episode", "frame"])
    few, many = dataset.labelled(60, seed=1), dataset.labelled(110, seed=1)
    assert np.isin(few, many).all(), "a larger budget has the smaller one's labels"
    assert [26 * item["episode"] + item["frame"] for item in dataset.labelled_subset(60, seed=1)] == few.tolist()
    counts = np.unique(dataset.episode_of(few), return_counts=True)[1]
    assert sorted(counts) == [10, 25, 25]
    with pytest.raises(UserError, match="only 300 transitions"):
        dataset.labelled(301, seed=1)
    with pytest.raises(UserError, match="must be at least 0"):
        dataset.labelled_subset(-1)


def test_actions_return_to_the_sources_units(data_dir):
    dataset = Dataset(data_dir, "planted", "test")
    dataset.meta |= to_meta([Column("dx", low=0, high=20), Column("grip", "switch", low=3, high=7)])
    values = dataset.to_source_units(torch.tensor([[-1, 0.2], [0.5, -0.2]]))
    assert {name: column.tolist() for name, column in values.items()} == {"dx": [0, 15], "grip": [7, 3]}


def test_a_union_of_masks(data_dir, tmp_path):
    shutil.copytree(data_dir / "planted", tmp_path / "planted")
    true = Dataset(data_dir, "planted", "test")
    first = true.shards[0]["video/mask"]
    for shard, arrays in enumerate(true.shards):
        empty = np.zeros_like(arrays["video/mask"])
        empty[:, 0] = 255
        write_arrays(tmp_path / "planted" / "test" / f"{shard:05d}.other.h5", {"video/mask": empty})
    (tmp_path / "planted" / "other.json").write_text("{}")
    union = Dataset(tmp_path, "planted", "test", mask_source="gt+other").batch(np.array([5]), None, ["masks", "agent"])
    assert (union["masks"][0, :, 0] == 255).all()
    np.testing.assert_array_equal(union["masks"][0, :, 1:], first[3:7, 1:])
    np.testing.assert_array_equal(union["agent"][0], first[3:7])


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"env": "push"}, r"--env push --data-dir .* --quick --backgrounds synthetic"),
        ({"env": "cheeta-run"}, "did you mean cheetah-run"),
        ({"split": "val"}, "has no val split, only train and test"),
        ({"fields": ["actions"]}, "an item has no 'actions'"),
        ({"fields": ["masks"], "mask_source": "object"}, "has no object masks"),
        ({"mask_source": "sam"}, r"has no sam masks; .*make_masks.py --env planted --data-dir .* --distill"),
        ({"fields": ["state"]}, "has no state"),
        ({"history": 0}, "history 0: must be"),
        ({"max_offset": 2.5}, "must be a whole number"),
    ],
)
def test_what_a_dataset_lacks_is_named(data_dir, change, message):
    with pytest.raises(UserError, match=message):
        Dataset(data_dir, **{"env": "planted", "split": "train"} | change)


def test_only_complete_files_get_their_name(tmp_path):
    with pytest.raises(ZeroDivisionError), atomic_path(tmp_path / "file") as path:
        path.write_text("half")
        raise ZeroDivisionError
    assert not list(tmp_path.iterdir())


def test_normalise():
    frames = torch.tensor([0, 51, 255], dtype=torch.uint8).expand(1, 1, 2, 2, 3)
    assert normalise(frames)[0, 0, :, 1, 1].tolist() == pytest.approx([-0.5, -0.3, 0.5])
