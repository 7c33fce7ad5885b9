"""What a LeRobot dataset's meta/ says: its numbering of episodes, its tasks and its paths."""

import itertools
import json

import pandas as pd
import pytest
from import_inputs import CAMERA, T, by_recording, run, write_lerobot

from common.cli import UserError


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
