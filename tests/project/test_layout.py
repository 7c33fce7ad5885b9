"""Imports run downward and change nothing in the process; what has moved or was rewritten behaves as it did."""

import importlib
import importlib.util
import os
import pickle
import runpy
import signal
import subprocess
import sys
import tomllib
from functools import partial
from pathlib import Path
from unittest import mock

import matplotlib
import numpy as np
import pytest
import tiny_runs
import torch
from checkout import require_git
from common.run.own_modules import imports
from common.run.saved_script import uses_autocast
from lamtools.migrate.names import MOVED
from old_versions import RELEASE_DATASET, RELEASES, SIZE, run_main

import linear_lam
import make_dataset
import make_masks
from common import cli, device, pictures, system
from common.cli import UserError, read_json, write_json
from common.installation import ROOT
from common.masks import iou
from lamtools.segmentation.student import Student, save_student
from trained.inference import TrainedRun

WHEEL = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
SCRIPTS = WHEEL["py-modules"]
FILES = {
    f"{package}.{path.stem}".removesuffix(".__init__"): path
    for package in WHEEL["packages"]
    for path in (ROOT / package.replace(".", "/")).glob("*.py")
}
SOURCES = FILES | {name: ROOT / f"{name}.py" for name in SCRIPTS}
OLD_MODULES = [old for old in MOVED if ":" not in old]
OLD_ATTRIBUTES = [old for old in MOVED if ":" in old]
# From the top down. A module imports from its own folder and from those after it.
FOLDERS = [
    "benchmarks",
    "compat",
    "scripts",
    "reports",
    "trained",
    "baselines",
    "laptop_recipe",
    "segmentation",
    "importers.readers",
    "importers.dataset",
    "importers.recordings",
    "importers.masks",
    "importers.files",
    "importers.actions",
    "importers",
    "extras",
    "common",
]
INTO_COMPAT = {  # the product's only lines of it
    ("common", "compat.aliases"),
    ("import_data", "compat"),
    ("import_data", "compat.legacy"),
    ("lamtools.importers.dataset.sources", "compat.replay"),
}


def git(*words):
    require_git("the releases' commits")
    ended = subprocess.run(["git", "-C", ROOT, *words], capture_output=True, text=True)
    if ended.returncode:
        pytest.skip("needs the releases' commits: git fetch --unshallow")
    return ended.stdout


def python(*words, cwd):
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    environment.pop("LP_NUM_THREADS", None)  # rendering in this process has set it
    return subprocess.run([sys.executable, *words], cwd=cwd, env=environment, capture_output=True, text=True)


def floor(module):
    name = "scripts" if module in SCRIPTS else module
    return next(index for index, folder in enumerate(FOLDERS) if f"{name}.".startswith(f"{folder}."))


def test_no_import_runs_upward():
    upward = {
        (name, imported)
        for name, path in SOURCES.items()
        for imported in imports(path)
        if (imported in SOURCES or imported.startswith("benchmarks")) and floor(imported) < floor(name)
    }
    assert upward == INTO_COMPAT


def test_the_wheel_has_every_folder():
    tops = {package.partition(".")[0] for package in WHEEL["packages"]}
    assert {path for top in tops for path in (ROOT / top).rglob("*.py")} == set(FILES.values())


def test_the_source_uses_no_old_name():
    old = {name.replace(":", ".") for name in MOVED}
    for path in [*SOURCES.values(), *ROOT.glob("benchmarks/*.py")]:
        assert not imports(path) & old, path


def test_the_wheel_has_what_the_old_names_lead_to():
    places = {new.partition(":")[0] for old, new in MOVED.items() if not old.startswith("benchmarks.")}
    assert places <= SOURCES.keys()


@pytest.mark.parametrize("commit", RELEASES)
def test_every_released_module_is_found(commit):
    files = [Path(name) for name in git("ls-tree", "-r", "--name-only", commit).split() if name.endswith(".py")]
    names = [".".join(path.with_suffix("").parts) for path in files if path.parts[0] != "tests"]
    assert "common.data" in names
    assert not [name for name in names if not importlib.util.find_spec(name)]


@pytest.mark.parametrize("old", OLD_MODULES)
def test_an_old_path_gives_the_same_module(old):
    package, name = old.rsplit(".", 1)
    for statement in (
        f"import {old}; module = {old}",
        f"import {old} as module",
        f"from {package} import {name} as module",
        f"import {package}; module = {old}",
        f"import importlib; module = importlib.import_module('{old}')",
    ):
        sys.modules.pop(old, None)
        vars(importlib.import_module(package)).pop(name, None)
        names = {}
        exec(statement, names)
        assert names["module"] is sys.modules[MOVED[old]], statement
        assert names["module"].__spec__.name == MOVED[old]


@pytest.mark.parametrize("old", OLD_ATTRIBUTES)
def test_an_old_attribute_gives_the_same_object(old):
    module, name = old.split(":")
    place, _, new_name = MOVED[old].partition(":")
    value = getattr(importlib.import_module(place), new_name or name)
    for wanted in (name, "*"):
        names = {}
        exec(f"from {module} import {wanted}", names)
        assert names[name] is value


