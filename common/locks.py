"""File locks between processes. The kernel releases them when a process dies, so none is ever stale."""

from __future__ import annotations

import fcntl
from pathlib import Path
from typing import BinaryIO
from weakref import WeakValueDictionary

_held: WeakValueDictionary[Path, BinaryIO] = WeakValueDictionary()


def lock(path: Path, *, wait: bool) -> BinaryIO:
    """Locks `path` until the returned file is closed. Without `wait`: BlockingIOError if another process holds it.

    On a file system without locks this prints a notice and returns all the same.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    if earlier := _held.get(path.resolve()):  # in a notebook, the traceback of a failed run keeps its lock alive
        earlier.close()
    file = open(path, "ab")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
    except BlockingIOError:
        file.close()
        raise
    except OSError as error:
        print(f"{path} cannot be locked ({error.strerror}); continuing without a lock", flush=True)
    _held[path.resolve()] = file
    return file


def wait_for_lock(path: Path, notice: str) -> BinaryIO:
    """Locks `path`, and prints the notice first if another process holds it."""
    try:
        return lock(path, wait=False)
    except BlockingIOError:
        print(notice, flush=True)
        return lock(path, wait=True)
