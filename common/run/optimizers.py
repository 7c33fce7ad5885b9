"""Refuses a training loop whose checkpoints would lack something that its optimizers change."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from torch import nn, optim
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import register_optimizer_step_pre_hook

from common.cli import UserError


class OptimizerWatch:
    """Notices each optimizer that steps in the process, until it is closed. saved: what the checkpoints hold.

    An optimizer counts from its second update on, since one that is made anew in each update has nothing to lose.
    """

    def __init__(self, stage: str, saved: Collection[Any]) -> None:
        self.stage, self.saved = stage, saved
        self.updates: WeakKeyDictionary[optim.Optimizer, int] = WeakKeyDictionary()
        self.stepped = stepped = WeakSet[optim.Optimizer]()  # the hook outlives an error, so it keeps nothing alive
        self.close = register_optimizer_step_pre_hook(lambda optimizer, *_: stepped.add(optimizer)).remove

    def check_update(self) -> None:
        """UserError, with the line to write, if the update has changed something that a kill would lose."""
        for optimizer in self.stepped:
            self.updates[optimizer] = self.updates.get(optimizer, 0) + 1
            if self.updates[optimizer] == 2 and (lost := self.unsaved_part(optimizer)):
                self.close()
                raise UserError(
                    f"stage {self.stage} steps {type(optimizer).__name__}, and a resumed run would lose that "
                    f'optimizer\'s {lost[0]}; write Progress(..., extras={{"name": {lost[1]}}}) (docs/variants.md)'
                )
        self.stepped.clear()

    def unsaved_part(self, optimizer: optim.Optimizer) -> tuple[str, str] | None:
        """What the checkpoints lack of an optimizer's work, and a name for the object that has it."""
        if optimizer.state and not any(each is optimizer for each in self.saved):
            return "state", "optimizer"
        weights = {weight for each in self.saved if isinstance(each, nn.Module) for weight in each.parameters()}
        if not all(weights.issuperset(group["params"]) for group in optimizer.param_groups):
            return "weights outside the model", "network"
        is_scheduled = "initial_lr" in optimizer.param_groups[0]  # torch's schedulers add this key
        if is_scheduled and not any(isinstance(each, LRScheduler) for each in self.saved):
            return "schedule", "scheduler"
        return None
