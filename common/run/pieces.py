"""The pieces in which a script is compared with its releases: definitions, branches and declarations of flags."""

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


def pieces(tree: ast.AST) -> list[list[Any]]:
    named = [[node] for node in ast.walk(tree) if isinstance(node, (*DEFINITIONS, ast.AnnAssign))]
    return named + [branch for _, _, branch in branches(tree) if branch]


def piece_digest(piece: list[Any] | str) -> str:
    """A hash of a name or a piece, without docstrings, and without layout and quotes, which vary with Python."""
    text = piece if isinstance(piece, str) else "".join(map(ast.unparse, piece))
    return hashlib.sha256(re.sub(r'(?s)""".*?"""|[\s\'"]', "", text).encode()).hexdigest()[:8]


def piece_digests(tree: ast.AST) -> set[str]:
    """Of all pieces of a file, and of the names of its classes and their fields."""
    classes = [node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)]
    names = [ast.unparse(node.target) for each in classes for node in each.body if isinstance(node, ast.AnnAssign)]
    names += [each.name for each in classes]
    return {*map(piece_digest, pieces(tree)), *map(piece_digest, names)}
