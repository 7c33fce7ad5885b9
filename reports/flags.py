"""Gives each script of an experiment the flags that it knows."""

from __future__ import annotations

import ast
import difflib
import functools
from collections.abc import Collection, Iterable

from common.arguments import field_name
from common.cli import UserError
from common.installation import ROOT
from common.run.own_modules import parse
from common.run.saved_script import flags_of

METHOD_SCRIPTS = ("lapo.py", "masklam.py", "laom_labels.py", "laof.py", "lapo_slots.py", "linear_lam.py")
# The files that declare each built-in script's flags. They are parsed, since importing them needs their extras.
SOURCES = {script: [script] for script in METHOD_SCRIPTS}
SOURCES["baselines.bc"] = ["baselines/arguments.py"]
SOURCES["baselines.idm"] = ["baselines/arguments.py", "baselines/idm.py"]


@functools.cache
def declared(script: str) -> set[str]:
    """The fields of a built-in script's `Args` and their aliases, with underscores; none for other scripts."""
    names = set()
    for source in SOURCES.get(script, []):
        for name, field in flags_of(parse(ROOT / source)).items():
            texts = [str(node.value) for node in ast.walk(field.annotation) if isinstance(node, ast.Constant)]
            names |= {name, *(field_name(text) for text in texts if text.startswith("--"))}
    return names


def check_flags(scripts: Collection[str], words: list[str]) -> None:
    """UserError for a flag that none of the scripts has. A user's own script may have any."""
    if not all(script in SOURCES for script in scripts):
        return
    known = {name for script in scripts for name in declared(script)}
    for word in words:
        if word.startswith("--") and field_name(word) not in known:
            close = [f"--{name.replace('_', '-')}" for name in difflib.get_close_matches(field_name(word), known, 1)]
            hint = f"; did you mean {close[0]}?" if close else ""
            raise UserError(f"{word.partition('=')[0]} is no flag of {' or '.join(scripts)}{hint}")


def flags_for(script: str, scripts: Iterable[str], words: list[str]) -> tuple[list[str], list[str]]:
    """The words for `script`, and the flags left out with their values because only others of `scripts` have them.

    A flag that none of them has stays, so that the script reports it. A user's own script gets all.
    """
    if script not in SOURCES:
        return words, []
    foreign = {name for other in scripts for name in declared(other)} - declared(script)
    kept, left_out, keep = [], [], True
    for word in words:
        if word.startswith("--"):
            flag = word.partition("=")[0]
            keep = field_name(flag) not in foreign
            left_out += [] if keep else [flag]
        if keep:
            kept.append(word)
    return kept, left_out
