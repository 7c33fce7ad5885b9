"""The bookkeeping of a training loop: resuming, the progress bar, logs and checkpoints."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from torch import Tensor, nn, optim
from tqdm import tqdm

from common.advice import duration
from common.run import Run

LONG_STAGE = 1000  # updates from which a stage says how long it will take


@dataclass
class Progress:
    """Loads a stage's last checkpoint into model and optimizer. `steps` are the updates that are left, from `start`.

    probe: further numbers to log, which are measured ten times.
    """

    run: Run
    args: Any
    stage: str
    model: nn.Module
    optimizer: optim.Optimizer
    updates: int
    batch_size: int
    probe: Callable[[], dict[str, Any]] = dict

    def __post_init__(self) -> None:
        saved = self.run.load(self.stage) or {"step": 0, "seconds": 0.0}
        self.start = self.logged = saved["step"]
        if self.start:
            self.model.load_state_dict(saved["model"])
            if self.start < self.updates:
                self.optimizer.load_state_dict(saved["optimizer"])
        self.intervals = 0  # that were logged since the start or resume
        self.sums: dict[str, Tensor] = {}
        self.log_time = self.save_time = time.monotonic()
        self.begin = self.log_time - saved["seconds"]
        left = range(self.start, self.updates)
        self.steps = tqdm(left, self.stage, self.updates, initial=self.start, unit="update", disable=None)

    def log_and_save(self, step: int, logs: dict[str, Tensor]) -> None:
        """Takes the values of update `step` (from 0). It waits for the device only when their means are due."""
        self.sums = {name: self.sums.get(name, 0) + value.detach() for name, value in logs.items()}
        done = step + 1
        is_tenth = done * 10 // self.updates > step * 10 // self.updates
        if done % self.args.log_every and not is_tenth:
            return
        means = {name: total.item() / (done - self.logged) for name, total in self.sums.items()}
        now = time.monotonic()
        speed = self.batch_size * (done - self.logged) / (now - self.log_time)
        self.steps.set_postfix(loss=means["loss"])
        self.run.log(self.stage, done, means | {"samples_per_s": speed})
        self.intervals += 1
        if self.intervals == 2 and self.updates - done >= LONG_STAGE:  # the first interval includes compiling
            left = duration((self.updates - done) * self.batch_size / speed)
            tqdm.write(f"{self.stage}: {self.updates:,} updates, about {left} left at this speed")
        if is_tenth and (metrics := self.probe()):
            self.run.log(self.stage, done, metrics)
        if done == self.updates or now - self.save_time > 60 * self.args.checkpoint_minutes:
            state = {"model": self.model.state_dict(), "step": done, "seconds": now - self.begin}
            if done < self.updates:
                state["optimizer"] = self.optimizer.state_dict()
            self.run.save(self.stage, state)
            self.save_time = now
        self.sums, self.logged, self.log_time = {}, done, time.monotonic()
