"""The starter: the small dataset that a script makes for the paper's networks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from common.tasks import TASKS, is_meta_world

# A policy without masks memorizes the paper's four clips, so the Control Suite gets all of them, as Meta-World does.
# Without shadows and reflections, rendering is fast on any machine, and SAM does not take them for the agent.
BY_SUITE: dict[str, dict[str, Any]] = {"dcs": {"quality": "smooth", "num_videos": 0}, "dmw": {"quality": "draft"}}
# An undisturbed expert never shows how to recover. In long episodes, pushes would leave it lying on the floor.
BY_TASK: dict[str, dict[str, Any]] = {
    "cheetah-run": {"episode_length": 250, "pushes": 2.0},
    "hopper-hop": {"episode_length": 150, "pushes": 1.0},
}


def starter_settings(env: str) -> dict[str, Any]:
    """The settings in which the frames and episodes of a task's starter differ from the paper's."""
    return BY_SUITE["dmw" if is_meta_world(env) else "dcs"] | BY_TASK.get(env, {})


def is_other_starter(env: str, meta: Mapping[str, Any]) -> bool:
    """Whether a starter lacks one of these settings, because an earlier release or further flags made it."""
    if not meta.get("starter") or env not in TASKS:
        return False
    return any(meta.get(name) != value for name, value in starter_settings(env).items())
