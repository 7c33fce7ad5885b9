"""The benchmark's controls, which train no network: both probes of silhouettes, of their motion, or of DINOv2.

python -m trained.controls --env cheetah-run --features silhouettes
"""

from __future__ import annotations

import itertools
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import numpy as np
import torch
import torch.nn.functional as F
from sklearn.decomposition import PCA
from sklearn.kernel_approximation import RBFSampler
from sklearn.pipeline import make_pipeline
from torch import Tensor

from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.data import Batch, Dataset, normalise
from common.device import get_device
from common.evaluation import PAPER_LATENT_DIM, outputs
from common.masks import resize, unpack_masks
from common.motion import gradient_products, lucas_kanade
from common.run import format_metrics, inputs, origin, without_nan
from common.run.code import code_digest
from trained import probe_data, probes

FIELDS = ["frames", "masks"]
CODE_DIM = 32
CODE_SAMPLES = 1500
RANDOM_FEATURES = 1024
DINO_SIZE = 112
MOTION_SIZE = 64  # larger masks are downsampled, as in stage 1 of --laptop
# An 8 x 8 grid of Gaussian windows gives 128 dimensions. Its reach and their width are in deviations of the mask.
WINDOWS, GRID_REACH, WINDOW_WIDTH = 8, 1.75, 0.35


@dataclass
class Args:
    env: str = "cheetah-run"
    """a simulated task that has a dataset"""
    features: Literal["silhouettes", "DINOv2", "mask-motion"] = "silhouettes"
    """the agent's masks, the patch features of whole frames, or the masks' motion by the Lucas-Kanade method"""
    seed: int = 1
    """of the random features"""
    mask_source: str = "gt"
    """gt, or the name of SAM's masks"""
    probe_size: int = 300
    """the probes read ten times as many transitions of each split"""
    data_dir: Path = Path("data")
    runs_dir: Path = Path("runs")
    clips_dir: Path | None = None
    device: str = "auto"
    laptop: bool = False
    """has no effect; reproduce.py gives it to every row"""


def silhouettes(batch: Batch) -> Tensor:
    return resize(unpack_masks(batch["masks"][:, 2], batch["frames"].shape[2]), 32).flatten(1)


def windows_along(profile: Tensor) -> Tensor:
    """Gaussian windows (B, WINDOWS, cells) along one axis, placed by the mean and spread of a mask's `profile`."""
    cells = torch.arange(profile.shape[1], device=profile.device)
    weights = F.normalize(profile + 1e-6, p=1)  # an empty mask counts as the whole frame
    offsets = cells - (weights * cells).sum(1, keepdim=True)
    offsets = offsets / (weights * offsets.square()).sum(1, keepdim=True).sqrt()
    centers = torch.linspace(-GRID_REACH, GRID_REACH, WINDOWS, device=profile.device)
    return (-0.5 * ((offsets[:, None] - centers[:, None]) / WINDOW_WIDTH).square()).softmax(2)


