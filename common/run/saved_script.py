"""A run keeps a copy of its script, and only that code may resume it."""

from __future__ import annotations

import ast
import importlib.util
import os
import shlex
import shutil
import sys
from collections.abc import Collection
from pathlib import Path

from common.cli import UserError, atomic_path
from common.installation import ROOT, installed

# An environment variable, not a flag, so that it also reaches copies of older scripts.
USE_SAVED_SCRIPT = "MASKLAM_USE_SAVED_SCRIPT"
NOTICE = "Using the saved script"
PACKAGE = "baselines"  # its modules hold networks and a training loop, so they are saved with a script that uses them


def parse(script: Path) -> ast.Module:
    try:
        return ast.parse(script.read_bytes())
    except (SyntaxError, ValueError) as error:
        raise UserError(f"{script} is damaged ({error}); restore it, or name a new run with --variant") from error


def flags_of(tree: ast.Module) -> dict[str, ast.AnnAssign]:
    """The fields of a script's `Args`, by name."""
    classes = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.name == "Args"]
    fields = [node for each in classes for node in each.body if isinstance(node, ast.AnnAssign)]
    return {ast.unparse(field.target): field for field in fields}


def is_docstring(node: ast.stmt) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)


def code_of(script: Path, without_flags: Collection[str] = ()) -> str:
    """What a script does: its code without comments, docstrings, layout and the declarations of these flags."""
    tree = parse(script)
    ignored = [field for name, field in flags_of(tree).items() if name in without_flags]
    for node in ast.walk(tree):
        if isinstance(node, (ast.Module, ast.ClassDef, ast.FunctionDef)):
            node.body = [child for child in node.body if not is_docstring(child) and child not in ignored]
    return ast.dump(tree)


def imports(script: Path) -> set[str]:
    """The dotted names of all that a file imports, modules or not."""
    names = set()
    for node in ast.walk(parse(script)):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            names |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    return names


def modules_of(script: Path) -> dict[str, Path]:
    """The files of PACKAGE that a script imports, directly or not, by their place in a run's folder."""
    spec = importlib.util.find_spec(PACKAGE)
    files = Path(spec.origin).parent.glob("*.py") if spec and spec.origin else ()
    unused = {f"{PACKAGE}.{path.stem}": path for path in files}
    used = [script]
    for path in used:
        used += [unused.pop(name) for name in sorted(imports(path) & unused.keys())]
    if len(used) > 1:
        used.append(used[1].with_name("__init__.py"))
    return {f"{PACKAGE}/{path.name}": path for path in used[1:]}


def uses_autocast(script: Path) -> bool:
    """Whether the script or one of its modules calls an `autocast`, other than to turn it off."""
    nodes = (node for path in (script, *modules_of(script).values()) for node in ast.walk(parse(path)))
    calls = (node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("autocast"))
    return any("enabled=False" not in ast.unparse(call) for call in calls)


def save_code(script: Path, folder: Path) -> None:
    """Copies the script and its modules into a run's folder, unless they are there."""
    for name, source in (modules_of(script) | {script.name: script}).items():
        if not (folder / name).exists():
            with atomic_path(folder / name) as path:
                shutil.copy(source, path)


def is_released(path: Path) -> bool:
    from common.run import releases  # not at the top: `python -m` warns of a module that its package has imported

    return releases.is_released(path)


def same_code(path: Path, saved: Path) -> bool:
    """Whether both do the same. Older runs saved no modules: only released ones can stand in for theirs."""
    if not saved.exists():
        return is_released(path)
    new_flags = flags_of(parse(path)).keys() - flags_of(parse(saved)).keys()
    return code_of(path, new_flags) == code_of(saved)


def is_the_program(script: Path) -> bool:
    """Whether Python was started with this script, and not with a notebook or a program that calls it."""
    started = sys.orig_argv[-len(sys.argv) :][0]  # a path, or the module after -m
    return Path(started).name == script.name or started.rpartition(".")[2] == script.stem


def require_same_code(script: Path, saved: Path) -> None:
    """Returns if both do the same. Else executes `saved` if only an update lies between them, or raises UserError.

    The environment can ask for `saved` after an edit too.
    """
    if script.resolve() == saved.resolve():
        return
    copies = {script: saved} | {path: saved.parent / name for name, path in modules_of(script).items()}
    changed = [path for path, copy in copies.items() if not same_code(path, copy)]
    if not changed:
        return
    edited = [path for path in changed if not (is_released(path) and is_released(copies[path]))]
    # The saved script imports common/, and possibly modules beside the original.
    checkout = None if installed() else os.path.relpath(ROOT)
    folders = [checkout, os.path.relpath(sys.path[0] or "."), os.environ.get("PYTHONPATH")]
    python_path = os.pathsep.join(dict.fromkeys(filter(None, folders)))
    arguments = [str(saved), *sys.argv[1:]]
    cause = f"{edited[0]} was edited" if edited else f"{changed[0]} was updated"
    if os.environ.get(USE_SAVED_SCRIPT) == "1" or (not edited and is_the_program(script)):
        print(f"{NOTICE} {saved}: {cause} since this run began. A new --variant trains with the new code.", flush=True)
        os.execve(sys.executable, [sys.executable, *arguments], os.environ | {"PYTHONPATH": python_path})
    raise UserError(
        f"{cause} since the run in {saved.parent} began. Name a new run with --variant NAME, or continue "
        f"with the saved script: PYTHONPATH={shlex.quote(python_path)} python {shlex.join(arguments)}"
    )
