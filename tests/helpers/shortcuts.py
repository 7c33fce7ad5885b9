"""Two savings that hold in every test, unless it asks for `real_figures` or `real_processes`.

Figures are built but not rasterised, and training curves are not built; their files are empty. A single worker and
the simulators of a rollout run in the test's process, since a new one spends seconds on its imports.
"""

import contextlib
import functools
import pickle
import runpy
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import gymnasium
from matplotlib import pyplot

from common import cli, pictures

FIGURES = {"save": pictures.save, "curves": pictures.curves}
POOL = cli.ProcessPoolExecutor
VECTOR_ENV = gymnasium.vector.AsyncVectorEnv


@functools.wraps(pictures.curves)  # tests of compatibility read the signatures
def touch(path: Path, metrics=None) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()


@functools.wraps(pictures.save)
def discard(figure, path: Path) -> None:
    pyplot.close(figure)
    touch(path)


def sent(value):
    """The copy that another process would get."""
    return pickle.loads(pickle.dumps(value))


def local_pool(workers: int, *args, **kwargs):
    if workers > 1:
        return POOL(workers, *args, **kwargs)
    return contextlib.nullcontext(SimpleNamespace(map=lambda work, *columns: map(sent(work), *sent(columns))))


class LocalVectorEnv(gymnasium.vector.SyncVectorEnv):
    def __init__(self, makers, context):
        super().__init__(sent(makers))


@contextlib.contextmanager
def processes(pool, vector_env):
    with mock.patch.object(cli, "ProcessPoolExecutor", pool):
        with mock.patch.object(gymnasium.vector, "AsyncVectorEnv", vector_env):
            yield


@contextlib.contextmanager
def taken():
    pyplot.switch_backend("Agg")  # also where there is a display
    with mock.patch.multiple(pictures, save=discard, curves=touch), processes(local_pool, LocalVectorEnv):
        yield


def real_figures():
    return mock.patch.multiple(pictures, **FIGURES)


def real_processes():
    return processes(POOL, VECTOR_ENV)


def python(command: list[str], stdout=None, stderr=None, env=None) -> subprocess.CompletedProcess:
    """As `subprocess.run` of `python script.py ...` or `python -m module ...`, but in this process."""
    run, words = (runpy.run_module, command[2:]) if command[1] == "-m" else (runpy.run_path, command[1:])
    with mock.patch.object(sys, "argv", words), contextlib.redirect_stdout(stdout or sys.stdout):
        run(words[0], run_name="__main__", **{"alter_sys": True} if command[1] == "-m" else {})
    return subprocess.CompletedProcess(command, 0)


def run_scripts_here(monkeypatch) -> None:
    monkeypatch.setattr("benchmarks.few_labels.subprocess", SimpleNamespace(run=python))
