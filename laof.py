# --- method: about ---
"""LAOF: latent actions that must also explain the agent's optical flow (Bu et al., arXiv 2511.16407).

    python laof.py --env cheetah-run --laptop
    python laof.py --env push --quick
    python laof.py --env cheetah-run

Presets: --laptop is our recipe for two cores, and --quick tries the paper's code path in minutes. Both make a task's
missing data. Without one, the sizes are the paper's, for a GPU.

LAPO with a U-Net as world model, and a second U-Net that gets z alone and predicts the flow from o_t to o_{t+1} inside
the agent's mask M_{t+1}. A frozen RAFT computes that flow in every update, unless it is cached.

The paper's NMSE on cheetah-run: 0.55 clean, 0.32 under distractors; 11.2 hours for all stages on an A100.
Under distractors the flow next to the agent bleeds into its mask, so z is asked for what the background does.
"""
# --- end method ---

from __future__ import annotations

import copy
import math
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal

import numpy as np
import torch
import torch.nn.functional as F
import tyro
from torch import Tensor, nn
from tqdm import tqdm

from common import cloning, evaluation, pictures
from common.cli import env_and_presets
from common.data import Batch, Batches, Dataset, normalise, open_split, random_rows, shuffled
from common.device import autocast, get_device
from common.missing_data import make_missing_data
from common.run import Run, read_metrics, seed_update
from common.tasks import TASKS, is_meta_world
from segmentation.foreground import Foreground

# isort: split
# --- method: imports ---
from collections.abc import Iterator
from dataclasses import field

from torchvision.models import optical_flow

from common.cli import UserError
from common.frame_cache import share_frames
from common.masks import resize, unpack_masks

# --- end method ---


