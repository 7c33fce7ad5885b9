"""Splits, shifts and rotations that a source states are kept, and those that it leaves open are refused."""

import h5py
import numpy as np
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    FRAMES,
    MASKS,
    T,
    assert_complete,
    frame,
    new,
    run,
    write_demos,
    write_table,
    write_video,
    write_videos,
)
from scipy.spatial.transform import Rotation

from common.action_columns import from_meta
from common.cli import UserError, read_json

LATE = np.vstack([[0, 0], ACTIONS[:-1]])  # row t led to frame t


def write_takes(root, kind, names, first=0):
    """Take n begins with the frame `first` + n. Returns the words that import them."""
    for number, name in enumerate(names, first):
        frames = np.stack([frame(number + t) for t in ALL])
        if kind == "videos":
            write_video(root / f"{name}.mp4", range(number, number + T + 3 * number))
        elif kind == "files":
            np.savez(new(root / f"{name}.npz"), frames=frames, actions=ACTIONS)
        else:
            with h5py.File(new(root / "a.h5"), "a") as file:
                file.update({f"{name}/frames": frames, f"{name}/actions": ACTIONS})
    return "videos" if kind == "videos" else "arrays", root


def held_out(episodes):
    return sorted(one.numbers[0] for one in episodes if one.split == "test")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["videos", "files", "groups"])
@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ("val/a0 val/a1 train/a0 train/a1", [0, 1]),
        ("Validation/a test/b Training/c Training/d", [0, 1]),
        ("lift/eval/a lift/train/b push/eval/c push/train/d", [0, 2]),
        ("dev train", [0]),
        ("test_tube1 valve2", [1]),
    ],
)
def test_a_split_that_names_state_is_kept(tmp_path, kind, names, expected):
    assert held_out(run(tmp_path, *write_takes(tmp_path / "in", kind, names.split()))) == expected


@pytest.mark.parametrize("kind", ["videos", "files"])
@pytest.mark.parametrize("names", ["val/a week1/b week2/c", "test_data/a train_data/b train_data/c", "aVal bTrain c"])
def test_a_split_that_names_only_suggest_is_refused(tmp_path, kind, names):
    words = write_takes(tmp_path / "in", kind, names.split())
    with pytest.raises(UserError, match=r"may be held out; .* --test 0\.1"):
        run(tmp_path, *words)
    assert len(run(tmp_path, *words, "--test", 0.1)) == 3


def test_recordings_outside_a_stated_split_are_listed(tmp_path, capsys):
    episodes = run(tmp_path, *write_takes(tmp_path / "in", "files", ["train/a", "val/b", "failed/c"]))
    assert [one.numbers[0] for one in episodes] == [0, 1]
    assert "left out: failed/c.npz: the source lists it neither" in capsys.readouterr().out


def test_held_out_recordings_that_are_added_stay_held_out(tmp_path):
    run(tmp_path, *write_takes(tmp_path / "train", "files", "ab"))
    assert held_out(run(tmp_path, *write_takes(tmp_path / "more", "files", ["val/c", "val/d"], 2), "--add")) == [
        1,
        2,
        3,
    ]
    words = write_takes(tmp_path / "val", "files", "ef", 4)
    with pytest.raises(UserError, match="val may be held out; --test 1"):
        run(tmp_path, *words, "--add")
    assert held_out(run(tmp_path, *words, "--add", "--test", 1)) == [1, 2, 3, 4, 5]


def test_filter_keys_of_any_held_out_name(tmp_path):
    demos = [{"obs/cam": np.stack([frame(n + t) for t in ALL]), "actions": ACTIONS} for n in range(3)]
    with h5py.File(write_demos(tmp_path / "a.h5", demos), "a") as file:
        file.update({"mask/train": [b"demo_1", b"demo_2"], "mask/test": [b"demo_0"]})
    assert held_out(run(tmp_path, "arrays", tmp_path / "a.h5")) == [0]


@pytest.mark.parametrize(("key", "actions"), [("observation", ACTIONS), ("observation", LATE), ("pixels", ACTIONS)])
def test_step_types_alone_shift_no_action(tmp_path, key, actions):
    """The second episode was cut short, so it has no last step."""
    step_type = np.tile([0, *[1] * (T - 2), 2], 3)
    step_type[2 * T - 1] = 1
    arrays = {key: np.tile(FRAMES, (3, 1, 1, 1)), "action": np.tile(actions, (3, 1)), "step_type": step_type}
    np.savez(tmp_path / "a.npz", **arrays)
    assert_complete(run(tmp_path, "arrays", tmp_path / "a.npz"), 3)


