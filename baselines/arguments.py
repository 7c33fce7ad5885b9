"""The flags of the method scripts that apply without latent actions, with MaskLAM's defaults."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Literal

from common.run.flags import RunFlags
from common.tasks import is_meta_world
from laptop_recipe import flags
from laptop_recipe.methods import Recipe

recipe = Recipe()


@dataclass
class Args(flags.PolicyFlags, RunFlags):
    env: str = "cheetah-run"
    """task to train on, see common/tasks.py; or the name of a dataset that import_data.py made"""
    seed: int = 1
    """seed of the initial weights, the order of the data and the choice of labels"""
    quick: bool = False
    """small networks and a short schedule for a CPU with two cores; the code path stays the same"""
    distractors: bool = True
    """train and evaluate on the distractor render; --no-distractors takes the clean one"""
    num_labels: tuple[int, ...] = (128_000,)
    """labelled transitions, drawn by whole episodes; several budgets train and evaluate a policy each"""
    latent_dim: int = 128
    """width of the layer that holds the latent action in the methods' policy"""
    policy_scale: int = 4
    """channel multiplier of the policy's encoder"""
    batch_size: int = 512
    """transitions in one update, all stages"""
    policy_epochs: float = 2
    """policy: as many updates as this many passes over the whole train split have"""
    policy_updates: int | None = None
    """policy: updates; None: from --policy-epochs"""
    policy_lr: float = 4e-4
    """policy: peak learning rate"""
    policy_clip: float = math.inf
    """policy: largest norm of the gradient"""
    weight_decay: float = 0.01
    """decoupled weight decay of AdamW"""
    eval_episodes: int = 100
    """episodes of the policy on held-out backgrounds"""
    eval_steps: int | None = None
    """steps per episode; None: the task's"""
    encoder: Literal["impala", "strided", "patch"] = "impala"
    """impala: the paper's; strided: that of linear_lam.py, with its augmentation; patch: the recipe's policy"""
    swap_backgrounds: bool = False
    """give most labelled samples the surroundings of another train frame, outside the agent's mask"""
    mask_source: str = "gt"
    """masks of --swap-backgrounds, --crop and --input-mask. gt: the simulator's; sam or others: of make_masks.py"""

    # Not a flag here, but common/ reads it.
    stages: ClassVar[str] = "all"


DMW = {"batch_size": 128, "policy_epochs": 4, "policy_lr": 2e-4}
QUICK = {
    "policy_scale": 1,
    "batch_size": 32,
    "policy_updates": 300,
    "policy_lr": 1e-3,
    "num_labels": (5000,),
    "eval_episodes": 4,
    "eval_envs": 2,
    "log_every": 20,
    "checkpoint_minutes": 1,
}
QUICK_DMW = {"policy_updates": 200, "eval_steps": 250}
GPU_GIB = {"dcs": 9.0, "dmw": 10.0}  # MaskLAM's, so that the baselines run --laptop on the same GPUs


def task_defaults(env: str, quick: bool, laptop: bool = False, argv: Sequence[str] = ()) -> dict[str, Any]:
    """What differs from the defaults of `Args` on a task."""
    changes: dict[str, Any] = {"env": env, "quick": quick, "laptop": laptop}
    if is_meta_world(env):
        changes |= DMW
    if quick:
        changes |= QUICK
    if quick and is_meta_world(env):
        changes |= QUICK_DMW
    if laptop:
        preset = recipe.preset(env, argv)
        changes |= {name: value for name, value in preset.items() if hasattr(Args, name)}
    return changes
