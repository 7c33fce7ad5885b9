"""Lists the files and episodes that an import leaves out. Many that have the same reason share a line."""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextvars import ContextVar
from pathlib import Path

from tqdm import tqdm

from common import media
from common.cli import PointerError, UserError

MAX_LINES = 3  # for one reason
COLLECTED: ContextVar[list[tuple[str, str]] | None] = ContextVar("left_out", default=None)


class ChoiceError(UserError):
    """A flag names what a file does not have. That ends an import, where a broken episode would be left out."""


def some_of(items: Sequence[object], limit: int = 5) -> str:
    """The first items of a list for a message, and the number of the others."""
    more = f" and {len(items) - limit:,} more" if len(items) > limit else ""
    return ", ".join(map(str, items[:limit])) + more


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
            lines = (f"{lines[0]}; likewise {len(others):,} more: {some_of(others)}",)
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


@contextlib.contextmanager
def skipping(path: Path, name: str = "") -> Iterator[None]:
    """Lists a file or an episode as left out if reading it fails in any way."""
    try:
        with media.naming(path):
            yield
    except ChoiceError:
        raise
    except UserError as error:
        report([(name or str(path), str(error))])
