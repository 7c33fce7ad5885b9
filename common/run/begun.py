"""A begun run continues with its saved code and its stored settings, and a flag that conflicts with them is refused.

A run is named after what differs from the defaults, so after an update it may lie under another name.
"""

from __future__ import annotations

import dataclasses
import json
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from common.arguments import PRESETS, convert_paths, field_name, given_fields
from common.cli import UserError, read_json
from common.run.saved_import import imported
from common.run.saved_script import NOTICE, is_the_program, is_updated


def split_difference(difference: str, names: Iterable[str]) -> list[str]:
    """Splits quick_mask-source=my_masks_augment into its settings. names: the script's arguments."""
    flags = "|".join(re.escape(name.replace("_", "-")) for name in names)
    return re.split(f"_(?=no-|input-|latent-tanh|[^_]+=|(?:{flags})(?:_|$))", difference)


def earlier_result(folder: Path, script: Path, settings: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    """A run's result.json, if an earlier release of the script began it for the same request and data; else nothing."""
    try:
        result, stored = read_json(folder / "result.json"), read_json(folder / "args.json")
    except UserError:
        return {}
    if "stages" not in result or "converted_from" in result:
        return {}
    named = given_fields(f"--{part}" for part in split_difference(result["difference"], stored)) & settings.keys()
    asked = {name for name, value in settings.items() if name not in defaults or value != defaults[name]}
    # A program that calls `main` cannot tell us which of today's defaults it has asked for.
    asked |= given_fields(sys.argv[1:]) & settings.keys() if is_the_program(script) else named
    asked |= {name for name in PRESETS if settings.get(name)}
    settings = json.loads(json.dumps(settings, default=str))  # as they are read back
    is_same = named <= asked and all(stored.get(name) == settings[name] for name in asked)
    return result if is_same and is_updated(script, folder / script.name) else {}


def asked_for(result: dict[str, Any], script: Path, names: set[str]) -> bool:
    """Whether a run was given these settings. If it only had them as defaults, they now ask for another run."""
    words = [word for stage in result["stages"].values() for word in stage["command"].split()]
    is_from_program = not any(script.stem in re.split("[./]", word) for word in words)
    if is_from_program and not is_the_program(script):  # no command tells what that program asked for
        return True
    words += [f"--{part}" for part in split_difference(result["difference"], result["args"])]
    return names - {"seed"} <= given_fields(words)


def find_begun(folder: Path, script: Path, settings: dict[str, Any], defaults: dict[str, Any]) -> Path:
    """The folder of a run without --variant: `folder`, unless an earlier release began the run under another name."""
    # A flag that has become a default no longer shows in the name, so `folder` may hold a run with the former default.
    stored = read_json(folder / "args.json") if (folder / "args.json").exists() else {}
    given = given_fields(sys.argv[1:]) & stored.keys() & settings.keys()
    if not stored or any(stored[name] != json.loads(json.dumps(settings[name], default=str)) for name in given):
        for other in sorted(folder.parents[1].glob(f"*/{folder.name}")):
            if (result := earlier_result(other, script, settings, defaults)) and not result["args"]["variant"]:
                if asked_for(result, script, {name for name in defaults if settings[name] != defaults[name]}):
                    return other
    return folder


def set_stored(args: Any, stored: dict[str, Any]) -> None:
    """Gives the arguments these values of a JSON file, even if they are frozen."""
    for name, value in stored.items():
        is_tuple = isinstance(value, list) and not isinstance(getattr(args, name), list)
        object.__setattr__(args, name, tuple(value) if is_tuple else value)
    convert_paths(args)


def variant_of(args: Any, folder: Path) -> str:
    """The --variant that leads to a run's folder, whatever the defaults are. It may have several parts."""
    return args.variant or "/".join(folder.relative_to(args.runs_dir).parts[2:-1])


def words_for_saved_script(args: Any, folder: Path, settings: dict[str, Any]) -> list[str]:
    """This command's words, without the flags that came after the run and are off, and with the run's name."""
    later = settings.keys() - read_json(folder / "args.json").keys()
    later = {name for name in later if getattr(type(args), name, dataclasses.MISSING) == settings[name]}
    words, name = [], ""
    for word in sys.argv[1:]:
        name = field_name(word) if word.startswith("--") else name
        words += [] if name in later else [word]
    return words if args.variant else [*words, "--variant", variant_of(args, folder)]


def finish_with_saved_script(args: Any, saved: Path, free: set[str]) -> None:
    """Has the saved script's `main` continue its run in this process. free: the arguments that may have changed."""
    stored = read_json(saved.with_name("result.json"))["args"]
    print(f"{NOTICE} {saved}, since an earlier release began this run. A new --variant trains with the new code.")
    with imported(saved) as module:
        saved_args = module.Args()
        set_stored(saved_args, stored)
        set_stored(saved_args, {name: getattr(args, name) for name in free & stored.keys()})
        set_stored(saved_args, {"variant": variant_of(args, saved.parent)})
        module.main(saved_args)
