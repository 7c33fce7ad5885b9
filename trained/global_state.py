"""Keeps the scripts' process-wide settings out of a program that only loads a run."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import torch

from common.device import OWNS_PROCESS


def matmul_precision() -> str | None:
    """None in a program that has set `fp32_precision`, after which torch refuses this older question."""
    try:
        return torch.get_float32_matmul_precision()
    except RuntimeError:
        return None


@contextlib.contextmanager
def keep_global_state() -> Iterator[None]:
    """Within it `get_device` sets nothing. Restores the CPU random state, and what an edited script sets by itself."""
    precision = matmul_precision()
    benchmark = torch.backends.cudnn.benchmark
    token = OWNS_PROCESS.set(False)
    try:
        with torch.random.fork_rng(devices=[]):
            yield
    finally:
        OWNS_PROCESS.reset(token)
        if precision and matmul_precision() != precision:  # setting it also sets `fp32_precision`
            torch.set_float32_matmul_precision(precision)
        torch.backends.cudnn.benchmark = benchmark
