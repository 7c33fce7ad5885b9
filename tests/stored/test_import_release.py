"""What the importers of a532457 wrote stays as it is, resumes, and comes out the same; their names still work."""

import ast
import dataclasses
import importlib
import json
import shutil
import subprocess
import sys
from pathlib import Path

import h5py
import numpy as np
import old_versions
import pytest
from api_breaks import api_breaks
from common.run.releases import is_released
from common.saved_script import code_of
from import_inputs import (
    ACTIONS,
    FRAMES,
    T,
    decoded_actions,
    encoded,
    new,
    run,
    write_demos,
    write_lerobot,
    write_videos,
)

from common.data import Dataset
from common.installation import ROOT
from lamtools.robot.sources import frame_sources

COMMANDS = {
    "floats": "videos videos --actions floats --stride 2 --reduce sum",
    "means": "videos videos --actions floats --stride 3 --reduce mean --clip-seconds 0.6",
    "ids": "videos videos --actions ids --stride 2",
    "buttons": "videos videos --actions buttons",
    "plain": "videos videos",
    "lerobot": "lerobot lerobot --fps 5",
    "libero": "hdf5 libero.hdf5",
    "aloha": "hdf5 aloha",
}
MISREAD = {"idle": "videos videos --actions idle"}
PROGRAM = """
import sys, tyro, import_data
import_data.summarise = lambda *_: None  # it would import torch
for command in sys.argv[1:]:
    import_data.main(tyro.cli(import_data.Source, args=command.split()))
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory) -> Path:
    """A checkout with the inputs, and in data/ what it made of them."""
    folder = old_versions.export("a532457", tmp_path_factory.mktemp("release"))
    write_videos(folder / "videos", 3)
    rng = np.random.default_rng(0)
    for take in range(3):
        actions = {
            "floats": np.float32(rng.normal(3, (0.1, 20), (T, 2))),
            "ids": np.array([2, 7, 5, 2] * 3),  # --stride 2 never takes the 5
            "buttons": rng.integers(0, 2, (T, 3)),
            "idle": np.c_[ACTIONS, rng.normal(0, 1e-17, T)],
        }
        for name, values in actions.items():
            np.save(new(folder / name / f"take{take}.npy"), values)
        with h5py.File(new(folder / f"aloha/episode_{take}.hdf5"), "w") as file:
            jpegs = np.array([encoded(frame, "jpeg") for frame in FRAMES])
            file.update({"observations/images/top": jpegs, "action": np.c_[ACTIONS, np.ones(T)]})
    write_lerobot(folder / "lerobot")
    demo = {"obs/agentview_rgb": FRAMES, "obs/depth": np.float32(FRAMES[..., :1]), "actions": ACTIONS}
    write_demos(folder / "libero.hdf5", [demo] * 3, macros_image_convention="opengl", bddl_file_name="task")
    commands = [f"{command} --name {name} --workers 1" for name, command in (COMMANDS | MISREAD).items()]
    subprocess.run([sys.executable, "-c", PROGRAM, *commands], cwd=folder, check=True, capture_output=True)
    return folder


def contents(folder: Path) -> dict[Path, bytes]:
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*.*")}


@pytest.mark.parametrize("name", COMMANDS)
def test_the_same_arrays_and_an_untouched_meta_json(release, tmp_path, monkeypatch, name):
    """Runs compare meta.json, so they resume as long as it stays the same."""
    monkeypatch.chdir(release)
    words = COMMANDS[name].split()
    run(tmp_path / "today", *words, name=name)
    for split in ("train", "test"):
        old, today = (Dataset(data_dir, name, split) for data_dir in (release / "data", tmp_path / "today"))
        assert old.shards[0].keys() == today.shards[0].keys()
        for key in old.shards[0]:
            np.testing.assert_array_equal(old.load(key), today.load(key))
        recovered, kept = (frame_sources(each.folder.parent, split) for each in (old, today))
        np.testing.assert_equal(vars(recovered), vars(kept))
    assert (release / f"data/{name}/episodes.csv").read_text() == (tmp_path / f"today/{name}/episodes.csv").read_text()

    shutil.copytree(release / "data" / name, tmp_path / name)
    run(tmp_path, *words, name=name)
    (tmp_path / name / "test/00000.h5").unlink()
    run(tmp_path, *words, name=name)
    assert (tmp_path / name / "meta.json").read_bytes() == (release / "data" / name / "meta.json").read_bytes()
    np.testing.assert_array_equal(
        Dataset(tmp_path, name, "test").load("video/observation"), old.load("video/observation")
    )


def test_a_misread_dataset_is_kept_if_complete_and_redone_if_not(release, tmp_path, monkeypatch):
    monkeypatch.chdir(release)
    shutil.copytree(release / "data/idle", tmp_path / "idle")
    run(tmp_path, *MISREAD["idle"].split(), name="idle")
    assert contents(tmp_path / "idle") == contents(release / "data/idle")
    (tmp_path / "idle/test/00000.h5").unlink()
    run(tmp_path, *MISREAD["idle"].split(), name="idle")
    train = Dataset(tmp_path, "idle", "train")
    assert not train.rows["action"][train.transitions, 2].any()
    assert train.meta["action_mapping"][2]["kind"] == "still"


def test_its_actions_go_back_to_the_units_of_the_source(release):
    assert "action_mapping" not in json.loads((release / "data/aloha/meta.json").read_text())
    table = decoded_actions(release / "data/aloha")
    np.testing.assert_allclose([*table.values()], np.c_[ACTIONS, np.ones(T)][:-1].T, atol=1e-5)


def test_its_datasets_can_grow(release, tmp_path, monkeypatch):
    monkeypatch.chdir(release)
    shutil.copytree(release / "data/lerobot", tmp_path / "own")
    labelled = Dataset(tmp_path, "own", "train").transitions
    run(tmp_path, "videos", "videos", "--add")
    grown = Dataset(tmp_path, "own", "train")
    np.testing.assert_array_equal(grown.labelled_transitions, labelled)
    assert frame_sources(tmp_path / "own", "train").frame.tolist() == [*range(0, T, 2)] * (len(grown.episode_start) - 1)
    assert len(grown.transitions) == len(labelled) + 2 * 5


def test_runs_that_it_began_can_resume(release):
    """That needs the same code, or two released versions: then a run continues with its saved script."""
    methods = ("lapo", "masklam", "laom_labels", "laof", "lapo_slots", "linear_lam")
    for name in (*methods, "baselines/bc", "baselines/idm"):
        old, today = release / f"{name}.py", ROOT / f"{name}.py"
        assert code_of(old) == code_of(today) or (is_released(old) and is_released(today)), name


def test_names_arguments_and_fields_are_still_there(release):
    for path in [release / "import_data.py", release / "common/media.py", *release.glob("importers/[!_]*.py")]:
        today = importlib.import_module(".".join(path.relative_to(release).with_suffix("").parts))
        body = ast.parse(path.read_text()).body
        assert not [*api_breaks(body, today)], path.name
        for node in body:
            if isinstance(node, ast.ClassDef) and dataclasses.is_dataclass(getattr(today, node.name)):
                positional = getattr(today, node.name).__match_args__
                fields = tuple(each.target.id for each in node.body if isinstance(each, ast.AnnAssign))
                assert not positional or positional[: len(fields)] == fields, node.name
