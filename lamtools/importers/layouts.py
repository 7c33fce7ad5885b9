"""Where the arrays of known projects hold frames and actions, and how a file of any other layout is read."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import PurePosixPath
from typing import Any

import numpy as np

from common.cli import parse_json
from lamtools.importers.actions import END_FLAG, EPISODE, NOT_ACTIONS, OBSERVATION
from lamtools.importers.stores import Entry

ALOHA_FPS = 50  # a constant of its recorder, which the files do not store
ACTION_KEY = re.compile(r"(.*[/_.])?(act|action|control|ctrl|command|cmd)s?([/_.].*)?", re.IGNORECASE)
END_KEY = re.compile(f"{END_FLAG}|{EPISODE}")
FIRST_STEP, LAST_STEP = 0, 2  # dm_env's step types
MEANINGS = ("last", "first", "next", "ids", "ends", "starts", "lengths")


@dataclass(frozen=True)
class Layout:
    """In patterns, * stands for any text within one level of a key."""

    name: str
    images: str  # the array of an episode that holds its frames, or the group that holds its cameras
    fps: float | None
    upside_down: bool = False
    swapped_jpeg: bool = False  # its recorder hands RGB frames to OpenCV's encoder, which takes them for BGR
    action_shift: int = 0  # row t + shift leads from frame t to t+1
    episodes: str | None = ""  # pattern of the groups that are episodes; "": the file; None: inferred
    actions: str = "action"
    ends: str | None = ""  # as --episode-ends; None: inferred
    marks: tuple[str, ...] = ()  # patterns of further keys that a file must have
    check: Callable[[Any], bool] | None = None  # of the open file, where keys do not tell layouts apart


def is_libero(file: Any) -> bool:
    return "bddl_file_name" in attributes(file)


def is_bare(file: Any) -> bool:
    return not {"env_args", "macros_image_convention"} & {*attributes(file)}


def has_dummy_action(file: Any) -> bool:
    """Whether zeros stand beside each first frame, as they do where an action is stored with the frame it led to."""
    firsts = np.flatnonzero(np.ravel(file["step_type"][:]) == FIRST_STEP) if "step_type" in file else [0]
    return not np.any(np.nan_to_num(file["action"][:][firsts]))


def is_drq(file: Any) -> bool:
    return file["observation"].shape[-1] > 4 and has_dummy_action(file)  # its channels come first


DEMOS = Layout("robomimic", "obs", None, episodes="data/*", actions="actions")
LAYOUTS = (  # the first that fits is taken
    Layout("ALOHA", "observations/images", ALOHA_FPS, swapped_jpeg=True),
    # create_dataset.py stores each action with the observation that env.step returned for it.
    replace(DEMOS, name="LIBERO", action_shift=1, check=is_libero),
    # OpenVLA's regenerate_libero_dataset.py stores the observation before the step, and no attributes.
    replace(DEMOS, name="regenerated LIBERO", upside_down=True, marks=("data/*/obs/agentview_rgb",), check=is_bare),
    DEMOS,
    Layout("ManiSkill", "obs", None, episodes="traj_*", actions="actions"),
    Layout("LAOM", "obs", None, episodes="*", actions="actions", marks=("*/obs", "*/actions")),
    # joint_action holds the joints at each frame; RoboTwin's policies take those of the next frame as the action.
    Layout(
        "RoboTwin",
        "observation",
        None,
        swapped_jpeg=True,
        action_shift=1,
        actions="joint_action/vector",
        marks=("joint_action/vector",),
    ),
    # The next three store each action with the frame that it led to.
    Layout(
        "V-D4RL",
        "observation",
        None,
        action_shift=1,
        ends="step_type:last",
        marks=("action", "step_type"),
        check=has_dummy_action,
    ),
    Layout("V-D4RL npz", "image", None, action_shift=1, marks=("action", "discount"), check=has_dummy_action),
    Layout("DrQ", "observation", None, action_shift=1, marks=("observation", "action"), check=is_drq),
    Layout("LAPO's Procgen", "obs", None, actions="ta", ends="done:last", marks=("ta", "done")),
    Layout(
        "Diffusion Policy", "data", None, actions="data/action", ends="meta/episode_ends", marks=("meta/episode_ends",)
    ),
)
UNKNOWN = Layout("unknown", "", None, episodes=None, ends=None)


def as_regex(pattern: str) -> re.Pattern[str]:
    """Matches the keys that fit a pattern and those below them. Its groups are the fitting part and each *."""
    return re.compile("(" + "([^/]*)".join(map(re.escape, pattern.strip("/").split("*"))) + ")(?:/|$)")


def attributes(file: Any) -> Mapping[str, Any]:
    """Those in which robomimic and LIBERO describe their simulator."""
    return getattr(file["data"], "attrs", {}) if "data" in file else {}


def find_layout(file: Any, arrays: Mapping[str, Entry]) -> Layout:
    for layout in LAYOUTS:
        patterns = map(as_regex, (f"{layout.episodes}/{layout.images}", *layout.marks))
        if all(any(map(pattern.match, arrays)) for pattern in patterns) and (not layout.check or layout.check(file)):
            stored = attributes(file)
            fps = parse_json(stored.get("env_args", "{}"), "its env_args").get("env_kwargs", {}).get("control_freq")
            is_opengl = stored.get("macros_image_convention") in ("opengl", b"opengl")
            return replace(layout, fps=fps or layout.fps, upside_down=is_opengl or layout.upside_down)
    return UNKNOWN


def infer_groups(arrays: Mapping[str, Entry]) -> set[str]:
    """The episodes of an unknown layout: around each camera, the smallest group that has actions, or has a number."""
    actions = [key for key, entry in arrays.items() if ACTION_KEY.fullmatch(key) and not entry.is_camera]
    with_actions = {parent for key in actions for parent in PurePosixPath(key).parents}
    cameras = [key for key, entry in arrays.items() if entry.is_camera]
    groups = set()
    for key in cameras or [key for key, entry in arrays.items() if entry.is_gray]:
        parents = PurePosixPath(key).parents
        numbered = [parent for parent in reversed(parents) if re.search(r"\d", parent.name)]
        groups.add(next((parent for parent in parents if parent in with_actions), [*numbered, parents[-1]][0]))
    return {"/".join(group.parts) for group in groups}


def only_action(keys: list[str]) -> str | None:
    """The one array that is named like actions, or else the one that is not named like something else."""
    named = [key for key in keys if ACTION_KEY.fullmatch(key)]
    patterns = (NOT_ACTIONS, OBSERVATION)
    others = [key for key in keys if not any(each.fullmatch(part) for each in patterns for part in key.split("/"))]
    candidates = named or others
    return candidates[0] if len(candidates) == 1 else None


def infer_meaning(key: str, values: np.ndarray, frames: int) -> str:
    """How an array tells where episodes end: one of MEANINGS."""
    if key.endswith("step_type"):
        return "last"
    if len(values) >= frames - 1:
        if np.isin(values, (0, 1)).all() and not re.search(r"(?<![a-z])(id|idx|index|ep|episode)s?$", key):
            return "first" if re.search("first|start", key) else "last"
        return "ids"
    if named := re.search("(end|start|len)(gth)?s?$", key):
        return {"end": "ends", "start": "starts", "len": "lengths"}[named[1]]
    if values[0] == 0:
        return "starts"
    return "ends" if values[-1] == frames else "lengths"


def episode_starts(key: str, meaning: str, values: np.ndarray, frames: int) -> np.ndarray:
    """The frames at which episodes begin, by an array that says so in one of the MEANINGS."""
    if meaning in ("last", "first", "next", "ids"):
        if frames - len(values) not in (0, 1):
            raise ValueError(f"{key} has {len(values)} rows for {frames} frames")
        if meaning == "ids":
            return np.flatnonzero(values[1:] != values[:-1]) + 1
        if key.endswith("step_type"):  # an episode that was cut short has no last step
            values = (values == LAST_STEP) | np.append(values[1:] == FIRST_STEP, False)
        return np.minimum(np.flatnonzero(values) + {"first": 0, "last": 1, "next": 2}[meaning], frames)
    starts = np.cumsum(values, dtype=np.int64) if meaning == "lengths" else values.astype(np.int64)
    fits = 0 <= starts[0] and starts[-1] < frames if meaning == "starts" else starts[-1] == frames
    if not fits or (np.diff(starts) < 0).any():
        raise ValueError(f"{key} does not hold the {meaning} of episodes of {frames} frames in all; see --episode-ends")
    return starts
