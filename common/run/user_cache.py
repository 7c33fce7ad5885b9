"""Short texts that are kept for one user, outside all datasets and runs. Losing them changes no result."""

from __future__ import annotations

import contextlib
import hashlib
import os
from pathlib import Path

from common.cli import UserError, atomic_path

UNAVAILABLE = (OSError, RuntimeError, UserError)  # the folder is read-only or full, or the account has no home


def path_of(kind: str, key: object) -> Path:
    folder = os.environ.get("MASKLAM_CACHE") or Path(
        os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "masklam"
    )
    return Path(folder, kind, hashlib.sha256(ascii(key).encode()).hexdigest())


def remember(kind: str, key: object, text: str) -> None:
    with contextlib.suppress(*UNAVAILABLE), atomic_path(path_of(kind, key)) as path:
        path.write_text(text, encoding="utf-8")


def recall(kind: str, key: object) -> str | None:
    try:
        return path_of(kind, key).read_text(encoding="utf-8")
    except UNAVAILABLE:
        return None
