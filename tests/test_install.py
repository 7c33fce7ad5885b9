"""The wheel is complete and trains outside the checkout; the pins fit its ranges; `make` checks before it installs."""

import importlib.metadata
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from unittest import mock

import old_versions
import pytest
from checkout import require_git
from packaging.requirements import Requirement
from tiny_runs import TINY

from common import installation, preflight
from common.cli import UserError, read_json, write_json
from common.sim import rendering

ROOT = Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
OFFLINE = ("--no-deps", "--no-index", "--no-build-isolation", "--disable-pip-version-check")


def python(*words: str | Path) -> None:
    subprocess.run([sys.executable, *words], check=True)


def tracked_files() -> list[str]:
    require_git("the list of tracked files")
    return subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()


def copy_source(source: Path) -> Path:
    """A copy of the tracked files, since setuptools would reuse an old build/."""
    for name in tracked_files():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, source / name)
    return source


def commit_all(folder: Path) -> str:
    """Makes the folder a repository with one commit, and returns its short hash."""
    git = ["git", "-C", folder, "-c", "user.name=test", "-c", "user.email=test", "-c", "commit.gpgsign=false"]
    for words in (["init"], ["add", "--force", "."], ["commit", "--allow-empty", "-m", "first"]):
        subprocess.run([*git, *words], check=True)
    return subprocess.check_output([*git, "rev-parse", "--short=7", "HEAD"], text=True).strip()


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Path:
    """A folder into which the wheel was installed. Its dependencies are those of this environment."""
    folder = tmp_path_factory.mktemp("wheel")
    python("-m", "pip", "wheel", *OFFLINE, "--wheel-dir", folder, copy_source(folder / "source"))
    python("-m", "pip", "install", *OFFLINE, "--no-compile", "--target", folder / "site", *folder.glob("*.whl"))
    return folder / "site"


def test_wheel_is_complete(site):
    product = [name for name in tracked_files() if not name.startswith(("tests/", "benchmarks/", "docs/"))]
    needed = [name for name in product if name.endswith((".py", ".json", ".safetensors", ".pt"))]
    assert "reports/paper_numbers.json" in needed
    assert not [name for name in needed if not (site / name).exists()]


@pytest.mark.slow
@pytest.mark.parametrize("origin", ["wheel", "git"])
def test_training_from_the_package(origin, site, tmp_path, monkeypatch):
    version = f"masklam {PROJECT['version']}"
    if origin == "git":
        site, version = tmp_path / "site", commit_all(copy_source(tmp_path / "source"))
        python("-m", "pip", "install", *OFFLINE, "--target", site, f"masklam @ git+file://localhost{tmp_path}/source")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(site))
    shutil.copy(site / "masklam.py", "mine.py")
    program = "import mine; mine.main(mine.Args(device='cpu'))"  # as a command, it would make the dataset
    refusal = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True).stderr
    advice = re.search(r"GB: python (-m make_dataset .*)", refusal)
    assert advice, refusal
    sizes = "--train-transitions 20 --test-transitions 20 --episode-length 10 --workers 1"
    python(*shlex.split(f"{advice[1]} --quick --backgrounds synthetic {sizes}"))
    updates = "--lam-updates 2 --policy-updates 2 --decoder-updates 2"
    python(*f"-m masklam {TINY} {updates} --num-labels 10 --batch-size 4 --variant tiny --no-compile".split())
    result = read_json(Path("runs/masklam/cheetah-run/tiny/seed1/result.json"))
    assert len(result["policy-10"]["returns"]) == 1
    assert result["stages"]["lam"]["commit"] == version
    python(
        "-c", f"from trained.inference import *; assert TrainedRun('masklam-cheetah').folder.is_relative_to('{site}')"
    )


@pytest.mark.slow
def test_the_wheel_continues_a_run_of_the_first_release(site, data_dir, tmp_path, monkeypatch):
    """Neither the wheel nor the working folder has git's history."""
    old = old_versions.export(old_versions.RELEASES[0], tmp_path / "old")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MASKLAM_USE_SAVED_SCRIPT", raising=False)
    updates = "--lam-updates 2 --policy-updates 2 --decoder-updates 2"
    flags = f"{TINY} {updates} --env planted --data-dir {data_dir} --variant x --no-compile".split()
    python(old / "masklam.py", *flags, "--stages", "lam")
    monkeypatch.setenv("PYTHONPATH", str(site))
    output = subprocess.check_output([sys.executable, "-m", "masklam", *flags], text=True)
    assert output.startswith("Using the saved script runs/masklam/planted/x/seed1/masklam.py")
    assert "policy-100" in read_json(Path("runs/masklam/planted/x/seed1/result.json"))


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_installed_scripts_do_not_take_the_users_commit(tmp_path, monkeypatch):
    own = commit_all(tmp_path)
    write_json(tmp_path / "site/masklam-1.dist-info/direct_url.json", {"vcs_info": {"commit_id": "a" * 40}})
    monkeypatch.setattr(installation, "ROOT", tmp_path / "site")
    assert installation.code_version(tmp_path / "site/masklam.py") == "a" * 7
    assert installation.code_version(tmp_path / "mine.py") == own


