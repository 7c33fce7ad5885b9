"""Datasets in which only some recordings have actions: their import, the labels, the metrics and whole runs."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd
import planted
import pytest
import shortcuts
import tiny_runs
import torch
import tyro
from import_inputs import ACTIONS, FRAMES, MASKS, T, export, new, run, with_tables, write_demos, write_videos
from PIL import Image

import export_latents
import masklam
from common import evaluation, pictures
from common.action_columns import decode, from_meta
from common.cli import UserError
from common.data import Dataset, shuffled
from lamtools.importers.sources import frame_sources

CPU = torch.device("cpu")


def import_some(folder: Path, labelled: list[int], count: int = 6, *flags) -> tuple[Dataset, Dataset]:
    write_videos(folder / "in", count)
    for take in range(count):
        np.save(new(folder / f"masks/take{take}.npy"), MASKS)
    for take in labelled:
        np.save(new(folder / f"actions/take{take}.npy"), ACTIONS)
    companions = ("--actions", folder / "actions", "--masks", folder / "masks")
    run(folder / "data", "videos", folder / "in", *companions, "--size", 16, *flags)
    return Dataset(folder / "data", "own", "train"), Dataset(folder / "data", "own", "test")


def labelled_recordings(dataset: Dataset) -> list[str]:
    return sorted({*frame_sources(dataset.folder.parent, dataset.split).recording[dataset.labelled_transitions]})


@pytest.mark.parametrize("shard_bytes", [1, 1e9])
def test_recordings_without_a_file_are_action_free(tmp_path, capsys, monkeypatch, shard_bytes):
    monkeypatch.setattr("import_data.SHARD_BYTES", shard_bytes)
    np.save(new(tmp_path / "actions/tkae3.npy"), ACTIONS)
    train_set, test_set = import_some(tmp_path, [1, 2, 4])
    printed = capsys.readouterr().out
    assert "3 of 6 episodes have actions: 2 in train, 1 in test" in printed
    assert f"match no recording: {tmp_path}/actions/tkae3.npy\n" in printed
    assert labelled_recordings(train_set) == ["take1.mp4", "take2.mp4"]
    assert labelled_recordings(test_set) == ["take4.mp4"]

    t = np.r_[T : 2 * T - 1, 2 * T : 3 * T - 1]
    np.testing.assert_array_equal(train_set.labelled_transitions, t)
    np.testing.assert_array_equal(train_set.labelled(22, seed=3), t)
    assert np.isnan(np.delete(train_set.rows["action"], t, axis=0)).all()
    table = decode(from_meta(train_set.meta), train_set.load("action")[t[: T - 1]])
    np.testing.assert_allclose([*table.values()], ACTIONS[:-1].T, atol=1e-5)
    with pytest.raises(UserError, match="only 22 transitions with actions, not 23"):
        train_set.labelled(23, seed=3)

    train_set.transitions = t  # as LAOM-Labels does; a batch may hold more than there are
    batch = next(shuffled(train_set, ["action"], batch_size=32, seed=0, device=CPU))
    assert batch["action"].shape == (32, 2) and batch["action"].isfinite().all()


def test_actions_that_cannot_train_anything_are_refused(tmp_path):
    write_videos(tmp_path / "in/train")
    write_videos(tmp_path / "in/test")
    np.save(new(tmp_path / "actions/other.npy"), ACTIONS)
    with pytest.raises(UserError, match=r"take0\.npy or \.csv is missing"):
        run(tmp_path, "videos", tmp_path / "in", "--actions", tmp_path / "actions")
    np.save(new(tmp_path / "actions/test/take0.npy"), ACTIONS)
    with pytest.raises(UserError, match="no recording of the train split has any"):
        run(tmp_path, "videos", tmp_path / "in", "--actions", tmp_path / "actions")


def test_arrays_without_actions_are_action_free(tmp_path):
    demos = [{"obs/cam": FRAMES}, {"obs/cam": FRAMES, "actions": ACTIONS}, {"obs/cam": FRAMES}]
    episodes = run(tmp_path, "arrays", write_demos(tmp_path / "in.hdf5", demos))
    assert np.isnan(episodes[0].actions).all() and episodes[2].split == "test"
    np.testing.assert_allclose(episodes[1].actions, ACTIONS[:-1], atol=1e-5)


def test_metrics_take_labelled_transitions(tmp_path):
    train_set, test_set = import_some(tmp_path, [0, 1], 6, "--test", 0.5)
    assert len(test_set.labelled_transitions) == T - 1 < len(test_set.transitions)
    metrics = evaluation.probe(lambda batch: batch["action"], train_set, test_set, ["action"], CPU, most=9)
    assert metrics["nmse"] == pytest.approx(0, abs=1e-9)
    true = test_set.rows["action"][test_set.labelled_transitions[1:]]  # those that have one before
    metrics = evaluation.open_loop(lambda frames: torch.zeros(len(frames), 2), test_set, CPU)
    assert metrics["open_loop"] == pytest.approx(np.square(true).mean() / true.var(0).mean())


def train(script: str, folder: Path, *flags: str) -> dict:
    """Two updates a stage, with the default label budgets."""
    module = __import__(script, fromlist=["main"])
    stages = [name for name in ("lam", "policy", "decoder", "idm") if hasattr(module.Args, f"{name}_updates")]
    words = [word for name in stages for word in (f"--{name}-updates", "2")]
    words += f"--batch-size 8 --latent-dim 4 --data-dir {folder}/data --runs-dir {folder}/runs --variant x".split()
    module.main(tyro.cli(module.Args, default=module.defaults("own", True), args=[*words, *flags]))
    return json.loads((folder / f"runs/{script.split('.')[-1]}/own/x/seed1/result.json").read_text())


@pytest.fixture
def no_figures(monkeypatch):
    for name in ("held_out", "frame_rows"):
        monkeypatch.setattr(pictures, name, lambda *args: None)
    monkeypatch.setattr(export_latents, "draw_components", lambda *args: None)


@pytest.mark.slow
@pytest.mark.parametrize("script", ["masklam", "laom_labels", "lapo_slots", "baselines.bc", "baselines.idm"])
def test_runs_shrink_their_default_budget(tmp_path, capsys, no_figures, script):
    import_some(tmp_path, [0, 1, 2], 6, "--test", 0.34)
    result = train(script, tmp_path, *tiny_runs.SCRIPTS.get(script, "").replace("--lam-labels 100", "").split())
    assert "--num-labels is 22, not 5,000" in capsys.readouterr().out
    assert result["policy-22"]["open_loop"] > 0
    assert script == "baselines.bc" or result.get("trained", result.get("idm-22"))["nmse"] > 0


@pytest.mark.parametrize(("script", "stage"), [("lapo", "trained"), ("baselines.idm", "idm-11")])
def test_without_a_labelled_test_episode_nothing_is_measured(tmp_path, capsys, no_figures, script, stage):
    import_some(tmp_path, [2], 3)
    result = train(script, tmp_path)
    assert result[stage]["nmse"] is None and result["policy-11"]["open_loop"] is None
    printed = capsys.readouterr().out
    assert all(f"{name} not measured (no test episode has actions)" in printed for name in ("nmse", "open_loop"))


def test_a_run_exports_after_its_dataset_grew(tmp_path, capsys, no_figures):
    import_some(tmp_path, [0], 3, "--stride", 2, "--reduce", "last")
    for script in ("lapo", "masklam"):
        train(script, tmp_path, "--stages", "lam")
    run(tmp_path / "data", "videos", write_videos(tmp_path / "more", 1), "--add")
    own = ["take0.mp4", "take1.mp4"]
    for script, recordings in {"lapo": [*own, "more/take0.mp4"], "masklam": own}.items():  # it has no masks
        folder = tmp_path / f"runs/{script}/own/x/seed1"
        export_latents.main(export_latents.Args(folder))
        with np.load(folder / "latents/own/train.npz") as latents:
            assert latents["recording"].tolist() == np.repeat(recordings, 5).tolist()
            assert latents["source_frame"].tolist() == [0, 2, 4, 6, 8] * len(recordings)
            np.testing.assert_allclose(latents["source_time"], latents["source_frame"] / 10)
    assert "left out: the episodes that were added" in capsys.readouterr().out


@pytest.mark.parametrize(
    "flags", ["", "--stride 3 --reduce sum", "--clip-seconds 0.4", "--fps 5 --clip-seconds 0.6 --reduce last"]
)
def test_exported_actions_are_read_back(tmp_path, flags):
    keys = np.resize(["up", "down", "up", "left", "up"], T)
    _, videos, *actions = with_tables(tmp_path, *({"x": ACTIONS[:, 0] + take, "key": keys} for take in range(2)))
    first = run(tmp_path, "videos", videos, *actions, *flags.split())
    export(tmp_path / "own", tmp_path / "exported")
    again = run(tmp_path, "videos", videos, "--actions", tmp_path / "exported", *flags.split(), name="again")
    assert [one.numbers for one in again] == [one.numbers for one in first]
    export(tmp_path / "again", tmp_path / "twice")
    for name in ("take0.csv", "take1.csv"):
        pd.testing.assert_frame_equal(
            *(pd.read_csv(tmp_path / each / name) for each in ("exported", "twice")), atol=1e-5
        )
    if "--reduce" in flags:
        with pytest.raises(UserError, match=r"take0\.mp4: its actions have no row for frame .* --stride"):
            run(tmp_path, "videos", videos, "--actions", tmp_path / "exported", name="other")


@pytest.mark.slow
def test_latent_actions_are_exported(data_dir: Path, tmp_path: Path) -> None:
    """They belong to the episodes and frames that are said: a linear map from them has the error of the run's own."""
    args = replace(masklam.defaults("planted", quick=True), data_dir=data_dir, runs_dir=tmp_path, variant="test")
    masklam.main(replace(args, stages="lam", lam_updates=3, probe_size=30, device="cpu"))
    run, pairs = tmp_path / "masklam/planted/test/seed1", []
    with shortcuts.real_figures():
        export_latents.main(export_latents.Args(run, device="cpu"))
    for split in ("train", "test"):
        dataset, saved = Dataset(data_dir, "planted", split), np.load(run / f"latents/planted/{split}.npz")
        frames = dataset.episode_start[saved["episode"]] + saved["frame"]
        assert (frames == dataset.transitions).all() and (saved["action"] == dataset.rows["action"][frames]).all()
        pairs += [torch.from_numpy(saved[name]) for name in ("z", "action")]
    variance = pairs[1].double().numpy().var(0).mean()
    trained = json.loads((run / "result.json").read_text())["trained"]
    assert evaluation.nmse(*pairs, variance)["nmse"] == pytest.approx(trained["nmse"], rel=1e-3)
    with Image.open(run / "latents/planted/transfer.gif") as gif:
        assert gif.n_frames == 25
    planted.write(tmp_path / "other", train=2, test=2, size=64)
    with pytest.raises(UserError, match="has frames of 64 pixels, the run of 32"):
        export_latents.main(export_latents.Args(run, data_dir=tmp_path / "other"))
