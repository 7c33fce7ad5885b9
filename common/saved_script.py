"""A run keeps a copy of its script, and only that code may resume it."""

from __future__ import annotations

import ast
import os
import shlex
import sys
from collections.abc import Collection
from pathlib import Path

from common.cli import UserError
from common.installation import ROOT, installed

# An environment variable, not a flag, so that it also reaches copies of older scripts.
USE_SAVED_SCRIPT = "MASKLAM_USE_SAVED_SCRIPT"
NOTICE = "Using the saved script"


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


def require_same_code(script: Path, saved: Path) -> None:
    """Returns if both do the same. Else raises UserError or, if the environment asks for it, executes `saved`."""
    new_flags = flags_of(parse(script)).keys() - flags_of(parse(saved)).keys()
    if code_of(script, new_flags) == code_of(saved):
        return
    # The saved script imports common/, and possibly modules beside the original.
    checkout = None if installed() else os.path.relpath(ROOT)
    folders = [checkout, os.path.relpath(sys.path[0] or "."), os.environ.get("PYTHONPATH")]
    python_path = os.pathsep.join(dict.fromkeys(filter(None, folders)))
    arguments = [str(saved), *sys.argv[1:]]
    if os.environ.get(USE_SAVED_SCRIPT) == "1":
        print(f"{NOTICE} {saved}: {script.name} has changed since this run began", flush=True)
        os.execve(sys.executable, [sys.executable, *arguments], os.environ | {"PYTHONPATH": python_path})
    raise UserError(
        f"{script} was edited since the run in {saved.parent} began. Name a new run with --variant NAME, or continue "
        f"with the saved script: PYTHONPATH={shlex.quote(python_path)} python {shlex.join(arguments)}"
    )
