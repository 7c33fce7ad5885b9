"""Each kind of action column is recognised, mapped to [-1, 1] and back, and can be overruled."""

import json
import math
from pathlib import Path

import numpy as np
import pytest
from import_inputs import ACTIONS, FRAMES, T, decoded_actions, new, run, without_pixels, write_demos, write_videos

from common.action_columns import KINDS, Column, decode, encode, from_meta
from common.cli import UserError
from lamtools.importers.columns import infer_columns, normalise_actions
from lamtools.importers.episodes import make_episodes
from lamtools.importers.recordings import Settings

N = 600
RNG = np.random.default_rng(0)
SMOOTH = np.sin(np.arange(N) / 7)
NOISE = RNG.normal(size=N)
COIN = RNG.integers(0, 2, N)


def imported(rows: np.ndarray, **flags) -> tuple[list[Column], np.ndarray]:
    """The columns as meta.json gives them back, and the stored actions, of three recordings that share these rows."""
    parts = np.split(rows.reshape(len(rows), -1), 3)
    recordings = [without_pixels(np.arange(len(part) + 1) / 10, part, f"take{n}") for n, part in enumerate(parts)]
    episodes = make_episodes(recordings, Settings(name="own", **flags))
    meta = json.loads(json.dumps(normalise_actions(episodes), allow_nan=False))
    stored = np.concatenate([episode.action[:-1] for episode in episodes]).astype(np.float32)
    assert stored.shape[1] == meta["action_dim"] == len(meta["action_low"])
    return from_meta(meta), stored


def wrapped(angle: np.ndarray, low: float, turn: float) -> np.ndarray:
    return (angle - low) % turn + low


def random_column(kind: str, rng: np.random.Generator) -> tuple[np.ndarray, float]:
    """Its values, and by how much they may come back changed."""
    scale = 10 ** rng.uniform(-2, 3)
    offset = scale * rng.uniform(-5, 5)
    if kind == "continuous":
        return offset + scale * rng.uniform(-1, 1, N), 1e-5 * scale
    if kind == "angle":
        turn = rng.choice([math.tau, 360])
        low = rng.choice([0, -turn / 2])
        steps = rng.choice([np.cumsum(rng.normal(0.02, 0.01, N)), rng.normal(0, 0.01, N)])
        return wrapped(low + turn * steps, low, turn), 1e-6 * turn
    if kind == "switch":
        return np.round(offset, 2) + float(f"{scale:.1g}") * (np.cumsum(rng.random(N) < 0.05) % 2), 0
    if kind == "category":
        return rng.choice(["up", "down", "left", "no op", "fire"][: rng.integers(2, 6)], N).astype(object), 0
    return offset * (1 + 0.001 * rng.integers(0, rng.integers(1, 4), N)), 0.003 * abs(offset)


def test_random_columns_go_to_the_unit_range_and_back():
    for seed in range(150):
        rng = np.random.default_rng(seed)
        kinds = rng.choice(KINDS, rng.integers(1, 7)).tolist()
        sources, tolerances = zip(*(random_column(kind, rng) for kind in kinds))
        rows = np.stack(sources, axis=1)
        columns, stored = imported(rows)
        assert [column.kind for column in columns] == kinds, seed
        assert abs(stored).max() < 1.1, seed
        np.testing.assert_array_equal(encode(columns, rows).astype(np.float32), stored)
        for kind, source, tolerance, back in zip(kinds, sources, tolerances, decode(columns, stored).values()):
            if kind == "category":
                assert back.tolist() == source.tolist(), seed
            else:
                assert abs(back - source).max() <= tolerance, (seed, kind)


