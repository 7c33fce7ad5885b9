"""Scoring leaves the user's model trainable, and works in a worker of the user's pool."""

import functools
import os
import subprocess
import sys

import pytest
import small_datasets
import torch
from checkout import ROOT

from common.data import Dataset
from trained.scoring import Scorer


@pytest.mark.parametrize("what", ["latents", "policy"])
def test_what_a_model_creates_while_it_is_scored_can_train(data_dir, what):
    layer = torch.nn.LazyLinear(2)
    table = functools.cache(lambda: torch.arange(2).cos())

    def model(frames):
        return layer(frames[:, -2:, ::8, ::8].flatten(1) / 255) * table()

    dataset = Dataset(data_dir, "planted", "train")
    scorer = Scorer(None, dataset, probe_size=5)
    if what == "latents":
        scorer.score_latents(lambda batch: model(batch["frames"]))
    else:
        scorer.score_policy(model, num_labels=0)
    before = layer.weight.clone()
    model(dataset[0]["frames"][None]).sum().backward()
    torch.optim.SGD(layer.parameters(), lr=1).step()
    assert not torch.equal(layer.weight, before)


PROGRAM = """
import multiprocessing, joblib, torch
from common.data import Dataset
from trained.scoring import Scorer

def score():
    scorer = Scorer(None, Dataset("data", "walker-run", "train"), eval_episodes=1, eval_steps=2)
    return scorer.score_policy(lambda frames: torch.zeros(len(frames), 6), num_labels=0)["return"]

with multiprocessing.get_context("fork").Pool(1) as pool:
    in_pool = pool.apply(score)
(in_joblib,) = joblib.Parallel(2)([joblib.delayed(score)()])
assert in_pool == in_joblib == score() > 0
"""


@pytest.mark.slow
def test_a_policy_gets_the_same_score_in_a_pool(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    small_datasets.render(
        "--env walker-run --image-size 32 --episode-length 5 --train-transitions 10 --test-transitions 10"
    )
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, timeout=600
    )
    assert ended.returncode == 0, ended.stderr
