"""A recording is known by its content: when it is added, when it is copied, and when its actions come back."""

import csv
import json
import random
import shutil
from functools import partial

import av
import numpy as np
import pandas as pd
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    MASKS,
    T,
    assert_complete,
    by_recording,
    export,
    files,
    marked,
    new,
    run,
    with_tables,
    write_demos,
    write_depth_maps,
    write_lerobot,
    write_video,
    write_videos,
)
from PIL import Image

from common.action_columns import decode, from_meta
from common.cli import UserError
from common.data import Dataset
from lamtools.importers import adding, resume
from lamtools.importers.mask_import import import_masks
from lamtools.importers.sources import frame_sources

X, Y = ACTIONS.T
KEYS = ["up", "down"] * 6


def test_videos_join_a_lerobot_dataset(tmp_path, capsys):
    write_lerobot(tmp_path / "robot")
    first = ("lerobot", tmp_path / "robot", "--fps", 5, "--fit", "pad", "--reduce", "last")
    count = len(run(tmp_path, *first))
    before = files(tmp_path / "own")
    labelled = Dataset(tmp_path, "own", "train").labelled_transitions
    for take in range(3):
        write_video(tmp_path / f"videos/take{take}.mp4", range(100, 100 + T), draw=partial(marked, str(take)))
    with pytest.raises(UserError, match="--add adds other recordings"):
        run(tmp_path, "videos", tmp_path / "videos")
    episodes = run(tmp_path, "videos", tmp_path / "videos", "--add")
    assert "--fit pad --fps 5.0 --reduce last --size 64" in capsys.readouterr().out
    added = [one for one in episodes if one.actions is None]
    assert len(episodes) == count + 3 and [one.split for one in added] == ["train", "train", "test"]
    assert all(one.numbers == [*range(100, 100 + T, 2)] for one in added)
    np.testing.assert_array_equal(Dataset(tmp_path, "own", "train").labelled_transitions, labelled)
    assert frame_sources(tmp_path / "own", "test").recording[-1] == "take2.mp4"
    after = files(tmp_path / "own")
    assert {path.name for path in before if before[path] != after[path]} == {"meta.json", "episodes.csv"}

    for shard in ("00000.h5", "00001.h5"):  # each command writes its own again, and nothing else
        (tmp_path / "own/train" / shard).unlink()
    for _ in range(2):
        run(tmp_path, *first)
        run(tmp_path, "videos", tmp_path / "videos", "--add")
        assert files(tmp_path / "own") == after


def test_the_first_actions_give_the_mapping_and_later_ones_follow_it(tmp_path):
    with pytest.raises(UserError, match="leave out --add"):
        run(tmp_path, "videos", write_videos(tmp_path / "plain"), "--add")
    run(tmp_path, "videos", tmp_path / "plain")
    run(tmp_path, *with_tables(tmp_path / "a", *[{"x": X, "y": Y}] * 2), "--add")
    run(tmp_path, *with_tables(tmp_path / "b", *[{"y": Y, "x": X / 2}] * 2), "--add", "--test", 0)
    train_set = Dataset(tmp_path, "own", "train")
    table = decode(from_meta(train_set.meta), train_set.load("action")[train_set.labelled_transitions])
    np.testing.assert_allclose(table["x"], np.outer([1, 0.5, 0.5], ACTIONS[:-1, 0]).ravel(), atol=1e-5)
    np.testing.assert_allclose(table["y"], np.tile(ACTIONS[:-1, 1], 3), atol=1e-5)
    assert len(by_recording(tmp_path / "own")) == 6


def test_added_actions_that_would_be_clipped_are_refused(tmp_path):
    jitter = np.random.default_rng(0).normal(0, 1e-9, T)
    usual = {"x": X, "idle": jitter, "open": X > 0}
    run(tmp_path, *with_tables(tmp_path / "a", usual, usual))
    before = files(tmp_path / "own")
    for name, values in {"x": 3 * X, "idle": Y, "open": 5 * (X > 0)}.items():
        with pytest.raises(UserError, match=rf"take0\.mp4: \d+% of the added values of {name} would be clipped"):
            run(tmp_path, *with_tables(tmp_path / name, usual | {name: values}), "--add")
    assert files(tmp_path / "own") == before
    outlier = usual | {"x": np.append(9, X[1:]), "idle": np.resize([0, 0.001534], T)}
    assert len(run(tmp_path, *with_tables(tmp_path / "b", outlier), "--add")) == 3


def test_an_earlier_addition_with_clipped_actions_gets_its_deleted_shard_again(tmp_path, monkeypatch):
    run(tmp_path, *with_tables(tmp_path / "a", *[{"x": X}] * 2))
    addition = *with_tables(tmp_path / "b", {"x": 3 * X}), "--add"
    with monkeypatch.context() as earlier:
        earlier.setattr("lamtools.importers.columns.RARE", 1)
        run(tmp_path, *addition)
    before = files(tmp_path / "own")
    (tmp_path / "own/train/00001.h5").unlink()
    run(tmp_path, *addition)
    assert files(tmp_path / "own") == before


