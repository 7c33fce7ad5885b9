"""The benchmarks of alignment run from rendering to their records."""

import pytest
from pose_code import pose_code_only

from benchmarks import robustness
from common.cli import read_json
from common.data import Dataset


@pytest.mark.slow
def test_recordings_with_pauses_reach_the_record(tmp_path):
    sizes = "--backgrounds synthetic --num-videos 2 --episode-length 12 --train-transitions 36 --test-transitions 12"
    args = robustness.Args("pauses", ("none", "all"), episodes=1, steps=3, folder=tmp_path, data_flags=sizes)
    args.policy_flags = "--keypoints-updates 2 --policy-updates 2"
    args.record = tmp_path / "record.json"
    with pose_code_only():
        robustness.main(args)
    assert read_json(args.record).keys() == {"pauses, none", "pauses, all"}
    assert len(Dataset(tmp_path / "data", "pauses", "train").transitions) > 36


@pytest.mark.slow
def test_without_alignment_a_changed_camera_turns_success_into_failure(tmp_path):
    sizes = "--backgrounds synthetic --num-videos 2 --episode-length 2 --train-transitions 2 --test-transitions 2"
    args = robustness.Args("shipped", ("none", "all"), False, episodes=6, steps=100, folder=tmp_path, data_flags=sizes)
    args.record = tmp_path / "record.json"
    robustness.main(args)
    unchanged, changed = (row["success_rate"] for row in read_json(args.record).values())
    assert unchanged > changed
