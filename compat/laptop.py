"""The laptop recipe as released scripts call it: this was common/cloning.py, and the rest was part of each script."""

from __future__ import annotations

import dataclasses
import functools
import importlib
import inspect
import sys
from collections.abc import Callable
from types import ModuleType, SimpleNamespace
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


def __getattr__(name: str) -> Any:
    """What was part of a script, by a name such as masklam.clone_actions or masklam.LAPTOP."""
    script, _, part = name.rpartition(".")
    if not script:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if part.isupper():  # the script gets a table of its own, so that an edit of it changes no other script
        return vars(importlib.import_module(script)).setdefault(part, dict(getattr(flags, part)))
    return stage_of(script, part)


@functools.cache
def stage_of(script: str, stage: str) -> Callable[..., Any]:
    stages = importlib.import_module(script).laptop_stages

    @functools.wraps(getattr(stages(), stage))
    def call(*positional: Any, **keywords: Any) -> Any:
        # Through the class: the script may by now hold a replacement, which is what calls this.
        return getattr(type(stages()), stage)(stages(), *positional, **keywords)

    return call


class Forwarding(ModuleType):
    """What a program replaces in this module is also replaced where the recipe reads it."""

    def __setattr__(self, name: str, value: Any) -> None:
        if name in vars(self) and not name.startswith("_") and vars(self)[name] is vars(cloning).get(name):
            setattr(cloning, name, value)
        super().__setattr__(name, value)


sys.modules[__name__].__class__ = Forwarding
