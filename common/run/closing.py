"""The last lines of a run: its main results in plain words, and the files to open."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from common.tasks import TRIVIAL_POLICIES

SCORES = {"success_rate": ("success rate", ".0%"), "return": ("return", ".0f"), "open_loop": ("open-loop NMSE", ".3f")}
FILES = {
    "policy-*.mp4": "the policy's first episodes",
    "world_model.png": "held-out frames and the model's predictions",
    "slots.png": "what each slot attends to",
    "actions.png": "true and probed actions",
    "curves.png": "the learning curves",
    "result.json": "all metrics",
}


def number(metrics: object, name: str) -> float | None:
    """A scalar metric, if it was measured. A user's script may have recorded anything under our names."""
    value = metrics.get(name) if isinstance(metrics, dict) else None
    return value if isinstance(value, float) else None


def describe_score(metrics: Any) -> str | None:
    for name, (title, style) in SCORES.items():
        if (score := number(metrics, name)) is not None:
            text = f"{title} {score:{style}}"
            if interval := metrics.get(f"{name}_ci95"):
                text += f" (95% CI {interval[0]:{style}} to {interval[1]:{style}})"
            if (relative := number(metrics, "normalised_data")) is not None:
                text += f", {relative:.2f} of the dataset's expert"
            for policy in TRIVIAL_POLICIES:
                if (floor := number(metrics, f"{policy}_{name}")) is not None:
                    relative = number(metrics, f"{policy}_normalised_data")
                    text += f"; {policy.replace('_', ' ')} get {floor:{style}}"
                    text += "" if relative is None else f" ({relative:.2f})"
            return text
    return None


def nmse_warning(trained: object) -> str | None:
    """What to say if the linear probe of a trained model is worse than chance."""
    if (nmse := number(trained, "nmse")) is None or not nmse > 1:
        return None
    return (
        "the NMSE is above 1, so z predicts the test actions worse than their mean does; check the masks and "
        "episodes.png, and train longer or on more episodes"
    )


def closing_lines(folder: Path, result: dict[str, Any]) -> Iterator[str]:
    """The lines for a run's folder and the content of its result.json."""
    if (nmse := number(result.get("trained"), "nmse")) is not None:
        untrained = number(result.get("untrained"), "nmse")
        control = "" if untrained is None else f", against {untrained:.3f} untrained"
        yield f"Linear-probe NMSE: {nmse:.3f}{control} (0 is perfect, and 1 is chance)"
    if warning := nmse_warning(result.get("trained")):
        yield f"warning: {warning}"
    for name, metrics in result.items():
        if (match := re.fullmatch(r"policy-(\d+)", name)) and (score := describe_score(metrics)):
            yield f"Policy from {int(match[1]):,} labels: {score}"
    if unused := result.get("unused_edits"):
        yield f"These results do not use your edit of {', '.join(unused)}"
    for pattern, content in FILES.items():
        for path in sorted(folder.glob(pattern)):
            yield f"Open {path} for {content}"
    if verdict := result.get("column_verdict"):  # of recordings, where idle joints can hide the result in NMSE
        yield str(verdict)