def test_first_actions_of_zero_in_an_unknown_layout_ask_for_the_shift(tmp_path):
    for number in range(3):
        np.savez(new(tmp_path / f"in/{number}.npz"), pixels=FRAMES, act=LATE)
    with pytest.raises(UserError, match=r"0\.npz: every episode's first action is zero.* --action-shift 1"):
        run(tmp_path, "arrays", tmp_path / "in")
    assert_complete(run(tmp_path, "arrays", tmp_path / "in", "--action-shift", 1), 3)


def test_suffixes_in_upper_case(tmp_path):
    write_table(tmp_path / "actions/take0.CSV", {"x": ACTIONS[:, 0], "y": ACTIONS[:, 1]})
    for name, array in {"actions/take1": ACTIONS, "masks/take0": MASKS, "masks/take1": MASKS}.items():
        with new(tmp_path / f"{name}.NPY").open("wb") as file:
            np.save(file, array)
    flags = "--actions", tmp_path / "actions", "--masks", tmp_path / "masks"
    episodes = run(tmp_path, "videos", write_videos(tmp_path / "in"), *flags)
    assert_complete(episodes, 2)
    np.testing.assert_array_equal(episodes[0].masks, MASKS)


def write_actions(root, series):
    for number, actions in enumerate(series):
        frames = np.stack([frame(t + number + 10 * len(root.name)) for t in range(len(actions))])
        np.savez(new(root / f"{number}.npz"), frames=frames, actions=actions)
    return "arrays", root


def gripper(roll, sway=0.1, yaw=1.2):
    t = np.arange(40)
    return Rotation.from_euler("xyz", np.c_[roll + sway * np.sin(t / 4), 0.05 * np.cos(t / 5), yaw + t / 200])


def kinds(folder):
    return [column.kind for column in from_meta(read_json(folder / "meta.json"))]


@pytest.mark.parametrize("degrees", [False, True])
@pytest.mark.parametrize(
    "rotations",
    [[gripper(np.pi)] * 2, [gripper(np.pi, yaw=0)] * 2, [gripper(np.pi - 0.1, 0.02), gripper(np.pi + 0.1, 0.02)]],
    ids=["within recordings", "about one axis", "between recordings"],
)
def test_rotation_vectors_that_change_their_sign_are_refused(tmp_path, rotations, degrees):
    words = write_actions(tmp_path / "in", [np.c_[np.arange(40) / 99, one.as_rotvec(degrees)] for one in rotations])
    with pytest.raises(UserError, match=r"action_1, action_2.* rotation vector.* 'action_1=continuous'"):
        run(tmp_path, *words)
    assert len(run(tmp_path, *words, "--action-kinds", "action_1=continuous")) == 2


def test_rotation_vectors_that_mirror_the_dataset_are_not_added(tmp_path):
    run(tmp_path, *write_actions(tmp_path / "a", [gripper(np.pi - 0.1, 0.02).as_rotvec()] * 2))
    with pytest.raises(UserError, match=r"rotation vector.* import them apart"):
        run(tmp_path, *write_actions(tmp_path / "more", [gripper(np.pi + 0.1, 0.02).as_rotvec()]), "--add")


@pytest.mark.parametrize("yaw", [0, 1.2])
def test_euler_angles_are_no_rotation_vector(tmp_path, yaw):
    run(tmp_path, *write_actions(tmp_path / "in", [gripper(np.pi, yaw=yaw).as_euler("xyz")] * 2))
    assert kinds(tmp_path / "own") == ["angle", "continuous", "continuous"]


@pytest.mark.parametrize("spans", [[(10, 25), (10, -8), (10, 20), (10, -12)], [(5, 25), (-20, -4), (8, 30)]])
def test_resets_across_the_seam_leave_an_angle_an_angle(tmp_path, spans):
    run(tmp_path, *write_actions(tmp_path / "in", [np.linspace(*span, 40) % 360 for span in spans]))
    assert kinds(tmp_path / "own") == ["angle"]
