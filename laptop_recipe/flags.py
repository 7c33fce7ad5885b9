"""The flags that each script's Args inherits, and the preset --laptop.

Users' copies inherit them too, and may have any other name as a field. So a new setting becomes a field of the scripts,
which pass it as a parameter, or of a new class that released copies do not inherit.
"""

from __future__ import annotations

import copy
import sys
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Annotated, Any, Literal

import torch
import tyro

from common.arguments import given_fields
from common.cli import UserError, has_switch
from common.tasks import TASKS


@dataclass
class RunFlags:
    """Where and how a run executes. It may resume with other values."""

    eval_envs: int = 20
    """environments that run side by side, a process each"""
    data_dir: Path = Path("data")
    """folder of the datasets"""
    runs_dir: Path = Path("runs")
    """folder of the runs"""
    clips_dir: Path | None = None
    """folder of the clips that made the dataset, if they are elsewhere now"""
    variant: str = ""
    """name of the run's folder; empty: made from the arguments that differ from the defaults"""
    device: str = "auto"
    """cuda, cuda:N or cpu; auto takes the GPU if there is one"""
    compile: bool = torch.cuda.is_available()
    """torch.compile the loss"""
    log_every: int = 100
    """updates between two lines of metrics"""
    checkpoint_minutes: float = 5
    """time between two checkpoints; a rerun resumes from the last one"""
    track: bool = False
    """send metrics, results and figures to Weights & Biases too"""
    wandb_project_name: Annotated[str | None, tyro.conf.arg(aliases=["--wandb-project"])] = None
    """W&B project; None: WANDB_PROJECT, or latent-actions"""
    wandb_entity: str | None = None
    """W&B team or user; None: WANDB_ENTITY, or your default"""
    capture_video: bool = False
    """save the first evaluation episodes as policy-<labels>.mp4, also of a finished run"""


@dataclass
class LaptopFlags:
    """The parts of the recipe that all methods have."""

    laptop: bool = False
    """our recipe, not the paper's: small networks and a schedule that give a working policy on two cores"""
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


@dataclass(kw_only=True)
class PolicyFlags:
    """Options of the recipe's policy. Copies of the scripts up to 0.31.0 do not inherit them."""

    find_floor: bool = False
    """with --policy-mask: reduce the scenery to the floor, and show all of it even if its color changes"""
    relabel_rounds: int = 0
    """with --pretrain-encoder: how often an IDM on the encoder's codes corrects the inferred actions"""


def policy_flags(args: Any) -> PolicyFlags:
    """The arguments if they inherit these flags, or else the defaults: a field of the same name is the user's own."""
    return args if isinstance(args, PolicyFlags) else PolicyFlags()


# With those of stage 1, which only some scripts declare.
RECIPE_FLAGS = {field.name for field in (*fields(LaptopFlags), *fields(PolicyFlags))}
RECIPE_FLAGS |= {"warp", "frame_codes", "predict_later", "lam_size", "lam_weight_decay", "idm_mask", "part_motion"}
RECIPE_FLAGS |= {"flow_transitions", "dino_blocks", "standardize_features", "latent_gelu", "keypoint_flow"}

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

# Stage 1 of LAPO and MaskLAM.
WARP_LAM: dict[str, Any] = {"warp": True, "frame_codes": True, "predict_later": True, "max_offset": 4, "lam_size": 64}
WARP_LAM |= {"idm_scale": 1, "fdm_scale": 1, "batch_size": 32, "lam_lr": 3e-3}
WARP_SUITES = {  # only in copies of the scripts up to 0.29.1
    "dcs": {"latent_dim": 1024, "probe_size": 2400, "lam_updates": 1800, "batch_size": 64},
    "dmw": {"latent_dim": 512, "probe_size": 1000, "lam_updates": 2000},
}

# Users' copies of a script read the tables above, so their values stay. Today's scripts pass these changes to `preset`.
REVISION: dict[str, dict[str, Any]] = {
    "all": {"compile": False},  # compiling would take longer than these small networks train
    "dcs": {"num_labels": (4000,), "decoder_updates": 4000, "policy_updates": 7000, "eval_envs": 4},
    "dmw": {"decoder_updates": 4000},
}
UNEDITED = copy.deepcopy({"LAPTOP": LAPTOP, "LAPTOP_DCS": LAPTOP_DCS, "LAPTOP_DMW": LAPTOP_DMW})


