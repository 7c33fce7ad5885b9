"""Recordings get the right values, or a line with the recording, the cause and the remedy."""

import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from pose_code import pose_code_only
from research import edit, python

from common import action_columns
from common.cli import UserError
from common.data import Dataset
from common.masks import iou
from lamtools.segmentation import weights
from lamtools.segmentation.quality import stored_masks
from robots import label_actions

pytestmark = pytest.mark.slow

GAME = "import_data.py videos game --name d --size 32 --actions game-actions --workers 1"


def stored(split="train"):
    dataset = Dataset(Path("data"), "d", split)
    actions = dataset.load("action")[dataset.transitions]
    return pd.DataFrame(action_columns.decode(action_columns.from_meta(dataset.meta), actions))


@pytest.mark.parametrize("words", [("press", "release"), ("KeyDown", "KeyUp"), ("1", "0")])
def test_presses_and_releases(case, words):
    case("presses_and_releases")
    for path in Path("game-actions").iterdir():
        path.write_text(path.read_text().replace("press", words[0]).replace("release", words[1]))
    if words[0] == "press":  # among other events
        edit("game-actions/take0.csv", "1.0000,", "0.5,wheel,scroll\n1.0000,")
    with pytest.raises(UserError, match=r"take0\.csv: columns key and action log presses .* a column for each key"):
        python(GAME)


def test_the_advised_table_gives_the_held_keys(case):
    case("presses_and_releases")
    for path in Path("game-actions").iterdir():
        events = pd.read_csv(path).assign(held=lambda rows: (rows.action == "press") * 1)
        events.pivot(index="timestamp", columns="key", values="held").ffill().fillna(0).to_csv(path)
    python(GAME)
    np.testing.assert_array_equal(stored("test"), pd.read_csv("game-truth/take3.csv")[:59])


def test_a_log_of_states_is_no_log_of_events(case):
    case("presses_and_releases")
    rows = np.arange(120)
    states = {"timestamp": rows / 20, "key": np.where(rows % 20 < 10, "a", "d"), "pen": ["down"] * 50 + ["up"] * 70}
    for path in Path("game-actions").iterdir():
        pd.DataFrame(states).to_csv(path, index=False)
    python(GAME)
    assert list(stored("test").pen) == ["down"] * 25 + ["up"] * 34


def test_mouse_at_rest(case, capsys):
    case("mouse_at_rest")
    python(f"{GAME} --reduce sum --name dropped")
    assert "--log-gaps rest" in capsys.readouterr().out
    python(f"{GAME} --reduce sum --log-gaps rest")
    assert len(stored()) == 3 * 59
    log = pd.read_csv("game-actions/take3.csv")
    sums = log.groupby((log.timestamp * 10 + 0.01).astype(int))[["dx", "dy"]].sum().reindex(range(59), fill_value=0)
    np.testing.assert_allclose(stored("test"), sums, atol=1e-3)


@pytest.mark.parametrize("cameras", [("front", "side"), ("side", "front")])
def test_second_camera_stalls(case, cameras, capsys):
    case("second_camera_stalls")
    python("import_data.py videos takes --name d --size 32 --workers 1 --camera {} --second-camera {}".format(*cameras))
    assert re.findall(r"warning: (\S+): .* stands still", capsys.readouterr().out) == [
        "take1/side.mp4",
        "take2/side.mp4",
    ]
    episodes = sum(len(Dataset("data", "d", split).episode_start) - 1 for split in ("train", "test"))
    assert episodes == len(list(Path("takes").iterdir()))


def test_agent_enters_late(case, capsys):
    try:
        weights.download()
    except UserError as error:
        pytest.skip(str(error))
    case("agent_enters_late")
    python("import_data.py videos takes --name d --size 72 --workers 1")
    python("make_masks.py --env d --resolution 512 --box 44 21 55 64")
    assert re.findall(r"(\w)\.mp4 \(--frame", capsys.readouterr().out) == ["c"]  # the twin was not prompted
    masks = stored_masks(Dataset(Path("data"), "d", "train", mask_source="sam"))[0]
    truth = np.concatenate([np.load(f"takes-truth/{name}.npy") for name in "ab"])
    assert masks.any(1).tolist() == truth.any((1, 2)).tolist()
    assert iou(masks, np.packbits(truth).reshape(masks.shape))[masks.any(1)].min() > 0.7


@pytest.mark.parametrize("zero", [20, 0])
def test_play_after_recalibration(case, zero, capsys, monkeypatch):
    monkeypatch.setattr(label_actions, "BLURS", (1 / 8, 1 / 16))
    monkeypatch.setattr(label_actions, "OFFSETS", label_actions.OFFSETS[:2])
    case("play_after_recalibration")
    for path in Path("play-actions").iterdir():
        pd.read_csv(path).add([zero - 20, 0]).to_csv(path, index=False)
    python("import_data.py videos play --name play --size 32 --masks play-masks --actions play-actions --workers 1")
    with pose_code_only():
        label_actions.main(label_actions.Args("d", labels_from=(Path("data/play"),)))
    warnings = re.findall(r"data/play and data/d disagree on (\w+): .* by (\S+)\. ", capsys.readouterr().out)
    assert {name: float(offset) for name, offset in warnings} == pytest.approx({"shoulder": 20} if zero else {}, abs=2)
