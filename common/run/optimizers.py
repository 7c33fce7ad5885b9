"""Refuses a training loop whose checkpoints would lack something that its optimizers change."""

from __future__ import annotations

import gc
import io
from collections.abc import Collection, Mapping
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

import numpy as np
import torch
from torch import nn, optim
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import register_optimizer_step_pre_hook
from torch.utils._pytree import tree_map_only

from common.cli import UserError


def plain_state(owner: Any) -> Any:
    """A `state_dict` whose NumPy scalars, such as a learning rate from `np.cos`, are Python's, so that it loads."""
    state = owner.state_dict()
    return state if isinstance(owner, nn.Module) else tree_map_only(np.generic, lambda number: number.item(), state)


def check_extras(extras: Mapping[str, Any]) -> None:
    """UserError for an object with which a checkpoint could not be written, or would not open."""
    for name, extra in extras.items():
        try:
            torch.save(plain_state(extra), file := io.BytesIO())
            file.seek(0)
            torch.load(file, map_location="cpu", weights_only=True)
        except Exception as error:  # its type depends on the object
            cause = "needs a state_dict() of only tensors, numbers and strings, which may be in lists and dicts"
            raise UserError(f'extras["{name}"] of Progress, a {type(extra).__name__}, {cause}') from error


def holds_state(saved: Any, optimizer: optim.Optimizer) -> bool:
    """Whether an object is this optimizer, or a wrapper that saves its state, as Lookahead does."""
    states = saved.state_dict().get("state", {}).values() if isinstance(saved, optim.Optimizer) else ()
    return saved is optimizer or any(state is next(iter(optimizer.state.values())) for state in states)


def is_scheduled(optimizer: optim.Optimizer) -> bool:
    """Whether one of torch's schedulers drives an optimizer. ReduceLROnPlateau leaves no mark on it."""
    schedulers = (each for each in gc.get_objects() if issubclass(type(each), LRScheduler))
    return any(getattr(scheduler, "optimizer", None) is optimizer for scheduler in schedulers)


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
        if optimizer.state and not any(holds_state(each, optimizer) for each in self.saved):
            return "state", "optimizer"
        weights = {weight for each in self.saved if isinstance(each, nn.Module) for weight in each.parameters()}
        if not all(weights.issuperset(group["params"]) for group in optimizer.param_groups):
            return "weights outside the model", "network"
        if is_scheduled(optimizer) and not any(getattr(each, "optimizer", None) is optimizer for each in self.saved):
            return "schedule", "scheduler"
        return None
