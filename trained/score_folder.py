"""The folder in which `Scorer` records a model's scores. They all belong to one model, its settings and its data."""

from __future__ import annotations

import math
import sys
from pathlib import Path
from typing import Any

from common.cli import UserError, keep_settings, read_json, write_json
from common.installation import ROOT, SCRIPTS
from common.run import inputs
from common.run.code import code_digest

SETTING = "model."  # what the names of the user's own settings begin with, in args.json
ROUNDING = 1e-5  # relative, between two scorings of the same model


def program_digest() -> str:
    """A digest of the user's running program. It is empty in a notebook, and in evaluate.py."""
    path = Path(getattr(sys.modules["__main__"], "__file__", None) or "").resolve()
    is_program = path.suffix == ".py" and path.is_file() and path != (ROOT / "evaluate.py").resolve()
    return code_digest(path) if is_program else ""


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
        self.own: set[str] = set()  # the keys that were recorded here
        result = self.read()
        if header["script"] in SCRIPTS or (result and not result.get("external")):
            raise UserError(f"{path} belongs to the script {header['script']}.py; choose another name")
        if (path / "args.json").exists() and [*path.iterdir()] == [path / "args.json"]:  # nothing was scored
            (path / "args.json").unlink()
        advice = f"Choose another name or variant, or delete {path}."
        keep_settings(path / "args.json", inputs.with_origins_of(path, settings, header["digests"]), advice)
        inputs.require_same(result, header["digests"], path, advice)

    def read(self) -> dict[str, Any]:
        return read_json(self.path / "result.json") if (self.path / "result.json").exists() else {}

    def earlier_policies(self, result: dict[str, Any]) -> list[str]:
        """The policies that may be another model's than a new NMSE: all but those that this Scorer has scored first."""
        first = set() if "trained" in self.own else self.own
        return [name for name in result if name.startswith("policy-") and name not in first]

    def record(self, key: str, stage: str, metrics: dict[str, Any], origin: dict[str, Any]) -> None:
        """Puts metrics under a key of result.json. UserError if that displaces other scores, unless it may."""
        result = self.read() or {"stages": {}}
        if key in result and is_same(result[key], metrics):
            metrics = result[key] | metrics
        elif displaced := [key] * (key in result) + self.earlier_policies(result) * (key == "trained"):
            scores = ", ".join(displaced)
            if not self.overwrite:
                raise UserError(
                    f"{self.path} has earlier scores ({scores}), so this one is not recorded. Give this model another "
                    "name, variant, seed or settings, or remove them with overwrite=True or --overwrite."
                )
            print(f"{self.path}: removing the earlier scores ({scores})", flush=True)
            result = {name: value for name, value in result.items() if name not in displaced}
            result["stages"] = {name: value for name, value in result["stages"].items() if name not in displaced}
        self.own.add(key)
        result["stages"][stage] = origin
        write_json(self.path / "result.json", result | self.header | {"external": True, key: metrics})
