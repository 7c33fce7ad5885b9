"""--help in groups. tyro groups only nested dataclasses, so the page is that of a nested copy of a script's Args."""

from __future__ import annotations

import sys
from dataclasses import field, fields, make_dataclass
from functools import partial
from typing import Annotated, Any, get_type_hints

import tyro
from docstring_parser import parse_from_object

from laptop_recipe.flags import RECIPE_FLAGS, RunFlags

GROUPS = ("task_masks_and_presets", "method", "training", "evaluation", "run", "laptop_recipe")


def group_of(name: str) -> str:
    if name in ("env", "seed", "distractors", "mask_source", "quick", "laptop", "stages", "num_labels"):
        return "task_masks_and_presets"
    if name in RECIPE_FLAGS:
        return "laptop_recipe"
    if name.startswith("eval_") or name == "probe_size":
        return "evaluation"
    if name.endswith(("batch_size", "_epochs", "_updates", "_lr", "_warmup", "_clip", "weight_decay")):
        return "training"
    return "run" if hasattr(RunFlags, name) else "method"


def help_in_groups(default: Any, description: str | None) -> None:
    """If the command line has --help, prints the flags with these defaults, and exits."""
    if not {"-h", "--help"} & {*sys.argv[1:]}:
        return
    documented = (flag for base in type(default).__mro__[-2::-1] for flag in parse_from_object(base).params)
    texts = {flag.arg_name: flag.description for flag in documented}
    hints = get_type_hints(type(default), include_extras=True)
    groups: dict[str, list[Any]] = {title: [] for title in GROUPS}
    for name in (each.name for each in fields(default) if each.init):
        hint: Any = Annotated[hints[name], tyro.conf.arg(help=texts.get(name))]
        groups[group_of(name)].append((name, hint, field(default_factory=partial(getattr, default, name))))
    page = make_dataclass("Page", [(title, make_dataclass(title, flags)) for title, flags in groups.items()])
    tyro.cli(page, description=description, args=["--help"], config=(tyro.conf.OmitArgPrefixes,))