@pytest.mark.parametrize("old", [old for old in OLD_MODULES if MOVED[old] != "extras"])  # it holds only modules
def test_names_under_an_old_path(old):
    module = importlib.import_module(MOVED[old])
    name, value = next(item for item in vars(module).items() if getattr(item[1], "__module__", "") == MOVED[old])
    names = {}
    exec(f"from {old} import {name}", names)
    assert names[name] is value
    assert pickle.loads(f"c{old}\n{name}\n.".encode()) is value
    with mock.patch(f"{old}.{name}") as patched:
        assert getattr(module, name) is patched


def test_unknown_modules_are_still_unknown():
    for module in ("common", "importers.recordings", "import_data"):
        assert not hasattr(importlib.import_module(module), "nothing")
    with pytest.raises(ModuleNotFoundError, match=r"common\.nothing"):
        importlib.import_module("common.nothing")


def test_an_old_path_in_a_new_process(tmp_path):
    """A spawned worker meets the old name first in a pickle; `python -m` runs the moved file."""
    program = r"import pickle; print(pickle.loads(b'ccommon.meshes\nsimplify_meshes\n.').__module__)"
    assert python("-c", program, cwd=tmp_path).stdout == "common.sim.meshes\n"
    assert python("-m", "common.meshes", cwd=tmp_path).returncode == 0
    sys.modules.pop("common.meshes", None)
    names = runpy.run_module("common.meshes", run_name="__main__")
    assert "simplify_meshes" in names and Path(names["__file__"]) == FILES["common.sim.meshes"]


@pytest.mark.slow
def test_old_names_as_the_first_import(tmp_path):
    """Each package that has lost a module must load the aliases itself."""
    for old in {old.partition(".")[0]: old for old in OLD_MODULES}.values():
        ended = python("-c", f"import importlib.util; assert importlib.util.find_spec('{old}')", cwd=tmp_path)
        assert ended.returncode == 0, ended.stderr
    assert python("-c", "from import_data import cut", cwd=tmp_path).returncode == 0


def test_a_program_may_have_a_compat_of_its_own(tmp_path):
    (tmp_path / "compat.py").touch()
    assert python("-c", "import common.cli", cwd=tmp_path).returncode == 0


@pytest.mark.slow
def test_imports_change_nothing_in_the_process(tmp_path):
    program = f"""
import importlib, os, resource, signal, sys
import cv2, matplotlib, sklearn, torch, torchvision  # they set variables of their own

def state():
    settings = signal.getsignal(signal.SIGINT), matplotlib.get_backend(), torch.get_float32_matmul_precision()
    return {{*os.environ.items(), *settings, resource.getrlimit(resource.RLIMIT_NOFILE), sys.excepthook}}

signal.signal(signal.SIGINT, signal.default_int_handler)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
matplotlib.use("svg")
before = state()
for name in {[*OLD_MODULES, *SOURCES]}:
    importlib.import_module(name)
    assert state() == before, (name, state() - before)
"""
    ended = python("-c", program, cwd=tmp_path)
    assert ended.returncode == 0, ended.stderr


@pytest.fixture
def library_process():
    """The Ctrl-C handler and backend of a program that is no script."""
    handler, backend = signal.signal(signal.SIGINT, signal.default_int_handler), matplotlib.get_backend()
    matplotlib.use("svg")
    yield
    signal.signal(signal.SIGINT, handler)
    matplotlib.use(backend)


def assert_starts_as_a_script(path):
    with mock.patch.object(sys, "argv", [str(path), "--no-such-flag"]), pytest.raises(SystemExit):
        runpy.run_path(str(path), run_name="__main__")
    assert signal.getsignal(signal.SIGINT) is signal.SIG_DFL
    assert matplotlib.get_backend() == "Agg"


@pytest.mark.parametrize("name", [*(name for name in SCRIPTS if name not in cli.TOOLS), "baselines/bc"])
def test_a_script_sets_its_process_up(name, library_process):
    assert_starts_as_a_script(ROOT / f"{name}.py")


@pytest.mark.parametrize("commit", RELEASES)
def test_a_copy_of_a_released_method_does_too(commit, library_process, tmp_path):
    (tmp_path / "mine.py").write_text(git("show", f"{commit}:masklam.py"))
    assert_starts_as_a_script(tmp_path / "mine.py")


def test_parsing_another_command_line_does_not(library_process):
    cli.env_and_quick(["--env", "push"], "cheetah-run")
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


@pytest.mark.parametrize(("name", "is_quiet"), [("make_masks.py", True), ("analysis.py", False)])
def test_ctrl_c_in_a_program_that_only_imports(name, is_quiet, tmp_path):
    handler = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    (tmp_path / name).write_text(f"{handler}; import common.cli; signal.raise_signal(signal.SIGINT)")
    ended = python(name, cwd=tmp_path)
    assert ended.returncode == -signal.SIGINT
    assert (ended.stderr == "") == is_quiet


