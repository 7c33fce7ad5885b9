"""--policy-mask, --pretrain-encoder and --censored-loss: the policy for the Control Suite's distractors."""

import shutil
from dataclasses import replace
from unittest import mock

import h5py
import numpy as np
import planted
import pytest
import tiny_runs
import torch
from checkout import ROOT
from tiny_runs import CLIPS, MASKED

import masklam
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset
from common.masks import iou
from lamtools.segmentation.student import Student, save_student
from laptop_recipe import cloning
from laptop_recipe.foreground import Foreground, with_masks_of
from laptop_recipe.latents import Latents
from laptop_recipe.policy import HistoryPolicy
from trained.control import Controller
from trained.inference import TrainedRun

CPU = torch.device("cpu")
FLOOR = (20, 40, 70)


def write_scenes(folder):
    """The planted square above a floor. Each episode's sky has one of four colors, and actions are the position."""
    data_dir = planted.write(folder / "data", train=40, test=4, size=16, plain=True, shards=1)
    for path in data_dir.glob("planted/*/*.h5"):
        with h5py.File(path, "r+") as file:
            frames, action = file["video/observation"][:], file["action"][:]
            masks = np.unpackbits(file["video/mask"][:], axis=1).reshape(-1, 16, 16, 1)
            scenes = np.empty_like(frames)
            scenes[:] = (100 + 16 * (np.arange(len(frames)) // 26 % 4))[:, None, None, None]
            scenes[:, 12:] = FLOOR
            file["video/observation"][:] = np.where(masks, frames, scenes)
            file["action"][:] = np.nan_to_num(np.roll(action, 1, axis=0)) + 0 * action
    return data_dir


def clone(folder, data_dir, flags):
    words = f"--env planted --data-dir {data_dir} --variant x {CLIPS} {MASKED} {flags}"
    tiny_runs.run("baselines.bc", folder, *words.split())
    return folder / "runs/bc/planted/x/seed1"


@pytest.fixture(scope="module")
def scenes(tmp_path_factory):
    return write_scenes(tmp_path_factory.mktemp("scenes"))


@pytest.fixture(scope="module")
def finished(scenes):
    return clone(scenes.parent, scenes, "--num-labels 1000 --policy-updates 100 --policy-lr 3e-3")


def test_it_learns_and_brings_its_segmenter_along(finished, scenes, tmp_path):
    assert read_json(finished / "result.json")["policy-1000"]["open_loop"] < 0.2
    test_set = Dataset(scenes, "planted", "test")
    frames, true = test_set.read("frames", np.arange(20)[None])[0].numpy(), test_set.rows["action"][:20]
    shutil.copytree(finished, tmp_path / "run", ignore=shutil.ignore_patterns("segmenter.pt", "policy-encoder-*"))
    controller = Controller(tmp_path / "run", "cpu")
    assert np.square([controller(frame) for frame in frames] - true).mean() < 0.2 * true.var()


def test_the_head_trains_on_a_frozen_encoder(finished):
    first, second = (torch.load(finished / f"{stage}-1000.pt")["model"] for stage in ("policy-encoder", "policy"))
    encoder = [name for name in second if name.startswith("encoder.")]
    assert encoder and all(first[name].equal(second[name]) for name in encoder)
    assert first["encoder.0.layers.0.num_batches_tracked"] == 100


def test_it_sees_the_agent_and_the_floor_but_not_the_sky(finished, scenes):
    dataset, foreground = Dataset(scenes, "planted", "train"), Foreground().eval()
    segmented = foreground.fit(dataset, finished / "segmenter.pt", None)
    index = np.arange(104)[None]
    frames = dataset.read("frames", index)
    known = cloning.with_masks(segmented, index)
    seen = foreground(known, [0, 0, 16, 16])[0].movedim(1, -1)
    is_agent, is_floor = known[0, ..., 3].bool(), (frames[0] == torch.tensor(FLOOR)).all(-1)
    true = np.unpackbits(dataset.read("masks", index).numpy(), axis=-1).reshape(-1, 16, 16).astype(bool)
    assert iou(is_agent.numpy(), true).mean() > 0.9
    torch.testing.assert_close(seen[..., :3], frames[0] * is_agent[..., None] / 255)
    assert seen[is_floor][:, 3].min() > 0.4 and not seen[~is_floor & ~torch.from_numpy(true)][:, 3].any()
    # In rollouts it finds the same itself.
    assert (foreground(frames, [2, 4, 8, 8])[0].movedim(1, -1) != seen[:, 2:10, 4:12]).float().mean() < 1e-3


def test_training_takes_the_segmenters_masks_not_the_datasets(scenes, tmp_path):
    blind = Student(16)
    torch.nn.init.constant_(blind.head.bias, -1e6)
    save_student(blind, tmp_path / "segmenter.pt")
    dataset, index = Dataset(scenes, "planted", "train"), np.arange(5)[None]
    assert not Foreground().fit(dataset, tmp_path / "segmenter.pt", None).read("masks", index).any()
    assert dataset.read("masks", index).any()


def test_label_budgets_share_the_segmenters_masks(scenes, tmp_path):
    with mock.patch("laptop_recipe.foreground.with_masks_of", wraps=with_masks_of) as segment:
        run_dir = clone(tmp_path, scenes, "--num-labels 50 100 --policy-updates 2")
    assert {"policy-50", "policy-100"} <= read_json(run_dir / "result.json").keys()
    assert segment.call_count == 1


@pytest.mark.parametrize("is_relit", [False, True])
def test_distilled_masks_bring_their_student(is_relit, tmp_path):
    data_dir = planted.write(tmp_path / "data", train=4, test=1, size=16, shards=1)
    for path in list(data_dir.glob("planted/*/00000.h5")):
        with h5py.File(path) as file:
            write_arrays(path.with_suffix(".sam.h5"), {"video/mask": file["video/mask"][:]})
    write_json(data_dir / "planted/sam.json", {"distilled": True, "relit": is_relit})
    save_student(student := Student(16), data_dir / "planted/sam.video.pt")
    run_dir = clone(tmp_path, data_dir, "--mask-source sam --policy-updates 2")
    weights = torch.load(run_dir / "policy-100.pt")["model"]
    is_the_students = all(weights[f"foreground.segmenter.{name}"].equal(v) for name, v in student.state_dict().items())
    assert is_the_students != is_relit and (run_dir / "segmenter.pt").exists() == is_relit


def test_a_rollout_encodes_each_frame_once():
    torch.manual_seed(0)
    args = masklam.Args(history=4, policy_mask=True, level_frames=True, encoder="patch", policy_scale=1)
    policy, counts = HistoryPolicy(args, [0, 0, 16, 16], 2, masklam.ActionDecoder).eval(), []
    torch.nn.init.constant_(policy.foreground.segmenter.head.bias, 100)  # so that it sees everything
    video, window = torch.randint(256, (2, 12, 16, 16, 3), dtype=torch.uint8), torch.empty(2, 4, 16, 16, 3).byte()
    expected = policy(video).detach()
    policy.encoder.register_forward_hook(lambda module, inputs, output: counts.append(len(output)))
    for start in (0, 1, 2, 7, 8):  # the jump is a new episode
        window[:] = video[:, start : start + 4]  # a caller may reuse its buffer
        torch.testing.assert_close(policy.act(window), expected[:, start], atol=1e-4, rtol=0)
    assert counts == [8, 2, 2, 8, 2]


def test_a_label_budget_gives_the_same_policy_alone_and_after_another(scenes, tmp_path_factory):
    weights = []
    for budgets in ("100", "50 100"):
        run_dir = clone(tmp_path_factory.mktemp("budgets"), scenes, f"--policy-updates 3 --num-labels {budgets}")
        weights.append(Controller(run_dir, "cpu", num_labels=100)._act.network.state_dict())
    torch.testing.assert_close(*weights, rtol=0, atol=0)


@pytest.mark.slow
def test_training_prepares_each_frame_once_and_sees_what_a_rollout_sees(scenes, tmp_path, monkeypatch):
    prepare, seen = HistoryPolicy.prepare, []

    def noting(self, frames):
        seen.extend([frames.shape[:2].numel()] if frames.shape[-1] == 4 else [])
        return prepare(self, frames)

    monkeypatch.setattr(HistoryPolicy, "prepare", noting)
    with mock.patch("common.run.outputs.store"):
        run_dir = clone(tmp_path, scenes, "--policy-updates 30 --num-labels 50 100")
    dataset = Dataset(scenes, "planted", "train")
    assert sum(seen) == dataset.shard_start[-1] + 1  # the first frame also tells the shape

    policy = Controller(run_dir, "cpu", script=ROOT / "baselines/bc.py")._act.network  # the run has stored no outputs
    index = np.array([[0, 700, 27]])
    stored = cloning.prepared(policy.prepare, dataset, tmp_path, CPU).read("frames", index)
    torch.testing.assert_close(cloning.from_bytes(stored), policy.prepare(cloning.with_masks(dataset, index)))
    with pytest.raises(UserError, match="values from 0 to 1"):
        cloning.prepared(lambda frames: policy.prepare(frames) - 0.5, dataset, tmp_path, CPU)


def test_a_shift_of_prepared_inputs_does_not_bring_the_floor_to_the_top(scenes):
    dataset = Dataset(scenes, "planted", "train")
    for policy_mask in (False, True):
        args = masklam.Args(history=1, clip_steps=1, policy_shift=1, batch_size=50, policy_mask=policy_mask)
        frames = next(cloning.clips(dataset, dataset.rows["action"], args, CPU, start=0))["frames"]
        assert (frames[:, 0, 0] == torch.tensor(FLOOR)).all(-1).any() != policy_mask


def test_frozen_codes_and_nearby_actions_stay_in_their_episode(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    numbers = np.arange(dataset.shard_start[-1], dtype=np.float32)[:, None]
    numbers[:26] = numbers[dataset.episode_start[1:] - 1] = np.nan  # the first episode has no labels
    assert cloning.nearby_actions(dataset, numbers)[29].tolist() == [29, 26, 26, 27, 28, 30, 31, 33, 37]
    args = masklam.Args(history=3, batch_size=500)
    batch = next(cloning.frozen_codes(lambda frames: frames.flatten(2), dataset, numbers, args, CPU)(start=0))
    t, order = batch["action"].flatten().long().sort()
    assert t.min() >= 26 and (t % 26 == 0).any()
    index = np.maximum(t.numpy()[:, None] + np.arange(-2, 1), t.numpy()[:, None] // 26 * 26)
    assert batch["codes"][order].equal(dataset.read("frames", index).flatten(2))


@pytest.mark.slow
def test_a_methods_run_acts_alike_on_a_video_and_frame_by_frame(scenes, tmp_path):
    short = "--lam-updates 2 --decoder-updates 2 --policy-updates 20"
    words = f"--env planted --data-dir {scenes} --variant x {tiny_runs.DECODE_FIRST} {MASKED} {short}"
    tiny_runs.run("lapo", tmp_path, *words.split())
    run_dir = tmp_path / "runs/lapo/planted/x/seed1"
    frames = Dataset(scenes, "planted", "test").read("frames", np.arange(11)[None])[0].numpy()
    controller = Controller(run_dir, "cpu")
    actions = TrainedRun(run_dir, "cpu").actions(frames)
    np.testing.assert_allclose([controller(frame) for frame in frames], actions, atol=1e-3)


def test_the_presets_policy_mask_yields_to_a_dataset_without_masks(tmp_path, capsys):
    folder = (planted.write(tmp_path, train=2, test=2) / "planted").rename(tmp_path / "cheetah-run")
    for path in folder.glob("*/*.h5"):
        with h5py.File(path, "r+") as file:
            del file["video/mask"]
    preset = replace(masklam.defaults("cheetah-run", False, True), data_dir=tmp_path)
    cloning.check(replace(preset, crop=False, history=3, policy_batch_size=None), False, "--decode-first")
    for needing in (preset, replace(preset, crop=False, laptop=False)):
        with pytest.raises(UserError, match="has no gt masks"):
            cloning.open_train_split(needing, ["frames"])
    preset.crop = False
    cloning.open_train_split(preset, ["frames"])
    assert not preset.policy_mask and "--no-policy-mask" in capsys.readouterr().out


@pytest.mark.parametrize("is_censored", [False, True])
def test_the_decoders_censored_loss_ignores_overshooting(is_censored, data_dir):
    class Overshoot(torch.nn.Linear):
        def forward(self, z):
            return 0 * super().forward(z) + 3

    def train(run, args, stage, model, loss, batches):
        losses.append(loss({"z": next(batches(start=0))["z"], "action": torch.ones(args.batch_size, 2)})["loss"])

    losses, dataset = [], Dataset(data_dir, "planted", "train")
    latents = Latents(lambda batch: batch["action"], dataset, ["action"], CPU)
    stages = masklam.recipe.stages(Overshoot, masklam.orthogonal_init, train, masklam.decoder_loss)
    stages.decode_videos(mock.Mock(), masklam.Args(censored_loss=is_censored), 50, latents, latents)
    assert losses == [0 if is_censored else 4]


def test_censoring_forgives_only_overshooting_the_actions_own_limit():
    predicted, action = torch.tensor([[2, -2, -2, 2, 0.5], [1, -1, 1, 0.9, 1]])
    assert cloning.censor(predicted, action).tolist() == [1, -1, -2, 2, 0.5]
