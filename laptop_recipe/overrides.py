"""Lets the recipe work with a program's own subclasses and tables, and with the arguments of earlier runs."""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Callable
from typing import Any

from laptop_recipe import blocks


def build(network: Callable[..., Any], *arguments: Any, **parts: Any) -> Any:
    """Calls a constructor with those of a script's `parts` that it names. A user's subclass may name none."""
    accepted = inspect.signature(network).parameters
    return network(*arguments, **{name: part for name, part in parts.items() if name in accepted})


def script_part(args: Any, name: str) -> Any:
    """A building block that a caller did not pass: that of the script which defines its arguments, or else ours."""
    modules = [*(sys.modules.get(base.__module__) for base in type(args).__mro__), blocks]
    return next(getattr(module, name) for module in modules if hasattr(module, name))


def fill_defaults(args: Any, flags: type) -> Any:
    """Gives an earlier run's arguments, in place, the defaults of the flags that came after it."""
    for field in dataclasses.fields(flags):
        if not hasattr(args, field.name) and field.default is not dataclasses.MISSING:
            object.__setattr__(args, field.name, field.default)  # also if they are frozen
    return args
