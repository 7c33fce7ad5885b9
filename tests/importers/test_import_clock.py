"""Logs with a clock: their rows are matched to frames by time, in any unit and spelling, or shifted by a flag."""

import random

import numpy as np
import pandas as pd
import pytest
from import_inputs import (
    ACTIONS,
    FRAMES,
    by_recording,
    export,
    new,
    run,
    without_pixels,
    write_demos,
    write_lerobot,
    write_videos,
)

from common.cli import UserError
from lamtools.importers.actions import load_actions
from lamtools.importers.columns import with_columns
from lamtools.importers.episodes import cut
from lamtools.importers.recordings import Settings

COUNT = 60  # frames, at 30 per second
DEFAULTS = Settings(name="")
UNIX = 1_714_607_999  # a second before midnight


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    return write_videos(tmp_path_factory.mktemp("clock") / "videos", numbers=range(COUNT), rate=30)


def position(seconds):
    return 100 * np.sin(3 * np.asarray(seconds))


def imported(videos, folder, table, *flags):
    """The first recording's transitions, after an import in which both have this log."""
    for take in range(2):
        pd.DataFrame(table).to_csv(new(folder / f"logs/take{take}.csv"), index=False)
    run(folder, "videos", videos, "--actions", folder / "logs", "--size", 8, *flags)
    return by_recording(folder / "own")["take0.mp4"]


@pytest.mark.parametrize(("rate", "rows"), [(100, 200), (10, 20), (30, 61)])
def test_a_log_at_another_rate(videos, tmp_path, capsys, rate, rows):
    """A row holds the position at the next row's time, so an action is that at the next kept frame."""
    seconds = np.arange(rows) / rate
    table = imported(videos, tmp_path, {"timestamp": seconds, "x": position(seconds + 1 / rate)}, "--fps", 10)
    assert table.index.tolist() == [*range(0, 57, 3)]
    np.testing.assert_allclose(table.x, position((table.index + 3) / 30), atol=1e-3)
    assert "by column timestamp, in s; its 0 is taken as the first frame" in capsys.readouterr().out


@pytest.mark.parametrize("rate", [100, 10])
def test_each_column_is_merged_by_its_kind(videos, tmp_path, rate):
    seconds = np.arange(2 * rate) / rate
    second = seconds.astype(int)
    log = {
        "time": seconds,
        "dx": (1 + second) * 30 / rate,  # 1 in each frame of the first second, and then 2
        "speed": seconds + 0.5 / rate,
        "grip": (np.arange(2 * rate) == 0.5 * rate).astype(int) - (np.arange(2 * rate) == 1.5 * rate),
        "key": np.where(seconds < 0.7, "up", "down"),
    }
    table = imported(videos, tmp_path, log, "--reduce", "mean", "--action-kinds", "dx=sum")
    np.testing.assert_allclose(table.dx, 1 + table.index // 30, atol=1e-4)
    np.testing.assert_allclose(table.speed, (table.index + 0.5) / 30, atol=0.35 / rate)
    frames = 1 if rate == 100 else 3  # that a row lasts
    assert table.grip.round().tolist() == [(0 <= t - 15 < frames) - (0 <= t - 45 < frames) for t in range(59)]
    assert table.key.tolist() == ["up"] * 21 + ["down"] * 38


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ticks", "rate", "frames"),
    [
        (np.arange(15, 75), 30, range(15, 59)),
        (np.r_[0:20, 35:75], 30, [*range(20), *range(35, 59)]),
        (np.arange(60), 50, range(36)),
    ],
    ids=["late", "stalled", "fast"],
)
def test_a_row_for_each_frame_but_at_other_times(videos, tmp_path, capsys, ticks, rate, frames):
    log = {"timestamp": ticks / rate, "x": position((ticks + 1) / rate)}
    with pytest.raises(UserError, match=r"take0\.csv has a row for each frame, but at other times: .* --time-column"):
        imported(videos, tmp_path, log)
    table = imported(videos, tmp_path, log, "--time-column", "timestamp")
    assert table.index.tolist() == [*frames] and {*table.split} == {"train"}
    np.testing.assert_allclose(table.x, position((table.index + 1) / 30), atol=1e-3 if rate == 30 else 3)
    assert f"no row of actions covers: {59 - len(frames)} of take0.mp4" in capsys.readouterr().out

    run(tmp_path, "videos", videos, "--actions", export(tmp_path / "own", tmp_path / "out"), name="again")
    pd.testing.assert_frame_equal(by_recording(tmp_path / "again")["take0.mp4"], table, atol=1e-3)
    by_position = imported(videos, tmp_path / "rows", log, "--time-column", "none")
    np.testing.assert_allclose(by_position.x, log["x"][:59], atol=1e-3)


