"""LAPO: latent action models learned by predicting the next frame (Schmidt and Jiang, arXiv 2312.10812).

    python lapo.py --env cheetah-run

The defaults are the paper's, for a GPU, and --quick tries the same code in minutes. Missing data is made first.
Without a large GPU it runs --laptop, our recipe for two cores. Our additions step in where `recipe` is written.

Stage 1: an inverse dynamics model (IDM) infers z from o_t and o_{t+k}, and a forward model (FDM) predicts o_{t+1} from
o_t and z. Stage 2: a policy learns to predict z from o_t. Stage 3: a decoder learns actions from z, on a few labels.
Every pixel counts in the loss, so z also encodes what distractors do. k is 1, and z is not quantized.

The paper's NMSE on cheetah-run: 0.15 clean, 0.38 under distractors; 6.4 hours for all stages on an A100.
"""

from __future__ import annotations

import copy
import math
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from common import evaluation, pictures
from common.data import Batch, Batches, Dataset, normalise, open_split, random_rows, shuffled
from common.device import autocast, get_device
from common.missing_data import env_and_presets, make_missing_data
from common.networks import Model, initialize
from common.run import Run, read_metrics, seed_update
from common.run.flags import fill_defaults, parse_args
from common.tasks import is_meta_world
from common.training import Probes, Progress, stage_settings

try:  # Our additions, such as --laptop. They are off by default, and this script also runs without their folder.
    from laptop_recipe.methods import LapoRecipe as Recipe
except ModuleNotFoundError:
    from common.no_recipe import NoRecipe as Recipe
recipe = Recipe(edition=3)


@dataclass
class Args(recipe.Flags):
    """The paper's settings. --data-dir, --device, --track and the like are inherited, and so are our flags."""

    env: str = "cheetah-run"
    """task to train on, see common/tasks.py; or the name of a dataset that import_data.py made"""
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
    batch_size: int = 512
    """transitions in one update, all stages"""
    weight_decay: float = 0.01
    """decoupled weight decay of AdamW, all stages"""

    # Stage 1: the latent action model
    latent_dim: int = 128
    """dimension d_z of the latent action"""
    lam_epochs: float = 2
    """latent action model: passes over the train split"""
    lam_updates: int | None = None
    """latent action model: updates; None: as many as --lam-epochs take"""
    lam_lr: float = 6e-4
    """latent action model: peak learning rate"""
    lam_clip: float = math.inf
    """latent action model: largest norm of the gradient"""
    idm_scale: int = 4
    """channel multiplier of the IDM's encoder"""
    fdm_scale: int = 6
    """channel multiplier of the FDM's encoder and decoder"""
    max_offset: int = field(default=1, kw_only=True)
    """the IDM trains on o_{t+k} with k uniform from 1 to this; after training, k is 1"""

    # Stage 2: the latent policy
    policy_scale: int = 4
    """channel multiplier of the latent policy's encoder"""
    policy_epochs: float = 2
    """latent policy: passes over the train split"""
    policy_updates: int | None = None
    """latent policy: updates; None: as many as --policy-epochs take"""
    policy_lr: float = 4e-4
    """latent policy: peak learning rate"""
    policy_clip: float = math.inf
    """latent policy: largest norm of the gradient"""

    # Stage 3: the action decoder
    num_labels: tuple[int, ...] = (128_000,)
    """labelled transitions, drawn by whole episodes; several budgets train and evaluate a decoder each"""
    decoder_updates: int = 25_000
    """action decoder: updates"""
    decoder_lr: float = 1e-3
    """action decoder: peak learning rate"""
    decoder_clip: float = 1.0
    """action decoder: largest norm of the gradient"""

    # Evaluation
    probe_size: int = 10_000
    """transitions per split in the linear probe during stage 1; the first and last probes take ten times as many"""
    eval_episodes: int = 100
    """episodes of the decoded policy on held-out backgrounds"""
    eval_steps: int | None = None
    """steps per episode; None: the task's"""


# Changes to the defaults above: on the Distracting Control Suite (DCS) and Meta-World (DMW), and with --quick.
DCS: dict[str, Any] = {}
DMW = {"batch_size": 128, "lam_epochs": 4, "lam_lr": 3e-4, "policy_epochs": 4, "policy_lr": 2e-4}
QUICK = {"idm_scale": 1, "fdm_scale": 1, "policy_scale": 1, "batch_size": 32, "lam_updates": 640, "lam_lr": 1e-3}
QUICK |= {"policy_updates": 300, "policy_lr": 1e-3, "decoder_updates": 2000, "num_labels": (5000,), "probe_size": 1000}
QUICK |= {"eval_episodes": 4, "eval_envs": 2, "log_every": 20, "checkpoint_minutes": 1}
QUICK_DMW = {"lam_updates": 240, "policy_updates": 200, "eval_steps": 250}
GPU_GIB = {"dcs": 9, "dmw": 9}  # estimated memory of the defaults; a smaller GPU runs --laptop


