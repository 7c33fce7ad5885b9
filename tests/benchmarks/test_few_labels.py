"""The few-labels benchmark: its label budgets, and a tiny run from rendering to table and video."""

import pytest
import shortcuts
import torch
from checkout import ROOT

from benchmarks import few_labels
from common.cli import UserError, read_json
from common.data import Dataset, open_arrays
from lamtools.segmentation.student import Student, save_student


def test_labels_are_whole_episodes(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    dataset.episode_start = dataset.episode_start[[0, 1, 3, 7, 12]]  # four episodes of different lengths
    for seed in range(5):
        count = few_labels.count_labels(dataset, 2, seed)
        assert len({*dataset.episode_of(dataset.labelled(count, seed))}) == 2
        assert len({*dataset.episode_of(dataset.labelled(count + 1, seed))}) == 3
    assert few_labels.count_labels(dataset, 0, seed=1) == len(dataset.transitions)
    with pytest.raises(UserError, match="train has 4"):
        few_labels.count_labels(dataset, 5, seed=1)


def test_table_averages_seeds():
    run = {"dataset": "reach", "episodes": 2, "method": "BC"}
    rows = [run | {"seed": 2, "success_rate": 0.5}, run | {"seed": 1, "success_rate": 0.1}]
    assert "30 (10, 50)" in few_labels.table(rows)


@pytest.mark.slow
def test_from_rendering_to_table_and_video(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(ROOT)
    shortcuts.run_scripts_here(monkeypatch)
    sizes = (
        "--image-size 32 --episode-length 12 --train-transitions 36 --test-transitions 12 --num-videos 1 --workers 1"
    )
    monkeypatch.setattr(few_labels, "DATA", f"{few_labels.DATA} {sizes}")
    schedule = "--lam-updates 2 --policy-updates 2 --decoder-updates 2 --eval-episodes 1 --eval-steps 3"
    monkeypatch.setattr(few_labels, "EVALUATION", f"{few_labels.EVALUATION} {schedule}")
    folders = {"data_dir": tmp_path / "data", "runs_dir": tmp_path / "runs", "record": tmp_path / "record.json"}
    args = few_labels.Args(("reach-noisy",), ("LinearLAM",), seeds=(1,), backgrounds="synthetic", **folders)
    student = Student(32)
    torch.nn.init.constant_(student.head.bias, 100)  # marks every pixel
    save_student(student, few_labels.segmenter(args))

    few_labels.main(args)
    (row,) = read_json(args.record)["runs"]
    assert row["command"].endswith("--num-labels 24")
    assert open_arrays(args.data_dir / "noisy/reach/train/00000.h5")["action"][:12, 3].std() > 0.1  # the expert's is 0
    assert (args.runs_dir / "noisy/linear_lam/reach/LinearLAM/seed1/policy-24.mp4").exists()
    assert capsys.readouterr().out.splitlines()[-1].replace(" ", "") == "|reach-noisy|2|0|"