class Tuned(dict[str, dict[str, Any]]):
    """By suite, the settings of stage 1 that won a method's search. lam: the table whose values they replace."""

    def __init__(self, lam: dict[str, Any], **suites: dict[str, Any]) -> None:
        super().__init__(suites)
        self.untuned = dict(lam)


def preset(
    env: str,
    lam: dict[str, Any],
    suites: dict[str, Any],
    script: dict | None = None,
    revision: dict | None = None,
    tuned: Tuned | None = None,
) -> dict[str, Any]:
    """What --laptop changes on a task. lam, suites: a method's own changes, everywhere and by suite.

    script: its globals, where LAPTOP, LAPTOP_DCS and LAPTOP_DMW may be replaced. If the script is run as a command
        with --keypoint-flow, its KEYPOINT_LAM applies too.
    revision: changes to these three tables. A value that a method or a program has set overrules them.
    tuned: a program's value overrules these too. They were found for the default IDM, so a command with
        --keypoint-flow or --part-motion does not get them.
    """
    suite = TASKS[env].suite if env in TASKS else ""
    suite_table = f"LAPTOP_{suite.upper()}"
    tables = globals() | (script or {})
    changes = tables["LAPTOP"] | lam | {"crop": False}  # outside the Control Suite it would cut off objects
    changes |= tables.get(suite_table, {})
    if revision:
        unedited = UNEDITED["LAPTOP"] | UNEDITED.get(suite_table, {})
        for name, value in (revision["all"] | revision.get(suite, {})).items():
            if name not in lam and changes.get(name) == unedited.get(name):
                changes[name] = value
    words = sys.argv[1:] if tables["__name__"] == "__main__" else []
    if tuned and not (has_switch(words, "keypoint_flow") or has_switch(words, "part_motion")):
        has_decay = "weight_decay" in given_fields(words) or "weight_decay" in suites.get(suite, {})
        has_decay |= changes.get("weight_decay") != UNEDITED["LAPTOP"]["weight_decay"]
        for name, value in tuned.get(suite, {}).items():
            # A chosen weight decay also applies to stage 1, unless the method's table has one for it.
            is_chosen = name == "lam_weight_decay" and name not in lam and has_decay
            if changes.get(name) == tuned.untuned.get(name) and not is_chosen:
                changes[name] = value
    changes |= suites.get(suite, {})
    if has_switch(words, "keypoint_flow"):
        changes |= tables.get("KEYPOINT_LAM", {})
    return changes


def check_networks(lam_size: int | None, frame_codes: bool, batch_size: int) -> None:
    """UserError if the networks of stage 1 cannot take these sizes."""
    if lam_size is not None and (lam_size < 8 or lam_size % 8):
        raise UserError(f"--lam-size {lam_size}: must be a positive multiple of 8")
    if frame_codes and batch_size < 2:
        raise UserError(f"--batch-size {batch_size}: the batch norm of --frame-codes needs at least 2")


def check_keypoint_flow(is_on: bool, warp: bool, predict_later: bool, latent_dim: int) -> None:
    if is_on and not (warp and predict_later and latent_dim % 8 == 0):
        raise UserError(
            "--keypoint-flow needs --laptop's --warp and --predict-later, and a --latent-dim divisible by 8"
        )


def check_part_motion(is_on: bool, keypoint_flow: bool, predict_later: bool, latent_dim: int) -> None:
    if is_on and keypoint_flow:
        raise UserError("--part-motion and --keypoint-flow are two IDMs; take one")
    if is_on and not (predict_later and latent_dim >= 8):
        raise UserError("--part-motion needs --laptop's --predict-later, and a --latent-dim of at least 8")


def warn_of_long_offset(max_offset: int) -> None:
    """A window has no frames between t+1 and t+k-2, and the Lucas-Kanade method cannot follow a large step."""
    if max_offset > 4:
        print(
            f"warning: --part-motion measures single steps only up to --max-offset 4. With {max_offset}, it takes "
            f"{max_offset - 3} of them as one, and misses motion of more than about two pixels in that time"
        )
