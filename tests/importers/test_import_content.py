"""Misreads that only the content reveals are named, and the advice that comes with them gives the right episodes."""

import re

import numpy as np
import pytest
from checkout import SHARED
from import_inputs import new, run, write_demos, write_video
from PIL import Image

from common.cli import UserError

WALL = Image.fromarray(np.random.default_rng(0).integers(70, 150, (9, 16, 3), np.uint8))


def drive(seed, length=20, width=48, speed=1, left=0):
    """Frames and actions of a cart that drives to the right."""
    rng = np.random.default_rng(seed)
    actions = np.c_[speed * rng.choice([1, 1, 2], length), rng.integers(-1, 2, length)]
    frames = np.stack([WALL.resize((width, 48), Image.Resampling.BILINEAR)] * length)
    for frame, (x, y) in zip(frames, actions.cumsum(0) - actions + [left, 18]):
        frame[y : y + 10, x : x + 10] = 240, 130, 20
    return frames, np.float32(actions)


def buffer(lengths=(20,) * 6, seed=0):
    """Episodes, and the arrays that hold them in a row."""
    episodes = [drive(seed + number, length) for number, length in enumerate(lengths)]
    frames, actions = map(np.concatenate, zip(*episodes))
    done = np.concatenate([np.arange(length) == length - 1 for length in lengths])
    return episodes, {"frames": frames, "actions": actions, "done": done}


@pytest.fixture
def load(tmp_path, capsys):
    """Imports a source, or arrays as an npz. Returns the episodes and what was printed."""

    def load(source, *flags, kind="arrays"):
        if isinstance(source, dict):
            np.savez(tmp_path / "a.npz", **source)
            source = tmp_path / "a.npz"
        name = f"d{len([*tmp_path.glob('data/*')])}"
        return run(tmp_path / "data", kind, source, "--size", 48, *flags, name=name), capsys.readouterr().out

    return load


def assert_right(result, expected):
    episodes, printed = result
    assert "warning" not in printed
    for episode, (frames, actions) in zip(episodes, expected, strict=True):
        np.testing.assert_array_equal(episode.frames, frames)
        np.testing.assert_allclose(episode.actions, actions[:-1], atol=1e-5)


def advised(printed):
    return re.search(r"warning: frames jump .* (--episode-ends) (\S+)\n", printed).groups()


@pytest.mark.parametrize("fit", ["pad", "squash"])
def test_wide_frames_with_masks(tmp_path, load, fit):
    for take in range(3):
        frames, _ = drive(take, width=128, speed=4)
        write_video(tmp_path / f"in/take{take}.mp4", range(20), draw=frames.__getitem__)
        np.save(new(tmp_path / f"masks/take{take}.npy"), frames[..., 0] == 240)
    masks = np.stack([np.load(path) for path in tmp_path.glob("masks/*")])
    words = tmp_path / "in", "--masks", tmp_path / "masks"
    _, printed = load(*words, kind="videos")
    assert "frames of 128 x 48 pixels become square by center crop" in printed
    share = re.search(rf"warning: the center crop cuts off (\d+)% of the agent.* --fit {fit}", printed)[1]
    assert int(share) / 100 == pytest.approx(1 - masks[..., 40:88].sum() / masks.sum(), abs=0.04)
    episodes, printed = load(*words, "--fit", fit, kind="videos")
    assert "warning" not in printed and all(episode.masks.any((1, 2)).all() for episode in episodes)


@pytest.mark.parametrize("axes", [(1, 1), (1, 2)], ids=["wide", "tall"])
def test_motion_outside_the_crop_of_either_camera(load, axes):
    views = {
        "middle": np.concatenate([drive(take, width=128, left=42)[0] for take in range(3)]),
        "across": np.concatenate([drive(take, width=128, speed=4)[0] for take in range(3)]),
    }
    views["panning"] = np.stack([np.roll(frame, 3 * t, axis=1) for t, frame in enumerate(views["middle"])])
    views = {name: frames.swapaxes(*axes) for name, frames in views.items()}
    words = views, "--action", "none", "--episode-ends", 20, "--camera", "middle", "--second-camera"
    assert re.findall(r"cuts off \d+% of the motion.* of camera (\w+)", load(*words, "across")[1]) == ["across"]
    assert "warning" not in load(*words, "panning")[1]


@pytest.mark.slow
@pytest.mark.skipif(not (SHARED / "lerobot/g1-bottle").exists(), reason="needs real recordings")
def test_real_recordings(load):
    robot = SHARED / "lerobot/g1-bottle", "--episodes", "88:96", "--fps", 15
    assert "warning: the center crop cuts off" in load(*robot, kind="lerobot")[1]
    assert "warning" not in load(*robot, "--fit", "squash", kind="lerobot")[1]
    assert "warning" not in load(SHARED / "davis/DAVIS/JPEGImages/480p", kind="videos")[1]


def test_vector_autoreset(load):
    (first, one), (second, other) = buffer([21] * 6), buffer([21] * 6, seed=50)
    arrays = {key: np.stack([one[key], other[key]], axis=1) for key in one}
    truncated = np.roll(arrays.pop("done"), -1, axis=0)
    arrays |= {"truncated": truncated, "terminated": np.zeros_like(truncated)}
    _, printed = load(arrays, "--episode-axis", 1)
    assert "jump at 10 transitions" in printed
    assert_right(load(arrays, "--episode-axis", 1, *advised(printed)), first + second)
    ends_on_a_flag = {key: array[:-1] for key, array in arrays.items()}
    episodes, _ = load(ends_on_a_flag, "--episode-axis", 1, *advised(printed))
    assert [len(episode.frames) for episode in episodes] == [21, 21, 21, 21, 21, 20] * 2


