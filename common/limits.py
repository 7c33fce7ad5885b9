"""The values that flags may have: one table for all scripts, by the flag's name. Other flags are not checked."""

from __future__ import annotations

import dataclasses
import math
import os
import unicodedata
from numbers import Integral, Real
from pathlib import PurePath
from typing import Any, NamedTuple

from common.cli import UserError

MAX_NAME_BYTES = 200  # file systems allow 255, and temporary files add to a name


class Range(NamedTuple):
    """The numbers from `least` to `most`, without the ends that are `excluded`."""

    least: float
    most: float
    multiple_of: int | None = None
    excluded: tuple[float, ...] = ()

    def unmet(self, number: float) -> str | None:
        """What a number must be and is not, or None if it is in the range."""
        if isinstance(number, float) and math.isnan(number):
            return "a number"
        if number < self.least or (number == self.least and number in self.excluded):
            return f"{'above' if self.least in self.excluded else 'at least'} {self.least:,}"
        if number > self.most or number in self.excluded:
            return f"{'below' if self.most in self.excluded else 'at most'} {self.most:,}"
        return f"a multiple of {self.multiple_of}" if self.multiple_of and number % self.multiple_of else None


def by_name(*rows: tuple[str, Range]) -> dict[str, Range]:
    return {name: allowed for names, allowed in rows for name in names.split()}


COUNT = Range(1, 10**13)
COUNT_OR_ZERO = Range(0, 10**13)
POSITIVE = Range(0, 10**9, excluded=(0,))
NOT_NEGATIVE = Range(0, 10**9)
FINITE = Range(-(10**12), 10**12)
FRACTION = Range(0, 1)
SEED = Range(0, 2**32 - 1)
PROCESSES = Range(1, 4096)
FRAME_SIZE = Range(8, 4096, multiple_of=8)

# The flags of the scripts that make runs.
TRAINING_RANGES = by_name(
    ("seed eval_seed", SEED),
    ("lam_updates policy_updates decoder_updates slots_updates idm_updates keypoints_updates", COUNT),
    ("lam_epochs policy_epochs idm_epochs", POSITIVE),
    ("lam_lr policy_lr decoder_lr slots_lr idm_lr", NOT_NEGATIVE),
    ("lam_clip policy_clip decoder_clip slots_clip idm_clip", Range(0, math.inf, excluded=(0,))),
    ("lam_warmup policy_warmup slots_warmup weight_decay lam_weight_decay idm_weight_decay", NOT_NEGATIVE),
    ("batch_size policy_batch_size slots_batch_size", Range(1, 2**16)),
    ("num_labels lam_labels flow_transitions probe_size eval_episodes log_every", COUNT),
    ("eval_steps", COUNT_OR_ZERO),
    ("eval_envs", PROCESSES),
    ("checkpoint_minutes cache_gb", Range(0, math.inf)),
    # Networks
    ("latent_dim head_dim lam_dim slot_dim renderer_dim pca_components", Range(1, 2**14)),
    ("idm_scale fdm_scale policy_scale fdm_reduction", Range(1, 64)),
    ("world_model_width lam_blocks dino_blocks num_slots grid_size keypoints_count", Range(1, 1024)),
    ("slot_iterations slots_starts raft_iterations", Range(1, 1000)),
    ("probe_folds", Range(2, 1000)),
    ("relabel_rounds", Range(0, 1000)),
    # Frames
    ("max_offset offset history clip_steps", Range(1, 1000)),
    ("lam_size idm_size", FRAME_SIZE),
    ("raft_size", Range(128, 4096, multiple_of=8)),
    ("dino_image_size", Range(1, 4096)),
    ("keypoints_pixels", Range(1, 4096**2)),
    ("policy_shift idm_shift", Range(0, 512)),
    ("mask_dilation", Range(-512, 512)),
    ("occlusion", Range(0, 0.75)),
    # Losses
    ("label_weight flow_weight similarity_weight predict_mask", NOT_NEGATIVE),
    ("decoder_noise", NOT_NEGATIVE),
    ("similarity_temperature flow_scale action_gain policy_max_length", POSITIVE),
    ("target_rate", FRACTION),
)
# The flags of all other scripts. They are apart, so that a copy of a method script can give these names to its own.
TOOL_RANGES = by_name(
    ("seed", SEED),
    ("workers envs", PROCESSES),
    # Simulated data
    ("train_transitions test_transitions shard_transitions episode_length max_transitions", COUNT),
    ("image_size size", FRAME_SIZE),
    ("action_repeat", Range(1, 1000)),
    ("num_videos", Range(0, 100_000)),
    ("camera_scale color_scale strength", FRACTION),
    ("action_noise pushes", NOT_NEGATIVE),
    ("noise_correlation", Range(0, 1, excluded=(1,))),
    # Imports
    ("fps source_fps clip_seconds", POSITIVE),
    ("stride", COUNT),
    ("skip_frames", COUNT_OR_ZERO),
    ("test", FRACTION),
    ("log_start action_shift", FINITE),
    ("pixel_range", Range(-1e38, 1e38)),
    # Masks and labels
    ("box click negative_click", FINITE),
    ("resolution", Range(32, 4096, multiple_of=32)),
    ("label_episodes label_frames student_updates code_updates", COUNT),
    ("num_labels num_episodes", COUNT_OR_ZERO),
    # Evaluation and experiments
    ("episodes steps probe_size", COUNT),
    ("branches paper_episodes", COUNT_OR_ZERO),
    ("seeds trackers", Range(1, 1000)),
    ("jobs", Range(0, 100_000)),
)
# Flags whose text becomes part of a path.
TRAINING_NAMES = ("env", "variant", "mask_source", "actions")
TOOL_NAMES = ("env", "name", "mask_source", "branch_masks")


