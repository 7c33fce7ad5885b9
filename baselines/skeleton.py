"""The networks, schedule and training loop of masklam.py and linear_lam.py, verbatim; a test keeps them so.

A copy, so that editing a method script does not change the baselines that it is compared with.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from tqdm import tqdm

from baselines.arguments import Args
from common import cloning, evaluation
from common.data import Batch, Batches, Dataset, normalise
from common.device import autocast, get_device
from common.run import Run, seed_update
from segmentation.foreground import Foreground


class ResidualBlock(nn.Module):
    """ReLU, 3x3 convolution, ReLU, 3x3 convolution, plus the input."""

    activation = staticmethod(F.relu)

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.conv1 = nn.Conv2d(channels, channels, 3, padding=1)
        self.conv2 = nn.Conv2d(channels, channels, 3, padding=1)

    def forward(self, x: Tensor) -> Tensor:
        return x + self.conv2(self.activation(self.conv1(self.activation(x))))


class Impala(nn.Sequential):
    """IMPALA's convolutional trunk (arXiv 1802.01561): (B, in_channels, H, W) to (B, 32 m, H/8, W/8)."""

    def __init__(self, in_channels: int, scale: int) -> None:
        layers: list[nn.Module] = []
        for channels in (16 * scale, 32 * scale, 32 * scale):
            layers += [nn.Conv2d(in_channels, channels, 3, padding=1), nn.MaxPool2d(3, stride=2, padding=1)]
            layers += [ResidualBlock(channels), ResidualBlock(channels)]
            in_channels = channels
        super().__init__(*layers)


class Patches(nn.Module):
    """A cheap trunk with the shapes of IMPALA's: patches of 4 x 4 pixels, then one strided convolution."""

    def __init__(self, in_channels: int, scale: int) -> None:
        super().__init__()
        self.embedding = nn.Conv2d(in_channels, 16 * scale, 4, stride=4, bias=False)
        second = nn.Conv2d(16 * scale, 32 * scale, 3, stride=2, padding=1, bias=False)
        self.layers = nn.Sequential(
            nn.BatchNorm2d(16 * scale), nn.ReLU(), second, nn.BatchNorm2d(32 * scale), nn.ReLU()
        )

    def forward(self, x: Tensor) -> Tensor:
        # A channels-last weight would have a stack of frames transposed, which takes longer than the convolution.
        x = F.conv2d(x, self.embedding.weight.contiguous(), stride=4)
        return self.layers(x.contiguous(memory_format=torch.channels_last))


TRUNKS = {"impala": Impala, "patch": Patches}