def test_ctrl_c_ends_workers_but_not_their_caller(library_process, real_processes, tmp_path):
    handler = partial(signal.getsignal, signal.SIGINT)
    assert system.call_in_worker(handler, os.getpid()) is signal.default_int_handler
    cli.in_processes(exec, [("import signal; assert signal.getsignal(2) is signal.SIG_DFL",)], 1, "check")
    assert handler() is signal.default_int_handler
    assert system.call_in_worker(handler, os.getppid()) is signal.SIG_DFL


@pytest.fixture
def no_figures(monkeypatch):
    for name in ("frame_rows", "curves"):
        monkeypatch.setattr(pictures, name, lambda *args, **kwargs: None)


def test_linear_lam_trains_the_weights_of_its_release(data_dir, tmp_path, monkeypatch, no_figures, capsys):
    (tmp_path / "released_linear_lam.py").write_text(git("show", "a532457:linear_lam.py"))
    monkeypatch.syspath_prepend(tmp_path)
    flags = f"--env planted --data-dir {data_dir} --variant x --lam-updates 2 --policy-updates 2 --decoder-updates 2"
    for script in ("released_linear_lam", "linear_lam"):
        tiny_runs.run(script, tmp_path, *flags.split(), *"--device cpu --no-compile --lam-epochs 3".split())
    assert "--lam-epochs counts only with --lam-updates None" in capsys.readouterr().out
    for stage in ("lam", "policy", "decoder-100"):
        old, new = (torch.load(path)["model"] for path in tmp_path.glob(f"runs/*/planted/x/seed1/{stage}.pt"))
        torch.testing.assert_close(old, new, rtol=0, atol=0)
    released = sys.modules["released_linear_lam"]
    for env in ("cheetah-run", "push"):
        for quick in (False, True):
            assert vars(linear_lam.defaults(env, quick)) == vars(released.defaults(env, quick))


@pytest.mark.parametrize(("scale", "size", "latent_dim", "action_dim"), [(1, 24, 3, 1), (2, 64, 16, 4)])
def test_linear_lam_skips_the_random_numbers_of_the_papers_networks(scale, size, latent_dim, action_dim):
    torch.manual_seed(7)
    linear_lam.Encoder(9, scale, size, latent_dim)
    linear_lam.ActionDecoder(latent_dim, action_dim)
    expected = torch.rand(4)
    linear_lam.seed_networks(linear_lam.Args(seed=7, policy_scale=scale, latent_dim=latent_dim), size, action_dim)
    assert torch.rand(4).equal(expected)


def test_iou_of_packed_and_bool_masks():
    masks, others = np.zeros((2, 3, 4, 4), bool)
    masks[:2, :2] = others[0, 1:] = True
    assert iou(masks, others).tolist() == [4 / 16, 0, 1]
    assert iou(*(np.packbits(each.reshape(3, -1), axis=1) for each in (masks, others))).tolist() == [4 / 16, 0, 1]
    assert iou(masks, others, slack=2).tolist() == [6 / 18, 2 / 10, 1]


@pytest.mark.parametrize(
    ("script", "precision"),
    [("masklam.py", "bfloat16 autocast"), ("baselines/bc.py", "bfloat16 autocast"), ("keypoint_policy.py", "float32")],
)
def test_the_precision_that_a_run_names(script, precision, monkeypatch):
    monkeypatch.setattr(device, "uses_bfloat16", lambda _: True)
    assert device.describe(torch.device("cpu"), uses_autocast(ROOT / script)).endswith(f"), {precision}")


@pytest.mark.slow
def test_a_run_on_a_render_whose_masks_were_added_later(tmp_path, monkeypatch, no_figures, capsys):
    monkeypatch.chdir(tmp_path)
    run_main(make_dataset, RELEASE_DATASET)
    frames = np.zeros((1, SIZE, SIZE, 3), np.uint8)
    for render, bias in (("distractor", -100), ("clean", 100)):  # nothing is the agent, and everything
        student = Student(SIZE).eval()
        student.head.bias.data += bias
        save_student(student, Path(f"{render}.pt"))
        make_masks.main(make_masks.Args(student=Path(f"{render}.pt"), render=render, device="cpu"))
    capsys.readouterr()
    updates = "--lam-updates 1 --policy-updates 1 --decoder-updates 1 --num-labels 12 --eval-steps 2"
    flags = f"{updates} --batch-size 4 --mask-source sam --no-distractors --variant x --device cpu --no-compile"
    tiny_runs.run("masklam", tmp_path, *flags.split())
    assert capsys.readouterr().out.count("Rollouts render with ") == 1

    folder = "runs/masklam/cheetah-run/x/seed1"
    assert TrainedRun(folder, "cpu").masks(frames).all()
    recipe = Path("data/cheetah-run/sam@clean.json")
    write_json(recipe, read_json(recipe) | {"student": "another"})
    with pytest.raises(UserError, match=r"sam@clean\.clean\.pt was made with other settings"):
        TrainedRun(folder, "cpu").masks(frames)
