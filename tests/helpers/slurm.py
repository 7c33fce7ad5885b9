"""A real Slurm cluster of one node. It needs no privileges, and keeps everything in a temporary folder."""

import contextlib
import getpass
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import pytest

PROGRAMS = ("munged", "slurmctld", "slurmd", "sbatch")
CONFIGURATION = """
ClusterName=test
SlurmctldHost={host}(127.0.0.1)
SlurmctldPort={ports[0]}
SlurmdPort={ports[1]}
SlurmUser={user}
SlurmdUser={user}
AuthType=auth/munge
AuthInfo=socket={folder}/munge.socket
StateSaveLocation={folder}
SlurmdSpoolDir={folder}
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
SchedulerParameters=sched_interval=1,bf_interval=1,batch_sched_delay=0
SlurmdParameters=config_overrides
ReturnToService=2
NodeName={host} NodeAddr=127.0.0.1 CPUs=2 RealMemory=2000
PartitionName=all Nodes={host} Default=YES State=UP
# A node that never starts, so that jobs may ask for GPUs.
GresTypes=gpu
NodeName=absent NodeAddr=127.0.0.1 CPUs=32 RealMemory=200000 Gres=gpu:2 State=FUTURE
PartitionName=gpu Nodes=absent State=UP
"""


def wait_for(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.2)


def free_ports() -> list[int]:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return [first.getsockname()[1], second.getsockname()[1]]


def output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()


@contextlib.contextmanager
def cluster() -> Iterator[None]:
    """Inside, Slurm's commands reach this cluster and no other."""
    path = f"{os.environ['PATH']}:/usr/sbin"
    if missing := [name for name in PROGRAMS if not shutil.which(name, path=path)]:
        pytest.skip(f"Slurm is not installed (no {missing[0]}); on Debian: apt-get install slurm-wlm munge")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)  # munged demands this of every folder above its socket, so pytest's do not serve
        host = socket.gethostname().partition(".")[0]
        text = CONFIGURATION.format(host=host, ports=free_ports(), user=getpass.getuser(), folder=folder)
        (folder / "slurm.conf").write_text(text)
        (folder / "munge.key").touch(0o600)
        (folder / "munge.key").write_bytes(os.urandom(128))
        stack.enter_context(mock.patch.dict(os.environ, SLURM_CONF=str(folder / "slurm.conf"), PATH=path))

        def start(*command: str, is_ready: Callable[[], object]) -> None:
            daemon = stack.enter_context(subprocess.Popen(command))
            stack.callback(daemon.terminate)
            wait_for(lambda: daemon.poll() is not None or is_ready())
            assert daemon.poll() is None, f"{command[0]} did not start"

        files = [f"--{name}-file={folder}/munge.{name}" for name in ("key", "pid", "seed")]
        munge = folder / "munge.socket"
        start("munged", "--foreground", f"--socket={munge}", *files, is_ready=munge.exists)
        start("slurmctld", "-D", is_ready=(folder / "slurmctld.pid").exists)
        start(
            "slurmd", "-D", is_ready=lambda: output("sinfo", "--partition=all", "--noheader", "--format=%T") == "idle"
        )
        yield
        output("scancel", "--me")
        wait_for(lambda: not output("squeue", "--noheader"))
