"""A program with a module of its own named `extras` gets that module, and ours keep working."""

import os
import subprocess
import sys

import pytest
from checkout import ROOT

OURS = """
from trained.control import Controller
from trained.inference import TrainedRun
from common.robot import labels
from common.robot.scene import Scene
import common.labels, trained.control, import_data, runpy
assert labels is common.labels and Scene is trained.control.Scene
assert runpy.run_path("run/saved.py")["labels"] is labels
Controller("masklam-cheetah")
"""
THEIRS = """
from extras import labels as own
assert own == "mine"
"""


@pytest.mark.slow
@pytest.mark.parametrize(("file", "is_first"), [("extras.py", False), ("extras/__init__.py", True)])
def test_a_program_may_have_extras_of_its_own(file, is_first, tmp_path):
    files = {file: "labels = 'mine'", "run/args.json": "{}", "run/saved.py": "from extras import labels"}
    files["robot.py"] = (THEIRS if is_first else "") + OURS + THEIRS
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    subprocess.run([sys.executable, "robot.py"], cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(ROOT)}, check=True)
