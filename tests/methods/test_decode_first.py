"""The flags of --laptop: cheap networks, decoding first, the policy's history and crop, and bfloat16."""

import importlib
import shutil

import av
import h5py
import numpy as np
import planted
import pytest
import tiny_runs
import torch
from kills import kill_while_writing
from tiny_runs import CLIPS, DECODE_FIRST

import evaluate
import make_dataset
import masklam
from benchmarks import animation
from common import device
from common.cli import UserError, read_json, write_json
from common.command import parse_command
from common.data import Dataset
from common.run import difference
from laptop_recipe import cloning
from laptop_recipe.latents import Latents
from laptop_recipe.policy import HistoryPolicy
from robots import label_actions
from trained.control import Controller
from trained.inference import TrainedRun

CPU = torch.device("cpu")
SHORT = "--lam-updates 2 --decoder-updates 2 --policy-updates 2"


def run(script, folder, flags):
    tiny_runs.run(script, folder, *f"--variant x {flags}".split())
    [run_dir] = folder.glob(f"runs/{script.rpartition('.')[2]}/*/x/seed1")
    return run_dir


def weights(run_dir, stage):
    return torch.load(run_dir / f"{stage}.pt")["model"]


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    """A run on actions that equal the square's position."""
    folder = tmp_path_factory.mktemp("finished")
    data_dir = planted.write(folder / "data", train=40, test=4, size=16, plain=True)
    for path in data_dir.glob("planted/*/*.h5"):
        with h5py.File(path, "r+") as file:
            action = file["action"][:]
            file["action"][:] = np.nan_to_num(np.roll(action, 1, axis=0)) + 0 * action
    schedule = "--lam-updates 80 --lam-lr 3e-3 --decoder-updates 300 --policy-updates 100"
    schedule += " --policy-lr 3e-3 --checkpoint-minutes 9"
    flags = f"--env planted --data-dir {data_dir} {DECODE_FIRST} {schedule} --num-labels 800 --max-offset 1"
    return run("masklam", folder, f"{flags} --predict-mask 1 --latent-tanh --policy-batch-size 64")


def test_decoder_and_policy_learn(finished):
    result = read_json(finished / "result.json")
    assert result["decoder-800"]["nmse"] < 0.6
    assert result["policy-800"]["open_loop"] < 0.6


def test_the_tools_take_such_a_run(finished):
    result = read_json(finished / "result.json")
    data_dir = finished.parents[4] / "data"
    test_set = Dataset(data_dir, "planted", "test")
    frames = np.asarray(test_set.shards[0]["video/observation"][:11])
    actions = TrainedRun(finished, "cpu").actions(frames)
    controller = Controller(finished, "cpu")
    np.testing.assert_allclose([controller(frame) for frame in frames], actions, atol=1e-5)

    # The whole episode as one clip, as in training.
    args = tiny_runs.parse("masklam", *DECODE_FIRST.split())
    policy = HistoryPolicy(args, result["region"]["box"], 2, masklam.ActionDecoder)
    policy.load_state_dict(weights(finished, "policy-800"))
    clip = torch.from_numpy(frames[[0, 0, 0, *range(11)]])
    np.testing.assert_allclose(policy.eval()(clip[None])[0].detach().clamp(-1, 1), actions, atol=1e-5)

    again = evaluate.main(evaluate.Args(finished, device="cpu"))
    assert again["open_loop"] == pytest.approx(result["policy-800"]["open_loop"], abs=0.01)
    label_actions.main(label_actions.Args("planted", latents=finished, num_labels=800, data_dir=data_dir))
    assert read_json(data_dir / "planted/actions-inferred.quality.json")["test_nmse"] < 0.8


SCRIPTS = [pytest.param(name, marks=pytest.mark.slow) for name in ("laom_labels", "laof", "lapo_slots")]


@pytest.mark.parametrize("script", ["lapo", *SCRIPTS])
def test_every_method_decodes_first(script, folder, data_dir, tmp_path):
    (tmp_path / "raft.pth").symlink_to(folder / "raft.pth")
    run_dir = run(script, tmp_path, f"--env planted --data-dir {data_dir} {DECODE_FIRST} {SHORT} --batch-size 4")
    assert read_json(run_dir / "result.json")["policy-100"]["open_loop"] > 0
    assert TrainedRun(run_dir, "cpu").actions(np.zeros((2, 32, 32, 3), np.uint8)).shape == (2, 2)


