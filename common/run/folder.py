"""Finds a run's folder and claims it, without touching a live run or a user's files."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import BinaryIO

from common.cli import UserError, read_json
from common.locks import lock
from common.run.code import files_of

MAX_NAME_BYTES = 255  # of Linux file systems
EARLY_FILES = ("metrics.jsonl", "result.json", "world_model.png")  # what a run writes before its first checkpoint


def shorten(name: str) -> str:
    """`name` if a folder can have it, else its beginning and a hash of the whole."""
    encoded = name.encode()
    if all(len(part) <= MAX_NAME_BYTES for part in encoded.split(b"/")):
        return name
    return f"{encoded[:200].decode(errors='ignore')}_{hashlib.sha256(encoded).hexdigest()[:10]}"


def is_same_label(label: str, other: str) -> bool:
    """Whether two labels list the same flags. Their order differs between releases."""
    return sorted(label.split("_")) == sorted(other.split("_"))


def folder_of_label(parent: Path, label: str, seed: int) -> Path:
    """The folder of a run that is named after its flags. A run that has begun keeps its name."""
    own = parent / shorten(label) / f"seed{seed}"
    for path in sorted(parent.glob(f"*/seed{seed}/result.json")) if not own.exists() else []:
        if is_same_label(path.parents[1].name, label):
            return path.parent
    return own


def claim(folder: Path) -> BinaryIO:
    """Creates the folder and locks it until the returned file is closed."""
    try:
        return lock(folder / ".lock", wait=False)
    except BlockingIOError as error:
        raise UserError(f"{folder} is in use by another process; wait, or use another --seed or --variant") from error
    except OSError as error:
        raise UserError(f"{folder} cannot be written ({error.strerror}); use another --runs-dir") from error


def has_trained(folder: Path) -> bool:
    """Whether a run got as far as a checkpoint, even if its weights were deleted since."""
    if any(folder.glob("*.pt")) or (folder / "curves.png").exists():
        return True
    return (folder / "result.json").exists() and "stages" in read_json(folder / "result.json")


def clear_false_start(folder: Path, script: Path) -> None:
    """Removes the files of an attempt that ended before its first checkpoint, so that a corrected one can start.

    UserError if the folder is not a run's, but has files that a run would overwrite.
    """
    settings = folder / "args.json"
    # args.json marks the folder as a run's: it is written first and deleted last.
    files = [folder / name for name in (*EARLY_FILES, *files_of(script), settings.name)]
    if not settings.exists() or "data.image_size" not in read_json(settings):
        for path in (*files, folder / "curves.png", *folder.glob("*.pt")):
            if path.exists():
                raise UserError(f"{path} is not from a run that can be resumed; use another --variant or --runs-dir")
    elif not has_trained(folder) and script.parent.resolve() != folder.resolve():
        for path in files:
            path.unlink(missing_ok=True)
