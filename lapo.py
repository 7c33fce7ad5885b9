# --- method: about ---
"""LAPO: latent action models learned by predicting the next frame (Schmidt and Jiang, arXiv 2312.10812).

    python lapo.py --env cheetah-run --laptop
    python lapo.py --env push --quick
    python lapo.py --env cheetah-run

The defaults are the paper's, for a GPU. --quick tries the same code in minutes. --laptop is our recipe for two cores,
in laptop_recipe/; it also runs if there is neither a large GPU nor a dataset. A task's missing data is made first.

An inverse model (IDM) infers z_t from o_t and o_{t+1}; a forward model (FDM) predicts o_{t+1} from o_t and z_t.
Every pixel counts in the loss, so under distractors z_t also encodes what the agent did not do. No quantiser.

The paper's NMSE on cheetah-run: 0.15 clean, 0.38 under distractors; 6.4 hours for all stages on an A100.
"""
# --- end method ---

from __future__ import annotations

import copy
import math
import sys
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal

import torch
import torch.nn.functional as F
import tyro
from torch import Tensor, nn

from common import evaluation, pictures
from common.data import Batch, Batches, Dataset, normalise, open_split, random_rows, shuffled
from common.device import autocast, get_device
from common.missing_data import env_and_presets, make_missing_data
from common.run import Run, read_metrics, seed_update
from common.tasks import is_meta_world
from laptop_recipe import cloning, flags
from laptop_recipe.blocks import Patches
from laptop_recipe.edits import describe_networks
from laptop_recipe.help_page import help_in_groups
from laptop_recipe.policy import DecodeFirst, HistoryPolicy
from laptop_recipe.probes import Probes
from laptop_recipe.progress import Progress

# isort: split
# --- method: imports ---
from laptop_recipe.keypoint_flow import Keypoints, KeypointWarp
from laptop_recipe.networks import FrameCodes, PatchDecoder, WarpModel, newest_frame, whole_window, with_target
from laptop_recipe.overrides import build, fill_defaults
from laptop_recipe.part_motion import PartMotion

# --- end method ---


@dataclass
class MethodArgs:
    env: str = "cheetah-run"
    """task to train on, see common/tasks.py; or the name of a data set that import_data.py made"""
    seed: int = 1
    """seed of the initial weights, the order of the data and the choice of labels"""
    quick: bool = False
    """small networks and a short schedule for a CPU with two cores; the code path stays the same"""
    distractors: bool = True
    """train and evaluate on the distractor render; --no-distractors takes the clean one"""
    mask_source: str = "gt"
    """gt: the simulator's masks of the agent; gt+object adds Meta-World's objects; sam: those of make_masks.py"""
    stages: Literal["lam", "all"] = "all"
    """lam stops after stage 1 and its linear probe; a later --stages all resumes from there"""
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
    """latent action model: updates; None: as many as --lam-epochs take"""
    lam_lr: float = 6e-4
    """latent action model: peak learning rate"""
    lam_weight_decay: float | None = field(default=None, kw_only=True)
    """latent action model: weight decay; None: --weight-decay"""
    lam_clip: float = math.inf
    """latent action model: largest norm of the gradient"""
    policy_epochs: float = 2
    """latent policy: passes over the train split"""
    policy_updates: int | None = None
    """latent policy: updates; None: as many as --policy-epochs take"""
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
    # Flags marked "added" are not in the paper.
    warp: bool = field(default=False, kw_only=True)
    """added: the FDM predicts a flow from z and warps the current frame, instead of painting the next one"""
    frame_codes: bool = field(default=False, kw_only=True)
    """added: the IDM encodes each frame on its own, and an MLP reads the codes and their differences"""
    predict_later: bool = field(default=False, kw_only=True)
    """added: the FDM predicts o_{t+k} instead of o_{t+1}; action decoders read z at k = --max-offset"""
    keypoint_flow: bool = field(default=False, kw_only=True)
    """added, with --laptop, for recordings of robots: z is the motion of learned keypoints, which drive the warp"""
    part_motion: bool = field(default=False, kw_only=True)
    """added, with --laptop: z is the measured motion of learned parts, and its context; k is always --max-offset"""
    lam_size: int | None = field(default=None, kw_only=True)
    """added: the IDM and FDM see larger frames averaged down to so many pixels, a multiple of 8"""
    max_offset: int = field(default=1, kw_only=True)
    """largest k of the frame o_{t+k} that the IDM sees during training"""

    def __post_init__(self) -> None:
        if self.keypoint_flow and self.predict_later and (self.warp, self.max_offset) == (False, 1):
            self.warp, self.max_offset = True, 4  # a program has added the keypoints to the preset of Meta-World
        flags.check_networks(self.lam_size, self.frame_codes, self.batch_size)
        flags.check_keypoint_flow(self.keypoint_flow, self.warp, self.predict_later, self.latent_dim)
        flags.check_part_motion(self.part_motion, self.keypoint_flow, self.predict_later, self.latent_dim)

    # --- end method ---
    probe_size: int = 10_000
    """transitions per split in the linear probe during stage 1; the first and last probes take ten times as many"""
    eval_episodes: int = 100
    """episodes of the decoded policy on held-out backgrounds"""
    eval_steps: int | None = None
    """steps per episode; None: the task's"""