def test_jitter_drift_and_rounding_leave_rows_with_their_frames(tmp_path):
    times = np.arange(600) / 30
    jitter = np.random.default_rng(0).uniform(-0.015, 0.015, 600)
    dates = pd.to_datetime(UNIX + times + 0.4, unit="s").strftime("%Y-%m-%d %H:%M:%S")
    for stamps in (times + jitter, UNIX + 1.01 * times, times + 1 / 30, dates, np.arange(600), np.zeros(600)):
        pd.DataFrame({"time": stamps, "x": position(times)}).to_csv(tmp_path / "a.csv", index=False)
        read = load_actions(tmp_path / "a.csv", without_pixels(times), DEFAULTS)
        np.testing.assert_allclose(read.values[:, 0], position(times))


def test_an_unknown_origin_is_printed_and_can_be_given(videos, tmp_path, capsys):
    seconds = np.arange(350) / 100
    log = {"stamp": UNIX + seconds, "x": position(seconds + 0.01)}
    table = imported(videos, tmp_path / "assumed", log, "--fps", 10)
    np.testing.assert_allclose(table.x, position((table.index + 3) / 30), atol=1e-3)
    printed = capsys.readouterr().out
    assert "first row is taken as simultaneous with the first frame (--log-start" in printed
    assert "warning: the log outlasts its recording" in printed
    table = imported(videos, tmp_path / "given", log, "--fps", 10, "--log-start", -1.2)
    np.testing.assert_allclose(table.x, position((table.index + 3) / 30 + 1.2), atol=1e-3)


