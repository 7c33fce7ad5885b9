"""Which parts of a method script are a user's edits, and which of these a run does not use.

A part is a top-level statement, or a flag of `Args`. It is an edit unless our_parts.json has its digest: our scripts
themselves may be the edited files. After a change to the project's scripts, `python -m common.run.edits` adds theirs.
"""

from __future__ import annotations

import ast
import hashlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from common.cli import read_json, write_json
from common.installation import METHODS, SCRIPTS
from common.run.code import flags_of, parse, without_texts
from common.run.settings import FREE
from common.tasks import is_meta_world

OUR_PARTS = Path(__file__).with_name("our_parts.json")
NEVER_OVERRULED = ("env", "quick", "laptop")  # they choose the defaults


@dataclass(eq=False)
class Part:
    """name: what the statement defines; empty if it only acts, as `recipe.WarpModel = WarpModel` does."""

    name: str
    node: ast.stmt
    is_flag: bool = False

    @property
    def digest(self) -> str:
        return hashlib.sha256(repr(outline(self.node)).encode()).hexdigest()[:8]

    @property
    def title(self) -> str:
        return f"the default of {self.name}" if self.is_flag else self.name


def outline(node: Any) -> Any:
    """A syntax tree as nested lists. Unlike `ast.dump`, it is the same in each version of Python."""
    if isinstance(node, list):
        return [outline(each) for each in node if not (isinstance(each, ast.Constant) and each.value == "")]
    if not isinstance(node, ast.AST):
        return node
    values = [(name, outline(value)) for name, value in sorted(ast.iter_fields(node)) if value not in (None, [])]
    return [type(node).__name__, *values]


def defined_name(node: ast.stmt) -> str:
    if isinstance(node, ast.ClassDef | ast.FunctionDef):
        return node.name
    target = node.targets[0] if isinstance(node, ast.Assign) else getattr(node, "target", None)
    return target.id if isinstance(target, ast.Name) else ""


def parts_of(path: Path) -> list[Part]:
    """The parts of a script, without comments and docstrings. Imports are none: only their uses change a run."""
    tree = parse(path)
    flags = flags_of(tree)
    statements = without_texts(tree, flags.values()).body
    parts = [Part(defined_name(node), node) for node in statements if not isinstance(node, ast.Import | ast.ImportFrom)]
    return parts + [Part(name, node, is_flag=True) for name, node in flags.items()]


def original_of(parts: list[Part]) -> dict[str, str]:
    """The digests, by name, that the parts of the most similar of our scripts have had."""

    def overlap(ours: dict[str, str]) -> int:
        return sum(part.digest in ours.get(part.name, "") for part in parts)

    return max(read_json(OUR_PARTS).values(), key=overlap)


def is_edited(script: Path) -> bool:
    """Whether a method script has a part that none of the project's versions of it had. This needs no git."""
    parts = parts_of(script)
    original = original_of(parts)
    return any(part.digest not in original.get(part.name, "") for part in parts)


def outcome(test: ast.expr, facts: Mapping[str, Any]) -> bool | None:
    """Whether a condition such as `not args.augment` holds; None if the facts do not tell."""
    if isinstance(test, ast.UnaryOp) and isinstance(test.op, ast.Not):
        return None if (inner := outcome(test.operand, facts)) is None else not inner
    if isinstance(test, ast.BoolOp) and isinstance(test.op, ast.And):
        return False if False in [outcome(each, facts) for each in test.values] else None
    return bool(facts[text]) if (text := ast.unparse(test)) in facts else None


def mentions(node: ast.AST, facts: Mapping[str, Any]) -> Iterator[str]:
    """The names, and the attributes with their dot, in the branches that a run with these facts can take."""
    children = list(ast.iter_child_nodes(node))
    if isinstance(node, ast.If | ast.IfExp) and (holds := outcome(node.test, facts)) is not None:
        taken = node.body if holds else node.orelse
        children = [node.test, *(taken if isinstance(taken, list) else [taken])]
    if isinstance(node, ast.Name | ast.Attribute):
        yield node.id if isinstance(node, ast.Name) else f".{node.attr}"
    for child in children:
        yield from mentions(child, facts)


def network_names(parts: list[Part]) -> set[str]:
    """The script's classes that derive from those of `torch.nn` or of the recipe."""
    names: set[str] = set()
    for part in parts:
        bases = map(ast.unparse, getattr(part.node, "bases", ()))
        if any(base in names or base.startswith(("nn.", "torch.nn.", "recipe.")) for base in bases):
            names.add(part.name)
    return names