@pytest.mark.parametrize(
    ("table", "flags", "message"),
    [
        ({"u": X, "v": KEYS}, "", "the dataset's actions are x, key, but those to add are u, v"),
        ({"x": X, "key": ["up", "left"] * 6}, "", r"take0\.mp4: .*key has no category left"),
        ({"x": KEYS, "key": KEYS}, "", "hold words, where the dataset's x has none"),
        ({"x": X, "key": KEYS}, "--size 32", "has frames of 64 pixels"),
    ],
)
def test_what_does_not_fit_changes_nothing(tmp_path, table, flags, message):
    run(tmp_path, *with_tables(tmp_path / "a", *[{"x": X, "key": KEYS}] * 2))
    before = files(tmp_path / "own")
    with pytest.raises(UserError, match=message):
        run(tmp_path, *with_tables(tmp_path / "b", table), "--add", *flags.split())
    assert files(tmp_path / "own") == before


@pytest.mark.slow
@pytest.mark.parametrize("step", ["move_shards", "write_listing", "write_json"])
def test_an_interrupted_addition_leaves_the_dataset_whole_and_resumes(tmp_path, monkeypatch, step):
    def interrupt(*args):
        raise KeyboardInterrupt

    first = write_videos(tmp_path / "first")
    more = write_videos(tmp_path / "more")
    for data_dir in (tmp_path / "a", tmp_path / "b"):
        run(data_dir, "videos", first)
    run(tmp_path / "a", "videos", more, "--add")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(adding, step, interrupt)
        run(tmp_path / "b", "videos", more, "--add")
    assert len(Dataset(tmp_path / "b", "own", "train").transitions) == T - 1
    assert frame_sources(tmp_path / "b/own", "train").frame.tolist() == ALL
    run(tmp_path / "b", "videos", more, "--add")
    assert files(tmp_path / "b/own") == files(tmp_path / "a/own")


def test_later_masks_follow_the_flags_of_their_own_import(tmp_path):
    run(tmp_path, "videos", write_videos(tmp_path / "first"), "--size", 32)
    run(tmp_path, "videos", write_videos(tmp_path / "more"), "--add", "--flip", "vertical")
    for split in ("train", "test"):
        for episode in range(2):
            np.save(new(tmp_path / f"masks/{split}/video/0000{episode}.npy"), MASKS)
    import_masks(tmp_path / "masks", [Dataset(tmp_path, "own", split) for split in ("train", "test")], ["video"], "m")
    masks = Dataset(tmp_path, "own", "test", mask_source="m").batch(np.array([0, T]), None, ["masks"])["masks"]
    upright, flipped = np.unpackbits(masks[:, 2].numpy()).reshape(2, 32, 32)
    assert upright.any() and (upright != flipped).any() and (upright[::-1] == flipped).all()
    assert json.loads((tmp_path / "own/meta.json").read_text())["shards"] == {"train": 2, "test": 2}


def test_flip_channels_and_shift_are_those_of_the_dataset(tmp_path):
    def upside_down_bgr(take, t):
        return marked(take, t)[::-1, ::-1, ::-1].copy()

    for day in ("a", "b", "c"):
        for take in range(2):
            write_video(tmp_path / f"{day}/take{take}.mp4", draw=partial(upside_down_bgr, f"{day}{take}"))
            np.save(new(tmp_path / f"states/take{take}.npy"), np.roll(ACTIONS, 1, axis=0))
    states = ("--actions", tmp_path / "states")
    run(tmp_path, "videos", tmp_path / "a", *states, "--flip", "both", "--channels", "bgr", "--action-shift", 1)
    episodes = run(tmp_path, "videos", tmp_path / "b", *states, "--add")
    assert_complete(episodes, 4)
    assert all(abs(one.frames[0, 37, 14] - (220, 60, 40)).max() < 15 for one in episodes)
    added = run(tmp_path, "videos", tmp_path / "c", "--add", "--flip", "none", "--channels", "rgb")[-1]
    assert abs(added.frames[0, 26, 49] - (40, 60, 220)).max() < 15


def test_a_gray_level_keeps_its_depth(tmp_path):
    run(tmp_path, "videos", write_depth_maps(tmp_path / "near", 700))
    episodes = run(tmp_path, "videos", write_depth_maps(tmp_path / "far", 1500), "--add")
    assert [one.frames[0, 9, 9, 0] for one in episodes] == [128] * 4
    assert run(tmp_path, "videos", write_videos(tmp_path / "colors"), "--add")[-1].numbers == ALL