@dataclass
class Args(flags.PolicyFlags, flags.LaptopFlags, flags.RunFlags, MethodArgs):
    """All flags: those above, then --data-dir, --device, --track and the like, and those of --laptop."""


# --- method: defaults ---
# Changes to the defaults above: on the Distracting Control Suite (DCS) and Meta-World (DMW), and with each preset.
DCS: dict[str, Any] = {}
DMW = {"batch_size": 128, "lam_epochs": 4, "lam_lr": 3e-4, "policy_epochs": 4, "policy_lr": 2e-4}
QUICK = {"idm_scale": 1, "fdm_scale": 1, "policy_scale": 1, "batch_size": 32, "lam_updates": 640, "lam_lr": 1e-3}
QUICK |= {"policy_updates": 300, "policy_lr": 1e-3, "decoder_updates": 2000, "num_labels": (5000,), "probe_size": 1000}
QUICK |= {"eval_episodes": 4, "eval_envs": 2, "log_every": 20, "checkpoint_minutes": 1}
QUICK_DMW = {"lam_updates": 240, "policy_updates": 200, "eval_steps": 250}
LAPTOP_LAM = dict(flags.WARP_LAM)
LAPTOP_SUITES = {"dcs": {"lam_updates": 1600}, "dmw": {"lam_updates": 1200}}
LAPTOP_TUNED = flags.Tuned(  # the best networks of equal cost and their optimizer; see benchmarks/README.md
    LAPTOP_LAM,
    dcs={"lam_lr": 0.003, "lam_weight_decay": 0.1},
    dmw={"lam_lr": 0.003, "lam_weight_decay": 1.0, "warp": False, "max_offset": 1},
)
KEYPOINT_LAM = {"lam_lr": 0.01, "batch_size": 16, "lam_updates": 2000}  # if the command has --keypoint-flow too
GPU_GIB = {"dcs": 9, "dmw": 9}  # estimated memory of the defaults; a smaller GPU runs --laptop


def schedule(args: Args, stage: str, step: int, updates: int) -> float:
    """Learning rate of update `step` (from 0) of a stage, relative to its peak: cosine annealing."""
    return 0.5 * (1 + math.cos(math.pi * step / updates))


# --- end method ---


