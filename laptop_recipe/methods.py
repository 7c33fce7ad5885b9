"""All that a script calls as `recipe`: a class for each method. It gets the script's own parts as arguments.

Each script makes an instance, so `recipe.WarpModel = MyWarp` in a copy replaces that network for this copy alone.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, nn

from common.arguments import given_fields
from common.cli import UserError, has_switch
from laptop_recipe import blocks, cloning, edits, flags, laof_networks, networks, policy, presets, probes
from laptop_recipe.editions import first_edition, second_edition
from laptop_recipe.keypoint_flow import Keypoints, KeypointWarp
from laptop_recipe.overrides import build
from laptop_recipe.part_motion import PartMotion
from laptop_recipe.slot_starts import load_best_start


class Recipe:
    """What all methods and the baselines have.

    edition: that of the script. A copy keeps its number, and so its flags and its preset.
        2 added the settings by task, and has other presets of LAOM-Labels, LAOF and LAPO-Slots.
        3 has other presets of LAOM-Labels and LAPO-Slots on the Control Suite.
    """

    edition = 1
    Flags: type = flags.MethodFlags
    added_flags: tuple[type, ...] = (flags.ControlFlags,)  # by edition 2
    tables = presets.Preset()
    Patches = blocks.Patches
    HistoryPolicy = policy.HistoryPolicy
    DecodeFirst = policy.DecodeFirst
    check_masks = staticmethod(cloning.check_masks)
    describe_networks = staticmethod(edits.describe_networks)
    record_columns = staticmethod(probes.record_columns)
    action_error = staticmethod(policy.action_error)

    def __init__(self, edition: int = 1) -> None:
        self.edition = edition
        if edition >= 2:
            self.Flags = flags.with_flags(self.Flags, *self.added_flags)
        else:
            self.tables = first_edition(self.tables)
        if edition == 2:
            self.tables = second_edition(self.tables)

    def preset(self, env: str, argv: Sequence[str] = ()) -> dict[str, Any]:
        """What --laptop changes on a task. argv: the words of the command, if there is one."""
        # The tuned values were found for the default IDM.
        has_keypoints = has_switch([*argv], "keypoint_flow")
        is_tuned = not (has_keypoints or has_switch([*argv], "part_motion"))
        tables = self.tables if is_tuned else replace(self.tables, tuned={}, tasks={})
        changes = tables.merged(env, by_task=self.edition >= 2)
        if "weight_decay" in given_fields(argv) and "lam_weight_decay" not in self.tables.lam:
            changes.pop("lam_weight_decay", None)  # so that the given one also applies to stage 1
        return changes | (presets.KEYPOINTS if has_keypoints else {})

    def check(self, args: Any) -> None:
        cloning.check(args, args.decode_first, "--decode-first")

    def censor(self, predicted: Tensor, action: Tensor) -> Tensor:
        return cloning.censor(predicted, action)

    def stages(
        self,
        trunks: dict,
        decoder: type,
        init: Callable,
        train: Callable,
        train_decoder: Callable | None = None,
        error: Callable = policy.action_error,
    ) -> policy.DecodeFirst:
        """Stages 2 and 3 of --decode-first."""
        parts = self.HistoryPolicy, trunks, decoder, init, train, train_decoder, vars(self)
        return build(self.DecodeFirst, *parts, error=error)


class LapoRecipe(Recipe):
    Flags: type = flags.LapoFlags
    tables = presets.LAPO
    FrameCodes = networks.FrameCodes
    Keypoints = Keypoints
    PartMotion = PartMotion
    WarpModel = networks.WarpModel
    KeypointWarp = KeypointWarp
    PatchDecoder = networks.PatchDecoder
    whole_window = staticmethod(networks.whole_window)
    newest_frame = staticmethod(networks.newest_frame)
    with_target = staticmethod(networks.with_target)

    def idm(self, args: Any, channels: int, size: int, trunks: dict) -> nn.Module:
        """The IDM of --laptop, or one of its two options."""
        idm: nn.Module
        if args.keypoint_flow:
            idm = self.Keypoints(channels, args.idm_scale, args.latent_dim)
        elif args.part_motion:
            flags.warn_of_long_offset(args.max_offset)
            idm = self.part_motion(args, channels, size)
        else:
            idm = build(self.FrameCodes, channels, args, size, trunks=trunks)
        return reading_windows(idm)

    def part_motion(self, args: Any, channels: int, size: int) -> nn.Module:
        return self.PartMotion(channels, args.idm_scale, size, args.latent_dim)

    def fdm(self, args: Any, size: int) -> nn.Module:
        """The FDM of --warp."""
        fdm = (self.KeypointWarp if args.keypoint_flow else self.WarpModel)(args.fdm_scale, size, args.latent_dim)
        vars(fdm)["reads_newest_frame"] = True
        return fdm

    def flags_in_use(self, args: Any, model: Any) -> Any:
        """The arguments without the flags of networks that a copy has replaced. Its own then get the paper's inputs."""
        unused = []
        if not any(getattr(layer, "reads_window", False) for layer in model.idm.modules()):
            unused += ["frame_codes", "keypoint_flow", "part_motion"]
        if not any(getattr(layer, "reads_newest_frame", False) for layer in model.fdm.modules()):
            unused += ["warp"]
        if any(getattr(args, name) for name in unused):
            args = copy.copy(args)
            vars(args).update(dict.fromkeys(unused, False))
        return args

    def added_loss(self, model: Any, z: Tensor, args: Any) -> Tensor | float:
        """The term of --part-motion."""
        return model.idm.forecast_loss(z) if args.part_motion else 0.0


