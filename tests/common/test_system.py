"""Cores, memory and the end of workers."""

import os
import platform
import subprocess
import sys

import pytest
import torch
from checkout import ROOT

from common import device, system

ORPHAN = """
import multiprocessing, os, signal, time
from common.system import end_with_parent

def work():
    end_with_parent()
    print("started", flush=True)
    os.kill(multiprocessing.parent_process().pid, signal.SIGKILL)
    time.sleep(120)
    print("survived", flush=True)

if __name__ == "__main__":
    multiprocessing.get_context("spawn").Process(target=work).start()
"""


def test_workers_and_threads_follow_the_cores_that_slurm_gives(monkeypatch):
    monkeypatch.setattr(os, "cpu_count", lambda: 64)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: {5}, raising=False)
    assert system.cpu_count() == 1
    monkeypatch.delenv("OMP_NUM_THREADS")
    torch.set_num_threads(4)
    device.get_device("cpu")
    assert torch.get_num_threads() == 1


def test_worker_ends_with_its_parent(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    (tmp_path / "orphan.py").write_text(ORPHAN)
    assert subprocess.run([sys.executable, tmp_path / "orphan.py"], capture_output=True).stdout == b"started\n"


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="tunes glibc's allocator")
@pytest.mark.parametrize("call", ["allocate()", "threading.Thread(target=allocate).start()"])
def test_freed_memory_is_reused_without_page_faults(call):
    program = f"""
import resource, threading
from common.system import keep_freed_memory
keep_freed_memory()
def allocate():
    for _ in range(3):
        before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
        blocks = [b"x" * size for size in (2**25, 2**25, 2**26)]  # by default, glibc maps them afresh each time
        del blocks
    print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
{call}
"""
    assert int(subprocess.check_output([sys.executable, "-c", program], cwd=ROOT)) < 16


@pytest.mark.parametrize(
    ("groups", "files", "limit"),
    [
        ("0::/", {"memory.max": "4000"}, 4000),  # a container
        ("0::/", {"memory.max": "max"}, float("inf")),
        ("0::/slurm/job_7/step_0", {"slurm/job_7/memory.max": "800", "slurm/job_7/step_0/memory.max": "max"}, 800),
        ("0::/slurm/job_7", {"slurm/memory.max": "500", "slurm/job_7/memory.max": "800"}, 500),
        ("5:cpu:/other\n4:memory:/slurm/job_7", {"memory/slurm/job_7/memory.limit_in_bytes": "800"}, 800),
    ],
)
def test_the_memory_limit_is_the_lowest_of_the_own_cgroup_and_those_above(groups, files, limit, tmp_path, monkeypatch):
    for name, text in (files | {"own": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr(system, "OWN_CGROUPS", tmp_path / "own")
    monkeypatch.setattr(system, "CGROUPS", tmp_path)
    assert system.memory_limit() == limit
