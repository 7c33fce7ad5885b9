"""A GPU that computes nothing, for machines without one. It shows misplaced tensors and wrong dtypes, and no more.

A script runs with --device meta. Its losses run on torch's fake CUDA tensors, since only these follow CUDA's autocast.
"""

import contextlib
from types import SimpleNamespace
from unittest import mock

import torch
from torch import Tensor
from torch._subclasses.fake_tensor import FakeTensor, FakeTensorMode
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves, tree_map_only

CUDA = torch.device("cuda:0")
READS = {"cpu", "item", "tolist", "__bool__", "equal"}
TRANSFERS = {"to", "copy_", "__setitem__", "_has_compatible_shallow_copy_type", "_parse_to"}


def invent(tensor: Tensor) -> Tensor:
    """Values on the CPU for a tensor that has none."""
    if not tensor.is_meta:
        return tensor
    make = torch.rand if tensor.is_floating_point() else torch.ones
    return make(tensor.shape, dtype=tensor.dtype)


class MetaDevice(TorchFunctionMode):
    """Makes the meta device behave like a GPU: it can be read back, and does not mix with the CPU."""

    def __torch_function__(self, func, types, args=(), kwargs=None):
        kwargs, name = kwargs or {}, getattr(func, "__name__", "")
        tensors = [leaf for leaf in tree_leaves((args, kwargs)) if isinstance(leaf, Tensor)]
        if not any(tensor.is_meta for tensor in tensors):
            return func(*args, **kwargs)
        if name in READS or (name in ("copy_", "__setitem__") and args[0].is_cpu):
            return func(*tree_map_only(Tensor, invent, args), **kwargs)
        is_lookup = name == "__getitem__" and args[0].is_meta  # a GPU takes indices from the CPU
        if name not in TRANSFERS and not is_lookup and any(tensor.is_cpu and tensor.ndim for tensor in tensors):
            raise RuntimeError(f"{name} got tensors on two different devices")
        if name == "bincount" or (is_lookup and tensors[-1].dtype == torch.bool):  # their shape depends on values
            return func(*tree_map_only(Tensor, invent, args), **kwargs).to("meta")
        return func(*args, **kwargs)


class MetaAsCuda(TorchFunctionMode):
    """Replaces each meta tensor by a fake CUDA tensor. What is on the CPU stays there."""

    def convert(self, tensor: Tensor) -> Tensor:
        if isinstance(tensor, FakeTensor) or not tensor.is_meta:
            return tensor
        return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device=CUDA)

    def __torch_function__(self, func, types, args=(), kwargs=None):
        args, kwargs = tree_map_only(Tensor, self.convert, (args, kwargs or {}))
        return func(*args, **kwargs)


@contextlib.contextmanager
def cuda_with_autocast():
    """Within it, what was on the meta device is on a fake CUDA device under bfloat16 autocast."""
    dtype = torch.get_autocast_dtype("cuda")
    torch.set_autocast_dtype("cuda", torch.bfloat16)
    torch.set_autocast_enabled("cuda", True)  # torch.autocast("cuda") switches itself off without a GPU
    try:
        with FakeTensorMode(allow_non_fake_inputs=True), MetaAsCuda(), torch.backends.cudnn.flags(enabled=False):
            yield
    finally:
        torch.set_autocast_enabled("cuda", False)
        torch.set_autocast_dtype("cuda", dtype)


def cards(gib, bfloat16=True, count=1):
    """Within it, torch reports so many GPUs of this kind. Nothing can compute on them."""
    return mock.patch.multiple(
        torch.cuda,
        is_available=lambda: count > 0,
        device_count=lambda: count,
        get_arch_list=list,
        get_device_capability=lambda device: (8, 6) if bfloat16 else (7, 5),
        get_device_name=lambda device: "Fake GPU",
        get_device_properties=lambda device: SimpleNamespace(total_memory=gib * 2**30),
        is_bf16_supported=lambda including_emulation=True: bfloat16 or including_emulation,
    )
