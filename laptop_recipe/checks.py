"""What the recipe checks in a run. `common/` calls it, also for a copy of a script, as the flags' `recipe_checks`."""

from __future__ import annotations

from typing import Any

from torch import nn

from common.cli import UserError
from common.data import Dataset
from common.run import Run
from laptop_recipe import cloning, probes, signatures


class Checks:
    """The checks of all five methods."""

    probe_recordings = staticmethod(probes.record_columns)

    def check_flags(self, args: Any) -> None:
        cloning.check(args, args.decode_first, "--decode-first")

    def check_data(self, args: Any, train_set: Dataset) -> None:
        cloning.check_masks(args, train_set)

    def check_networks(self, run: Run, model: nn.Module, policy: nn.Module) -> None:
        """UserError if a stage that has yet to begin would train our network in place of an edited one."""
        args, begun = run.args, {stage.partition("-")[0] for stage in run.result.get("stages", {})}
        for path, network in model.named_modules():
            substitute = vars(network).pop("substitute", None)  # a network that kept it could not be pickled
            if substitute and "lam" not in begun and not substitute.paper.matches(substitute.replaced):
                name = path.partition(".")[0]
                way_on = f"construct yours in LatentActionModel, as `self.{name} = ...` without `networks`"
                raise refusal(run, name, way_on)
        substitute = vars(policy).pop("substitute", None)
        if args.stages == "all" and "policy" not in begun and (substitute or args.decode_first):
            if not signatures.POLICY.matches(substitute.replaced if substitute else type(policy)):
                way_on = "keep the paper's Encoder as the policy, and edit the recipe's HistoryPolicy"
                raise refusal(run, "policy", way_on)


class WarpChecks(Checks):
    """The checks of LAPO and MaskLAM."""

    def check_data(self, args: Any, train_set: Dataset) -> None:
        super().check_data(args, train_set)
        # A window has no frames between t+1 and t+k-2, and the Lucas-Kanade method cannot follow a large step.
        if args.part_motion and args.max_offset > 4:
            print(
                f"warning: --part-motion measures single steps only up to --max-offset 4. With {args.max_offset}, it "
                f"takes {args.max_offset - 3} of them as one, and misses motion of more than about two pixels in that "
                "time"
            )

    def check_networks(self, run: Run, model: nn.Module, policy: nn.Module) -> None:
        """Also refuses a flag that the IDM which a copy has assigned would ignore."""
        super().check_networks(run, model, policy)
        args, idm = run.args, getattr(model, "idm", nn.Identity())
        if (args.idm_mask or args.latent_tanh) and not any(hasattr(layer, "has_options") for layer in idm.modules()):
            raise UserError("--idm-mask and --latent-tanh need an IDM from `networks`; write them into your own")
        if args.part_motion and not hasattr(idm, "forecast_loss"):
            raise UserError("--part-motion is an IDM of its own, and your script assigns another")


def refusal(run: Run, name: str, way_on: str) -> UserError:
    cause, own = ("--laptop", "Give --quick instead") if run.args.laptop else ("The recipe's flags", "Leave them out")
    return UserError(
        f"{run.script.name}: {cause} would replace your `{name}`, which differs from the paper's. "
        f"{own}, or {way_on} (docs/variants.md)"
    )
