"""Lists the files and episodes that an import leaves out. Many that have the same reason share a line."""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextvars import ContextVar

from tqdm import tqdm

from common.cli import PointerError

MAX_LINES = 3  # for one reason
MAX_NAMED = 10
COLLECTED: ContextVar[list[tuple[str, str]] | None] = ContextVar("left_out", default=None)


def report(items: Iterable[tuple[str, str]]) -> None:
    """Prints pairs of a name and a reason, or keeps them for the end of `together`."""
    if (collected := COLLECTED.get()) is not None:
        collected.extend(items)
        return
    groups = defaultdict(list)
    for name, reason in items:
        line = f"left out: {reason}" if reason.startswith((f"{name} ", f"{name}:")) else f"left out: {name}: {reason}"
        without_paths_and_numbers = re.sub(r"\S*[/\d]\S*", "", reason.replace(name, ""))
        groups[without_paths_and_numbers].append((name, line))
    for group in groups.values():
        (_, *others), lines = zip(*group)
        if len(group) > MAX_LINES:
            named = ", ".join(others[:MAX_NAMED]) + (", ..." if others[MAX_NAMED:] else "")
            lines = (f"{lines[0]}; likewise {len(others):,} more: {named}",)
        tqdm.write("\n".join(lines))


@contextlib.contextmanager
def together() -> Iterator[None]:
    """Collects the reports within it, and prints them at its end."""
    items: list[tuple[str, str]] = []
    token = COLLECTED.set(items)
    try:
        yield
    except PointerError:  # it explains why nothing could be read
        items.clear()
        raise
    finally:
        COLLECTED.reset(token)
        report(items)
