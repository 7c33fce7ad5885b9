"""A supervised inverse dynamics model (IDM) labels all videos, and a policy clones those labels.

    python -m baselines.idm --env cheetah-run --num-labels 2000

The IDM sees what LAPO's sees, and learns from the labelled transitions alone. Labels, policy network and rollouts are
those of the method scripts with the same flags.
"""

from __future__ import annotations

import copy
import math
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

import numpy as np
import torch

from baselines import arguments
from baselines.skeleton import laptop_stages
from baselines.supervised import Policy, fit, labelled_batches, open_labelled
from common import evaluation
from common.arguments import given_fields
from common.command import parse_command
from common.data import Batch, Dataset, normalise, shuffled
from common.device import get_device
from common.masks import resize, unpack_masks
from common.run import Run
from common.tasks import is_meta_world
from laptop_recipe import cloning, levelling
from laptop_recipe.presets import suite_of


@dataclass
class Args(arguments.Args):
    idm_scale: int = 4
    """channel multiplier of the IDM's encoder"""
    idm_epochs: float = 2
    """IDM: as many updates as this many passes over the whole train split have"""
    idm_updates: int | None = None
    """IDM: updates; None: from --idm-epochs"""
    idm_lr: float = 6e-4
    """IDM: peak learning rate"""
    idm_weight_decay: float | None = None
    """IDM: weight decay; None: --weight-decay"""
    idm_clip: float = math.inf
    """IDM: largest norm of the gradient"""
    idm_censored_loss: bool = False
    """IDM: a squared error that ignores overshooting -1 and 1, as in the methods' decoders with --censored-loss"""
    idm_shift: int = 0
    """IDM: largest random shift of its frames in training, in pixels of --idm-size"""
    probe_size: int = 10_000
    """the IDM's NMSE is measured on ten times as many held-out transitions, like the methods' final NMSE"""
    input_mask: bool = False
    """the IDM sees only the agent, as --mask-source has it, in the seven frames from t-2 to t+4"""
    idm_size: int | None = None
    """the IDM sees larger frames averaged down to so many pixels, a multiple of 8"""


LAPTOP_TUNED = {  # by suite, the best point of the methods' grid, the best shift, and the loss of their decoders
    "dcs": {"idm_lr": 0.003, "idm_weight_decay": 1.0, "idm_shift": 1, "idm_censored_loss": True},
    "dmw": {"idm_lr": 0.001, "idm_weight_decay": 3.0, "idm_shift": 1},
}


def defaults(env: str, quick: bool, laptop: bool = False, argv: Sequence[str] = ()) -> Args:
    """The IDM gets the schedule of MaskLAM's stage 1. argv: the words of the command, if there is one."""
    dmw = is_meta_world(env)
    changes = arguments.task_defaults(env, quick, laptop, argv)
    if dmw:
        changes |= {"idm_epochs": 4, "idm_lr": 3e-4}
    if quick:
        changes |= {"idm_scale": 1, "idm_updates": 240 if dmw else 640, "idm_lr": 1e-3, "probe_size": 1000}
    if laptop:
        changes |= {"idm_scale": 2, "idm_updates": 6000, "idm_lr": 2e-3, "probe_size": 640, "input_mask": True}
    if laptop and (
        suite := suite_of(env, argv)
    ):  # for each label budget, the pixels of MaskLAM's stage 1, and more samples
        changes |= {"idm_updates": 1000 if dmw else 1800, "idm_size": 64} | LAPTOP_TUNED[suite]
        if "weight_decay" in given_fields(argv):  # it also applies to the IDM
            del changes["idm_weight_decay"]
    return Args(**changes)


class InverseDynamics(Policy):
    """The policy's network on the stacks that end at t and at t+1."""

    seen: tuple[int, ...] = (0, 1, 2, 1, 2, 3)
    fields: tuple[str, ...] = ("frames",)
    offset = 1  # k of its windows


class MaskedInverseDynamics(InverseDynamics):
    """The same network on the agent alone, in the frames from t-2 to t+4."""

    seen = tuple(range(7))
    fields = ("frames", "masks")
    offset = 4

    def predict(self, batch: Batch) -> torch.Tensor:
        frames = normalise(batch["frames"], self.max_size).contiguous()
        agent = resize(unpack_masks(batch["masks"], batch["frames"].shape[2]), frames.shape[-1])
        return self.regress(frames.mul_(agent))


def windows_of(dataset: Dataset, idm: InverseDynamics) -> Dataset:
    """The dataset with the windows that the IDM sees."""
    view = copy.copy(dataset)
    view.offset = idm.offset
    return view


def predict(idm: InverseDynamics, dataset: Dataset, t: np.ndarray, device: torch.device) -> np.ndarray:
    """The IDM's actions (N, A) for the transitions t."""
    actions = evaluation.outputs(idm.predict, windows_of(dataset, idm), idm.fields, t, device, progress="actions")
    return actions.clamp(-1, 1).numpy()


def held_out_error(
    idm: InverseDynamics, train_set: Dataset, test_set: Dataset, args: Args, device: torch.device
) -> dict[str, float]:
    t = test_set.some(10 * args.probe_size)
    error = np.square(predict(idm, test_set, t, device) - test_set.rows["action"][t]).mean()
    return {"nmse": float(error / evaluation.action_variance(train_set))}


def relabel(idm: InverseDynamics, train_set: Dataset, labelled: np.ndarray, device: torch.device) -> Dataset:
    """The train split with the IDM's actions in place of all but the labelled ones."""
    actions = cloning.targets(train_set, labelled, predict(idm, train_set, train_set.transitions, device))
    relabelled = copy.copy(train_set)
    relabelled.rows = {"action": actions}
    return relabelled


def main(args: Args, default: Args | None = None) -> None:
    device = get_device(args.device)
    network = MaskedInverseDynamics if args.input_mask else InverseDynamics
    train_set, test_set = open_labelled(args, network.fields)
    run = Run(args, default or defaults(args.env, args.quick, args.laptop), __file__, train_set, has_lam=False)
    if run.is_finished(args):
        return
    evaluation.check(train_set, test_set, args)
    batches = partial(shuffled, fields=["frames", "action"], batch_size=args.batch_size, seed=args.seed, device=device)
    idm_train_set, idm_test_set = train_set, test_set
    if args.encoder == "patch":  # the other policies would train on the IDM's frames too
        idm_train_set, idm_test_set = levelling.levelled_splits(args, run.dir, train_set, test_set)

    stages = laptop_stages()
    for count in run.budgets_left(args):
        torch.manual_seed(args.seed)
        policy = Policy(train_set, args.policy_scale, args.latent_dim, device, args.encoder)
        idm = network(train_set, args.idm_scale, args.latent_dim, device, args.encoder, args.idm_size)
        idm.shift = args.idm_shift
        labelled = train_set.labelled(count, args.seed)

        windows = windows_of(idm_train_set, idm)
        idm_batches = partial(labelled_batches, windows, labelled, args, device, fields=idm.fields)
        fit(run, args, f"idm-{count}", idm, idm_batches, args.idm_censored_loss)
        run.once(f"idm-{count}", partial(held_out_error, idm, train_set, idm_test_set, args, device))

        relabelled = relabel(idm, idm_train_set, labelled, device)
        if args.encoder == "patch":
            stages.clone_actions(run, args, count, relabelled.rows["action"], train_set, test_set)
        else:
            fit(run, args, f"policy-{count}", policy, partial(batches, relabelled))
            run.evaluate(count, policy, test_set)
    run.close()


if __name__ == "__main__":
    main(*parse_command(defaults, sys.argv[1:], __doc__, arguments.GPU_GIB))
