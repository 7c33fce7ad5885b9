"""The record of the real robot, on planted data."""

from functools import partial
from pathlib import Path

import pytest
import timm
from research import python

import label_actions
from benchmarks import g1, laptop_idm
from common.cli import read_json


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
