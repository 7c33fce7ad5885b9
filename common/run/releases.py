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
from common.run.own_modules import RECIPE, parse
from common.run.pieces import piece_digests

HASHES = Path(__file__).with_name("releases.json")  # by file name, oldest first


def digest(path: Path) -> str:
    """A hash of the text, whichever line endings git gave it. That of a syntax tree would vary with Python."""
    return hashlib.sha256(path.read_bytes().replace(b"\r\n", b"\n")).hexdigest()[:16]


def is_released(path: Path) -> bool:
    return digest(path) in read_json(HASHES).get(path.name, [])


def released_pieces() -> set[str]:
    """The `piece_digests` of the paper's scripts and the laptop recipe, over all releases that warn of unused edits."""
    return set(read_json(HASHES)["pieces"].split())


def saved_by_runs(checkout: Path) -> list[Path]:
    """The files of a checkout of which runs keep a copy."""
    scripts = [path for path in checkout.glob("*.py") if b" = Run(" in path.read_bytes()]
    return sorted([*scripts, *checkout.glob("baselines/*.py"), *checkout.glob(f"{RECIPE}/*.py")])


def add(paths: Iterable[Path]) -> None:
    """Declares these files released."""
    hashes = read_json(HASHES)
    for path in paths:
        if digest(path) not in hashes.setdefault(path.name, []):
            hashes[path.name].append(digest(path))
        if b"describe_networks(" in path.read_bytes() or path.parent.name == RECIPE:
            hashes["pieces"] = " ".join(sorted({*hashes.get("pieces", "").split(), *piece_digests(parse(path))}))
    write_json(HASHES, hashes)


if __name__ == "__main__":
    add(saved_by_runs(ROOT))
