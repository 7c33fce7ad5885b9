"""Cores, limits and the end of processes."""

from __future__ import annotations

import contextlib
import ctypes
import math
import multiprocessing
import os
import platform
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

CPU_INFO = Path("/proc/cpuinfo")
OWN_CGROUPS, CGROUPS = Path("/proc/self/cgroup"), Path("/sys/fs/cgroup")
TRAINING_GPU = "MASKLAM_TRAINING_GPU"  # the variable that tells the processes which render the N of --device cuda:N
M_TRIM_THRESHOLD, M_MMAP_MAX, M_ARENA_MAX = -1, -4, -8


def cpu_count() -> int:
    """The cores that this process may use, which under Slurm or in a container are fewer than the machine's."""
    import joblib  # only here: no worker needs it

    return joblib.cpu_count()


def memory_limit() -> float:
    """The bytes that this process's cgroup and those above it allow, as a container or a Slurm job sets them."""
    limits = [math.inf]
    for line in OWN_CGROUPS.read_text().splitlines() if OWN_CGROUPS.exists() else []:
        _, controllers, group = line.split(":", 2)
        if controllers in ("", "memory"):  # cgroups of version 2 and of version 1
            name, own = "memory.limit_in_bytes" if controllers else "memory.max", Path(group.lstrip("/"))
            files = (CGROUPS / controllers / folder / name for folder in (own, *own.parents))
            limits += [float(file.read_text().replace("max", "inf")) for file in files if file.exists()]
    return min(limits)


def core_minutes() -> float:
    """CPU time of this process with all its threads, and of its child processes that have ended."""
    times = os.times()
    return (times.user + times.system + times.children_user + times.children_system) / 60


def cpu_name() -> str:
    """The processor's model, or at least its architecture."""
    with contextlib.suppress(OSError):
        for line in CPU_INFO.read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(": ")[2]
    return platform.machine()


def keep_freed_memory() -> None:
    """Has glibc reuse the memory of large tensors. By default it returns it, and each update faults it in again."""
    libc = ctypes.CDLL(None)
    if platform.libc_ver()[0] == "glibc" and libc.mallopt(M_MMAP_MAX, 0):
        libc.mallopt(M_TRIM_THRESHOLD, 2**28)
        libc.mallopt(M_ARENA_MAX, 1)  # a thread's own arena would return its memory all the same


def end_on_interrupt() -> None:
    """A rerun resumes from what is saved, so Ctrl-C may end all processes at once, without a traceback of each."""
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def call_in_worker(function: Callable[[], Any], parent_pid: int) -> Any:
    """For pools without an initializer: calls the function, after `end_on_interrupt` unless this is the parent."""
    if os.getpid() != parent_pid:
        end_on_interrupt()
    return function()


def end_with_parent() -> None:
    """In a worker: ends it on Ctrl-C, and with its parent, after whose SIGKILL it would wait for ever."""
    end_on_interrupt()
    threading.Thread(target=watch_parent, daemon=True).start()


def watch_parent() -> None:
    if parent := multiprocessing.parent_process():
        parent.join()
        os._exit(1)