def check_name(flag: str, name: str) -> None:
    """UserError unless a name stays inside the folder that it is joined to, and prints on one line."""
    path = PurePath(name)
    if not name.strip() or not path.parts:
        raise UserError(f"{flag} {name!r}: the name is empty")
    if any(unicodedata.category(character) in ("Cc", "Cs", "Zl", "Zp") for character in name):
        raise UserError(f"{flag} {name!r}: a name cannot have line breaks or other control characters")
    if path.is_absolute() or ".." in path.parts:
        raise UserError(f"{flag} {name!r}: a name must stay inside its folder, so it cannot begin with / or have ..")
    if flag != "--variant" and len(os.fsencode(name)) > MAX_NAME_BYTES:  # a run shortens its variant
        raise UserError(f"{flag} {name[:40]}...: a name has at most {MAX_NAME_BYTES} bytes")


def check_number(flag: str, number: Any, allowed: Range, is_whole: bool) -> None:
    if is_whole and not isinstance(number, Integral):
        raise UserError(f"{flag} {number}: must be a whole number")
    if unmet := allowed.unmet(number):
        raise UserError(f"{flag} {number}: must be {unmet}")


def limits_of(args: Any) -> tuple[dict[str, Range], tuple[str, ...]]:
    """The ranges and the flags with names that apply to a script's arguments."""
    return (TRAINING_RANGES, TRAINING_NAMES) if hasattr(args, "variant") else (TOOL_RANGES, TOOL_NAMES)


def check_limits(args: Any) -> None:
    """UserError for the first number or name in a dataclass that is out of bounds. A flag's default never is."""
    ranges, names = limits_of(args)
    for field in dataclasses.fields(args):
        if "Suppress" in str(field.type):  # it is no flag: the script sets it
            continue
        flag, given = f"--{field.name.replace('_', '-')}", getattr(args, field.name)
        is_whole = "float" not in str(field.type)
        for value in given if isinstance(given, list | tuple) else [given]:
            if field.name in ranges and isinstance(value, Real) and value != field.default:
                check_number(flag, value, ranges[field.name], is_whole)
            if field.name in names and isinstance(value, str) and value != field.default:
                for name in value.split("+") if "mask" in field.name else [value]:
                    check_name(flag, name)
