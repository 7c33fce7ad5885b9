"""Masks are empty while the agent is away, and the reports do not blame the masks of an agent that enters."""

from pathlib import Path

import numpy as np
import pytest
import torch
from checkout import ROOT

import make_masks
from common import media
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset
from lamtools.segmentation import distill, quality, scenery, weights
from lamtools.segmentation.frame_prompts import FrameId
from lamtools.segmentation.teacher import Labels

G1 = ROOT.parent / "shared/lerobot/g1-bottle"


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(frames, starts, **arrays):
    meta = {"renders": ["video"], "image_size": frames.shape[1], "action_dim": 0, "shards": {"train": 1, "test": 1}}
    write_json(Path("data/d/meta.json"), meta)
    for split in ("train", "test"):
        write_arrays(Path(f"data/d/{split}/00000.h5"), {"video/observation": frames, "episode_start": starts} | arrays)


def prepare(flags):
    args = make_masks.parse_args(f"--env d --device cpu --no-align --distill {flags}".split())
    strategy = make_masks.choose_strategy(args, make_masks.open_splits(args, "video"), ["video"])
    return args, strategy, make_masks.get_carriers(args, strategy, ["video"])["video"]


def test_only_parts_that_look_like_known_scenery_are_dropped():
    def features(kinds):
        return [torch.eye(4)[torch.tensor(kinds * 7)][:, None]], [], [(7, 7)]

    wall, agent, cable, unknown = range(4)
    prompted = [agent, wall, cable, wall, wall, wall, wall]
    examples = scenery.examples_of(features(prompted), (torch.tensor(prompted) == agent).expand(7, 7))
    later = [agent, wall, unknown, wall, cable, wall, agent]  # a fixed base, and a cable that was moved
    masks = (torch.tensor(later) != wall).expand(1, 7, 7)
    kept = scenery.without_scenery(masks, scenery.looks_like_scenery(features(later), [examples], 7))
    assert kept[0].tolist() == [[kind in (agent, unknown) for kind in later]] * 7


@pytest.mark.slow
@pytest.mark.skipif(not G1.exists(), reason="needs real recordings")
def test_a_real_hand_that_enters_beside_its_idle_twin():
    try:
        weights.download()
    except UserError as error:
        pytest.skip(str(error))
    videos = sorted(G1.rglob("*.mp4"))
    whole = [*media.frames_at(videos[30], [3.5]), *media.frames_at(videos[0], [0, 6])]
    frames = np.stack([media.as_square(frame[:, :170], 128, "squash") for frame in whole])
    write(frames, [0, 1, 3])
    predictor = weights.load_predictor(None, 512, torch.device("cpu"))

    def masks(flags, clip):
        carrier = prepare(f"{flags} --frame train:0 --box 78 48 128 101")[2]
        return np.unpackbits(carrier.segment(predictor, [clip], 1)).reshape(-1, 128, 128)

    away, entered = masks("", frames[1:])
    assert not away.any() and entered[:, 70:].sum() > 500 and not entered[:, :60].any()
    assert masks("--no-drop-scenery", frames[1:2]).any()
    assert not masks("--frame train:1:1 --empty", frames[2:]).any()  # the user's word counts


def test_masks_resume_as_they_began_and_labels_are_not_shared():
    write(np.zeros((4, 8, 8, 3), np.uint8), [0, 2, 4])
    args, strategy, former = prepare("--box 1 1 5 5 --no-drop-scenery")
    assert list(strategy.settings) == ["carried", "prompts"]  # as releases wrote them
    make_masks.begin(args, ["video"], strategy.settings)
    Path("data/d/sam.video.pt").touch()
    _, strategy, resumed = prepare("--box 1 1 5 5")
    assert strategy.settings == read_json(Path("data/d/sam.json"))
    assert former.digest() == resumed.digest() != prepare("--box 1 1 5 5 --name new")[2].digest()


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--frame train:1 --empty", "needs another --frame"),
        ("--box 1 1 5 5 --empty", "is --empty, but has a --box"),
        ("--box 1 1 5 5 --frame train:1 --negative-click 2 2", "add --empty"),
        ("--box 1 1 5 5 --frame train:1 --empty --no-drop-scenery", "does not combine"),
    ],
)
def test_mistakes_with_empty_frames(flags, message):
    write(np.zeros((4, 8, 8, 3), np.uint8), [0, 2, 4])
    with pytest.raises(UserError, match=message):
        prepare(flags)


@pytest.mark.parametrize(
    ("areas", "prompted", "warns"),
    [
        ([0, 4, 4, 30], [], False),  # the agent enters
        ([4, 4, 4, 30], [FrameId("train", 0, 3)], False),  # the large mask is the prompted one
        ([4, 4, 4, 30], [FrameId("train", 0, 0)], True),
    ],
)
def test_the_whole_agent_is_not_oversized(areas, prompted, warns):
    masks = np.packbits(np.arange(64) < np.array(areas * 2)[:, None], axis=1)
    write(np.zeros((8, 8, 8, 3), np.uint8), [0, 4, 8], **{"video/mask": masks})
    assert bool(quality.report_oversized([Dataset(Path("data"), "d", "train")], prompted)) == warns


@pytest.mark.parametrize(("in_view", "ignored"), [(16, 4), (4, 0)])
def test_the_first_student_does_not_ignore_a_rare_agent(in_view, ignored, monkeypatch):
    calls = []
    monkeypatch.setattr(distill, "fit", lambda *args: calls.append(args))
    masks = (torch.arange(16) < in_view)[:, None, None].expand(16, 8, 8)
    labels = Labels(torch.zeros(16, 8, 8, 3, dtype=torch.uint8), masks, torch.zeros(16, dtype=torch.bool))
    distill.train_student(labels, 5, 1, torch.device("cpu"))
    assert calls[0][-1] == ignored
