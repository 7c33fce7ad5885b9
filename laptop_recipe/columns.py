"""What a run on recordings says about each action column. NMSE averages over them, also over those of idle joints."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from torch import Tensor, nn

from common.data import Batch, Dataset
from common.run import Run


def report_columns(
    run: Run,
    model: nn.Module,
    encode: Callable[[Batch], Tensor],
    fields: list[str],
    train_set: Dataset,
    test_set: Dataset,
    max_samples: int,
    name: str,
    metrics: dict[str, Any],
) -> dict[str, Any]:
    """Passes on the metrics of the probe `name`. If it has an NMSE on recordings, records <name>_columns first."""
    if test_set.render != "video" or metrics.get("nmse") is None:
        return metrics
    from extras.column_probe import ColumnProbe, describe  # only here: scikit-learn is slow to import

    probe = ColumnProbe(encode, fields, train_set, test_set, next(model.parameters()).device, max_samples)
    steps = max(getattr(model, "decoder_offset", 1), test_set.offset)
    if name == "untrained":
        run.record(untrained_columns=probe.measure(steps))
    else:
        errors = probe.measure(steps, run.dir / "actions.png")
        control = probe.without_future().measure(steps)
        run.record(trained_columns=errors, trained_columns_without_future=control)
        readings = {"trained": errors, "untrained": run.result.get("untrained_columns", {}), "no future": control}
        if errors:
            print(f"{describe(readings, probe.columns)}\nLook at {run.dir / 'actions.png'}", flush=True)
    return metrics
