"""LinearLAM: a linear latent action model of the agent's motion, for policies from very few labels. Not in the paper.

z is a linear code of how the masked, blurred frame changes from t to t+10. It has few dimensions and is zero if the
agent stands still, so a decoder that is fitted on two episodes also holds for poses that they do not show.

    python -m robots.linear_lam --env door-open --quick --mask-source sam --num-labels 160

It assumes a fixed camera and actions that are velocities, as in Meta-World. Only the --quick defaults were tuned.
"""

from __future__ import annotations

import copy
import math
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from common import evaluation
from common.arguments import validate_args
from common.cli import UserError
from common.command import parse_command
from common.data import Batch, Batches, Dataset, normalise, open_split, random_rows, shuffled
from common.device import autocast, get_device
from common.masks import unpack_masks
from common.networks import orthogonal_init
from common.run import Run, seed_update
from common.run.flags import StageFlags
from common.tasks import is_meta_world
from common.training import Probes, Progress, stage_settings


@dataclass
class Args(StageFlags):
    """LinearLAM's settings. --quick, --stages, --data-dir, --device, --track and the like are inherited."""

    env: str = "cheetah-run"
    """task to train on, see common/tasks.py; or the name of a dataset that import_data.py made"""
    seed: int = 1
    """seed of the initial weights, the order of the data and the choice of labels"""
    mask_source: str = "gt"
    """gt: the simulator's masks of the agent; gt+object adds Meta-World's objects; sam: those of make_masks.py"""
    num_labels: tuple[int, ...] = (128_000,)
    """labelled transitions, drawn by whole episodes; several budgets train and evaluate a decoder each"""
    latent_dim: int = 16
    """dimension d_z of the latent action"""
    policy_scale: int = 4
    """channel multiplier of the latent policy's encoder"""
    batch_size: int = 128
    """transitions in one update, all stages"""
    lam_epochs: float = 2
    """latent action model: passes over the train split, only with --lam-updates None"""
    lam_updates: int | None = 2000
    """latent action model: updates; None: from --lam-epochs"""
    lam_lr: float = 3e-3
    """latent action model: peak learning rate"""
    policy_epochs: float = 2
    """latent policy: passes over the train split"""
    policy_lr: float = 1e-3
    """latent policy: peak learning rate"""
    decoder_updates: int = 2000
    """action decoder: updates"""
    decoder_lr: float = 1e-3
    """action decoder: peak learning rate"""
    decoder_clip: float = 1.0
    """action decoder: largest norm of the gradient"""
    weight_decay: float = 0.01
    """decoupled weight decay of AdamW"""
    offset: int = 10
    """k of the frame o_{t+k} that the IDM sees, in training and after it; less at the end of an episode"""
    grid_size: int = 16
    """height and width of the blurred frame; the blur's standard deviation is one cell"""
    decoder_noise: float = 0.5
    """standard deviation of the noise on z while the action decoder trains; z's root mean square is about 1"""

    cpu_bfloat16 = False  # `train` reads it. Without an annotation, it is no flag.


# What differs from the defaults above on Distracting Meta-World (DMW), and with --quick.
DMW: dict[str, Any] = {"policy_epochs": 4}
QUICK: dict[str, Any] = {"batch_size": 32, "lam_updates": 600, "num_labels": (5000,), "probe_size": 1000}
QUICK |= {"policy_scale": 1, "policy_updates": 1500, "policy_lr": 2e-3}
QUICK |= {"eval_episodes": 4, "eval_envs": 2, "checkpoint_minutes": 1}
QUICK_DMW: dict[str, Any] = {"eval_steps": 250}


def schedule(args: Args, stage: str, step: int, updates: int) -> float:
    """Learning rate of update `step` (from 0) of a stage, relative to its peak: cosine annealing."""
    return 0.5 * (1 + math.cos(math.pi * step / updates))


def defaults(env: str, quick: bool) -> Args:
    """The defaults for a task; the other arguments on the command line override them."""
    dmw = is_meta_world(env)
    changes = (DMW if dmw else {}) | (QUICK if quick else {}) | (QUICK_DMW if dmw and quick else {})
    return replace(Args(), env=env, quick=quick, **changes)


CURRENT = slice(0, 3)  # of a window of frames, which is t-2, t-1, t, then t+1; and for k > 1, t+k-2, t+k-1, t+k


