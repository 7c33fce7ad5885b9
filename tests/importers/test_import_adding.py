"""import_data.py --add: a dataset grows by recordings of any source, or stays as it was."""

import json

import numpy as np
import pytest
from import_inputs import ACTIONS, ALL, MASKS, T, new, run, write_lerobot, write_video, write_videos

from common.cli import UserError
from common.data import Dataset
from common.robot.action_columns import decode, from_meta
from common.robot.sources import frame_sources, read_listing
from importers.dataset import adding
from importers.masks.mask_import import import_masks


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
    first = ("lerobot", tmp_path / "robot", "--fps", 5, "--fit", "pad")
    count = len(run(tmp_path, *first))
    before = files(tmp_path / "own")
    labelled = Dataset(tmp_path, "own", "train").labelled_transitions
    for take in range(3):
        write_video(tmp_path / f"videos/take{take}.mp4", range(100, 100 + T))
    with pytest.raises(UserError, match="--add adds other recordings"):
        run(tmp_path, "videos", tmp_path / "videos")
    episodes = run(tmp_path, "videos", tmp_path / "videos", "--add")
    assert "--fit pad --reduce last --fps 5.0 --size 64" in capsys.readouterr().out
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


def test_a_folder_that_grew_adds_only_its_new_recordings(tmp_path, capsys):
    with pytest.raises(UserError, match="leave out --add"):
        run(tmp_path, "videos", write_videos(tmp_path / "in"), "--add")
    run(tmp_path, "videos", tmp_path / "in")
    with pytest.raises(UserError, match="already holds these recordings"):
        run(tmp_path, "videos", tmp_path / "in", "--add")
    for take in (2, 3):
        write_video(tmp_path / f"in/take{take}.mp4", rate=30)
        run(tmp_path, "videos", tmp_path / "in", "--add")
    assert recordings(tmp_path / "own") == [f"take{take}.mp4" for take in range(4)]
    assert "the added frames are 0.0333 s apart" in capsys.readouterr().out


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
