"""The diff of two method scripts is the method, and each runs with common/ alone."""

import ast
import importlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import planted
import pytest
import torch
from checkout import ROOT
from preset_runs import METHODS
from research import python
from tiny_runs import SCRIPTS, TINY

from common.cli import read_json

# What a method may define in its own way. lapo.py's other definitions are the same in all five scripts.
OWN = {"DMW", "QUICK", "QUICK_DMW", "GPU_GIB", "schedule", "InverseModel", "ForwardModel", "networks"}
OWN |= {"LatentActionModel", "FIELDS", "model_inputs", "lam_loss", "world_model", "Args"}


def definitions(script):
    """The source of each top-level function, class and assignment, by name."""
    text, sources = (ROOT / f"{script}.py").read_text(), {}
    for node in ast.parse(text).body:
        if not isinstance(node, ast.Import | ast.ImportFrom | ast.Try | ast.Expr):
            source = "\n".join(text.splitlines()[node.lineno - 1 : node.end_lineno])
            sources[getattr(node, "name", source.split()[0].rstrip(":"))] = source
    return sources


@pytest.mark.parametrize("script", METHODS[1:])
def test_common_part_of_method_scripts(script):
    reference, own = definitions("lapo"), definitions(script)
    for name in reference.keys() - OWN - {"main"}:
        assert own[name] == reference[name]
    lines = iter(own["main"].splitlines())  # a method inserts lines of its own, and has its own batches
    common = [line for line in reference["main"].splitlines() if not re.match(r" +(lam_|loss = recipe|batches)", line)]
    assert [line for line in common if line not in lines] == []


@pytest.mark.parametrize("script", METHODS)
def test_the_recipe_comes_in_through_one_import(script):
    text = (ROOT / f"{script}.py").read_text()
    assert text.count("laptop_recipe") == 1 and "globals()" not in text
    users = {name for name, source in definitions(script).items() if re.search(r"\brecipe\.\w", source)}
    assert users == {"Args", "defaults", "networks", "main"}


@pytest.mark.parametrize("script", METHODS)
def test_plain_args_are_the_papers_settings(script):
    module = importlib.import_module(script)
    assert module.Args() == module.defaults("cheetah-run", quick=False)


def test_the_manual_lists_the_helpers_that_the_scripts_use_and_no_others():
    used = set()
    for text in ((ROOT / f"{script}.py").read_text() for script in METHODS):
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.ImportFrom) and node.module.startswith(("common.", "laptop")):
                used |= {alias.name for alias in node.names}
        used |= set(re.findall(r"\b(?:recipe|evaluation|pictures)\.(\w+)[(),]", text))
    section = (ROOT / "docs/api.md").read_text().partition("## The helpers that a script imports")[2]
    assert set(re.findall(r"`(\w+)`", section)) == used


# This hides the checkout and an installed package, and runs the scripts in one process.
ALONE = """
import runpy, sys
sys.modules.update(dict.fromkeys("laptop_recipe lamtools trained baselines".split()))
for command in sys.argv[1:]:
    sys.argv = command.split()
    runpy.run_path(sys.argv[0], run_name="__main__")
assert "/alone/common/" in sys.modules["common.data"].__file__
"""


@pytest.mark.slow
def test_each_script_trains_the_same_with_common_alone(folder, tmp_path, monkeypatch):
    alone = tmp_path / "alone"
    shutil.copytree(ROOT / "common", alone / "common")
    planted.write(alone / "data", train=4, test=2)
    shutil.copy(folder / "raft.pth", alone)
    flags = "--env planted --variant x --lam-updates 2 --policy-updates 2 --decoder-updates 2 --device cpu"
    commands = [f"{script}.py {TINY} {SCRIPTS[script]} {flags}" for script in METHODS]
    for script in METHODS:
        shutil.copy(ROOT / f"{script}.py", alone)
    environment = os.environ | {"PYTHONPATH": ""}
    subprocess.run([sys.executable, "-c", ALONE, *commands], cwd=alone, env=environment, check=True)
    refused = subprocess.run([sys.executable, "-c", ALONE, "lapo.py --laptop"], cwd=alone, capture_output=True)
    assert refused.stderr.decode().startswith("--laptop needs the folders laptop_recipe")

    monkeypatch.chdir(tmp_path)
    for name in ("data", "raft.pth"):
        Path(name).symlink_to(alone / name)
    for script, command in zip(METHODS, commands):
        python(command)
        run = Path("runs", script, "planted/x/seed1")
        assert read_json(alone / run / "result.json")["policy-100"]["open_loop"] > 0
        for stage in ("lam", "policy", "decoder-100"):
            weights = (torch.load(root / run / f"{stage}.pt")["model"] for root in (alone, tmp_path))
            torch.testing.assert_close(*weights, rtol=0, atol=0)
