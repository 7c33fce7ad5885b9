"""The values that flags may have."""

from __future__ import annotations

from common.cli import UserError


def check_name(flag: str, name: str) -> None:
    """UserError unless a name can be that of a folder inside another."""
    if not name.isprintable() or {"", ".", ".."} & {part.strip() for part in name.split("/")}:
        raise UserError(f"{flag} {name!r}: give a name that is not empty, has no control characters, and is no path")
