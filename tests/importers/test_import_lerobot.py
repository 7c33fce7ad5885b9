"""import_data.py lerobot: the layouts that recorders write, intact and broken, and what their meta/ says."""

import fnmatch
import itertools
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import av
import numpy as np
import pandas as pd
import pytest
from checkout import SHARED, first_existing
from huggingface_hub.errors import RevisionNotFoundError
from import_inputs import (
    ACTIONS,
    ALL,
    AV1,
    CAMERA,
    T,
    assert_complete,
    by_recording,
    decoded_actions,
    new,
    run,
    write_lerobot,
    write_video,
)

from common.cli import UserError

TABLE = "data/chunk-000/file-002.parquet"
WRIST = "observation.images.wrist"
LENGTHS = {0: 12, 1: 7, 2: 15, 3: 9}


def split_actions(table: pd.DataFrame) -> pd.DataFrame:
    return table.drop(columns="action").assign(**{"action.arm": ACTIONS[:, :1].tolist(), "action.hand": ACTIONS[:, 1]})


LAYOUTS = {
    "images": {"images": True},
    "images out of order": {"images": True, "change": lambda table: table[::-1]},
    "no frame_index": {"change": lambda table: table.drop(columns="frame_index")[::-1]},
    "surplus frames": {"version": "v2.1", "surplus": 2},
    "AV1": {"version": "v2.1", "encoder": AV1, "files": [{28: T}, {29: T}, {30: T}]},
    "split actions": {"change": split_actions},
    "plural": {"change": lambda table: table.rename(columns={"action": "actions"})},
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_lerobot_layouts(tmp_path, layout):
    assert_complete(run(tmp_path, "lerobot", write_lerobot(tmp_path / "in", **LAYOUTS[layout])), 3)


def test_lerobot_selection(tmp_path):
    root = write_lerobot(tmp_path / "in", change=split_actions)
    episodes = run(tmp_path, "lerobot", root, "--episodes", "1:", "--stride", 4, "--action", "action.hand,action.arm")
    assert pd.read_csv(tmp_path / "own/episodes.csv")["recording"].tolist() == ["episode 1", "episode 2"]
    assert episodes[1].numbers == [0, 4, 8]
    np.testing.assert_allclose(episodes[1].actions, ACTIONS[[3, 7], ::-1], atol=1e-5)


@pytest.mark.parametrize("names", [["x", "y", "z"], [["x", "y", "z"]], {"motors": ["x", "y", "z"]}])
def test_lerobot_columns_are_chosen_by_name(tmp_path, names):
    action = np.c_[ACTIONS, np.where(np.arange(T) == 3, np.nan, 1)].tolist()
    root = write_lerobot(tmp_path / "in", images=True, change=lambda table: table.assign(action=action))
    info = json.loads((root / "meta/info.json").read_text())
    info["features"]["action"]["names"] = names
    (root / "meta/info.json").write_text(json.dumps(info))
    run(tmp_path, "lerobot", root, "--action-columns", "y", "0")
    table = decoded_actions(tmp_path / "own")
    assert [*table] == ["y", "x"]
    np.testing.assert_allclose([*table.values()], ACTIONS[:-1, ::-1].T, atol=1e-5)


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-10])


def damage_a_packet(path: Path) -> None:
    with av.open(str(path)) as file:
        position, size = [(packet.pos, packet.size) for packet in file.demux()][9]
    with path.open("r+b") as file:
        file.seek(position)
        file.write(b"\xff" * size)


def edit(change: Callable) -> Callable[[Path], None]:
    return lambda path: change(pd.read_parquet(path)).to_parquet(path)


