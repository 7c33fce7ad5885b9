"""The released versions of the scripts, by which an update is told from a user's edit, with or without git.

After changing a script in this repository, add its new version:

    python -m common.run.releases
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from pathlib import Path

from common.cli import read_json, write_json
from common.installation import ROOT

HASHES = Path(__file__).with_name("releases.json")  # by file name, oldest first


def digest(path: Path) -> str:
    """A hash of the text, whichever line endings git gave it. That of a syntax tree would vary with Python."""
    return hashlib.sha256(path.read_bytes().replace(b"\r\n", b"\n")).hexdigest()[:16]


def is_released(path: Path) -> bool:
    return digest(path) in read_json(HASHES).get(path.name, [])


def saved_by_runs(checkout: Path) -> list[Path]:
    """The files of a checkout of which runs keep a copy."""
    scripts = [path for path in checkout.glob("*.py") if b" = Run(" in path.read_bytes()]
    return sorted([*scripts, *checkout.glob("baselines/*.py")])


def add(paths: Iterable[Path]) -> None:
    """Declares these files released."""
    hashes = read_json(HASHES)
    for path in paths:
        if digest(path) not in hashes.setdefault(path.name, []):
            hashes[path.name].append(digest(path))
    write_json(HASHES, hashes)


if __name__ == "__main__":
    add(saved_by_runs(ROOT))