@dataclass
class Args:
    env: str = "cheetah-run"
    """task to train on, see common/tasks.py; or the name of a data set that import_data.py made"""
    seed: int = 1
    """seed of the initial weights, the order of the data and the choice of labels"""
    quick: bool = False
    """small networks and a short schedule for a CPU with two cores; the code path stays the same"""
    distractors: bool = True
    """train and evaluate on the distractor render; --no-distractors takes the clean one"""
    mask_source: str = "gt"
    """gt: the simulator's masks; gt+object: and of what can be moved (Meta-World); sam or others: of make_masks.py"""
    stages: Literal["lam", "all"] = "all"
    """lam: end after the latent action model and its NMSE; the same command with all goes on from there"""
    num_labels: tuple[int, ...] = (128_000,)
    """labelled transitions, drawn by whole episodes; several budgets train and evaluate a decoder each"""
    latent_dim: int = 128
    """dimension d_z of the latent action"""
    policy_scale: int = 4
    """channel multiplier of the latent policy's encoder"""
    batch_size: int = 512
    """transitions in one update, all stages"""
    lam_epochs: float = 2
    """latent action model: passes over the train split"""
    lam_updates: int | None = None
    """latent action model: updates, whatever --lam-epochs says; None: from that"""
    lam_lr: float = 6e-4
    """latent action model: peak learning rate"""
    lam_clip: float = math.inf
    """latent action model: largest norm of the gradient"""
    policy_epochs: float = 2
    """latent policy: passes over the train split"""
    policy_updates: int | None = None
    """latent policy: updates; None: from --policy-epochs"""
    policy_lr: float = 4e-4
    """latent policy: peak learning rate"""
    policy_clip: float = math.inf
    """latent policy: largest norm of the gradient"""
    decoder_updates: int = 25_000
    """action decoder: updates"""
    decoder_lr: float = 1e-3
    """action decoder: peak learning rate"""
    decoder_clip: float = 1.0
    """action decoder: largest norm of the gradient"""
    weight_decay: float = 0.01
    """decoupled weight decay of AdamW"""
    # --- method: hyperparameters ---
    idm_scale: int = 4
    """channel multiplier of the IDM's encoder"""
    world_model_width: int = 24
    """base width of the world model and of the flow decoder"""
    raft: Literal["large", "small"] = "large"
    """which RAFT computes the flow"""
    raft_checkpoint: Path | None = None
    """file of its weights, as torchvision has them; None: torchvision downloads it"""
    raft_iterations: int = 12
    """updates of the flow in RAFT"""
    flow_scale: float = 0.01
    """speed in full colour, as a share of the picture's diagonal per step (0.9 pixels at 64 x 64)"""
    lam_warmup: int = 50
    """latent action model: updates in which the learning rate rises"""
    policy_warmup: int = 1000
    """latent policy and action decoder: updates in which the learning rate rises"""
    shared_cache_dir: Path | None = field(default=None, kw_only=True)
    """compute the flow of all train frames once and store it in this folder, for all runs on the same frames"""
    flow_transitions: int | None = field(default=None, kw_only=True)
    """instead, train stage 1 on so many evenly spaced transitions, and keep them in memory with their flow"""
    flow_weight: float = field(default=1.0, kw_only=True)
    """weight of the flow's error"""
    warp: bool = field(default=False, kw_only=True)
    """no U-Nets: the world model warps the current frame, and the flow decoder is an MLP at half the resolution"""
    frame_codes: bool = field(default=False, kw_only=True)
    """the IDM encodes the frames t-2 to t+1, each on its own, and an MLP reads the codes and their differences"""
    lam_size: int | None = field(default=None, kw_only=True)
    """the latent action model sees larger frames averaged down to so many pixels, a multiple of 8"""
    lam_weight_decay: float | None = field(default=None, kw_only=True)
    """latent action model: weight decay; None: --weight-decay"""

    def __post_init__(self) -> None:
        if self.lam_size is not None and (self.lam_size < 8 or self.lam_size % 8):
            raise UserError(f"--lam-size {self.lam_size}: must be a positive multiple of 8")
        if self.frame_codes and self.batch_size < 2:
            raise UserError(f"--batch-size {self.batch_size}: the batch norm of --frame-codes needs at least 2")
        if self.flow_transitions is not None and self.flow_transitions < 1:
            raise UserError(f"--flow-transitions {self.flow_transitions}: must be at least 1, or None for all")

    # --- end method ---
    probe_size: int = 10_000
    """transitions of each split for the NMSE during stage 1; before and after ten times as many, which lowers it"""
    eval_episodes: int = 100
    """episodes of the decoded policy on held-out backgrounds"""
    eval_steps: int | None = None
    """steps per episode; None: the task's"""
    eval_envs: int = 20
    """environments that run side by side, a process each"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    runs_dir: Path = Path("runs")
    """folder of the runs"""
    clips_dir: Path | None = None
    """folder of the clips that made the data set, if they are elsewhere now"""
    variant: str = ""
    """name of the run's folder; empty: made from the arguments that differ from the defaults"""
    device: str = "auto"
    """cuda, cuda:N or cpu; auto takes the GPU if there is one"""
    compile: bool = torch.cuda.is_available()
    """torch.compile the loss"""
    log_every: int = 100
    """updates between two lines of metrics"""
    checkpoint_minutes: float = 5
    """time between two checkpoints; a rerun goes on from the last one"""
    track: bool = False
    """send metrics, results and figures to Weights & Biases too"""
    wandb_project_name: Annotated[str | None, tyro.conf.arg(aliases=["--wandb-project"])] = None
    """W&B project; None: WANDB_PROJECT, or latent-actions"""
    wandb_entity: str | None = None
    """W&B team or user; None: WANDB_ENTITY, or your default"""
    capture_video: bool = False
    """save the first evaluation episodes as policy-<labels>.mp4, also of a finished run"""
    laptop: bool = False
    """not the paper's setup: the flags below and a schedule that give a working policy on two cores"""
    encoder: Literal["impala", "patch"] = "impala"
    """convolutions of the encoders and the FDM. impala: the paper's; patch: two strided layers, far cheaper"""
    decode_first: bool = False
    """decode the latent actions of all videos from the labels, and then clone these actions"""
    history: int = 3
    """with --decode-first: frames that the policy sees"""
    crop: bool = False
    """with --decode-first: the policy sees only the part of the frame in which the agent's masks lie"""
    policy_batch_size: int | None = None
    """with --decode-first: transitions in one update of the policy; None: --batch-size"""
    cpu_bfloat16: bool = False
    """train in bfloat16 on a processor that has it natively (AVX-512 BF16)"""
    clip_steps: int = 16
    """with --decode-first: consecutive transitions that the policy trains on together, sharing their frames' codes"""
    policy_shift: int = 0
    """with --decode-first: largest random shift of the policy's frames in training, in pixels"""
    policy_mask: bool = False
    """with --decode-first: the policy holds a segmenter, and sees only the agent and the scenery of all episodes"""
    pretrain_encoder: bool = False
    """with --decode-first: first train the policy's encoder on single frames, then its MLP on the frozen codes"""
    censored_loss: bool = False
    """the action decoder, and the policy of --decode-first, have a squared error that ignores overshooting -1 and 1"""


