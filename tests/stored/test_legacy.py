"""The converter, on datasets and runs that 9e298c7 and 89433e0 write during the test."""

import contextlib
import json
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import h5py
import numpy as np
import old_versions
import pandas as pd
import pytest
import torch
from common.envs import make_test_env

import export_latents
import make_figures
from common import evaluation
from common.cli import UserError, write_json
from common.data import Dataset, open_split
from lamtools.migrate.legacy import Legacy, convert

BOTH = pytest.mark.parametrize("commit", ["9e298c7", "89433e0"])


def modified(folder: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in folder.rglob("*") if path.is_file()}


def find_run(folder: Path, script: str, env: str = "cheetah-run") -> Path:
    (run,) = folder.glob(f"runs/{script}/{env}/*/seed1")
    return run


def result_of(run: Path) -> dict[str, Any]:
    return json.loads((run / "result.json").read_text())


def into(target: Path, source: Path) -> Legacy:
    return Legacy(source, target / "data", target / "runs")


@pytest.fixture(scope="module")
def old(tmp_path_factory) -> Path:
    """Holds a checkout of each commit, with its data and runs."""
    folder = tmp_path_factory.mktemp("old")
    for commit in ("9e298c7", "89433e0"):
        old_versions.write(commit, folder / commit)
    return folder


@pytest.fixture(scope="module")
def new(old, tmp_path_factory) -> Path:
    """Holds the conversion of each."""
    folder = tmp_path_factory.mktemp("new")
    before = modified(old)
    convert(into(folder / "9e298c7", old / "9e298c7"))
    with pytest.raises(UserError, match=r"^not converted: .*lapo_slots.*tracked through whole episodes.*$"):
        convert(into(folder / "89433e0", old / "89433e0"))
    assert modified(old) == before
    return folder


def check_dataset(old: Path, new: Path, commit: str, split: str) -> None:
    for render in ("clean", "distractor"):
        dataset = Dataset(new / commit / "data", "cheetah-run", split, render=render, mask_source="mine")
        masks = [np.load(path) for path in sorted((old / commit).glob(f"mine/*/{split}/{render}/*.npy"))]
        packed = dataset.read("masks", np.arange(dataset.shard_start[-1])[:, None]).numpy()
        np.testing.assert_array_equal(np.unpackbits(packed), np.ravel(masks))
        paths = sorted((old / commit).glob(f"data/cheetah-run/{split}/?????.h5"))
        for shard, path in zip(dataset.shards, paths, strict=True):
            with h5py.File(path) as file:
                for name in ("episode_start", "state", "action", "reward", f"{render}/observation", f"{render}/mask"):
                    np.testing.assert_array_equal(shard[name], file[name][:], strict=True)
                episodes = json.loads(file.attrs["attributes"])["episodes"] if commit == "9e298c7" else file.attrs
                clips = np.array(episodes["background"], str)
            assert [dataset.meta["clips"][split][number] for number in shard["background"]] == list(clips)


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("split", ["train", "test"])
def test_simulated_dataset_and_masks(old, new, commit, split):
    check_dataset(old, new, commit, split)


@pytest.mark.slow
def test_rollouts_use_the_held_out_clips(old, new):
    dataset = Dataset(new / "9e298c7/data", "cheetah-run", "test")
    with contextlib.closing(make_test_env(dataset.meta, "distractor", old / "9e298c7/clips", None)) as env:
        observation, _ = env.reset(seed=0)
        assert [clip.name for clip in env.clips] == ["8", "9"]
    assert observation["distractor/observation"].shape == dataset.load("distractor/observation").shape[1:]


@pytest.mark.slow
def test_imported_dataset(old, new):
    table = pd.read_csv(new / "9e298c7/data/robot/episodes.csv")
    assert sorted(table.recording) == list(range(10))
    for row in table.itertuples():
        dataset = Dataset(new / "9e298c7/data", "robot", row.split)
        frames = slice(*dataset.episode_start[row.episode : row.episode + 2])
        low, high = np.array([dataset.meta["action_low"], dataset.meta["action_high"]])
        action = low + (dataset.load("action")[frames] + 1) / 2 * (high - low)
        np.testing.assert_allclose(action[:-1], np.load(old / f"9e298c7/actions/{row.recording}.npy")[:-1], atol=1e-5)
        masks = np.load(old / f"9e298c7/masks/{row.recording}.npy")
        np.testing.assert_array_equal(np.unpackbits(dataset.load("video/mask")[frames]), masks.ravel())


def check_run(old: Path, new: Path, commit: str, script: str) -> None:
    source = find_run(old / commit, script)
    run = find_run(new / commit, script)
    row = make_figures.read_run(run)
    metrics = result_of(source)["metrics"]
    assert row["nmse"] == metrics["eval/nmse"]
    assert row["nmse untrained"] == metrics["eval/nmse_untrained"]
    assert row["return"] == metrics["eval/return"]
    assert row["normalised_data"] == metrics["eval/normalised_dataset"]
    assert {f"converted from {commit}", "labels=12", "lam-updates=3"} <= set(row["notes"])
    assert ("decoder-dim=8" in row["notes"]) == (script == "lapo")
    if (commit, script) == ("89433e0", "lapo_slots"):
        assert not (run / "lam.pt").exists()
        return
    module, args, model, size = export_latents.load_run(run, "cpu")
    dataset = open_split(args, "test", module.FIELDS)
    dataset.offset = getattr(args, "offset", 1)
    encode = partial(module.encode, model, args=args)
    z = evaluation.outputs(encode, dataset, module.FIELDS, dataset.transitions, torch.device("cpu"))
    tolerance = 5e-3 if script == "lapo_slots" else 1e-4  # its slots were cached as float16
    np.testing.assert_allclose(z, np.load(source / "latents.npz")["z"], atol=tolerance)
    policy = module.Encoder(9, args.policy_scale, size, args.latent_dim)
    policy.load_state_dict(torch.load(run / "policy.pt")["model"])


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("script", old_versions.METHODS)
def test_run_keeps_its_numbers_and_latent_actions(old, new, commit, script):
    check_run(old, new, commit, script)


