"""import_data.py arrays: known and unknown layouts in HDF5, npz and zarr give the right frames and actions."""

import contextlib
import gc
import importlib.util
import json
import os
import re
import shutil
import sys
from pathlib import Path

import h5py
import numpy as np
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    FRAMES,
    T,
    assert_complete,
    decoded_actions,
    encoded,
    frame,
    new,
    run,
    write_demos,
)

from common.cli import UserError

LATE = np.vstack([[0, 0], ACTIONS[:-1]])  # row t led to frame t
FIRST = FRAMES.transpose(0, 3, 1, 2)
SWAPPED_JPEGS = np.array([encoded(frame[..., ::-1], "jpeg") for frame in FRAMES])
STEP = np.tile(ALL, 3)


def thrice(array: np.ndarray) -> np.ndarray:
    return np.concatenate([array] * 3)


def numbered(arrays: dict) -> dict:
    return {key.format(number): array for number in (0, 2, 10) for key, array in arrays.items()}


def write(path: Path, arrays: dict) -> Path:
    if path.suffix == ".npz":
        np.savez_compressed(new(path), **arrays)
    elif path.suffix == ".zarr":
        group = pytest.importorskip("zarr").open_group(path, mode="w", zarr_format=3 if "v3" in path.name else 2)
        for key, array in arrays.items():
            group.create_array(key, data=array, chunks=(5, *array.shape[1:]))
    else:
        with h5py.File(new(path), "w") as file:
            file.update(arrays)
    return path