def defaults(env: str, quick: bool, laptop: bool = False) -> Args:
    """The defaults for a task and a preset; the other arguments on the command line override them."""
    dmw = is_meta_world(env)
    changes = (DMW if dmw else DCS) | (QUICK if quick else {}) | (QUICK_DMW if dmw and quick else {})
    if laptop:
        changes |= flags.preset(env, LAPTOP_LAM, LAPTOP_SUITES, globals(), flags.REVISION, LAPTOP_TUNED)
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
    """IMPALA's convolutional trunk (arXiv 1802.01561): (B, in_channels, H, W) to (B, 32 scale, H/8, W/8)."""

    def __init__(self, in_channels: int, scale: int) -> None:
        layers: list[nn.Module] = []
        for channels in (16 * scale, 32 * scale, 32 * scale):
            layers += [nn.Conv2d(in_channels, channels, 3, padding=1), nn.MaxPool2d(3, stride=2, padding=1)]
            layers += [ResidualBlock(channels), ResidualBlock(channels)]
            in_channels = channels
        super().__init__(*layers)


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


def orthogonal_init(module: nn.Module) -> None:
    """Orthogonal weights and zero biases; for `nn.Module.apply`."""
    if isinstance(module, (nn.Linear, nn.Conv2d, nn.ConvTranspose2d)):
        nn.init.orthogonal_(module.weight)
        if module.bias is not None:
            nn.init.zeros_(module.bias)


# A window holds the frames t-2, t-1, t (the paper's o_t), the target t+1, and t+k-2, t+k-1, t+k (its o_{t+k}).
# If k is always 1, it ends at t+1, so that LATER is t-1, t, t+1.
CURRENT, NEXT, LATER = slice(0, 3), 3, slice(-3, None)


# --- method: networks ---
class FrameDecoder(nn.Sequential):
    """IMPALA's trunk in reverse: (B, 64 scale, H/8, W/8) to (B, out_channels, H, W)."""

    def __init__(self, scale: int, out_channels: int) -> None:
        layers: list[nn.Module] = []
        for wide, narrow in ((64 * scale, 32 * scale), (32 * scale, 32 * scale), (32 * scale, 16 * scale)):
            layers += [nn.ConvTranspose2d(wide, narrow, 2, stride=2), ResidualBlock(narrow), ResidualBlock(narrow)]
        super().__init__(*layers, nn.GELU(), nn.Conv2d(16 * scale, out_channels, 1))


