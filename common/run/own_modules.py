"""The files that are part of a script: the user's own modules, and ours that hold networks. None is executed."""

from __future__ import annotations

import ast
import importlib.util
import sys
from collections.abc import Iterator
from pathlib import Path

from common.cli import UserError

PACKAGE = "baselines"  # its modules hold networks and a training loop, so they are saved with a script that uses them
RECIPE = "laptop_recipe"  # likewise
HELPERS = {"benchmarks", "common", "compat", "extras", "importers", "reports", "segmentation", "trained"}
KNOWN_IMPORTS: dict[tuple[bytes, str], set[str]] = {}  # by a file's content and place; a run asks many times


def parse(script: Path) -> ast.Module:
    try:
        return ast.parse(script.read_bytes())
    except (SyntaxError, ValueError) as error:
        raise UserError(f"{script} is damaged ({error}); restore it, or name a new run with --variant") from error


def imported_names(tree: ast.AST, place: str) -> set[str]:
    """The dotted names of all that code imports, modules or not. place: of its file, for relative imports."""
    package = Path(place).parent.parts
    names = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            parents = package[: len(package) + 1 - node.level] if node.level else ()
            if module := ".".join(filter(None, (*parents, node.module))):
                names |= {module, *(f"{module}.{alias.name}" for alias in node.names)}
    return names


def imports(script: Path, place: str = "") -> set[str]:
    key = script.read_bytes(), place
    if key not in KNOWN_IMPORTS:
        KNOWN_IMPORTS[key] = imported_names(parse(script), place)
    return set(KNOWN_IMPORTS[key])


def late_imports(script: Path, place: str) -> set[str]:
    """Those inside functions, which run after the file has been imported."""
    functions = (node for node in ast.walk(parse(script)) if isinstance(node, ast.FunctionDef))
    return {name for function in functions for name in imported_names(function, place)}


def holds_libraries(folder: Path) -> bool:
    """Whether packages were installed there, also by `pip install --target`."""
    return bool({"site-packages", "dist-packages"} & {*folder.parts}) or any(folder.glob("*.dist-info"))


def roots_of(top: str) -> list[Path]:
    """The folders from which this process imports a top-level name; none for libraries and our helpers."""
    if top in HELPERS or top in sys.stdlib_module_names:
        return []
    try:
        spec = importlib.util.find_spec(top)
    except ValueError:  # a module that was made in memory
        return []
    places = (spec.submodule_search_locations or [spec.origin or ""]) if spec else []
    roots = [Path(place).parent for place in places if place]
    return [root for root in roots if top in (PACKAGE, RECIPE) or not holds_libraries(root)]


def files_of(name: str, folder: Path | None) -> Iterator[tuple[str, Path]]:
    """The files that importing a dotted name executes, with their places below the import root."""
    parts = name.split(".")
    for root in [folder] if folder else roots_of(parts[0]):
        for depth in range(len(parts)):
            stem = "/".join(parts[: depth + 1])
            for place in (f"{stem}/__init__.py", f"{stem}.py"):
                if (root / place).is_file():
                    yield place, root / place


def modules_of(script: Path, folder: Path | None = None) -> dict[str, Path]:
    """The files that a script imports, directly or not, by their place in a run's folder. folder: look only there."""
    modules = {script.name: script}
    places = [script.name]
    for importer in places:
        for name in sorted(imports(modules[importer], importer)):
            for place, path in files_of(name, folder):
                if place not in modules:
                    modules[place] = path
                    places.append(place)
    return {place: modules[place] for place in places[1:]}
