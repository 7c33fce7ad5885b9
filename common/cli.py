"""What every script does around its work: errors of one line, complete files, and worker processes."""

from __future__ import annotations

import contextlib
import errno
import getpass
import glob
import json
import multiprocessing
import operator
import os
import re
import secrets
import shutil
import socket
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from unittest import mock

import h5py
import numpy as np
import psutil
from tqdm import tqdm

from common.digests import seal, store_digests
from common.system import end_with_parent

ABANDONED = 3600  # seconds after which a temporary file is one that a killed process left, also on another machine
HOST = f"{zlib.crc32(os.fsencode(socket.gethostname())):08x}"  # in the names of this machine's temporary files
LONGEST_SETTING = 300  # characters of a value that a refusal shows
MAX_JSON_DEPTH = 100
NO_ROOM = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
NOT_ALLOWED = (errno.EACCES, errno.EPERM, errno.EROFS)
Result = TypeVar("Result")


class UserError(SystemExit, Exception):
    """Something that the user can mend, in one line. Nobody has to catch it: Python prints it and ends with code 1.

    `except Exception` catches it too, so a handler that rewords other errors must let it pass.
    """


class NoRoomError(UserError):
    """A file does not fit on its disk, or into the user's quota."""


class PointerError(UserError):
    """A file holds only the pointer that Git LFS leaves in its place."""


def refuse_pointer(path: Path | str | None) -> None:
    """Raises PointerError for a Git LFS pointer. Readers call it when a file fails, before they blame its content."""
    with contextlib.suppress(OSError), open(path or "", "rb") as file:
        if file.read(24) == b"version https://git-lfs.":
            raise PointerError(f"{path} is only a Git LFS pointer; install Git LFS and run `git lfs pull` in its clone")


def sync(path: Path) -> None:
    """Waits until a file is on the disk. Without this, a power cut after a rename can leave the new name empty."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):  # not every file system can
            raise
    finally:
        os.close(descriptor)


def write_refusal(error: BaseException, flag: str) -> str | None:
    """The line for an error that a read-only folder caused, else None. flag: the one that chooses the folder."""
    if not (isinstance(error, OSError) and error.errno in NOT_ALLOWED and isinstance(error.filename, str | Path)):
        return None
    path = Path(error.filename)
    existing = next(each for each in (path, *path.parents) if os.path.exists(each))
    if os.access(existing, os.W_OK) or not os.access(existing, os.R_OK):
        return None
    return f"{existing} cannot be written ({error.strerror}); take another {flag}, or a copy of it"


@contextlib.contextmanager
def writing(path: Path, flag: str | None = None) -> Iterator[None]:
    """Within it, a full disk is a UserError that names the file, also if a library wraps the error in its own.

    flag: the one that chooses another folder if this is read-only. None leaves that error to the script's end.
    """
    try:
        yield
    except (OSError, RuntimeError) as error:
        if flag and (refusal := write_refusal(error, flag)):
            raise UserError(refusal) from error
        for cause in (error, error.__context__):
            if isinstance(cause, OSError) and cause.errno in NO_ROOM:
                advice = "make room, and run the same command to resume"
                raise NoRoomError(f"{path} cannot be written ({os.strerror(cause.errno)}); {advice}") from error
        raise


def remove_leftovers(path: Path) -> None:
    """Removes the temporary files of a path that killed processes have left."""
    for left in path.parent.glob(f".*.{glob.escape(path.name)}"):
        writer = re.match(rf"\.{HOST}-(\d+)-", left.name)
        with contextlib.suppress(FileNotFoundError):  # another process may remove it too
            if (writer and not psutil.pid_exists(int(writer[1]))) or time.time() - left.stat().st_mtime > ABANDONED:
                left.unlink()


@contextlib.contextmanager
def atomic_path(path: Path) -> Iterator[Path]:
    """A path to write to, which is renamed to `path` when the block ends well: no half-written file has its name."""
    path.parent.mkdir(parents=True, exist_ok=True)
    remove_leftovers(path)
    temporary = path.with_name(f".{HOST}-{os.getpid()}-{secrets.token_hex(4)}.{path.name}")
    with writing(path):
        temporary.touch()  # a library might not say why it cannot
    try:
        with writing(path):
            yield temporary
            sync(temporary)
            os.replace(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def require_room(folder: Path, needed_bytes: float, advice: str) -> None:
    """UserError, which ends in `advice`, unless so many bytes fit on the disk of a folder. It need not exist yet."""
    free = shutil.disk_usage(next(each for each in (folder, *folder.parents) if each.exists())).free
    if needed_bytes > free:
        raise NoRoomError(f"{folder}: {needed_bytes / 1e9:,.2f} GB to write, {free / 1e9:,.2f} GB free; {advice}")


def parse_json(text: str | bytes, source: Path | str, **options: Any) -> Any:
    """As `json.loads`. UserError, which names the source, if the text is invalid or nested beyond MAX_JSON_DEPTH."""
    too_deep = UserError(f"{source} has lists or objects nested more than {MAX_JSON_DEPTH} deep")
    try:
        value = json.loads(text, **options)
    except RecursionError:
        raise too_deep from None
    except ValueError as error:
        refuse_pointer(source)
        raise UserError(f"{source} is not valid JSON ({error})") from error
    level = [value]
    for _ in range(MAX_JSON_DEPTH):
        containers = (each for each in level if isinstance(each, list | dict))
        level = [item for each in containers for item in (each.values() if isinstance(each, dict) else each)]
    if any(isinstance(each, list | dict) for each in level):
        raise too_deep
    return value


def read_json(path: Path, **options: Any) -> Any:
    """The content of a JSON file. UserError if it is missing or damaged."""
    try:
        return parse_json(path.read_bytes(), path, **options)
    except OSError as error:
        raise UserError(f"{path} does not open ({error.strerror})") from error


def write_json(path: Path, value: Any) -> None:
    with atomic_path(path) as temporary:
        temporary.write_text(json.dumps(value, indent=1, default=str) + "\n")


def open_hdf5(path: Path, mode: str = "r", **options: Any) -> h5py.File:
    """As `h5py.File`, but without locks, which some mounts of NFS and Lustre lack. No file is changed in place."""
    try:
        return h5py.File(path, mode, locking=False, **options)
    except OSError:
        refuse_pointer(path)
        raise


@contextlib.contextmanager
def new_hdf5(path: Path) -> Iterator[h5py.File]:
    """An HDF5 file to write. When the block ends well, it gets the digests of its arrays, and its name."""
    with atomic_path(path) as temporary:
        with open_hdf5(temporary, "w") as file:
            yield file
            store_digests(file)
        seal(temporary)


def write_arrays(path: Path, arrays: dict[str, np.ndarray]) -> None:
    """Writes an HDF5 file, in which the arrays lie contiguous and uncompressed: `common.data` maps them."""
    with new_hdf5(path) as file:
        for name, array in arrays.items():
            file.create_dataset(name, data=array)


def describe_changes(old: dict[str, Any], new: dict[str, Any]) -> str:
    """The settings that differ; empty if none does. Lists and tables too long to read are only named."""
    changes = []
    for name in old | new:
        if (was := old.get(name)) != (now := new.get(name)):
            is_long = any(isinstance(each, list | dict) and len(str(each)) > LONGEST_SETTING for each in (was, now))
            changes.append(f"{name} changed" if is_long else f"{name} was {was}, is {now}")
    return "; ".join(changes)


def keep_settings(path: Path, settings: dict[str, Any], advice: str, defaults: dict[str, Any] | None = None) -> None:
    """Writes the settings of what is about to be made, or compares them with those that it was begun with.

    A setting that either side lacks counts as its value in `defaults`. Raises UserError, which says what differs and
    ends in `advice`.
    """
    if not path.exists():
        write_json(path, settings)
    # As they are read back: no tuples and paths.
    old, new = (json.loads(json.dumps((defaults or {}) | each, default=str)) for each in (read_json(path), settings))
    if changes := describe_changes(old, new):
        raise UserError(f"{path.parent} was begun with other settings: {changes}. {advice}")


@contextlib.contextmanager
def without_main() -> Iterator[None]:
    """Processes that start within it do not import the running script, and torch with it."""
    with mock.patch("__main__.__file__", None, create=True), mock.patch("__main__.__spec__", None, create=True):
        yield


@contextlib.contextmanager
def spawning() -> Iterator[None]:
    """Within it, a process can spawn others even if it is a worker of the user's pool.

    That of multiprocessing is a daemon, which may have no children lest they outlive it; ours end with their parent.
    That of joblib has a start method that its children would not know.
    """
    process = multiprocessing.current_process()
    was_daemon, method = process.daemon, multiprocessing.get_start_method(allow_none=True)
    process.daemon = False
    multiprocessing.set_start_method("spawn", force=True)
    try:
        yield
    finally:
        process.daemon = was_daemon
        multiprocessing.set_start_method(method, force=True)


@contextlib.contextmanager
def watching_workers(flag: str | None, *signs: type[Exception]) -> Iterator[None]:
    """Within it, `signs` of a worker's death become a UserError. flag: the one that sets the number of workers."""
    try:
        yield
    except signs as error:
        remedy = f"with more memory or fewer {flag}" if flag else "with more memory"
        raise UserError(f"A worker process died, most likely for lack of memory; rerun {remedy} to resume") from error