class Encoder(nn.Sequential):
    """Trunk, flatten, ReLU, linear: (B, in_channels, size, size) to (B, out_dim)."""

    def __init__(self, in_channels: int, scale: int, size: int, out_dim: int, trunk: str = "impala") -> None:
        head = nn.Linear(32 * scale * (size // 8) ** 2, out_dim)
        super().__init__(TRUNKS[trunk](in_channels, scale), nn.Flatten(), nn.ReLU(), head)


class ActionDecoder(nn.Sequential):
    """Latent action (B, d_z) to action (B, action_dim): two hidden layers with ReLU."""

    def __init__(self, latent_dim: int, action_dim: int, hidden_dim: int = 256) -> None:
        layers = [nn.Linear(latent_dim, hidden_dim), nn.ReLU(), nn.Linear(hidden_dim, hidden_dim), nn.ReLU()]
        super().__init__(*layers, nn.Linear(hidden_dim, action_dim))


class HistoryPolicy(nn.Module):
    """The policy of --decode-first: it encodes each frame on its own, and an MLP reads the last --history codes.

    box: top, left, height and width of the part of a frame that it sees.
    """

    def __init__(self, args: Args, box: list[int], action_dim: int, code_dim: int = 64, hidden_dim: int = 256) -> None:
        super().__init__()
        self.box, self.history = box, args.history
        self.foreground = Foreground() if args.policy_mask else None
        trunk = TRUNKS[args.encoder](4 if self.foreground else 3, args.policy_scale)
        width, layers = 32 * args.policy_scale * (box[2] // 8) * (box[3] // 8), []
        if args.pretrain_encoder:
            width, layers = 128, [nn.Linear(width, 128), nn.BatchNorm1d(128), nn.GELU()]
        self.encoder = nn.Sequential(trunk, nn.Flatten(), *layers, nn.Linear(width, code_dim), nn.BatchNorm1d(code_dim))
        first = nn.Linear(args.history * code_dim, hidden_dim)
        self.mlp = nn.Sequential(first, nn.LayerNorm(hidden_dim), nn.GELU(), ActionDecoder(hidden_dim, action_dim))

    def encode(self, frames: Tensor) -> Tensor:
        """Clips, uint8 (B, F, H, W, 3), to codes (B, F, code_dim)."""
        top, left, height, width = self.box
        cropped = frames[:, :, top : top + height, left : left + width]
        seen = self.foreground(frames, self.box) if self.foreground else normalise(cropped)
        return self.encoder(seen.flatten(0, 1)).unflatten(0, frames.shape[:2])

    def head(self, codes: Tensor) -> Tensor:
        """Codes (B, F, code_dim) to the actions (B, F - history + 1, A) at all frames that have a history."""
        codes = codes.unfold(1, self.history, 1)
        changes = 3 * codes.diff()  # small beside the codes, but they tell the velocities
        return self.mlp(torch.cat([codes[..., -1:], changes], dim=-1).flatten(2))

    def forward(self, frames: Tensor) -> Tensor:
        return self.head(self.encode(frames))

    def act(self, frames: Tensor) -> Tensor:
        return self(frames)[:, -1]


def random_overlay(x: Tensor, strength: float = 0.4) -> Tensor:
    """Adds another sample of (B, C, H, W), rotated and recolored. Unlike a new background, it hides no object."""
    thirds = x.roll(len(x) // 2, 0).tensor_split(3)
    others = torch.cat([third.rot90(turns, (2, 3)) for turns, third in enumerate(thirds, start=1)])
    return x.addcmul(others, strength * torch.randn(*x.shape[:2], 1, 1, device=x.device))


def random_shift(x: Tensor, pixels: int = 2) -> Tensor:
    """Shifts each sample of (B, C, H, W) by up to so many pixels, repeating its border."""
    count, channels, size, _ = x.shape
    shift = torch.randint(-pixels, pixels + 1, (2, count, 1), device=x.device)
    rows, columns = (torch.arange(size, device=x.device) + shift).clamp(0, size - 1)
    rows = rows + size * torch.arange(count, device=x.device)[:, None]
    index = rows[:, :, None] * size + columns[:, None, :]
    return F.embedding(index, x.movedim(1, -1).reshape(-1, channels)).movedim(-1, 1)


class StridedEncoder(nn.Sequential):
    """Four strided convolutions with batch norm, then an MLP: (B, in_channels, size, size) to (B, out_dim).

    In training mode it augments its input.
    """

    def __init__(self, in_channels: int, scale: int, size: int, out_dim: int) -> None:
        layers: list[nn.Module] = []
        for channels in (16 * scale, 32 * scale, 48 * scale, 64 * scale):
            convolution = nn.Conv2d(in_channels, channels, 3, stride=2, padding=1, bias=False)
            layers += [convolution, nn.BatchNorm2d(channels), nn.ReLU()]
            in_channels = channels
        hidden = nn.Linear(in_channels * math.ceil(size / 16) ** 2, 256)
        super().__init__(*layers, nn.Flatten(), hidden, nn.ReLU(), nn.Linear(256, out_dim))

    def forward(self, x: Tensor) -> Tensor:
        return super().forward(random_shift(random_overlay(x)) if self.training else x)


def orthogonal_init(module: nn.Module) -> None:
    """Orthogonal weights and zero biases; for `nn.Module.apply`."""
    if isinstance(module, (nn.Linear, nn.Conv2d, nn.ConvTranspose2d)):
        nn.init.orthogonal_(module.weight)
        if module.bias is not None:
            nn.init.zeros_(module.bias)


def schedule(args: Args, stage: str, step: int, updates: int) -> float:
    """Learning rate of update `step` (from 0) of a stage, relative to its peak: cosine annealing."""
    return 0.5 * (1 + math.cos(math.pi * step / updates))


def train(
    run: Run,
    args: Args,
    stage: str,
    model: nn.Module,
    loss_fn: Callable[[Batch], dict[str, Tensor]],
    batches: Batches,
    probe: Callable[[], dict[str, Any]] = dict,
) -> None:
    """Trains one stage to its end, from where it was saved last; AdamW at the rate of `schedule`.

    Args:
        stage: the word before a hyphen names its arguments: decoder-5000 has --decoder-updates, -lr and -clip.
        loss_fn: a batch to what is logged, by name; `loss` is minimised.
        batches: to batches from number `start` on.
        probe: further numbers to log, which are measured ten times.
    """
    word = stage.partition("-")[0]
    updates, lr, clip = (getattr(args, f"{word}_{name}") for name in ("updates", "lr", "clip"))
    updates = updates or round(getattr(args, f"{word}_epochs") * run.transitions / args.batch_size)
    device, saved = next(model.parameters()).device, run.load(stage) or {"step": 0, "seconds": 0.0}
    decay = getattr(args, f"{word}_weight_decay", None)  # some methods have one of their own for a stage
    decay = args.weight_decay if decay is None else decay
    optimizer = torch.optim.AdamW(model.parameters(), lr, weight_decay=decay, fused=True)
    if start := saved["step"]:
        model.load_state_dict(saved["model"])
        if start < updates:
            optimizer.load_state_dict(saved["optimizer"])
    if args.compile:
        loss_fn = torch.compile(loss_fn, dynamic=False)

    model.train()
    sums: dict[str, Tensor] = {}
    logged, log_time = start, time.monotonic()
    save_time, begin = log_time, log_time - saved["seconds"]
    bar = tqdm(range(start, updates), stage, updates, initial=start, unit="update", disable=None)  # in terminals only
    for step, batch in zip(bar, batches(start=start)):
        seed_update(args.seed, step)  # random numbers in a loss follow from the update, also after a kill
        optimizer.param_groups[0]["lr"] = lr * schedule(args, stage, step, updates)
        with autocast(device, args.cpu_bfloat16):
            logs = loss_fn(batch)
        optimizer.zero_grad()
        logs["loss"].backward()
        logs["gradient"] = nn.utils.clip_grad_norm_(model.parameters(), clip)
        optimizer.step()
        sums = {name: sums.get(name, 0) + value.detach() for name, value in logs.items()}

        done, now = step + 1, time.monotonic()
        is_tenth = done * 10 // updates > step * 10 // updates
        if done % args.log_every and not is_tenth:
            continue
        values = {name: total.item() / (done - logged) for name, total in sums.items()}
        bar.set_postfix(loss=values["loss"])
        run.log(stage, done, values | {"samples_per_s": args.batch_size * (done - logged) / (now - log_time)})
        if is_tenth and (found := probe()):
            run.log(stage, done, found)
        if done == updates or now - save_time > 60 * args.checkpoint_minutes:
            state = {"model": model.state_dict(), "step": done, "seconds": now - begin}
            run.save(stage, state | ({"optimizer": optimizer.state_dict()} if done < updates else {}))
            save_time = now
        sums, logged, log_time = {}, done, time.monotonic()
    model.eval()


def clone_actions(run: Run, args: Args, count: int, actions: np.ndarray, train_set: Dataset, test_set: Dataset) -> None:
    """Stage 3 of --decode-first: behavior cloning of `actions`, a row for each frame and NaN if none; then rollouts."""
    device = get_device(args.device)
    run.once("region", lambda: cloning.region(train_set, args.crop))
    torch.manual_seed(args.seed)
    policy = HistoryPolicy(args, run.result["region"]["box"], actions.shape[1])
    policy.apply(orthogonal_init).to(device, memory_format=torch.channels_last)
    if policy.foreground:
        train_set = policy.foreground.fit(train_set, run.dir / "segmenter.pt", args.policy_updates)

    def loss(network: Callable[[Tensor], Tensor], field: str, batch: Batch) -> dict[str, Tensor]:
        predicted, is_known = network(batch[field]).float(), ~batch["action"].isnan()
        action = batch["action"].nan_to_num()
        if args.censored_loss:
            errors = (cloning.censor(predicted, action) - action).square()
        else:
            errors = F.smooth_l1_loss(predicted, action, reduction="none", beta=0.2)
        return {"loss": (errors * is_known).sum() / is_known.sum()}

    args = replace(args, batch_size=args.policy_batch_size or args.batch_size)
    if args.pretrain_encoder:
        single, nearby = replace(args, history=1), cloning.nearby_actions(train_set, actions)
        pretrained = HistoryPolicy(single, policy.box, nearby.shape[1]).apply(orthogonal_init).to(device)
        pretrained.foreground, pretrained.encoder = policy.foreground, policy.encoder
        batches: Batches = partial(cloning.clips, train_set, nearby, single, device)
        train(run, args, f"policy-encoder-{count}", pretrained, partial(loss, pretrained, "frames"), batches)
        batches = cloning.frozen_codes(policy.eval().encode, train_set, actions, args, device)
        train(run, args, f"policy-{count}", policy, partial(loss, policy.head, "codes"), batches)
    else:
        batches = partial(cloning.clips, train_set, actions, args, device)
        train(run, args, f"policy-{count}", policy, partial(loss, policy, "frames"), batches)
    run.evaluate(count, partial(evaluation.rollout, policy.act, test_set, args, device))
