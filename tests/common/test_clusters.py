"""What a cluster's file system brings: many files under a limit, no locks, and data that is not in memory."""

import errno
import gc
import mmap
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import h5py
import numpy as np
import planted
import pytest
import tiny_runs
import torch
from checkout import ROOT

import export_latents
import make_masks
from common import data, memory_maps
from common.cli import UserError, write_arrays
from common.data import Dataset, open_arrays, shuffled
from lamtools.segmentation.student import Student, save_student

NO_FLOCK = """
#include <errno.h>
#include <stdlib.h>
int flock(int file, int operation) { errno = atoi(getenv("FLOCK_ERRNO")); return -1; }
"""
WITHOUT_LOCKS = """
import os, pathlib, h5py, numpy, pytest, test_clusters
from common.cli import write_arrays
from common.data import open_arrays
from lamtools.importers.stores import open_store

for number in ("524", "37"):
    os.environ["FLOCK_ERRNO"] = number
    path = pathlib.Path(f"{number}.h5")
    write_arrays(path, {"a": numpy.arange(3)})
    with pytest.raises(OSError, match="lock"):
        h5py.File(path)
    with open_store(path) as store:
        assert store["a"][2] == open_arrays(path)["a"][2] == 2
test_clusters.whole_job(pathlib.Path(), shards=2)
"""


def whole_job(folder: Path, shards: int) -> None:
    """Masks, training and export, with so many shards in each split."""
    data_dir = planted.write(folder.resolve() / "data", train=shards, test=shards, length=8, shards=shards)
    save_student(Student(32), folder / "student.pt")
    make_masks.main(make_masks.Args("planted", data_dir=data_dir, student=folder / "student.pt"))
    flags = "--env planted --mask-source gt+sam --stages lam --lam-updates 2 --batch-size 4 --latent-dim 4 --variant x"
    tiny_runs.run("masklam", folder, *flags.split())
    run = folder / "runs/masklam/planted/x/seed1"
    export_latents.main(export_latents.Args(run, data_dir=data_dir))
    assert np.load(run / "latents/planted/train.npz")["z"].shape == (8 * shards, 4)


@pytest.mark.slow
def test_more_shards_than_open_files(tmp_path):
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    gc.collect()
    limits = (len(os.listdir("/dev/fd")) + 24, before[1])
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    try:
        whole_job(tmp_path, shards=20)
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == limits
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("cc"), reason="needs LD_PRELOAD and a C compiler")
@pytest.mark.slow
def test_a_file_system_without_locks(tmp_path):
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "x.so"], input=NO_FLOCK.encode(), check=True)
    environment = os.environ | {"LD_PRELOAD": str(tmp_path / "x.so"), "FLOCK_ERRNO": "37"}
    environment |= {"PYTHONPATH": f"{ROOT}:{ROOT / 'tests/helpers'}:{Path(__file__).parent}"}
    environment.pop("HDF5_USE_FILE_LOCKING", None)
    output = subprocess.check_output([sys.executable, "-c", WITHOUT_LOCKS], cwd=tmp_path, env=environment, text=True)
    assert "continuing without a lock" in output


def test_a_file_beyond_the_address_space_names_the_limit(tmp_path):
    path = tmp_path / "a.h5"
    write_arrays(path, {"a": np.arange(1000)})
    os.truncate(path, 2**40)  # a hole, which takes no room
    before = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (2**40, before[1]))
    try:
        with pytest.raises(UserError, match="raise `ulimit -v`"):
            open_arrays(path)
    finally:
        resource.setrlimit(resource.RLIMIT_AS, before)


def test_only_a_damaged_file_is_to_be_deleted(tmp_path):
    path = tmp_path / "a.h5"
    write_arrays(path, {"a": np.arange(1000)})
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, before[1]))
    try:
        with pytest.raises(UserError) as error:
            open_arrays(path)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
    assert str(error.value) == f"{path} does not open ({os.strerror(errno.EMFILE)})"
    for content in (path.read_bytes()[:-100], b"", b"no HDF5" * 1000):
        path.write_bytes(content)
        with pytest.raises(UserError, match=r"a\.h5 does not open .*delete it"):
            open_arrays(path)
    with h5py.File(path, "w") as shard:
        shard.create_dataset("a", data=np.zeros(8), compression="gzip")
    with pytest.raises(UserError, match=r"a\.h5 is compressed .*h5repack"):
        open_arrays(path)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_file_is_mapped_as_long_as_one_of_its_arrays_lives(tmp_path):
    path = tmp_path / "a.h5"
    write_arrays(path, {"a": np.arange(9), "b": np.ones(2)})
    with h5py.File(path):  # as a user may have it open
        part = open_arrays(path)["a"][7:]
    gc.collect()
    assert part.tolist() == [7, 8] and not part.flags.writeable
    assert str(path) in Path("/proc/self/maps").read_text()
    del part
    gc.collect()
    assert str(path) not in Path("/proc/self/maps").read_text()


def pages(address: int, size: int) -> set[int]:
    return set(range(address // mmap.PAGESIZE, (address + size - 1) // mmap.PAGESIZE + 1))


def test_prefetching_asks_for_the_pages_of_the_windows(tmp_path, monkeypatch):
    """At 128 pixels a window is longer than one request may be."""
    dataset = Dataset(planted.write(tmp_path, train=2, test=2, size=128), "planted", "train")
    dataset.cached = np.memmap(tmp_path / "cache", np.float16, "w+", shape=(52, 10_000))
    requests = []
    monkeypatch.setattr(memory_maps.libc, "madvise", lambda address, size, advice: requests.append((address, size)))
    dataset.prefetch(np.array([0, 31]), np.array([1, 10]), ["frames", "masks", "action"])
    rows = [dataset.cached[row] for row in (0, 1, 29, 30, 31, 32, 39, 40, 41)]
    for shard, frames in zip(dataset.shards, ([0, 1], [3, 4, 5, 6, 13, 14, 15])):
        rows += [shard[f"video/{kind}"][frame] for frame in frames for kind in ("observation", "mask")]
    needed = set().union(*(pages(row.ctypes.data, row.nbytes) for row in rows))
    assert set().union(*(pages(*request) for request in requests)) == needed
    assert all(address % mmap.PAGESIZE == 0 and size <= memory_maps.MAX_ADVICE for address, size in requests)


def test_only_shuffled_batches_prefetch_and_only_while_the_disk_is_read(data_dir, monkeypatch):
    requests = []
    usage = SimpleNamespace(ru_inblock=0, ru_majflt=0)
    monkeypatch.setattr(data, "will_need", lambda *request: requests.append(request))
    monkeypatch.setattr(resource, "getrusage", lambda who: usage)
    dataset, cpu = Dataset(data_dir, "planted", "train"), torch.device("cpu")
    list(data.ordered(dataset, ["frames"], dataset.transitions, cpu))
    assert not requests
    batches = shuffled(dataset, ["frames"], batch_size=4, seed=0, device=cpu)
    for _ in range(100):
        next(batches)
    assert 0 < len(requests) < 50
    requests.clear()
    usage.ru_majflt += 1
    for _ in range(100):
        next(batches)
    assert 0 < len(requests) < 50
