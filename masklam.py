# --- method: about ---
"""MaskLAM: a latent action model that reconstructs only the agent's pixels.

    python masklam.py --env cheetah-run --mask-source sam --laptop
    python masklam.py --env push --mask-source sam --quick
    python masklam.py --env cheetah-run --mask-source sam

Presets: --laptop is our recipe for two cores, and --quick tries the paper's code path in minutes. Both make a task's
missing data. Without one, the sizes are the paper's, for a GPU.

LAPO with the squared error summed inside the agent's mask, the mask as a fourth channel of every frame, and an IDM that
sees o_t and o_{t+k}, k uniform in {1..10} (k = 1 after training). What moves outside the mask leaves no gradient on z.

The paper's NMSE on cheetah-run: 0.09 clean, 0.12 under distractors; 11.1 hours for all stages on an A100.
--no-loss-mask --no-mask-channel --max-offset 1 is LAPO; --input-mask masks frames and targets instead of the loss.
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
from dataclasses import field

from common.cli import UserError
from common.masks import dilate, occlusion, resize, unpack_masks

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
    fdm_scale: int = 6
    """channel multiplier of the FDM's encoder and decoder"""
    warp: bool = field(default=False, kw_only=True)
    """the FDM predicts a flow from z and warps the current frame, instead of painting the next one"""
    frame_codes: bool = field(default=False, kw_only=True)
    """the IDM encodes each frame on its own, and an MLP reads the codes and their differences"""
    predict_later: bool = field(default=False, kw_only=True)
    """the FDM predicts o_{t+k}, which the IDM saw, instead of o_{t+1}; action decoders read z at k = --max-offset"""
    lam_size: int | None = field(default=None, kw_only=True)
    """the IDM and FDM see larger frames averaged down to so many pixels, a multiple of 8"""
    loss_mask: bool = True
    """count only the agent's pixels of the next frame; --no-loss-mask counts all of them"""
    mask_channel: bool = True
    """give IDM and FDM the mask as a fourth channel of every frame"""
    idm_mask: bool = field(default=False, kw_only=True)
    """with --mask-channel, multiply the IDM's input by it: a shallow encoder is slow to learn that product"""
    input_mask: bool = False
    """gray out all but the agent in inputs and target; implies --no-loss-mask --no-mask-channel"""
    max_offset: int = 10
    """largest k of the frame o_{t+k} that the IDM sees during training"""
    mask_norm: Literal["sample", "batch"] = "sample"
    """divide the masked error by the mask's pixels of each sample (the paper's equation 3), or of the whole batch"""
    predict_mask: float = 0.0
    """weight of predicting the next mask too: the masked error teaches the agent's colours, but hardly its shape"""
    fdm_reduction: int = 1
    """the FDM sees and predicts frames reduced by this factor; 2 halves the time, and wants sizes like 64, 128"""
    latent_tanh: bool = False
    """normalise z and take its tanh: a linear map reads more from it"""
    mask_dilation: int = 0
    """grow (above 0) or shrink (below 0) the masks by that many pixels, with a square element"""
    occlusion: float = 0.0
    """area of a gray rectangle over the agent, as a share of its bounding box (0 to 0.75), one per window"""

    def __post_init__(self) -> None:
        if self.lam_size is not None and (self.lam_size < 8 or self.lam_size % 8):
            raise UserError(f"--lam-size {self.lam_size}: must be a positive multiple of 8")
        if self.frame_codes and self.batch_size < 2:
            raise UserError(f"--batch-size {self.batch_size}: the batch norm of --frame-codes needs at least 2")
        if self.input_mask:  # the mask is in the frames already
            self.loss_mask = self.mask_channel = False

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
DCS: dict[str, Any] = {}
DMW = {"batch_size": 128, "lam_epochs": 4, "lam_lr": 3e-4, "policy_epochs": 4, "policy_lr": 2e-4}
QUICK = {"idm_scale": 1, "fdm_scale": 1, "policy_scale": 1, "batch_size": 32, "lam_updates": 640, "lam_lr": 1e-3}
QUICK |= {"policy_updates": 300, "policy_lr": 1e-3, "decoder_updates": 2000, "num_labels": (5000,), "probe_size": 1000}
QUICK |= {"eval_episodes": 4, "eval_envs": 2, "log_every": 20, "checkpoint_minutes": 1}
QUICK_DMW = {"lam_updates": 240, "policy_updates": 200, "eval_steps": 250}
LAPTOP_LAM = {"warp": True, "frame_codes": True, "predict_later": True, "max_offset": 4, "lam_size": 64}
LAPTOP_LAM |= {"idm_scale": 1, "fdm_scale": 1, "batch_size": 32, "lam_lr": 3e-3}
LAPTOP_LAM |= {"idm_mask": True}
LAPTOP_SUITES = {  # a linear probe reads more from a wide z, but needs more labels than most recordings have
    "dcs": {"latent_dim": 1024, "probe_size": 2400, "lam_updates": 1800, "batch_size": 64},
    "dmw": {"latent_dim": 512, "probe_size": 1000, "lam_updates": 2000},
}


