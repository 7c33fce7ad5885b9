"""The real robot's benchmark on planted data, and its record in the manual."""

from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import timm
from checkout import ROOT
from research import python

from benchmarks import g1, g1_edits, laptop_idm
from common import media
from common.cli import read_json, write_json
from lamtools.experiments.records import read_record
from robots import label_actions


@pytest.mark.slow
def test_all_sources_decode_the_chosen_columns(data_dir, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(laptop_idm.DEFAULTS, "updates", 2)
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    monkeypatch.setattr(label_actions, "Args", partial(label_actions.Args, code_updates=2))
    monkeypatch.setattr(g1, "pretrained_vit", lambda *args, **kwargs: timm.create_model("test_vit", img_size=112))
    flags = "--laptop --keypoint-flow --stages lam --lam-updates 2 --probe-size 4 --variant x"
    python(f"masklam.py --env planted --data-dir {data_dir} {flags}")
    args = g1.Args([Path("runs/masklam/planted/x/seed1")], episodes=(6,), prefix="action_1")
    g1.main(args)
    run, dino = read_json(args.record).values()
    errors = {source: run["decoded"][source]["6"] for source in ("z", "part features", "supervised IDM")}
    assert all(list(each) == ["action_1"] for each in errors.values())
    assert errors["part features"]["action_1"] < 0.2 < errors["supervised IDM"]["action_1"]  # which has not learned yet
    assert list(dino["action"]) == list(run["trained_columns"]["action"]) == ["action_0", "action_1"]


@pytest.mark.parametrize("method", ["MaskLAM", "LAPO"])
def test_the_manuals_figures_are_the_records(method):
    def cell(errors):
        seeds = pd.DataFrame(errors).filter(regex="kRight(?!Hand)").mean(axis=1)
        return f"{seeds.mean():.2f} ({seeds.min():.2f} to {seeds.max():.2f})"

    record, page = read_json(ROOT / "benchmarks/results/g1_cpu.json"), (ROOT / "docs/videos.md").read_text()
    runs = [record[f"runs/{method.lower()}/g1/keypoints/seed{seed}"] for seed in (1, 2, 3)]
    probed = [cell([run["trained_columns"][target] for run in runs]) for target in ("action", "4-step change")]
    decoded = [cell([run["decoded"]["z"][count] for run in runs]) for count in ("1", "3", "10")]
    assert " | ".join([method, *probed]) in page and " | ".join([f"{method}'s z", *decoded]) in page
    runs = read_record(ROOT / "benchmarks/results/g1_screen.jsonl")
    errors = [run["trained_columns"] for run in runs if f"{method.lower()}.py" in run["command"]]
    composited = [cell([each[target] for each in errors]) for target in ("action", "4-step change")]
    assert len(errors) == 3 and " | ".join([method, *composited]) in page


def test_the_screen_shows_held_out_clips_in_the_test_split_and_leaves_the_rest(tmp_path, monkeypatch):
    def gray_video(name, level):
        g1_edits.write_video(tmp_path / name, [np.full((48, 64, 3), level, np.uint8)] * 3, 10)
        return tmp_path / name

    write_json(tmp_path / "in/meta/info.json", {"fps": 10})
    for number in range(5):
        gray_video(f"in/videos/{number}.mp4", 100)
    clips = {"train": [gray_video("train.mp4", 20)], "test": [gray_video("test.mp4", 200)]}
    monkeypatch.setattr(g1_edits, "davis_clips", lambda folder, split: clips[split])
    g1_edits.main(g1_edits.Args(tmp_path / "in", tmp_path / "out", "screen"))
    videos = np.array([list(media.frames(path)) for path in sorted(tmp_path.glob("out/videos/*"))])
    assert videos[..., :20, :].mean((1, 2, 3, 4)) == pytest.approx([20, 20, 20, 20, 200], abs=4)
    assert videos[..., 20:, :].mean() == pytest.approx(100, abs=4)
