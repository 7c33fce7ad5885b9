"""The cases of a researcher's path, and their commands, run in the test's process."""

import importlib
import runpy
import shlex
import sys
from pathlib import Path
from unittest import mock

import pytest
import research_cases
from checkout import ROOT

from common import arguments
from common.cli import read_json

FIRST = "import_data.py videos day1 --name d --size 32 --masks day1-masks --actions day1-actions --workers 1"
TINY = "--env d --quick --stages lam --lam-updates 4 --latent-dim 8 --probe-size 40"
FAST = f"{TINY} --encoder patch --lam-updates 2"


def write_case(name, folder, monkeypatch):
    """Writes a case's files, and goes to their folder."""
    getattr(research_cases, name)(folder)
    monkeypatch.chdir(folder)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    if Path("day1").exists():
        python(FIRST)


def python(command):
    """As `python COMMAND`, for a script in the working folder or else in the checkout."""
    script, *words = shlex.split(command)
    script = script if Path(script).exists() else str(ROOT / script)
    importlib.invalidate_caches()
    with mock.patch.multiple(sys, argv=[script, *words], orig_argv=["python", script, *words]):
        with mock.patch.object(arguments, "end_on_interrupt"):
            runpy.run_path(script, run_name="__main__")


def parsed(command):
    """The arguments with which `python COMMAND` would run."""
    with mock.patch.object(arguments, "configure_process", side_effect=InterruptedError) as configure:
        with pytest.raises(InterruptedError):
            python(command)
    return configure.call_args.args[0]


def result(variant, script="masklam"):
    return read_json(Path(f"runs/{script}/d/{variant}/seed1/result.json"))


def edit(path, old, new):
    assert old in Path(path).read_text()
    Path(path).write_text(Path(path).read_text().replace(old, new, 1))
