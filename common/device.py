"""The device that computes, and its precision."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator
from contextvars import ContextVar

import torch

from common.cli import UserError
from common.preflight import gpus_are_hidden, suitable_cuda, torch_index
from common.system import TRAINING_GPU, cpu_count, cpu_name, keep_freed_memory

# False while a run is loaded into another program: the networks of its script may call `get_device`.
OWNS_PROCESS = ContextVar("owns_process", default=True)
COPY_BYTES = 2**25  # of results that stay on a GPU until they are copied together


def get_device(name: str) -> torch.device:
    """The device of --device, with the process set up for speed on it."""
    device = choose_device(name)
    if OWNS_PROCESS.get():
        keep_freed_memory()
        if "OMP_NUM_THREADS" not in os.environ and torch.get_num_threads() > cpu_count():  # torch ignores a CPU quota
            torch.set_num_threads(cpu_count())
        torch.set_float32_matmul_precision("high")
        torch.backends.cudnn.benchmark = True
        if device.type == "cuda" and device.index is not None:
            torch.cuda.set_device(device)  # memory statistics and pinned memory use the current device
            os.environ[TRAINING_GPU] = str(device.index)
    return device


@contextlib.contextmanager
def at_most_threads(count: int) -> Iterator[None]:
    """Within it, torch leaves the other cores to other processes. Its idle threads would spin on them."""
    before = torch.get_num_threads()
    torch.set_num_threads(max(1, min(before, count)))
    try:
        yield
    finally:
        torch.set_num_threads(before)


@contextlib.contextmanager
def without_cudnn_search() -> Iterator[None]:
    """Within it, cuDNN takes its best guess of an algorithm. Its search is repeated for each new batch size."""
    before, torch.backends.cudnn.benchmark = torch.backends.cudnn.benchmark, False
    try:
        yield
    finally:
        torch.backends.cudnn.benchmark = before


def seed_generators(seed: int, device: torch.device) -> None:
    """Seeds torch on the CPU and on this device. torch.manual_seed would also seed the caller's other GPUs."""
    torch.default_generator.manual_seed(seed)
    if device.type == "cuda":
        with torch.cuda.device(device):
            torch.cuda.manual_seed(seed)


def on_cpu(batches: Iterable[torch.Tensor]) -> Iterator[torch.Tensor]:
    """The rows of these batches on the CPU. A copy waits for the GPU, so many batches are joined for one."""
    waiting: list[torch.Tensor] = []
    for rows in batches:
        waiting.append(rows)
        if rows.is_cpu or len(waiting) * rows.nbytes >= COPY_BYTES:
            yield torch.cat(waiting).cpu()
            waiting = []
    if waiting:
        yield torch.cat(waiting).cpu()


def choose_device(name: str) -> torch.device:
    """The device of this name. auto: the GPU if there is one; UserError if it does not work."""
    if name == "auto":
        name = "cuda" if expects_gpu() else "cpu"
    try:
        device = torch.device(name)
    except RuntimeError as error:
        raise UserError(f"--device {name} is not a device; use auto, cpu, cuda or cuda:N") from error
    if device.type != "cuda":
        return device
    if not torch.cuda.is_available():
        try:
            torch.cuda.init()  # for the cause, such as a driver that is too old
        except (RuntimeError, AssertionError) as error:
            cause = str(error).partition("\n")[0].partition(". ")[0]
            raise unusable_gpu(cause, f"CUDA {suitable_cuda('12.6')}") from error
    if device.index is not None and device.index >= torch.cuda.device_count():
        raise UserError(f"--device {name}: the last visible GPU is cuda:{torch.cuda.device_count() - 1}")
    require_kernels(device)
    return device


def require_kernels(device: torch.device) -> None:
    """Binaries (sm) also run on later cards of their major version, and PTX (compute) on all later ones."""
    built = re.findall(r"(sm|compute)_(\d+)(\d)", " ".join(torch.cuda.get_arch_list()))  # none with ROCm
    card = torch.cuda.get_device_capability(device)
    usable = [(int(major), int(minor)) for kind, major, minor in built if kind == "compute" or int(major) == card[0]]
    if built and not any(version <= card for version in usable):
        cause = f"it has no kernels for the {machine(device)} (sm_{card[0]}{card[1]})"
        raise unusable_gpu(cause, "CUDA 12.6" if card < (7, 5) else f"CUDA {suitable_cuda()}")


def unusable_gpu(cause: str, cuda: str) -> UserError:
    index = torch_index(cuda)
    return UserError(
        f"a GPU is expected, but torch {torch.__version__} cannot use it: {cause}. Install the build for {cuda}: in a "
        f"clone `make install TORCH_INDEX={index}`, else `pip install --force-reinstall torch torchvision --index-url "
        f"{index}`. For the CPU, add --device cpu, or DEVICE=cpu to make"
    )


def expects_gpu() -> bool:
    """Whether Slurm granted a GPU or the driver lists one, which it does even if it is too old for torch."""
    if gpus_are_hidden():
        return False
    return os.environ.get("SLURM_GPUS_ON_NODE", "0") != "0" or torch.cuda.device_count() > 0


def uses_bfloat16(device: torch.device) -> bool:
    """GPUs before Ampere (T4, V100) only emulate bfloat16, and torch.compile skips graphs that use it there."""
    return device.type == "cuda" and torch.cuda.is_bf16_supported(including_emulation=False)


def memory_gib(device: torch.device) -> float:
    """A GPU's whole memory. What is free would make a command's defaults depend on other jobs."""
    return torch.cuda.get_device_properties(device).total_memory / 2**30


def is_mixed(device: torch.device, cpu_bfloat16: bool) -> bool:
    """Whether `autocast` computes in bfloat16. A processor that has to emulate it would be several times slower."""
    if cpu_bfloat16 and device.type == "cpu":
        return torch.cpu._is_avx512_bf16_supported()
    return uses_bfloat16(device)


def autocast(device: torch.device, cpu_bfloat16: bool = False) -> torch.autocast:
    """Mixed precision on GPUs with native bfloat16, and with `cpu_bfloat16` on such processors; float32 elsewhere."""
    return torch.autocast(device.type, torch.bfloat16, enabled=is_mixed(device, cpu_bfloat16))


def machine(device: torch.device | None = None) -> str:
    """The name of `device`, by default of the GPU if there is one: speeds and the third digit depend on it."""
    if torch.cuda.is_available() and (device is None or device.type == "cuda"):
        return torch.cuda.get_device_name(device)
    return cpu_name()


def describe(device: torch.device, autocasts: bool = True, cpu_bfloat16: bool = False) -> str:
    """Device and precision, such as: cuda (Tesla T4), float32. autocasts: whether the code uses `autocast`."""
    precision = "bfloat16 autocast" if autocasts and is_mixed(device, cpu_bfloat16) else "float32"
    return f"{device} ({machine(device)}), {precision}"