def set_cell(column: str, value: object) -> Callable[[Path], None]:
    return edit(lambda table: table.assign(**{column: [*table[column][:5], value, *table[column][6:]]}))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "file", "damage"),
    [
        ({}, "meta/episodes/chunk-000/file-002.parquet", truncate),
        ({"version": "v2.1"}, "meta/episodes.jsonl", truncate),
        ({}, TABLE, truncate),
        ({}, TABLE, edit(lambda table: table[:7])),
        ({}, TABLE, edit(lambda table: table.assign(action=[[0.5]] * T))),
        ({}, TABLE, set_cell("frame_index", 4)),
        ({}, TABLE, set_cell("action", None)),
        ({}, TABLE, set_cell("action", [np.nan, 1])),
        ({"images": True}, TABLE, set_cell(CAMERA, {"bytes": b"broken", "path": None})),
        ({}, f"videos/{CAMERA}/chunk-000/file-002.mp4", damage_a_packet),
        ({}, f"videos/{CAMERA}/chunk-000/file-002.mp4", Path.unlink),
        ({}, f"videos/{CAMERA}/chunk-000/file-002.mp4", lambda path: write_video(path, ALL[:-1])),
    ],
)
def test_a_broken_lerobot_episode_is_left_out(tmp_path, capsys, options, file, damage):
    root = write_lerobot(tmp_path / "in", **options)
    damage(root / file)
    assert_complete(run(tmp_path, "lerobot", root, "--copies", "keep"), 2)
    printed = capsys.readouterr().out
    assert "left out: episode 2: " in printed
    assert file in printed or "1 columns, the others 2" in printed
    (tmp_path / "own/test/00000.h5").unlink()
    assert_complete(run(tmp_path, "lerobot", root, "--copies", "keep"), 2)


@pytest.mark.parametrize(("version", "tag"), [("v2.1", "v2.1"), ("v3.0", "v3.0"), ("v3.0", None)])
def test_a_robot_on_the_hub(tmp_path, monkeypatch, version, tag):
    """Only what is needed is fetched; the frames and actions are those of their episode. The hub is a folder here."""
    files = [[0], [1], [2], [3]] if version == "v2.1" else [[0, 1, 2], [3]]
    write_lerobot(
        tmp_path / "hub",
        version,
        lambda table: table.assign(action=np.c_[table.episode_index + 0.5, table.frame_index / 7].tolist()),
        files=[{episode: LENGTHS[episode] for episode in file} for file in files],
        cameras=(CAMERA, WRIST),
        first=lambda episode, camera: 20 * episode + 100 * (camera == WRIST),
    )

    def snapshot_download(repository: str, repo_type: str, allow_patterns: list[str], revision: str | None) -> str:
        assert (repository, repo_type) == ("someone/robot", "dataset")
        if revision != tag:
            assert revision, "it read the main branch, although there is a tag"
            raise RevisionNotFoundError(revision, response=mock.MagicMock())
        for path in (tmp_path / "hub").rglob("*.*"):
            name = str(path.relative_to(tmp_path / "hub"))
            if any(fnmatch.fnmatch(name, pattern) for pattern in allow_patterns):
                shutil.copy(path, new(tmp_path / "cache" / name))
        return str(tmp_path / "cache")

    monkeypatch.setattr("huggingface_hub.snapshot_download", snapshot_download)
    with pytest.raises(UserError, match=f"--camera is one of .*{CAMERA}', '{WRIST}"):
        run(tmp_path, "lerobot", "someone/robot")
    assert not (tmp_path / "cache/videos").exists()
    episodes = run(tmp_path, "lerobot", "someone/robot", "--camera", WRIST)
    assert not list((tmp_path / "cache").rglob(CAMERA))
    for (number, length), episode in zip(LENGTHS.items(), episodes, strict=True):
        assert episode.numbers == [100 + 20 * number + t for t in range(length)]
        np.testing.assert_allclose(episode.actions, [[number + 0.5, t / 7] for t in range(length - 1)], atol=1e-4)


@pytest.mark.slow
def test_a_real_robot(tmp_path):
    """Three episodes of a Unitree G1: AV1, 30 frames per second, 26 joint actions."""
    source = first_existing(SHARED / "lerobot/g1-three", otherwise="a real robot's recordings are not distributed")
    with pytest.raises(UserError, match=r"camera was slower than its file; .* --stride 2 "):  # it took 15 per second
        run(tmp_path, "lerobot", source, "--fps", 10)
    episodes = run(tmp_path, "lerobot", source, "--fps", 10, "--size", 16, "--uneven-steps", "keep")
    assert [len(episode.frames) for episode in episodes] == [93, 74, 93]
    rows = np.stack(pd.read_parquet(source / "data/chunk-000/episode_000028.parquet")["action"])
    np.testing.assert_allclose(episodes[0].actions, rows[2::3][:92], atol=1e-4)
    assert 1 < abs(np.diff(episodes[0].frames.astype(int), axis=0)).mean() < 20  # it moves, and is no noise


