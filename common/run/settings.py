"""Which of a run's arguments are fixed, how they name it, and what stored runs lack of them."""

from __future__ import annotations

import dataclasses
from pathlib import Path
from typing import Any

import numpy as np

from common.arguments import PRESETS
from common.data import Dataset

# These arguments change neither the data nor the method, so a run may resume with other values.
FREE = {"stages", "num_labels", "data_dir", "runs_dir", "clips_dir", "variant", "device", "eval_envs", "compile"}
FREE |= {"log_every", "checkpoint_minutes", "track", "wandb_project_name", "wandb_entity", "capture_video"}
FREE |= {"shared_cache_dir", "accept_new_code", "lam_from", "env_module"}
# The migration of stored settings: a run from before one of these flags had this value, and not today's default.
BEFORE_THE_FLAG = {"raft_size": 128, "gaussian_idm": False, "gelu_mlp": False}


def is_in_label(name: str, value: Any) -> bool:
    """Whether a run's label names this flag if it differs from its default."""
    return name not in FREE | {"env", "seed", *PRESETS} and not isinstance(value, Path)


def difference(args: Any, default: Any) -> str:
    """The preset and the flags that differ from their defaults, such as quick_latent-dim=64_no-loss-mask."""
    parts = [preset for preset in PRESETS if getattr(args, preset, False)]
    for name, value in sorted(vars(args).items()):
        if is_in_label(name, value) and value != getattr(default, name):
            flag = name.replace("_", "-")
            parts.append(f"{'' if value else 'no-'}{flag}" if isinstance(value, bool) else f"{flag}={value}")
    return "_".join(parts) or "default"


def preset_changes(args: Any, default: Any) -> str:
    """A line with the values that a run takes from its preset and task, and not from `Args`. Empty if there is none."""
    words: list[Any] = []
    for name, value in sorted(vars(args).items()):
        is_from_preset = getattr(type(args), name, value) != value == getattr(default, name)
        if is_from_preset and (is_in_label(name, value) or name == "num_labels"):
            flag = name.replace("_", "-")
            values = value if isinstance(value, tuple) else [value]
            words += [f"--{'' if value else 'no-'}{flag}"] if isinstance(value, bool) else [f"--{flag}", *values]
    preset = next((name for name in PRESETS if getattr(args, name, False)), f"env {args.env}")
    return " ".join(map(str, [f"--{preset} sets", *words])) if words else ""


def fixed_settings(args: Any) -> dict[str, Any]:
    """The arguments that must stay the same throughout a run."""
    return {name: value for name, value in dataclasses.asdict(args).items() if name not in FREE}


def stored_values(flags: type, stored: dict[str, Any]) -> dict[str, Any]:
    """A value for each field of a script's `Args`, from a run's stored arguments.

    A flag that the run lacks takes its default in `Args`, and not a preset's. So a new flag must be off by default, or
    have a row in BEFORE_THE_FLAG.
    """
    values = {}
    for field in (field for field in dataclasses.fields(flags) if field.init):
        default = field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
        value = stored.get(field.name, BEFORE_THE_FLAG.get(field.name, default))
        if isinstance(value, str) and "Path" in str(field.type):  # JSON has neither paths nor tuples
            value = Path(value)
        values[field.name] = tuple(value) if isinstance(value, list) and isinstance(default, tuple) else value
    return values


def shrink_default_budgets(args: Any, default: Any, dataset: Dataset) -> None:
    """Lowers the label budgets in `args` that were left at their defaults to what imported recordings have.

    Simulated data can be made larger, and a smaller budget would no longer be the paper's. The exception is stage 1
    of --laptop, whose budget is ours and exceeds many small datasets.
    """
    is_recorded = dataset.render == "video"
    is_ours = hasattr(args, "lam_labels") and getattr(args, "laptop", False)
    if not (is_recorded or is_ours) or not (available := len(dataset.labelled_transitions)):
        return
    budgets = {"num_labels": (available,)} if is_recorded else {}
    for name, lowered in (budgets | {"lam_labels": available}).items():
        budget = getattr(args, name, 0)
        if np.max(budget, initial=0) > available and budget == getattr(default, name):
            setattr(args, name, lowered)
            flag = f"--{name.replace('_', '-')}"
            print(f"{flag} is {available:,}, not {np.max(budget):,}: {dataset.folder} has no more labelled transitions")
