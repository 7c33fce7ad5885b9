"""Action tables and box files give the right values in every common dialect, or one line that names the cause."""

import json
import random
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from import_inputs import without_pixels

from common.cli import UserError
from lamtools.importers.actions import load_actions
from lamtools.importers.recordings import Settings
from lamtools.segmentation.boxes import read_boxes

NUMBER_TYPES = ["?", "u1", "i1", "i2", "u2", ">i4", "i8", "u8", "f2", "f4", ">f4", "f8"]
EPISODES = {"train": 2, "test": 1}


def read_untimed(path: Path, frames: int, headerless_siblings: bool = False, **flags) -> list:
    recording = without_pixels(np.arange(frames), has_clock=False)
    return load_actions(path, recording, Settings(name="", **flags), headerless_siblings).values.tolist()


def write_in_random_dialect(path: Path, table: pd.DataFrame, header: bool, rng: random.Random) -> None:
    separator = rng.choice(",;\t |")
    decimal = "." if table.shape[1] == 1 else rng.choice(".,")
    lines = table.to_csv(sep=separator, decimal=decimal, header=header, index=False).splitlines()
    if rng.random() < 0.3:
        lines = [line + separator for line in lines]
    if rng.random() < 0.3:
        lines.insert(rng.randrange(len(lines) + 1), "")
    if rng.random() < 0.3:
        lines = ["Aufnahme 3 für den linken Arm im Labor am Montag früh", "", *lines]
    encoding = rng.choice(["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252"])
    path.write_bytes(rng.choice(["\n", "\r\n", "\r"]).join(lines).encode(encoding))


def test_actions_in_random_forms(tmp_path):
    for seed in range(200):
        rng = random.Random(seed)
        frames = rng.randint(12, 30)
        rows = frames - rng.randint(0, 1)
        dtype = np.dtype(rng.choice(NUMBER_TYPES))
        values = np.random.default_rng(seed).uniform(0 if dtype.kind == "u" else -120, 120, (rows, rng.randint(1, 5)))
        values = values > 0 if dtype.kind == "b" else values.astype(dtype)
        path = tmp_path / rng.choice(["a.npy", "a.csv", "a.tsv", "a.txt"])
        if path.suffix == ".npy":
            np.save(path, rng.choice([values, values[:, None], values[None]]))
        else:
            table = pd.DataFrame(values.tolist())
            if dtype.kind != "f" or rng.random() < 0.5:
                table = table.add_prefix("joint")
            if rng.random() < 0.4:
                table.insert(0, "time", np.arange(rows) / 10 + rng.choice([0, 1.7e9]))
            if rng.random() < 0.4:
                table.insert(0, "frame", np.arange(rows) + rng.randint(0, 1))
            two_integers = table.shape[1] == 2 and dtype.kind in "iu"  # without a header, like decimal commas
            write_in_random_dialect(path, table, two_integers or rng.random() < 0.5, rng)
        read = load_actions(path, without_pixels(np.arange(frames) / 10), Settings(name="")).values
        assert np.array_equal(2 * read, 2 * values.astype(np.float64)), seed
        assert (read.dtype.kind == "f") == (dtype.kind == "f"), seed


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        (",0,1\n0,5,6\n1,7,8\n", {}, [[5, 6], [7, 8]]),
        ("0,1\n5,6\n7,8\n3,4\n", {}, [[5, 6], [7, 8], [3, 4]]),
        ("0,1\n5,6\n", {}, [[0, 1], [5, 6]]),
        ("0,1\n5,6\n7,8\n", {"action_header": "yes"}, [[5, 6], [7, 8]]),
        ("0,1\n5,6\n7,8\n", {"headerless_siblings": True}, [[0, 1], [5, 6], [7, 8]]),
        ("0,1\n.5,6\n.7,8\n", {"action_header": "no"}, [[0, 1], [0.5, 6], [0.7, 8]]),
        ("x\n\N{MINUS SIGN}0.5\n0.25\n", {}, [[-0.5], [0.25]]),
        ("0\n2\n1\n", {}, [[0], [2], [1]]),
        ("0,5\n-0,25\n1\n", {}, [[0.5], [-0.25], [1]]),
        ("# t, x\n0.0 5\n0.1 7\n", {}, [[5], [7]]),
        ("Time (s),x\ns,m\n0.0,5\n0.1,7\n0.2,\n", {}, [[5], [7]]),
        ("2024-05-01 10:00:00,5\n2024-05-01 10:00:01,7\n", {}, [[5], [7]]),
        ("when,x\n1 May 2024 10:00:00,5\n1 May 2024 10:00:01,7\n", {}, [[5], [7]]),
        ("[0],[1]\n5,6\n7,8\n", {}, [[5, 6], [7, 8]]),
        ("frame,x,notes\nno,m,\n0,5,\n1,7,\n", {}, [[5], [7]]),
        ("Left hand\n\nkey\nup\ndown\n", {}, [["up"], ["down"]]),
        ("start\nup\ndown\n", {"action_header": "no"}, [["start"], ["up"], ["down"]]),
        ("frame,key\n,up\n1,down\n2,up\n", {}, [["up"], ["down"], ["up"]]),
        ("frame,jump\n0,idle\n1,jump\n", {}, [["idle"], ["jump"]]),
        ("x,note,y\n5,good,6\n7,bad,8\n", {"action_columns": ["Y", "0"]}, [[6, 5], [8, 7]]),
    ],
)
def test_actions_of_three_frames(tmp_path, text, options, expected):
    (tmp_path / "a.csv").write_text(text)
    assert read_untimed(tmp_path / "a.csv", 3, **options) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no rows of numbers"),
        ("0,1\n5,6\n7,8\n3,4\n", "line 1: 0,1 may be a header or an action"),
        ("o.5,1\n5,6\n7,8\n3,4\n", "line 1: 'o.5' is not a number"),
        ("x,y\n\n5,6\n#DIV/0!,1\n7,8\n3,4\n", "line 4: '#DIV/0!' is not a number"),
        ("x,y\n5,6\n,\n7,8\n3,4\n", "line 3: this empty row"),
        ("x,y\n5,\n1,2\n7,8\n3,4\n", "line 2: an action is missing"),
        ("x,y\n5,6,7\n1,2\n7,8\n3,4\n", "line 2: 3 columns"),
        ("x,y\n0,5,1,5\n0,7,1,2\n0,1,1,3\n", "line 1: 2 column names"),
        ("frame,x\n0,5\n2,6\n1,7\n3,8\n", "line 4: .* out of order"),
        ("0,84\n0,91\n0,14\n", "line 1: 0,84 may be one number or two"),
        ('a\n"[1,\n 2]"\n"[3, 4]"\n"[5]"\n', "line 5: 1 columns"),
        ("x,y\n5,6\n1\n7,8\n3,4\n", "line 3: 1 columns"),
        pytest.param((",".join(["0.5"] * 5000) + "\n") * 4, "5,000 columns, more than the limit", id="wide"),
        ("900\t5\n1,200\t6\n800\t7\n", "line 2: .* decimals or thousands"),
        ("0.0,5\n0.1,6\n0.2,3\n0.3,1\n", "column 0 rises steadily"),
    ],
)
def test_unclear_actions_are_refused(tmp_path, text, message):
    (tmp_path / "a.csv").write_text(text)
    with pytest.raises(UserError, match=rf"a\.csv.*{message}"):
        read_untimed(tmp_path / "a.csv", 4)