def mask_motion(batch: Batch) -> Tensor:
    """A z from the masks alone: how far they move from t to t+k, for k = 1 or 4, in windows around the agent."""
    size = batch["frames"].shape[2]
    masks = resize(unpack_masks(batch["masks"][:, 2:], size), min(size, MOTION_SIZE))
    agent = resize(masks[:, 0], masks.shape[-1] // 2)[:, 0]
    rows, columns = windows_along(agent.sum(2)), windows_along(agent.sum(1))
    attention = (rows[:, :, None, :, None] * columns[:, None, :, None, :]).flatten(3).flatten(1, 2)
    steps = [lucas_kanade(gradient_products(*pair), attention) for pair in itertools.pairwise(masks.unbind(1))]
    return torch.stack(steps).sum(0)


def dino(device: torch.device) -> probes.Encode:
    """The first block of DINOv2-small, as in LAPO-Slots with --laptop."""
    from torchvision.transforms.functional import normalize  # only here: they are slow to import

    from common.dino_weights import pretrained_vit

    vit = pretrained_vit("vit_small_patch14_dinov2", DINO_SIZE, None, antialias=False).eval().to(device)
    vit.blocks = vit.blocks[:1]

    def features(batch: Batch) -> Tensor:
        frames = F.interpolate(normalise(batch["frames"][:, 2]) + 0.5, DINO_SIZE, mode="bilinear", antialias=True)
        return vit.forward_features(normalize(frames, vit.pretrained_cfg["mean"], vit.pretrained_cfg["std"])).flatten(1)

    return features


def fit_encoder(
    features: probes.Encode, wanted: list[tuple[Dataset, np.ndarray]], seed: int, device: torch.device
) -> probes.Encode:
    """A z without labels or gradients, for the `wanted` transitions of each dataset; it is fitted on the first.

    A frame's code is the principal components of its features. z is those of random Fourier features of the code at t
    and its three steps up to t+1.
    """
    train_set, fitted = wanted[0]
    sample = outputs(features, train_set, FIELDS, train_set.some(CODE_SAMPLES), device).numpy()
    axes = torch.tensor(PCA(CODE_DIM, random_state=seed).fit(sample).components_.T, device=device)

    def code(batch: Batch) -> Tensor:
        with torch.autocast(device.type, enabled=False):  # a step is small beside the code
            return features(batch) @ axes

    for dataset, t in wanted:
        frames = np.unique(dataset.windows(t, None))
        codes = np.full((dataset.shard_start[-1], CODE_DIM), np.nan, np.float32)
        codes[frames] = outputs(code, dataset, FIELDS, frames, device, "features").numpy()
        dataset.cached = codes

    def steps(batch: Batch) -> Tensor:
        return torch.cat([batch["cached"][:, 2], batch["cached"].diff(dim=1).flatten(1)], dim=1).cpu()

    x = outputs(steps, train_set, FIELDS, fitted, device).numpy()
    random = RBFSampler(gamma=0.5 / (x.var(0).sum() or 1), n_components=RANDOM_FEATURES, random_state=seed)
    pipeline = make_pipeline(random, PCA(PAPER_LATENT_DIM, random_state=seed)).fit(x)
    return lambda batch: torch.from_numpy(pipeline.transform(steps(batch).numpy()))


def main(args: Args, branch_count: int = 2000) -> None:
    name = f"{args.features}_masks={args.mask_source}_probe-size={args.probe_size}_seed={args.seed}.json"
    path = args.runs_dir / "controls" / args.env / name
    device = get_device(args.device)
    splits = [Dataset(args.data_dir, args.env, split, mask_source=args.mask_source) for split in ("train", "test")]
    digests = inputs.data_digests(splits[0]) | {"code": code_digest(Path(__file__))}
    if path.exists():
        inputs.require_same(read_json(path), digests, path, "Take another --runs-dir, or delete it.")
        print(f"{path} is finished")
        return
    dataset, render = args.data_dir / args.env, splits[0].render
    if render == "video":
        raise UserError(f"{dataset} holds recordings, and the branches need a simulator")
    if min(10 * args.probe_size, len(splits[0].transitions)) < PAPER_LATENT_DIM:
        raise UserError(f"{dataset}: the control needs {PAPER_LATENT_DIM} transitions; raise --probe-size or add data")

    branched = probe_data.make_splits(
        probe_data.BRANCHES, splits[1], args.mask_source, branch_count, args.clips_dir, device
    )
    encode: probes.Encode
    if args.features == "mask-motion":
        encode, offset = mask_motion, probe_data.SPAN
    else:
        wanted = [(split, split.some(10 * args.probe_size, labelled=True)) for split in splits]
        wanted += [(split, split.transitions) for split in branched]
        features = dino(device) if args.features == "DINOv2" else silhouettes
        encode, offset = fit_encoder(features, wanted, args.seed, device), 1

    metrics = probes.dataset_probes(encode, FIELDS, device, splits, 10 * args.probe_size)
    metrics = without_nan(metrics | probes.counterfactual_probes(encode, FIELDS, device, branched, offset))
    settings = {"row": args.features, "env": args.env, "seed": args.seed, "digests": digests}
    write_json(path, settings | origin(Path(__file__), device) | metrics)
    print(f"{path}: {format_metrics(metrics)}")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