# --- method: defaults ---
# What differs from the defaults above on each suite, with --quick, with --quick on Distracting Meta-World, and in
# stage 1 with --laptop.
DCS: dict[str, Any] = {"lam_lr": 3e-4, "lam_clip": 2.0, "policy_lr": 2e-4, "decoder_clip": 2.0}
DMW = DCS | {"batch_size": 128, "lam_epochs": 4, "lam_lr": 1.5e-4, "policy_epochs": 4, "policy_lr": 1e-4}
QUICK = {"idm_scale": 1, "world_model_width": 8, "policy_scale": 1, "batch_size": 32, "lam_updates": 640}
QUICK |= {"policy_updates": 300, "policy_lr": 1e-3, "decoder_updates": 2000, "num_labels": (5000,), "probe_size": 1000}
QUICK |= {"eval_episodes": 4, "eval_envs": 2, "log_every": 20, "checkpoint_minutes": 1}
QUICK |= {"lam_lr": 1e-3, "raft": "small", "raft_iterations": 2, "policy_warmup": 20}
QUICK_DMW = {"lam_updates": 240, "policy_updates": 200, "eval_steps": 250}
LAPTOP_LAM = {"warp": True, "frame_codes": True, "lam_size": 64, "idm_scale": 1, "world_model_width": 8}
LAPTOP_LAM |= {"raft": "small", "raft_iterations": 2, "flow_transitions": 4000, "flow_scale": 0.001}
LAPTOP_LAM |= {"flow_weight": 100.0, "batch_size": 48, "lam_updates": 1300, "lam_lr": 6e-3, "lam_weight_decay": 0.5}
LAPTOP_SUITES = {"dcs": {"latent_dim": 1024, "probe_size": 2400}, "dmw": {"latent_dim": 512, "probe_size": 1000}}


def schedule(args: Args, stage: str, step: int, updates: int) -> float:
    """Learning rate of update `step` (from 0) of a stage, relative to its peak: a linear rise and fall, as LAPO's."""
    warmup, start, end = (args.lam_warmup, 0.1, 0.01) if stage == "lam" else (args.policy_warmup, 0.01, 0.0)
    if step < warmup:
        return start + (1 - start) * step / warmup
    return 1 - (1 - end) * (step - warmup) / (updates - warmup)


# --- end method ---


LAPTOP = {"encoder": "patch", "decode_first": True, "history": 8, "crop": True, "cpu_bfloat16": True}
LAPTOP |= {"batch_size": 64, "lam_updates": 3000, "lam_lr": 2e-3, "decoder_updates": 8000, "num_labels": (20_000,)}
LAPTOP |= {"policy_scale": 2, "policy_batch_size": 128, "policy_updates": 48_000, "policy_lr": 3e-3}
LAPTOP |= {"weight_decay": 0.05, "log_every": 500, "checkpoint_minutes": 1}
LAPTOP |= {"probe_size": 640, "eval_episodes": 20, "eval_envs": 10}
# Under distractors a policy memorizes the backgrounds, unless it sees only the agent and the floor.
LAPTOP_DCS: dict[str, Any] = {"crop": True, "policy_mask": True, "pretrain_encoder": True, "censored_loss": True}
LAPTOP_DCS |= {"clip_steps": 1, "policy_shift": 1, "policy_batch_size": 96, "policy_updates": 9000}
# Meta-World's actions are velocities, so one frame suffices, and a batch can hold as many episodes as frames.
LAPTOP_DMW: dict[str, Any] = {"history": 1, "clip_steps": 1, "policy_shift": 3, "policy_batch_size": 32}
LAPTOP_DMW |= {"policy_scale": 1, "policy_updates": 6000, "num_labels": (2000,)}
LAPTOP_DMW |= {"eval_episodes": 50, "eval_steps": 200, "eval_envs": 2}