FLAT = {"pixels": thrice(FRAMES), "act": thrice(ACTIONS)}
GYMNASIUM = {"rgb": FRAMES, "act": ACTIONS[:-1], "dones": np.arange(T - 1) == T - 2}
PUSH_T = {
    "data/img": np.float32(thrice(FRAMES)),
    "data/action": thrice(ACTIONS),
    "meta/episode_ends": np.array([T, 2 * T, 3 * T]),
}
CASES = {  # by the printed layout: file name (three files if it has {}), arrays, flags
    "regenerated LIBERO": (
        "a.hdf5",
        numbered({"data/demo_{}/obs/agentview_rgb": FRAMES[:, ::-1], "data/demo_{}/actions": ACTIONS}),
        "",
    ),
    "LAOM": ("a.hdf5", numbered({"{}/obs": FRAMES, "{}/actions": ACTIONS, "{}/states": LATE}), ""),
    "ManiSkill": (
        "a.h5",
        numbered(
            {
                "traj_{}/obs/sensor_data/base_camera/rgb": FRAMES,
                "traj_{}/obs/sensor_data/base_camera/depth": np.int16(FRAMES[..., :1]),
                "traj_{}/obs/sensor_data/hand_camera/rgb": FRAMES[::-1],
                "traj_{}/actions": ACTIONS[:-1],
            }
        ),
        "--camera base_camera",
    ),
    "RoboTwin": (
        "episode{}.hdf5",
        {"observation/head_camera/rgb": SWAPPED_JPEGS, "joint_action/vector": LATE, "joint_action/left_arm": LATE},
        "",
    ),
    "DrQ": ("{}_11.npz", {"observation": FIRST, "action": LATE}, ""),
    "DrQ: stacked": ("{}_11.npz", {"observation": np.hstack([FIRST[::-1], FIRST[::-1], FIRST]), "action": LATE}, ""),
    "V-D4RL": (
        "a.hdf5",
        {"observation": thrice(FIRST), "action": thrice(LATE), "step_type": (STEP > 0) + 1.0 * (STEP == 11)},
        "",
    ),
    "V-D4RL npz": ("{}.npz", {"image": FRAMES, "action": LATE, "discount": np.ones(T)}, ""),
    "LAPO's Procgen": ("0.npz", {"obs": thrice(FRAMES), "ta": thrice(ACTIONS), "done": STEP == 11}, ""),
    "Diffusion Policy": ("a.zarr", PUSH_T, ""),
    "Diffusion Policy: v3": ("v3.zarr", PUSH_T, ""),
    "unknown: not V-D4RL": ("{}.npz", {"image": FRAMES, "action": ACTIONS, "discount": np.ones(T)}, ""),
    "unknown: not DrQ": ("{}.npz", {"observation": FRAMES, "action": ACTIONS}, ""),
    "unknown: the only candidates": (
        "{}.npz",
        {"video": FRAMES, "u": ACTIONS, "reward": ACTIONS[:, 0], "states": LATE},
        "",
    ),
    "unknown: groups": (
        "a.h5",
        numbered({"lift/run{}/cam1/rgb": FRAMES, "lift/run{}/robot/ctrl": ACTIONS, "lift/run{}/q": LATE}),
        "",
    ),
    "unknown: last frames": ("a.npz", FLAT | {"terminals": np.arange(36) == 11, "timeouts": np.arange(36) == 23}, ""),
    "unknown: first frames": ("a.npz", FLAT | {"is_first": STEP == 0}, ""),
    "unknown: ids": ("a.h5", FLAT | {"episode_index": np.repeat([7, 3, 9], T)}, ""),
    "unknown: lengths": ("a.h5", FLAT | {"ep_len": np.array([T] * 3)}, ""),
    "unknown: told": ("a.npz", FLAT | {"done": STEP == 0}, "--episode-ends done:first"),
    "unknown: Gymnasium's flags": ("a.npz", FLAT | {"terminations": STEP == 11, "truncations": STEP < 0}, ""),
    "unknown: Gymnasium's final frame": ("{}.npz", GYMNASIUM, ""),
    "unknown: episode numbers": ("a.npz", FLAT | {"episode": np.repeat([0, 1, 2], T)}, ""),
    "unknown: flags in a group": ("a.h5", {f"d/{key}": one for key, one in (FLAT | {"done": STEP == 11}).items()}, ""),
    "unknown: one flag per file": ("{}.npz", {"rgb": FRAMES, "act": ACTIONS, "done": np.array([True])}, ""),
    "unknown: an axis of episodes": ("a.h5", {"rgb": np.stack([FRAMES] * 3), "act": np.stack([ACTIONS[:-1]] * 3)}, ""),
    "unknown: the same in zarr": ("a.zarr", {"rgb": np.stack([FIRST] * 3), "act": np.stack([ACTIONS] * 3)}, ""),
    "unknown: an axis of environments": (
        "a.npz",
        {"rgb": np.stack([FRAMES] * 3, axis=1), "act": np.stack([ACTIONS] * 3, axis=1)},
        "--episode-axis 1",
    ),
    "unknown: fixed length": ("a.npz", FLAT, f"--episode-ends {T}"),
    "unknown: patterns": (
        "a.h5",
        numbered({"video/e{}": FRAMES, "motors/e{}": LATE}),
        "--frames video/* --action motors/* --action-shift 1",
    ),
    "unknown: numbered arrays": ("a.npz", numbered({"obs_{}": FRAMES, "act_{}": ACTIONS}), "--frames obs_*"),
    "unknown: a pattern of groups": (
        "a.h5",
        numbered({"r/{}/a": FRAMES, "r/{}/b": FRAMES[::-1], "r/{}/action": ACTIONS}),
        "--frames r/*/a",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_layouts(tmp_path, capsys, case):
    name, arrays, flags = CASES[case]
    for file in {name.format(number) for number in range(3)}:
        write(tmp_path / "in" / file, arrays)
    episodes = run(tmp_path, "arrays", tmp_path / "in", *flags.split())
    assert_complete(episodes, 3)
    assert all(
        abs(episode.frames - FRAMES.astype(int)).mean() < (5 if case == "RoboTwin" else 1e-9) for episode in episodes
    )
    printed = capsys.readouterr().out
    assert f"{case.partition(':')[0]} layout" in printed and "left out" not in printed


def test_a_layout_that_only_some_files_bear_out_asks_for_the_shift(tmp_path):
    for number, actions in enumerate([np.vstack([[0, 0], ACTIONS[1:]]), ACTIONS, ACTIONS]):
        write(tmp_path / f"in/{number}.npz", {"image": FRAMES, "action": actions, "discount": np.ones(T)})
    with pytest.raises(UserError, match=r"1\.npz begins with an action; add --action-shift"):
        run(tmp_path, "arrays", tmp_path / "in")
    assert_complete(run(tmp_path, "arrays", tmp_path / "in", "--action-shift", 0)[1:], 2)


def test_a_missing_compressor_is_named_by_its_package(tmp_path, caplog):
    if importlib.util.find_spec("hdf5plugin") or importlib.util.find_spec("imagecodecs"):
        pytest.skip("the compressors are installed")
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file.create_dataset("rgb", FRAMES.shape, "u1", compression=32001, allow_unknown_filter=True)
    with pytest.raises(UserError, match=r"a\.h5 is compressed .* hdf5plugin"):
        run(tmp_path, "arrays", tmp_path / "a.h5")
    for header in write(tmp_path / "a.zarr", PUSH_T).glob("data/*/.zarray"):
        header.write_text(json.dumps(json.loads(header.read_text()) | {"compressor": {"id": "imagecodecs_jpeg2k"}}))
    with pytest.raises(UserError, match=r"a\.zarr is compressed .* imagecodecs"):
        run(tmp_path, "arrays", tmp_path / "a.zarr")
    gc.collect()
    assert not caplog.records  # such as the traceback of a task that was opening the other array


def test_each_episode_gets_its_own_rows(tmp_path):
    """Procgen's folders are the splits, and its chunks end within an episode."""
    ids = np.array([1, 4, 7, 9, 4, 1, 1, 7, 9, 9, 4, 7])
    for split in ("train", "test"):
        write(tmp_path / f"in/{split}/0.npz", {"obs": FRAMES, "ta": ids, "done": np.arange(T) == 4})
    with pytest.raises(UserError, match=r"holds no videos, but npz arrays; .* arrays \S+/in --name"):
        run(tmp_path, "videos", tmp_path / "in")
    episodes = run(tmp_path, "arrays", tmp_path / "in", "--copies", "keep")
    assert [(one.split, one.numbers) for one in episodes] == [
        (split, numbers) for split in ("train", "test") for numbers in (ALL[:5], ALL[5:])
    ]
    assert decoded_actions(tmp_path / "own") == {"ta": [*ids[:4], *ids[5:-1]]}


def test_add_knows_episodes_that_were_imported_without_their_final_frame(tmp_path, capsys):
    for number in range(3):
        frames = np.roll(FRAMES, number, axis=2)
        write(tmp_path / f"earlier/{number}.npz", GYMNASIUM | {"rgb": frames[:-1]})
        write(tmp_path / f"in/{number}.npz", GYMNASIUM | {"rgb": frames})
    run(tmp_path, "arrays", tmp_path / "earlier")
    shards = {path: path.read_bytes() for path in tmp_path.glob("own/*/*.h5")}
    with contextlib.suppress(UserError):
        run(tmp_path, "arrays", tmp_path / "in", "--add")
    assert "left out: 3 recordings" in capsys.readouterr().out
    assert shards and {path: path.read_bytes() for path in tmp_path.glob("own/*/*.h5")} == shards


def test_zarr_as_a_zip_and_without_the_extra(tmp_path, monkeypatch):
    store = write(tmp_path / "a.zarr", PUSH_T)
    with pytest.raises(UserError, match="but zarr arrays"):
        run(tmp_path, "videos", store)
    assert_complete(run(tmp_path, "arrays", shutil.make_archive(store, "zip", store), name="zip"), 3)
    monkeypatch.setitem(sys.modules, "zarr", None)
    with pytest.raises(UserError, match=r"^zarr is not installed.*\[zarr\]"):
        run(tmp_path, "arrays", store)


@pytest.mark.parametrize("flags", [(), ("--episodes", "1:")])
@pytest.mark.parametrize(
    ("name", "chunk"), [("a.zarr", "img/3.0.0.0"), ("a.zarr", "action/3.0"), ("v3.zarr", "img/c/3/0/0/0")]
)
def test_a_missing_chunk_of_zarr_is_refused(tmp_path, name, chunk, flags):
    store = write(tmp_path / name, PUSH_T | {"data/img_mask": thrice(FRAMES[:, 0, 0, 0])})
    (store / "data" / chunk).unlink()
    for source in (store, shutil.make_archive(store, "zip", store)):
        with pytest.raises(UserError, match=f"lacks 1 of the 8 chunks of .*, such as data/{chunk};"):
            run(tmp_path, "arrays", source, *flags)


def test_a_sharded_zarr_store_needs_all_its_shards(tmp_path):
    group = pytest.importorskip("zarr").open_group(tmp_path / "a.zarr", mode="w")
    for key, array in PUSH_T.items():
        group.create_array(key, data=array, chunks=(1, *array.shape[1:]), shards=(16, *array.shape[1:]))
    assert_complete(run(tmp_path, "arrays", tmp_path / "a.zarr"), 3)
    (tmp_path / "a.zarr/data/img/c/2/0/0/0").unlink()
    with pytest.raises(UserError, match="lacks 1 of the 3 chunks of data/img"):
        run(tmp_path, "arrays", tmp_path / "a.zarr", name="gap")


def test_of_a_stack_of_gray_frames_the_last_is_kept(tmp_path, capsys):
    gray = FRAMES[..., 0]
    stacks = np.stack([np.roll(gray, age, axis=0) for age in (3, 2, 1, 0)], axis=1)
    source = write(tmp_path / "a.npz", {"obs": thrice(stacks), "action": thrice(ACTIONS), "done": STEP == 11})
    episodes = run(tmp_path, "arrays", source)
    np.testing.assert_array_equal([one.frames for one in episodes], [gray[..., None].repeat(3, axis=3)] * 3)
    assert "obs is taken as stacks of four gray frames" in capsys.readouterr().out
    source = write(tmp_path / "b.npz", FLAT | {"obs": thrice(stacks), "done": STEP == 11})
    np.testing.assert_array_equal(run(tmp_path, "arrays", source, name="color")[0].frames, FRAMES)


@pytest.mark.parametrize(
    ("arrays", "flags", "message"),
    [
        ({"a": FRAMES, "b": FRAMES}, "", r"several arrays of frames.* a uint8 \(12, 64, 64, 3\), b .* --camera a`"),
        ({"a": FRAMES, "p": ACTIONS, "q": ACTIONS}, "", r"which arrays are its actions.* q float64 \(12, 2\)"),
        ({"run1/p": FRAMES[:, :8, :8, 0]}, "", r"holds no camera images.* --frames 'run\*/p'`"),
        ({"rgb": FRAMES[0]}, "", "holds no camera images.* must be stacked in one array$"),
        ({"rgb": FRAMES[0]}, "--frames rgb --action none", "no camera images under rgb"),
        ({"rgb": FRAMES / 50}, "--action none --episode-ends 6", "not within 0 to 1; --pixel-range"),
        ({"a": np.stack([FRAMES] * 2, axis=1)}, "", r"shape \(12, 2, 64, 64, 3\); add --episode-axis"),
        ({"a": thrice(FRAMES) / 128 - 1}, "--action none --episode-ends 12", "pixels range from -1.*--pixel-range"),
        (FLAT, "--frames rgb", "no camera images under rgb.* --frames pixels"),
        (FLAT, "--frames act", "no camera images under act"),
        (FLAT, "--episode-ends over", "--episode-ends over: expected a key"),
    ],
)
def test_an_unclear_layout_is_listed_with_a_command(tmp_path, arrays, flags, message):
    with pytest.raises(UserError, match=message) as caught:
        run(tmp_path, "arrays", write(tmp_path / "a.h5", arrays), *flags.split())
    assert "a.h5" in str(caught.value) and "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"episode_ends": np.array([T, 2 * T])}, "episode_ends does not hold the"),
        ({"done": STEP == 11, "act": ACTIONS}, "has 36 frames, but 12 rows of act"),
    ],
)
def test_arrays_that_do_not_fit_together_are_not_imported(tmp_path, capsys, change, cause):
    with pytest.raises(UserError):
        run(tmp_path, "arrays", write(tmp_path / "a.npz", FLAT | change), "--action", "act")
    assert cause in capsys.readouterr().out


