"""The baselines get what the methods get, and no label more."""

import inspect
import json
import shutil

import h5py
import numpy as np
import planted
import pytest
import torch
from tiny_runs import BASELINES, run

import masklam
from baselines import bc, idm, skeleton, supervised
from common.cli import UserError, write_json
from common.data import Dataset
from common.run import read_metrics
from common.tasks import TASKS
from laptop_recipe import blocks
from robots import linear_lam


def test_networks_and_training_loop_are_the_methods():
    for name in ("ResidualBlock", "Impala", "ActionDecoder"):
        assert inspect.getsource(getattr(blocks, name)) == inspect.getsource(getattr(masklam, name))
    for name in ("schedule", "train"):
        assert inspect.getsource(getattr(skeleton, name)) == inspect.getsource(getattr(masklam, name))
        assert inspect.getsource(getattr(linear_lam, name)) == inspect.getsource(getattr(masklam, name))
    for name in ("random_overlay", "random_shift", "StridedEncoder"):
        assert inspect.getsource(getattr(skeleton, name)) == inspect.getsource(getattr(linear_lam, name))


@pytest.mark.parametrize("env", ["cheetah-run", "push"])
@pytest.mark.parametrize(("quick", "laptop"), [(False, False), (True, False), (False, True)])
def test_defaults_are_the_methods(env, quick, laptop):
    method = masklam.defaults(env, quick, laptop)
    expected = {name.replace("lam_", "idm_"): value for name, value in vars(method).items()}
    expected |= {"swap_backgrounds": False, "idm_weight_decay": None, "idm_shift": 0}
    expected["idm_censored_loss"] = method.censored_loss
    if laptop:  # the policy is the same; the IDM keeps stacked frames, and has no fewer samples
        own = {"idm_scale": 2, "latent_dim": 128, "batch_size": 64} | idm.LAPTOP_TUNED[TASKS[env].suite]
        own["idm_updates"] = idm.defaults(env, quick, laptop).idm_updates
        assert own["idm_updates"] * own["batch_size"] >= method.lam_updates * method.batch_size
        expected |= own | {"probe_size": 640, "input_mask": True}
    for baseline in (bc, idm):
        assert vars(baseline.defaults(env, quick, laptop)).items() <= expected.items()


@pytest.mark.parametrize("script", BASELINES)
@pytest.mark.parametrize("additions", ["", "--encoder strided --swap-backgrounds"])
def test_only_the_labelled_actions_count(script, additions, tmp_path, capsys):
    """Other actions are negated, and another budget is trained first: the policy stays the same to the bit."""
    data_dir = planted.write(tmp_path / "data", train=3, test=1, size=16, shards=1)
    flags = "--env planted --policy-updates 1".split() + ["--idm-updates", "1"] * (script == "baselines.idm")
    flags += additions.split()
    run(script, tmp_path, *flags, "--variant", "a", "--num-labels", "10")
    train_set = Dataset(data_dir, "planted", "train")
    unlabelled = np.setdiff1d(train_set.transitions, train_set.labelled(10, seed=1))
    shutil.copytree(data_dir, tmp_path / "negated")
    with h5py.File(tmp_path / "negated/planted/train/00000.h5", "r+") as file:
        file["action"][unlabelled] *= -1
    run(script, tmp_path, *flags, "--variant", "b", "--num-labels", "30", "10", "--data-dir", "negated")

    first, second = (torch.load(path)["model"] for path in tmp_path.glob("runs/*/planted/*/seed1/policy-10.pt"))
    assert all(first[name].equal(second[name]) for name in first)
    run(script, tmp_path, *flags, "--variant", "a", "--num-labels", "10")
    assert "is finished\n" in capsys.readouterr().out


def test_the_idms_weight_decay_leaves_the_policy_alone(tmp_path, monkeypatch):
    decays, adamw = [], torch.optim.AdamW

    def spy(*arguments, **options):
        decays.append(options["weight_decay"])
        return adamw(*arguments, **options)

    monkeypatch.setattr(torch.optim, "AdamW", spy)
    planted.write(tmp_path / "data", train=3, test=1, size=16, shards=1)
    flags = "--env planted --num-labels 10 --policy-updates 1 --idm-updates 1 --weight-decay 0.1 --idm-weight-decay 2"
    run("baselines.idm", tmp_path, *flags.split(), "--variant", "x")
    assert decays == [2, 0.1]


@pytest.mark.parametrize("mask", ["--input-mask", "--no-input-mask"])
def test_only_the_idm_is_shifted_and_only_in_training(mask, tmp_path, monkeypatch):
    shifted = []

    def spy(stack, pixels):
        shifted.append((stack.shape[1], pixels, torch.is_grad_enabled()))
        return stack

    monkeypatch.setattr(supervised, "random_shift", spy)
    planted.write(tmp_path / "data", train=3, test=1, size=16, shards=1)
    flags = f"--env planted --variant x --num-labels 10 --policy-updates 1 --idm-updates 2 {mask} --idm-shift".split()
    with pytest.raises(UserError, match="--idm-shift -1: must be at least 0"):
        run("baselines.idm", tmp_path, *flags, "-1")
    run("baselines.idm", tmp_path, *flags, "3")
    assert shifted == [(3 * (7 if mask == "--input-mask" else 6), 3, True)] * 2


