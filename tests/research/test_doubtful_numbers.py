"""A number says when it cannot be believed."""

import json
import re
import weakref
from pathlib import Path

import pytest
import torch
from research import FAST, TINY, edit, python, result
from written_runs import compare

from common import evaluation
from common.data import Dataset
from common.run import read_metrics

pytestmark = pytest.mark.slow


def test_dead_training(case, capsys):
    case("first_day")
    # Further apart than the case's rates, so that no processor's rounding decides.
    for variant, rate in {"sound": 0.001, "high": 0.05}.items():
        python(f"masklam.py {TINY} --lam-updates 20 --batch-size 8 --latent-dim 32 --lam-lr {rate} --variant {variant}")
        table = compare([Path(f"runs/masklam/d/{variant}/seed1")])
        for text in (capsys.readouterr().out, json.dumps(result(variant)), table):
            assert ("stage lam is dead" in text) == (variant == "high")
    assert not result("sound")["trained"].keys() & {"collapsed"}


def test_a_stage_that_recovers_is_not_dead(case):
    case("notebook")
    edit("mine.py", 'logs["loss"].backward()', '(logs["loss"] * step).backward()')
    python(f"mine.py {FAST} --variant a")
    assert read_metrics(Path("runs/mine/d/a/seed1"))[0]["gradient"] == 0
    assert result("a", "mine")["dead"] == {}


def test_collapsed_latent_actions(case, capsys):
    case("own_module_edited")
    edit("my_layers.py", "z.tanh()", "1 + 1e-6 * z")
    python(f"mine.py {FAST} --variant a")
    table = compare([Path("runs/mine/d/a/seed1")])
    for text in (capsys.readouterr().out, result("a", "mine")["trained"]["warning"], table):
        assert "the model has collapsed" in text


@pytest.mark.parametrize("samples", [640, 1000, 2000])
def test_a_small_probe_says_how_much_it_inflates(samples):
    x, y = torch.randn(2, samples + 5000, 128, generator=torch.Generator().manual_seed(0))
    metrics = evaluation.nmse(x[:samples], y[:samples], x[samples:], y[samples:], 1.0)
    if samples == 2000:
        assert "warning" not in metrics and metrics["nmse"] < 1.1
    else:
        percent = int(re.search(r"about (\d+)% too high", metrics["warning"])[1])
        assert metrics["nmse"] == pytest.approx(1 + percent / 100, abs=0.02)


def test_the_untrained_control_has_calibrated_batch_norm(case):
    """With a rate of 0, training does nothing but calibrate it."""
    case("first_day")
    python(f"masklam.py {FAST} --lam-lr 0 --lam-updates 100 --max-offset 1 --variant a")
    assert result("a")["untrained"]["nmse"] == pytest.approx(result("a")["trained"]["nmse"], rel=0.03)
    assert torch.load("runs/masklam/d/a/seed1/lam.pt")["model"]["idm.0.layers.0.num_batches_tracked"] == 100


def test_outputs_are_held_only_once(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    t, batches = dataset.transitions.repeat(4), []

    def function(batch):
        assert sum(earlier() is not None for earlier in batches) <= 1
        rows = batch["action"].clone()
        batches.append(weakref.ref(rows))
        return rows

    rows = evaluation.outputs(function, dataset, ["action"], t, torch.device("cpu"))
    assert len(batches) > 4 and (rows.numpy() == dataset.rows["action"][t]).all()
