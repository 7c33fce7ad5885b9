"""Gives each script of an experiment the flags that it knows."""

from __future__ import annotations

import contextlib
import dataclasses
import difflib
import functools
import importlib
import sys
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import get_type_hints
from unittest import mock

from common.arguments import field_name
from common.cli import UserError
from common.installation import import_file

METHOD_SCRIPTS = ("lapo.py", "masklam.py", "laom_labels.py", "laof.py", "lapo_slots.py", "linear_lam.py")
# The built-in rows' scripts, and the files with their `Args`.
SOURCES = {script: [script] for script in METHOD_SCRIPTS}
SOURCES["baselines.bc"] = ["baselines/arguments.py"]
SOURCES["baselines.idm"] = ["baselines/arguments.py", "baselines/idm.py"]
CONTROLS = "trained.controls"
SOURCES[CONTROLS] = ["trained/controls.py"]
DATA_SCRIPTS = ("make_dataset.py", "make_masks.py")
# Their flags that the plan decides: with others, a step would not make what its runs need.
PLANNED = {"quick", "laptop", "seed", "check", "render", "name", "distill", "student", "import", "show_boxes"}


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
    if script in (*SOURCES, *DATA_SCRIPTS):
        names = flag_names(importlib.import_module(script.removesuffix(".py")).Args)
        return names - PLANNED if script in DATA_SCRIPTS else names
    path = Path(script).resolve()
    return own_flags(path, path.read_bytes()) if path.is_file() else set()


def by_field(words: Sequence[str]) -> dict[str, list[str]]:
    """A command line's flags with their values, by the field that they set. --opt.lr sets opt."""
    fields: dict[str, list[str]] = {}
    name = ""
    for word in words:
        if word.startswith("--"):
            name = field_name(word).partition(".")[0]
        fields.setdefault(name, []).append(word)
    return fields


def value_of(words: Sequence[str], field: str, default: str) -> str:
    """The last value that a command line gives a field."""
    return by_field(words).get(field, [default])[-1].rpartition("=")[2]


def data_script(field: str, scripts: Iterable[str]) -> str | None:
    """The data script that gets a flag. None if a run has it: the --seed of a run is not that of its dataset."""
    if field in {*PLANNED, "runs_dir"} or any(field in declared(script) for script in scripts):
        return None
    for script in DATA_SCRIPTS:
        with contextlib.suppress(UserError):  # imported datasets need no simulators
            if field in declared(script):
                return script
    return None


def check_flags(scripts: Collection[str], words: Sequence[str]) -> None:
    """UserError for a flag that neither the scripts nor their data steps have. One without `Args` may have any."""
    if not words or not all(map(declared, scripts)):
        return
    known = {name for script in scripts for name in declared(script)}
    for field, (word, *_) in by_field(words).items():
        if field and field not in known and not data_script(field, scripts):
            close = [f"--{name.replace('_', '-')}" for name in difflib.get_close_matches(field, known, 1)]
            hint = f"; did you mean {close[0]}?" if close else ""
            raise UserError(f"{word.partition('=')[0]} is no flag of {' or '.join(scripts)}{hint}")


def check_single_values(words: Sequence[str], fields: Collection[str], positional: str) -> None:
    """UserError if a command line gives a second value to one of these fields, as in --seeds 1 2.

    The parser leaves that value over, and the scripts would read it as part of another flag.
    """
    for place, word in enumerate(words):
        if word.startswith("--") and field_name(word) in fields:
            end = place + (1 if "=" in word else 2)
            if end < len(words) and not words[end].startswith("-") and words[end] != positional:
                hint = "; --seeds N runs seeds 1 to N" if field_name(word) == "seeds" else ""
                raise UserError(f"{' '.join(words[place : end + 1])}: this flag takes one value{hint}")


def flags_for(script: str, scripts: Iterable[str], words: Sequence[str]) -> tuple[list[str], list[str]]:
    """The words for `script`, and the flags left out with their values because only others of `scripts` have them.

    A script without `Args` gets all. `script` may also be one of DATA_SCRIPTS.
    """
    scripts = list(scripts)
    kept, left_out = [], []
    for field, given in by_field(words).items():
        if script in DATA_SCRIPTS:
            kept += given if data_script(field, scripts) == script else []
        elif not field or not declared(script) or field in declared(script):
            kept += given
        elif not data_script(field, scripts):
            left_out.append(given[0].partition("=")[0])
    return kept, left_out
