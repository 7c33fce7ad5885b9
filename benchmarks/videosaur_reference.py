"""Compares the slots of lapo_slots.py with the official VideoSAUR modules, which are not a dependency.

    git clone https://github.com/martius-lab/videosaur data/videosaur
    pip install einops pytorch-lightning
    python -m benchmarks.videosaur_reference data/videosaur

With equal weights, outputs and losses must agree. With --data-dir, a quick run also trains the official modules in
place of ours, from their own initialization, and reports their overlap with the agent.
"""

from __future__ import annotations

import re
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import torch
import tyro
from torch import Tensor, nn

import lapo_slots
from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json

PATCHES, FEATURE_DIM = 9, 10  # of the fixed example
TOLERANCE = 1e-4  # for float32 rounding on any processor
RENAMES = {  # our parameter names to the official ones, applied in order
    r"^project\.": "project.layers.",
    r"^predictor\.": "predictor.blocks.0.",
    r"allocator\.": "allocator.blocks.",
    r"renderer\.6\.": "output_transform.",
    r"renderer\.": "renderer.layers.",
    r"decoder\.position": "decoder.pos_emb",
    r"decoder\.norm_query": "decoder.norm_q",
    r"decoder\.norm_slots": "decoder.norm_k",
    r"norm_inputs": "norm_features",
    r"\.(q|k|v)(uery|ey|alue)\.": r".to_\1.",
    r"from_input\.(\w+)": r"\1_ih",
    r"from_state\.(\w+)": r"\1_hh",
    r"\.attention\.": ".self_attn.",
    r"in_proj_": "qkv.",
    r"mlp\.0": "linear1",
    r"mlp\.2": "linear2",
}


@dataclass
class Args:
    repository: tyro.conf.Positional[Path]
    """a clone of martius-lab/videosaur"""
    data_dir: Path | None = None
    """train on the clean frames of a dataset in this folder"""
    env: str = "cheetah-run"
    """task of that dataset"""
    seeds: tuple[int, ...] = (1, 2, 3)
    """one run per seed"""
    shared_cache_dir: Path | None = None
    """as in lapo_slots.py"""
    out: Path | None = None
    """JSON file for the record"""


class Reference(nn.Module):
    """The official modules, with the sizes and interface of `lapo_slots.VideoSaur`."""

    def __init__(self, args: lapo_slots.Args, patches: int, feature_dim: int) -> None:
        from videosaur.modules import decoders, groupers, networks

        super().__init__()
        dim, hidden = args.slot_dim, args.renderer_dim
        self.initial = nn.Parameter(dim**-0.5 * torch.randn(args.num_slots, dim))
        self.project = networks.MLP(feature_dim, dim, [2 * feature_dim], initial_layer_norm=True)
        self.attention = groupers.SlotAttention(dim, dim, n_iters=args.slot_iterations, use_mlp=False)
        self.predictor = networks.TransformerEncoder(dim, n_blocks=1, n_heads=4)
        self.decoder = decoders.SlotMixerDecoder(
            inp_dim=dim,
            outp_dim=feature_dim + patches,
            embed_dim=dim,
            n_patches=patches,
            allocator=networks.TransformerEncoder(dim, n_blocks=3, n_heads=4, memory_dim=dim),
            renderer=networks.MLP(dim, hidden, [hidden, hidden], final_activation=True),
            renderer_dim=hidden,
            use_layer_norms=True,
            pos_embed_mode="add",
        )

    def apply(self, function: Callable[[nn.Module], None]) -> Reference:
        """Keeps the official initialization where lapo_slots.py applies its own."""
        return self

    def extract(self, features: Tensor) -> tuple[Tensor, Tensor]:
        inputs, leading = self.project(features).flatten(0, -3), features.shape[:-2]
        outputs = self.attention(self.initial.expand(len(inputs), -1, -1), inputs)
        return outputs["slots"].unflatten(0, leading), outputs["masks"].unflatten(0, leading)

    def forward(self, features: Tensor) -> tuple[Tensor, Tensor]:
        from videosaur.modules import LatentProcessor, MapOverTime, ScanOverTime

        scan = ScanOverTime(LatentProcessor(self.attention, self.predictor))
        slots = scan(self.initial.expand(len(features), -1, -1), self.project(features))["state"]
        decoded = MapOverTime(self.decoder)(slots)["reconstruction"]
        return decoded.split([features.shape[-1], features.shape[-2]], dim=-1)