class ForwardModel(nn.Module):
    """The FDM: o_t (B, in_channels, H, W) and z (B, d_z) to the next frame (B, 3, H, W) in [-1/2, 1/2]."""

    def __init__(self, in_channels: int, scale: int, size: int, latent_dim: int, trunk: str = "impala") -> None:
        super().__init__()
        self.trunk = TRUNKS[trunk](in_channels, scale)
        self.shape = (32 * scale, size // 8, size // 8)
        self.action = nn.Linear(latent_dim, math.prod(self.shape))
        self.decoder = (PatchDecoder if trunk == "patch" else FrameDecoder)(scale, 3)

    def forward(self, current: Tensor, z: Tensor) -> Tensor:
        x = torch.cat([self.trunk(current), self.action(z).unflatten(1, self.shape)], dim=1)
        return torch.tanh(self.decoder(x).float()) / 2  # in bfloat16 it would be 1 too soon


def both_stacks(window: Tensor) -> Tensor:
    """What the IDM sees of windows (B, F, C, H, W): o_t and o_{t+k}, (B, 6 C, H, W)."""
    return torch.cat([window[:, CURRENT], window[:, LATER]], dim=1).flatten(1, 2)


def current_stack(window: Tensor) -> Tensor:
    """What the FDM sees of them: o_t, (B, 3 C, H, W)."""
    return window[:, CURRENT].flatten(1, 2)


class LatentActionModel(nn.Module):
    """IDM and FDM on windows of frames (B, F, 3, H, W)."""

    def __init__(self, args: Args, size: int, action_dim: int) -> None:
        super().__init__()
        self.args = fill_defaults(args, Args)
        self.decoder_offset = args.max_offset if args.predict_later else 1  # k of the z that action decoders read
        size = min(size, args.lam_size or size)
        if not (args.frame_codes or args.keypoint_flow or args.part_motion):
            self.idm = Encoder(2 * 3 * 3, args.idm_scale, size, args.latent_dim, args.encoder)
        else:
            self.idm = added_idm(args, 3, size)
        sizes = args.fdm_scale, size, args.latent_dim
        if not args.warp:
            self.fdm = ForwardModel(3 * 3, *sizes, args.encoder)
        else:
            self.fdm = KeypointWarp(*sizes) if args.keypoint_flow else WarpModel(*sizes)

    def idm_input(self, window: Tensor) -> Tensor:
        if self.args.frame_codes or self.args.keypoint_flow or self.args.part_motion:
            return whole_window(window)
        return both_stacks(window)

    def fdm_input(self, window: Tensor) -> Tensor:
        return newest_frame(window) if self.args.warp else current_stack(window)

    def infer(self, window: Tensor) -> Tensor:
        """The latent action (B, d_z) between the current stack and the one that ends k frames later."""
        return self.idm(self.idm_input(window))

    def predict(self, window: Tensor, z: Tensor) -> Tensor:
        """The next frame (B, 3, H, W) after the current stack."""
        return self.fdm(self.fdm_input(window), z)


def added_idm(args: Args, channels: int, size: int) -> nn.Module:
    """Not the paper's: the IDM of --laptop, or one of its two options."""
    if args.keypoint_flow:
        return Keypoints(channels, args.idm_scale, args.latent_dim)
    if args.part_motion:
        flags.warn_of_long_offset(args.max_offset)
        return PartMotion(channels, args.idm_scale, size, args.latent_dim)
    return build(FrameCodes, channels, args, size, trunks=TRUNKS)


# --- end method ---


# --- method: loss ---
FIELDS = ["frames"]  # what of a batch `model_inputs` looks at


def model_inputs(batch: Batch, args: Args) -> Tensor:
    """What the networks see of a batch: windows (B, F, 3, H, W)."""
    return normalise(batch["frames"], args.lam_size)


def lam_loss(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Mean squared error of the predicted next frame over all pixels (the paper's equation 1)."""
    window = training_window(batch, args)
    z = model.infer(window)
    prediction = model.predict(window, z).float()
    target = window[:, -1 if args.predict_later else NEXT]
    return {"loss": F.mse_loss(prediction, target) + added_loss(model, z, args)}


def training_window(batch: Batch, args: Args) -> Tensor:
    """The windows of `model_inputs`, which only added flags change. The IDM of --part-motion needs o_{t+1} in them."""
    return with_target(model_inputs(batch, args), args.predict_later and not args.part_motion, args.keypoint_flow)


def added_loss(model: LatentActionModel, z: Tensor, args: Args) -> Tensor | float:
    """The terms of added flags. They are zero in the paper, and with every preset."""
    return model.idm.forecast_loss(z) if args.part_motion else 0.0


def world_model(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """For world_model.png: rows (B, 3, H, W) of true and predicted frames, and of their errors (black: none)."""
    window = model_inputs(batch, args)
    rows = {"o(t)": window[:, 2], "o(t+1)": window[:, NEXT], "predicted": model.predict(window, model.infer(window))}
    if args.warp:
        rows["flow"] = pictures.flow_colors(model.fdm.flow(model.infer(window), window.shape[-1]))
    errors = {f"error of\n{name}": 2 * (rows[name] - rows["o(t+1)"]).abs() - 0.5 for name in ("predicted", "o(t)")}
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
        loss_fn: maps a batch to the values to log, by name; `loss` is minimized.
        batches: batches(start=n) yields the batches from update n on.
        probe: further numbers to log, which are measured ten times.
    """
    word = stage.partition("-")[0]
    updates, lr, clip = (getattr(args, f"{word}_{name}") for name in ("updates", "lr", "clip"))
    updates = updates or run.updates_in_epochs(word, getattr(args, f"{word}_epochs"), args.batch_size)
    device = next(model.parameters()).device
    decay = getattr(args, f"{word}_weight_decay", None)  # some methods have one of their own for a stage
    decay = args.weight_decay if decay is None else decay
    optimizer = torch.optim.AdamW(model.parameters(), lr, weight_decay=decay, fused=True)
    if args.compile:
        loss_fn = run.compile(loss_fn)

    model.train()
    progress = Progress(run, args, stage, model, optimizer, updates, args.batch_size, probe)
    for step, batch in zip(progress.steps, batches(start=progress.start)):
        seed_update(args.seed, step)  # random numbers in a loss follow from the update, also after a kill
        optimizer.param_groups[0]["lr"] = lr * schedule(args, stage, step, updates)
        with autocast(device, args.cpu_bfloat16):
            logs = loss_fn(batch)
        optimizer.zero_grad()
        logs["loss"].backward()
        logs["gradient"] = nn.utils.clip_grad_norm_(model.parameters(), clip)
        optimizer.step()
        progress.log_and_save(step, logs)
    model.eval()


def train_lam(run: Run, args: Args, model: nn.Module, batches: Batches, train_set: Dataset, test_set: Dataset) -> None:
    """Stage 1: a latent action model, from video alone; and how well a linear probe reads the true actions from it."""
    device = next(model.parameters()).device
    probes = Probes(run, model, partial(encode, model, args=args), FIELDS, train_set, test_set, args.probe_size)

    def draw() -> None:
        pictures.held_out(run.dir / "world_model.png", partial(world_model, model, args=args), test_set, FIELDS, device)

    model.eval()
    draw()  # of an untrained model: so that an error in it shows now, not after training
    probes.untrained()
    train(run, args, "lam", model, partial(lam_loss, model, args=args), batches, probes.interim)
    probes.trained()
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


def laptop_stages() -> DecodeFirst:
    """Not the paper's: what --laptop has in place of stages 2 and 3, made of this file's parts."""
    return DecodeFirst(HistoryPolicy, TRUNKS, ActionDecoder, orthogonal_init, train, train_decoder, globals())


def main(args: Args) -> None:
    device = get_device(args.device)
    cloning.check(args, args.decode_first, "--decode-first")  # the flags of --laptop's policy
    make_missing_data(args, __file__)
    train_set = cloning.open_train_split(args, FIELDS)
    test_set = open_split(args, "test", FIELDS)
    run = Run(args, defaults(args.env, args.quick, args.laptop), __file__, train_set)
    if run.is_finished(args):
        return
    evaluation.check(train_set, test_set, args)
    size, action_dim = train_set.image_size, train_set.meta["action_dim"]
    batches = partial(shuffled, train_set, batch_size=args.batch_size, seed=args.seed, device=device)

    # All networks are built here, so that their initial weights do not depend on where a run resumes.
    torch.manual_seed(args.seed)
    policy = Encoder(3 * 3, args.policy_scale, size, args.latent_dim, args.encoder)
    decoder = ActionDecoder(args.latent_dim, action_dim or 1)  # without actions it is never trained
    # --- method: stages ---
    model = LatentActionModel(args, size, action_dim)
    describe_networks(__file__, args, model, policy, decoder)
    lam_batches = partial(batches, FIELDS, max_offset=args.max_offset, fixed_offset=args.part_motion)
    # --- end method ---
    for network in (policy, decoder, model):
        network.apply(orthogonal_init).to(device, memory_format=torch.channels_last)

    train_lam(run, args, model, lam_batches, train_set, test_set)
    pictures.curves(run.dir / "curves.png", read_metrics(run.dir))
    if args.decode_first:
        laptop_stages().run(run, args, model, encode, FIELDS, train_set, test_set)
    elif args.stages == "all":
        clone_latents(run, args, model, policy, batches)
        for count in run.budgets_left(args):
            decode_policy(run, args, count, policy, copy.deepcopy(decoder), train_set, test_set)
    pictures.curves(run.dir / "curves.png", read_metrics(run.dir))
    run.close()


if __name__ == "__main__":
    default = defaults(*env_and_presets(sys.argv[1:], Args.env, GPU_GIB))
    help_in_groups(default, __doc__)
    main(tyro.cli(Args, default=default, description=__doc__))
