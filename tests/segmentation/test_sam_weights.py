"""SAM 2.1 with its real weights, on frames of the simulators."""

import contextlib
import json

import fake_gpu
import numpy as np
import pytest
import torch
from PIL import Image

import make_masks
from common.cli import UserError, write_arrays, write_json
from common.data import Dataset
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from common.sim.experts import load_expert
from lamtools.segmentation import prompts, quality, sam, weights
from make_dataset import play

CPU = torch.device("cpu")


@pytest.fixture(scope="module")
def predictor():
    try:
        weights.download()
    except UserError as error:
        pytest.skip(str(error))
    with fake_gpu.cards(24):  # which --device cpu must leave alone: any kernel on it would fail
        return weights.load_predictor(None, 512, CPU)


@pytest.mark.slow
def test_sam_on_the_cpu_keeps_nothing_on_a_gpu(predictor):
    assert {module.freqs_cis.device for module in predictor.modules() if hasattr(module, "freqs_cis")} == {CPU}


def simulate(data_dir, task, expert, steps):
    """Writes one short episode as both splits. Returns the dataset, and on Meta-World the fingers of the last frame."""
    distractors = DistractorConfig(backgrounds="synthetic", num_videos=1)
    env = make_env(
        task, renders=("distractor",), quality="fast", distractors=distractors, image_size=64, max_steps=steps
    )
    with contextlib.closing(env):
        arrays = play(env, load_expert(task, expert, None), seed=1)
        fingers = env.body_mask(("leftclaw", "leftpad", "rightclaw", "rightpad")) if expert == "scripted" else None
    for split in ("train", "test"):
        write_arrays(data_dir / task / split / "00000.h5", arrays | {"episode_start": np.array([0, steps + 1])})
    meta = {"renders": ["distractor"], "image_size": 64, "action_dim": 0, "shards": {"train": 1, "test": 1}}
    write_json(data_dir / task / "meta.json", meta)
    return Dataset(data_dir, task, "train"), fingers


@pytest.mark.filterwarnings("ignore")  # the package says in every frame that it was built without CUDA
@pytest.mark.slow
def test_the_tracker_finds_the_cheetah_as_the_package_does(predictor, tmp_path):
    dataset, _ = simulate(tmp_path, "cheetah-run", "student", steps=40)
    frames = dataset.load("distractor/observation")[::20]
    boxes = prompts.default_boxes(dataset, ["distractor"])
    masks = sam.segment(predictor, [frames], [boxes], 1)
    assert quality.iou(masks, dataset.load("distractor/mask")[::20]).min() > 0.8

    for t, frame in enumerate(frames):
        Image.fromarray(frame).save(tmp_path / f"{t}.jpg", format="PNG")  # JPEG would change the pixels
    state = predictor.init_state(str(tmp_path))
    predictor.add_new_points_or_box(state, 0, 1, box=boxes[0].astype(np.float32))
    expected = [np.packbits(logits.numpy() > 0) for _, _, logits in predictor.propagate_in_video(state)]
    assert quality.iou(masks, np.stack(expected)).min() > 0.98


@pytest.mark.slow
def test_the_default_prompt_catches_the_fingers(predictor, tmp_path):
    dataset, fingers = simulate(tmp_path, "push", "scripted", steps=10)
    boxes = prompts.default_boxes(dataset, ["distractor"])
    masks = sam.segment(predictor, [dataset.load("distractor/observation")[::10]], [boxes], 1)
    assert np.unpackbits(masks[-1]).reshape(64, 64)[fingers].mean() > 0.7
    assert quality.iou(masks, dataset.load("distractor/mask")[::10]).min() > 0.85


def test_meta_world_masks_begun_with_one_box_keep_it(tmp_path):
    dataset, _ = simulate(tmp_path, "push", "scripted", steps=1)
    box = prompts.usual_box(dataset, ["distractor"]).tolist()
    settings = {"model": weights.MODEL, "checkpoint": None, "resolution": 1024, "box": box}
    write_json(tmp_path / "push/sam.json", settings)
    for split in ("train", "test"):
        write_arrays(tmp_path / "push" / split / "00000.sam.h5", {"distractor/mask": dataset.load("distractor/mask")})
    make_masks.main(make_masks.Args("push", data_dir=tmp_path))
    assert json.loads((tmp_path / "push/sam.json").read_text()) == settings


@pytest.mark.slow
def test_checkpoint_takes_either_format_and_is_strict(predictor, tmp_path, monkeypatch):
    monkeypatch.setattr(weights, "streamline", lambda predictor: None)  # which merges some layers
    state = weights.load_predictor(None, 512, CPU).state_dict()
    torch.save({"model": state}, tmp_path / "meta.pt")
    for path in (tmp_path / "meta.pt", weights.download().resolve()):
        torch.testing.assert_close(weights.read_state_dict(path), state, rtol=0, atol=0)
    state.popitem()
    torch.save({"model": state}, tmp_path / "meta.pt")
    with pytest.raises(UserError, match=r"meta.pt does not hold the weights"):
        weights.load_predictor(tmp_path / "meta.pt", 512, CPU)
