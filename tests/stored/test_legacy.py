"""The converter, on the datasets and runs that 9e298c7 and 89433e0 stored."""

import contextlib
import json
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np
import pandas as pd
import pytest
from stored_formats import LEGACY, MARKER, command, unpack

from common.cli import UserError, write_json
from common.data import Dataset
from common.run.metrics import read_metrics
from common.sim.envs import make_test_env
from lamtools.migrate.legacy import Legacy, convert
from trained.inference import TrainedRun

BOTH = pytest.mark.parametrize("commit", LEGACY)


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
def old(tmp_path_factory):
    """Holds the data and runs of each commit."""
    folder = tmp_path_factory.mktemp("old")
    for commit in LEGACY:
        unpack(commit, folder / commit)
    with contextlib.chdir(folder / "9e298c7"):  # a run names dino.pth
        yield folder
    assert not [*folder.glob(f"*/{MARKER}")]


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


@BOTH
@pytest.mark.parametrize("split", ["train", "test"])
def test_simulated_dataset_and_masks(old, new, commit, split):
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


def test_rollouts_use_the_held_out_clips(old, new):
    dataset = Dataset(new / "9e298c7/data", "cheetah-run", "test")
    with contextlib.closing(make_test_env(dataset.meta, "distractor", old / "9e298c7/clips", None)) as env:
        observation, _ = env.reset(seed=0)
        assert [clip.name for clip in env.clips] == ["8", "9"]
    assert observation["distractor/observation"].shape == dataset.load("distractor/observation").shape[1:]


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


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("script", ["lapo", "masklam", "laom_labels", "laof", "lapo_slots"])
def test_run_keeps_its_numbers_and_latent_actions(old, new, commit, script, capsys):
    source = find_run(old / commit, script)
    run = find_run(new / commit, script)
    result, metrics = result_of(run), result_of(source)["metrics"]
    assert result["trained"]["nmse"] == metrics["eval/nmse"]
    assert result["untrained"]["nmse"] == metrics["eval/nmse_untrained"]
    assert result["policy-12"]["return"] == metrics["eval/return"]
    assert result["policy-12"]["normalised_data"] == metrics["eval/normalised_dataset"]
    assert result["converted_from"] == commit and "lam-updates=3" in result["difference"]
    assert ("decoder-dim=8" in result["difference"]) == (script == "lapo")
    command(f"make_figures --compare {run}")
    assert f"{metrics['eval/nmse']:.3f}" in capsys.readouterr().out
    if (commit, script) == ("89433e0", "lapo_slots"):
        assert not (run / "lam.pt").exists()
        return
    command(f"export_latents {run} --device cpu")
    z = np.load(run / "latents/cheetah-run/test.npz")["z"]
    tolerance = 5e-3 if script == "lapo_slots" else 1e-4  # its slots were cached as float16
    np.testing.assert_allclose(z, np.load(source / "latents.npz")["z"], atol=tolerance)
    if script != "lapo":  # its decoder has a width that is no longer offered
        assert TrainedRun(run, "cpu").actions(np.zeros((2, 16, 16, 3), np.uint8)).shape == (2, 6)


def test_first_input_mask_is_not_the_papers_ablation(new):
    (run,) = new.glob("89433e0/runs/masklam/*/*/seed2")
    flags = result_of(run)["difference"].split("_")
    assert "input-only-mask=True" in flags and "input-mask" not in flags
    assert TrainedRun(run, "cpu").args.input_mask


def test_runs_on_imported_data(old, new):
    run = find_run(new / "9e298c7", "masklam", "robot")
    result, decoders = result_of(run), result_of(find_run(old / "9e298c7", "masklam", "robot"))["decoders"]
    assert [result[f"policy-{labels}"]["open_loop"] for labels in (8, 12)] == [
        decoder["errors"]["policy"] for decoder in sorted(decoders, key=lambda decoder: decoder["num_labels"])
    ]
    assert [line["step"] for line in read_metrics(run) if "nmse" in line] == [1, 2]
    assert result["args"]["max_offset"] == 2

    run = find_run(new / "9e298c7", "lapo", "plain")
    command(f"export_latents {run} --device cpu")
    expected = np.load(find_run(old / "9e298c7", "lapo", "plain") / "latents/train.npz")
    np.testing.assert_allclose(np.load(run / "latents/plain/train.npz")["z"], expected["z"], atol=1e-4)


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
    converted = {result_of(path.parent)["script"] for path in tmp_path.glob("runs/*/*/*/*/result.json")}
    assert converted == {"laom_labels", "lapo", "masklam", "own"}


def test_nothing_is_overwritten(old, new):
    before = modified(old) | modified(new)
    args = into(new / "9e298c7", old / "89433e0/data")
    for data_dir in (args.data_dir, args.folder, args.folder / "cheetah-run", old / "9e298c7/data"):
        with pytest.raises(UserError, match="choose another --data-dir"):
            convert(replace(args, data_dir=data_dir))
    with pytest.raises(UserError, match="holds no dataset or run"):
        convert(replace(args, folder=new))
    assert modified(old) | modified(new) == before


@pytest.mark.parametrize("variant", ["../../../outside", "ABSOLUTE"])
def test_a_stored_name_does_not_lead_out_of_the_target(old, tmp_path, variant):
    run = shutil.copytree(find_run(old / "9e298c7", "masklam"), tmp_path / "old")
    variant = variant.replace("ABSOLUTE", str(tmp_path / "outside"))
    write_json(run / "result.json", result_of(run) | {"variant": variant})
    with pytest.raises(UserError, match="outside --runs-dir"):
        convert(into(tmp_path, run))
    assert [*tmp_path.iterdir()] == [run]
