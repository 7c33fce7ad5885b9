"""What was released keeps working: its files, copies of its scripts, its flags and its importable names."""

import ast
import dataclasses
import importlib
import importlib.util
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import numpy as np
import old_versions
import pytest
import torch
from api_breaks import api_breaks
from common.saved_script import USE_SAVED_SCRIPT
from lamtools.migrate.names import MOVED
from old_versions import RELEASE_DATASET, RELEASE_MASKS, RELEASE_RUN, RELEASE_RUNS, RELEASES, ROOT, has_script, run_main

import evaluate
import export_latents
import label_actions
import make_dataset
import make_figures
import make_masks
import masklam
from common import dino_weights
from common.cli import read_json
from common.data import Dataset
from common.run import releases

DINO = "vit_small_patch14_dinov2.lvd142m"
FINISHED = Path("runs/masklam/cheetah-run/finished/seed1")
COPY_FLAGS = {
    "lapo": "",
    "masklam": "",
    "laom_labels": "--head-dim 8 --lam-labels 12",
    "laof": "--world-model-width 2 --raft-iterations 1 --raft-checkpoint raft.pth",
    "lapo_slots": "--slots-updates 2 --slot-dim 4 --renderer-dim 8 --lam-dim 8 --lam-labels 12 --dino-image-size 32",
    "linear_lam": "",
}


def slow(commits):
    return [pytest.param(commit, marks=pytest.mark.slow) for commit in commits]


@pytest.fixture(scope="module", params=[*slow(RELEASES[:-1]), RELEASES[-1]])
def source(request, tmp_path_factory) -> Path:
    """The files of a release."""
    return old_versions.export(request.param, tmp_path_factory.mktemp("source"))


@pytest.fixture(scope="module", params=slow(old_versions.FORMATS))
def written(request, tmp_path_factory) -> Path:
    return old_versions.write(request.param, tmp_path_factory.mktemp("release"))


@pytest.fixture
def release(written, tmp_path, monkeypatch) -> Path:
    """A checkout of a release, with the dataset, masks and runs that it wrote. The test works in a copy of those."""
    for name in ("data", "mine", "runs"):
        shutil.copytree(written / name, tmp_path / name)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv(USE_SAVED_SCRIPT, raising=False)
    return written


def load(path: Path) -> ModuleType:
    """A released script, on top of today's common/."""
    spec = importlib.util.spec_from_file_location(f"released_{path.stem}", path)
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    spec.loader.exec_module(module)
    return module


def run_of(release: Path, script: str, variant: str) -> Path:
    """The folder of a run that the release made."""
    if not has_script(release, script):
        pytest.skip(f"this release has no {script}")
    return Path("runs", script.rpartition(".")[2], "cheetah-run", variant, "seed1")


def modules(release: Path) -> Iterator[tuple[Path, ModuleType]]:
    """Each file of the release's scripts and packages, with today's module of that name."""
    for path in sorted(release.rglob("*.py")):
        name = ".".join(path.relative_to(release).with_suffix("").parts).removesuffix(".__init__")
        # `common` only held aliases, and `benchmarks.teaser` could not be imported.
        if not name.startswith("tests.") and name not in ("common", "benchmarks.teaser"):
            yield path, importlib.import_module(name)


def test_dataset_and_masks(release):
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
    runs = make_figures.with_labels(make_figures.read_runs(Path("runs")).query("script == 'masklam'"), "labels")
    first, second = runs.method
    assert first == second


def test_inferred_actions(release):
    if not has_script(release, "label_actions"):
        pytest.skip("this release infers no actions")
    train_set = Dataset(Path("data"), "cheetah-run", "train")
    actions, labelled = train_set.inferred_actions("inferred")
    assert len(labelled) == 12 and np.isfinite(actions[train_set.transitions]).all()
    np.testing.assert_array_equal(actions[labelled], train_set.rows["action"][labelled])
    run_main(label_actions, old_versions.action_flags(release))
    np.testing.assert_array_equal(train_set.inferred_actions("inferred")[0], actions)


def test_scripts_are_known_as_released(source):
    paths = releases.saved_by_runs(source)
    assert len(paths) >= 5 and all(map(releases.is_released, paths))


def test_finished_run(release, capsys):
    result = read_json(FINISHED / "result.json")
    flags = f"{RELEASE_RUNS['masklam']} --variant finished"
    run_main(masklam, flags)
    assert "is finished" in capsys.readouterr().out
    assert read_json(FINISHED / "result.json") == result
    assert f"{result['trained']['nmse']:.3f}" in make_figures.compare([FINISHED])
    export_latents.main(export_latents.Args(FINISHED, device="cpu"))
    assert np.load(FINISHED / "latents/cheetah-run/test.npz")["z"].shape == (12, 4)


