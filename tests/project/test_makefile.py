"""What `make` runs and prints, with a Python that notes its commands."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from checkout import ROOT

PYTHON = f"""#!/bin/sh
case "$*" in
*choose_device*) PYTHONPATH='{ROOT}' exec '{sys.executable}' "$@" ;;
*sysconfig*) echo .venv ;;
*cpu_count*) echo 1 ;;
*preflight*) echo "$*" >>checks ;;
*) echo "$*" >>commands ;;
esac
"""


@pytest.fixture(autouse=True)
def installed_clone(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("Makefile", "requirements.txt", "requirements-sam.txt"):
        shutil.copy(ROOT / name, name)
    Path(".venv/bin").mkdir(parents=True)
    Path(".venv/bin/python").write_text(PYTHON)
    Path(".venv/bin/python").chmod(0o755)
    Path(".venv/installed").touch()


def make(*words: str, **variables: str) -> tuple[str, list[str]]:
    """What it printed, and Python's commands."""
    Path("commands").write_text("")
    environment = {"PATH": os.environ["PATH"]} | variables
    ended = subprocess.run(["make", *words], env=environment, capture_output=True, text=True)
    return ended.stdout + ended.stderr, Path("commands").read_text().splitlines()


@pytest.mark.slow
def test_the_quick_start_prints_no_recipe_and_passes_flags_to_both_runs():
    printed, commands = make("quickstart", "FLAGS=--compile --device cpu", SLURM_GPUS_ON_NODE="1")
    assert printed and ".venv/bin" not in printed
    assert {command.split()[0] for command in commands if "--compile" in command} == {"lapo.py", "masklam.py"}
    assert "make_masks.py" in commands[1] and "--device cpu" in commands[1]


@pytest.mark.slow
@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without a GPU")
def test_an_unusable_gpu_stops_the_quick_start_before_rendering():
    printed, commands = make("quickstart", SLURM_GPUS_ON_NODE="1")
    assert "a GPU is expected" in printed and "DEVICE=cpu" in printed and not commands
    _, commands = make("quickstart", "DEVICE=cpu", SLURM_GPUS_ON_NODE="1")
    assert any(command.startswith("make_figures.py") for command in commands)


@pytest.mark.slow
@pytest.mark.parametrize("target", ["quickstart", "test", "demo"])
def test_a_new_container_gets_opengl_beside_an_old_environment(target):
    make(target, "DEVICE=cpu")
    assert Path("checks").read_text() == "-m common.preflight --apt\n"


def test_another_index_replaces_torch_once():
    _, commands = make("install", "TORCH_INDEX=file:///cu126")
    torch_install, *_, last = (command for command in commands if "pip install" in command)
    assert "--force-reinstall --index-url file:///cu126 torch==" in torch_install and "torchvision==" in torch_install
    assert "--no-deps dm_control==" in last
    assert not make("install", "TORCH_INDEX=file:///cu126")[1] and not make("install")[1]
