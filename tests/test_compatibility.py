"""What was released keeps working: its files, copies of its scripts, its flags and its importable names."""

import ast
import dataclasses
import importlib
import importlib.util
import inspect
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import old_versions
import pytest
import torch
import tyro
from old_versions import RELEASE, RELEASE_DATASET, RELEASE_MASKS, RELEASE_RUN, run_main

import export_latents
import make_dataset
import make_figures
import make_masks
import masklam
from common import pictures
from common.cli import UserError, read_json
from common.data import Dataset
from common.saved_script import USE_SAVED_SCRIPT

FINISHED = Path("runs/masklam/cheetah-run/finished/seed1")
UNFINISHED = Path("runs/masklam/cheetah-run/unfinished/seed1")
COPY_FLAGS = {
    "lapo": "",
    "masklam": "",
    "laom_labels": "--head-dim 8 --lam-labels 12",
    "laof": "--world-model-width 2 --raft-iterations 1 --raft-checkpoint raft.pth",
    "lapo_slots": "--slots-updates 2 --slot-dim 4 --renderer-dim 8 --lam-dim 8 --lam-labels 12 --dino-image-size 32",
}


@pytest.fixture(scope="module")
def release(tmp_path_factory) -> Path:
    """A checkout of the release, with the dataset, masks and runs that it wrote."""
    return old_versions.write(RELEASE, tmp_path_factory.mktemp("release"))


@pytest.fixture(autouse=True)
def workspace(release, tmp_path, monkeypatch) -> None:
    """Each test works in a copy of those files."""
    for name in ("data", "mine", "runs"):
        shutil.copytree(release / name, tmp_path / name)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv(USE_SAVED_SCRIPT, raising=False)
    monkeypatch.setattr(pictures, "save", lambda figure, path: pictures.plt.close(figure))  # rasterising is slow


def load(path: Path) -> ModuleType:
    """A released script, on top of today's common/."""
    spec = importlib.util.spec_from_file_location(f"released_{path.stem}", path)
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    spec.loader.exec_module(module)
    return module


def rerun(run: Path, flags: str = "") -> None:
    """Repeats a run's command; with its saved script if today's says so."""
    flags = f"{RELEASE_RUN} --variant {run.parent.name} {flags}"
    try:
        run_main(masklam, flags)
    except UserError as error:
        assert re.search(rf"PYTHONPATH=\S+ python {run}/masklam.py", str(error))
        run_main(load(run / "masklam.py"), flags)


def test_dataset_and_masks():
    shards = {path: path.stat().st_mtime_ns for path in Path("data").rglob("?????.h5")}
    Path("data/cheetah-run/test/00000.mine.h5").unlink()
    run_main(make_dataset, RELEASE_DATASET)
    run_main(make_masks, RELEASE_MASKS)
    assert shards == {path: path.stat().st_mtime_ns for path in shards}
    for split in ("train", "test"):
        dataset = Dataset(Path("data"), "cheetah-run", split, mask_source="mine")
        masks = dataset.read("masks", np.arange(7)[None]).numpy()
        np.testing.assert_array_equal(np.unpackbits(masks), np.load(f"mine/{split}/distractor/00000.npy").ravel())

    # A new seed on the same data and masks shares a table row with the released one.
    run_main(masklam, f"{RELEASE_RUN} --variant finished --seed 2")
    first, second = make_figures.with_labels(make_figures.read_runs(Path("runs"))).method
    assert first == second


def test_finished_run(capsys):
    result = read_json(FINISHED / "result.json")
    rerun(FINISHED)
    assert "is finished" in capsys.readouterr().out
    assert read_json(FINISHED / "result.json") == result
    assert f"{result['trained']['nmse']:.3f}" in make_figures.compare([FINISHED])
    export_latents.main(export_latents.Args(FINISHED, device="cpu"))
    assert np.load(FINISHED / "latents/cheetah-run/test.npz")["z"].shape == (12, 4)


def test_unfinished_run_ends_as_it_would_have(capsys):
    assert torch.load(UNFINISHED / "lam.pt")["step"] == 1
    rerun(UNFINISHED, "--stages all")
    assert re.findall(r"lam (\d): loss", capsys.readouterr().out) == ["2", "3"]
    resumed, uninterrupted = (torch.load(run / "lam.pt")["model"] for run in (UNFINISHED, FINISHED))
    torch.testing.assert_close(resumed, uninterrupted, rtol=0, atol=0)
    assert len(read_json(UNFINISHED / "result.json")["policy-12"]["returns"]) == 1