def test_words_in_arrays(tmp_path):
    keys = ["left", "right", "jump"] * 4
    for number in range(2):
        write(tmp_path / f"in/{number}.h5", {"rgb": FRAMES, "action": keys})
    run(tmp_path, "arrays", tmp_path / "in")
    assert decoded_actions(tmp_path / "own") == {"action": keys[:-1]}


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


@pytest.mark.slow
def test_aloha(tmp_path, capsys):
    jpegs = np.uint8([[*encoded(pixels[..., ::-1], "jpeg").ljust(3000, b"\0")] for pixels in FRAMES])
    for number, images in enumerate([FRAMES, jpegs, np.moveaxis(FRAMES, 3, 1) / 255, FRAMES[:5], FRAMES]):
        arrays = {"observations/images/top": images, "action": ACTIONS[:, :1], "base_action": ACTIONS[:, 1:]}
        write(tmp_path / f"in/episode_{number}.hdf5", arrays)
    os.truncate(tmp_path / "in/episode_4.hdf5", 5000)
    episodes = run(tmp_path, "arrays", tmp_path / "in", "--action", "action,base_action", "--workers", 2)
    assert_complete(episodes, 3)
    assert all(abs(one.frames - FRAMES.astype(int)).mean() < 5 for one in episodes)
    printed = capsys.readouterr().out
    assert "episode_3.hdf5 has 5 frames" in printed and "episode_4.hdf5 cannot be read" in printed


def test_fifty_episodes_that_are_left_out_for_one_reason_get_one_line(tmp_path, capsys):
    for number in range(53):
        write(tmp_path / f"in/{number}.npz", {"rgb": FRAMES[:3], "act": ACTIONS[: 3 if number < 3 else 5 + number % 7]})
    (tmp_path / "in/0.npz").write_text("damaged")
    assert len(run(tmp_path, "arrays", tmp_path / "in")) == 2
    damaged, too_long = re.findall("left out: .*", capsys.readouterr().out)
    assert "0.npz" in damaged and "likewise 49 more: 4.npz, 5.npz" in too_long
