"""Keeps programs working that have an `extras` of their own, as they could before one of our packages took that name.

Only in such a process, ours is loaded under a private name, and our own import statements are led there.
common/__init__.py imports this module, so it must load in Python 3.6 too.
"""

import builtins
import importlib.util
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]


def is_shadowed(package: str) -> bool:
    """Whether importing this name gives something else than our package. That is not imported to find out."""
    spec = getattr(sys.modules.get(package), "__spec__", None) or PathFinder.find_spec(package)
    return spec is not None and Path(spec.origin or "").resolve() != ROOT / package / "__init__.py"


def is_ours(file: Path) -> bool:
    """Whether a source file is in the project, or is a script that a run has saved."""
    return ROOT in file.resolve().parents or (file.parent / "args.json").exists()


def make_way(package: str, moved: "dict[str, str]") -> None:
    """Loads our package as common.PACKAGE, for our code and for the old names in `moved`."""
    spec: Any = importlib.util.spec_from_file_location(f"common.{package}", ROOT / package / "__init__.py")
    sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[spec.name])
    moved.update({old: f"common.{new}" for old, new in moved.items() if new.partition(".")[0] == package})
    modules = {f"{package}.{path.stem}" for path in (ROOT / package).glob("*.py")}
    usual_import = builtins.__import__

    def redirect(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> Any:
        names_our_module = not level and any(modules & {name, f"{name}.{each}"} for each in fromlist or ())
        if names_our_module and is_ours(Path((globals or {}).get("__file__", "/"))):
            name = f"common.{name}"
        return usual_import(name, globals, locals, fromlist, level)

    builtins.__import__ = redirect
