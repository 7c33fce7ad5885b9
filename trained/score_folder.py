"""The folder in which `Scorer` records a model's scores. They all belong to one model, its settings and its data."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

from common.cli import UserError, keep_settings, read_json, write_json
from common.installation import SCRIPTS
from common.run import inputs

SETTING = "model."  # what the names of the user's own settings begin with, in args.json
ROUNDING = 1e-5  # relative, between two scorings of the same model


def is_same(old: Any, new: Any) -> bool:
    """Whether two scores agree in all that both have measured."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(is_same(old[name], new[name]) for name in old.keys() & new.keys())
    if isinstance(old, list) and isinstance(new, list | tuple):
        return len(old) == len(new) and all(map(is_same, old, new))
    if isinstance(old, float) and isinstance(new, float):
        return math.isclose(old, new, rel_tol=ROUNDING, abs_tol=1e-9)
    return bool(old == new)


class ScoreFolder:
    """UserError if the folder is a script's, or has scores of other data or settings.

    header: what result.json has beside the scores, with the `script` and the `digests`. settings: for args.json.
    overwrite: whether a score may replace another.
    """

    def __init__(self, path: Path, header: dict[str, Any], settings: dict[str, Any], overwrite: bool) -> None:
        self.path, self.header, self.overwrite = path, header, overwrite
        result = self.read()
        if header["script"] in SCRIPTS or (result and not result.get("external")):
            raise UserError(f"{path} belongs to the script {header['script']}.py; choose another name")
        if (path / "args.json").exists() and [*path.iterdir()] == [path / "args.json"]:  # nothing was scored
            (path / "args.json").unlink()
        advice = f"Choose another name or variant, or delete {path}."
        keep_settings(path / "args.json", settings, advice)
        inputs.require_same(result, header["digests"], path, advice)

    def read(self) -> dict[str, Any]:
        return read_json(self.path / "result.json") if (self.path / "result.json").exists() else {}

    def record(self, key: str, stage: str, metrics: dict[str, Any], origin: dict[str, Any]) -> None:
        """Puts metrics under a key of result.json. UserError if it has others there, unless they may be replaced."""
        result = self.read() or {"stages": {}}
        if is_same(result.get(key, {}), metrics):
            metrics = result.get(key, {}) | metrics
        elif not self.overwrite:
            raise UserError(
                f"{self.path} already has another score under {key}, so this one is not recorded. Give this model "
                "another name, variant, seed or settings, or replace that score with overwrite=True or --overwrite."
            )
        elif key == "trained" and (policies := [name for name in result if name.startswith("policy-")]):
            print(f"{self.path}: removing the earlier model's {', '.join(policies)}", flush=True)
            for name in policies:
                del result[name], result["stages"][name]
        result["stages"][stage] = origin
        write_json(self.path / "result.json", result | self.header | {"external": True, key: metrics})