def defaults(env: str, quick: bool, laptop: bool = False) -> Args:
    """The defaults for a task and a preset; the other arguments on the command line override them."""
    dmw = is_meta_world(env)
    changes = (DMW if dmw else DCS) | (QUICK if quick else {}) | (QUICK_DMW if dmw and quick else {})
    if laptop:
        changes |= LAPTOP | LAPTOP_LAM | {"crop": False}  # outside the Control Suite it would cut off objects
    if laptop and env in TASKS:
        changes |= (LAPTOP_DMW if dmw else LAPTOP_DCS) | LAPTOP_SUITES.get(TASKS[env].suite, {})
    return replace(Args(), env=env, quick=quick, laptop=laptop, **changes)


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


def orthogonal_init(module: nn.Module) -> None:
    """Orthogonal weights and zero biases; for `nn.Module.apply`."""
    if isinstance(module, (nn.Linear, nn.Conv2d, nn.ConvTranspose2d)):
        nn.init.orthogonal_(module.weight)
        if module.bias is not None:
            nn.init.zeros_(module.bias)


# A window of frames is t-2, t-1, t, then t+1; and where k > 1 is trained, t+k-2, t+k-1, t+k. Without these LATER is
# t-1, t, t+1.
CURRENT, NEXT, LATER = slice(0, 3), 3, slice(-3, None)


