"""The benchmark of a server's disk and memory, on a tiny dataset."""

import os

import pytest
import small_datasets

from benchmarks import server
from common.cli import read_json
from common.data import Dataset


def test_a_repeated_shard_is_a_larger_dataset_that_no_preset_claims(data_dir, tmp_path):
    source = Dataset(data_dir, "planted", "train", shards=1)
    source.meta["laptop"] = True
    server.repeat_shard(source, tmp_path, 3, server.copy_uncached)
    repeated = Dataset(tmp_path, "planted", "train")
    assert len(repeated) == 3 * len(source) and "laptop" not in repeated.meta
    assert not os.path.samefile(repeated.folder / "00000.h5", repeated.folder / "00002.h5")


@pytest.mark.slow
def test_it_measures_all_rows_and_leaves_nothing_behind(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(server, "NARROW", server.NARROW + " --eval-episodes 1 --num-labels 10")
    small_datasets.render("--train-transitions 100 --test-transitions 50 --episode-length 25")
    before = sorted(tmp_path.glob("data/**/*"))
    server.main(server.Args(gigabytes=0.01, transitions=200, batch_size=4))
    rows = read_json(server.Args.out)["rows"]
    assert rows["uncached"]["samples_per_s"] > 0 and rows["later stages and rollouts"]["peak_gb"] > 0.1
    assert sorted(tmp_path.glob("data/**/*")) == before