def test_a_missing_extra_is_named(site, monkeypatch):
    monkeypatch.setitem(sys.modules, "wandb", None)
    with pytest.raises(UserError, match=r"^wandb is not installed.*pip install -e .*\[track\]'$"):
        installation.require_extra("track", "wandb")
    monkeypatch.setattr(installation, "ROOT", site)
    with pytest.raises(UserError, match=r"pip install 'wandb>=[\d.]+'$"):
        installation.require_extra("track", "wandb")


def test_commands_of_a_checkout(monkeypatch):
    monkeypatch.chdir(ROOT)
    assert installation.python_command("lapo.py", "a b") == "python lapo.py 'a b'"
    monkeypatch.chdir(ROOT / "docs")
    monkeypatch.setattr(sys, "argv", ["../masklam.py"])
    monkeypatch.setattr(sys.modules["__main__"], "__spec__", None, raising=False)
    assert installation.python_command("lapo.py") == "python ../lapo.py"


def test_every_dependency_has_a_pin_in_its_range():
    text = (ROOT / "requirements.txt").read_text() + (ROOT / "requirements-sam.txt").read_text()
    pins = re.findall(r"^(\S+)==([^;\s]+)", text, re.MULTILINE)
    groups = (PROJECT["dependencies"], *PROJECT["optional-dependencies"].values())
    ranges = {each.name: each.specifier for group in groups for each in map(Requirement, group)}
    assert ranges.keys() == dict(pins).keys()
    assert not [name for name, version in pins if version not in ranges[name]]


def requirements(**machine: str) -> dict[str, str]:
    lines = re.findall(r"^\w[^#\n]*", (ROOT / "requirements.txt").read_text(), re.MULTILINE)
    chosen = [each for each in map(Requirement, lines) if not each.marker or each.marker.evaluate(machine)]
    return {each.name: str(each.specifier) for each in chosen}


def test_python_3_13_gets_all_that_dm_control_needs_but_labmaze(monkeypatch):
    listed = requirements(python_version="3.13")
    needed = {each.name for each in map(Requirement, importlib.metadata.requires("dm_control"))}
    assert needed - listed.keys() == {"labmaze"} and "dm_control" not in listed
    monkeypatch.setenv("MUJOCO_GL", "disable")
    with mock.patch.object(sys, "version_info", (3, 13, 0)):
        preflight.main()


def test_macos_gets_its_own_opengl_and_an_opencv_for_version_14(monkeypatch):
    monkeypatch.delenv("MUJOCO_GL", raising=False)
    monkeypatch.setattr(rendering, "start_opengl", mock.Mock(side_effect=OSError))
    with mock.patch.object(sys, "platform", "darwin"), pytest.raises(UserError):
        rendering.Offscreen({}, None, 0, size=8, fast=True)
    rendering.start_opengl.assert_called_once_with("cgl", 8)
    assert requirements(sys_platform="darwin")["opencv-python-headless"] == "==5.0.0.93"


@pytest.mark.skipif(sys.platform != "linux", reason="OpenGL is checked on Linux only")
def test_make_stops_without_an_opengl_driver(tmp_path):
    shutil.copy(ROOT / "Makefile", tmp_path)
    (tmp_path / "common").symlink_to(ROOT / "common")
    for name in ("requirements.txt", "requirements-sam.txt"):
        (tmp_path / name).touch()
    no_driver = os.environ | {"MUJOCO_GL": "egl", "__EGL_VENDOR_LIBRARY_FILENAMES": "none.json"}
    command = ["make", "install", f"PYTHON={sys.executable}"]
    ended = subprocess.run(command, cwd=tmp_path, env=no_driver, capture_output=True, text=True)
    assert "apt-get install libegl1" in ended.stderr
    assert not (tmp_path / ".venv").exists()


@pytest.mark.parametrize("version", [(3, 10, 0), (3, 14, 0)])
def test_other_pythons_are_refused(version):
    with pytest.raises(SystemExit, match=r"3\.11 to 3\.13"), pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "version_info", version)
        preflight.main()
