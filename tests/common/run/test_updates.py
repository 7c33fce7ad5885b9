"""After an update a run continues with its saved code; after a user's edit it is refused."""

import importlib
import os
import shutil
import sys
from pathlib import Path

import pytest
import tiny_runs
import torch
from checkout import ROOT, without_users_scripts
from common.loading import saved_package
from common.saved_script import USE_SAVED_SCRIPT, require_same_code

from common.cli import UserError
from common.run import releases
from trained.control import dataset_meta, load_policy

BC_RUN = Path("runs/bc/planted/x/seed1")


class Executed(Exception):
    """In place of os.execve, with its command."""


def test_the_scripts_of_this_commit_are_known_as_released():
    scripts = without_users_scripts(releases.saved_by_runs(ROOT))
    missing = [path.name for path in scripts if not releases.is_released(path)]
    assert not missing, f"before you commit {', '.join(missing)}, run: python -m common.run.releases"


def test_line_endings_do_not_matter(tmp_path):
    (tmp_path / "lapo.py").write_text((ROOT / "lapo.py").read_text(), newline="\r\n")
    assert releases.digest(tmp_path / "lapo.py") == releases.digest(ROOT / "lapo.py")


@pytest.fixture
def workspace(tmp_path, monkeypatch):
    """A folder with its own list of releases, in which nothing replaces the process."""

    def execve(program, arguments, environment):
        raise Executed(" ".join(arguments[1:]))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(releases, "HASHES", Path(shutil.copy(releases.HASHES, tmp_path)))
    monkeypatch.setattr(os, "execve", execve)
    monkeypatch.delenv(USE_SAVED_SCRIPT, raising=False)


def start(monkeypatch, program: str) -> None:
    """As if Python had been started with these words, and --seed 2."""
    monkeypatch.setattr(sys, "orig_argv", ["python", *program.split(), "--seed", "2"])
    monkeypatch.setattr(sys, "argv", ["any.py", "--seed", "2"])


@pytest.mark.usefixtures("workspace")
@pytest.mark.parametrize(
    ("released", "program", "outcome", "message"),
    [
        ("run/lapo.py lapo.py", "lapo.py", Executed, "^run/lapo.py --seed 2$"),
        ("run/lapo.py lapo.py", "-u -m lapo", Executed, "^run/lapo.py --seed 2$"),
        ("run/lapo.py lapo.py", "sweep.py", UserError, "lapo.py was updated"),
        ("run/lapo.py", "lapo.py", UserError, "lapo.py was edited"),
        ("lapo.py", "lapo.py", UserError, "lapo.py was edited"),
    ],
)
def test_only_a_change_between_releases_continues(released, program, outcome, message, monkeypatch, capsys):
    Path("run").mkdir()
    Path("run/lapo.py").write_text("rate = 1")
    Path("lapo.py").write_text("rate = 2")
    releases.add(map(Path, released.split()))
    start(monkeypatch, program)
    with pytest.raises(outcome, match=message):
        require_same_code(Path("lapo.py"), Path("run/lapo.py"))
    assert ("Using the saved script run/lapo.py" in capsys.readouterr().out) == (outcome is Executed)


@pytest.fixture
def train_bc(workspace, data_dir, monkeypatch):
    """Runs baselines.bc from a copy of the package in the working folder."""
    shutil.copytree(ROOT / "baselines", "baselines", ignore=shutil.ignore_patterns("__pycache__"))
    releases.add(Path("baselines").iterdir())
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    start(monkeypatch, "-m baselines.bc")

    def train_bc(*flags: str) -> None:
        importlib.invalidate_caches()
        with saved_package(Path()):
            words = f"--env planted --data-dir {data_dir} --variant x --policy-updates 1".split()
            tiny_runs.run("baselines.bc", Path(), *words, *flags)

    return train_bc


def edit(path: Path, old: str, new: str) -> None:
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


@pytest.mark.parametrize(
    ("name", "old", "new"), [("skeleton", "nn.ReLU", "nn.GELU"), ("supervised", "F.mse_loss", "F.l1_loss")]
)
def test_a_baseline_notices_a_change_of_its_networks_or_loss(name, old, new, train_bc):
    train_bc()
    path = Path(f"baselines/{name}.py")
    edit(path, old, new)
    with pytest.raises(UserError, match=f"{path} was edited"):
        train_bc()
    releases.add([path])
    with pytest.raises(Executed, match=f"^{BC_RUN}/bc.py"):
        train_bc()


def test_a_baseline_loads_with_the_networks_that_it_had(train_bc):
    edit(Path("baselines/supervised.py"), "return self.decoder(", "return 0 * self.decoder(")
    train_bc()
    policy = load_policy(BC_RUN, dataset_meta(BC_RUN), torch.device("cpu"), None)
    assert not policy(torch.full((1, 3, 32, 32, 3), 200, dtype=torch.uint8)).any()
    assert Path(importlib.import_module("baselines.supervised").__file__).is_relative_to(ROOT)


def test_an_older_baseline_run_continues_only_with_released_modules(train_bc, capsys):
    train_bc()
    shutil.rmtree(BC_RUN / "baselines")
    edit(Path("baselines/skeleton.py"), "nn.ReLU", "nn.GELU")
    with pytest.raises(UserError, match=r"skeleton\.py was edited"):
        train_bc()
    edit(Path("baselines/skeleton.py"), "nn.GELU", "nn.ReLU")
    train_bc()
    assert "is finished\n" in capsys.readouterr().out


def test_a_false_start_of_a_baseline_keeps_no_module(train_bc):
    with pytest.raises(UserError, match="positive numbers"):
        train_bc("--num-labels", "0")
    edit(Path("baselines/skeleton.py"), "nn.ReLU", "nn.GELU")
    train_bc()
    assert "nn.GELU" in (BC_RUN / "baselines/skeleton.py").read_text()