def test_cheap_networks_in_the_papers_order(data_dir, tmp_path):
    run_dir = run("masklam", tmp_path, f"--env planted --data-dir {data_dir} --encoder patch {SHORT}")
    assert weights(run_dir, "policy")["0.embedding.weight"].shape[2:] == (4, 4)
    assert TrainedRun(run_dir, "cpu").actions(np.zeros((2, 32, 32, 3), np.uint8)).shape == (2, 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "flags"),
    [
        ("masklam", f"{DECODE_FIRST} {SHORT}"),
        ("masklam", f"{DECODE_FIRST} {SHORT} {tiny_runs.SINGLE_FRAMES}"),
        ("masklam", f"{DECODE_FIRST} {SHORT} {tiny_runs.MASKED}"),
        ("masklam", f"{DECODE_FIRST} {SHORT} {tiny_runs.RELABELLED}"),
        ("baselines.bc", f"{CLIPS} --policy-updates 2"),
        ("baselines.bc", f"{CLIPS} --policy-updates 2 {tiny_runs.MASKED}"),
        ("baselines.idm", f"{CLIPS} --policy-updates 2 --idm-updates 2 --input-mask"),
    ],
)
def test_only_the_labelled_actions_count(script, flags, tmp_path):
    """With all others negated, the policy stays the same to the bit; with the labelled ones too, it does not."""
    data_dir = planted.write(tmp_path / "data", train=3, test=1, size=16, shards=1)
    train_set = Dataset(data_dir, "planted", "train")
    unlabelled = np.setdiff1d(train_set.transitions, train_set.labelled(10, seed=1))
    policies = []
    for name, negated in {"none": [], "unlabelled": unlabelled, "all": train_set.transitions}.items():
        shutil.copytree(data_dir, tmp_path / name / "data")
        with h5py.File(tmp_path / name / "data/planted/train/00000.h5", "r+") as file:
            file["action"][negated] *= -1
        run_dir = run(script, tmp_path / name, f"--env planted --num-labels 10 {flags}")
        policies.append(torch.cat([each.flatten() for each in weights(run_dir, "policy-10").values()]))
    assert policies[0].equal(policies[1]) and not policies[0].equal(policies[2])
    assert Controller(run_dir, "cpu")(np.zeros((16, 16, 3), np.uint8)).shape == (2,)


@pytest.mark.slow
@pytest.mark.parametrize(
    "networks", ["", f"{tiny_runs.MOTION} --idm-mask {tiny_runs.SINGLE_FRAMES}", tiny_runs.MASKED, tiny_runs.RELABELLED]
)
def test_a_killed_run_ends_with_the_same_bits(networks, data_dir, tmp_path):
    schedule = "--lam-updates 4 --decoder-updates 4 --policy-updates 8"
    flags = f"--env planted --data-dir {data_dir} {DECODE_FIRST} {networks} {schedule} --cpu-bfloat16"
    stages = ("lam", "decoder-100", *["policy-encoder-100"] * (networks == tiny_runs.MASKED), "policy-100")
    if networks == tiny_runs.RELABELLED:
        stages = ("policy-idm-100-round1", "policy-encoder-100-round2", "policy-100")
    for name in ("whole", "killed"):
        (tmp_path / name).mkdir()
    for stage in stages:
        words = f"{tiny_runs.TINY} {flags} --variant x".split()
        kill_while_writing("masklam.py", words, tmp_path / "killed", f"{stage}.pt", after=2)
    whole, killed = (run("masklam", tmp_path / name, flags) for name in ("whole", "killed"))
    for stage in stages:
        torch.testing.assert_close(weights(killed, stage), weights(whole, stage), rtol=0, atol=0)
    assert weights(whole, "lam")["idm.0.layers.0.num_batches_tracked"] == 4, "the probes leave batch norm alone"


@pytest.mark.slow
def test_rollouts_hand_the_policy_its_history(tmp_path, monkeypatch):
    sizes = {"train_transitions": 20, "test_transitions": 10, "episode_length": 10, "image_size": 16, "num_videos": 1}
    args = vars(make_dataset.defaults("cheetah-run", False, laptop=True)) | sizes
    make_dataset.main(make_dataset.Args(**args | {"workers": 1, "data_dir": tmp_path / "data"}))
    seen, act = [], HistoryPolicy.act
    monkeypatch.setattr(HistoryPolicy, "act", lambda self, frames: act(self, seen.append(frames) or frames))
    run_dir = run("masklam", tmp_path, f"{DECODE_FIRST} {SHORT} --num-labels 10")
    assert [stack.shape for stack in seen if len(stack) == 1] == [(1, 4, 16, 16, 3)] * 10
    assert seen[7][0, 0].equal(seen[4][0, -1]) and not seen[7][0, 0].equal(seen[5][0, -1])
    recorded = read_json(run_dir / "result.json")["policy-10"]["returns"]
    monkeypatch.chdir(tmp_path)
    assert evaluate.main(evaluate.Args(run_dir, device="cpu"))["returns"] == pytest.approx(recorded)

    animation.main(animation.Args(run_dir, 1, 10, tmp_path / "both.mp4", (run_dir,), side_by_side=True))
    with av.open(tmp_path / "both.mp4") as video:
        assert [(frame.width, frame.height) for frame in video.decode(video=0)] == [(512, 296)] * 5


