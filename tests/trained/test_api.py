"""docs/api.md works as written, and gives what training computed from the dataset."""

import re
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import h5py
import numpy as np
import planted
import pytest
import tiny_runs
import torch
from checkout import ROOT

import export_latents
import make_masks
import masklam
from common import evaluation
from common.cli import UserError, read_json, write_json
from common.data import normalise, open_split
from lamtools.segmentation.student import Student, save_student
from trained import inference
from trained.inference import TrainedRun

DATA = Path("data/quickstart/cheetah-run")
RUN = Path("runs/masklam/cheetah-run/start-sam/seed1")
FLAGS = f"--data-dir {DATA.parent} --lam-updates 2 --policy-updates 2 --decoder-updates 2 --device cpu --no-compile"
FLAGS += " --probe-size 4"
FRAMES = planted.episode(np.random.default_rng(0), 4, 32, plain=False)["video/observation"]


def train(script: str, flags: str) -> None:
    tiny_runs.run(script, Path(), *FLAGS.split(), *flags.split())


@pytest.fixture(scope="module")
def quickstart(tmp_path_factory) -> Path:
    """Planted data, a segmenter and a run, under the names that the quick start gives them."""
    root = tmp_path_factory.mktemp("api")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(root)
        (planted.write(DATA.parent, train=6, test=2) / "planted").rename(DATA)
        with h5py.File(DATA / "test/00000.h5", "a") as shard:
            shard["distractor"] = h5py.SoftLink("/video")
        torch.manual_seed(0)
        student = Student(32).eval()
        student.head.bias.data -= student(normalise(torch.from_numpy(FRAMES))).median()  # marks half of the pixels
        save_student(student, Path("student.pt"))
        make_masks.main(make_masks.Args(data_dir=DATA.parent, student=Path("student.pt"), device="cpu"))
        train("masklam", f"--mask-source sam --variant {RUN.parent.name} --num-labels 20 100")
    return root


