"""The presets that a copy of a script keeps if its `Recipe` has an earlier edition.

They are not in compat/, since such a copy has to run beside a user's own module of that name.
"""

from __future__ import annotations

from dataclasses import replace

from laptop_recipe import presets
from laptop_recipe.presets import Preset, Table


def without(table: Table, flag: str) -> Table:
    return {name: value for name, value in table.items() if name != flag}


def second_edition(tables: Preset) -> Preset:
    """A method's tables as they were in 0.41.0. Any others are returned as they are."""
    if tables is presets.LAOM:
        return replace(tables, tuned=tables.tuned | {"dcs": {"lam_lr": 0.003, "lam_weight_decay": 1.0}})
    if tables is presets.SLOTS:
        return replace(tables, tuned=tables.tuned | {"dcs": {"lam_lr": 0.003, "lam_weight_decay": 0.1}})
    return tables


def first_edition(tables: Preset) -> Preset:
    """A method's tables as they were in 0.40.0. Any others are returned as they are."""
    second = second_edition(tables)
    if tables is presets.LAOM:
        labels = {suite: table["num_labels"][0] for suite, table in presets.SUITES.items()}
        suites = {suite: table | {"lam_labels": labels[suite]} for suite, table in second.suites.items()}
        return replace(second, lam=second.lam | {"max_offset": 1}, suites=suites)
    if tables is presets.LAOF:
        return replace(second, lam=without(second.lam, "raft_size") | {"raft_iterations": 2})
    if tables is presets.SLOTS:
        tuned = second.tuned | {"dmw": second.tuned["dmw"] | {"lam_lr": 0.03}}
        return replace(second, lam=without(second.lam, "slots_starts") | {"slots_updates": 1500}, tuned=tuned)
    return tables
