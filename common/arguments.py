"""Arguments as sweeps and notebooks write them: switches with values, and paths as strings."""

from __future__ import annotations

import argparse
import dataclasses
from collections.abc import Collection, Iterable
from pathlib import Path
from types import ModuleType
from typing import Any

PRESETS = ("quick", "laptop")
TRUTH = {"true": True, "1": True, "false": False, "0": False}


def field_name(word: str) -> str:
    """The field that a word such as --no-loss-mask or --probe-size=7 sets."""
    return word.partition("=")[0][2:].replace("-", "_").removeprefix("no_")


def given_fields(words: Iterable[str]) -> set[str]:
    return {field_name(word) for word in words if word.startswith("--")}


def value_of(words: list[str], name: str, default: Any) -> Any:
    """What a command line gives a field, before the script has parsed it."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument(*{f"--{name}", f"--{name.replace('_', '-')}"}, default=default)
    return getattr(parser.parse_known_args(words)[0], name)


def switches_of(script: ModuleType) -> set[str]:
    """The boolean fields of the dataclasses that a script defines or imports."""
    classes = [value for value in vars(script).values() if isinstance(value, type) and dataclasses.is_dataclass(value)]
    return {field.name for each in classes for field in dataclasses.fields(each) if field.type in (bool, "bool")}


def with_switches(words: Iterable[str], switches: Collection[str]) -> list[str]:
    """A command line with --no-loss-mask in place of --loss_mask=False or --loss-mask false, and likewise for true."""
    result, rest = [], list(words)
    while rest:
        word = rest.pop(0)
        flag, equals, value = word.partition("=")
        if flag.startswith("--") and flag[2:].replace("-", "_") in switches:
            if not equals and rest and rest[0].lower() in ("true", "false"):
                value = rest.pop(0)
            if value.lower() in TRUTH:
                word = ("--" if TRUTH[value.lower()] else "--no-") + flag[2:].replace("_", "-")
        result.append(word)
    return result


def convert_paths(args: Any) -> None:
    """Replaces strings by paths in the fields of a dataclass that take paths, even if it is frozen."""
    for field in dataclasses.fields(args):
        value = getattr(args, field.name)
        if value and "Path" in str(field.type):
            if isinstance(value, str):
                object.__setattr__(args, field.name, Path(value))
            elif isinstance(value, list | tuple):
                object.__setattr__(args, field.name, type(value)(map(Path, value)))
