"""Independent jobs side by side on a CPU. Its cores lose much time if they share each small operation of one job."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

import torch

MAX_JOBS = 4  # at once, since each holds its own activations; further cores work within a job
Job = TypeVar("Job")
Result = TypeVar("Result")


def in_threads(work: Callable[[Job], Result], jobs: Iterable[Job], device: torch.device) -> list[Result]:
    """The results of all jobs, in their order. On a CPU the jobs divide torch's threads among them.

    A job's share does not depend on the number of jobs, so a resumed command rounds its sums as the first one did.
    """
    threads = torch.get_num_threads()
    if device.type != "cpu" or threads == 1:
        return [work(job) for job in jobs]
    share = math.ceil(threads / MAX_JOBS)
    try:
        with ThreadPoolExecutor(threads // share, initializer=torch.set_num_threads, initargs=(share,)) as pool:
            return list(pool.map(work, jobs))
    finally:
        torch.set_num_threads(threads)  # threads that start later would get the share