def boxes_in(path: Path) -> dict[str, list]:
    return {split: [each.tolist() for each in boxes] for split, boxes in read_boxes(path, EPISODES, 64).items()}


def test_boxes_in_random_forms(tmp_path):
    left, right, wide = [1.5, 2, 20, 30], [40, 2.25, 64, 30], [0, 10, 64, 20]
    expected = {"train": [[left, right], [wide]], "test": [[right]]}
    (tmp_path / "b.json").write_text(json.dumps({"train": [[left, right], wide], "test": right}), "utf-16")
    assert boxes_in(tmp_path / "b.json") == expected
    rows = [["test", 0, *right], ["train", 0, *left], ["train", 1, *wide], ["train", 0, *right]]
    for seed in range(60):
        rng = random.Random(seed)
        table = pd.DataFrame(rows, columns=["split", "episode", "x0", "y0", "x1", "y1"])
        if header := rng.random() < 0.5:
            table = table[rng.sample([*table], 6)]
        write_in_random_dialect(tmp_path / "b.csv", table, header, rng)
        assert boxes_in(tmp_path / "b.csv") == expected, seed
    (tmp_path / "b.csv").write_text("x,y,w,h\n1.5,2,18.5,28\n0,10,64,10\n40,2.25,24,27.75\n")
    assert boxes_in(tmp_path / "b.csv") == {"train": [[left], [wide]], "test": [[right]]}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"train": [[5, 8, 23, 46], [5, 8, 23, 46]], "test": [[5, 8, 23, 46]],}', r"line 1 column \d+"),
        ('{"train": [[5, 8, 23, 46]]}', "1 boxes for the 2 episodes of train"),
        ('{"train": [[5, 8, 23, 46], [5, 8, 23]]}', r"train episode 1: \[5, 8, 23\] is neither"),
        ('{"train": [], "train": []}', "twice"),
        pytest.param('{"train": ' + "[" * 100_000 + "]" * 100_000 + "}", "nested more than", id="nested"),
        ('{"train": 3}', "must have the form"),
        ("5,8,23,46\n5,8,230,46\n5,8,23,46\n", "line 2: 5 8 230 46 is no box"),
        ("5,8,23,46\n" * 2, "no box for episode 0 of test"),
        ("train,1,5,8,23,46\ntrain,2,5,8,23,46\n", "line 2: a box for episode 2"),
        ("val,5,8,23,46\n", "line 1: the split is 'val'"),
        ("cx,cy,w,h\n" + "5,8,23,46\n" * 3, "it needs x0"),
        (".1,.2,.5,.6\n" * 3, "in pixels"),
    ],
)
def test_wrong_boxes_are_refused(tmp_path, text, message):
    (tmp_path / "boxes").write_text(text)
    with pytest.raises(UserError, match=f"/boxes.*{message}"):
        boxes_in(tmp_path / "boxes")
