"""Keypoint policies from ten labelled episodes: the table, and a tiny run with the flags of `make policy`."""

import pandas as pd
import pytest
import shortcuts
from checkout import ROOT

from benchmarks import ten_episodes
from common.cli import read_json
from lamtools.experiments.paper import DMW


def test_means_of_the_table_take_only_complete_seeds():
    rows = [{"task": task, "labels": "learned", "seed": 1, "success_rate": 0.5} for task in DMW]
    rows += [{"task": task, "labels": "learned", "seed": 2, "success_rate": 1.0} for task in ten_episodes.HARD_TASKS]
    lines = ten_episodes.table(pd.DataFrame(rows)).replace(" ", "").splitlines()
    assert "|push|75(50,100)|91|" in lines
    assert lines[-2:] == ["|meanofthefourhardtasks|75(50,100)|64|", "|meanofallten|50|83|"]


@pytest.mark.slow
def test_from_rendering_to_table_and_video(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(ROOT)
    shortcuts.run_scripts_here(monkeypatch)
    sizes = "--episode-length 20 --train-transitions 60 --test-transitions 20 --num-videos 1 --workers 1"
    monkeypatch.setattr(ten_episodes, "DATA", f"{ten_episodes.DATA} {sizes}")
    schedule = "--keypoints-updates 2 --policy-updates 2 --eval-episodes 1 --eval-steps 3"
    monkeypatch.setattr(ten_episodes, "POLICY", f"{ten_episodes.POLICY} {schedule}")
    monkeypatch.setattr(ten_episodes, "LABEL", f"{ten_episodes.LABEL} --code-updates 2")
    folders = {"data_dir": tmp_path / "data", "runs_dir": tmp_path / "runs", "record": tmp_path / "record.json"}
    labels = ("learned", "alone", "true")
    args = ten_episodes.Args(("push",), labels, episodes=(2,), seeds=(1,), backgrounds="synthetic", **folders)
    ten_episodes.main(args)
    rows = {row["labels"]: row for row in read_json(args.record)["runs"]}
    assert rows.keys() == set(labels) and rows["learned"]["label_quality"]["labels"] == 40
    assert rows["learned"]["mask_quality"]["iou"] > 0.8  # of the shipped segmenter
    assert (args.runs_dir / "keypoint_policy/push/learned-2/seed1/policy-40.mp4").exists()
    assert capsys.readouterr().out.splitlines()[-1].replace(" ", "") == "|push|0|0|0|91|"