@pytest.mark.parametrize("script", COPY_FLAGS)
def test_copied_script_trains(release, folder, script):
    shutil.copy(folder / "raft.pth", ".")
    shutil.copy(release / f"{script}.py", "copied.py")
    run_main(load(Path("copied.py")), f"{RELEASE_RUN} {COPY_FLAGS[script]} --lam-updates 2 --variant copy")
    assert read_json(Path("runs/copied/cheetah-run/copy/seed1/result.json"))["trained"]["nmse"] > 0


def signature_breaks(old: ast.arguments, function: Callable[..., Any]) -> Iterator[str]:
    """Why a call that fitted the old parameters may not fit the function."""
    signature = inspect.signature(function)
    positional = [argument.arg for argument in old.args]
    keywords = [argument.arg for argument in old.kwonlyargs]
    required = positional[: len(positional) - len(old.defaults)]
    required += [name for name, default in zip(keywords, old.kw_defaults) if default is None]
    if list(signature.parameters)[: len(positional)] != positional:
        yield f"began with {positional}, now {list(signature.parameters)}"
    positional += ["extra"] if old.vararg else []
    keywords += ["extra"] if old.kwarg else []
    try:
        signature.bind(*positional, **dict.fromkeys(keywords))
        signature.bind(**dict.fromkeys(required))
    except TypeError as error:
        yield str(error)


def defined_names(node: ast.stmt) -> list[str]:
    if isinstance(node, ast.FunctionDef | ast.ClassDef):
        return [node.name]
    if isinstance(node, ast.AnnAssign):
        return [node.target.id]
    targets = node.targets if isinstance(node, ast.Assign) else []
    names = [name for target in targets for name in ast.walk(target) if isinstance(name, ast.Name)]
    return [name.id for name in names if isinstance(name.ctx, ast.Store) and name.id != "_"]


def api_breaks(body: list[ast.stmt], owner: Any) -> Iterator[str]:
    """What the released source of a module or class defines, and today's `owner` lacks or calls differently."""
    annotated = {name for base in getattr(owner, "__mro__", []) for name in inspect.get_annotations(base)}
    for node in body:
        for name in defined_names(node):
            value = getattr(owner, name, None)
            if not hasattr(owner, name) and name not in annotated:
                yield f"{name} is gone"
            elif isinstance(node, ast.ClassDef):
                yield from (f"{name}.{line}" for line in api_breaks(node.body, value))
            elif isinstance(node, ast.FunctionDef) and callable(value):
                yield from (f"{name}: {line}" for line in signature_breaks(node.args, value))


def test_names_and_arguments_are_still_there(release):
    breaks = []
    for path in [*release.glob("*.py"), *release.glob("common/[!_]*.py")]:
        name = ".".join(path.relative_to(release).with_suffix("").parts)
        body = ast.parse(path.read_text()).body
        breaks += [f"{name}.{line}" for line in api_breaks(body, importlib.import_module(name))]
    assert not breaks, "\n".join(breaks)


def test_dataclass_fields_keep_their_positions(release):
    """New fields go last or are keyword-only, since a dataclass takes positional arguments too."""
    for path in [*release.glob("*.py"), *release.glob("common/[!_]*.py")]:
        today = importlib.import_module(".".join(path.relative_to(release).with_suffix("").parts))
        old = load(path)
        for name, value in vars(old).items():
            if isinstance(value, type) and dataclasses.is_dataclass(value) and value.__module__ == old.__name__:
                positional = value.__match_args__
                assert getattr(today, name).__match_args__[: len(positional)] == positional, (path.name, name)


def test_api_breaks_are_found():
    today = ModuleType("today")
    today.swapped = lambda b, a: None
    today.stricter = lambda a, b: None
    today.extended = lambda a, b=1, c=2: None
    source = "GONE = 1\ndef swapped(a, b): ...\ndef stricter(a, b=1): ...\ndef extended(a, *, b): ..."
    breaks = api_breaks(ast.parse(source).body, today)
    assert [line.split()[0] for line in breaks] == ["GONE", "swapped:", "stricter:"]


def flags_of(arguments: type) -> set[str]:
    """The flags of a command line, aliases and choices included."""
    flags = set()
    for action in tyro.extras.get_parser(arguments)._actions:
        for flag in action.option_strings or ["positional"]:
            flags |= {flag, *(f"{flag} {choice}" for choice in action.choices or [])}
    return flags


@pytest.mark.filterwarnings("ignore:.*get_parser:DeprecationWarning")
def test_flags_are_still_there(release):
    for path in release.glob("*.py"):
        old = load(path)
        today = importlib.import_module(path.stem)
        for name in ("Videos", "Lerobot", "Authors") if path.stem == "import_data" else ("Args",):
            released = flags_of(getattr(old, name))
            assert "--data-dir" in released
            assert released <= flags_of(getattr(today, name)), path.name