@pytest.mark.slow
def test_one_dataset_and_one_run(tmp_path):
    commit = "9e298c7"
    source = old_versions.write(commit, tmp_path / "old" / commit, "masklam")
    convert(into(tmp_path / "new" / commit, source))
    check_dataset(tmp_path / "old", tmp_path / "new", commit, "train")
    check_run(tmp_path / "old", tmp_path / "new", commit, "masklam")


@pytest.mark.slow
def test_first_input_mask_is_not_the_papers_ablation(new):
    (run,) = new.glob("89433e0/runs/masklam/*/*/seed2")
    row = make_figures.read_run(run)
    assert row["settings"] == {"no-mask-channel"}
    assert "input-only-mask=True" in row["notes"]
    _, args, _, _ = export_latents.load_run(run, "cpu")
    assert args.input_mask


@pytest.mark.slow
def test_runs_on_imported_data(old, new):
    run = find_run(new / "9e298c7", "masklam", "robot")
    row = make_figures.read_run(run)
    decoders = result_of(find_run(old / "9e298c7", "masklam", "robot"))["decoders"]
    assert {policy["labels"]: policy["open_loop"] for policy in row["policies"]} == {
        decoder["num_labels"]: decoder["errors"]["policy"] for decoder in decoders
    }
    assert [point["samples"] for point in row["curve"]] == [4, 8]
    assert "max-offset=2" in row["settings"]

    run = find_run(new / "9e298c7", "lapo", "plain")
    export_latents.main(export_latents.Args(run, device="cpu"))
    expected = np.load(find_run(old / "9e298c7", "lapo", "plain") / "latents/train.npz")
    np.testing.assert_allclose(np.load(run / "latents/plain/train.npz")["z"], expected["z"], atol=1e-4)


@pytest.mark.slow
def test_resume_writes_only_what_is_missing(old, tmp_path):
    args = into(tmp_path, old / "9e298c7")
    convert(args)
    run = find_run(tmp_path, "masklam")
    removed = [*tmp_path.glob("data/cheetah-run/train/00001*"), run / "lam.pt", run / "result.json"]
    expected = [path.read_bytes() for path in removed]
    for path in removed:
        path.unlink()
    kept = {path: time for path, time in modified(tmp_path).items() if path.suffix != ".csv" and path.parent != run}
    convert(args)
    assert [path.read_bytes() for path in removed] == expected
    assert kept.items() <= modified(tmp_path).items()


@pytest.mark.slow
def test_failures_are_listed_and_the_rest_is_converted(old, tmp_path):
    source = tmp_path / "old"
    for name in ("data", "runs"):
        shutil.copytree(old / "9e298c7" / name, source / name)
    (source / "data/plain/train/00001.h5").unlink()
    (source / "data/robot/test/00000.h5").write_bytes(b"damaged")
    shutil.copy(source / "data/cheetah-run/train/00000.mine.h5", source / "data/cheetah-run/test")
    (find_run(source, "laof") / "result.json").unlink()
    (find_run(source, "laom_labels") / "lam.pt").write_bytes(b"")
    shutil.copy(find_run(source, "masklam") / "lam.pt", find_run(source, "lapo"))
    own = find_run(source, "lapo_slots")
    write_json(own / "result.json", result_of(own) | {"script": "own"})
    with pytest.raises(UserError) as error:
        convert(into(tmp_path, source))
    causes = [
        "test/00000.mine.h5: was made from another version",
        "plain/train: shards are missing",
        "robot/test/00000.h5: cannot be read",
        "seed1: is unfinished",
        "lam.pt: cannot be read",
        "lam.pt: does not fit",
        "own.py is not one of the five",
    ]
    for cause, line in zip(causes, str(error.value).splitlines(), strict=True):
        assert cause in line
    assert len(Dataset(tmp_path / "data", "cheetah-run", "train").transitions) == 18
    assert set(make_figures.read_runs(tmp_path / "runs").script) == {"laom_labels", "lapo", "masklam", "own"}


@pytest.mark.slow
def test_nothing_is_overwritten(old, new):
    before = modified(old) | modified(new)
    args = into(new / "9e298c7", old / "89433e0/data")
    for data_dir in (args.data_dir, args.folder, args.folder / "cheetah-run", old / "9e298c7/data"):
        with pytest.raises(UserError, match="choose another --data-dir"):
            convert(replace(args, data_dir=data_dir))
    with pytest.raises(UserError, match="holds no dataset or run"):
        convert(replace(args, folder=new))
    assert modified(old) | modified(new) == before