# --- method: networks ---
class ResidualLayer(nn.Sequential):
    """ReLU, 3x3 convolution to half the channels, ReLU, 3x3 convolution back, plus the input."""

    def __init__(self, channels: int) -> None:
        narrow = nn.Conv2d(channels, channels // 2, 3, padding=1)
        wide = nn.Conv2d(channels // 2, channels, 3, padding=1)
        super().__init__(nn.ReLU(), narrow, nn.ReLU(), wide)

    def forward(self, x: Tensor) -> Tensor:
        return x + super().forward(x)


def convolve_tiled(conv: nn.Conv2d, size: int, z: Tensor, *image: Tensor) -> Tensor:
    """A padded 3x3 convolution of the image, if there is one, concatenated with z (B, d_z, 1, 1) at every pixel.

    z adds the same to all inner pixels, so its part is computed on 3 x 3 pixels, whose middle is then stretched.
    """
    x = F.conv2d(z.expand(-1, -1, 3, 3), conv.weight[:, -z.shape[1] :], conv.bias, padding=1)
    for dim in (2, 3):
        first, inner, last = x.split(1, dim)
        x = torch.cat([first, inner.repeat_interleave(size - 2, dim), last], dim)
    x = x.contiguous(memory_format=torch.channels_last)
    return x + F.conv2d(torch.cat(image, dim=1), conv.weight[:, : -z.shape[1]], padding=1) if image else x


class UNet(nn.Module):
    """LAPO's U-Net: an image (B, channels, size, size), if there is one, and z (B, d_z) to (B, 3, size, size).

    z is tiled over the input, and comes in again at the bottleneck, which is 1 x 1. From level to level the channels
    double, up to 16 times `width`. The output lies in [-1/2, 1/2].
    """

    def __init__(self, channels: int, width: int, size: int, latent_dim: int) -> None:
        super().__init__()

        def level(convolution: nn.Module, channels: int, *pool: nn.Module) -> nn.Module:
            return nn.Sequential(convolution, nn.BatchNorm2d(channels), ResidualLayer(channels), *pool, nn.ReLU())

        widths = [width * min(2**depth, 16) for depth in range(size.bit_length() - 2)]  # the last level is 2 x 2
        self.down, before = nn.ModuleList(), channels + latent_dim
        for after in widths:
            self.down.append(level(nn.Conv2d(before, after, 3, padding=1), after, nn.MaxPool2d(2)))
            before = after
        self.bottleneck = nn.Conv2d(before, 2 * before, 2)
        self.up, before = nn.ModuleList(), 2 * before + latent_dim
        for after in [*reversed(widths), width]:
            self.up.append(level(nn.ConvTranspose2d(before, after, 2, stride=2), after))
            before = 2 * after  # beside it comes the level of the same size on the way down
        first, last = nn.Conv2d(width + channels, width, 3, padding=1), nn.Conv2d(width, 3, 1)
        self.head = nn.Sequential(first, ResidualLayer(width), nn.ReLU(), last)
        self.size = size

    def forward(self, z: Tensor, *image: Tensor) -> Tensor:
        z = z[:, :, None, None]
        (conv, *layers), *levels = self.down
        x = convolve_tiled(conv, self.size, z, *image)
        for layer in layers:
            x = layer(x)
        beside = [z, x]
        for level in levels:
            x = level(x)
            beside.insert(1, x)
        x = self.bottleneck(x)
        for level, other in zip(self.up, beside):
            x = level(torch.cat([x, other], dim=1))
        return torch.tanh(self.head(torch.cat([x, *image], dim=1)).float()) / 2  # in bfloat16 it would be 1 too soon


class WarpModel(nn.Sequential):
    """The world model of --warp, as MaskLAM's: z (B, d_z) and a frame (B, 3, H, W) to the next one."""

    def __init__(self, width: int, size: int, latent_dim: int) -> None:
        shape = (2, size // 4, size // 4)
        hidden, output = nn.Linear(latent_dim, 8 * width), nn.Linear(8 * width, math.prod(shape))
        super().__init__(hidden, nn.GELU(), output, nn.Unflatten(1, shape))

    def forward(self, z: Tensor, frame: Tensor) -> Tensor:
        size = frame.shape[-1]
        coarse = 0.015 * super().forward(z).float()  # a warp learns only from near the identity
        centers = (2 * torch.arange(size, device=z.device) + 1) / size - 1
        grid = torch.stack(torch.meshgrid(centers, centers, indexing="xy"))
        sources = grid - F.interpolate(coarse, size, mode="bilinear")
        return F.grid_sample(frame, sources.movedim(1, -1), padding_mode="border", align_corners=False)


class FlowMLP(nn.Sequential):
    """The flow decoder of --warp: z (B, d_z) to (B, 3, size / 2, size / 2). It starts near black, like its target."""

    def __init__(self, width: int, size: int, latent_dim: int) -> None:
        shape = (3, size // 2, size // 2)
        hidden, output = nn.Linear(latent_dim, 8 * width), nn.Linear(8 * width, math.prod(shape))
        super().__init__(hidden, nn.GELU(), output, nn.Unflatten(1, shape))

    def forward(self, z: Tensor) -> Tensor:
        return 0.1 * super().forward(z).float() - 0.5


class FrameCodes(nn.Sequential):
    """The IDM of --frame-codes, as MaskLAM's: the frames t-2 to t+1 (B, 4, 3, H, W) to z (B, d_z)."""

    def __init__(self, args: Args, size: int, code_dim: int = 32, hidden_dim: int = 256) -> None:
        encoder = [*Encoder(3, args.idm_scale, size, 128, args.encoder), nn.BatchNorm1d(128), nn.GELU()]
        encoder += [nn.Linear(128, code_dim), nn.BatchNorm1d(code_dim, affine=False)]
        mlp = [nn.Linear(4 * code_dim, hidden_dim), nn.BatchNorm1d(hidden_dim), nn.GELU()]
        mlp += [nn.Linear(hidden_dim, args.latent_dim), nn.LayerNorm(args.latent_dim, elementwise_affine=False)]
        super().__init__(nn.Sequential(*encoder), nn.Sequential(*mlp, nn.GELU()))

    def forward(self, frames: Tensor) -> Tensor:
        encoder, mlp = self
        codes = encoder(frames.flatten(0, 1)).unflatten(0, frames.shape[:2])
        return mlp(torch.cat([codes[:, 2], codes.diff(dim=1).flatten(1)], dim=1))


class LatentActionModel(nn.Module):
    """IDM, world model and flow decoder on windows of frames (B, F, 3, H, W)."""

    raft: tuple[nn.Module]  # in a tuple: a submodule would be initialised, trained and saved

    def __init__(self, args: Args, size: int, action_dim: int) -> None:
        super().__init__()
        size = min(size, args.lam_size or size)
        if args.frame_codes:
            self.idm = FrameCodes(args, size)
        else:
            self.idm = Encoder(2 * 3, args.idm_scale, size, args.latent_dim, args.encoder)
        shape = args.world_model_width, size, args.latent_dim
        self.world_model = WarpModel(*shape) if args.warp else UNet(3, *shape)
        self.flow_decoder = FlowMLP(*shape) if args.warp else UNet(0, *shape)

    def infer(self, window: Tensor) -> Tensor:
        """The latent action (B, d_z) between the frames o_t and o_{t+1}."""
        return self.idm(window[:, :4] if isinstance(self.idm, FrameCodes) else window[:, 2:4].flatten(1, 2))


def load_raft(args: Args) -> nn.Module:
    """RAFT with its weights, frozen."""
    weights = getattr(optical_flow, f"Raft_{args.raft.title()}_Weights").DEFAULT
    raft = getattr(optical_flow, f"raft_{args.raft}")()
    try:
        if args.raft_checkpoint:
            raft.load_state_dict(torch.load(args.raft_checkpoint, map_location="cpu", weights_only=True))
        else:
            raft.load_state_dict(weights.get_state_dict(progress=True))
    except Exception as error:  # no network, no such file, a damaged one, or the other RAFT
        raise UserError(
            f"the weights of RAFT {args.raft} do not load ({type(error).__name__}); get {weights.url} and add "
            f"--raft-checkpoint FILE"
        ) from error
    return raft.eval().requires_grad_(False)


# --- end method ---


# --- method: loss ---
FIELDS = ["frames", "masks"]  # what of a batch `lam_loss` looks at; `model_inputs` needs no masks


def model_inputs(batch: Batch, args: Args) -> Tensor:
    """What the networks see of a batch: windows (B, F, 3, H, W)."""
    return normalise(batch["frames"], args.lam_size)


@torch.no_grad()
def flow_picture(raft: nn.Module, window: Tensor, args: Args) -> Tensor:
    """RAFT's flow from o_t to o_{t+1} as a picture (B, 3, H, W) in [0, 1]: colour is direction, brightness speed.

    Right is red, down yellow-green, left cyan, up violet; what rests is black.
    """
    size = window.shape[-1]
    large = max(size, 128)  # RAFT's least
    pair = (F.interpolate(2 * window[:, frame], size=(large, large), mode="bilinear") for frame in (2, NEXT))
    # RAFT gives grid_sample a batch with a row for every 8 x 8 pixels, and cuDNN refuses 65,536 rows.
    chunk_size = max(1, 65_535 // (large // 8) ** 2)
    chunks = zip(*(frames.chunk(math.ceil(len(frames) / chunk_size)) for frames in pair))
    flow = torch.cat([raft(*chunk, num_flow_updates=args.raft_iterations)[-1] for chunk in chunks]).float()
    x, y = (F.adaptive_avg_pool2d(flow, size) * (size / large)).unbind(1)
    speed = (torch.hypot(x, y) / (args.flow_scale * math.sqrt(2) * size)).clamp(max=1)[:, None]
    hue = torch.atan2(y, x) * (3 / math.pi)  # in sixths of a turn
    shade = torch.stack([(hue + offset) % 6 for offset in (5, 3, 1)], dim=1)
    return speed * (1 - speed * torch.minimum(shade, 4 - shade).clamp(0, 1))  # HSV, with the speed as S and V


def flow_to_cache(model: LatentActionModel, batch: Batch, args: Args) -> Tensor:
    """`flow_picture` (B, 1, 3, H, W) of windows that hold only o_t and o_{t+1}."""
    return flow_picture(model.raft[0], model_inputs(batch, args)[:, [0, 0, 0, 1]], args)[:, None]


def flow_batches(
    model: LatentActionModel, train_set: Dataset, args: Args, device: torch.device, start: int
) -> Iterator[Batch]:
    """Batches from --flow-transitions transitions, whose flow is computed before the first one."""

    def flow(batch: Batch) -> Tensor:
        parts = model_inputs(batch, args).split(16)  # with more, a CPU faults RAFT's activations in again each time
        return torch.cat([flow_picture(model.raft[0], part, args) for part in parts])

    t = train_set.some(args.flow_transitions)
    rows = train_set.batch(t, None, FIELDS)
    rows["flow"] = evaluation.outputs(flow, train_set, ["frames"], t, device, "flow")
    yield from random_rows(rows, batch_size=args.batch_size, seed=args.seed, device=device, start=start)


def next_mask(batch: Batch, size: int) -> Tensor:
    """M_{t+1}, (B, 1, size, size)."""
    return resize(unpack_masks(batch["masks"][:, NEXT], batch["frames"].shape[2]), size)


def lam_loss(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Mean squared errors of the predicted next frame, and of the decoded flow against the one inside M_{t+1}."""
    window = model_inputs(batch, args)
    z = model.infer(window)
    frame_loss = F.mse_loss(model.world_model(z, window[:, 2]).float(), window[:, NEXT])
    flow = batch["cached"][:, 2].float() if "cached" in batch else batch.get("flow")
    if flow is None:
        flow = flow_picture(model.raft[0], window, args)
    decoded = model.flow_decoder(z).float()
    flow_loss = F.mse_loss(decoded, resize(flow * next_mask(batch, flow.shape[-1]), decoded.shape[-1]) - 0.5)
    return {"loss": frame_loss + args.flow_weight * flow_loss, "frame_loss": frame_loss, "flow_loss": flow_loss}


def world_model(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Rows of pictures (B, 3, H, W): predictions beside the true frames, and the decoded flow beside its target."""
    window = model_inputs(batch, args)
    mask = next_mask(batch, window.shape[-1])
    z, flow = model.infer(window), flow_picture(model.raft[0], window, args)
    frames = {"o(t)": window[:, 2], "o(t+1)": window[:, NEXT], "predicted": model.world_model(z, window[:, 2])}
    decoded = F.interpolate(model.flow_decoder(z), window.shape[-1])
    return frames | {"flow": flow - 0.5, "masked flow": flow * mask - 0.5, "decoded flow": decoded}


# --- end method ---


def encode(model: nn.Module, batch: Batch, args: Args) -> Tensor:
    """The latent action (B, d_z) of each transition in a batch."""
    return model.infer(model_inputs(batch, args))


def predict_latents(policy: nn.Module, frames: Tensor) -> Tensor:
    """The policy's latent actions (B, d_z) from windows, uint8 (B, F, H, W, 3), of which it sees the current stack."""
    return policy(normalise(frames[:, CURRENT]).flatten(1, 2))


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


def train_lam(run: Run, args: Args, model: nn.Module, batches: Batches, train_set: Dataset, test_set: Dataset) -> None:
    """Stage 1: a latent action model, from video alone; and how well a linear probe reads the true actions from it."""
    device = next(model.parameters()).device
    latents = partial(encode, model, args=args)

    def draw() -> None:
        pictures.held_out(run.dir / "world_model.png", partial(world_model, model, args=args), test_set, FIELDS, device)

    def probe() -> dict[str, Any]:
        return evaluation.probe(latents, train_set, test_set, FIELDS, device, most=10 * args.probe_size)

    def interim_probe() -> dict[str, Any]:
        model.eval()  # else batch norm would learn from held-out frames
        metrics = evaluation.interim_probe(latents, train_set, test_set, FIELDS, device, args.probe_size)
        model.train()
        return metrics

    model.eval()
    draw()  # of an untrained model: so that an error in it shows now, not after training
    with evaluation.calibrated(model, latents, train_set, FIELDS):
        run.once("untrained", probe)
    train(run, args, "lam", model, partial(lam_loss, model, args=args), batches, interim_probe)
    run.once("trained", probe)
    draw()


def clone_latents(run: Run, args: Args, model: nn.Module, policy: nn.Module, batches: Batches) -> None:
    """Stage 2: a policy that predicts the latent actions from the current frames alone."""

    def loss(batch: Batch) -> dict[str, Tensor]:
        with torch.no_grad():
            z = encode(model, batch, args)
        return {"loss": F.mse_loss(predict_latents(policy, batch["frames"]).float(), z.float())}

    train(run, args, "policy", policy, loss, partial(batches, {"frames", *FIELDS}))


def train_decoder(run: Run, args: Args, decoder: nn.Module, z: Tensor, actions: Tensor) -> None:
    """Regression from latent actions (N, ...) to the true actions (N, A) of a label budget."""
    device = next(decoder.parameters()).device

    def loss(rows: Batch) -> dict[str, Tensor]:
        predicted, action = decoder(rows["z"]).float(), rows["action"]
        return {"loss": F.mse_loss(cloning.censor(predicted, action) if args.censored_loss else predicted, action)}

    rows = {"z": z, "action": actions}
    batches = partial(random_rows, rows, batch_size=args.batch_size, seed=args.seed, device=device)
    train(run, args, f"decoder-{len(z)}", decoder, loss, batches)


def decode_policy(
    run: Run, args: Args, count: int, policy: nn.Module, decoder: nn.Module, train_set: Dataset, test_set: Dataset
) -> None:
    """Stage 3: a decoder from the policy's latent actions to true ones, from `count` labels; then rollouts."""
    device, t = next(policy.parameters()).device, train_set.labelled(count, args.seed)
    z = evaluation.outputs(lambda batch: predict_latents(policy, batch["frames"]), train_set, ["frames"], t, device)
    train_decoder(run, args, decoder, z, torch.from_numpy(train_set.rows["action"][t]))

    def act(frames: Tensor) -> Tensor:
        return decoder(predict_latents(policy, frames))

    run.evaluate(count, partial(evaluation.rollout, act, test_set, args, device))


def decode_videos(run: Run, args: Args, count: int, latents: cloning.Latents, held_out: cloning.Latents) -> np.ndarray:
    """Stage 2 of --decode-first: actions for all train frames, by a decoder that learns from `count` labels."""
    train_set = latents.dataset
    t = train_set.labelled(count, args.seed)
    z, actions = latents.around(t), torch.from_numpy(train_set.rows["action"][t])
    torch.manual_seed(args.seed)
    decoder = nn.Sequential(nn.BatchNorm1d(z.shape[1]), ActionDecoder(z.shape[1], actions.shape[1]))
    train_decoder(run, args, decoder.apply(orthogonal_init).to(latents.device), z, actions)
    run.once(f"decoder-{count}", lambda: held_out.error(decoder, train_set))
    return cloning.targets(train_set, t, latents.decode(decoder, train_set.transitions))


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


def main(args: Args) -> None:
    device = get_device(args.device)
    cloning.check(args, args.decode_first, "--decode-first")
    make_missing_data(args, __file__)
    train_set = cloning.open_train_split(args, FIELDS)
    test_set = open_split(args, "test", FIELDS)
    run = Run(args, defaults(args.env, args.quick, args.laptop), __file__, train_set)
    if run.is_finished(args):
        return
    evaluation.check(train_set, test_set, args)
    size, action_dim = train_set.image_size, train_set.meta["action_dim"]
    batches = partial(shuffled, train_set, batch_size=args.batch_size, seed=args.seed, device=device)

    # All networks begin here: later, their random numbers would depend on what a resumed run has left to do.
    torch.manual_seed(args.seed)
    policy = Encoder(3 * 3, args.policy_scale, size, args.latent_dim, args.encoder)
    decoder = ActionDecoder(args.latent_dim, action_dim or 1)  # without actions it is never trained
    # --- method: stages ---
    seen = min(size, args.lam_size or size)
    if seen & (seen - 1) and not args.warp:
        raise UserError(f"{train_set.folder}: frames of {seen} pixels; LAOF's U-Nets need a power of two")
    model = LatentActionModel(args, size, action_dim)
    model.raft = (load_raft(args).to(device),)
    with_flow = copy.copy(train_set)  # only stage 1 reads the cache
    if args.shared_cache_dir and not args.flow_transitions and "trained" not in run.result:
        settings = (args.raft, args.raft_checkpoint, args.raft_iterations, args.flow_scale)
        settings += (seen,) if seen < size else ()
        flow = partial(flow_to_cache, model, args=args)
        share_frames(with_flow, flow, args.shared_cache_dir, settings, device, window=2)
    lam_batches = partial(shuffled, with_flow, FIELDS, **batches.keywords)
    if args.flow_transitions:
        lam_batches = partial(flow_batches, model, train_set, args, device)
    # --- end method ---
    for network in (policy, decoder, model):
        network.apply(orthogonal_init).to(device, memory_format=torch.channels_last)

    train_lam(run, args, model, lam_batches, train_set, test_set)
    pictures.curves(run.dir / "curves.png", read_metrics(run.dir))
    budgets = run.budgets_left(args) if action_dim else []
    if args.decode_first and budgets:
        infer, k = partial(encode, model, args=args), getattr(model, "decoder_offset", 1)
        latents, held_out = (cloning.Latents(infer, split, FIELDS, device, k) for split in (train_set, test_set))
        for count in budgets:
            actions = decode_videos(run, args, count, latents, held_out)
            clone_actions(run, args, count, actions, train_set, test_set)
    elif not args.decode_first and args.stages == "all":
        clone_latents(run, args, model, policy, batches)
        for count in budgets:
            decode_policy(run, args, count, policy, copy.deepcopy(decoder), train_set, test_set)
    pictures.curves(run.dir / "curves.png", read_metrics(run.dir))
    run.close()


if __name__ == "__main__":
    main(tyro.cli(Args, default=defaults(*env_and_presets(sys.argv[1:], Args.env)), description=__doc__))
