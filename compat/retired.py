"""Released definitions that the product no longer calls. compat/names.py leads their old names here."""

from __future__ import annotations

import contextlib
import importlib
import resource
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from PIL import Image, ImageOps

from common.data import Dataset
from common.media import image_files, naming
from common.tasks import get_task, is_meta_world
from compat import scripts
from importers.actions import action_kinds, load_actions
from importers.dataset.adding import START, Meta, Rows, rows_between
from importers.masks.mask_import import open_shard, packed
from importers.readers.companions import companion
from importers.readers.lerobot import named_actions
from importers.recordings import Recording
from make_masks import Args, find_prompts

M_MMAP_THRESHOLD = -3
LAPTOP_TRANSITIONS, CHEETAH_TRANSITIONS = 200_000, 400_000
MACOS_OPEN_MAX = 10_240
MOST_FILES = resource.getrlimit(resource.RLIMIT_NOFILE)[0]  # that may be open; mapped files do not count


def raise_open_file_limit() -> int:
    """Allows as many open files as the system does, and returns their number."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, max(soft, MACOS_OPEN_MAX)):  # an unlimited hard limit may be refused as the soft one
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return limit
    return soft


def read_actions(path: Path) -> np.ndarray:
    """(rows, A), integers if the file has no other numbers."""
    return load_actions(path).values


def episode_actions(rows: pd.DataFrame, features: list[str]) -> np.ndarray:
    return named_actions(rows, features).values


def from_folder(folder: Path, dataset: Dataset, number: int, render: str) -> np.ndarray:
    """The masks of a shard in one render, bit-packed uint8 (T, H*W/8)."""
    return packed(open_shard(folder, dataset, number, render, ()), dataset, number)


def as_categories(recordings: list[Recording]) -> None:
    """Turns actions that are a single integer into vectors of zeros and a one. Imports use `with_columns` instead."""
    actions = [recording.action for recording in recordings]
    if actions and all(action.dtype.kind in "iub" and action.shape[1] == 1 for action in actions):
        categories = action_kinds.category_values("the action", np.concatenate(actions))
        for recording in recordings:
            recording.action = (recording.action == categories).astype(np.float64)
            recording.action_names = None


def beside(folder: Path | None, clip: Path, root: Path, suffixes: tuple[str, ...]) -> Path | None:
    """What belongs to a clip: it lies in another folder under the same name."""
    return None if folder is None else companion(folder, clip, root, suffixes)


def find_boxes(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> dict[str, np.ndarray]:
    """The first box of each episode's prompt, by split: float64 (episodes, 4)."""
    prompts = find_prompts(args, datasets, renders)
    return {split: np.stack([boxes[0] for boxes in prompts[split]]) for split in prompts}


def is_same_source(entry: Meta, settings: Meta) -> bool:
    """Whether two imports read the same folder, which may have grown, or copies of the same files."""
    is_copy = settings["files"] > 0 and entry.get("folder_fingerprint") == settings["folder_fingerprint"]
    return is_copy or Path(entry.get("folder", "")).resolve() == Path(settings["folder"]).resolve()


def held_recordings(meta: Meta, listing: Rows, end: dict[str, int], settings: Meta) -> set[str]:
    """The recordings of this source that the episodes before `end` come from."""
    imports: list[Meta] = [meta | {"first_episodes": START, "prefix": ""}, *meta.get("added", [])]
    ends = [*(entry["first_episodes"] for entry in imports[1:]), end]
    return {
        row["recording"].removeprefix(entry["prefix"])
        for entry, own_end in zip(imports, ends)
        if is_same_source(entry, settings)
        for row in rows_between(rows_between(listing, START, end), entry["first_episodes"], own_end)
    }


def history_of(run_args: dict[str, Any]) -> int:
    """The --history of a run. `common.evaluation.history_of` asks the policy instead."""
    return run_args.get("history", 3)


def read_mask(path: Path) -> np.ndarray:
    """bool (H, W) wherever the image is not black. `importers.masks` also reads all other kinds of masks."""
    with naming(path), Image.open(path) as file:
        image = ImageOps.exif_transpose(file)
        values = np.asarray(image.convert("RGB") if image.mode in ("P", "RGBA") else image)
        return values.max(axis=2) > 0 if values.ndim == 3 else values > 0


def open_masks(path: Path) -> tuple[int, Callable[[int], np.ndarray]]:
    """The masks of a clip, in a folder of images or a .npy file (T, H, W): how many, and a function that reads one."""
    if path.is_dir():
        images = image_files(path)
        return len(images), lambda number: read_mask(images[number])
    with naming(path):
        masks = np.load(path, mmap_mode="r")
    return len(masks), lambda number: masks[number] > 0.5


def other_defaults(args: Any) -> dict[str, tuple[Any, ...]]:
    """The values that a preset's settings have on another machine, or had in an earlier release."""
    if args.starter:
        from make_dataset import SOFTWARE_QUALITY  # only here: it needs the simulators

        return {"quality": (SOFTWARE_QUALITY[get_task(args.env).suite],)}
    if not args.laptop:
        return {}
    return {
        "train_transitions": (30_000 if is_meta_world(args.env) else 120_000, LAPTOP_TRANSITIONS, CHEETAH_TRANSITIONS),
        "test_transitions": (6400, 10_000),
        "shard_transitions": (5000,),
        "episode_length": (get_task(args.env).max_steps,),
        "quality": ("smooth",),
        "image_size": (64,),
        "num_videos": (64,),
        "camera_scale": (0.0,),
        "color_scale": (0.0,),
        "action_noise": (0.2,),
        "noise_correlation": (0.0,),
    }


def stage_of(script: str, stage: str) -> Callable[..., Any]:
    return scripts.definition(importlib.import_module(script), stage)
