"""Compares the source of a released module with today's module."""

import ast
import inspect
from collections.abc import Callable, Iterator
from typing import Any


def signature_breaks(old: ast.arguments, function: Callable[..., Any]) -> Iterator[str]:
    """Why a call that fitted the old parameters may not fit the function."""
    signature = inspect.signature(function)
    positional = [argument.arg for argument in old.args]
    keywords = [argument.arg for argument in old.kwonlyargs]
    required = positional[: len(positional) - len(old.defaults)]
    required += [name for name, default in zip(keywords, old.kw_defaults) if default is None]
    if list(signature.parameters)[: len(positional)] != positional:
        yield f"began with {positional}, now {list(signature.parameters)}"
    positional += ["extra"] if old.vararg else []
    keywords += ["extra"] if old.kwarg else []
    try:
        signature.bind(*positional, **dict.fromkeys(keywords))
        signature.bind(**dict.fromkeys(required))
    except TypeError as error:
        yield str(error)


def defined_names(node: ast.stmt) -> list[str]:
    if isinstance(node, ast.FunctionDef | ast.ClassDef):
        return [node.name]
    if isinstance(node, ast.AnnAssign):
        return [node.target.id]
    if isinstance(node, ast.ImportFrom):  # `import x as x` exports x
        return [alias.name for alias in node.names if alias.name == alias.asname]
    targets = node.targets if isinstance(node, ast.Assign) else []
    if [ast.unparse(target) for target in targets] == ["__all__"]:
        return ast.literal_eval(node.value)
    names = [name for target in targets for name in ast.walk(target) if isinstance(name, ast.Name)]
    return [name.id for name in names if isinstance(name.ctx, ast.Store) and name.id != "_"]


def api_breaks(body: list[ast.stmt], owner: Any) -> Iterator[str]:
    """What the released source of a module or class defines, and today's `owner` lacks or calls differently."""
    annotated = {name for base in getattr(owner, "__mro__", []) for name in inspect.get_annotations(base)}
    for node in body:
        for name in defined_names(node):
            value = getattr(owner, name, None)
            if not hasattr(owner, name) and name not in annotated:
                yield f"{name} is gone"
            elif isinstance(node, ast.ClassDef):
                yield from (f"{name}.{line}" for line in api_breaks(node.body, value))
            elif isinstance(node, ast.FunctionDef) and callable(value):
                yield from (f"{name}: {line}" for line in signature_breaks(node.args, value))