def facts_of(args: Any) -> dict[str, Any]:
    """What the conditions of a script read. `defaults` has names of its own for two of them."""
    flags = {f"args.{name}": value for name, value in vars(args).items()}
    return flags | {"quick": args.quick, "dmw": is_meta_world(args.env)}


def named_by_methods(part: Part, facts: Mapping[str, Any]) -> set[str]:
    """What a class mentions outside its constructor. A network that is made there, as in `Squash()(z)`, is no layer."""
    body = part.node.body if isinstance(part.node, ast.ClassDef) else []
    methods = [node for node in body if isinstance(node, ast.FunctionDef) and node.name != "__init__"]
    return {name for method in methods for name in mentions(method, facts)}


def unused_code(parts: list[Part], facts: Mapping[str, Any], built: Collection[str]) -> list[Part]:
    """The functions, classes and constants that a run does not reach. built: the classes of its networks."""
    networks, code = network_names(parts), [part for part in parts if not part.is_flag]
    decodes_first = facts.get("args.decode_first")
    left_out = {"policy_and_decoder"} if decodes_first else set()  # it runs, but its networks do not train
    reached: set[Part] = set()
    waiting = [part for part in code if part.name in {"", "main", *built}]
    while waiting:
        part = waiting.pop()
        reached.add(part)
        names = set(mentions(part.node, facts)) - left_out
        # These parts only offer networks, and `built` says which were taken. The recipe's policy is built later.
        offers_networks = part.name in {"", "networks", *built}
        if offers_networks and not (decodes_first and ".HistoryPolicy" in names):
            names -= networks - named_by_methods(part, facts)
        waiting += [each for each in code if each.name in names and each not in reached]
    return [part for part in code if part not in reached]


def is_overruled(name: str, args: Any, default: Any) -> bool:
    """Whether a run ignores a default of its `Args`, although the command does not set that flag."""
    if name.endswith("_epochs") and getattr(args, name.replace("_epochs", "_updates"), None):
        return True
    if name in NEVER_OVERRULED or not hasattr(type(args), name):
        return False
    return getattr(args, name) == getattr(default, name) != getattr(type(args), name)


@dataclass
class Usage:
    """left_out: all parts that a run does not use. unused_edits, used_edits: the user's, on either side."""

    left_out: list[Part]
    unused_edits: list[Part]
    used_edits: list[Part]


def usage(script: Path, args: Any, default: Any, built: Collection[str]) -> Usage:
    """What a run with these arguments and networks uses of its script."""
    parts = parts_of(script)
    ours, left_out = original_of(parts), unused_code(parts, facts_of(args), built)
    dead = {name for part in left_out for name in mentions(part.node, {})}
    dead -= {name for part in parts if part not in left_out for name in mentions(part.node, {})}
    unused_names = {part.name for part in left_out}

    unused, used = [], []
    for part in (part for part in parts if part.digest not in ours.get(part.name, "")):
        if part in left_out or (part.is_flag and is_overruled(part.name, args, default)):
            unused.append(part)
        elif part.is_flag:  # it counts unless it leaves the result alone, or only serves code that is left out
            is_idle = part.name in FREE or (part.name not in ours and f".{part.name}" in dead)
            used += [] if is_idle else [part]
        elif part.name or not unused_names.intersection(mentions(part.node, {})):
            used.append(part)
    return Usage(left_out, unused, used)


def switch_for(name: str, script: Path, args: Any, built: Collection[str]) -> str | None:
    """The one change to a command with which a run would reach this function or constant; None if there is none."""
    parts, facts = parts_of(script), facts_of(args)
    for fact, value in facts.items():
        is_switch = isinstance(value, bool) and fact != "args.decode_first"  # that one needs many flags more
        if is_switch and name not in [part.name for part in unused_code(parts, facts | {fact: not value}, built)]:
            flag = fact.removeprefix("args.").replace("_", "-")
            return "an --env of Meta-World" if fact == "dmw" else f"--{'no-' * value}{flag}"
    return None


def add_parts(records: dict[str, dict[str, str]], name: str, script: Path) -> None:
    """Adds the digests of one of our scripts. Earlier ones stay, since copies of earlier releases have those parts."""
    ours = records.setdefault(name, {})
    for part in parts_of(script):
        if part.digest not in ours.get(part.name, ""):
            ours[part.name] = f"{ours.get(part.name, '')} {part.digest}".strip()


if __name__ == "__main__":
    known = read_json(OUR_PARTS)
    for method in METHODS:
        add_parts(known, method, SCRIPTS[method])
    write_json(OUR_PARTS, known)