@pytest.mark.parametrize("length", [1, 3, 16])
def test_clips_pair_each_frame_with_its_action(length, data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    numbers = np.arange(dataset.shard_start[-1], dtype=np.float32)[:, None]
    numbers[dataset.episode_start[1:] - 1] = np.nan
    args = masklam.Args(history=5, batch_size=100 * length, clip_steps=length)
    batch = next(cloning.clips(dataset, numbers, args, CPU, start=0))
    assert batch["action"].shape == (100, length, 1)
    assert batch["action"].isnan().any() == (length > 1)
    for frames, actions in zip(batch["frames"], batch["action"][..., 0]):
        steps = np.flatnonzero(~actions.isnan().numpy())
        t = actions[steps].long().numpy()
        assert (np.diff(t) == 1).all() and len(set(dataset.episode_of(t))) == 1
        first = dataset.episode_start[dataset.episode_of(t[0])]
        expected = dataset.read("frames", np.maximum(t[:, None] + np.arange(-4, 1), first))
        assert frames[steps[:, None] + np.arange(5)].equal(expected)


def first_clips(data_dir, args, start=0):
    dataset = Dataset(data_dir, "planted", "train")
    return next(cloning.clips(dataset, dataset.rows["action"], args, CPU, start))


def test_each_clip_has_one_shift_and_a_resumed_run_the_same(data_dir):
    flags = {"history": 2, "clip_steps": 2, "batch_size": 400}
    plain, shifted, again = (first_clips(data_dir, masklam.Args(**flags, policy_shift=n), 7) for n in (0, 1, 1))
    shifts = {(y, x) for y in (-1, 0, 1) for x in (-1, 0, 1)}
    found = [
        [shift for shift in shifts if before.roll(shift, (1, 2)).equal(after)]
        for before, after in zip(plain["frames"], shifted["frames"])
    ]
    assert {shift for [shift] in found} == shifts
    assert shifted["action"].nan_to_num().equal(plain["action"].nan_to_num())
    assert again["frames"].equal(shifted["frames"])


@pytest.mark.parametrize("shifts", [[[0, 0], [0, 0]], [[1, -2], [-1, 0]], [[11, 3], [-4, -13]]])
def test_clips_are_shifted_as_by_numpy(shifts):
    frames = np.arange(2 * 2 * 4 * 5 * 3).reshape(2, 2, 4, 5, 3)
    expected = [np.roll(clip, shift, axis=(1, 2)) for clip, shift in zip(frames, shifts)]
    cloning.roll(frames, np.array(shifts))
    np.testing.assert_array_equal(frames, expected)


def test_a_batch_of_one_frame_gets_a_second_for_batch_norm(data_dir):
    assert len(first_clips(data_dir, masklam.Args(history=1, clip_steps=1, batch_size=1))["frames"]) == 2


def test_the_decoders_context_stays_in_the_episode(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    dataset.rows["t"] = np.arange(dataset.shard_start[-1])[:, None]
    latents = Latents(lambda batch: batch["t"], dataset, ["t"], CPU)
    expected = [[21, 23, 24, 24, 24, 24], [26, 26, 26, 27, 28, 30], [37, 39, 40, 41, 42, 44]]
    assert latents.around(np.array([24, 26, 40])).tolist() == expected


@pytest.mark.parametrize("offset", [1, 4])
@pytest.mark.parametrize("edit", ["", "infer", "inputs"])
def test_latents_encode_each_frame_once_unless_a_copy_does_more_than_its_idm(edit, offset, data_dir):
    dataset, args = Dataset(data_dir, "planted", "train"), masklam.defaults("planted", False, True)
    model, counts = masklam.LatentActionModel(args, 32, 2).eval(), []

    def inputs(batch):
        window = masklam.model_inputs(batch, args)
        return window - window[:, 2:3] if edit == "inputs" else window

    def infer(batch):
        return model.infer(inputs(batch)) * (2 if edit == "infer" else 1)

    expected = Latents(infer, dataset, masklam.FIELDS, CPU, offset).z
    model.idm[0].register_forward_hook(lambda module, inputs, output: counts.append(len(output)))
    z = Latents(infer, dataset, masklam.FIELDS, CPU, offset, model, inputs).z
    torch.testing.assert_close(z, expected, atol=1e-4, rtol=0)
    assert (sum(counts) < 3 * len(z)) == (not edit)


def test_the_region_holds_the_agent_but_not_a_stray_mask(tmp_path):
    data_dir = planted.write(tmp_path, train=8, test=1, size=64, shards=1)
    masks = np.zeros((8 * 26, 64, 64), bool)
    masks[:, 30:50, 2:12] = masks[100:, 30:50, 20:27] = masks[0, 0, 63] = True
    with h5py.File(data_dir / "planted/train/00000.h5", "r+") as file:
        file["video/mask"][:] = np.packbits(masks.reshape(len(masks), -1), axis=1)
    dataset = Dataset(data_dir, "planted", "train")
    assert cloning.region(dataset, crop=True) == {"box": [28, 0, 24, 32]}
    assert cloning.region(dataset, crop=False) == {"box": [0, 0, 64, 64]}


@pytest.mark.slow
@pytest.mark.parametrize(("is_native", "flag"), [(True, True), (True, False), (False, True)])
def test_bfloat16_needs_the_flag_and_the_processor(is_native, flag, data_dir, tmp_path, monkeypatch, capsys):
    assert isinstance(torch.cpu._is_avx512_bf16_supported(), bool)
    monkeypatch.setattr(torch.cpu, "_is_avx512_bf16_supported", lambda: is_native)
    mixed, loss = [], masklam.lam_loss
    monkeypatch.setattr(
        masklam, "lam_loss", lambda *a, **k: mixed.append(torch.is_autocast_enabled("cpu")) or loss(*a, **k)
    )
    flags = f"--env planted --data-dir {data_dir} --encoder patch --stages lam --lam-updates 1"
    run("masklam", tmp_path, flags + " --cpu-bfloat16" * flag)
    assert mixed == [is_native and flag]
    assert ("bfloat16 autocast" in capsys.readouterr().out) == (is_native and flag)
    with device.autocast(CPU):
        assert not torch.is_autocast_enabled("cpu")


def test_the_typical_episode_is_near_each_runs_median(tmp_path):
    results = {"a": {"policy-900": [0, 0, 0, 0, 0], "policy-2000": [5, 1, 4, 9, 8]}, "b": {"policy-1": [0, 6, 7, 9, 7]}}
    for name, policies in results.items():
        (tmp_path / name).mkdir()
        write_json(tmp_path / name / "result.json", {key: {"returns": value} for key, value in policies.items()})
    args = animation.Args(tmp_path / "a", 2, others=(tmp_path / "b",), typical=True)
    assert animation.chosen_episodes(args) == [2, 4]
    args.episodes = 6
    with pytest.raises(UserError, match="returns of 5 episodes, not 6"):
        animation.chosen_episodes(args)


@pytest.mark.parametrize("script", ["lapo", "masklam", "laom_labels", "laof", "lapo_slots"])
def test_the_preset_names_its_runs_and_crops_only_the_control_suite(script):
    defaults = importlib.import_module(script).defaults
    args = defaults("cheetah-run", False, True)
    assert args.decode_first and args.crop and difference(args, args) == "laptop"
    assert args.policy_mask and args.pretrain_encoder and args.censored_loss
    for other in (defaults("push", False, True), defaults("mine", False, True)):
        assert not (other.crop or other.policy_mask or other.pretrain_encoder or other.censored_loss)


@pytest.mark.parametrize("env", ["cheetah-run", "push"])
def test_all_scripts_get_the_same_policy_and_labels(env):
    scripts = ["lapo", "laom_labels", "laof", "lapo_slots", "baselines.bc", "baselines.idm"]
    names = ["history", "clip_steps", "crop", "pretrain_encoder", "num_labels", "eval_episodes", "eval_steps"]
    names += [f"policy_{name}" for name in ("mask", "shift", "scale", "batch_size", "updates", "lr")]
    ours = masklam.defaults(env, False, True)
    assert (ours.history == 1) == (env == "push")
    for script in scripts:
        args = importlib.import_module(script).defaults(env, False, True)
        assert [getattr(args, name) for name in names] == [getattr(ours, name) for name in names], script
        assert (getattr(args, "lam_labels", 0) > min(args.num_labels)) == (script == "laom_labels"), script


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--history 5", "need --decode-first"),
        ("--policy-shift 2", "need --decode-first"),
        ("--pretrain-encoder", "need --decode-first"),
        ("--policy-mask", "need --decode-first"),
    ],
)
def test_mistakes_show_before_training(flags, message, data_dir, tmp_path):
    with pytest.raises(UserError, match=message):
        run("masklam", tmp_path, f"--env planted --data-dir {data_dir} {flags}")
    with pytest.raises(UserError, match="two presets"):
        parse_command(masklam.defaults, ["--quick", "--laptop"], None)