def write_timed_images(folder, count):
    for take, t in np.ndindex(2, count):
        pixels = marked(f"{folder.name}{take}", t)
        Image.fromarray(pixels).save(new(folder / f"take{take}/{1700000000 + t / 30:.3f}.png"))
    return folder


def test_the_datasets_rate_is_no_claim_about_images(tmp_path):
    run(tmp_path, "videos", write_videos(tmp_path / "videos", rate=30), "--fps", 10)
    images = write_timed_images(tmp_path / "images", T)
    with pytest.raises(UserError, match=r"take0: images store no frame rate; give it with --source-fps"):
        run(tmp_path, "videos", images, "--add")
    episodes = run(tmp_path, "videos", images, "--add", "--source-fps", 30)
    assert [one.numbers for one in episodes] == [[0, 3, 6, 9]] * 4


@pytest.mark.parametrize(("flags", "numbers"), [("--fps 10", [0, 1, 2, 3]), ("--fps 10 --source-fps 30", [0, 3])])
def test_images_join_images_at_their_rate(tmp_path, capsys, flags, numbers):
    run(tmp_path, "videos", write_timed_images(tmp_path / "a", 4), *flags.split())
    episodes = run(tmp_path, "videos", write_timed_images(tmp_path / "b", 4), "--add")
    assert [one.numbers for one in episodes] == [numbers] * 4
    assert f"--source-fps {flags[-2:]}" in capsys.readouterr().out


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


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["v2.1", "images", "arrays"])
def test_robot_episodes_are_known_under_other_numbers_and_get_their_exports(tmp_path, kind):
    run(tmp_path, *write_robot(tmp_path / "a", kind, [0, 1, 2]), "--stride", 2, "--action-kinds", "*=-9:9,last")
    merged = write_robot(tmp_path / "b", kind, [2, 3, 0, 4])
    assert takes_of(run(tmp_path, *merged, "--add")) == [*range(5)]
    exported = export(tmp_path / "own", tmp_path / "out")
    assert kind == "arrays" or (exported / "episode_000000.csv").exists()  # as its video is named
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
        kinds = ("--action-kinds", "*=-9:9") if takes == [2, 3] else ()  # the first actions leave room for later ones
        shutil.rmtree(tmp_path / "hub", ignore_errors=True)
        write_robot(tmp_path / "hub", "images", takes)
        monkeypatch.setattr("huggingface_hub.snapshot_download", lambda *args, **kwargs: tmp_path / "hub")
        assert takes_of(run(tmp_path, "lerobot", "someone/robot", "--add", *kinds)) == [0, 1, *takes]
    assert capsys.readouterr().out.endswith("already holds these recordings of someone/robot\n")


def test_each_day_gets_its_own_export_without_the_index(tmp_path):
    """Both days number their takes from 0."""
    run(tmp_path, *write_day(tmp_path / "day1", [0, 1]), "--action-kinds", "*=-9:9")
    run(tmp_path, *write_day(tmp_path / "day2", [2, 3]), "--add")
    exported = export(tmp_path / "own", tmp_path / "out")
    (exported / "exported_recordings.json").unlink()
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
    words = with_tables(tmp_path, table, table)
    run(tmp_path, *words, "--action-columns", 0, 1, 2, 3)
    exported = export(tmp_path / "own", tmp_path / "out")
    header, *rows = csv.reader((exported / "take0.csv").read_text().splitlines())
    assert header == ["frame", "time", "'=1+1", "'-y", "'@key", "reward"]
    assert rows[1][4] == "'=cmd|x" and float(rows[2][2]) == pytest.approx(ACTIONS[2, 0], abs=1e-5)
    run(tmp_path, *words[:3], exported, name="again")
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


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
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


def test_an_import_that_did_not_look_into_linked_folders_stays_finished(tmp_path, monkeypatch, capsys):
    """Earlier versions imported the videos behind a link, but left them out of the source's fingerprint."""
    for name in ("first", "more"):
        write_videos(tmp_path / name / "day1", 1)
        (tmp_path / name / "day2").symlink_to(write_videos(tmp_path / f"{name}-disk", 1))
    with monkeypatch.context() as patch:
        patch.setattr(resume, "describe_sources", partial(resume.describe_sources, follows_links=False))
        run(tmp_path, "videos", tmp_path / "first")
        run(tmp_path, "videos", tmp_path / "more", "--add")
    before = files(tmp_path / "own")
    run(tmp_path, "videos", tmp_path / "first")
    run(tmp_path, "videos", tmp_path / "more", "--add")
    assert files(tmp_path / "own") == before
    for name in ("first", "more"):
        write_videos(tmp_path / f"{name}-disk", 2)
    with pytest.raises(UserError, match="has grown, so its first import can no longer change"):
        run(tmp_path, "videos", tmp_path / "first")
    assert len(run(tmp_path, "videos", tmp_path / "more", "--add")) == 5
