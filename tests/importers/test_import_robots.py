"""import_data.py lerobot and hdf5: the layouts that recorders write, intact and broken."""

import fnmatch
import json
import shutil
from collections.abc import Callable
from pathlib import Path

import av
import h5py
import numpy as np
import pandas as pd
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    AV1,
    CAMERA,
    FRAMES,
    T,
    assert_complete,
    decoded_actions,
    encoded,
    frame,
    new,
    run,
    write_demos,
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


def write_two_cameras(root: Path, version: str) -> Path:
    """Four episodes, which in v3.0 share two files. Each episode and camera shows other numbers."""
    files = [[0], [1], [2], [3]] if version == "v2.1" else [[0, 1, 2], [3]]
    return write_lerobot(
        root,
        version,
        lambda table: table.assign(action=np.c_[table.episode_index + 0.5, table.frame_index / 7].tolist()),
        files=[{episode: LENGTHS[episode] for episode in file} for file in files],
        cameras=(CAMERA, WRIST),
        first=lambda episode, camera: 20 * episode + 100 * (camera == WRIST),
    )


@pytest.mark.parametrize("version", ["v2.1", "v3.0"])
def test_a_robot_on_the_hub(tmp_path, monkeypatch, version):
    """Only what is needed is fetched; the frames and actions are those of their episode. The hub is a folder here."""
    write_two_cameras(tmp_path / "hub", version)

    def snapshot_download(repository: str, repo_type: str, allow_patterns: list[str]) -> str:
        assert (repository, repo_type) == ("someone/robot", "dataset")
        for path in (tmp_path / "hub").rglob("*.*"):
            name = str(path.relative_to(tmp_path / "hub"))
            if any(fnmatch.fnmatch(name, pattern) for pattern in allow_patterns):
                (tmp_path / "cache" / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, tmp_path / "cache" / name)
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


def test_episodes_with_a_missing_or_short_video_are_left_out(tmp_path, capsys):
    folder = write_two_cameras(tmp_path / "robot", "v2.1") / "videos/chunk-000" / CAMERA
    (folder / "episode_000000.mp4").unlink()
    write_video(folder / "episode_000002.mp4", range(14))
    run(tmp_path, "lerobot", tmp_path / "robot", "--camera", CAMERA)
    assert pd.read_csv(tmp_path / "own/episodes.csv")["recording"].tolist() == ["episode 1", "episode 3"]
    printed = capsys.readouterr().out
    assert "left out: episode 0: " in printed and "episode_000002.mp4 has 14 frames for 15 rows" in printed


def test_a_humanoid_as_lerobot_records_it(tmp_path):
    """AV1 at 30 frames per second, 26 joint actions, and episodes that do not begin at 0."""
    joints = np.random.default_rng(0).normal(size=(31, 26)).astype(np.float32)
    root = write_lerobot(
        tmp_path / "in",
        "v2.1",
        lambda table: table.assign(action=list(joints[: len(table)])),
        files=[{28: 31}, {29: 20}, {30: 27}],
        fps=30,
        encoder=AV1,
    )
    episodes = run(tmp_path, "lerobot", root, "--fps", 10, "--reduce", "last")
    assert pd.read_csv(tmp_path / "own/episodes.csv")["recording"].tolist() == [f"episode {n}" for n in (28, 29, 30)]
    assert [episode.numbers for episode in episodes] == [[*range(0, length, 3)] for length in (31, 20, 27)]
    np.testing.assert_allclose(episodes[0].actions, joints[2::3], atol=1e-4)


def test_robomimic(tmp_path):
    """Its filter keys hold demo 3 out, and list demo 5 nowhere."""
    others = {"obs/wrist_image": FRAMES, "obs/eef_pos": ACTIONS, "next_obs/wrist_image": FRAMES, "actions": ACTIONS}
    demos = [others | {"obs/agentview_image": np.stack([frame(n + t) for t in ALL])} for n in range(11)]
    path = write_demos(tmp_path / "image.hdf5", demos, env_args='{"env_kwargs": {"control_freq": 20}}')
    with h5py.File(path, "a") as file:
        file["mask/valid"] = np.array(["demo_3"], "S")
        file["mask/train"] = np.array([f"demo_{n}" for n in range(11) if n not in (3, 5)], "S")
    with pytest.raises(UserError, match=r"--camera is one of \['agentview_image', 'wrist_image'\]"):
        run(tmp_path, "arrays", path)
    episodes = run(tmp_path, "arrays", path, "--camera", "agentview_image", "--fps", 10, "--reduce", "last")
    assert [one.numbers for one in episodes] == [[*range(n, n + T, 2)] for n in (0, 1, 2, 4, *range(6, 11), 3)]
    np.testing.assert_allclose(episodes[0].actions, ACTIONS[1:-1:2], atol=1e-5)


def test_libero_is_upside_down_and_stores_frames_after_their_actions(tmp_path):
    demo = {"obs/agentview_rgb": FRAMES[:, ::-1], "actions": np.roll(ACTIONS, 1, axis=0)}
    for task in ("open", "close"):
        write_demos(tmp_path / f"in/{task}.hdf5", [demo] * 2, macros_image_convention="opengl", bddl_file_name=task)
    with pytest.raises(UserError, match="add --source-fps"):
        run(tmp_path, "arrays", tmp_path / "in", "--fps", 10)
    assert_complete(run(tmp_path, "arrays", tmp_path / "in"), 4)


def test_aloha(tmp_path, capsys):
    jpegs = np.uint8([[*encoded(pixels[..., ::-1], "jpeg").ljust(3000, b"\0")] for pixels in FRAMES])
    for number, images in enumerate([FRAMES, jpegs, np.moveaxis(FRAMES, 3, 1) / 255, FRAMES[:5], FRAMES]):
        with h5py.File(new(tmp_path / f"in/episode_{number}.hdf5"), "w") as file:
            file.update({"observations/images/top": images, "action": ACTIONS[:, :1], "base_action": ACTIONS[:, 1:]})
    truncate(tmp_path / "in/episode_4.hdf5")
    episodes = run(tmp_path, "arrays", tmp_path / "in", "--action", "action,base_action", "--workers", 2)
    assert_complete(episodes, 3)
    assert all(abs(one.frames - FRAMES.astype(int)).mean() < 5 for one in episodes)
    printed = capsys.readouterr().out
    assert "episode_3.hdf5 has 5 frames" in printed and "episode_4.hdf5 cannot be read" in printed
