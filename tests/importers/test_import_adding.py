"""import_data.py --add: a dataset grows by recordings of any source, or stays as it was."""

import json
from functools import partial

import numpy as np
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    MASKS,
    T,
    assert_complete,
    marked,
    new,
    run,
    write_depth_maps,
    write_lerobot,
    write_video,
    write_videos,
)
from PIL import Image

from common.action_columns import decode, from_meta
from common.cli import UserError
from common.data import Dataset
from lamtools.importers import adding
from lamtools.importers.mask_import import import_masks
from lamtools.importers.sources import frame_sources
from lamtools.robot.sources import read_listing


def files(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("[!.]*.*")}


def recordings(folder):
    return [row["recording"] for row in read_listing(folder)]


def with_table(folder, header, rows):
    write_videos(folder / "videos")
    for take in range(2):
        np.savetxt(new(folder / f"actions/take{take}.csv"), rows, "%s", ",", header=header, comments="")
    return "videos", folder / "videos", "--actions", folder / "actions"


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


def test_the_first_actions_give_the_mapping_and_later_ones_follow_it(tmp_path, capsys):
    run(tmp_path, "videos", write_videos(tmp_path / "plain"))
    run(tmp_path, *with_table(tmp_path / "a", "x,y", ACTIONS), "--add")
    run(tmp_path, *with_table(tmp_path / "b", "y,x", ACTIONS[:, ::-1] * [1, 3]), "--add", "--test", 0)
    assert "of the added values of x are clipped" in capsys.readouterr().out
    train_set = Dataset(tmp_path, "own", "train")
    table = decode(from_meta(train_set.meta), train_set.load("action")[train_set.labelled_transitions])
    np.testing.assert_allclose(table["x"], np.outer([1, 3, 3], ACTIONS[:-1, 0]).ravel(), atol=1e-5)
    np.testing.assert_allclose(table["y"], np.tile(ACTIONS[:-1, 1], 3), atol=1e-5)
    assert len({*recordings(tmp_path / "own")}) == 6


@pytest.mark.parametrize(
    ("header", "rows", "flags", "message"),
    [
        ("u,v", [[0.5, "up"], [0.2, "down"]] * 6, "", "the dataset's actions are x, key, but those to add are u, v"),
        ("x,key", [[0.5, "up"], [0.2, "left"]] * 6, "", r"take0\.mp4: .*key has no category left"),
        ("x,key", [["a", "up"], ["b", "down"]] * 6, "", "hold words, where the dataset's x has none"),
        ("x,key", [[0.5, "up"], [0.2, "down"]] * 6, "--size 32", "has frames of 64 pixels"),
    ],
)
def test_what_does_not_fit_changes_nothing(tmp_path, header, rows, flags, message):
    run(tmp_path, *with_table(tmp_path / "a", "x,key", [[0.5, "up"], [0.2, "down"]] * 6))
    before = files(tmp_path / "own")
    with pytest.raises(UserError, match=message):
        run(tmp_path, *with_table(tmp_path / "b", header, rows), "--add", *flags.split())
    assert files(tmp_path / "own") == before


def test_a_folder_that_grew_adds_only_its_new_recordings(tmp_path):
    with pytest.raises(UserError, match="leave out --add"):
        run(tmp_path, "videos", write_videos(tmp_path / "in"), "--add")
    run(tmp_path, "videos", tmp_path / "in")
    with pytest.raises(UserError, match="already holds these recordings"):
        run(tmp_path, "videos", tmp_path / "in", "--add")
    for take in (2, 3):
        write_video(tmp_path / f"in/take{take}.mp4", draw=partial(marked, str(take)))
        run(tmp_path, "videos", tmp_path / "in", "--add")
    assert recordings(tmp_path / "own") == [f"take{take}.mp4" for take in range(4)]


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


def write_images(folder, count):
    for take, t in np.ndindex(2, count):
        pixels = marked(f"{folder.name}{take}", t)
        Image.fromarray(pixels).save(new(folder / f"take{take}/{1700000000 + t / 30:.3f}.png"))
    return folder


def test_the_datasets_rate_is_no_claim_about_images(tmp_path):
    run(tmp_path, "videos", write_videos(tmp_path / "videos", rate=30), "--fps", 10)
    images = write_images(tmp_path / "images", T)
    with pytest.raises(UserError, match=r"take0: images store no frame rate; give it with --source-fps"):
        run(tmp_path, "videos", images, "--add")
    episodes = run(tmp_path, "videos", images, "--add", "--source-fps", 30)
    assert [one.numbers for one in episodes] == [[0, 3, 6, 9]] * 4


@pytest.mark.parametrize(("flags", "numbers"), [("--fps 10", [0, 1, 2, 3]), ("--fps 10 --source-fps 30", [0, 3])])
def test_images_join_images_at_their_rate(tmp_path, capsys, flags, numbers):
    run(tmp_path, "videos", write_images(tmp_path / "a", 4), *flags.split())
    episodes = run(tmp_path, "videos", write_images(tmp_path / "b", 4), "--add")
    assert [one.numbers for one in episodes] == [numbers] * 4
    assert f"--source-fps {flags[-2:]}" in capsys.readouterr().out
