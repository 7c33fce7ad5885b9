"""Counts the GPU memory of each method's largest update on fake tensors: eager, and with the default sizes.

PYTHONPATH=. python tests/helpers/gpu_memory.py
"""

import importlib
import math
import weakref
from unittest import mock

import torch
from preset_runs import METHODS
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves
from torchvision.models.optical_flow import raft_large

from common.tasks import TASKS

ENVS = {"dcs": "cheetah-run", "dmw": "push"}
ACTION_DIMS = {"dcs": 6, "dmw": 4}


class Peak(TorchDispatchMode):
    """Tracks the largest sum of the bytes of all live tensors."""

    def __init__(self):
        super().__init__()
        self.live = {}
        self.bytes = 0

    def __torch_dispatch__(self, function, types, args=(), kwargs=None):
        output = function(*args, **(kwargs or {}))
        for tensor in tree_leaves(output):
            if isinstance(tensor, torch.Tensor) and id(storage := tensor.untyped_storage()) not in self.live:
                self.live[id(storage)] = storage.nbytes()
                weakref.finalize(storage, self.live.pop, id(storage), None)
        self.bytes = max(self.bytes, sum(self.live.values()))
        return output


def tensor_gib(script, suite):
    """Activations under bfloat16 autocast, weights, gradients and AdamW's moments."""
    module, task = importlib.import_module(script), TASKS[ENVS[suite]]
    args = module.defaults(task.name, False)
    args.dino_weights = "random"
    args.raft_iterations = 2  # it keeps no activations
    window = args.batch_size * (2 if script == "laom_labels" else 1), 7 if getattr(args, "max_offset", 1) > 1 else 4
    with (
        mock.patch("torch.nn.Module.to", lambda self, *_: self),
        mock.patch("timm.models.vision_transformer.calculate_drop_path_rates", lambda rate, depth: [0.0] * depth),
        mock.patch.object(FakeTensorMode, "__deepcopy__", lambda self, _: self, create=True),  # for LAOM's EMA
        FakeTensorMode(allow_non_fake_inputs=True),
        Peak() as peak,
    ):
        model = module.LatentActionModel(args, task.image_size, ACTION_DIMS[suite])
        if script == "laof":
            model.raft = (raft_large().eval().requires_grad_(False),)
        batch = {
            "frames": torch.zeros(*window, task.image_size, task.image_size, 3, dtype=torch.uint8),
            "masks": torch.zeros(*window, task.image_size**2 // 8, dtype=torch.uint8),
            "action": torch.zeros(args.batch_size, ACTION_DIMS[suite]),
        }
        with torch.autocast("cpu"):
            if script == "laof":
                batch["flow"] = module.target_flow(model, batch, args)
            loss = getattr(module, "slots_loss", module.lam_loss)(model, batch, args)["loss"]
        loss.backward()
    # The last update's gradients live until `zero_grad`, which follows the forward pass.
    state = 3 * sum(weight.nbytes for weight in model.parameters() if weight.grad is not None)
    return (peak.bytes + state) / 2**30


def with_margin(gib):
    """Adds a tenth for fragmentation and workspaces, and half a GiB for CUDA's context."""
    return math.ceil(1.1 * gib + 0.5)


if __name__ == "__main__":
    for script in METHODS:
        for suite in ENVS:
            gib = tensor_gib(script, suite)
            print(f"{script} on {suite}: {gib:.1f} GiB of tensors, {with_margin(gib)} with the margin", flush=True)
