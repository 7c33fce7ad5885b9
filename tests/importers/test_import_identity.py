"""A recording is known by its content: when it is added, when it is copied, and when its actions come back."""

import csv
import random
import shutil

import av
import numpy as np
import pandas as pd
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    CAMERA,
    MASKS,
    T,
    by_recording,
    export,
    marked,
    new,
    run,
    write_demos,
    write_lerobot,
    write_video,
    write_videos,
)
from PIL import Image

from common.cli import UserError

pytestmark = pytest.mark.slow


def write_take(path, take):
    """A video, or without a suffix a folder of images, whose frames show the numbers from 10 * take on."""
    numbers = range(10 * take, 10 * take + T)
    if path.suffix:
        write_video(path, numbers)
    for t in () if path.suffix else numbers:
        Image.fromarray(marked("", t)).save(new(path / f"{t}.png"))


def write_actions(path, take):
    pd.DataFrame(ACTIONS + take, columns=["x", "y"]).to_csv(new(path), index=False)


def write_day(folder, takes, first=0):
    """Videos that are numbered from `first`, and their actions. Returns the words that import them."""
    for number, take in enumerate(takes, first):
        write_take(folder / f"take{number}.mp4", take)
        write_actions(folder.with_name(f"{folder.name}-actions") / f"take{number}.csv", take)
    return "videos", folder, "--actions", folder.with_name(f"{folder.name}-actions")


