"""--slots-starts: whether a slot binds to the agent depends on the initial weights, and shows early in training."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import torch
from torch import nn

from common.run import Run, read_checkpoint

START_UPDATES = 300  # of each start, unless --slots-updates is lower


def load_best_start(
    run: Run,
    args: Any,
    slots: nn.Module,
    init: Callable[[nn.Module], None],
    fit: Callable[[Any, str], None],
    rank: Callable[[], dict[str, Any]],
) -> None:
    """Briefly trains the stages slots-1, slots-2 and so on, and leaves `slots` with the weights of the best.

    fit: trains `slots` with these arguments, as the stage of this name.
    rank: the method's own probe of each slot, which reads only the labels of stage 1.
    """
    untrained = copy.deepcopy(slots.state_dict())
    short = replace(args, slots_updates=min(START_UPDATES, args.slots_updates))
    stages = [f"slots-{number}" for number in range(1, args.slots_starts + 1)]
    for index, stage in enumerate(stages):
        slots.load_state_dict(untrained)
        torch.manual_seed(args.seed * len(stages) + index)
        slots.apply(init)
        fit(short, stage)
        run.once(stage, rank)
    best = min(stages, key=lambda stage: min(run.result[stage]["nmse"]))
    slots.load_state_dict(read_checkpoint(run.dir / f"{best}.pt")["model"])
