"""What a run measures of its latent actions before, during and after stage 1. common/evaluation.py has the metrics."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from torch import Tensor, nn

from common import evaluation
from common.data import Batch, Dataset
from common.run import Run


@dataclass
class Probes:
    """size: transitions of each split during training; before and after it, ten times as many."""

    run: Run
    model: nn.Module
    encode: Callable[[Batch], Tensor]
    fields: list[str]
    train_set: Dataset
    test_set: Dataset
    size: int

    def __post_init__(self) -> None:
        self.device = next(self.model.parameters()).device
        self.inputs = self.encode, self.train_set, self.test_set, self.fields, self.device

    def untrained(self) -> None:
        with evaluation.calibrated(self.model, self.encode, self.train_set, self.fields):
            self.run.once("untrained", lambda: self.measure(is_trained=False))

    def interim(self) -> dict[str, Any]:
        self.model.eval()  # else batch norm would learn from held-out frames
        metrics = evaluation.interim_probe(*self.inputs, self.size)
        self.model.train()
        return metrics

    def trained(self) -> None:
        self.run.once("trained", lambda: self.measure(is_trained=True))

    def measure(self, is_trained: bool) -> dict[str, Any]:
        metrics = evaluation.probe(*self.inputs, most=10 * self.size)
        if self.test_set.render == "video" and metrics.get("nmse") is not None:
            self.record_columns(is_trained)
        return metrics

    def record_columns(self, is_trained: bool) -> None:
        """The error of each action column of recordings. NMSE averages over them, also over those of idle joints."""
        from extras.column_probe import ColumnProbe, describe, verdict  # only here: scikit-learn is slow to import

        run = self.run
        probe = ColumnProbe(self.encode, self.fields, self.train_set, self.test_set, self.device, 10 * self.size)
        steps = max(getattr(self.model, "decoder_offset", 1), self.test_set.offset)
        if not is_trained:
            run.record(untrained_columns=probe.measure(steps))
            return
        errors = probe.measure(steps, run.dir / "actions.png")
        control = probe.without_future().measure(steps)
        run.record(trained_columns=errors, trained_columns_without_future=control)
        readings = {"trained": errors, "untrained": run.result.get("untrained_columns", {}), "no future": control}
        if (in_view := probe.in_view()) and (errors_in_view := in_view.measure(steps)):
            share = len(in_view.tested) / len(probe.tested)
            print(f"The agent is in view in {share:.0%} of the test transitions, which also get a probe of their own")
            run.record(trained_columns_in_view=errors_in_view, share_in_view=share)
            readings["in view"] = errors_in_view
        if errors:
            run.record(column_verdict=verdict(readings))
            print(f"{describe(readings, probe.columns)}\nLook at {run.dir / 'actions.png'}", flush=True)
