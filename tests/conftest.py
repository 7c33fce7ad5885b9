"""What all test files share: one thread, the shortcuts, and a small planted dataset."""

import ctypes
import gc
import os
import sys
from pathlib import Path
from unittest import mock

import real_gpu  # isort: skip (it hides the GPU, before an import can start CUDA)

import planted
import psutil
import pytest
import research
import shortcuts
import torch
from torchvision.models.optical_flow import raft_small

from common.system import cpu_count, memory_limit

# Sums are rounded alike whatever the number of cores, and processes do not wait for each other.
os.environ |= {"OMP_NUM_THREADS": "1", "OMP_WAIT_POLICY": "passive"}
os.environ["PYTHONWARNINGS"] = "error:torch.compile failed"  # as pyproject.toml has it for this process
os.environ["MPLBACKEND"] = "Agg"  # no windows on a desktop
torch.set_num_threads(1)
# Compiling UMAP takes minutes, and interpreting it on a few points seconds.
os.environ["NUMBA_DISABLE_JIT"] = "1"

LONGEST = ("test_methods.py", "test_losses.py", "test_simulators.py", "test_keypoint_policy.py", "test_make_dataset.py")
LONGEST = ("test_compile.py", "test_whole_plan.py", *LONGEST)
WORKER_BYTES = 3e9


def pytest_xdist_auto_num_workers() -> int:
    """A worker for each core that has memory for one. xdist itself ignores the limits of a container or a Slurm job."""
    memory = min(psutil.virtual_memory().total, memory_limit())
    return max(1, min(cpu_count(), int(memory / WORKER_BYTES)))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """The files that take longest go first, so that no process waits for one in the end."""
    items.sort(key=lambda item: (*LONGEST, item.path.name).index(item.path.name))


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("gpu") and not real_gpu.exists():
        pytest.skip("this machine has no GPU")


def pytest_collection_finish() -> None:
    gc.freeze()  # else each full collection walks through all that was imported


@pytest.fixture(scope="session", autouse=True)
def take_shortcuts():
    with shortcuts.taken():
        yield


@pytest.fixture(scope="module", autouse=True)
def return_memory():
    """Runs have glibc keep freed memory, so a worker would stay as large as its largest test."""
    yield
    gc.collect()
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


@pytest.fixture(scope="session", autouse=True)
def own_user_cache(tmp_path_factory):
    with mock.patch.dict(os.environ, MASKLAM_CACHE=str(tmp_path_factory.mktemp("user-cache"))):
        yield


@pytest.fixture(autouse=True)
def one_thread():
    torch.set_num_threads(1)  # UMAP leaves OpenMP with a thread for each core, which changes the rounding


@pytest.fixture(autouse=True)
def forget_temporary_modules(tmp_path_factory):
    """A script that a test wrote and imported must not stand in for another test's script of the same name."""
    before = set(sys.modules)
    yield
    for name in set(sys.modules) - before:
        file = getattr(sys.modules[name], "__dict__", {}).get("__file__")
        if file and Path(file).is_relative_to(tmp_path_factory.getbasetemp()):
            del sys.modules[name]


@pytest.fixture
def double_precision(monkeypatch):
    """Trains in float64, where rounding differs between processors by 1e-16, not 1e-7."""
    monkeypatch.setattr(torch.Tensor, "float", torch.Tensor.double)  # which the scripts write where autocast ends
    torch.set_default_dtype(torch.float64)
    yield
    torch.set_default_dtype(torch.float32)


@pytest.fixture
def real_figures():
    with shortcuts.real_figures():
        yield


@pytest.fixture
def real_processes():
    with shortcuts.real_processes():
        yield


@pytest.fixture(scope="session")
def data_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a small set by the name of planted."""
    return planted.write(tmp_path_factory.mktemp("data"), train=12, test=4)


@pytest.fixture(scope="session")
def folder(tmp_path_factory) -> Path:
    """Holds random weights of RAFT."""
    folder = tmp_path_factory.mktemp("methods")
    torch.manual_seed(0)
    torch.save(raft_small().state_dict(), folder / "raft.pth")
    return folder


@pytest.fixture
def case(tmp_path, monkeypatch):
    """Writes the research case of a name into the working folder."""
    return lambda name: research.write_case(name, tmp_path, monkeypatch)
