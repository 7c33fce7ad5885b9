"""Imports of a532457, which kept no frame numbers, and of 6f4c371, which kept no fingerprints, resume and grow."""

import shutil
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from import_inputs import (
    ACTIONS,
    T,
    by_recording,
    decoded_actions,
    export,
    marked,
    run,
    stored,
    write_depth_maps,
    write_video,
)
from stored_formats import unpack

from common.cli import UserError, read_json
from common.data import Dataset
from lamtools.importers.sources import frame_sources

DATA = Path("data")
IMPORTS = read_json(Path(__file__).with_name("imports.json"))
COMMANDS = {name: line for lines in IMPORTS.values() for name, line in lines.items()}


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    return {commit: unpack(commit, tmp_path_factory.mktemp(commit)) / "imports" for commit in IMPORTS}


@pytest.fixture
def enter(unpacked, tmp_path, monkeypatch):
    """Goes to a copy of a release's sources and datasets."""
    return lambda commit: monkeypatch.chdir(shutil.copytree(unpacked[commit], tmp_path / commit))


def repeat_import(name: str, *flags: str, data_dir: Path = DATA) -> None:
    words = COMMANDS[name].rpartition(";")[2].replace("hdf5 ", "arrays ").split()
    run(data_dir, *words, *flags, name=name)


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*.*")}


def assert_same_episodes(folder: Path, expected: list) -> None:
    for episode, old in zip(stored(folder), expected, strict=True):
        np.testing.assert_allclose(episode.frames, old.frames, atol=4)  # FFmpeg's colors depend on the processor
        if old.actions is not None:
            np.testing.assert_allclose(episode.actions, old.actions, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("commit", "name"), [(commit, name) for commit in IMPORTS for name in IMPORTS[commit] if name != "idle"]
)
def test_the_same_command_changes_nothing_and_makes_a_missing_shard(enter, commit, name):
    enter(commit)
    before, episodes = contents(DATA / name), stored(DATA / name)
    repeat_import(name)
    assert contents(DATA / name) == before
    max(DATA.glob(f"{name}/test/?????.h5")).unlink()
    repeat_import(name)
    assert (DATA / name / "meta.json").read_bytes() == before[DATA / name / "meta.json"]  # which runs compare
    assert_same_episodes(DATA / name, episodes)


@pytest.mark.parametrize("name", ["means", "plain", "lerobot", "libero"])
def test_frame_numbers_and_times_are_recovered(enter, name):
    enter("a532457")
    repeat_import(name, *["--reduce", "last"] * (name == "lerobot"), data_dir=Path("today"))
    for split in ("train", "test"):
        recovered, kept = (frame_sources(folder / name, split) for folder in (DATA, Path("today")))
        np.testing.assert_equal(vars(recovered), vars(kept))


def test_a_misread_dataset_is_kept_if_complete_and_redone_if_not(enter):
    enter("a532457")
    before = contents(DATA / "idle")
    repeat_import("idle")
    assert contents(DATA / "idle") == before
    (DATA / "idle/test/00000.h5").unlink()
    repeat_import("idle")
    train_set = Dataset(DATA, "idle", "train")
    assert not train_set.rows["action"][train_set.transitions, 2].any()
    assert train_set.meta["action_mapping"][2]["kind"] == "still"


def test_actions_without_a_mapping_go_back_to_the_units_of_the_source(enter):
    enter("a532457")
    assert "action_mapping" not in Dataset(DATA, "aloha", "test").meta
    table = decoded_actions(DATA / "aloha")
    np.testing.assert_allclose([*table.values()], np.c_[ACTIONS, np.ones(T)][:-1].T, atol=1e-5)


def test_a_dataset_grows_by_action_free_videos(enter):
    enter("a532457")
    labelled = Dataset(DATA, "lerobot", "train").transitions
    run(DATA, "videos", "videos", "--add", name="lerobot")
    grown = Dataset(DATA, "lerobot", "train")
    np.testing.assert_array_equal(grown.labelled_transitions, labelled)
    assert len(grown.transitions) == len(labelled) + 2 * 5
    assert frame_sources(DATA / "lerobot", "train").frame.tolist() == [*range(0, T, 2)] * (len(grown.episode_start) - 1)


@pytest.mark.parametrize("has_frame_numbers", [True, False])
def test_a_dataset_grows_by_the_recordings_that_it_lacks(enter, capsys, has_frame_numbers):
    """The folder was renamed; take0 is a new recording that begins as the old one, and take9 a longer one."""
    enter("6f4c371")
    for path in () if has_frame_numbers else DATA.glob("own/*/*.source.npz"):
        path.unlink()
    Path("day1").rename("card")
    Path("card/take0.mp4").rename("card/take7.mp4")
    write_video(Path("card/take0.mp4"), [*range(6), *range(6)], draw=partial(marked, "/day1/0"))
    write_video(Path("card/take9.mp4"), range(24), draw=partial(marked, "/day1/1"))
    before = by_recording(DATA / "own")
    run(DATA, "videos", "card", "--add")
    assert "already holds: take1.mp4, take2.mp4, take7.mp4 (as take0.mp4);" in capsys.readouterr().out
    after = by_recording(DATA / "own")
    assert after.keys() - before.keys() == {"card/take0.mp4", "card/take9.mp4"}
    assert all(after[name].equals(table) for name, table in before.items())


def test_its_exports_import_again(enter):
    enter("6f4c371")
    exported = export(DATA / "own", Path("out"))
    run(DATA, *COMMANDS["own"].replace(" actions", f" {exported}").split(), "--reduce", "last", name="again")
    assert_same_episodes(DATA / "again", stored(DATA / "own"))


def test_the_range_of_its_depths_is_asked_for(enter):
    enter("6f4c371")
    far = write_depth_maps(Path("far"), 1500)
    with pytest.raises(UserError, match="did not record the range of its depth maps; add the --pixel-range"):
        run(DATA, "videos", far, "--add", name="depth")
    episodes = run(DATA, "videos", far, "--add", "--pixel-range", 500, 700, name="depth")
    assert [one.frames[0, 9, 9, 0] for one in episodes] == [128] * 4