def fixed_example() -> tuple[lapo_slots.Args, lapo_slots.VideoSaur, Tensor]:
    """A small model, and cached DINOv2 outputs of two clips. They depend on no random generator."""

    def pattern(shape: tuple[int, ...], phase: int) -> Tensor:
        count = torch.Size(shape).numel()
        return (torch.arange(count, dtype=torch.float64) + phase).square().sin().view(shape).float()

    args = lapo_slots.Args(slot_dim=16, renderer_dim=12)
    model = lapo_slots.VideoSaur(args, PATCHES, FEATURE_DIM)
    for number, (_, weight) in enumerate(sorted(model.named_parameters())):
        scale = 1 if weight.ndim == 1 else 2 * weight.shape[1] ** -0.5
        weight.data = scale * pattern(weight.shape, 1000 * number)
    return args, model, pattern((2, 4, 2, PATCHES, FEATURE_DIM), 1)


def official_weights(model: lapo_slots.VideoSaur) -> dict[str, Tensor]:
    weights = {}
    for name, weight in model.state_dict().items():
        weight = weight[None] if name == "decoder.position" else weight.clone()
        if "in_proj" in name:
            # The official transformer blocks multiply queries by sqrt(head_dim), where PyTorch's divide by it.
            attention = model.predictor.attention
            weight[: attention.embed_dim] /= attention.head_dim
        for pattern, replacement in RENAMES.items():
            name = re.sub(pattern, replacement, name)
        weights[name] = weight
    return weights


def official_losses(model: Reference, cached: Tensor, temperature: float) -> dict[str, Tensor]:
    from videosaur.losses import CrossEntropyLoss, MSELoss
    from videosaur.modules.utils import FeatureTimeSimilarity

    features, keys = cached.unbind(2)
    decoded, logits = model(features)
    outputs = {"features": features, "keys": keys, "decoded": decoded, "logits": logits}
    similarity = FeatureTimeSimilarity(temperature=temperature, threshold=0.0, softmax=True)
    losses = {
        "feature": MSELoss("decoded", "features", video_inputs=True),
        "similarity": CrossEntropyLoss(
            "logits", "keys", video_inputs=True, remove_last_n_frames=1, target_transform=similarity
        ),
    }
    return {name: loss(loss.get_prediction(outputs), loss.get_target({}, outputs)) for name, loss in losses.items()}


def compare() -> dict[str, Any]:
    """The largest differences on the fixed example, and some official values for the test suite."""
    args, ours, cached = fixed_example()
    official = Reference(args, PATCHES, FEATURE_DIM)
    official.load_state_dict(official_weights(ours))
    features = cached[:, :, 0]
    names = ("slots", "attention", "decoded", "logits")
    actual, expected = (dict(zip(names, (*model.extract(features), *model(features)))) for model in (ours, official))
    without_dino: Any = SimpleNamespace(slots=ours)
    actual |= lapo_slots.slots_loss(without_dino, {"cached_features": cached}, args)
    expected |= official_losses(official, cached, args.similarity_temperature)
    differences = {name: (actual[name] - value).abs().max().item() for name, value in expected.items()}
    if not all(difference <= TOLERANCE for difference in differences.values()):
        raise UserError(f"lapo_slots.py differs from the official VideoSAUR: {differences}")
    return {
        "largest_difference": differences,
        "last_official_values": {name: value.flatten()[-6:].tolist() for name, value in expected.items()},
    }


def train_official(args: Args, data_dir: Path, seed: int) -> dict[str, Any]:
    """Stage 1 of a quick run. Its folder is discarded, since lapo_slots.py could not load the checkpoints."""
    with tempfile.TemporaryDirectory() as folder, patch.object(lapo_slots, "VideoSaur", Reference):
        default: Any = lapo_slots.defaults(args.env, quick=True)
        settings = replace(default, seed=seed, distractors=False, stages="lam")
        lapo_slots.main(
            replace(settings, data_dir=data_dir, runs_dir=Path(folder), shared_cache_dir=args.shared_cache_dir)
        )
        result = read_json(next(Path(folder).rglob("result.json")))
    return {"seed": seed} | {name: result.get(name) for name in ("slots", "slot_overlap", "untrained", "trained")}


def main(args: Args) -> None:
    sys.path.append(str(args.repository))
    try:
        record = origin("torch") | compare()
    except ModuleNotFoundError as error:
        raise UserError(f"{args.repository}: cannot import {error.name}; --help shows the setup") from error
    print("largest differences:", record["largest_difference"], flush=True)
    if args.data_dir:
        record["runs"] = [train_official(args, args.data_dir, seed) for seed in args.seeds]
    if args.out:
        write_json(args.out, record)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
