"""The pieces in which a script is compared with its releases: definitions, branches and settings."""

from __future__ import annotations

import ast
import hashlib
import re
from collections.abc import Iterator
from typing import Any

DEFINITIONS = (ast.FunctionDef, ast.ClassDef)


def branches(tree: ast.AST) -> Iterator[tuple[ast.expr, bool, list[Any]]]:
    """Each condition, an outcome, and the code that runs only then. What follows an early return is an `else`."""
    for node in ast.walk(tree):
        if isinstance(node, ast.IfExp):
            yield from ((node.test, True, [node.body]), (node.test, False, [node.orelse]))
        elif isinstance(node, ast.If):
            yield from ((node.test, True, node.body), (node.test, False, node.orelse))
        elif isinstance(node, ast.FunctionDef):
            for after, statement in enumerate(node.body, start=1):
                if isinstance(statement, ast.If) and isinstance(statement.body[-1], ast.Return):
                    yield statement.test, False, node.body[after:]


def settings(tree: ast.Module) -> Iterator[tuple[str, list[Any]]]:
    """The name and piece of each value that a file's top, its classes or `main` set. A piece begins with the value."""
    owners = [node for node in tree.body if isinstance(node, ast.ClassDef) or getattr(node, "name", "") == "main"]
    for node in (node for owner in (tree, *owners) for node in ast.iter_child_nodes(owner)):
        if isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign) and node.value:
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            yield ast.unparse(target), [node.value, target]
            for table in (each for each in ast.walk(node) if isinstance(each, ast.Dict)):
                entries = zip(table.keys, table.values)
                yield from ((ast.unparse(key).strip("'"), [value, key, target]) for key, value in entries if key)


def pieces(tree: ast.AST) -> list[list[Any]]:
    definitions = [[node] for node in ast.walk(tree) if isinstance(node, DEFINITIONS)]
    return definitions + [branch for _, _, branch in branches(tree) if branch]


def piece_digest(piece: list[Any] | str) -> str:
    """A hash of a name or a piece, without docstrings, and without layout and quotes, which vary with Python."""
    text = piece if isinstance(piece, str) else "".join(map(ast.unparse, piece))
    return hashlib.sha256(re.sub(r'(?s)""".*?"""|[\s\'"]', "", text).encode()).hexdigest()[:8]


def piece_digests(tree: ast.Module) -> set[str]:
    """Of all pieces of a file, and of the names of its classes and settings."""
    classes = [node.name for node in tree.body if isinstance(node, ast.ClassDef)]
    groups: list[Any] = [classes, pieces(tree), *settings(tree)]
    return {piece_digest(each) for group in groups for each in group}
