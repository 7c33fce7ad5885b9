"""python -m gradient_errors SCRIPT STAGE [DEVICE BATCH_SIZE]: how far bfloat16 gradients are from those of float32.

It prints the relative error of each weight's gradient at the paper's width, eager and compiled, as a line of JSON.
"""

import dataclasses
import importlib
import json
import sys
import tempfile
from functools import partial
from pathlib import Path

import planted
import torch

from common.compiling import compile_loss
from common.data import Dataset, shuffled
from common.networks import initializing, orthogonal_init


def loss_and_network(script, stage, batch):
    args = script.defaults("cheetah-run", False)
    if script.__name__ == "laom_labels":  # each call must compute the same
        args = dataclasses.replace(args, augment=False, target_rate=0.0)
        batch["action"] = batch["action"][: len(batch["action"]) // 2]
    with initializing(orthogonal_init):
        if stage == "lam":
            network = script.LatentActionModel(args, 64, 2)
        else:
            network, _ = script.policy_and_decoder(args, 64, 2)
            batch["z"] = torch.randn(len(batch["frames"]), args.latent_dim, device=batch["frames"].device)
    return partial(getattr(script, f"{stage}_loss"), network, args=args), network


def main(script, stage, device="cuda", batch_size="128"):
    torch.manual_seed(0)
    torch.backends.cudnn.allow_tf32 = False
    with tempfile.TemporaryDirectory() as folder:
        dataset = Dataset(planted.write(Path(folder), train=8, test=2, size=64), "planted", "train")
        fields = ["frames", "masks", "action"]
        batch = next(
            shuffled(dataset, fields, batch_size=int(batch_size), seed=1, device=torch.device(device), max_offset=10)
        )
    loss_fn, network = loss_and_network(importlib.import_module(script), stage, batch)
    network.to(device, memory_format=torch.channels_last)

    def gradients(function, is_mixed):
        network.zero_grad()
        with torch.autocast(device, torch.bfloat16, enabled=is_mixed):
            loss = function(batch)["loss"]
        loss.backward()
        return {name: weight.grad for name, weight in network.named_parameters() if weight.grad is not None}

    exact = gradients(loss_fn, False)
    mixed = {"eager": gradients(loss_fn, True), "compiled": gradients(compile_loss(loss_fn), True)}
    errors = {
        name: {mode: (each[name].dist(gradient) / gradient.norm()).item() for mode, each in mixed.items()}
        for name, gradient in exact.items()
        if gradient.any()
    }
    print(json.dumps(errors))


if __name__ == "__main__":
    main(*sys.argv[1:])