@pytest.mark.parametrize("lengths", [[20] * 6, [20, 20, 13, 20, 20, 17]])
def test_truncation_not_stored(load, lengths):
    episodes, arrays = buffer(lengths)
    arrays["terminated"] = arrays.pop("done") & np.repeat([False, False, True] * 2, lengths)
    _, printed = load(arrays)
    assert "jump at 4 transitions" in printed and "after frame 19 of a.npz episode 0" in printed
    assert_right(load(arrays, *advised(printed)), episodes)
    assert_right(load(arrays, "--episode-ends", "20:limit,terminated"), episodes)


def test_no_time_limit_is_made_up_for_irregular_resets(load):
    _, arrays = buffer([20, 22, 18, 24, 20, 22])
    assert advised(load(arrays | {"done": np.arange(126) == 59})[1])[1] == "done:last,N:limit"


def test_flags_on_first_frames(load):
    episodes, arrays = buffer()
    arrays["done"] = np.append(False, arrays["done"][:-1])  # as CleanRL's PPO stores them
    assert_right(load(arrays, *advised(load(arrays)[1])), episodes)


def test_resets_in_videos(tmp_path, load):
    for take in range(2):
        frames = buffer([20, 20], 2 * take)[1]["frames"]
        write_video(tmp_path / f"in/take{take}.mp4", range(40), draw=frames.__getitem__)
    assert "after frame 19 of take0.mp4. If these are cuts or resets" in load(tmp_path / "in", kind="videos")[1]


def test_single_steps_between_pauses_are_no_jumps(load):
    arrays = {"frames": buffer()[1]["frames"].repeat(12, axis=0)}
    assert "warning" not in load(arrays, "--action", "none", "--episode-ends", 240)[1]


def stacked(frames):
    """As Gymnasium's FrameStackObservation gives episodes of 20 frames."""
    t = np.arange(len(frames))[:, None]
    return frames[t - np.minimum(t % 20, [3, 2, 1, 0])]


def test_stacked_observations(load):
    episodes, arrays = buffer()
    stacks = stacked(arrays["frames"])
    for flags in ((), ("--episode-axis", 1)):
        with pytest.raises(UserError, match=r"a.npz: frames .* holds frame stacks; .* frames\[:, -1\]"):
            load(arrays | {"frames": stacks}, *flags)
    assert_right(load(arrays | {"frames": stacks[:, -1]}), episodes)
    clips, printed = load({"frames": stacks[:20]}, "--episode-axis", 0, "--action", "none")
    np.testing.assert_array_equal([clip.frames for clip in clips], stacks[:20])
    assert "holds frame stacks" in printed


def test_gray_stacks_that_look_like_colors(load):
    _, arrays = buffer()
    stacks = np.moveaxis(stacked(arrays["frames"][..., 0]), 1, -1)
    assert "a.npz: its color channels are a stack of gray frames" in load(arrays | {"frames": stacks})[1]
    episodes, printed = load(arrays | {"frames": stacks[..., -1]})
    assert "warning" not in printed
    np.testing.assert_array_equal(np.concatenate([one.frames[..., 1] for one in episodes]), arrays["frames"][..., 0])


def test_dictionaries_in_npz(load):
    episodes, arrays = buffer()
    actions = arrays.pop("actions")
    arrays["qpos"] = actions.cumsum(0)
    rows = [{"arm": row} for row in actions]
    for key, value, *flags in (
        ("actions", rows),
        ("actions", {"arm": actions}),
        ("u", rows, "--action", "u"),
        ("frames", [{"pixels": frame} for frame in arrays["frames"]], "--frames", "frames"),
    ):
        with pytest.raises(UserError, match=f"a.npz has Python objects in {key}, .* save each key"):
            load(arrays | {key: value}, *flags)
    result = load(arrays | {"actions.arm": actions, "infos": rows})
    assert_right(result, episodes)
    assert "Python objects in infos" in result[1]
    assert len(load(arrays | {"actions": rows}, "--action", "none")[0]) == 6


def test_a_crop_names_what_it_drops_also_if_the_camera_moves(load):
    frames = np.stack([np.roll(frame, 3 * t, axis=1) for t, frame in enumerate(drive(0, width=128)[0])])
    words = {"frames": frames}, "--action", "none", "--episode-ends", 10
    assert re.search("drops 40 pixels each at the left and right.*--fit pad", load(*words)[1])
    assert "drops" not in load(*words, "--fit", "pad")[1]


def test_dark_frames_are_named(load):
    episodes, arrays = buffer()
    frames = arrays["frames"].reshape(6, 20, 48, 48, 3)
    frames[:, 0] = 0
    frames[:, 1] //= 2  # the camera's exposure settles
    assert re.search("such as 0, 1 of a.npz episode 0.* --skip-frames 2\n", load(arrays)[1])
    assert_right(load(arrays, "--skip-frames", 2), [(frames[2:], actions[2:]) for frames, actions in episodes])
    frames[:, 13] = 0
    assert "dark frames, such as 0, 1, 13 of a.npz episode 0. Remove" in load(arrays)[1]


def test_stale_first_frames_are_named(tmp_path, load):
    episodes, arrays = buffer()
    arrays["frames"][::20] = arrays["frames"][19]
    demos = [{"obs/cam": frames, "actions": one[1]} for frames, one in zip(np.split(arrays["frames"], 6), episodes)]
    assert re.search("first frames do not belong.* --skip-frames 1\n", load(write_demos(tmp_path / "a.h5", demos))[1])


@pytest.mark.parametrize("side", [12, 48], ids=["in a corner", "lights the room"])
def test_a_lamp_is_no_reset(load, side):
    _, arrays = buffer()
    arrays["frames"].reshape(6, 20, 48, 48, 3)[:, :8, :side, :side] //= 2
    assert "warning" not in load(arrays)[1]
