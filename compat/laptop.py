"""The laptop recipe as released scripts call it: this was common/cloning.py, and the rest was part of each script."""

from __future__ import annotations

import dataclasses
import functools
import importlib
import inspect
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from laptop_recipe import cloning, flags
from laptop_recipe.cloning import *  # noqa: F403

# Flags that scripts gained together. If a copy has only some of a group, these are the user's own.
LATER_FLAGS = (("clip_steps", "policy_shift"), ("policy_mask", "pretrain_encoder", "censored_loss"))
METHODS_ONLY = ("decode_first", "crop", "lam_updates", "lam_lr", "decoder_updates", "probe_size")
BASELINE_LAPTOP = {name: value for name, value in flags.LAPTOP.items() if name not in METHODS_ONLY}


def with_todays_flags(args: Any) -> SimpleNamespace:
    """A released script's arguments, with the defaults of the flags that came after it."""
    defaults = vars(flags.LaptopFlags())
    values = defaults | {name: getattr(args, name) for name in dir(args) if not name.startswith("_")}
    for group in LATER_FLAGS:
        if dataclasses.is_dataclass(args) and not all(hasattr(args, name) for name in group):
            values |= {name: defaults[name] for name in group}
    return SimpleNamespace(**values)


def for_released_args(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*positional: Any, **keywords: Any) -> Any:
        given = inspect.signature(function).bind(*positional, **keywords).arguments
        return function(**given | {"args": with_todays_flags(given["args"])})

    return call


check = for_released_args(cloning.check)
clips = for_released_args(cloning.clips)
frozen_codes = for_released_args(cloning.frozen_codes)
policy_frames = for_released_args(cloning.policy_frames)


def clip_flags(args: Any) -> tuple[int, int]:
    args = with_todays_flags(args)
    return args.clip_steps, args.policy_shift


@functools.cache
def __getattr__(name: str) -> Any:
    """A script's stage of --decode-first, by a name such as masklam.clone_actions."""
    script, _, stage = name.rpartition(".")
    if not script:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    stages = importlib.import_module(script).laptop_stages

    @functools.wraps(getattr(stages(), stage))
    def call(*positional: Any, **keywords: Any) -> Any:
        # Through the class: the script may by now hold a replacement, which is what calls this.
        return getattr(type(stages()), stage)(stages(), *positional, **keywords)

    return call