@pytest.fixture(autouse=True)
def workspace(quickstart, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(shutil.copytree(quickstart, tmp_path / "copy"))
    monkeypatch.setattr(inference, "BATCH_SIZE", 7)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")


def first_episode(run: TrainedRun) -> tuple[np.ndarray, np.ndarray]:
    """Its frames, and its latent actions by way of the training code's reader."""
    dataset = open_split(run.args, "test", run.script.FIELDS)
    dataset.offset = getattr(run.args, "offset", 1)
    encode = partial(run.script.encode, run.model, args=run.args)
    z = evaluation.outputs(encode, dataset, run.script.FIELDS, np.arange(25), run.device)
    return dataset.shards[0]["video/observation"], z.numpy()


def test_the_page():
    example, reading, own_masks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/api.md").read_text(), re.DOTALL)[:3]
    names = {}
    exec(reading + example, names)
    _, expected = first_episode(names["run"])
    np.testing.assert_allclose(names["z"], expected, atol=1e-4)
    assert names["actions"].shape == (26, 2)
    assert 0.1 < names["masks"].mean() < 0.9
    exec(own_masks, names)
    np.testing.assert_allclose(names["z"], expected, atol=1e-4)
    assert not np.allclose(names["run"].latent_actions(names["frames"], ~names["masks"]), expected, atol=1e-2)
    assert sys.modules["masklam"] is masklam


@pytest.mark.slow
@pytest.mark.parametrize(("script", "flags"), [("masklam", "--mask-source sam"), ("lapo", tiny_runs.MOTION)])
def test_next_frames_are_the_forward_models_and_follow_z(script, flags):
    train(script, f"--variant tiny --stages lam {flags}")
    run = TrainedRun(f"runs/{script}/cheetah-run/tiny/seed1")
    frames, z = first_episode(run)
    frames = frames[:26]
    batch = open_split(run.args, "test", []).batch(np.arange(25), None, run.script.FIELDS)
    expected = run.model.predict(run.script.model_inputs(batch, run.args), torch.from_numpy(z)).detach()
    predicted = run.next_frames(frames, z)
    assert predicted.dtype == np.uint8
    np.testing.assert_allclose(predicted / 255 - 0.5, expected.movedim(1, -1), atol=0.003)
    assert not np.array_equal(run.next_frames(frames, z + 5), predicted)
    assert run.next_frames(frames[:1], z[:1]).shape == predicted[:1].shape
    for wrong in (z[:3], z[:, :3], z[0]):
        with pytest.raises(UserError, match=r"latent actions of shape \(T or T - 1, 16\)"):
            run.next_frames(frames, wrong)


@pytest.mark.parametrize(("num_labels", "stage"), [(None, "decoder-100"), (20, "decoder-20")])
def test_actions_are_the_trained_policys(num_labels, stage):
    run = TrainedRun(RUN, num_labels=num_labels)
    policy = masklam.Encoder(9, 1, 32, 16)
    policy.load_state_dict(torch.load(RUN / "policy.pt")["model"])
    decoder = masklam.ActionDecoder(16, 2)
    decoder.load_state_dict(torch.load(RUN / f"{stage}.pt")["model"])
    windows = open_split(run.args, "test", []).batch(np.arange(25), None, ["frames"])["frames"]
    expected = decoder(masklam.predict_latents(policy, windows)).clamp(-1, 1).detach()
    np.testing.assert_allclose(run.actions(windows[:, 2]), expected, atol=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize(("script", "flags"), [("laof", "--batch-size 2"), ("lapo_slots", "--slots-updates 1")])
def test_methods_that_need_no_masks(script, flags, folder):
    shutil.copy(folder / "raft.pth", ".")
    train(script, f"--variant tiny --stages lam {flags}")
    run = TrainedRun(f"runs/{script}/cheetah-run/tiny/seed1")
    frames, expected = first_episode(run)
    np.testing.assert_allclose(run.latent_actions(frames), expected, atol=1e-4)
    with pytest.raises(UserError, match="has no predict"):
        run.next_frames(frames, expected)
    with pytest.raises(UserError, match="--stages all"):
        run.actions(frames)
    with pytest.raises(UserError, match="gt masks do not come from a distilled segmenter"):
        run.masks(frames)


def test_linear_lam_loads_its_own_networks():
    train("linear_lam", "--variant tiny --mask-source sam")
    run = TrainedRun("runs/linear_lam/cheetah-run/tiny/seed1")
    frames, expected = first_episode(run)
    np.testing.assert_allclose(run.latent_actions(frames), expected, atol=1e-4)
    error = evaluation.open_loop(run.act, open_split(run.args, "test", []), run.device)
    assert error == pytest.approx(read_json(run.folder / "result.json")["policy-100"], rel=1e-4)
    export_latents.main(export_latents.Args(run.folder, device="cpu"))
    np.testing.assert_allclose(np.load(run.folder / "latents/cheetah-run/test.npz")["z"][:25], expected, atol=1e-4)


def test_only_the_runs_own_segmenter_is_taken_unasked():
    expected = TrainedRun(RUN).latent_actions(FRAMES)
    write_json(DATA / "sam.json", {"distilled": True, "seed": 2})
    with pytest.raises(UserError, match=r"sam\.video\.pt was made with other settings"):
        TrainedRun(RUN).latent_actions(FRAMES)
    shutil.rmtree(DATA)
    with pytest.raises(UserError, match="is missing; pass segmenter="):
        TrainedRun(RUN).latent_actions(FRAMES)
    np.testing.assert_array_equal(TrainedRun(RUN, segmenter="student.pt").latent_actions(FRAMES), expected)


def test_bad_input():
    run = TrainedRun(RUN, num_labels=7)
    for frames in (FRAMES / 255, FRAMES[0], FRAMES[:1], FRAMES.transpose(0, 3, 1, 2)):
        with pytest.raises(UserError, match=r"takes uint8 frames of shape \(T, 32, 32, 3\)"):
            run.latent_actions(frames)
    with pytest.raises(UserError, match="takes bool or integer masks"):
        run.latent_actions(FRAMES, FRAMES[..., 0] / 255)
    with pytest.raises(UserError, match="takes uint8 frame stacks"):
        run.act(torch.from_numpy(FRAMES[None]))
    with pytest.raises(UserError, match=r"only for \[20, 100\]"):
        run.actions(FRAMES)


def test_incomplete_runs():
    shutil.copy(RUN / "policy.pt", RUN / "lam.pt")
    with pytest.raises(UserError, match=r"lam\.pt does not hold the weights"):
        TrainedRun(RUN)
    write_json(RUN / "result.json", read_json(RUN / "result.json") | {"no_weights": "the reason"})
    with pytest.raises(UserError, match=r"^\S+ was converted without its weights: the reason$"):
        TrainedRun(RUN)


@pytest.mark.slow
def test_the_callers_settings_stay(monkeypatch):
    program = f"""
import signal, matplotlib, torch
signal.signal(signal.SIGINT, signal.default_int_handler)
matplotlib.use("svg")
state = torch.get_rng_state()
from trained.inference import TrainedRun
TrainedRun("{RUN}").actions(torch.zeros(1, 32, 32, 3, dtype=torch.uint8))
assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
assert matplotlib.get_backend() == "svg"
assert torch.get_float32_matmul_precision() == "highest"
assert torch.equal(torch.get_rng_state(), state)
"""
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    subprocess.run([sys.executable, "-c", program], check=True)
