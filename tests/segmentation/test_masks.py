"""make_masks.py and SAM 2.1's tracker, with the real hiera-tiny network and random weights."""

from __future__ import annotations

import json
import re
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import torch
from kills import kill_while_writing
from PIL import Image
from torch import nn
from torch.utils._pytree import tree_leaves

import make_masks
from common import advice
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset, open_split
from lamtools.segmentation import sam, weights
from lamtools.segmentation.prompts import usual_box
from lamtools.segmentation.student import Student, save_student

build_sam = pytest.importorskip("sam2.build_sam", reason="sam2 is not installed")

CPU = torch.device("cpu")
SIZE = 64  # of a frame, and at which SAM sees it: a tenth of a second on a CPU
BOX = (13, 24, 54, 50)


def scene(length: int, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Frames uint8 (length, 64, 64, 3) of a square that moves over a texture, and its masks, bool (length, 64, 64)."""
    rng = np.random.default_rng(seed)
    texture = rng.integers(0, 256, (8, 8, 3), np.uint8).repeat(8, 0).repeat(8, 1)
    frames = np.stack([np.roll(texture, t, 1) for t in range(length)])
    masks = np.zeros((length, SIZE, SIZE), bool)
    for t in range(length):
        masks[t, 20:44, 10 + t : 34 + t] = True
        frames[t][masks[t]] = rng.integers(0, 256, 3)
    return frames, masks


def write_set(folder: Path, files: dict[str, list[list[int]]], renders: list[str], with_masks: bool = True) -> None:
    """Writes a data set of scenes; files: the episodes' lengths in each file of each split."""
    for split, lengths in files.items():
        for number, episodes in enumerate(lengths):
            arrays: dict[str, np.ndarray] = {"episode_start": np.cumsum([0, *episodes])}
            for i, render in enumerate(renders):
                scenes = [
                    scene(length, seed=100 * number + 10 * episode + i) for episode, length in enumerate(episodes)
                ]
                frames, masks = (np.concatenate(each) for each in zip(*scenes))
                arrays[f"{render}/observation"] = frames
                if with_masks:
                    arrays[f"{render}/mask"] = np.packbits(masks.reshape(len(masks), -1), axis=1)
            write_arrays(folder / split / f"{number:05d}.h5", arrays)
    shards = {split: len(lengths) for split, lengths in files.items()}
    write_json(folder / "meta.json", {"renders": renders, "image_size": SIZE, "action_dim": 0, "shards": shards})


@pytest.fixture(scope="module")
def package() -> nn.Module:
    """The package's predictor, with random weights for which the object is there in all frames."""
    torch.manual_seed(0)
    config = build_sam.HF_MODEL_ID_TO_FILENAMES[weights.MODEL][0]
    size = [f"++model.image_size={SIZE}"]
    predictor = build_sam.build_sam2_video_predictor(config, device="cpu", hydra_overrides_extra=size)
    predictor.obj_ptr_tpos_proj.weight.data *= 30  # else how long ago something was would hardly matter
    return predictor


@pytest.fixture(scope="module")
def checkpoint(package: nn.Module, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("weights") / "random.pt"
    torch.save({"model": package.state_dict()}, path)
    return path


def package_logits(package: nn.Module, frames: np.ndarray, folder: Path) -> torch.Tensor:
    """Logits (L, H, W) by the package's own way: a folder of images, `init_state` and `propagate_in_video`."""
    folder.mkdir()
    for t, frame in enumerate(frames):
        Image.fromarray(frame).save(folder / f"{t}.jpg", format="PNG")  # JPEG would change the pixels
    state = package.init_state(str(folder))
    package.add_new_points_or_box(state, 0, 1, box=np.array(BOX, np.float32))
    return torch.stack([logits[0, 0] for _, _, logits in package.propagate_in_video(state)])


@pytest.mark.filterwarnings("ignore")  # the package says in every frame that it was built without CUDA
@pytest.mark.slow
def test_episodes_side_by_side_get_the_masks_of_the_package(package, checkpoint, tmp_path):
    """Of lengths below and above the 16 frames that the tracker remembers."""
    episodes = [scene(length, seed)[0] for seed, length in enumerate((17, 6, 22))]
    expected = torch.cat([package_logits(package, frames, tmp_path / str(i)) for i, frames in enumerate(episodes)])
    assert expected.amin((1, 2)).max() < 0 < expected.amax((1, 2)).min()  # some of each picture is inside
    predictor = weights.load_predictor(checkpoint, SIZE, CPU)
    masks = sam.segment(predictor, episodes, np.tile(BOX, (3, 1)), side_by_side=2)
    certain = expected.abs() > 1e-5  # the others depend on rounding
    wrong = np.unpackbits(masks, axis=1).reshape(expected.shape) != (expected > 0).numpy()
    assert not (wrong & certain.numpy()).any() and certain.float().mean() > 0.99


@pytest.mark.slow
@pytest.mark.parametrize("resolution", [64, 448])  # with padded windows, and with whole ones
def test_the_streamlined_networks_compute_what_the_package_does(checkpoint, resolution, monkeypatch):
    predictors = [weights.load_predictor(checkpoint, resolution, CPU)]
    monkeypatch.setattr(weights, "streamline", lambda predictor: None)
    predictors.append(weights.load_predictor(checkpoint, resolution, CPU))
    frames = torch.from_numpy(scene(2 if resolution == SIZE else 1, seed=0)[0])
    tokens = (resolution // 16) ** 2
    memory = torch.randn(2, 2 * tokens + 8, 2, 64)
    outputs = []
    with torch.inference_mode():
        for predictor in predictors:
            levels, positions, _ = sam.Tracker(predictor, np.array([BOX]), SIZE, 1).encode(frames)
            current, position = (each[-1].expand(-1, 2, -1) for each in (levels, positions))
            outputs.append([*levels, predictor.memory_attention(current, memory[0], position, memory[1], 8)])
    torch.testing.assert_close(*outputs, atol=1e-4, rtol=1e-4)


@pytest.mark.slow
def test_the_trackers_memory_does_not_grow_with_the_episode(checkpoint):
    tracker = sam.Tracker(weights.load_predictor(checkpoint, SIZE, CPU), np.array([BOX]), SIZE, 21)
    memory = []
    for frame in scene(20, seed=0)[0]:
        tracker.step(torch.from_numpy(frame[None]))
        memory.append(sum(tensor.nbytes for tensor in tree_leaves(tracker.memory)))
    assert memory[0] < memory[5] < memory[16] == memory[19]


def test_frames_are_resized_as_the_package_resizes_them(checkpoint):
    """Pillow calculates with whole numbers: some pixels differ by a level."""
    tracker = sam.Tracker(weights.load_predictor(checkpoint, 128, CPU), np.array([BOX]), SIZE, 1)
    frame = scene(1, seed=0)[0][0]
    found = (tracker.prepare(torch.from_numpy(frame[None])) * tracker.std + tracker.mean)[0].movedim(0, -1) * 255
    difference = np.abs(found.numpy() - np.asarray(Image.fromarray(frame).resize((128, 128)), np.float32))
    assert difference.max() < 1.01 and difference.mean() < 0.01


def test_sam_loads_inside_a_hydra_program_and_leaves_it_its_configs(checkpoint, tmp_path):
    import hydra

    (tmp_path / "mine.yaml").write_text("env: push\n")
    with mock.patch.dict(hydra.core.singleton.Singleton._instances):
        hydra.core.global_hydra.GlobalHydra.instance().clear()
        with hydra.initialize_config_dir(str(tmp_path), version_base=None):
            assert weights.load_predictor(checkpoint, SIZE, torch.device("cpu")).image_size == SIZE
            assert hydra.compose("mine").env == "push"


def test_weights_that_cannot_be_had_end_in_one_line(tmp_path, monkeypatch):
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path))
    with pytest.raises(UserError, match=r"get it from https://\S+, and add --checkpoint model.safetensors"):
        weights.load_predictor(None, SIZE, CPU)
    torch.save({"model": {"other": torch.zeros(1)}}, tmp_path / "other.pt")
    with pytest.raises(UserError, match=r"other.pt does not hold the weights of .*; its file is sam2.1_hiera_tiny.pt"):
        weights.load_predictor(tmp_path / "other.pt", SIZE, CPU)


FILES = {"train": [[3, 1], [2]], "test": [[2]]}


def masks_of(data_dir: Path, env: str, split: str, source: str) -> np.ndarray:
    """What a method gets: masks (T, 64, 64) of all frames."""
    dataset = Dataset(data_dir, env, split, mask_source=source)
    packed = dataset.read("masks", np.arange(dataset.shard_start[-1])[:, None])[:, 0]
    return np.unpackbits(packed.numpy(), axis=1).reshape(-1, SIZE, SIZE)


@pytest.mark.slow
def test_a_killed_run_goes_on_to_the_same_bytes(checkpoint, tmp_path, capsys):
    one, other = tmp_path / "one", tmp_path / "other"
    write_set(one / "cheetah-run", FILES, ["clean", "distractor"])
    shutil.copytree(one, other)
    flags = f"--data-dir {one} --checkpoint {checkpoint} --resolution {SIZE} --device cpu"
    kill_while_writing("make_masks.py", flags.split(), tmp_path, "0*.sam.h5", after=1)
    (finished,) = one.rglob("0*.sam.h5")  # of three
    written = finished.stat().st_mtime_ns
    args = make_masks.Args(checkpoint=checkpoint, resolution=SIZE, device="cpu", data_dir=one)
    make_masks.main(args)
    assert finished.stat().st_mtime_ns == written  # it is not made again
    assert "worst episode" in capsys.readouterr().out
    make_masks.main(replace(args, data_dir=other))
    assert re.search(r"Tracking 16 frames will take .* With --distill", capsys.readouterr().out)
    masks = sorted(path.relative_to(one) for path in one.rglob("0*.sam.h5"))
    assert len(masks) == 3 and all((one / path).read_bytes() == (other / path).read_bytes() for path in masks)
    assert (one / "cheetah-run/sam.png").exists()

    with pytest.raises(UserError, match=r"box was \[.*\], is \[1.0, 2.0, 30.0, 40.0\]"):
        make_masks.main(replace(args, box=(1, 2, 30, 40)))


@pytest.mark.slow
def test_a_render_is_added_later_under_the_same_name(checkpoint, tmp_path):
    """Nothing changes that runs on the first render have mapped or recorded."""
    folder = tmp_path / "cheetah-run"
    write_set(folder, {"train": [[2]], "test": [[1]]}, ["clean", "distractor"])
    args = make_masks.Args(checkpoint=checkpoint, resolution=SIZE, data_dir=tmp_path, render="distractor", box=BOX)
    make_masks.main(args)
    first = {path: path.stat().st_mtime_ns for path in (folder / "sam.json", *folder.glob("*/*.sam.h5"))}
    run = SimpleNamespace(data_dir=tmp_path, env="cheetah-run", distractors=False, mask_source="gt+sam", quick=False)
    with pytest.raises(UserError, match=r"no sam masks of the clean frames; .*--render clean` \(SAM on [^`]*$"):
        open_split(run, "train", ["masks"])
    save_student(Student(SIZE), tmp_path / "student.pt")
    with pytest.raises(UserError, match="the distractor masks are tracked; distilled ones need another --name"):
        make_masks.main(make_masks.Args(data_dir=tmp_path, render="clean", student=tmp_path / "student.pt"))

    make_masks.main(replace(args, render="both"))
    assert first == {path: path.stat().st_mtime_ns for path in first}
    predictor = weights.load_predictor(checkpoint, SIZE, CPU)
    for render in ("clean", "distractor"):
        dataset = Dataset(tmp_path, "cheetah-run", "train", render=render, mask_source="sam")
        expected = sam.segment(predictor, [dataset.load(f"{render}/observation")], np.array([BOX]), 1)
        assert np.array_equal(dataset.read("masks", np.array([[0, 1]]))[0], expected)
        assert dataset.meta["sam masks"] == read_json(folder / "sam.json") | {"render": render}
    with pytest.raises(UserError, match=r"box was .* delete \S+sam@clean.h5"):
        make_masks.main(replace(args, render="clean", box=(1, 2, 30, 40)))


def test_compile_reaches_the_networks_that_track(checkpoint, tmp_path, monkeypatch):
    write_set(tmp_path / "cheetah-run", {"train": [[2]], "test": [[1]]}, ["distractor"])
    calls = []

    def counting(function, **options):
        return lambda *args, **kwargs: calls.append(type(function.__self__).__name__) or function(*args, **kwargs)

    monkeypatch.setattr(torch, "compile", counting)
    args = make_masks.Args(checkpoint=checkpoint, resolution=SIZE, data_dir=tmp_path, compile=True)
    make_masks.main(args)
    assert sorted(calls) == ["ImageEncoder"] * 3 + ["MemoryAttention"]
    with pytest.raises(UserError, match="--compile is for tracking every frame"):
        make_masks.main(replace(args, distill=True))


@pytest.mark.parametrize(
    ("flags", "frames", "device", "compiles"),
    [
        ("", 10**7, "cuda", True),
        ("", 1000, "cuda", False),
        ("", 10**7, "cpu", False),
        ("--no-compile", 10**7, "cuda", False),
        ("--compile false", 10**7, "cuda", False),
        ("--compile", 1000, "cpu", True),
    ],
)
def test_long_tracking_on_a_gpu_compiles_unless_that_is_refused(flags, frames, device, compiles):
    assert make_masks.should_compile(make_masks.parse_args(flags.split()), frames, device) is compiles


def test_estimates_count_the_boxes(tmp_path, monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    for env, hours in (("cheetah-run", 10), ("push", 30)):
        text = advice.make_masks(tmp_path / env, "sam", "distractor", 3_294_000, 64, needs_box=False)
        assert f"about {hours} hours on an A100" in text


def test_the_usual_box_is_around_the_agent(tmp_path):
    write_set(tmp_path / "cheetah-run", FILES, ["clean", "distractor"])
    dataset = Dataset(tmp_path, "cheetah-run", "train")
    assert usual_box(dataset, ["clean", "distractor"]).tolist() == [10 - 2, 20 - 2, 34 + 2, 44 + 2]


def test_each_episode_of_recorded_videos_may_have_a_box(checkpoint, tmp_path):
    write_set(tmp_path / "own", FILES, ["video"], with_masks=False)
    args = make_masks.Args("own", checkpoint=checkpoint, resolution=SIZE, device="cpu", data_dir=tmp_path)
    with pytest.raises(UserError, match=r"where is the agent.*--box X0 Y0 X1 Y1, or --boxes FILE"):
        make_masks.main(args)
    boxes = {"train": [[0, 0, 8, 8], [10, 12, 30, 28], [40, 30, 64, 64]], "test": [[5, 5, 20, 20]]}
    (tmp_path / "boxes.json").write_text(json.dumps(boxes))
    make_masks.main(replace(args, boxes=tmp_path / "boxes.json"))
    dataset = Dataset(tmp_path, "own", "train")
    frames = dataset.shards[1]["video/observation"]
    predictor = weights.load_predictor(checkpoint, SIZE, CPU)
    expected = sam.segment(predictor, [frames], np.array(boxes["train"][2:]), side_by_side=1)
    assert np.array_equal(dataset.open_files(".sam")[1]["video/mask"], expected)


def test_own_masks_are_taken_or_refused(tmp_path, capsys):
    write_set(tmp_path / "cheetah-run", FILES, ["distractor"])
    args = make_masks.Args(name="mine", import_dir=tmp_path / "given", data_dir=tmp_path)
    for split in ("train", "test"):  # the simulator's, as images
        ends = Dataset(tmp_path, "cheetah-run", split).episode_start[1:-1]
        for episode, masks in enumerate(np.split(masks_of(tmp_path, "cheetah-run", split, "gt"), ends)):
            folder = tmp_path / "given" / split / "distractor" / f"{episode:05d}"
            folder.mkdir(parents=True)
            for t, mask in enumerate(masks):
                Image.fromarray(mask * np.uint8(255)).save(folder / f"{t}.png")
    last = tmp_path / "given/test/distractor/00000"
    masks = masks_of(tmp_path, "cheetah-run", "test", "gt")
    shutil.rmtree(last)
    for wrong, message in (
        (None, f"neither {last}.npy nor a folder"),
        (masks[1:], r"00000 has masks of shape \(1, 64, 64\); the episode's is \(2, 64, 64\)"),
        (0 * masks, "all masks for .* are empty"),
    ):
        if wrong is not None:
            np.save(f"{last}.npy", wrong)
        with pytest.raises(UserError, match=message):
            make_masks.main(args)
    np.save(f"{last}.npy", masks)
    make_masks.main(args)
    assert capsys.readouterr().out.count("mIoU with the simulator's 1.000") == 2
    for split in ("train", "test"):
        mine, truth = (masks_of(tmp_path, "cheetah-run", split, source) for source in ("mine", "gt"))
        assert np.array_equal(mine, truth)
    corrected = np.roll(masks, 3, axis=1)
    np.save(f"{last}.npy", np.where(corrected, 7, 2 * masks))
    make_masks.main(replace(args, mask_labels=("7", "255")))
    assert np.array_equal(masks_of(tmp_path, "cheetah-run", "test", "mine"), corrected)