class LatentActionModel(nn.Module):
    """A linear autoencoder of the change between two frames (B, 2, 4, H, W); it learns their principal subspace."""

    def __init__(self, args: Args, size: int, action_dim: int) -> None:
        super().__init__()
        pixels = (torch.arange(size) + 0.5) * args.grid_size / size
        cells = torch.arange(args.grid_size)[:, None] + 0.5
        self.blur = nn.Buffer((-0.5 * (pixels - cells).square()).softmax(dim=1))  # a Gaussian along one axis
        self.scale = nn.Buffer(torch.ones(()))
        self.idm = nn.Linear(4 * args.grid_size**2, args.latent_dim, bias=False)

    def change(self, pair: Tensor) -> Tensor:
        """The blurred difference (B, 4 G G). Blurring makes it nearly linear in motions of a few pixels."""
        return (self.blur @ (pair[:, 1] - pair[:, 0]).contiguous() @ self.blur.T).flatten(1) / self.scale

    def infer(self, pair: Tensor) -> Tensor:
        """The latent action (B, d_z)."""
        return self.idm(self.change(pair))

    def reconstruct(self, z: Tensor) -> Tensor:
        """The change (B, 4 G G). Tied weights keep z in its units, so mask noise stays small beside real motion."""
        return z @ self.idm.weight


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


class ActionDecoder(nn.Sequential):
    """An MLP that trains with noise on z, like a ridge penalty: few labels cannot fit z's weak directions."""

    def __init__(self, latent_dim: int, action_dim: int, noise: float, hidden_dim: int = 256) -> None:
        layers = [nn.Linear(latent_dim, hidden_dim), nn.ReLU(), nn.Linear(hidden_dim, hidden_dim), nn.ReLU()]
        super().__init__(*layers, nn.Linear(hidden_dim, action_dim))
        self.noise = noise

    def forward(self, z: Tensor) -> Tensor:
        return super().forward(z + self.noise * torch.randn_like(z) if self.training else z)


def policy_and_decoder(args: Args, size: int, action_dim: int) -> tuple[Any, Any]:
    """The networks of stages 2 and 3; `TrainedRun` calls this too."""
    policy = StridedEncoder(3 * 3, args.policy_scale, size, args.latent_dim)
    return policy, ActionDecoder(args.latent_dim, action_dim, args.decoder_noise)


FIELDS = ["frames", "masks"]  # what of a batch `model_inputs` looks at


def model_inputs(batch: Batch, args: Args) -> Tensor:
    """The frames t and t+k, (B, 2, 4, H, W) in [0, 1]: the agent on black, and its mask."""
    frames, masks = (torch.stack([batch[name][:, 2], batch[name][:, -1]], dim=1) for name in FIELDS)
    masks = unpack_masks(masks, frames.shape[-2])
    return torch.cat([(normalise(frames).contiguous() + 0.5) * masks, masks], dim=2)


