"""Gives each script of an experiment the flags that it knows."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from common.installation import ROOT
from common.saved_script import flags_of, parse

METHOD_SCRIPTS = ("lapo.py", "masklam.py", "laom_labels.py", "laof.py", "lapo_slots.py", "linear_lam.py")
# The files that declare each built-in script's flags. They are parsed, since importing them needs their extras.
SOURCES = {script: [script] for script in METHOD_SCRIPTS}
SOURCES["baselines.bc"] = ["baselines/arguments.py"]
SOURCES["baselines.idm"] = ["baselines/arguments.py", "baselines/idm.py"]


@functools.cache
def declared(script: str) -> set[str]:
    """The fields of a built-in script's `Args`; none for other scripts."""
    return {name for source in SOURCES.get(script, []) for name in flags_of(parse(ROOT / source))}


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
            keep = flag[2:].replace("-", "_").removeprefix("no_") not in foreign
            left_out += [] if keep else [flag]
        if keep:
            kept.append(word)
    return kept, left_out
