"""Stands in for laptop_recipe/ where a script was copied with common/ alone: each of our additions is off."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from torch import nn

from common.cli import UserError
from common.networks import print_networks
from common.run.flags import RunFlags


@dataclass
class PaperFlags(RunFlags):
    laptop: bool = False
    """needs the folder laptop_recipe"""

    # The scripts read these. Without annotations, they are no flags.
    encoder = "impala"
    fdm_reduction = slots_starts = 1
    lam_size = lam_weight_decay = flow_transitions = dino_blocks = None
    decode_first = censored_loss = cpu_bfloat16 = frame_codes = warp = predict_later = keypoint_flow = False
    part_motion = idm_mask = predict_mask = latent_tanh = standardize_features = latent_gelu = False

    def __post_init__(self) -> None:
        """There is nothing to check."""


class NoRecipe:
    """Answers the calls that a script makes even without our flags."""

    Flags = PaperFlags
    Patches = record_columns = None

    def __init__(self, edition: int = 1) -> None:
        """The paper's flags are the same in all editions."""

    def preset(self, env: str, argv: Sequence[str] = ()) -> dict[str, Any]:
        raise UserError("--laptop needs the folder laptop_recipe; copy it too, or give --no-laptop")

    def check(self, args: Any) -> None:
        """The paper's flags need no check."""

    def check_masks(self, args: Any, train_set: Any) -> None:
        """The paper's policy needs no masks."""

    def flags_in_use(self, args: Any, model: nn.Module) -> Any:
        return args

    def added_loss(self, *inputs: Any) -> float:
        return 0.0

    def describe_networks(self, script: str, args: Any, model: nn.Module, policy: Any, decoder: Any) -> None:
        print_networks(**dict(model.named_children()), policy=policy, decoder=decoder)
