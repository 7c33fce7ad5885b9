"""The baselines compute what their authors' code does, which docs/differences.md names.

golden_authors.json holds that code's outputs in float64, for the weights and batches of `prepare`. Ours must not
rewrite it.
"""

import importlib
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

import laof
from common.cli import read_json

NARROW = {
    "laom_labels": {"idm_scale": 1, "head_dim": 32, "augment": False},
    "laof": {"idm_scale": 1, "world_model_width": 4},
    "lapo_slots": {"lam_dim": 32, "dino_model": "test_vit", "dino_weights": "random", "dino_image_size": 32},
}


def uniform(seed, shape):
    """Numbers in [-1, 1], from a generator that is the same in every version of NumPy."""
    return torch.from_numpy(np.random.RandomState(seed).uniform(-1, 1, tuple(shape)))


def noise_like(tensor):
    return uniform(0, tensor.shape)


def prepare(name, changes):
    script = importlib.import_module(name)
    args = replace(script.defaults("cheetah-run", False), device="cpu", **changes)
    model = script.LatentActionModel(args, 64, 6)
    first = ("encoder.", "target.")  # the order of the authors' LAOM
    weights = sorted(model.named_parameters(), key=lambda item: not item[0].startswith(first))
    for seed, (_, weight) in enumerate(weights):
        weight.data = uniform(seed, weight.shape) * (2 / weight[0].numel()) ** 0.5
    batch = {"frames": (128 + 127 * uniform(1, (4, 7, 64, 64, 3))).byte(), "action": uniform(2, (2, 6))}
    batch |= {"masks": (128 + 127 * uniform(3, (4, 7, 512))).byte(), "flow": uniform(4, (4, 3, 64, 64)).abs()}
    if name == "lapo_slots":
        batch["cached_slot"] = uniform(5, (4, 7, args.slot_dim))
    return script, args, model, batch


def summary(model, loss, z):
    norms = [weight.grad.norm() for weight in model.parameters() if weight.grad is not None]
    return {"loss": loss.item(), "gradient": sum(norms).item(), "z": (z * noise_like(z)).sum().item()}


@pytest.mark.parametrize("name", NARROW)
def test_loss_gradient_and_latent_actions(name, double_precision, monkeypatch):
    monkeypatch.setattr(torch, "randn_like", noise_like)
    script, args, model, batch = prepare(name, NARROW[name])
    loss = script.lam_loss(model, batch, args)["loss"]
    loss.backward()
    expected = read_json(Path(__file__).with_name("golden_authors.json"))[name]
    assert summary(model, loss, script.encode(model.eval(), batch, args)) == pytest.approx(expected, rel=1e-9)


@pytest.mark.parametrize("is_gaussian", [True, False])
def test_laofs_gaussian_model_has_pytorchs_initial_weights(is_gaussian):
    with laof.initializing(laof.orthogonal_init):
        model = laof.LatentActionModel(laof.Args(**NARROW["laof"], gaussian_idm=is_gaussian), 16, 2)
        policy, _ = laof.policy_and_decoder(laof.Args(policy_scale=1), 16, 2)
    layers = [layer for layer in model.modules() if isinstance(layer, torch.nn.Conv2d | torch.nn.Linear)]
    assert {layer.bias.any().item() for layer in layers} == {is_gaussian} and not policy[-1].bias.any()
