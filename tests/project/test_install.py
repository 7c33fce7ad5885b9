"""The wheel is complete and trains outside the checkout; the pins fit its ranges; `make` checks before it installs."""

import importlib.metadata
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
from checkout import require_git
from packaging.requirements import Requirement
from tiny_runs import TINY

from common import installation, preflight
from common.cli import UserError, read_json, write_json
from common.sim import rendering

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EGL_DRIVERS = Path("/usr/share/glvnd/egl_vendor.d")
OFFLINE = ("--no-deps", "--no-index", "--no-build-isolation", "--disable-pip-version-check")


def python(*words: str | Path, program: str | Path = sys.executable) -> None:
    subprocess.run([program, *words], check=True)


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
    needed = [name for name in product if name.endswith((".py", ".json", ".jsonl", ".safetensors", ".pt"))]
    assert "lamtools/experiments/paper_numbers.json" in needed
    assert not [name for name in needed if not (site / name).exists()]
    folders = {path.name for path in site.iterdir() if path.is_dir() and path.suffix != ".dist-info"}
    assert folders == {"baselines", "common", "experts", "lamtools", "laptop_recipe", "pretrained", "robots", "trained"}


@pytest.fixture
def new_python(site, tmp_path, monkeypatch):
    """Runs Python outside the checkout, in a new environment with the wheel and the dependencies that pip chooses."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    python("-m", "venv", "new")
    run = partial(python, program=tmp_path / "new/bin/python")
    try:
        run("-m", "pip", "install", "--quiet", "--no-compile", f"{next(site.parent.glob('*.whl'))}[sim]")
        yield run
    finally:
        shutil.rmtree(tmp_path / "new")  # 6 GB, which pytest would keep


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info >= (3, 13), reason="the sim extra needs labmaze, which has no wheel")
def test_the_wheel_trains_and_plays_with_the_dependencies_that_pip_chooses(new_python):
    sizes = "--train-transitions 20 --test-transitions 20 --episode-length 10 --workers 1"
    new_python(*shlex.split(f"-m make_dataset --env cheetah-run --quick --backgrounds synthetic {sizes}"))
    updates = "--lam-updates 2 --policy-updates 2 --decoder-updates 2"
    new_python(*f"-m masklam {TINY} {updates} --num-labels 10 --batch-size 4 --variant tiny".split())
    result = read_json(Path("runs/masklam/cheetah-run/tiny/seed1/result.json"))
    assert result["stages"].keys() == {"lam", "policy", "decoder-10"} and len(result["policy-10"]["returns"]) == 1
    assert result["stages"]["lam"]["commit"] == f"masklam {PROJECT['version']}"
    new_python("-c", "from trained.inference import TrainedRun; TrainedRun('masklam-cheetah')")


@pytest.mark.slow
def test_a_package_from_git_trains_and_knows_its_commit(data_dir, tmp_path, monkeypatch):
    site, commit = tmp_path / "site", commit_all(copy_source(tmp_path / "source"))
    python("-m", "pip", "install", *OFFLINE, "--target", site, f"masklam @ git+file://localhost{tmp_path}/source")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(site))
    flags = f"{TINY} --env planted --data-dir {data_dir} --variant x --stages lam --lam-updates 2 --no-compile"
    python("-m", "masklam", *flags.split())
    result = read_json(Path("runs/masklam/planted/x/seed1/result.json"))
    assert (result["stages"]["lam"]["commit"], result["version"]) == (commit, PROJECT["version"])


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


def test_a_folder_of_logs_is_no_package(tmp_path, monkeypatch):
    (tmp_path / "tracker/latest-run").mkdir(parents=True)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(UserError, match=r"^tracker is not installed"):
        installation.require_extra("track", "tracker")


def test_commands_of_a_checkout(monkeypatch):
    monkeypatch.chdir(ROOT)
    assert installation.python_command("lapo.py", "a b") == "python lapo.py 'a b'"
    monkeypatch.chdir(ROOT / "docs")
    assert installation.python_command("lapo.py") == shlex.join(["python", str(ROOT / "lapo.py")])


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
        rendering.Offscreen({}, None, 0, size=8, quality="fast")
    rendering.start_opengl.assert_called_once_with("cgl", 8)
    assert requirements(sys_platform="darwin")["opencv-python-headless"] == "==5.0.0.93"


@pytest.fixture
def make_install(tmp_path):
    """Runs `make install` in a new clone, with shell scripts in place of programs. Returns what it printed.

    Python only runs the checks, so "Installing the dependencies" means that they passed. apt-get does nothing.
    """
    for name in ("Makefile", "common", "requirements.txt", "requirements-sam.txt"):
        (tmp_path / name).symlink_to(ROOT / name)

    def run(*words: str, programs: dict[str, str], **variables: str) -> str:
        usual = {"python3": f'[ "$2" = common.preflight ] && exec {sys.executable} "$@"', "apt-get": "exit 1"}
        for name, code in (usual | {"nvidia-smi": "exit 1"} | programs).items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{code}\n")
            (tmp_path / name).chmod(0o755)
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"} | variables
        ended = subprocess.run(["make", "install", *words], cwd=tmp_path, env=environment, capture_output=True)
        return (ended.stdout + ended.stderr).decode()

    return run


@pytest.mark.skipif(sys.platform != "linux", reason="OpenGL is checked on Linux only")
def test_make_stops_if_it_cannot_get_an_opengl_driver(make_install):
    printed = make_install(programs={}, __EGL_VENDOR_LIBRARY_FILENAMES="none.json")
    assert "sudo apt-get install libegl1" in printed and "Installing the dependencies" not in printed


@pytest.mark.skipif(os.geteuid() != 0 or not EGL_DRIVERS.exists(), reason="needs root, and a driver to put in place")
def test_as_root_make_installs_the_opengl_driver(make_install, tmp_path):
    apt = f'case "$*" in install*libegl1*libgl1-mesa-dri) cp -r {EGL_DRIVERS} drivers ;; esac'
    printed = make_install(programs={"apt-get": apt}, __EGL_VENDOR_LIBRARY_DIRS=str(tmp_path / "drivers"))
    assert "Installing the dependencies" in printed


@pytest.mark.parametrize(
    ("gpu", "build"),
    [
        ("535.183.01, 8.0", "cu126"),
        ("550.54.15, 9.0", "cu126"),
        ("580.65.06, 7.0", "cu126"),
        ("570.86, 12.0", "cu128"),
        ("580.65.06, 8.6", None),
    ],
)
def test_make_names_the_torch_for_a_driver_before_it_installs(gpu, build, make_install):
    make = partial(make_install, programs={"nvidia-smi": f"echo {gpu}"}, MUJOCO_GL="disable")
    printed = make()
    assert ("Installing the dependencies" in printed) == (build is None)
    if build:
        index = re.search(rf"`make install (TORCH_INDEX=\S+/{build})`", printed)[1]
        assert all("Installing the dependencies" in make(word) for word in (index, "DEVICE=cpu"))


@pytest.mark.parametrize("version", [(3, 10, 0), (3, 14, 0)])
def test_other_pythons_are_refused(version):
    with pytest.raises(SystemExit, match=r"3\.11 to 3\.13"), pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "version_info", version)
        preflight.main()
