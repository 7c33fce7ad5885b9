"""All transitions of a dataset span the same time, or the import is refused with advice that makes them do so."""

import re
from fractions import Fraction

import numpy as np
import pytest
from import_inputs import (
    ACTIONS,
    ALL,
    FRAMES,
    T,
    frame,
    new,
    run,
    without_pixels,
    write_demos,
    write_video,
    write_videos,
)

from common.cli import UserError
from lamtools.importers.recordings import Settings
from lamtools.importers.time_step import thinning

KEEP = "--uneven-steps", "keep"


def steps(episodes):
    return {step for one in episodes for step in np.diff(one.numbers).tolist()}


def advice(pattern, *words):
    """The first flag that the refusal of an import names, with its value."""
    with pytest.raises(UserError, match=pattern) as caught:
        run(*words)
    assert "\n" not in str(caught.value)
    return re.search(r"; .*?(--[\w-]+) (\w+(?:\.\d+)?)", str(caught.value)).groups()


@pytest.mark.parametrize(("fps", "rates"), [(20, "15 .or 30, 10"), (28, "30 .or 15"), (12, "10 .or 15"), (60, "30")])
@pytest.mark.parametrize("kind", ["videos", "arrays"])
def test_a_rate_that_does_not_divide_is_refused_with_those_that_do(tmp_path, kind, fps, rates):
    if kind == "videos":
        source = [write_videos(tmp_path / "in", rate=30)]
    else:
        demos = [{"obs/cam": FRAMES}] * 2
        source = [write_demos(tmp_path / "a.h5", demos), "--source-fps", 30, "--action", "none"]
    flag = advice(f"30 frames per second, .* take --fps {rates}", tmp_path, kind, *source, "--fps", fps)
    assert steps(run(tmp_path, kind, *source, *flag)) == {30 / float(flag[1])}


def test_ntsc_has_even_steps_at_a_round_rate(tmp_path):
    write_videos(tmp_path / "in", numbers=range(120), rate=Fraction(30000, 1001))
    assert steps(run(tmp_path, "videos", tmp_path / "in", "--fps", 10)) == {3}


@pytest.mark.parametrize("flags", [(), ("--fps", 10), ("--stride", 2)])
def test_a_stall_cuts_its_episode_and_keeps_the_actions_in_place(tmp_path, flags, capsys):
    ticks, stride = np.r_[0:21, 40:61], 2 if flags else 1
    source = write_videos(tmp_path / "in", numbers=range(100, 120), rate=20)
    write_video(source / "stall.mp4", ticks, 1000, 50 * ticks)
    np.save(new(tmp_path / "actions/stall.npy"), ticks + 0.5)
    words = tmp_path, "videos", source, "--actions", tmp_path / "actions", "--reduce", "last", *flags
    before, after, *others = run(*words)
    assert "cut where the camera stalls: stall.mp4 at 1.00 s" in capsys.readouterr().out
    assert before.numbers == [*range(0, 21, stride)] and after.numbers[0] in (40, 41) and after.split == before.split
    assert steps([after, *others]) == {stride}
    for episode in (before, after):
        np.testing.assert_allclose(episode.actions[:, 0], np.array(episode.numbers[1:]) - 0.5, atol=1e-4)
    assert max(steps(run(*words, *KEEP, name="kept"))) >= 20


@pytest.mark.parametrize("flags", [(), ("--fps", 10)])
def test_a_camera_that_drops_a_few_frames_keeps_its_episodes_whole(tmp_path, flags):
    ticks = np.delete(range(150), [30, 81, 120])  # all three are frames that --fps 10 would take
    source = write_videos(tmp_path / "in", numbers=ticks, rate=1000, milliseconds=np.round(ticks * 1000 / 30))
    episodes = run(tmp_path, "videos", source, *flags)
    assert [len(one.frames) for one in episodes] == [50 if flags else 147] * 2
    assert steps(episodes) == ({2, 3, 4} if flags else {1, 2})


