"""From the words of a command line to checked arguments. Only a script reads `sys.argv`, and passes it here."""

from __future__ import annotations

import argparse
import builtins
import dataclasses
import os
import re
import sys
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Annotated, Any, get_args, get_origin

import tyro

from common.cli import write_refusal
from common.limits import check_limits
from common.system import end_on_interrupt

PRESETS = ("quick", "laptop")
DATA_PRESETS = (*PRESETS, "starter")  # the starter is the dataset of a run without a preset
TRUTH = {"true": True, "1": True, "false": False, "0": False}
GPU_IS_FULL = r"(CUDA|HIP)( error:)? out of memory|CU(BLAS|DNN)_STATUS_\w*ALLOC"  # in torch's messages


def parse_flags(flags: Any, words: Sequence[str], description: str | None, return_unknown: bool = False) -> Any:
    """The checked arguments of a script's command line. It also sets the process up as a command.

    flags: a dataclass, an instance of one that holds the defaults, or a union of dataclasses for subcommands.
    return_unknown: return a pair of the arguments and the words that belong to none of the flags.
    """
    is_instance = dataclasses.is_dataclass(flags) and not isinstance(flags, type)
    kind = type(flags) if is_instance else flags
    words = with_switches(map(with_home, words), switches_of(kind))
    options: dict[str, Any] = {"return_unknown_args": return_unknown} | ({"default": flags} if is_instance else {})
    parsed = tyro.cli(kind, args=words, description=description, **options)
    args = parsed[0] if return_unknown else parsed
    configure_process(args)
    validate_args(args)
    return parsed


def validate_args(args: Any) -> None:
    """Turns the strings in a dataclass's path fields into paths, and checks its numbers and names by common/limits.py.

    A script's `main` calls it first, since a program may call `main` without a command line.
    """
    for field in dataclasses.fields(args):
        value = getattr(args, field.name)
        if value and "Path" in str(field.type):
            if isinstance(value, str | Path):
                object.__setattr__(args, field.name, Path(expand_home(value)))  # the dataclass may be frozen
            elif isinstance(value, list | tuple):
                object.__setattr__(args, field.name, type(value)(Path(expand_home(each)) for each in value))
    check_limits(args)
    if checks := getattr(args, "recipe_checks", None):
        checks.check_flags(args)


def warn_of_unapplied_preset(args: Any, default: Any) -> None:
    """Warns of `Args(laptop=True)`, which names a preset but has few of its values. default: the preset's values."""
    plain = {field.name: field.default for field in dataclasses.fields(args)}
    changed = [name for name in plain.keys() - {"env", *PRESETS} if getattr(default, name) != plain[name]]
    missing = [name for name in changed if getattr(args, name) == plain[name]]
    for preset in PRESETS:
        if getattr(args, preset, False) and 2 * len(missing) > len(changed):
            flags = "quick=True" if preset == "quick" else "quick=False, laptop=True"
            remedy = f"dataclasses.replace(defaults({args.env!r}, {flags}), ...)"
            print(f"warning: Args({preset}=True) does not apply the preset; for that, use {remedy}", flush=True)


def field_name(word: str) -> str:
    """The field that a word such as --no-loss-mask or --probe-size=7 sets."""
    return word.partition("=")[0][2:].replace("-", "_").removeprefix("no_")


def given_fields(words: Iterable[str]) -> set[str]:
    return {field_name(word) for word in words if word.startswith("--")}


def value_of(words: Sequence[str], name: str, default: Any) -> Any:
    """The value that a command line gives to a field, for choosing the defaults of the others."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument(*{f"--{name}", f"--{name.replace('_', '-')}"}, default=default)
    return getattr(parser.parse_known_args(words)[0], name)


def has_switch(words: Iterable[str], name: str) -> bool:
    """Whether a command line turns a switch on. Its last mention counts."""
    name = name.replace("-", "_")
    flags = (word[2:].replace("-", "_") for word in with_switches(words, [name]) if word.startswith("--"))
    return [flag for flag in flags if flag in (name, f"no_{name}")][-1:] == [name]


def dataclasses_of(kind: Any) -> list[Any]:
    """The dataclass itself, or the members of a union of subcommands."""
    if get_origin(kind) is Annotated:
        return dataclasses_of(get_args(kind)[0])
    return [each for member in get_args(kind) for each in dataclasses_of(member)] or [kind]


def switches_of(kind: Any) -> set[str]:
    fields = (field for each in dataclasses_of(kind) for field in dataclasses.fields(each))
    return {field.name for field in fields if field.type in (bool, "bool")}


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


def expand_home(path: str | Path) -> str:
    """The path with the home folder for a leading ~, unless it exists as it is: earlier releases made such folders."""
    return str(path) if str(path) != "~" and os.path.exists(path) else os.path.expanduser(path)


def with_home(word: str) -> str:
    """A word of a command line with its ~ expanded. Shells leave that of --data-dir=~/data, and sweeps have none."""
    flag, equals, value = word.partition("=") if word.startswith("--") else ("", "", word)
    if value.startswith("~/") and os.path.exists(value):
        print(f"{value} is taken as {os.path.abspath(value)}, which exists; move it to use the home folder", flush=True)
    return flag + equals + expand_home(value)


def configure_process(args: Any) -> None:
    """Ctrl-C ends the process at once, figures need no display, and a full GPU or read-only folder is one line."""
    if hasattr(builtins, "__IPYTHON__") or hasattr(sys, "ps1") or sys.flags.inspect:
        return  # an interactive process outlives the script
    import matplotlib  # only here: workers that draw nothing import this module

    end_on_interrupt()
    matplotlib.use("Agg")
    if sys.excepthook is sys.__excepthook__:
        sys.excepthook = partial(report_error, args)


def flag_of(path: Path, args: Any) -> str | None:
    """The flag that put a path where it is. Of several, it is the one with the innermost folder."""
    flags = {value.absolute(): name for name, value in vars(args).items() if isinstance(value, Path)}
    path = path.absolute()
    related = [folder for folder in flags if path.is_relative_to(folder) or folder.is_relative_to(path)]
    return f"--{flags[max(related)].replace('_', '-')}" if related else None


def report_error(args: Any, kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
    """Prints an uncaught error as Python does, but a read-only folder or a full GPU as one line with the remedy."""
    if isinstance(error, OSError) and isinstance(error.filename, str | Path):
        if refusal := write_refusal(error, flag_of(Path(error.filename), args) or "folder"):
            return print(refusal, file=sys.stderr)
    if not (isinstance(error, RuntimeError) and re.search(GPU_IS_FULL, str(error))):
        return sys.__excepthook__(kind, error, traceback)
    remedies = {"batch_size": "halve --batch-size", "laptop": "run --laptop", "device": "take another --device"}
    offered = [remedy for name, remedy in remedies.items() if hasattr(args, name)]
    advice = ", or ".join([*offered, "stop the other jobs that nvidia-smi lists"])
    print(f"The GPU ran out of memory; {advice} (docs/install.md)", file=sys.stderr)
