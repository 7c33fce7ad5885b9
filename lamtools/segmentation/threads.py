"""Independent jobs side by side on a CPU. Its cores lose much time if they share each small operation of one job."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import torch

MAX_JOBS = 4  # at once, since each holds its own activations; further cores work within a job


@contextlib.contextmanager
def threaded_map(device: torch.device) -> Iterator[Callable[..., Iterator[Any]]]:
    """A `map` whose jobs divide torch's threads among them. On a GPU or a single thread it is the plain one.

    A job's share does not depend on the number of jobs, so a resumed command rounds its sums as the first one did.
    """
    threads = torch.get_num_threads()
    if device.type != "cpu" or threads == 1:
        yield map
        return
    share = math.ceil(threads / MAX_JOBS)
    torch.set_num_threads(share)
    try:
        with ThreadPoolExecutor(threads // share, initializer=torch.set_num_threads, initargs=(share,)) as pool:
            yield pool.map
    finally:
        torch.set_num_threads(threads)