class MaskLamRecipe(LapoRecipe):
    Flags = flags.MaskLamFlags
    tables = presets.MASKLAM

    def part_motion(self, args: Any, channels: int, size: int) -> nn.Module:
        return self.PartMotion(channels, args.idm_scale, size, args.latent_dim, args.idm_mask)

    def added_loss(  # type: ignore[override]
        self, model: Any, z: Tensor, prediction: Tensor, mask: Tensor, args: Any
    ) -> Tensor | float:
        """The terms of --predict-mask and --part-motion. No preset has either."""
        loss: Tensor | float = 0.0
        if args.predict_mask:  # cross-entropy; the predicted mask is in [-1/2, 1/2], as colors are
            likelihood = torch.where(mask > 0.5, 0.5 + prediction[:, 3:], 0.5 - prediction[:, 3:])
            loss = -args.predict_mask * likelihood.clamp(min=1e-6).log().mean()
        return loss + super().added_loss(model, z, args)


class LaomRecipe(Recipe):
    Flags = flags.LaomFlags
    tables = presets.LAOM
    code_networks = staticmethod(networks.code_networks)

    def networks(self, args: Any, size: int, trunks: dict) -> tuple[nn.Module, ...]:
        """The encoder, action head and observation head of --frame-codes."""
        return build(self.code_networks, args, size, trunks=trunks)

    def embed_window(self, model: Any, window: Tensor) -> tuple[Tensor, Tensor]:
        """With those networks: z (B, d_z) of windows (B, F, 3, H, W), and the codes of the current stack."""
        codes = model.encoder(window.flatten(0, 1)).unflatten(0, window.shape[:2])
        current = codes[:, networks.CURRENT]
        changes = torch.cat([current, codes[:, networks.LATER]], dim=1).diff(dim=1)
        return model.action_head(torch.cat([codes[:, 2], changes.flatten(1)], dim=1)), current.flatten(1)


class LaofRecipe(Recipe):
    Flags = flags.LaofFlags
    tables = presets.LAOF
    FrameCodes = laof_networks.FrameCodes
    WarpModel = laof_networks.WarpModel
    FlowMLP = laof_networks.FlowMLP

    def idm(self, args: Any, size: int, trunks: dict) -> nn.Module:
        """The IDM of --frame-codes."""
        return reading_windows(build(self.FrameCodes, args, size, trunks=trunks))


class SlotsRecipe(Recipe):
    Flags = flags.SlotsFlags
    added_flags = (flags.StartFlags, flags.ControlFlags)
    tables = presets.SLOTS
    load_best_start = staticmethod(load_best_start)

    def keep_first_blocks(self, vit: Any, args: Any) -> None:
        """Shortens a Vision Transformer to --dino-blocks."""
        if not 1 <= args.dino_blocks <= len(vit.blocks):
            raise UserError(f"--dino-blocks {args.dino_blocks}: take 1 to {len(vit.blocks)} of {args.dino_model}")
        vit.blocks = vit.blocks[: args.dino_blocks]

    def standardize(self, features: Tensor) -> Tensor:
        """Standardizes (B, N, F) over the patches. An early block's features are small, and a few of them dominate."""
        features = features - features.mean(1, keepdim=True)
        variance = features.square().sum(1, keepdim=True) / (features.shape[1] - 1)  # `std` is slow along this axis
        return features / (variance.sqrt() + 1e-6)

    def with_gelu(self, idm: nn.Module, latent_dim: int) -> nn.Module:
        """The IDM of --latent-gelu."""
        return nn.Sequential(idm, nn.LayerNorm(latent_dim, elementwise_affine=False), nn.GELU())


def reading_windows(idm: nn.Module) -> nn.Module:
    """Marks an IDM that takes whole windows (B, F, C, H, W), and not the paper's stacks."""
    vars(idm)["reads_window"] = True
    return idm