def schedule(args: Args, stage: str, step: int, updates: int) -> float:
    """Learning rate of update `step` (from 0) of a stage, relative to its peak: cosine annealing."""
    return 0.5 * (1 + math.cos(math.pi * step / updates))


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
class ForwardModel(nn.Module):
    """Current frames (B, in_channels, H, W) and z (B, d_z) to the next frame (B, 3, H, W) in [-1/2, 1/2]."""

    def __init__(
        self, in_channels: int, scale: int, size: int, latent_dim: int, out_channels: int, trunk: str = "impala"
    ) -> None:
        super().__init__()
        self.trunk = TRUNKS[trunk](in_channels, scale)
        self.shape = (32 * scale, size // 8, size // 8)
        self.action = nn.Linear(latent_dim, math.prod(self.shape))
        width = 64 * scale
        if trunk == "patch":
            layers = [nn.Conv2d(width, width, 3, padding=1, bias=False), nn.BatchNorm2d(width), nn.ReLU()]
            layers += [nn.ConvTranspose2d(width, 48 * scale, 2, stride=2), nn.ReLU()]
            layers += [nn.Conv2d(48 * scale, 16 * out_channels, 1), nn.PixelShuffle(4)]
        else:
            layers = []
            for channels in (32 * scale, 32 * scale, 16 * scale):
                layers += [nn.ConvTranspose2d(width, channels, 2, stride=2)]
                layers += [ResidualBlock(channels), ResidualBlock(channels)]
                width = channels
            layers += [nn.GELU(), nn.Conv2d(width, out_channels, 1)]
        self.decoder = nn.Sequential(*layers)

    def forward(self, current: Tensor, z: Tensor) -> Tensor:
        x = torch.cat([self.trunk(current), self.action(z).unflatten(1, self.shape)], dim=1)
        return torch.tanh(self.decoder(x).float()) / 2  # in bfloat16 it would be 1 too soon


class WarpModel(nn.Sequential):
    """The FDM of --warp. It can only move pixels, so z has to hold the motion."""

    def __init__(self, scale: int, size: int, latent_dim: int) -> None:
        shape = (2, size // 4, size // 4)
        hidden, output = nn.Linear(latent_dim, 64 * scale), nn.Linear(64 * scale, math.prod(shape))
        super().__init__(hidden, nn.GELU(), output, nn.Unflatten(1, shape))

    def flow(self, z: Tensor, size: int) -> Tensor:
        """How far right and down each pixel of the predicted frame has moved, (B, 2, size, size); a frame is 2 wide."""
        coarse = 0.015 * super().forward(z).float()  # a warp learns only from near the identity
        return F.interpolate(coarse, size, mode="bilinear")

    def forward(self, frame: Tensor, z: Tensor) -> Tensor:
        size = frame.shape[-1]
        # Not F.affine_grid: autocast would round its coordinates by as much as a slow agent moves.
        centers = (2 * torch.arange(size, device=z.device) + 1) / size - 1
        sources = torch.stack(torch.meshgrid(centers, centers, indexing="xy")) - self.flow(z, size)
        return F.grid_sample(frame, sources.movedim(1, -1), padding_mode="border", align_corners=False)


class FrameCodes(nn.Sequential):
    """The IDM of --frame-codes: windows (B, F, in_channels, H, W) to z (B, d_z)."""

    def __init__(self, in_channels: int, args: Args, size: int, code_dim: int = 32, hidden_dim: int = 256) -> None:
        trunk, *head = Encoder(in_channels, args.idm_scale, size, 128, args.encoder)
        head += [nn.BatchNorm1d(128), nn.GELU(), nn.Linear(128, code_dim), nn.BatchNorm1d(code_dim, affine=False)]
        mlp = [nn.Linear(6 * code_dim, hidden_dim), nn.BatchNorm1d(hidden_dim), nn.GELU()]
        mlp += [nn.Linear(hidden_dim, args.latent_dim), nn.LayerNorm(args.latent_dim, elementwise_affine=False)]
        super().__init__(trunk, nn.Sequential(*head), nn.Sequential(*mlp, nn.GELU()))

    def forward(self, window: Tensor) -> Tensor:
        trunk, head, mlp = self
        frames = window.flatten(0, 1).contiguous(memory_format=torch.channels_last)
        codes = head(trunk(frames)).unflatten(0, window.shape[:2])
        changes = torch.cat([codes[:, CURRENT], codes[:, LATER]], dim=1).diff(dim=1)
        return mlp(torch.cat([codes[:, 2], changes.flatten(1)], dim=1))


class LatentActionModel(nn.Module):
    """IDM and FDM on windows of frames with masks (B, F, 4, H, W)."""

    def __init__(self, args: Args, size: int, action_dim: int) -> None:
        super().__init__()
        self.args = args
        self.channels = 4 if args.mask_channel else 3  # that the networks see
        self.decoder_offset = args.max_offset if args.predict_later else 1  # k of the z that action decoders read
        size = min(size, args.lam_size or size)
        if args.frame_codes:
            self.idm = FrameCodes(self.channels, args, size)
        else:
            self.idm = Encoder(2 * 3 * self.channels, args.idm_scale, size, args.latent_dim, args.encoder)
        shape = args.fdm_scale, size // args.fdm_reduction, args.latent_dim
        if args.warp:
            self.fdm = WarpModel(*shape)
        else:
            self.fdm = ForwardModel(3 * self.channels, *shape, 4 if args.predict_mask else 3, args.encoder)

    def infer(self, window: Tensor) -> Tensor:
        """The latent action (B, d_z) between the current stack and the one that ends k frames later."""
        seen = window[:, :, : self.channels]
        if self.args.idm_mask and self.args.mask_channel:
            seen = seen * window[:, :, 3:]
        if not self.args.frame_codes:
            seen = torch.cat([seen[:, CURRENT], seen[:, LATER]], dim=1).flatten(1, 2)
        z = self.idm(seen)
        return F.layer_norm(z, z.shape[1:]).tanh() if self.args.latent_tanh else z

    def predict(self, window: Tensor, z: Tensor) -> Tensor:
        """The next frame (B, 3, H, W) after the current stack; with --predict-mask its mask too, (B, 4, H, W)."""
        if self.args.warp:
            frame, mask = window[:, 2].split([3, 1], dim=1)
            return self.fdm(torch.cat([frame, mask - 0.5], dim=1) if self.args.predict_mask else frame, z)
        current = window[:, CURRENT, : self.channels].flatten(1, 2)
        if self.args.fdm_reduction > 1:
            current = F.avg_pool2d(current, self.args.fdm_reduction)
        return F.interpolate(self.fdm(current, z), window.shape[-1])


# --- end method ---


# --- method: loss ---
FIELDS = ["frames", "masks"]  # what of a batch `model_inputs` looks at


def model_inputs(batch: Batch, args: Args) -> Tensor:
    """What the networks see of a batch: windows (B, F, 4, H, W), the mask behind the colours, in which 0 is gray."""
    frames = normalise(batch["frames"], args.lam_size)
    masks = unpack_masks(batch["masks"], batch["frames"].shape[2])
    if args.mask_dilation:
        masks = dilate(masks, args.mask_dilation)
    masks = resize(masks, frames.shape[-1])
    if args.occlusion:
        hidden = occlusion(masks, args.occlusion)
        frames, masks = frames.masked_fill(hidden, 0.0), masks.masked_fill(hidden, 0.0)
    return torch.cat([frames * masks if args.input_mask else frames, masks], dim=2)


def masked_error(prediction: Tensor, target: Tensor, mask: Tensor, norm: str) -> Tensor:
    """Squared error inside the mask, divided by its size (the paper's equation 3, for each colour).

    Args:
        prediction, target: (B, 3, H, W).
        mask: (B, 1, H, W) from 0 to 1. An empty one contributes zero.
        norm: "sample" divides by the pixels of each sample's mask, "batch" by those of all.
    """
    error = ((prediction - target).square().mean(1, keepdim=True) * mask).sum((1, 2, 3))
    pixels = mask.sum((1, 2, 3))
    if norm == "batch":
        return error.sum() / pixels.sum().clamp(min=1)
    return (error / pixels.clamp(min=1)).mean()


def lam_loss(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Squared error of the predicted next frame inside the agent's mask; and the share of masks that are empty."""
    window = model_inputs(batch, args)
    if args.predict_later:
        window[:, NEXT] = window[:, -1]
    prediction, shape = model.predict(window, model.infer(window)).float().tensor_split([3], dim=1)
    target, mask = window[:, NEXT].split([3, 1], dim=1)
    loss = masked_error(prediction, target, mask, args.mask_norm) if args.loss_mask else F.mse_loss(prediction, target)
    if args.predict_mask:  # cross entropy; `shape` is in [-1/2, 1/2], as colours are
        right = torch.where(mask > 0.5, 0.5 + shape, 0.5 - shape)
        loss = loss - args.predict_mask * right.clamp(min=1e-6).log().mean()
    return {"loss": loss, "empty_masks": 1 - mask.amax((1, 2, 3)).mean()}


def world_model(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Rows of pictures (B, 3, H, W): true and predicted frames, and how far both are off the next one (black: not)."""
    window = model_inputs(batch, args)
    # Outside the mask nothing was learned, so gray is shown there.
    mask = window[:, NEXT, 3:] if args.loss_mask else 1
    prediction = model.predict(window, model.infer(window))[:, :3] * mask
    rows = {"o(t)": window[:, 2, :3], "o(t+1)": window[:, NEXT, :3], "predicted": prediction}
    if args.warp:
        rows["flow"] = pictures.flow_colors(model.fdm.flow(model.infer(window), window.shape[-1]) * mask)
    errors = {
        f"error of\n{name}": 2 * (rows[name] - rows["o(t+1)"]).abs() * mask - 0.5 for name in ("predicted", "o(t)")
    }
    return rows | errors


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
    model = LatentActionModel(args, size, action_dim)
    lam_batches = partial(batches, FIELDS, max_offset=args.max_offset)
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