def schedule(args: Args, stage: str, step: int, updates: int) -> float:
    """Learning rate of update `step` (from 0) of a stage, relative to its peak: cosine annealing."""
    return 0.5 * (1 + math.cos(math.pi * step / updates))


def defaults(env: str, quick: bool, laptop: bool = False, argv: Sequence[str] = ()) -> Args:
    """The defaults for a task and a preset. The other flags of the command line, `argv`, override them."""
    dmw = is_meta_world(env)
    changes = (DMW if dmw else DCS) | (QUICK if quick else {}) | (QUICK_DMW if dmw and quick else {})
    if laptop:
        changes |= recipe.preset(env, argv)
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


TRUNKS = {"impala": Impala, "patch": recipe.Patches}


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
    """Orthogonal weights and zero biases for every layer, unless `common.networks.keep_weights` has marked it."""
    if isinstance(module, (nn.Linear, nn.Conv2d, nn.ConvTranspose2d)) and not hasattr(module, "keeps_weights"):
        nn.init.orthogonal_(module.weight)
        if module.bias is not None:
            nn.init.zeros_(module.bias)


# A window holds the frames t-2, t-1, t (the paper's o_t), the target t+1, and t+k-2, t+k-1, t+k (its o_{t+k}).
# If k is always 1, it ends at t+1, so that LATER is t-1, t, t+1.
CURRENT, NEXT, LATER = slice(0, 3), 3, slice(-3, None)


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
        self.decoder = (recipe.PatchDecoder if trunk == "patch" else FrameDecoder)(scale, 3)

    def forward(self, current: Tensor, z: Tensor) -> Tensor:
        x = torch.cat([self.trunk(current), self.action(z).unflatten(1, self.shape)], dim=1)
        return torch.tanh(self.decoder(x).float()) / 2  # in bfloat16 it would be 1 too soon


def both_stacks(window: Tensor) -> Tensor:
    """What the IDM sees of windows (B, F, C, H, W): o_t and o_{t+k}, (B, 6 C, H, W)."""
    return torch.cat([window[:, CURRENT], window[:, LATER]], dim=1).flatten(1, 2)


def current_stack(window: Tensor) -> Tensor:
    """What the FDM sees of them: o_t, (B, 3 C, H, W)."""
    return window[:, CURRENT].flatten(1, 2)


class LatentActionModel(Model):
    """IDM and FDM on windows of frames (B, F, 3, H, W)."""

    def __init__(self, args: Args, size: int, action_dim: int) -> None:
        super().__init__()
        fill_defaults(args, Args)
        self.channels = 3  # that the networks see
        self.decoder_offset = args.max_offset if args.predict_later else 1  # k of the z that action decoders read
        size = min(size, args.lam_size or size)
        if args.frame_codes or args.keypoint_flow or args.part_motion:  # as with --laptop
            self.idm = recipe.idm(args, self.channels, size, TRUNKS)
        else:
            self.idm = Encoder(2 * 3 * self.channels, args.idm_scale, size, args.latent_dim, args.encoder)
        if args.warp:
            self.fdm = recipe.fdm(args, size)
        else:
            self.fdm = ForwardModel(3 * self.channels, args.fdm_scale, size, args.latent_dim, args.encoder)
        self.args = recipe.flags_in_use(args, self)  # assign your own IDM or FDM above this line

    def idm_input(self, window: Tensor) -> Tensor:
        if self.args.frame_codes or self.args.keypoint_flow or self.args.part_motion:
            return recipe.whole_window(window)
        return both_stacks(window)

    def fdm_input(self, window: Tensor) -> Tensor:
        if self.args.warp:
            return recipe.newest_frame(window)
        return current_stack(window)

    def infer(self, window: Tensor) -> Tensor:
        """The latent action (B, d_z) between the current stack and the one that ends k frames later."""
        return self.idm(self.idm_input(window))

    def predict(self, window: Tensor, z: Tensor) -> Tensor:
        """The next frame (B, 3, H, W) after the current stack."""
        return self.fdm(self.fdm_input(window), z)


FIELDS = ["frames"]  # what of a batch `model_inputs` looks at


def model_inputs(batch: Batch, args: Args) -> Tensor:
    """What the networks see of a batch: windows (B, F, 3, H, W)."""
    return normalise(batch["frames"], args.lam_size)