def takes_of(episodes, split=None):
    return sorted(one.numbers[0] // 10 for one in episodes if split in (None, one.split))


def assert_own_actions(episodes):
    for one in episodes:
        take = one.numbers[0] // 10
        np.testing.assert_allclose(one.actions, ACTIONS[np.array(one.numbers[1:]) - 10 * take - 1] + take, atol=1e-4)


def test_copies_within_an_import(tmp_path, capsys):
    words = write_day(tmp_path / "in", [0, 1, 0])
    (tmp_path / "in-actions/take0.csv").unlink()
    with av.open(tmp_path / "in/take1.mp4") as source, av.open(tmp_path / "in/take3.mov", "w") as copy:
        stream = copy.add_stream_from_template(source.streams.video[0])
        for packet in filter(lambda packet: packet.size, source.demux()):
            packet.stream = stream
            copy.mux(packet)
    run(tmp_path, *words)
    assert [*by_recording(tmp_path / "own")] == ["take1.mp4", "take2.mp4"]  # of two copies, the one with actions
    assert "take0.mp4 (as take2.mp4), take3.mov (as take1.mp4); --copies keep" in capsys.readouterr().out
    assert takes_of(run(tmp_path, *words, "--copies", "keep", name="all")) == [0, 0, 1, 1]
    write_actions(tmp_path / "in-actions/take0.csv", 5)
    assert takes_of(run(tmp_path, *words, name="other")) == [0, 0, 1]
    assert "warning: take2.mp4 seems to have the frames of take0.mp4, but has other" in capsys.readouterr().out


def test_nothing_but_copies_is_imported_with_a_warning(tmp_path, capsys):
    assert takes_of(run(tmp_path, *write_day(tmp_path / "in", [1, 1]))) == [1, 1]
    assert "warning: all 2 recordings have the same frames" in capsys.readouterr().out


def write_robot(folder, kind, takes):
    """Returns the words that import it."""
    if kind == "arrays":
        frames = [np.stack([marked("", 10 * take + t) for t in ALL]) for take in takes]
        demos = [{"obs/cam": each, "actions": ACTIONS + take} for take, each in zip(takes, frames)]
        return "arrays", write_demos(folder / "demos.hdf5", demos)
    return "lerobot", write_lerobot(
        folder,
        "v2.1" if kind == "v2.1" else "v3.0",
        lambda table: table.assign(action=(ACTIONS + takes[table.episode_index[0]]).tolist()),
        images=kind == "images",
        files=[{number: T} for number in range(len(takes))],
        first=lambda episode, camera: 10 * takes[episode],
    )


@pytest.mark.parametrize("kind", ["v2.1", "v3.0", "images", "arrays"])
def test_robot_episodes_are_known_under_other_numbers_and_get_their_exports(tmp_path, kind):
    run(tmp_path, *write_robot(tmp_path / "a", kind, [0, 1, 2]), "--stride", 2, "--action-kinds", "*=-9:9,last")
    merged = write_robot(tmp_path / "b", kind, [2, 3, 0, 4])
    assert takes_of(run(tmp_path, *merged, "--add")) == [*range(5)]
    exported = export(tmp_path / "own", tmp_path / "out")
    for path in exported.rglob("*.csv"):  # so that the source's own actions would not do
        pd.read_csv(path).rename(columns={"action_0": "mine"}).to_csv(path, index=False)
    again = run(tmp_path, *merged, "--stride", 2, "--actions", exported, name="again")
    assert takes_of(again) == [0, 2, 3, 4]
    assert_own_actions(again)
    assert all("mine" in table for table in by_recording(tmp_path / "again").values())


def test_a_dataset_on_the_hub_that_has_grown(tmp_path, monkeypatch, capsys):
    """The hub is a folder here."""
    run(tmp_path, *write_day(tmp_path / "in", [0, 1])[:2])
    for takes in ([2, 3], [2, 3, 4], [2, 3, 4]):
        shutil.rmtree(tmp_path / "hub", ignore_errors=True)
        write_robot(tmp_path / "hub", "images", takes)
        monkeypatch.setattr("huggingface_hub.snapshot_download", lambda *args, **kwargs: tmp_path / "hub")
        assert takes_of(run(tmp_path, "lerobot", "someone/robot", "--add")) == [0, 1, *takes]
    assert capsys.readouterr().out.endswith("already holds these recordings of someone/robot\n")


def test_a_lerobot_export_is_named_as_its_videos(tmp_path):
    run(tmp_path, *write_robot(tmp_path / "robot", "v2.1", [0, 1, 2]))
    exported = export(tmp_path / "own", tmp_path / "out")
    videos = tmp_path / "robot/videos/chunk-000" / CAMERA
    assert {path.stem for path in exported.glob("*.csv")} == {path.stem for path in videos.iterdir()}
    assert_own_actions(run(tmp_path, "videos", videos, "--actions", exported, name="again"))


@pytest.mark.parametrize("has_index", [True, False])
def test_each_day_gets_its_own_export(tmp_path, has_index):
    """Both days number their takes from 0. Exports of earlier versions have no index."""
    run(tmp_path, *write_day(tmp_path / "day1", [0, 1]), "--action-kinds", "*=-9:9")
    run(tmp_path, *write_day(tmp_path / "day2", [2, 3]), "--add")
    exported = export(tmp_path / "own", tmp_path / "out")
    if not has_index:
        (exported / "exported_recordings.json").unlink(missing_ok=True)
    for day in ("day1", "day2"):
        assert_own_actions(run(tmp_path, "videos", tmp_path / day, "--actions", exported, name=f"{day} again"))


def test_an_export_is_not_given_to_another_recording_of_the_same_name(tmp_path, capsys):
    run(tmp_path, *write_day(tmp_path / "day1", [0, 1]))
    exported = export(tmp_path / "own", tmp_path / "out")
    write_day(tmp_path / "day2", [2, 3])
    with pytest.raises(UserError, match=r"take0\.csv was exported for another recording than take0\.mp4"):
        run(tmp_path, "videos", tmp_path / "day2", "--actions", exported, name="again")
    shutil.copy(tmp_path / "day1/take0.mp4", tmp_path / "day2/old.mp4")
    run(tmp_path, "videos", tmp_path / "day2", "--actions", exported, name="again")
    labelled = {name: table.x.notna().all() for name, table in by_recording(tmp_path / "again").items()}
    assert labelled == {"old.mp4": True, "take0.mp4": False, "take1.mp4": False}
    assert "warning: " in capsys.readouterr().out


def test_two_recordings_with_one_stem(tmp_path):
    words = write_day(tmp_path / "in", [0, 1])
    write_take(tmp_path / "in/take1.mov", 2)
    with pytest.raises(UserError, match=r"take1\.csv may belong to \S+take1\.mov or to \S+take1\.mp4; name it"):
        run(tmp_path, *words)
    for take in range(2):
        np.save(new(tmp_path / f"masks/take{take}.npy"), MASKS)
    with pytest.raises(UserError, match=r"take1\.npy may belong to"):
        run(tmp_path, *words[:2], "--masks", tmp_path / "masks")
    write_actions(tmp_path / "in-actions/take1.mov.csv", 2)
    assert_own_actions(run(tmp_path, *words))
    exported = export(tmp_path / "own", tmp_path / "out")
    rows = {path.name: len(pd.read_csv(path)) for path in exported.glob("*.csv")}
    assert rows == dict.fromkeys(["take0.csv", "take1.mov.csv", "take1.mp4.csv"], T - 1)
    assert_own_actions(run(tmp_path, *words[:3], exported, name="again"))


def test_names_and_words_stay_text_in_a_spreadsheet(tmp_path):
    keys = np.resize(["up", "=cmd|x", "down", "'+", "up"], T)
    table = pd.DataFrame({"=1+1": ACTIONS[:, 0], "-y": ACTIONS[:, 1], "@key": keys, "reward": ACTIONS[:, 0] * 2})
    for take in range(2):
        table.to_csv(new(tmp_path / f"actions/take{take}.csv"), index=False)
    videos = write_videos(tmp_path / "in")
    run(tmp_path, "videos", videos, "--actions", tmp_path / "actions", "--action-columns", 0, 1, 2, 3)
    exported = export(tmp_path / "own", tmp_path / "out")
    header, *rows = csv.reader((exported / "take0.csv").read_text().splitlines())
    assert header == ["frame", "time", "'=1+1", "'-y", "'@key", "reward"]
    assert rows[1][4] == "'=cmd|x" and float(rows[2][2]) == pytest.approx(ACTIONS[2, 0], abs=1e-5)
    run(tmp_path, "videos", videos, "--actions", exported, name="again")
    first, again = (by_recording(tmp_path / name)["take0.mp4"] for name in ("own", "again"))
    assert [*again] == ["split", *table]
    pd.testing.assert_frame_equal(again, first, atol=1e-5)


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    """Recordings of several forms; the one at place n is take n."""
    folder = tmp_path_factory.mktemp("pool")
    paths = [folder / f"{take}{suffix}" for take, suffix in enumerate([".mp4", ".mkv", "", ".mov", ".mp4"] * 2)]
    for take, path in enumerate(paths):
        write_take(path, take)
    return paths


@pytest.mark.parametrize("seed", range(6))
def test_random_batches_with_renames_copies_and_repeated_names(pool, tmp_path, seed):
    rng = random.Random(seed)

    def fill(folder, takes):
        """Replaces a folder's recordings, under random names that recur from batch to batch."""
        for each in (folder, folder.with_name("actions")):
            shutil.rmtree(each, ignore_errors=True)
        for take, number in zip(takes, rng.sample(range(len(takes)), len(takes))):
            copy = shutil.copytree if pool[take].is_dir() else shutil.copy
            copy(pool[take], new(folder / f"take{number}{pool[take].suffix}"))
            write_actions(folder.with_name("actions") / f"take{number}.csv", take)
        return "videos", folder, "--actions", folder.with_name("actions")

    flags = ["--stride", rng.randint(1, 3), "--reduce", "last"]
    takes = rng.sample(range(len(pool)), 2)
    first = fill(tmp_path / "a/card", [*takes, *rng.choices(takes, k=2)])
    episodes = run(tmp_path, *first, *flags, "--action-kinds", "*=-20:20")
    for _ in range(3):
        batch = rng.choices(range(len(pool)), k=rng.randint(1, 5))
        words = fill(tmp_path / rng.choice(["a/card", "a/card", "b/card", "b/day"]), batch)
        if {*batch} <= {*takes}:
            with pytest.raises(UserError, match="already holds these recordings"):
                run(tmp_path, *words, "--add")
            continue
        before = episodes
        episodes = run(tmp_path, *words, "--add")
        takes = sorted({*takes, *batch})
        assert takes_of(episodes) == takes
        assert all({*takes_of(before, split)} <= {*takes_of(episodes, split)} for split in ("train", "test"))
    assert_own_actions(episodes)

    exported = export(tmp_path / "own", tmp_path / "out")
    assert len([*exported.rglob("*.csv")]) == len(takes)
    again = run(tmp_path, *fill(tmp_path / "c/card", takes)[:3], exported, *flags, name="again")
    assert takes_of(again) == sorted(takes)
    assert_own_actions(again)