@pytest.mark.parametrize(("flag", "expected"), [("--idm-censored-loss", 0), ("--no-idm-censored-loss", 4)])
def test_the_censored_idm_may_overshoot_a_clipped_action(flag, expected, tmp_path, monkeypatch):
    data_dir = planted.write(tmp_path / "data", train=3, test=1, size=16, shards=1)
    with h5py.File(data_dir / "planted/train/00000.h5", "r+") as file:
        file["action"][:] = np.sign(file["action"])
    predict = supervised.Policy.predict
    monkeypatch.setattr(
        supervised.Policy, "predict", lambda self, batch: 0 * predict(self, batch) + 3 * batch.get("action", 0)
    )
    flags = f"--env planted --variant x --num-labels 10 --policy-updates 1 --idm-updates 1 --log-every 1 {flag}"
    run("baselines.idm", tmp_path, *flags.split())
    losses = {line["stage"]: line["loss"] for line in read_metrics(tmp_path / "runs/idm/planted/x/seed1")}
    assert losses["idm-10"] == pytest.approx(expected)
    assert losses["policy-10"] > 0


@pytest.mark.slow
def test_the_idm_sees_the_next_frame_and_the_policy_does_not(tmp_path):
    """Planted actions are random, and show in the next frame alone."""
    planted.write(tmp_path / "data", train=40, test=4, size=16, plain=True)
    run(
        "baselines.idm",
        tmp_path,
        *"--env planted --variant x --num-labels 800 --idm-updates 150 --log-every 50".split(),
    )
    result = json.loads((tmp_path / "runs/idm/planted/x/seed1/result.json").read_text())
    assert result["idm-800"]["nmse"] < 0.5
    assert result["policy-800"]["open_loop"] > 0.8


@pytest.mark.slow
def test_cloning_learns_an_action_that_follows_from_the_pose(tmp_path):
    data_dir = planted.write(tmp_path / "data", train=40, test=4, size=16, plain=True)
    for path in data_dir.glob("planted/*/*.h5"):
        with h5py.File(path, "r+") as file:  # the square stands where the previous action sent it
            file["action"][:] = np.nan_to_num(np.roll(file["action"], 1, axis=0))
    flags = "--env planted --variant x --num-labels 800 --policy-updates 150 --log-every 50"
    run("baselines.bc", tmp_path, *flags.split())
    result = json.loads((tmp_path / "runs/bc/planted/x/seed1/result.json").read_text())
    assert result["policy-800"]["open_loop"] < 0.5


def test_swapping_keeps_the_agent_and_replaces_most_backgrounds(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    t = dataset.some(200)
    batch = dataset.batch(t, None, ["frames", "masks"])
    swapped = batch["frames"].numpy().copy()
    supervised.swap_backgrounds(swapped, dataset, t, np.random.default_rng(0))
    changed = (swapped != batch["frames"].numpy()).any(-1)
    agent = np.unpackbits(batch["masks"].numpy(), axis=-1).reshape(changed.shape) > 0
    assert not changed[agent].any()
    assert (changed.mean((1, 2, 3)) > 0.8).mean() == pytest.approx(0.75, abs=0.1)


def test_mistakes_show_before_training(data_dir, tmp_path):
    meta = shutil.copytree(data_dir, tmp_path / "data") / "planted/meta.json"
    for flags, message in {"--capture-video": "has no simulator", "--num-labels 0": "at least 1"}.items():
        with pytest.raises(UserError, match=message):
            run("baselines.bc", tmp_path, "--env", "planted", *flags.split())
    write_json(meta, json.loads(meta.read_text()) | {"action_dim": 0})
    with pytest.raises(UserError, match="train has no actions"):
        run("baselines.bc", tmp_path, "--env", "planted")


@pytest.mark.parametrize("mask", ["--input-mask", "--no-input-mask"])
def test_idm_size_reduces_the_frames_of_the_idm_alone(mask, tmp_path):
    planted.write(tmp_path / "data", train=3, test=1, size=16, shards=1)
    flags = f"--env planted --policy-updates 1 --idm-updates 1 --num-labels 10 {mask}".split()
    widths = {}
    for size in ("8", "32"):
        run("baselines.idm", tmp_path, *flags, "--variant", size, "--idm-size", size)
        files = [tmp_path / f"runs/idm/planted/{size}/seed1/{stage}-10.pt" for stage in ("idm", "policy")]
        widths[size] = [torch.load(file)["model"]["encoder.3.weight"].shape[1] for file in files]
    assert widths == {"8": [32, 128], "32": [128, 128]}
    with pytest.raises(UserError, match="--idm-size 12: must be a multiple of 8"):
        run("baselines.idm", tmp_path, *flags, "--idm-size", "12")
