"""A run's metrics as lines of metrics.jsonl and as text."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

from common.cli import writing

DEAD_GRADIENT = 1e-12  # a norm far below the epsilon of AdamW, so that no weight moves


def format_metrics(metrics: dict[str, Any]) -> str:
    """The scalar metrics in one line, with their confidence intervals, why some are null, and any warning."""
    parts = []
    for name, value in metrics.items():
        if isinstance(value, float):
            parts.append(f"{name} {value:.4g}")
            if interval := metrics.get(f"{name}_ci95"):
                parts[-1] += f" (95% CI {interval[0]:.4g} to {interval[1]:.4g})"
        elif reason := metrics.get(f"{name}_reason"):
            parts.append(f"{name} not measured ({reason})")
    return "; ".join(filter(None, [", ".join(parts), metrics.get("warning")]))


def without_nan(metrics: dict[str, Any], reason: str | None = None) -> dict[str, Any]:
    """With null and a reason in place of each metric that is, or holds, an infinite number or NaN: JSON has neither."""
    cleaned = dict(metrics)
    for name, value in metrics.items():
        numbers = value if isinstance(value, list) else [value]
        if any(isinstance(number, float) and not math.isfinite(number) for number in numbers):
            cleaned |= {name: None, f"{name}_reason": reason or "it is not finite"}
    return cleaned


def dead_stages(metrics: list[dict[str, Any]]) -> dict[str, str]:
    """A warning for each stage whose last logged gradient is zero, from the lines of metrics.jsonl."""
    warnings: dict[str, str] = {}
    for line in (line for line in metrics if "gradient" in line):
        stage = line["stage"]
        if line["gradient"] < DEAD_GRADIENT:
            cause = f"its gradient is zero from update {line['step']:,} on, so its metrics mean nothing"
            advice = f"try a lower --{stage.partition('-')[0]}-lr, and check the loss and the masks"
            warnings.setdefault(stage, f"stage {stage} is dead: {cause}; {advice}")
        else:
            warnings.pop(stage, None)
    return warnings


def append_line(path: Path, values: dict[str, Any]) -> None:
    """Appends a line of JSON, which starts on a new line even if the last one is torn."""
    with writing(path), open(path, "ab+") as file:
        file.seek(max(file.tell() - 1, 0))
        separator = "" if file.read(1) in (b"", b"\n") else "\n"
        file.write(f"{separator}{json.dumps(values)}\n".encode())


def read_metrics(run_dir: Path) -> list[dict[str, Any]]:
    """The lines of metrics.jsonl, one for each stage and step: what was logged last counts."""
    lines: dict[tuple[str, int], dict[str, Any]] = {}
    path = run_dir / "metrics.jsonl"
    for text in path.read_bytes().splitlines() if path.exists() else []:
        try:
            line = json.loads(text)
        except ValueError:  # torn by a power cut or a full disk
            continue
        lines.setdefault((line["stage"], line["step"]), {}).update(line)
    return list(lines.values())
