"""A run's folder survives a second start, damaged files and an update of the code."""

import errno
import fcntl
import json
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from checkout import ROOT

import masklam
from common.cli import UserError, write_json
from common.data import open_split
from common.run import Run, read_metrics
from trained.loading import load_run

SOURCE = (ROOT / "masklam.py").read_text()
DEFAULT = masklam.defaults("planted", quick=True)
STATE = {"model": {"weight": torch.zeros(20_000)}, "step": 1, "seconds": 1.0}


@pytest.fixture
def script(tmp_path) -> Path:
    return Path(shutil.copy(ROOT / "masklam.py", tmp_path / "copied.py"))


@pytest.fixture
def begin(data_dir, tmp_path, script):
    """Opens a run of `script`, with changed arguments."""

    def begin(**changes) -> Run:
        args = replace(DEFAULT, **{"data_dir": data_dir, "runs_dir": tmp_path / "runs", "variant": "x"} | changes)
        return Run(args, DEFAULT, str(script), open_split(args, "train", []))

    return begin


def test_a_live_run_holds_its_lock(begin):
    live = begin()
    with open(live.dir / ".lock", "a") as other:
        with pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        live.close()
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)


def test_a_second_start_leaves_the_live_run_alone(begin):
    folder = begin().dir
    with open(folder / ".lock", "a") as live:
        fcntl.flock(live, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with pytest.raises(UserError, match="seed1 is in use by another process"):
            begin(latent_dim=8)
    assert json.loads((folder / "args.json").read_text())["latent_dim"] == 128


def test_a_file_system_without_locks_still_trains(begin, monkeypatch, capsys):
    def unsupported(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", unsupported)
    begin().save("lam", STATE)
    assert "continuing without a lock" in capsys.readouterr().out
    assert begin().load("lam")["step"] == 1


def test_only_a_runs_own_files_are_deleted(begin, tmp_path):
    notes = tmp_path / "runs/copied/planted/x/seed1/notes.json"
    write_json(notes, "mine")
    begin().record(untrained={"nmse": 1.0})
    assert "untrained" not in begin(latent_dim=8).result
    assert notes.exists()


@pytest.mark.parametrize("name", ["args.json", "result.json", "copied.py", "lam.pt"])
def test_a_users_file_with_a_runs_name_is_not_overwritten(name, begin, tmp_path):
    path = tmp_path / "runs/copied/planted/x/seed1" / name
    write_json(path, {"mine": 1})
    with pytest.raises(UserError, match=f"{name} is not from a run"):
        begin()
    assert json.loads(path.read_text()) == {"mine": 1}


def test_results_outlive_their_weights_and_figures(begin):
    first = begin()
    first.save("lam", STATE)
    first.record(trained={"nmse": 0.5})
    (first.dir / "lam.pt").unlink()
    assert begin().result["trained"] == {"nmse": 0.5}


def test_a_checkpoint_is_synced_before_it_replaces_the_last(begin, monkeypatch):
    current = begin()
    current.save("lam", STATE)
    step_at_sync = {}
    monkeypatch.setattr(os, "fsync", lambda fd: step_at_sync.update({os.fstat(fd).st_ino: current.load("lam")["step"]}))
    current.save("lam", STATE | {"step": 2})
    assert step_at_sync[(current.dir / "lam.pt").stat().st_ino] == 1


@pytest.mark.parametrize("torn", [b'{"stage": "lam", "st', b"\0\0\0\xff"])
def test_a_torn_line_costs_only_itself(torn, begin):
    current = begin()
    current.log("lam", 1, {"loss": 1.0})
    with open(current.dir / "metrics.jsonl", "ab") as file:
        file.write(torn)
    current.log("lam", 3, {"loss": 0.5})
    assert [line["step"] for line in read_metrics(current.dir)] == [1, 3]


@pytest.mark.parametrize(
    ("name", "size"), [("lam.pt", 20_000), ("lam.pt", 2), ("args.json", 0), ("result.json", 50), ("copied.py", 100)]
)
def test_a_truncated_file_is_named_in_one_line(name, size, begin, script):
    current = begin()
    current.save("lam", STATE)
    current.record(trained={})
    os.truncate(current.dir / name, size)
    with pytest.raises(UserError, match=rf"^\S+/{name} .*$"):
        begin().load("lam")
    if name != "copied.py":
        with pytest.raises(UserError, match=rf"^\S+/{name} .*$"):
            load_run(current.dir, script=script)


def test_long_names_are_cut_and_stay_apart(begin):
    changes = {name: 0.123456789 for name, value in vars(DEFAULT).items() if isinstance(value, float)}
    changes |= {"variant": "", "decode_first": True, "lam_epochs": 1 / 3, "policy_epochs": 1 / 3}
    first, other, again = (begin(**changes, eval_steps=steps) for steps in (1, 2, 1))
    assert len(first.result["difference"]) > 255
    assert first.dir == again.dir != other.dir


def test_a_begun_run_keeps_a_name_with_its_flags_in_another_order(begin):
    flags = {"variant": "", "loss_mask": False, "latent_dim": 8}
    first = begin(**flags)
    first.save("lam", STATE)
    assert first.dir.parent.name == "quick_latent-dim=8_no-loss-mask"
    first.lock.close()
    first.dir.parent.rename(first.dir.parent.with_name("quick_no-loss-mask_latent-dim=8"))
    assert begin(**flags).load("lam")["step"] == 1
    assert not begin(**flags | {"latent_dim": 9}).load("lam")


def test_each_seed_and_update_draws_its_own_random_numbers(begin):
    model = torch.nn.Linear(1, 1)
    draws = []

    def loss(_):
        draws.append(torch.rand(1).item())
        return {"loss": model.weight.sum()}

    for seed in (1, 2):
        args = replace(DEFAULT, seed=seed, lam_updates=3, compile=False)
        masklam.train(begin(seed=seed), args, "lam", model, loss, lambda start: [{}] * 3)
    assert len(set(draws)) == 6


def test_help_texts_and_new_flags_are_no_change(begin, script):
    older = SOURCE.replace("    occlusion: float = 0.0\n", "").replace("peak learning rate", "step size")
    script.write_text(older)
    first = begin()
    first.save("lam", STATE)
    settings = json.loads((first.dir / "args.json").read_text())
    del settings["occlusion"]
    write_json(first.dir / "args.json", settings)

    script.write_text(SOURCE)
    assert begin().load("lam")["step"] == 1
    assert (first.dir / script.name).read_text() == older
    with pytest.raises(UserError, match=r"occlusion was 0\.0, is 0\.5"):
        begin(occlusion=0.5)


def test_results_say_if_masks_are_distilled(begin, data_dir, tmp_path):
    data = shutil.copytree(data_dir, tmp_path / "data")
    for name, settings in {"sam": {"distilled": True}, "tracked": {}}.items():
        write_json(data / f"planted/{name}.json", settings)
        for shard in data.glob("planted/train/?????.h5"):
            shutil.copy(shard, shard.with_suffix(f".{name}.h5"))
    for source, expected in {"sam": True, "gt+tracked+sam": True, "tracked": None, "gt": None}.items():
        current = begin(data_dir=data, mask_source=source)
        current.record()
        assert json.loads((current.dir / "result.json").read_text()).get("distilled") is expected


def test_device_and_precision_are_printed(begin, capsys):
    begin(device="cpu")
    assert capsys.readouterr().out.endswith("), float32\n")
    with pytest.raises(UserError, match="--device gpu is not a device"):
        begin(device="gpu")


@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without a GPU")
def test_a_slurm_job_does_not_train_without_its_gpu(begin, monkeypatch):
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setenv("SLURM_GPUS_ON_NODE", "1")
    with pytest.raises(UserError, match="a GPU is expected"):
        begin()
    begin(device="cpu")


def test_core_minutes_add_up_over_resumes(begin, monkeypatch):
    readings = iter([10, 12, 15, 1, 5])  # the second process starts at 1
    monkeypatch.setattr("common.run.core_minutes", lambda: next(readings))
    first = begin()
    first.record()
    first.save("lam", STATE)
    begin().record()
    assert json.loads((first.dir / "result.json").read_text())["core_minutes"] == 5 + 4


def test_an_older_run_gets_no_partial_core_minutes(begin):
    older = begin()
    del older.result["core_minutes"]
    older.save("lam", STATE)
    begin().record()
    assert "core_minutes" not in json.loads((older.dir / "result.json").read_text())
