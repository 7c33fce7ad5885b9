"""Losses with known answers, and losses that stay what they were."""

import importlib
import json
from pathlib import Path

import planted
import pytest
import torch
from tiny_runs import SCRIPTS, run

from common import evaluation
from common.data import Dataset, ordered
from common.run import read_metrics

GOLDEN = Path(__file__).with_name("golden_losses.json")
CPU = torch.device("cpu")


def build(script: str, **changes):
    """A script's module, small arguments, and its model with seeded weights for the planted set."""
    module = importlib.import_module(script)
    args = module.Args(**{"idm_scale": 1, "fdm_scale": 1, "latent_dim": 16} | changes)
    torch.manual_seed(0)
    return module, args, module.LatentActionModel(args, 32, 2).apply(module.orthogonal_init)


def test_masklam_without_its_parts_is_lapo(data_dir):
    """With masks of ones and k = 1 the losses are the same to the last bit."""
    dataset = Dataset(data_dir, "planted", "train")
    batch = next(ordered(dataset, ["frames", "masks"], dataset.some(16), CPU))
    batch["masks"][:] = 255
    lapo, args, model = build("lapo")
    expected = lapo.lam_loss(model, batch, args)["loss"]
    for switches in ({}, {"loss_mask": False}):
        masklam, args, same = build("masklam", mask_channel=False, **switches)
        same.load_state_dict(model.state_dict())
        assert masklam.lam_loss(same, batch, args)["loss"].item() == pytest.approx(expected.item(), rel=1e-6)
    assert masklam.lam_loss(same, batch, args)["loss"].equal(expected)


def test_no_gradient_from_outside_of_the_mask(data_dir):
    module, args, model = build("masklam")
    dataset = Dataset(data_dir, "planted", "train")
    batch = next(ordered(dataset, module.FIELDS, dataset.some(4), CPU))
    window = module.model_inputs(batch, args)
    target, mask = window[:, module.NEXT].split([3, 1], dim=1)
    z = model.infer(window).detach().requires_grad_()
    prediction = model.predict(window, z)

    def gradient(target):
        loss = module.masked_error(prediction, target, mask, "sample")
        return torch.autograd.grad(loss, z, retain_graph=True)[0]

    assert gradient(target).abs().sum() > 0
    assert gradient(target).equal(gradient(torch.where(mask > 0, target, 0))), (
        "what is outside of the mask changes nothing"
    )


@pytest.mark.slow
def test_masklam_learns_more_than_lapo(tmp_path):
    """Over a moving background, on planted frames from which the action can be read."""
    planted.write(tmp_path, train=80, test=20)
    result = {}
    for script in ("lapo", "masklam"):
        module = importlib.import_module(script)
        args = module.defaults("planted", quick=True)
        args.data_dir = args.runs_dir = tmp_path
        args.stages, args.lam_updates, args.probe_size, args.variant = "lam", 200, 50, "x"
        module.main(args)
        result[script] = json.loads((tmp_path / script / "planted" / "x" / "seed1" / "result.json").read_text())
    lapo, masklam = result["lapo"]["trained"], result["masklam"]["trained"]
    assert masklam["nmse"] < min(lapo["nmse"], result["masklam"]["untrained"]["nmse"])
    assert masklam["background_share"] < lapo["background_share"] - 0.1


@pytest.mark.slow
def test_a_plain_agent_needs_its_mask_predicted(tmp_path):
    """In one colour the masked error is small wherever the agent goes, so that z need not tell. Shown with k = 1."""
    planted.write(tmp_path, train=80, test=20, size=16, plain=True)
    module, nmse = importlib.import_module("masklam"), []
    for weight in (0.0, 1.0):
        args = module.defaults("planted", quick=True)
        args.data_dir = args.runs_dir = tmp_path
        args.latent_dim = 16  # such small frames give too few features for 128
        args.stages, args.lam_updates, args.probe_size, args.variant = "lam", 60, 50, f"x{weight}"
        args.max_offset, args.predict_mask = 1, weight
        module.main(args)
        result = json.loads((tmp_path / "masklam/planted" / args.variant / "seed1/result.json").read_text())
        nmse.append(result["trained"]["nmse"])
    assert nmse[1] < 0.7 * nmse[0], nmse


@pytest.mark.parametrize("script", SCRIPTS)
def test_golden_losses(script, folder, data_dir, tmp_path, double_precision, monkeypatch):
    """Ten updates give the losses of tests/golden_losses.json. To record them anew, delete its line and run this."""
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})  # most of the time, and no part of a loss
    flags = "--lam-updates 10 --log-every 1 --stages lam --env planted --variant golden".split()
    if script == "lapo_slots":
        flags += ["--slots-batch-size", "16", "--cache-gb", "0"]  # the cache rounds to float16
    # The networks of stored runs; test_authors_code.py pins the default ones.
    flags += {"laof": ["--no-gaussian-idm"], "lapo_slots": ["--no-gelu-mlp"]}.get(script, [])
    run(script, folder, *flags, "--data-dir", str(data_dir), "--runs-dir", str(tmp_path))
    metrics = read_metrics(tmp_path / script / "planted" / "golden" / "seed1")
    losses = [line["loss"] for line in metrics if line["stage"] == "lam"]
    golden = json.loads(GOLDEN.read_text())
    if script not in golden:
        GOLDEN.write_text(json.dumps(golden | {script: losses}, indent=1) + "\n")
        pytest.fail("recorded anew; run it again")
    assert losses == pytest.approx(golden[script], rel=1e-6)