@pytest.mark.parametrize("flags", [{}, {"fps": 10}, {"fps": 15}, {"fps": 20}, {"stride": 2}])
def test_every_rate_that_a_refusal_advises_is_accepted_for_all_recordings(flags):
    rng, advised = np.random.default_rng(0), []
    for dropped in np.linspace(0.02, 0.4, 12):
        recordings = [without_pixels(np.flatnonzero(rng.random(300) > dropped) / 30) for _ in range(3)]
        try:
            thinning(recordings, Settings(name="own", **flags))
        except UserError as error:
            assert ("instead of --stride" in str(error)) == ("stride" in flags)
            for fps in re.findall(r"[\d.]+", str(error).partition("take --fps")[2]):
                advised.append(thinning(recordings, Settings(name="own", fps=float(fps))))
    assert len(advised) > 10


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--fps", 20)])
@pytest.mark.parametrize("slow", [2, 3])
def test_a_camera_that_slows_down(tmp_path, slow, flags):
    """Each frame shows the tick of a clock of 20 Hz at which it was taken."""
    ticks = np.r_[0:30, 30:90:slow]
    source = write_videos(tmp_path / "in", numbers=ticks, rate=1000, milliseconds=50 * ticks)
    flag = advice("its frame rate varies", tmp_path, "videos", source, *flags)
    assert steps(run(tmp_path, "videos", source, *flag)) == {slow}
    assert steps(run(tmp_path, "videos", source, *flags, *KEEP, name="kept")) == {1, slow}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("camera", "flags", "expected"),
    [(25, "", {5}), (25, "--fps 10", {5}), (24, "", {4}), (28, "", {9, 10}), (20, "", {2}), (10, "--stride 2", {1})],
)
def test_a_camera_that_is_slower_than_its_file(tmp_path, camera, flags, expected):
    source = write_videos(tmp_path / "in", numbers=np.arange(90) * camera // 30, rate=30)
    flag = advice("repeat the one before", tmp_path, "videos", source, *flags.split())
    assert steps(run(tmp_path, "videos", source, *flag)) == expected


def test_pictures_that_arrive_late_do_not_spoil_the_cameras_own_rate(tmp_path):
    source = write_videos(tmp_path / "in", numbers=np.repeat(range(48), [2] * 20 + [3, 1] + [2] * 26), rate=30)
    assert advice("repeat the one before", tmp_path, "videos", source, "--fps", 10) == ("--stride", "2")
    assert len(run(tmp_path, "videos", source, "--fps", 15)[0].frames) == 48


def test_one_slow_camera_among_others(tmp_path):
    source = write_videos(tmp_path / "in", 5, numbers=range(60), rate=30)
    write_video(source / "take5.mp4", np.arange(60) * 25 // 30, 30)
    advice(r"take5\.mp4: 1\d% of the sampled frames repeat", tmp_path, "videos", source)


def test_irregular_repeats_are_refused_only_if_they_are_frequent(tmp_path):
    chance = np.random.default_rng(0).random(90)
    rare, frequent = (write_videos(tmp_path / str(p), numbers=np.cumsum(chance > p)) for p in (0.1, 0.4))
    assert steps(run(tmp_path, "videos", rare, name="rare")) == {0, 1}
    assert advice("the agent's own pauses", tmp_path, "videos", frequent) == KEEP
    assert steps(run(tmp_path, "videos", frequent, *KEEP)) == {0, 1}


def test_a_second_camera_that_is_slower(tmp_path):
    for take in range(2):
        write_video(tmp_path / f"in/take{take}/front.mp4", range(take, take + 2 * T), 20)
        write_video(tmp_path / f"in/take{take}/side.mp4", range(100, 100 + T), 10)
    words = tmp_path, "videos", tmp_path / "in", "--camera", "front", "--second-camera", "side"
    assert advice(r"side\.mp4 has 10 frames per second", *words) == ("--fps", "10")
    assert [len(one.frames) for one in run(*words, "--fps", 10)] == [T] * 2


def test_episodes_of_one_picture_are_not_imported(tmp_path, capsys):
    frozen = [{"obs/cam": FRAMES[[n] * T], "actions": ACTIONS} for n in range(2)]
    assert advice("all frames of .* are the same", tmp_path, "arrays", write_demos(tmp_path / "a.h5", frozen)) == KEEP
    idle = {"obs/cam": FRAMES[[5] * T], "actions": 0 * ACTIONS}
    path = write_demos(tmp_path / "b.h5", [*frozen, {"obs/cam": FRAMES, "actions": ACTIONS}, idle])
    assert [one.numbers for one in run(tmp_path, "arrays", path)] == [ALL, [5] * T]
    assert "left out: b.h5 demo_0" in capsys.readouterr().out
    source = write_videos(tmp_path / "in", numbers=[3] * 40)
    advice(r"all frames of take0\.mp4 are the same", tmp_path / "videos", "videos", source)


def test_a_camera_that_freezes_is_told_from_an_agent_that_waits(tmp_path):
    frames = np.stack([frame(min(t, 20)) for t in range(40)])
    actions = np.random.default_rng(0).normal(size=(40, 2))
    for take in range(2):
        np.savez(new(tmp_path / f"frozen/{take}.npz"), frames=frames, actions=actions)
        np.savez(new(tmp_path / f"waits/{take}.npz"), frames=frames, actions=actions * (np.arange(40) < 20)[:, None])
    assert advice("frames 20 to 39 of 0.npz are the same", tmp_path, "arrays", tmp_path / "frozen") == KEEP
    assert len(run(tmp_path, "arrays", tmp_path / "waits")) == 2
