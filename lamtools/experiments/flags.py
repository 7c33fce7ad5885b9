"""Command lines as flags by field, and the flags that each script of an experiment has."""

from __future__ import annotations

import dataclasses
import difflib
import functools
import importlib
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import get_type_hints
from unittest import mock

from common.arguments import field_name
from common.cli import UserError
from common.installation import import_file
from lamtools.experiments.rows import SCRIPTS

Flags = dict[str, list[str]]  # the words of each flag, by the field that it sets
CONTROLS = "trained.controls"
DATA_SCRIPTS = ("make_dataset.py", "make_masks.py")
# Their flags that the plan decides: with others, a step would not make what its runs need.
PLANNED = {"quick", "laptop", "seed", "check", "render", "name", "distill", "student", "import", "show_boxes"}


def by_field(words: Sequence[str]) -> Flags:
    """The last mention of each flag with its values. --opt.lr sets opt, and words before any flag have the field ''."""
    mentions: Flags = {}
    name = ""
    for word in words:
        if word.startswith("--"):
            name = field_name(word)
            mentions[name] = []
        mentions.setdefault(name, []).append(word)
    flags: Flags = {}
    for name, given in mentions.items():
        flags.setdefault(name.partition(".")[0], []).extend(given)
    return flags


def words_of(flags: Flags) -> list[str]:
    return [word for words in flags.values() for word in words]


def flag_value(flags: Flags, field: str, default: str = "") -> str:
    words = flags.get(field, [])
    return default if not words else words[-1] if len(words) > 1 else words[0].partition("=")[2]


def flag_names(arguments: type) -> set[str]:
    names = set()
    hints = get_type_hints(arguments, include_extras=True)
    for field in dataclasses.fields(arguments):
        flags = [f"--{field.name}"]
        for option in getattr(hints[field.name], "__metadata__", ()):  # such as tyro.conf.arg
            if name := getattr(option, "name", None):
                flags[0] = f"--{name}"
            flags += getattr(option, "aliases", None) or ()
        names |= set(map(field_name, flags))
    return names


@functools.cache
def built_in_flags(script: str) -> set[str]:
    names = flag_names(importlib.import_module(script.removesuffix(".py")).Args)
    return names - PLANNED if script in DATA_SCRIPTS else names


@functools.cache
def own_flags(path: Path, source: bytes) -> set[str]:
    if b"Args" not in source or b"__main__" not in source:  # importing it might run it
        return set()
    try:
        with mock.patch.object(sys, "path", [str(path.parent), *sys.path]):
            values = vars(import_file(path))
        if not dataclasses.is_dataclass(values.get("Args")):
            return set()
        classes = [value for value in values.values() if isinstance(value, type) and values["Args"] in value.__mro__]
        return set().union(*map(flag_names, classes))
    except (Exception, SystemExit) as error:  # it may still run on a cluster's node
        print(f"warning: {path} does not import here ({error!r}), so it gets all flags", file=sys.stderr)
        return set()


def declared(script: str) -> set[str]:
    """The fields of a script's `Args` and their aliases, with underscores; none if it has no such dataclass."""
    if script in (*SCRIPTS.values(), CONTROLS, *DATA_SCRIPTS):
        return built_in_flags(script)
    path = Path(script).resolve()
    return own_flags(path, path.read_bytes()) if path.is_file() else set()


def distribute(flags: Flags, scripts: Collection[str]) -> dict[str, Flags]:
    """The flags for each script: a flag goes to the runs that have it, or else to one of DATA_SCRIPTS.

    A script without `Args` gets all flags. UserError for a flag that nothing takes.
    """
    given: dict[str, Flags] = {script: {} for script in (*scripts, *DATA_SCRIPTS)}
    for field, words in flags.items():
        flag = words[0].partition("=")[0]
        takers = [script for script in scripts if field in declared(script)]
        if not takers and field not in {*PLANNED, "runs_dir"}:
            takers = next(([script] for script in DATA_SCRIPTS if field in declared(script)), [])
        takers += [script for script in scripts if not declared(script)]
        if not takers:
            close = difflib.get_close_matches(field, set().union(*map(declared, scripts)), 1)
            hint = f"; did you mean --{close[0].replace('_', '-')}?" if close else ""
            raise UserError(f"{flag} is no flag of {' or '.join(scripts)}{hint}")
        for script in takers:
            given[script][field] = words
        for script in [] if takers[0] in DATA_SCRIPTS else [script for script in scripts if script not in takers]:
            if field in ("quick", "laptop", "runs_dir") and script != CONTROLS:
                raise UserError(f"{flag} is no flag of {script}")
            print(f"{script} runs without {flag}, which it does not have", file=sys.stderr)
    return given