def write_robot(root, version="v2.1", lengths=(T,) * 5, **options):
    """Episode n shows the numbers from 20 n on, and has the action n."""
    return write_lerobot(
        root,
        version,
        lambda table: table.assign(action=table.episode_index + table.frame_index / 100),
        files=[{number: length} for number, length in enumerate(lengths)],
        first=lambda episode, camera: 20 * episode,
        **options,
    )


def edit_listing(root, change):
    path = root / "meta/episodes.jsonl"
    entries = change([json.loads(line) for line in path.read_text().splitlines()])
    path.write_text("\n".join(map(json.dumps, entries)))


def delete_episode_1(root, renumbered):
    """From the parts of a dataset that `renumbered` has; it says whether their later episodes move up."""
    folders = {"tables": root / "data/chunk-000", "videos": root / "videos/chunk-000" / CAMERA}
    for part in folders.keys() & renumbered.keys():
        paths = sorted(folders[part].iterdir())
        paths[1].unlink()
        for target, path in itertools.pairwise(paths[1:]) if renumbered[part] else ():
            path.rename(target)
    if "listing" in renumbered:
        edit_listing(root, lambda entries: entries[:1] + entries[2:])
    if renumbered.get("listing"):
        edit_listing(root, lambda entries: [entry | {"episode_index": n} for n, entry in enumerate(entries)])


