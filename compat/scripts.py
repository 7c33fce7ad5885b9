"""What was part of a script, by a name such as masklam.FrameCodes or masklam.LAPTOP. Its `recipe` holds that today."""

from __future__ import annotations

import copy
import dataclasses
import functools
import importlib
from collections.abc import Callable, Sequence
from types import ModuleType
from typing import Any

from common.run.flags import RunFlags
from compat import presets
from laptop_recipe import flags
from laptop_recipe.flags import ControlFlags, LaptopFlags, PolicyFlags
from laptop_recipe.methods import Recipe, reading_windows
from laptop_recipe.policy import STAGES
from laptop_recipe.presets import KEYPOINTS, WARP


def __getattr__(name: str) -> Any:
    module_name, _, part = name.rpartition(".")
    if not module_name:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    script = importlib.import_module(module_name)
    if part.isupper() and part not in vars(script):  # a table of its own, so that an edit changes no other script
        tables = {shared: dict(table) for shared, table in presets.SHARED.items()}
        setattr(script, part, (tables | script_tables(script.recipe))[part])
    return vars(script)[part] if part in vars(script) else definition(script, part)


@functools.cache
def definition(script: Any, name: str) -> Any:
    """A class or function as the script had it. It never calls a program's replacement, which may be what calls it."""
    if name == "MethodArgs":
        return method_args(script)
    if name in STAGES:
        return stage(script, name)
    if name == "added_idm":
        return lambda args, channels, size: type(script.recipe).idm(script.recipe, args, channels, size, script.TRUNKS)
    return getattr(script.recipe, name)


def assign(script: ModuleType, name: str, value: Any) -> None:
    """Passes on what a program assigns to such a name. `edited_preset` reads those of laptop_recipe.flags itself."""
    if script is not flags:
        setattr(script.recipe, name, value)
    if name == "added_idm":
        script.recipe.idm = lambda args, channels, size, trunks: reading_windows(value(args, channels, size))


def delete(script: ModuleType, name: str) -> None:
    if script is not flags:
        for each in (name, "idm") if name == "added_idm" else (name,):
            vars(script.recipe).pop(each, None)


def stage(script: ModuleType, name: str) -> Callable[..., Any]:
    @functools.wraps(getattr(script.laptop_stages(), name))
    def call(*positional: Any, **keywords: Any) -> Any:
        stages = script.laptop_stages()
        return getattr(type(stages), name)(stages, *positional, **keywords)

    return call


def method_args(script: ModuleType) -> type:
    """The former base class of a script's Args, which had all flags that its other bases lacked."""
    others = {
        each.name for base in (RunFlags, LaptopFlags, PolicyFlags, ControlFlags) for each in dataclasses.fields(base)
    }
    own = {each.name: each for each in dataclasses.fields(script.Args) if each.name not in others}

    def check(self: Any) -> None:
        checked = script.Args(**{name: getattr(self, name) for name in own})
        vars(self).update({name: getattr(checked, name) for name in own})

    fields = [(name, f.type, dataclasses.field(default=f.default, kw_only=f.kw_only)) for name, f in own.items()]
    result = dataclasses.make_dataclass("MethodArgs", fields, bases=(ControlFlags,), namespace={"__post_init__": check})
    result.__module__ = script.__name__
    return result


def script_tables(recipe: Recipe, is_edited: bool = True) -> dict[str, Any]:
    """New copies of the tables that the script of this recipe had. is_edited: with a program's edits of WARP_LAM."""
    own = copy.deepcopy(recipe.tables)
    if is_edited and recipe.tables.lam is WARP:
        shared, unedited = vars(flags).get("WARP_LAM", presets.WARP_LAM), presets.UNEDITED["WARP_LAM"]
        own.lam |= {name: value for name, value in shared.items() if (name, value) not in unedited.items()}
    tables = {"LAPTOP_LAM": presets.LamTable(own.lam), "LAPTOP_SUITES": {"dcs": {}, "dmw": {}} | own.suites}
    return tables | {"LAPTOP_TUNED": presets.Tuned(own.lam, **own.tuned), "KEYPOINT_LAM": dict(KEYPOINTS)}


plain_preset = Recipe.preset


@functools.wraps(plain_preset)
def edited_preset(self: Recipe, env: str, argv: Sequence[str] = ()) -> dict[str, Any]:
    """Today's preset, with what a program's edits of the tables change in the released one."""

    def merge(preset: Callable[..., dict[str, Any]], tables: dict[str, Any]) -> dict[str, Any]:
        tables |= {"__name__": "", "COMMAND_WORDS": [*argv]}
        lam, suites, tuned = (tables[f"LAPTOP_{name}"] for name in ("LAM", "SUITES", "TUNED"))
        return preset(env, lam, suites, tables, tables["REVISION"], tuned)

    before = merge(presets.preset, presets.UNEDITED | script_tables(self, is_edited=False))
    edited = presets.SHARED | vars(flags) | script_tables(self) | vars(self)
    after = merge(vars(flags).get("preset", presets.preset), edited)
    kept = {name: value for name, value in plain_preset(self, env, argv).items() if name in after or name not in before}
    # A program may have chosen the released value, where today's preset has another for the task.
    chosen = {*getattr(edited["LAPTOP_LAM"], "assigned", ()), *edited["LAPTOP_SUITES"].get("dcs", ())} & {"max_offset"}
    return kept | {
        name: value for name, value in after.items() if (name, value) not in before.items() or name in chosen
    }


Recipe.preset = edited_preset  # type: ignore[method-assign]
