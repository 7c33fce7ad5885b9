"""Imports run downward, and change nothing in the process."""

import graphlib
import os
import re
import signal
import subprocess
import sys
import tomllib
from functools import partial

import matplotlib
import pytest

from common import cli, system
from common.installation import METHODS, ROOT
from common.run.code import imported_names

SCRIPTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["py-modules"]
# From the top down. A module imports from its own folder and from those after it.
FOLDERS = [
    "benchmarks",
    "robots",
    "lamtools.migrate",
    "scripts",
    "lamtools.experiments",
    "trained",
    "baselines",
    "laptop_recipe",
    "lamtools.segmentation",
    "lamtools.importers",
    "lamtools",
    "common",
]
SOURCES = {name: ROOT / f"{name}.py" for name in SCRIPTS} | {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for folder in ("baselines", "common", "lamtools", "laptop_recipe", "robots", "trained")
    for path in (ROOT / folder).rglob("*.py")
}


def level(module):
    name = "scripts" if module in SCRIPTS else module
    return next(index for index, folder in enumerate(FOLDERS) if f"{name}.".startswith(f"{folder}."))


def imports(path):
    """The project's modules that a file imports."""
    for parts in imported_names(path, str(path.relative_to(ROOT))):
        names = [".".join(parts[:depth]) for depth in range(len(parts), 0, -1)]
        yield from [name for name in names if name in SOURCES or name == "benchmarks"][:1]


def test_no_import_runs_upward():
    """Only the migrations are reached from below: they need the scripts, and importing and loading need them."""
    pairs = ((name, imported) for name, path in SOURCES.items() for imported in imports(path))
    upward = {(name, imported) for name, imported in pairs if level(imported) < level(name)}
    assert upward == {("import_data", "lamtools.migrate.legacy"), ("trained.loading", "lamtools.migrate.early_runs")}


def test_the_importers_import_each_other_without_a_circle():
    graph = {name: {*imports(path)} - {name} for name, path in SOURCES.items() if name.startswith("lamtools.importers")}
    order = [*graphlib.TopologicalSorter(graph).static_order()]  # a circle raises an error that lists it
    assert order.index("lamtools.importers.videos") < order.index("lamtools.importers.sources")


def test_nothing_below_a_script_reads_the_command_line():
    readers = [name for name, path in SOURCES.items() if "." in name and re.search(r"sys\.argv[^`]", path.read_text())]
    assert all('if __name__ == "__main__":' in SOURCES[name].read_text() for name in readers), readers


def python(*words, cwd):
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    environment.pop("LP_NUM_THREADS", None)  # rendering in this process has set it
    return subprocess.run([sys.executable, *words], cwd=cwd, env=environment, capture_output=True, text=True)


@pytest.fixture
def library_process():
    """The Ctrl-C handler and backend of a program that is no script."""
    handler, backend = signal.signal(signal.SIGINT, signal.default_int_handler), matplotlib.get_backend()
    matplotlib.use("svg")
    yield
    signal.signal(signal.SIGINT, handler)
    matplotlib.use(backend)


def test_ctrl_c_ends_workers_but_not_their_caller(library_process, real_processes, tmp_path):
    handler = partial(signal.getsignal, signal.SIGINT)
    assert system.call_in_worker(handler, os.getpid()) is signal.default_int_handler
    cli.in_processes(exec, [("import signal; assert signal.getsignal(2) is signal.SIG_DFL",)], 1, "check")
    assert handler() is signal.default_int_handler
    assert system.call_in_worker(handler, os.getppid()) is signal.SIG_DFL


@pytest.mark.slow
def test_the_methods_and_the_api_start_without_slow_libraries(tmp_path):
    program = f"import sys, trained.inference, {', '.join(METHODS)}; print(*sys.modules)"
    modules = set(python("-c", program, cwd=tmp_path).stdout.split())
    assert "torch" in modules
    assert not modules & {"pandas", "matplotlib.pyplot", "scipy.stats", "sklearn", "timm", "torchvision"}


@pytest.mark.slow
@pytest.mark.parametrize("mujoco", ["mujoco = None", "import mujoco"], ids=["alone", "after mujoco"])
def test_imports_change_nothing_in_the_process(mujoco, tmp_path):
    """The one exception is that torch's DataLoader learns to batch our own type of items."""
    program = f"""
import importlib, os, resource, signal, sys
import cv2, matplotlib, sklearn, torch, torchvision  # they set variables of their own
from torch.utils.data._utils.collate import default_collate_fn_map
{mujoco}

def state():
    settings = signal.getsignal(signal.SIGINT), matplotlib.get_backend(), torch.get_float32_matmul_precision()
    collating = (pair for pair in default_collate_fn_map.items() if "common.data.Item" not in str(pair[0]))
    hooks = sys.excepthook, tuple(sys.path), getattr(mujoco, "GLContext", None), *collating
    return {{*os.environ.items(), *settings, resource.getrlimit(resource.RLIMIT_NOFILE), *hooks}}

signal.signal(signal.SIGINT, signal.default_int_handler)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
matplotlib.use("svg")
before = state()
for name in {[*SOURCES]}:
    importlib.import_module(name)
    assert state() == before, (name, state() - before)
"""
    ended = python("-c", program, cwd=tmp_path)
    assert ended.returncode == 0, ended.stderr