def takes_of(episodes):
    """Asserts that frames and actions are of the same take."""
    assert all(round(one.actions[0, 0]) == one.numbers[0] // 20 for one in episodes)
    return [one.numbers[0] // 20 for one in episodes]


@pytest.mark.parametrize("is_renumbered", [True, False])
def test_files_that_were_renamed_alike_belong_together(tmp_path, capsys, is_renumbered):
    root = write_robot(tmp_path / "in")
    delete_episode_1(root, dict.fromkeys(["tables", "videos", "listing"], is_renumbered))
    assert takes_of(run(tmp_path, "lerobot", root)) == [0, 2, 3, 4]
    assert ("episode_000001.parquet and 2 more: episode_index is not" in capsys.readouterr().out) == is_renumbered


@pytest.mark.parametrize(
    ("renumbered", "cause"),
    [
        ({"tables": True, "videos": False, "listing": True}, "episode 1 has no video and meta/ lacks episode 4"),
        ({"tables": False, "videos": True, "listing": True}, "episode 1 has no table and meta/ lacks episode 4"),
        ({"tables": False, "videos": True, "listing": False}, "episode 4 has no video and meta/ lacks episode 1"),
        ({"tables": True, "listing": True}, "meta/ lacks episode 4, which has a video"),
        ({"videos": True}, "the video of episode 1 is as long as episode 2"),
    ],
)
def test_parts_that_are_numbered_differently_are_refused(tmp_path, renumbered, cause):
    root = write_robot(tmp_path / "in", lengths=range(5, 10))
    delete_episode_1(root, renumbered)
    with pytest.raises(UserError, match=f"does not number its episodes alike: {cause}.* --episodes :1"):
        run(tmp_path, "lerobot", root)


def test_the_same_in_version_3(tmp_path):
    root = write_robot(tmp_path / "in", "v3.0")
    (root / "meta/episodes/chunk-000/file-002.parquet").unlink()
    (root / "data/chunk-000/file-002.parquet").unlink()
    for path in sorted(root.glob("meta/episodes/*/*"))[2:]:
        table = pd.read_parquet(path)
        table.assign(episode_index=table.episode_index - 1).to_parquet(path)
    with pytest.raises(UserError, match=r"episode 2 has no table and meta/ lacks episode 4.* --episodes :2"):
        run(tmp_path, "lerobot", root)
    assert takes_of(run(tmp_path, "lerobot", root, "--episodes", ":2")) == [0, 1]


def test_tasks_are_listed_held_out_and_chosen(tmp_path, capsys):
    root = write_robot(tmp_path / "in", lengths=[3] * 10, images=True)
    tasks = ["pick it up"] * 8 + ["pour"] * 2
    edit_listing(root, lambda entries: [entry | {"tasks": [task]} for entry, task in zip(entries, tasks)])
    episodes = run(tmp_path, "lerobot", root)
    assert takes_of([one for one in episodes if one.split == "test"]) == [7, 9]
    assert "'pick it up' (8), 'pour' (2); some of each are held out, and --task" in capsys.readouterr().out
    assert takes_of(run(tmp_path, "lerobot", root, "--task", "pick*", name="pick")) == [*range(8)]
    assert "left out" not in capsys.readouterr().out
    with pytest.raises(UserError, match=r"--task place: .* only 'pick it up' \(8\), 'pour' \(2\)"):
        run(tmp_path, "lerobot", root, "--task", "place", name="place")


@pytest.mark.parametrize(("tasks", "held_out"), [("aaabbbccc", [2, 5, 8]), ("abcdefghi", [8]), ("aaaaaaaab", [7])])
def test_each_task_with_several_episodes_is_in_both_splits(tmp_path, tasks, held_out):
    root = write_robot(tmp_path / "in", "v3.0", [3] * 9, images=True)
    for path, task in zip(sorted(root.glob("meta/episodes/*/*")), tasks):
        pd.read_parquet(path).assign(tasks=[[task]]).to_parquet(path)
    run(tmp_path, "lerobot", root)
    test = [name for name, table in by_recording(tmp_path / "own").items() if "test" in {*table.split}]
    assert test == [f"episode {number}" for number in held_out]


def test_placeholders_of_video_path(tmp_path):
    root = write_robot(tmp_path / "in", lengths=[3] * 3)
    text = (root / "meta/info.json").read_text()
    (root / "meta/info.json").write_text(text.replace("episode_chunk", "chunk_index"))
    assert takes_of(run(tmp_path, "lerobot", root)) == [0, 1, 2]
    (root / "meta/info.json").write_text(text.replace("episode_chunk", "part"))
    with pytest.raises(UserError, match=r"info\.json: no value for 'part' in video_path, videos/chunk-\{part"):
        run(tmp_path, "lerobot", root, name="other")


def test_the_last_frames_time_as_the_end(tmp_path, capsys):
    root = write_lerobot(tmp_path / "in")
    for path in root.glob("meta/episodes/*/*"):
        listing = pd.read_parquet(path).assign(**{f"videos/{CAMERA}/to_timestamp": 1.1})
        listing.to_parquet(path)
    assert_complete(run(tmp_path, "lerobot", root), 3)

    # If another episode begins at that time, the frame is its first, and this one does lack a frame.
    pd.concat([listing, listing.assign(**{"episode_index": 3, f"videos/{CAMERA}/from_timestamp": 1.1})]).to_parquet(
        path
    )
    assert_complete(run(tmp_path, "lerobot", root, name="short"), 2)
    assert "11 frames for 12 rows" in capsys.readouterr().out


def change_info(root, change):
    info = json.loads((root / "meta/info.json").read_text())
    change(info)
    (root / "meta/info.json").write_text(json.dumps(info))


@pytest.mark.parametrize(
    "flag", [{"info": {"is_depth_map": True}}, *({key: {"video.is_depth_map": True}} for key in ("info", "video_info"))]
)
def test_depth_is_never_the_default_camera(tmp_path, flag):
    root = write_lerobot(tmp_path / "in", cameras=(CAMERA, WRIST), first=lambda n, camera: n + 100 * (camera == WRIST))
    change_info(root, lambda info: info["features"][CAMERA].update(flag))
    assert run(tmp_path, "lerobot", root)[0].numbers[0] == 100
    change_info(root, lambda info: info["features"].pop(WRIST))
    with pytest.raises(UserError, match=f"only depth maps; .* --camera {CAMERA}"):
        run(tmp_path, "lerobot", root, name="depth")
    assert run(tmp_path, "lerobot", root, "--camera", CAMERA, name="depth")[0].numbers[0] == 0


def test_lance_storage_is_refused_by_name(tmp_path):
    root = write_lerobot(tmp_path / "in", images=True)
    shutil.rmtree(root / "data")
    change_info(root, lambda info: info.update(storage_format="lance"))
    with pytest.raises(UserError, match="Lance storage, which has no reader"):
        run(tmp_path, "lerobot", root)
    change_info(root, lambda info: info.pop("storage_format"))
    (root / "frames.lance").mkdir()
    for kind in ("lerobot", "arrays", "videos"):
        with pytest.raises(UserError, match=r"frames\.lance is a Lance table"):
            run(tmp_path, kind, root)
