"""Behavior cloning on the labelled transitions alone: what the labels give without the videos.

    python -m baselines.bc --env cheetah-run --num-labels 2000

Labels, network and rollouts are those of the method scripts with the same flags, and it trains as long as their policy.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial

import torch

from baselines import arguments
from baselines.arguments import Args
from baselines.skeleton import laptop_stages
from baselines.supervised import Policy, fit, labelled_batches, open_labelled
from common import evaluation
from common.command import parse_command
from common.device import get_device
from common.run import Run
from laptop_recipe import cloning

LAPTOP_TUNED = {"humanoid-walk": {"action_gain": 2.0}}  # behavior cloning needs more than MaskLAM


def defaults(env: str, quick: bool, laptop: bool = False, argv: Sequence[str] = ()) -> Args:
    changes = arguments.task_defaults(env, quick, laptop, argv)
    if laptop:
        changes |= LAPTOP_TUNED.get(env, {})
    return Args(**changes)


def main(args: Args, default: Args | None = None) -> None:
    device = get_device(args.device)
    train_set, test_set = open_labelled(args)
    run = Run(args, default or defaults(args.env, args.quick, args.laptop), __file__, train_set, has_lam=False)
    if run.is_finished(args):
        return
    evaluation.check(train_set, test_set, args)

    stages = laptop_stages()
    for count in run.budgets_left(args):
        labelled = train_set.labelled(count, args.seed)
        if args.encoder == "patch":
            actions = cloning.targets(train_set, labelled)
            stages.clone_actions(run, args, count, actions, train_set, test_set)
            continue
        torch.manual_seed(args.seed)
        policy = Policy(train_set, args.policy_scale, args.latent_dim, device, args.encoder)
        fit(run, args, f"policy-{count}", policy, partial(labelled_batches, train_set, labelled, args, device))
        run.evaluate(count, policy, test_set)
    run.close()


if __name__ == "__main__":
    main(*parse_command(defaults, sys.argv[1:], __doc__, arguments.GPU_GIB))
