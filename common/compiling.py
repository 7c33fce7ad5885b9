"""torch.compile of a loss, with the settings under which Inductor's gradients are right."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch


@contextlib.contextmanager
def compiler_settings() -> Iterator[None]:
    from torch._functorch import config as autograd  # only here: both are slow to import
    from torch._inductor import config as inductor

    # The backward graph is compiled within these settings, and leaves its inputs intact, so that it can run twice.
    of_autograd = {"force_non_lazy_backward_lowering": True, "donated_buffer": False}
    # This fusion of two reductions has given wrong gradients on CUDA (PyTorch's issues 190796 and 193061).
    of_triton = {"mix_order_reduction": False} if hasattr(inductor.triton, "mix_order_reduction") else {}
    # The vectorized bfloat16 kernels for a CPU give IMPALA's last blocks wrong gradients.
    of_cpp = {"cpp.simdlen": 1} if torch.is_autocast_enabled("cpu") else {}
    with (
        autograd.patch({name: value for name, value in of_autograd.items() if hasattr(autograd, name)}),
        inductor.patch({f"triton.{name}": value for name, value in of_triton.items()} | of_cpp),
    ):
        yield


def compile_loss(loss_fn: Callable[..., Any]) -> Callable[..., Any]:
    """The compiled loss. Its first call also tries the backward pass, so that an error there is raised by this call."""
    compiled = torch.compile(loss_fn, dynamic=False)
    is_tried = False

    def loss(*batch: Any) -> Any:
        nonlocal is_tried
        with compiler_settings():
            logs = compiled(*batch)
            if not is_tried and isinstance(logs, Mapping) and "loss" in logs and logs["loss"].requires_grad:
                with torch.autocast("cpu", enabled=False), torch.autocast("cuda", enabled=False):
                    logs["loss"].backward(torch.zeros_like(logs["loss"]), retain_graph=True)  # no gradient changes
        is_tried = True
        return logs

    return loss
