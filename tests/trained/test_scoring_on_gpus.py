"""What a user's program on a GPU would notice of scoring and loading, as far as a CPU can show it."""

from pathlib import Path
from unittest import mock

import pandas as pd
import pytest
import tiny_runs
import torch

import lapo_slots
from common import evaluation
from common.data import Dataset
from lamtools.experiments import model_figures
from trained.scoring import Scorer


def score(data_dir, network):
    """Scores the latent actions and the policy that a function of frames gives."""
    scorer = Scorer(None, Dataset(data_dir, "planted", "train"), probe_size=5)
    scorer.score_latents(lambda batch: network(batch["frames"]))
    scorer.score_policy(network, num_labels=0)


def test_the_users_functions_compute_in_float32(data_dir, monkeypatch):
    monkeypatch.setattr(evaluation, "autocast", lambda device: torch.autocast("cpu", torch.bfloat16))
    dtypes = set()

    def network(frames):
        output = frames[:, 0, 0, 0].float() @ torch.ones(3, 2)
        dtypes.add(output.dtype)
        return output

    score(data_dir, network)
    assert dtypes == {torch.float32}


def test_work_on_the_cpu_seeds_no_gpu(data_dir):
    with mock.patch("torch.cuda.manual_seed_all") as seed_gpus:
        score(data_dir, lambda frames: frames[:, 0, 0, 0, :2].float())
        lapo_slots.Dino(tiny_runs.parse("lapo_slots", "--device=cpu"))
    seed_gpus.assert_not_called()


@pytest.mark.slow
def test_figures_load_a_frozen_network_on_their_device_too(data_dir, tmp_path):
    tiny_runs.run("lapo_slots", tmp_path, "--env=planted", f"--data-dir={data_dir}", "--stages=lam", "--variant=a")
    runs = pd.DataFrame([{"label": "a", "line": {"folder": Path(tmp_path, "runs/lapo_slots/planted/a/seed1")}}])
    with mock.patch("common.run.outputs.check"):  # the meta device has no values
        ((*_, model, _),) = model_figures.models(runs, None, "meta")
    assert all(weight.is_meta for weight in (*model.parameters(), *model.dino.vit.parameters()))
