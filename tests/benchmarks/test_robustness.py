"""The benchmarks of alignment run from rendering to their records."""

import pytest

from benchmarks import latency, robustness
from common.cli import read_json
from common.data import Dataset


@pytest.mark.slow
def test_success_rates_with_pauses(tmp_path):
    sizes = "--backgrounds synthetic --num-videos 2 --episode-length 12 --train-transitions 36 --test-transitions 12"
    args = robustness.Args("pauses", ("none", "all"), episodes=1, steps=3, folder=tmp_path, data_flags=sizes)
    args.policy_flags = "--keypoints-updates 2 --policy-updates 2"
    args.record = tmp_path / "record.json"
    robustness.main(args)
    assert {name: row["outcomes"] for name, row in read_json(args.record).items()} == {
        "pauses, none": "0",
        "pauses, all": "0",
    }
    assert len(Dataset(tmp_path / "data", "pauses", "train").transitions) > 36


@pytest.mark.slow
def test_latency(tmp_path):
    latency.main(latency.Args(episodes=1, record=tmp_path / "record.json"))
    assert read_json(tmp_path / "record.json")["milliseconds"].keys() == {"not aligned", "unmoved", "all changes"}