def lam_loss(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Squared error of the predicted change, scaled so that predicting no change gives about 1."""
    change = model.change(model_inputs(batch, args))
    error = model.reconstruct(model.idm(change)).float() - change
    return {"loss": error.square().sum(1).mean() / args.latent_dim}


def world_model(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Rows of images (B, 3, H, W): both masked frames, and their true and predicted change (gray: none)."""
    pair = model_inputs(batch, args)
    rows = {"o(t)": pair[:, 0, :3] - 0.5, "o(t+k)": pair[:, 1, :3] - 0.5}
    for name, change in {"change": model.change(pair), "predicted": model.reconstruct(model.infer(pair))}.items():
        colors = (change * model.scale).unflatten(1, (4, args.grid_size, args.grid_size))[:, :3]
        rows[name] = F.interpolate(4 * colors, pair.shape[-1]).clamp(-0.5, 0.5)
    return rows


def encode(model: LatentActionModel, batch: Batch, args: Args) -> Tensor:
    """The latent action (B, d_z) of each transition in a batch."""
    return model.infer(model_inputs(batch, args))


def predict_latents(policy: nn.Module, frames: Tensor) -> Tensor:
    """The policy's latent actions (B, d_z) from windows, uint8 (B, F, H, W, 3), of which it sees the current stack."""
    return policy(normalise(frames[:, CURRENT]).flatten(1, 2))


def policy_loss(policy: nn.Module, model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Stage 2: behavior cloning of the frozen model's latent actions."""
    with torch.no_grad():
        z = encode(model, batch, args)
    return {"loss": F.mse_loss(predict_latents(policy, batch["frames"]).float(), z.float())}


def decoder_loss(decoder: nn.Module, batch: Batch) -> dict[str, Tensor]:
    """Stage 3: regression from latent actions to the true ones."""
    return {"loss": F.mse_loss(decoder(batch["z"]).float(), batch["action"])}


def train(
    run: Run, args: Args, stage: str, model: nn.Module, loss_fn: Callable, batches: Batches, probe: Callable = dict
) -> None:
    """Trains a stage from its last checkpoint to its end. Its name selects its flags: decoder-500 has --decoder-lr.

    `loss_fn` maps a batch to the values to log, of which `loss` is minimized. `probe` gives further ones, ten times.
    `batch["step"]` is the update's number, from 0.
    """
    updates, lr, clip, weight_decay = stage_settings(run, args, stage)
    device = next(model.parameters()).device
    optimizer = torch.optim.AdamW(model.parameters(), lr, weight_decay=weight_decay, fused=True)
    if args.compile:
        loss_fn = run.compile(loss_fn)

    model.train()
    peaks = [group["lr"] for group in optimizer.param_groups]  # before a checkpoint replaces them
    progress = Progress(run, args, stage, model, optimizer, updates, args.batch_size, probe)
    for step, batch in zip(progress.steps, batches(start=progress.start)):
        seed_update(args.seed, step)  # random numbers in a loss follow from the update, also after a kill
        for group, peak in zip(optimizer.param_groups, peaks):
            group["lr"] = peak * schedule(args, stage, step, updates)
        batch["step"] = torch.full((), step, device=device)  # a Python number would compile the loss for each value
        with autocast(device, args.cpu_bfloat16):
            logs = loss_fn(batch)
        optimizer.zero_grad()
        logs["loss"].backward()
        logs["gradient"] = nn.utils.clip_grad_norm_(model.parameters(), clip)
        optimizer.step()
        progress.log_and_save(step, logs)
    model.eval()


def decode_policy(
    run: Run, args: Args, count: int, policy: nn.Module, decoder: nn.Module, train_set: Dataset, test_set: Dataset
) -> None:
    """Stage 3: a decoder from the policy's latent actions to true ones, from `count` labels; then rollouts."""
    device, t = next(policy.parameters()).device, train_set.labelled(count, args.seed)
    z = evaluation.outputs(lambda batch: predict_latents(policy, batch["frames"]), train_set, ["frames"], t, device)
    rows = {"z": z, "action": torch.from_numpy(train_set.rows["action"][t])}
    batches = partial(random_rows, rows, batch_size=args.batch_size, seed=args.seed, device=device)
    train(run, args, f"decoder-{count}", decoder, partial(decoder_loss, decoder), batches)
    run.evaluate(count, lambda frames: decoder(predict_latents(policy, frames)), test_set)


def report_overruled_epochs(args: Args, default: Args) -> None:
    """A number of updates overrules one of epochs, also if it is only the default."""
    for stage in ("lam", "policy"):
        updates = getattr(args, f"{stage}_updates")
        if updates and getattr(args, f"{stage}_epochs") != getattr(default, f"{stage}_epochs"):
            print(f"Warning: --{stage}-epochs counts only with --{stage}-updates None; training {updates:,} updates")


def main(args: Args) -> None:
    validate_args(args)
    device = get_device(args.device)
    train_set, test_set = open_split(args, "train", FIELDS), open_split(args, "test", FIELDS)
    default = defaults(args.env, args.quick)
    run = Run(args, default, __file__, train_set)
    if run.is_finished(args):
        return
    report_overruled_epochs(args, default)
    evaluation.check(train_set, test_set, args)
    size, action_dim = train_set.image_size, train_set.meta["action_dim"]
    batches = partial(shuffled, train_set, batch_size=args.batch_size, seed=args.seed, device=device)

    # All networks begin here: later, their random numbers would depend on what a resumed run has left to do.
    torch.manual_seed(args.seed)
    policy, decoder = policy_and_decoder(args, size, action_dim or 1)  # without actions the decoder is never trained
    model = LatentActionModel(args, size, action_dim)
    train_set.offset = test_set.offset = args.offset

    # Scale z to a root mean square of about 1, however large and fast the agent is.
    changes = model.change(model_inputs(train_set.batch(train_set.some(500), None, FIELDS), args))
    model.scale.copy_((changes.square().sum(1).mean() / args.latent_dim).sqrt())
    if not model.scale:
        raise UserError(f"{train_set.folder}: nothing moves inside the {args.mask_source} masks; are they empty?")
    for network in (policy, decoder, model):
        nn.utils.convert_conv2d_weight_memory_format(network.apply(orthogonal_init).to(device), torch.channels_last)

    # Stage 1. A linear probe measures how well z holds the true actions, before, during and after it.
    infer, rows = partial(encode, model, args=args), partial(world_model, model, args=args)
    with Probes(run, model, infer, partial(model_inputs, args=args), rows, FIELDS, train_set, test_set) as probes:
        train(run, args, "lam", model, partial(lam_loss, model, args=args), partial(batches, FIELDS), probes.interim)

    if args.stages == "all":
        train(run, args, "policy", policy, partial(policy_loss, policy, model, args=args), partial(batches, FIELDS))
        for count in run.budgets_left(args):
            decode_policy(run, args, count, policy, copy.deepcopy(decoder), train_set, test_set)
    run.close()


if __name__ == "__main__":
    main(parse_command(defaults, sys.argv[1:], __doc__)[0])