def lam_loss(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Stage 1, equation 1: |FDM(o_t, z) - o_{t+1}|^2 over all pixels, where z = IDM(o_t, o_{t+1})."""
    window = training_window(batch, args)
    z = model.infer(window)
    prediction = model.predict(window, z).float()
    target = window[:, -1 if args.predict_later else NEXT]
    loss = F.mse_loss(prediction, target)
    loss = loss + recipe.added_loss(model, z, args)  # zero in the paper
    return {"loss": loss}


def training_window(batch: Batch, args: Args) -> Tensor:
    """The windows of `model_inputs`, which only our flags change."""
    window = model_inputs(batch, args)
    return recipe.with_target(window, not args.part_motion, args.keypoint_flow) if args.predict_later else window


def world_model(model: LatentActionModel, batch: Batch, args: Args) -> dict[str, Tensor]:
    """The rows of world_model.png."""
    window = model_inputs(batch, args)
    return pictures.prediction_rows(model, window)


def encode(model: nn.Module, batch: Batch, args: Args) -> Tensor:
    """The latent action (B, d_z) of each transition in a batch."""
    return model.infer(model_inputs(batch, args))


def predict_latents(policy: nn.Module, frames: Tensor) -> Tensor:
    """The policy's latent actions (B, d_z) from windows, uint8 (B, F, H, W, 3), of which it sees the current stack."""
    return policy(normalise(frames[:, CURRENT]).flatten(1, 2))


def policy_error(predicted: Tensor, target: Tensor, args: Args) -> Tensor:
    """The policy's error in each dimension of its target, which is z. With --laptop it is the decoded action."""
    if args.decode_first:
        return recipe.action_error(predicted, target, args)
    return F.mse_loss(predicted, target, reduction="none")


def policy_loss(policy: nn.Module, model: nn.Module, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Stage 2: behavior cloning of the frozen model's latent actions."""
    with torch.no_grad():
        z = encode(model, batch, args)
    return {"loss": policy_error(predict_latents(policy, batch["frames"]).float(), z.float(), args).mean()}


def decoder_loss(decoder: nn.Module, batch: Batch, args: Args) -> dict[str, Tensor]:
    """Stage 3: regression from latent actions to the true ones."""
    predicted, action = decoder(batch["z"]).float(), batch["action"]
    return {"loss": F.mse_loss(recipe.censor(predicted, action) if args.censored_loss else predicted, action)}


def train(
    run: Run, args: Args, stage: str, model: nn.Module, loss_fn: Callable, batches: Batches, probe: Callable = dict
) -> None:
    """Trains a stage from its last checkpoint to its end. Its name selects its flags: decoder-500 has --decoder-lr.

    `loss_fn` maps a batch to the values to log, of which `loss` is minimized. `probe` gives further ones, ten times.
    """
    updates, lr, clip, weight_decay = stage_settings(run, args, stage)
    device = next(model.parameters()).device
    optimizer = torch.optim.AdamW(model.parameters(), lr, weight_decay=weight_decay, fused=True)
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
    infer = partial(encode, model, args=args)
    probes = Probes(run, model, infer, FIELDS, train_set, test_set, args.probe_size, recipe.record_columns)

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
    loss = partial(policy_loss, policy, model, args=args)
    train(run, args, "policy", policy, loss, partial(batches, {"frames", *FIELDS}))


def train_decoder(run: Run, args: Args, decoder: nn.Module, z: Tensor, actions: Tensor) -> None:
    """Fits a decoder to the latent actions (N, ...) and the true actions (N, A) of a label budget."""
    rows, device = {"z": z, "action": actions}, next(decoder.parameters()).device
    batches = partial(random_rows, rows, batch_size=args.batch_size, seed=args.seed, device=device)
    train(run, args, f"decoder-{len(z)}", decoder, partial(decoder_loss, decoder, args=args), batches)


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


def laptop_stages() -> Any:
    """Not the paper's: what --laptop has in place of stages 2 and 3, made of this file's parts."""
    return recipe.stages(TRUNKS, ActionDecoder, orthogonal_init, train, train_decoder, policy_error)


def main(args: Args, default: Args | None = None) -> None:
    """Trains and evaluates all stages. The run is named after the arguments that differ from their defaults."""
    device = get_device(args.device)
    recipe.check(args)
    make_missing_data(args, __file__)
    train_set, test_set = open_split(args, "train", FIELDS), open_split(args, "test", FIELDS)
    recipe.check_masks(args, train_set)
    run = Run(args, default or defaults(args.env, args.quick, args.laptop), __file__, train_set)
    if run.is_finished(args):
        return
    evaluation.check(train_set, test_set, args)
    size, action_dim = train_set.image_size, train_set.meta["action_dim"]
    batches = partial(shuffled, train_set, batch_size=args.batch_size, seed=args.seed, device=device)

    # All networks are built here, so that their initial weights do not depend on where a run resumes.
    torch.manual_seed(args.seed)
    policy = Encoder(3 * 3, args.policy_scale, size, args.latent_dim, args.encoder)
    decoder = ActionDecoder(args.latent_dim, action_dim or 1)  # without actions it is never trained
    model = LatentActionModel(args, size, action_dim)
    recipe.describe_networks(__file__, args, model, policy, decoder)
    lam_batches = partial(batches, FIELDS, max_offset=args.max_offset, fixed_offset=args.part_motion)
    for network in (policy, decoder, model):
        initialize(network, orthogonal_init, device)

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
    default = defaults(*env_and_presets(sys.argv[1:], Args.env, GPU_GIB), sys.argv[1:])
    main(parse_args(default, __doc__), default)