@pytest.mark.parametrize("script", RELEASE_RUNS)
def test_policy_plays_as_it_did(release, script):
    run = run_of(release, script, "finished")
    with old_versions.played_actions() as actions:
        evaluate.main(evaluate.Args(run, device="cpu"))
    np.testing.assert_allclose(actions, np.load(release / f"{script}.npy"), atol=1e-6)


@pytest.mark.parametrize("script", RELEASE_RUNS)
def test_the_same_command_ends_an_unfinished_run_as_it_would_have(release, script):
    unfinished, finished = (run_of(release, script, variant) for variant in ("unfinished", "finished"))
    (checkpoint,) = unfinished.glob("*.pt")
    assert torch.load(checkpoint)["step"] == 1
    shutil.rmtree("runs/keypoints", ignore_errors=True)
    command = [sys.executable, "-m", script, *RELEASE_RUNS[script].split(), "--variant", "unfinished"]
    output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(ROOT)}, text=True)
    assert re.findall(rf"{checkpoint.stem} (\d): loss", output) == ["2", "3"]
    for path in finished.glob("*.pt"):
        resumed, uninterrupted = (torch.load(run / path.name)["model"] for run in (unfinished, finished))
        torch.testing.assert_close(resumed, uninterrupted, rtol=0, atol=0)
    assert len(read_json(unfinished / "result.json")["policy-12"]["returns"]) == 1


@pytest.mark.parametrize("script", COPY_FLAGS)
def test_copied_script_trains(release, folder, script):
    if not has_script(release, script):
        pytest.skip(f"this release has no {script}")
    needs_dino = script == "lapo_slots" and DINO in (release / "lapo_slots.py").read_text()
    if needs_dino and not dino_weights.download(DINO):
        pytest.skip("facebook/dinov2-small cannot be downloaded")
    shutil.copy(folder / "raft.pth", ".")
    shutil.copy(release / f"{script}.py", "copied.py")
    run_main(load(Path("copied.py")), f"{RELEASE_RUN} {COPY_FLAGS[script]} --lam-updates 2 --variant copy")
    assert read_json(Path("runs/copied/cheetah-run/copy/seed1/result.json"))["trained"]["nmse"] > 0


def test_a_copy_of_masklam_trains_on_a_new_dataset(source, data_dir, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copy(source / "masklam.py", "copied.py")
    flags = f"{old_versions.TINY} --env planted --data-dir {data_dir} --probe-size 4 --variant copy"
    run_main(load(Path("copied.py")), flags)
    assert read_json(Path("runs/copied/planted/copy/seed1/result.json"))["policy-12"]["open_loop"] > 0


def test_names_and_arguments_are_still_there(source):
    breaks = []
    for path, today in modules(source):
        breaks += [f"{today.__name__}.{line}" for line in api_breaks(ast.parse(path.read_text()).body, today)]
    breaks = [line for line in breaks if line != "lamtools.robot.sources.MOVED is gone"]  # its own table of aliases
    assert not breaks, "\n".join(breaks)


def test_dataclass_fields_keep_their_positions(source, monkeypatch):
    """New fields go last or are keyword-only, since a dataclass takes positional arguments too."""
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])  # a released compat/aliases.py adds its finder
    for path, today in modules(source):
        old = load(path)
        for name, value in vars(old).items():
            if isinstance(value, type) and dataclasses.is_dataclass(value) and value.__module__ == old.__name__:
                positional = value.__match_args__
                if path.name == "ten_episodes.py" and positional[-1] == "figure":  # its place takes `hard_seeds` too
                    positional = positional[:-1]
                    assert today.Args(*positional, Path("a.png")).figure == Path("a.png")
                assert getattr(today, name).__match_args__[: len(positional)] == positional, (path.name, name)


def test_api_breaks_are_found():
    today = ModuleType("today")
    today.swapped = lambda b, a: None
    today.stricter = lambda a, b: None
    today.extended = lambda a, b=1, c=2: None
    source = "GONE = 1\ndef swapped(a, b): ...\ndef stricter(a, b=1): ...\ndef extended(a, *, b): ..."
    breaks = api_breaks(ast.parse(source).body, today)
    assert [line.split()[0] for line in breaks] == ["GONE", "swapped:", "stricter:"]


def test_flags_are_still_there(release):
    released, today = read_json(release / "flags.json"), old_versions.flags_by_command(ROOT)
    assert {"masklam", "import_data Videos"} <= released.keys()
    for command, flags in released.items():
        assert "--data-dir" in flags or command.startswith("benchmarks.")
        assert set(flags) <= set(today[MOVED.get(command, command)]), command


@pytest.mark.slow
def test_programs_with_own_subclasses_tables_and_pickles(tmp_path):
    for checkout in (old_versions.export("a304826", tmp_path / "released"), ROOT):
        environment = os.environ | {"PYTHONPATH": str(checkout)}
        subprocess.run(
            [sys.executable, ROOT / "tests/helpers/old_programs.py"], cwd=tmp_path, env=environment, check=True
        )