def start_worker() -> None:
    end_with_parent()
    tqdm.set_lock(threading.RLock())  # its own is a semaphore, of which Python warns if the worker is killed


@contextlib.contextmanager
def process_pool(workers: int, flag: str | None) -> Iterator[ProcessPoolExecutor]:
    """Its processes end with this one. They are spawned, since neither CUDA nor OpenGL survives a fork."""
    context = multiprocessing.get_context("spawn")
    with watching_workers(flag, BrokenProcessPool), spawning():
        with ProcessPoolExecutor(workers, context, initializer=start_worker) as pool:
            yield pool


def in_worker(work: Callable[..., Result], *arguments: Any, flag: str | None = None) -> Result:
    """Calls a function in a process of its own. flag: as for `watching_workers`.

    A process that trains does all its rendering so: Mesa's OpenGL loads an LLVM, on which triton's own crashes.
    """
    imports = contextlib.nullcontext() if work.__module__ == "__main__" else without_main()
    with process_pool(1, flag) as pool, imports:
        return next(pool.map(operator.call, [partial(work, *arguments)]))


def in_processes(work: Callable[..., Any], jobs: list[tuple[Any, ...]], workers: int, name: str) -> None:
    """Calls work(*job) for each job in so many processes. They have a thread each, and end with this one."""
    os.environ["OMP_NUM_THREADS"] = "1"
    with process_pool(workers, "--workers") as pool:
        results = pool.map(work, *zip(*jobs)) if jobs else ()  # its end cancels what is queued, also after an error
        for _ in tqdm(results, name, len(jobs), unit="file", disable=None):
            pass


def name_the_account() -> None:
    """In many containers the user has no name. torch needs one for the folder of its cache."""
    try:
        getpass.getuser()
    except (KeyError, OSError):
        os.environ["USER"] = str(os.getuid())


name_the_account()  # now, since a script's import of torchvision already asks for it
