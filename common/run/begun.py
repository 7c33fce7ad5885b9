"""Finds the run that a command began under other defaults: a run is named after what differs from them."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from common.arguments import PRESETS, given_fields
from common.cli import UserError, read_json
from common.run.saved_script import is_the_program, is_updated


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
    if not (folder / "args.json").exists():
        for other in sorted(folder.parents[1].glob(f"*/{folder.name}")):
            if (result := earlier_result(other, script, settings, defaults)) and not result["args"]["variant"]:
                if asked_for(result, script, {name for name in defaults if settings[name] != defaults[name]}):
                    return other
    return folder
