"""The paper's tasks and numbers."""

from __future__ import annotations

from pathlib import Path

from common.cli import read_json
from common.tasks import is_meta_world

DCS = ["cheetah-run", "walker-run", "hopper-hop", "humanoid-walk"]
DMW = ["reach", "push", "pick-place", "door-open", "drawer-open", "drawer-close", "button-press-topdown"]
DMW += ["peg-insert-side", "window-open", "window-close"]
SUITES = {"Control Suite": DCS, "Meta-World": DMW}
NUMBERS = read_json(Path(__file__).with_name("paper_numbers.json"))


def suite_of(env: str) -> str:
    return "dmw" if is_meta_world(env) else "dcs"


def paper_value(metric: str, method: str, masks: str, env: str, render: str) -> float | None:
    """The paper's mean NMSE or score of a method. Masks that are distilled from SAM's count as SAM's."""
    table = NUMBERS[{"nmse": "nmse", "score": "return"}[metric]][suite_of(env)]
    rows = table["vanilla" if render == "clean" else "distractor"]
    row = rows.get(method) or rows.get(f"{method}@{masks.removesuffix('-distilled')}", {})
    return row[env][0] if env in row else None