def test_a_log_of_events_holds_each_until_the_next(videos, tmp_path):
    frames = np.cumsum([0, 1, 2, 1, 14, 1, 1, 2, 16, 1, 1, 1, 18])
    keys = np.resize(["up", "down", "left"], len(frames))
    table = imported(videos, tmp_path, {"time": frames / 30, "key": keys})
    assert table.key.tolist() == keys[:-1].repeat(np.diff(frames)).tolist()


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("rate", [30, 120])
def test_the_fields_of_a_ros_header_are_no_actions(videos, tmp_path, version, rate):
    count = np.arange(2 * rate)
    stamp = UNIX * 10**9 + count * 10**9 // rate + np.random.default_rng(0).integers(0, 10**6, len(count))
    header = {"%time": stamp + 200_000, "field.header.seq": 5000 + count * 125 // 30, "field.header.stamp": stamp}
    if version == 2:
        header = {"header.stamp.sec": stamp // 10**9, "header.stamp.nanosec": stamp % 10**9, "header.frame_id": 0}
    table = imported(videos, tmp_path, header | {"position0": position((count + 1) / rate)})
    assert [*table] == ["split", "position0"]
    np.testing.assert_allclose(table.position0, position(np.arange(1, 60) / 30), atol=1e-3)


def clock_columns(milliseconds, rng):
    """The same moments in one of the ways in which loggers write them."""
    moments = pd.to_datetime(1000 * UNIX + milliseconds, unit="ms")
    nanoseconds = 10**9 * UNIX + 10**6 * milliseconds
    dates = [
        "%Y-%m-%dT%H:%M:%S.%f",
        "%Y-%m-%dT%H:%M:%S.%fZ",
        "%Y-%m-%d %H:%M:%S,%f+02:00",
        "%d.%m.%Y %H:%M:%S,%f",
        "%m/%d/%Y %I:%M:%S.%f %p",
        "%d %b %Y %H:%M:%S.%f",
        "%Y%m%dT%H%M%S.%f",
        "%H:%M:%S.%f",
        "%M:%S.%f",
    ]
    return rng.choice(
        [
            {"t": milliseconds / 1000},
            {"Time (s)": UNIX + milliseconds / 1000},
            {"time": milliseconds},
            {"millis": 86_000 + milliseconds},
            {"time": [f"{value} ms" for value in milliseconds]},
            {"timestamp": 1000 * UNIX + milliseconds},
            {"time_us": 1000 * milliseconds},
            {"stamp": nanoseconds},
            {"secs": nanoseconds // 10**9, "nsecs": nanoseconds % 10**9},
            {"date": moments.strftime("%d/%m/%Y"), "time": moments.strftime("%H:%M:%S.%f")},
            {"recorded at": [moment.isoformat() for moment in moments]},
            *({"timestamp": moments.strftime(spelling)} for spelling in dates),
        ]
    )


@pytest.mark.slow
def test_a_log_in_random_forms_gives_the_same_actions(tmp_path):
    milliseconds = np.arange(0, 2000, 20)
    values = {"x": position(milliseconds / 1000).round(4), "Öffnung": position(milliseconds / 700).round(4)}
    times = np.arange(20) / 10
    path = tmp_path / "log.csv"
    for seed in range(80):
        rng = random.Random(seed)
        clock = clock_columns(milliseconds, rng)
        table = pd.DataFrame(rng.choice([clock | values, values | clock]))
        separator = rng.choice(",;\t|")
        lines = table.to_csv(sep=separator, decimal=rng.choice(".,"), index=False).splitlines()
        if rng.random() < 0.3:
            lines.insert(1, separator.join("ms" if name in clock else "deg" for name in table))
        if rng.random() < 0.4:
            lines = ["Aufnahme für den linken Arm vom Montag", "", *lines]
        path.write_bytes(rng.choice(["\n", "\r\n"]).join(lines).encode(rng.choice(["utf-8-sig", "utf-16", "cp1252"])))
        read = load_actions(path, without_pixels(times), DEFAULTS)
        recordings = with_columns([without_pixels(times, read.values, log=read.log, logged=read.logged)], DEFAULTS)
        (episode,) = cut(*recordings, DEFAULTS)
        assert read.titles == [*values], seed
        assert episode.action[:-1].T.tolist() == [column[4:95:5].tolist() for column in values.values()], seed


SECONDS = np.arange(200) / 100


@pytest.mark.parametrize(
    ("time", "flags", "message"),
    [
        (SECONDS[::-1], "", r"take0\.csv, line 3: the time in column time is missing or out of order"),
        (np.where(SECONDS == 1, np.nan, SECONDS), "", "line 102: the time in column time is missing"),
        (SECONDS / 4, "", r"does not seem to belong .* from 0\.00 to 0\.50 s, and the 60 frames from 0 to 1\.97 s"),
        (SECONDS * 9, "", "does not seem to belong"),
        (SECONDS, "--time-column time:ms", "does not seem to belong .* in ms"),
        (SECONDS, "--time-column clock", "has no such column, only time, x"),
        (SECONDS, "--time-column none", "has 200 rows of actions for 60 frames"),
        (np.arange(200), "", "has 200 rows of actions for 60 frames; .* --time-column"),
        (UNIX + SECONDS // 1, "", "counts in steps of 1 s, too coarse"),
    ],
)
def test_a_clock_that_cannot_be_trusted_is_refused(videos, tmp_path, time, flags, message):
    with pytest.raises(UserError, match=message):
        imported(videos, tmp_path, {"time": time, "x": position(SECONDS)}, *flags.split())


def test_a_clock_of_any_name_can_be_chosen(videos, tmp_path):
    log = {"x": position(SECONDS + 0.01), "Zeit": np.arange(200) * 10}
    table = imported(videos, tmp_path, log, "--time-column", "Zeit:ms", "--fps", 10)
    assert [*table] == ["split", "x"]
    np.testing.assert_allclose(table.x, position((table.index + 3) / 30), atol=1e-3)


@pytest.mark.parametrize(("shift", "frames"), [(1, range(11)), (3, range(9)), (-2, range(2, 11))])
@pytest.mark.parametrize("kind", ["videos", "lerobot", "arrays"])
def test_actions_are_shifted_against_frames(tmp_path, kind, shift, frames):
    flags = ["--action-shift", shift]
    if kind == "videos":
        source = write_videos(tmp_path / "in")
        np.savetxt(new(tmp_path / "actions/take0.csv"), ACTIONS, delimiter=",")
        np.save(tmp_path / "actions/take1.npy", ACTIONS)
        flags += ["--actions", tmp_path / "actions"]
    elif kind == "lerobot":
        source = write_lerobot(tmp_path / "in", images=True)
    else:
        source = write_demos(tmp_path / "in.hdf5", [{"obs/cam": FRAMES, "actions": ACTIONS}] * 2)
    for episode in run(tmp_path, kind, source, *flags):
        assert episode.numbers[:-1] == [*frames]
        np.testing.assert_allclose(episode.actions, ACTIONS[np.array(frames) + shift], atol=1e-5)


def test_a_log_of_states_is_shifted_by_one_of_its_rows(videos, tmp_path):
    seconds = np.arange(20) / 10
    table = imported(videos, tmp_path, {"time": seconds, "x": position(seconds)}, "--fps", 10, "--action-shift", 1)
    np.testing.assert_allclose(table.x, position(np.arange(1, 20) / 10), atol=1e-3)


@pytest.mark.parametrize("kind", ["npy", "csv", "lerobot"])
def test_a_row_that_the_shift_skips_may_be_missing(tmp_path, kind):
    rows = np.vstack([[np.nan, np.nan], ACTIONS[:-1]])
    if kind == "lerobot":
        words = "lerobot", write_lerobot(tmp_path / "in", change=lambda table: table.assign(action=rows.tolist()))
    else:
        (np.save if kind == "npy" else np.savetxt)(new(tmp_path / f"actions/take0.{kind}"), rows)
        words = "videos", write_videos(tmp_path / "in"), "--actions", tmp_path / "actions"
    np.testing.assert_allclose(run(tmp_path, *words, "--action-shift", 1)[0].actions, ACTIONS[:-1], atol=1e-5)
    with pytest.raises(UserError):
        run(tmp_path, *words, name="unshifted")