BESIDE_A_MOVING_COLUMN = {
    "one encoder tick": (1.16 + 0.001534 * COIN, "still"),
    "a tick at zero": (0.001534 * COIN, "still"),
    "ticks in counts": (2047.0 + COIN, "still"),
    "rounding noise": (1e-17 * NOISE, "still"),
    "float32's noise": (3e-8 * NOISE, "still"),
    "sensor noise": (1.16 + 1e-4 * NOISE, "still"),
    "a small smooth motion": (1.16 + 0.003 * SMOOTH, "continuous"),
    "small displacements": (1e-4 * NOISE, "continuous"),
    "small keyboard steps": (0.005 * RNG.integers(-1, 2, N), "continuous"),
    "a gripper in metres": (0.0085 * (SMOOTH > 0), "switch"),
    "a roll near pi": (wrapped(np.pi + 0.01 * NOISE, -np.pi, math.tau), "angle"),
    "a roll of pi or -pi": (np.pi * (2 * COIN - 1), "angle"),
    "one side of pi in each take": (np.repeat([1, -1, 1], N // 3) * (np.pi - 0.01 * abs(NOISE)), "angle"),
    "a compass": (wrapped(7.3 * np.arange(N), 0, 360), "angle"),
    "a joint that swings almost a turn": (3.1 * SMOOTH, "continuous"),
    "random torques up to 3": (RNG.uniform(-3.1, 3.1, N), "continuous"),
    "bang-bang control": (3 * (2 * COIN - 1) + 0.01 * NOISE, "continuous"),
}


@pytest.mark.parametrize("case", BESIDE_A_MOVING_COLUMN)
def test_kinds(case):
    values, kind = BESIDE_A_MOVING_COLUMN[case]
    columns, stored = imported(np.stack([SMOOTH, values], axis=1))
    assert [column.kind for column in columns] == ["continuous", kind]
    assert stored[:, 1:].any() == (kind != "still")


@pytest.mark.parametrize(
    ("values", "kind"),
    [
        (RNG.choice([1, 4, 7, 9], N), "category"),
        (RNG.choice([37, 38, 39, 40, 65, 68, 87], N), "category"),
        (RNG.integers(-1, 2, N), "category"),
        (RNG.integers(0, 121, N), "category"),
        (COIN > 0, "category"),
        (RNG.integers(1000, 2001, N), "continuous"),
        (RNG.integers(1000, 2001, 18), "continuous"),
        (np.int64(90 + 90 * SMOOTH), "continuous"),
        (np.int64(30 * NOISE), "continuous"),
    ],
)
def test_a_single_column_of_integers(values, kind):
    (column,), stored = imported(values)
    assert column.kind == kind
    assert column.values == (tuple(np.unique(values).tolist()) if kind == "category" else ())
    np.testing.assert_allclose(column.decode(stored), values, atol=1e-3)


@pytest.mark.parametrize("often", [2, 200])
def test_rare_commands_are_kept(often):
    values = RNG.normal(0, 1e-17, 6000)
    values[100] = -0.5
    values[200 : 200 + often] = 0.5
    _, stored = imported(values)
    assert stored[[100, 150, 200], 0] == pytest.approx([-1, 0, 1])


def test_an_outlier_does_not_squeeze_the_others():
    values = RNG.uniform(-1, 1, 6000)
    values[5] = 1e9
    (column,), _ = imported(values)
    assert (column.low, column.high) == tuple(np.percentile(values[:4000], (0.1, 99.9)))


def test_what_occurs_only_in_the_test_split_is_kept():
    ids = np.repeat([3, 5, 3, 5, 8, 9], N // 6)
    (column,), stored = imported(ids)
    assert column.decode(stored).tolist() == ids.tolist()
    assert column.decode(np.array([-0.4, -0.2, 0.01, 0.01])) == 5
    with pytest.raises(ValueError, match="no category 4"):
        column.encode(np.array([4]))
    late = SMOOTH * (np.arange(N) > 500)
    (column,), stored = imported(late)
    np.testing.assert_allclose(column.decode(stored.clip(-1, 1)), late, atol=1e-6)


@pytest.mark.parametrize("reduce", ["sum", "mean"])
def test_only_continuous_columns_are_summed(reduce):
    gripper = np.where(SMOOTH > 0, 1.0, -1.0)
    rows = np.stack([NOISE, gripper, SMOOTH, -np.ones(N)], axis=1)
    columns, stored = imported(rows, stride=4, reduce=reduce, action_kinds=("2=last",))
    steps, grips, targets, idle_gripper = decode(columns, stored).values()
    assert (idle_gripper == -1).all()
    np.testing.assert_allclose(steps, getattr(np, reduce)(NOISE.reshape(-1, 4), axis=1), atol=1e-5)
    np.testing.assert_array_equal(grips, gripper[3::4])
    np.testing.assert_allclose(targets, SMOOTH[3::4], atol=1e-5)


def test_one_flag_overrules_kind_range_and_merging():
    rows = np.stack([COIN, 1.16 + 0.001 * COIN, SMOOTH, 90 * SMOOTH, 2 * COIN, NOISE], axis=1)
    flag = ("0=sum,0:4", "action_1=switch", "2=still", "3=angle", "*4=category", "5=-2:2")
    columns, stored = imported(rows, stride=2, action_kinds=flag, reduce="last")
    assert columns == [
        Column("action_0", "continuous", "sum", 0, 4),
        Column("action_1", "switch", "last", 1.16, 1.16 + 0.001),
        Column("action_2", "still", "last", *[np.median(SMOOTH[1:400:2])] * 2),
        Column("action_3", "angle", "last", -180, 180),
        Column("action_4", "category", "last", 0, 0, (0, 2)),
        Column("action_5", "continuous", "last", -2, 2),
    ]
    np.testing.assert_array_equal(stored[:, 0], COIN.reshape(-1, 2).sum(axis=1) / 2 - 1)


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ("switch", "expected COLUMN=KIND"),
        ("0=binary", "expected COLUMN=KIND"),
        ("yaw=angle", "no column yaw, only action_0"),
        ("0=2:1", "LOW must be below HIGH"),
        ("0=switch,sum", "only continuous columns take sum"),
        ("0=category,0:1", "takes no range"),
    ],
)
def test_wrong_overrides(entry, message):
    with pytest.raises(UserError, match=message):
        imported(SMOOTH, action_kinds=(entry,))


def test_missing_actions_stay_missing():
    columns = [Column("x"), Column("grip", "switch"), Column("key", "category", values=("a", "b"))]
    stored = encode(columns, np.array([[0.5, 1, "b"], [np.nan] * 3], object))
    np.testing.assert_array_equal(stored, [[0.5, 1, -1, 1], [np.nan] * 4])
    table = decode(columns, stored)
    assert [values[0] for values in table.values()] == [0.5, 1, "b"]
    assert all(math.isnan(values[1]) for values in table.values())


X, Y = ACTIONS.T.tolist()
KEYS = ["LEFT", "RIGHT", "NONE", "NONE"] * 3
HELD = ["['w']", "['w', 'a']", "[]"] * 4
IDS = [0, 2, 1, 3] * 3
LISTED = {"action_0": X, "action_1": Y}
TABLES = {  # header, row t, and the columns that come back
    "gym log": ("step,action,reward,terminated", lambda t: f"{t},{IDS[t]},0.0,{t == 11}", {"action": IDS}),
    "observations": ("obs_0,obs_1,action", lambda t: f"{X[t]},{Y[t]},{IDS[t]}", {"action": IDS}),
    "a counter": ("dx,tick", lambda t: f"{X[t]},{500 + t}", {"dx": X}),
    "lists": ("frame,action", lambda t: f'{t},"[{X[t]}, {Y[t]}]"', LISTED),
    "tuples": ("action;t", lambda t: f"({X[t]}, {Y[t]});{t / 10}", LISTED),
    "NumPy's lists": (",action,on", lambda t: f'{t},"[ {X[t]}\n  {Y[t]}]",{t > 5}', LISTED | {"on": [0] * 6 + [1] * 6}),
    "NumPy's scalars": ("action", lambda t: f'"[np.float32({X[t]}), np.float32({Y[t]})]"', LISTED),
    "tensors": ("action", lambda t: f"\"tensor([[{X[t]}, {Y[t]}]], device='cuda:0')\"", LISTED),
    "tuples and flags": ("action,episode_done,total_reward", lambda t: f'"({X[t]},{Y[t]})",0,{t * t / 7}', LISTED),
    "held keys": ("step,keys", lambda t: f'{t},"{HELD[t]}"', {"keys": HELD}),
    "words": ("frame,action", lambda t: f"{t},{KEYS[t]}", {"action": KEYS}),
    "only words": ("Key", lambda t: KEYS[t], {"Key": KEYS}),
    "only words, no header": (
        "",
        lambda t: f"{KEYS[t]};move {KEYS[-t]}",
        {"action_0": KEYS, "action_1": [f"move {KEYS[-t]}" for t in range(T)]},
    ),
    "mostly no key": ("frame,key", lambda t: f"{t},{'w' * (t % 4 == 1)}", {"key": ["", "w", "", ""] * 3}),
    "words and numbers": ("Speed (m/s),key,robot", lambda t: f"{X[t]},{KEYS[t]},ur5", {"Speed (m/s)": X, "key": KEYS}),
    "empty last column": ("frame,dx,dy,notes", lambda t: f"{t},{X[t]},{Y[t]},", {"dx": X, "dy": Y}),
    "empty columns": ("dx,dz,dy,yaw,spare", lambda t: f"{X[t]},,{Y[t]},nan,", {"dx": X, "dy": Y}),
}


@pytest.fixture(scope="module")
def videos(tmp_path_factory) -> Path:
    return write_videos(tmp_path_factory.mktemp("videos"))


@pytest.mark.slow
@pytest.mark.parametrize("case", TABLES)
def test_tables_come_back_under_their_names(tmp_path, videos, case):
    header, row, expected = TABLES[case]
    for take in range(2):
        new(tmp_path / f"actions/take{take}.csv").write_text("\n".join([header, *map(row, range(T))]))
    run(tmp_path, "videos", videos, "--actions", tmp_path / "actions")
    assert decoded_actions(tmp_path / "own") == {
        name: pytest.approx(one[:-1], abs=1e-5) for name, one in expected.items()
    }


def test_a_column_that_is_empty_in_one_table_only(tmp_path, videos):
    new(tmp_path / "actions/take0.csv").write_text("dx,dy,dz\n" + "0.5,,0.1\n" * T)
    new(tmp_path / "actions/take1.csv").write_text("dx,dy,dz\n" + ",0.5,0.1\n" * T)
    with pytest.raises(UserError, match=r"take1\.csv: column dx is empty or a counter, but holds actions in .*take0"):
        run(tmp_path, "videos", videos, "--actions", tmp_path / "actions")


def test_columns_of_arrays_are_chosen_and_empty_ones_left_out(tmp_path, capsys):
    patchy = np.where(np.arange(T) == 4, np.nan, 1)
    for name, extra in (("empty", np.full(T, np.nan)), ("patchy", patchy)):
        write_demos(tmp_path / f"{name}.hdf5", [{"obs/cam": FRAMES, "actions": np.c_[extra, ACTIONS]}] * 2)
    expected = {"action_1": pytest.approx(X[:-1], abs=1e-5), "action_2": pytest.approx(Y[:-1], abs=1e-5)}
    run(tmp_path, "arrays", tmp_path / "empty.hdf5", name="empty")
    assert decoded_actions(tmp_path / "empty") == expected
    assert "column action_0 is empty" in capsys.readouterr().out
    with pytest.raises(UserError, match="no readable episode"):
        run(tmp_path, "arrays", tmp_path / "patchy.hdf5")
    assert "not finite, in column action_0; --action-columns" in capsys.readouterr().out
    with pytest.raises(UserError, match="has no column 7, only action_0"):
        run(tmp_path, "arrays", tmp_path / "patchy.hdf5", "--action-columns", 7)
    run(tmp_path, "arrays", tmp_path / "patchy.hdf5", "--action-columns", 1, "action_2")
    assert decoded_actions(tmp_path / "own") == expected


@pytest.mark.parametrize("reduce", ["sum", "mean"])
def test_a_gripper_of_three_values_keeps_its_commands(reduce):
    gripper = np.tile([1, 1, 1, 1, -1, 0, 0, 0, 0, 0, 0, 0, 1, 0, -1, 0, 0, 0, 0, 1], N // 20)
    columns, stored = imported(np.c_[NOISE, gripper], stride=4, reduce=reduce)
    assert [column.merge for column in columns] == [reduce, "nonzero"]
    assert columns[1].decode(stored[:, 1:]).tolist() == [1, -1, 0, -1, 1] * (N // 20)

    steps = np.c_[gripper, gripper[::-1]]
    assert [column.merge for column in imported(steps, stride=4, reduce=reduce)[0]] == [reduce] * 2
    named = infer_columns([steps], [N], ["dx", "Gripper"], reduce)
    assert [column.merge for column in named] == [reduce, "nonzero"]
    assert infer_columns([steps], [N], ["dx", "Gripper"], reduce, ["1=sum"])[1].merge == "sum"
