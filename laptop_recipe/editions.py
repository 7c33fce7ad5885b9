"""The presets that a copy of a script keeps if it has `Recipe()`, as those of 0.40.0 do.

They are not in compat/, since such a copy has to run beside a user's own module of that name.
"""

from __future__ import annotations

from dataclasses import replace

from laptop_recipe import presets
from laptop_recipe.presets import Preset, Table


def without(table: Table, flag: str) -> Table:
    return {name: value for name, value in table.items() if name != flag}


def first_edition(tables: Preset) -> Preset:
    """A method's tables as they were in 0.40.0. Any others are returned as they are."""
    if tables is presets.LAOM:
        labels = {suite: table["num_labels"][0] for suite, table in presets.SUITES.items()}
        suites = {suite: table | {"lam_labels": labels[suite]} for suite, table in tables.suites.items()}
        return replace(tables, lam=tables.lam | {"max_offset": 1}, suites=suites)
    if tables is presets.LAOF:
        return replace(tables, lam=without(tables.lam, "raft_size") | {"raft_iterations": 2})
    if tables is presets.SLOTS:
        tuned = tables.tuned | {"dmw": tables.tuned["dmw"] | {"lam_lr": 0.03}}
        return replace(tables, lam=without(tables.lam, "slots_starts") | {"slots_updates": 1500}, tuned=tuned)
    return tables
