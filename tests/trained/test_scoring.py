"""A model that none of our scripts trained gets our numbers, and a row in the tables."""

import contextlib
import re
import runpy
import shutil
from pathlib import Path

import numpy as np
import pytest
import small_datasets
import tiny_runs
import torch
from checkout import ROOT
from torch.utils.data import DataLoader
from written_runs import labels

import evaluate
import export_latents
import make_figures
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.data import Dataset
from lamtools.experiments.records import read_runs
from lamtools.experiments.rows import name_rows
from trained.inference import TrainedRun
from trained.scoring import Scorer

DATA = Path("data/quickstart")
RUN = Path("runs/masklam/walker-run/ours/seed1")
AS_THE_RUN = {"probe_size": 20, "eval_episodes": 1, "eval_steps": 10}


def evaluate_command(words: str) -> dict:
    return evaluate.main(parse_flags(evaluate.Args, words.split(), None))


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def simulated(tmp_path_factory) -> Path:
    """Holds a dataset of the walker, whose returns are never 0, and a run of MaskLAM."""
    folder = tmp_path_factory.mktemp("scoring")
    with contextlib.chdir(folder):
        sizes = "--image-size 32 --episode-length 50 --train-transitions 500 --test-transitions 200 --seed 1"
        small_datasets.render(f"--env walker-run --data-dir {DATA} {sizes}")
        tiny_runs.run("masklam", folder, "--env=walker-run", f"--data-dir={DATA}", "--variant=ours", "--device=cpu")
    return folder


@pytest.mark.slow
def test_the_example_of_the_manual_gets_its_row(simulated, monkeypatch, capsys):
    shutil.copytree(simulated, ".", dirs_exist_ok=True)
    monkeypatch.setattr(Scorer.score_latents, "__defaults__", (20, 0))
    section = (ROOT / "docs/api.md").read_text().partition("## Scoring your own model")[2]
    section = section.replace("cheetah-run", "walker-run")
    example, environment = re.findall(r"```python\n(.*?)```", section, re.DOTALL)[:2]
    exec(example.replace("dataset, seed=1)", "dataset, seed=1, eval_steps=10)"), {})
    exec(environment, {})

    (folder,) = Path("runs/tiny-lam/walker-run").glob("*/seed1")
    result = read_json(folder / "result.json")
    assert result["trained"]["background_share"] < 0.01 < result["trained"]["nmse"]
    assert {"nmse_without_future", "counterfactual_k1", "counterfactual_k4"} < result["trained"].keys()
    assert len(result["policy-500"]["returns"]) == 4
    capsys.readouterr()
    make_figures.main(make_figures.Args(compare=[folder, RUN]))
    (row,) = (line for line in capsys.readouterr().out.splitlines() if line.startswith("| tiny-lam"))
    assert f"{result['trained']['nmse']:.3f}" in row


@pytest.mark.slow
def test_our_run_gets_its_own_numbers_through_the_outside_path(simulated):
    shutil.copytree(simulated, ".", dirs_exist_ok=True)
    run, own = TrainedRun(RUN, "cpu"), read_json(RUN / "result.json")
    dataset = Dataset(DATA, "walker-run", "train", fields=["masks"], max_offset=run.args.max_offset)
    scorer = Scorer("outside", dataset, **AS_THE_RUN)

    offsets = set()

    def encode(batch):
        offsets.update(batch["k"].tolist())
        packed = torch.from_numpy(np.packbits(batch["masks"].flatten(2).numpy(), axis=2))
        return run.script.encode(run.model, batch | {"masks": packed}, run.args)

    expected = own["trained"] | evaluate_command(f"{RUN} --probes --branches 20 --paper-episodes 20 --device cpu")
    metrics = scorer.score_latents(encode, branches=20, paper_episodes=20)
    of_rendered_data = ("nmse_paper_episodes", "counterfactual_k1", "counterfactual_k4")
    for name in ("nmse", "nmse_without_future", "background_share", *of_rendered_data):
        assert metrics[name] == pytest.approx(expected[name], rel=1e-3), name
    assert offsets == {1, 4} and own["policy-100"]["return"] > 0
    assert scorer.score_policy(run.act, 100)["returns"] == pytest.approx(own["policy-100"]["returns"], rel=1e-4)

    export_latents.main(export_latents.Args(RUN, device="cpu"))
    metrics = evaluate_command(f"{RUN}/latents/walker-run/test.npz --data-dir {DATA} --probe-size 20")
    assert metrics["nmse"] == pytest.approx(own["trained"]["nmse"], rel=1e-2)


@pytest.mark.slow
def test_a_policy_gets_its_history_and_is_reset_for_new_episodes(simulated):
    scorer = Scorer(None, Dataset(simulated / DATA, "walker-run", "train"), eval_episodes=3, eval_envs=2, eval_steps=2)
    calls = []

    def act(frames):
        calls.append(frames.shape[1])
        return np.zeros((len(frames), 6))

    scorer.score_policy(act, 0, history=5, reset=lambda: calls.append("reset"))
    assert calls == ["reset", 5, 5] * 2
    assert not Path("runs").exists()


def next_position(batch):
    """The center of the planted square in the last frame, which is the action."""
    mask = batch["masks"][:, -1].float()
    return torch.stack([mask.sum(axis) @ torch.linspace(-1, 1, 32) for axis in (2, 1)], dim=1)


@pytest.mark.parametrize("max_offset", [1, 10])
def test_a_model_is_scored_on_batches_like_its_own_without_the_answer(data_dir, max_offset):
    dataset = Dataset(data_dir, "planted", "train", fields=["masks", "action", "frame"], max_offset=max_offset)
    item = dataset[0]

    def encode(batch):
        assert batch.keys() == {"frames", "masks", "k"}
        assert all((batch[n].shape[1:], batch[n].dtype) == (item[n].shape, item[n].dtype) for n in ("frames", "masks"))
        z = next_position(batch).numpy()
        batch["masks"].zero_()  # a model may edit its batch
        return z

    state = torch.get_rng_state()
    metrics = Scorer("planted", dataset).score_latents(encode)
    assert metrics["nmse"] < 0.01 and metrics["nmse_without_future"] == pytest.approx(1, abs=0.2)
    assert metrics["background_share"] < 0.01 and metrics["agent_share"] == pytest.approx(1)
    assert read_json(Path("runs/planted/planted/default/seed1/result.json"))["trained"] == metrics
    assert torch.equal(torch.get_rng_state(), state)


@pytest.fixture
def latents(data_dir) -> dict[str, np.ndarray]:
    """Writes the files of a z that is the action. Returns the arrays of test.npz."""
    Path("latents").mkdir()
    for split in ("train", "test"):
        dataset = Dataset(data_dir, "planted", split, fields=["masks", "episode", "frame"])
        (batch,) = DataLoader(dataset, batch_size=len(dataset))
        arrays = {"z": next_position(batch).numpy(), "episode": batch["episode"].numpy(), "frame": batch["frame"]}
        np.savez(f"latents/{split}.npz", **arrays)
    return arrays


def test_files_get_the_linear_probe(data_dir, latents):
    metrics = evaluate_command(f"latents --env planted --data-dir {data_dir} --name mine --seed 3")
    assert metrics["nmse"] < 0.01
    assert read_json(Path("runs/mine/planted/default/seed3/result.json"))["trained"] == metrics
    with pytest.raises(UserError, match="--episodes: it is for runs"):
        evaluate_command("latents --episodes 3")
    with pytest.raises(UserError, match="holds the scores of your own model"):
        evaluate_command("runs/mine/planted/default/seed3")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda arrays: {name: array[1:] for name, array in arrays.items()}, "has 99 latent actions, but .* has 100"),
        (lambda arrays: {name: np.flip(np.asarray(array), 0) for name, array in arrays.items()}, "sort by episode"),
        (lambda arrays: arrays | {"z": arrays["z"][:, None]}, r"not float32 \(100, 1, 2\)"),
        (lambda arrays: arrays | {"z": arrays["z"][:, :1]}, "2 dimensions in train.npz, but 1 in test.npz"),
        (lambda arrays: arrays | {"z": arrays["z"].astype(object)}, "does not open"),
        (lambda arrays: arrays | {"action": arrays["z"]}, "comes from another dataset"),
        (lambda arrays: {"z": arrays["z"]}, "lacks episode and frame"),
    ],
)
def test_files_that_do_not_fit_the_dataset_are_refused(data_dir, latents, change, message):
    np.savez("latents/test.npz", **change(latents))
    with pytest.raises(UserError, match=message):
        evaluate_command(f"latents --env planted --data-dir {data_dir}")


def test_wrong_outputs_and_counts_are_named(data_dir):
    scorer = Scorer(None, Dataset(data_dir, "planted", "train"))
    with pytest.raises(UserError, match=r"encode must return the shape \(\d+, d_z\)"):
        scorer.score_latents(lambda batch: batch["frames"])
    with pytest.raises(UserError, match=r"act must return the shape \(\d+, 2\)"):
        scorer.score_policy(lambda frames: torch.zeros(len(frames), 1), 0)
    with pytest.raises(UserError, match="must be a whole number"):
        scorer.score_policy(torch.zeros_like, num_labels=1e3)
    with pytest.raises(UserError, match="must be at least 0"):
        scorer.score_latents(next_position, branches=-1)


def test_a_given_preset_replaces_the_datasets(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    dataset.meta["laptop"] = True
    assert [Scorer(None, dataset, quick=quick).label for quick in (False, True)] == ["laptop", "quick"]


def test_a_damaged_compressed_file_is_named(data_dir, latents):
    np.savez_compressed("latents/test.npz", **latents)
    content = Path("latents/test.npz").read_bytes()
    Path("latents/test.npz").write_bytes(content[:55] + b"\xff" * 20 + content[75:])
    with pytest.raises(UserError, match=r"test\.npz does not open"):
        evaluate_command(f"latents --env planted --data-dir {data_dir}")


def test_scores_never_replace_a_run_or_mix_datasets(data_dir):
    dataset = Dataset(shutil.copytree(data_dir, "data"), "planted", "train")
    write_json(Path("runs/copy/planted/default/seed1/result.json"), {"script": "copy"})
    for name, message in {
        "masklam": "belongs to",
        "copy": "belongs to",
        "..": "inside its folder",
        "a/b": "slash",
    }.items():
        with pytest.raises(UserError, match=message):
            Scorer(name, dataset)
    Scorer("mine", dataset).score_policy(lambda frames: torch.zeros(len(frames), 2), 0)
    write_json(Path("data/planted/meta.json"), dataset.meta | {"folder": "moved"})
    Scorer("mine", dataset)
    write_json(Path("data/planted/meta.json"), dataset.meta | {"action_mapping": []})
    with pytest.raises(UserError, match=r"other settings: data\.action_mapping"):
        Scorer("mine", dataset)


def zeros(frames):
    return torch.zeros(len(frames), 2)


def test_a_dataset_that_changes_its_items_is_refused(data_dir):
    class Scaled(Dataset):
        def __getitem__(self, index):
            return super().__getitem__(index) | {"frames": super().__getitem__(index)["frames"] / 255}

    class Named(Dataset):
        title = "mine"

    with pytest.raises(UserError, match=r"cannot apply Scaled\.__getitem__ .* a plain Dataset"):
        Scorer(None, Scaled(data_dir, "planted", "train"))
    with pytest.raises(UserError, match="cannot apply Subset"):
        Scorer(None, Dataset(data_dir, "planted", "train").labelled_subset(10))
    Scorer(None, Named(data_dir, "planted", "train"))


def test_networks_are_scored_in_evaluation_mode_and_keep_their_own(data_dir):
    class Model(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.norm, self.frozen = torch.nn.BatchNorm1d(2), torch.nn.Dropout().eval()

        def infer(self, x):
            return torch.nn.functional.dropout(self.frozen(self.norm(x)), 0.5, self.training)

    model, scorer = Model(), Scorer(None, Dataset(data_dir, "planted", "train", fields=["masks"]))
    assert scorer.score_latents(lambda batch: model.infer(next_position(batch)))["nmse"] < 0.01
    scorer.score_policy(lambda frames: model.infer(zeros(frames)), 0)
    assert model.norm.num_batches_tracked == 0
    assert [module.training for module in model.modules()] == [True, True, False]


def test_a_score_is_replaced_only_on_request_and_then_with_its_policies(data_dir):
    dataset, path = (
        Dataset(data_dir, "planted", "train", fields=["masks"]),
        Path("runs/m/planted/default/seed1/result.json"),
    )

    def worse(batch):
        return next_position(batch)[:, :1]

    for _ in range(2):  # the same program again changes nothing
        Scorer("m", dataset).score_latents(next_position)
        Scorer("m", dataset).score_policy(zeros, 20)
    first = read_json(path)
    with pytest.raises(UserError, match=r"earlier scores \(trained, policy-20\).* overwrite=True"):
        Scorer("m", dataset).score_latents(worse)
    with pytest.raises(UserError, match=r"earlier scores \(policy-20\)"):
        Scorer("m", dataset).score_policy(lambda frames: zeros(frames) + 1, 20)
    assert read_json(path) == first
    Scorer("m", dataset, overwrite=True).score_latents(worse)
    second = read_json(path)
    assert second["trained"]["nmse"] > 0.1 > first["trained"]["nmse"]
    assert "policy-20" not in second and [*second["stages"]] == ["lam"]


def test_an_nmse_joins_only_the_policies_that_its_own_scorer_has_recorded(data_dir):
    dataset = Dataset(data_dir, "planted", "train", fields=["masks"])
    scorer = Scorer("m", dataset)
    scorer.score_policy(zeros, 20)
    with pytest.raises(UserError, match=r"earlier scores \(policy-20\)"):
        Scorer("m", dataset).score_latents(next_position)
    scorer.score_latents(next_position)
    assert {"trained", "policy-20"} < read_json(Path("runs/m/planted/default/seed1/result.json")).keys()


@pytest.mark.parametrize(
    "line", ["--lr {rate} --seed {seed}", "seed={seed} lr={rate}", "{seed} --lr {rate}", "{seed} {rate}"]
)
def test_without_settings_a_programs_arguments_tell_models_apart(line, data_dir, monkeypatch):
    Path("train.py").write_text("Scorer('m', dataset, seed=seed).score_policy(zeros, 20)")
    for seed, rate in ((1, 1), (2, 1), (3, 2)):
        monkeypatch.setattr(
            "sys.orig_argv", ["python", *["-u"] * (seed == 2), "train.py", *line.format(seed=seed, rate=rate).split()]
        )
        names = {"dataset": Dataset(data_dir, "planted", "train"), "seed": seed}
        runpy.run_path("train.py", globals() | names, "__main__")
    assert labels(Path("runs")) == ["m", "m", "m (code 2)"]


def test_other_settings_of_a_model_are_other_rows(data_dir, monkeypatch):
    monkeypatch.setattr("sys.orig_argv", ["python", "train.py"])
    dataset = Dataset(data_dir, "planted", "train")
    for seed, rate in ((1, 0.1), (2, 0.1), (1, 0.2), (3, None)):
        settings = {"lr": rate, "seed": seed} if rate else None
        Scorer("m", dataset, seed=seed, settings=settings).score_policy(zeros, 20)
    assert labels(Path("runs")) == ["m (lr=None)", "m (lr=0.1)", "m (lr=0.1)", "m (lr=0.2)"]
    Scorer("m", dataset, variant="v", settings={"lr": 0.1}).score_policy(zeros, 20)
    with pytest.raises(UserError, match=r"model\.lr was 0\.1, is 0\.2"):
        Scorer("m", dataset, variant="v", settings={"lr": 0.2})


@pytest.mark.parametrize(("settings", "rows"), [(None, ["m", "m (code 2)"]), ({"lr": 1}, ["m", "m"])])
def test_an_argument_that_equals_the_seed_is_not_taken_for_it(settings, rows, data_dir, monkeypatch):
    Path("train.py").write_text("Scorer('m', dataset, seed=seed, settings=settings).score_policy(zeros, 20)")
    for seed in (1, 2):
        monkeypatch.setattr("sys.orig_argv", ["python", "train.py", str(seed), str(seed)])
        names = {"dataset": Dataset(data_dir, "planted", "train"), "seed": seed, "settings": settings}
        runpy.run_path("train.py", globals() | names, "__main__")
    assert labels(Path("runs")) == rows
    lines = read_runs(Path("runs"))
    assert [line["commands"] for line in lines] == [["python train.py 1 1"], ["python train.py 2 2"]]
    joined, caption = name_rows(lines, join=["m"])
    assert {*joined.label} == {"m"} and ("m joins runs of different code" in caption) == (not settings)


def test_an_edited_program_gets_another_row_but_a_comment_does_not(data_dir):
    for seed, rate in ((1, 0.1), (2, 0.1), (3, 0.2)):
        Path("train.py").write_text(f"lr = {rate}  # {seed}\nScorer('m', dataset, seed=seed).score_policy(zeros, 20)")
        names = {"dataset": Dataset(data_dir, "planted", "train"), "seed": seed}
        runpy.run_path("train.py", globals() | names, "__main__")
    assert labels(Path("runs")) == ["m", "m", "m (code 2)"]


@pytest.mark.slow
@pytest.mark.parametrize(("history", "max_offset"), [(1, 1), (6, 2)])
def test_the_scorer_follows_the_datasets_history_and_state(simulated, history, max_offset):
    shutil.copytree(simulated, ".", dirs_exist_ok=True)
    dataset = Dataset(DATA, "walker-run", "train", fields=["state", "reward"], history=history, max_offset=max_offset)
    np.testing.assert_array_equal(dataset[7]["state"], dataset.load("state")[7])
    assert dataset[7]["reward"] == dataset.load("reward")[7]
    scorer, windows = Scorer(None, dataset, **AS_THE_RUN), []

    def encode(batch):
        assert batch["frames"].shape[1:] == dataset[0]["frames"].shape and batch.keys() == {"frames", "state", "k"}
        windows.append(batch["frames"].flatten(2).float())
        return torch.cat([batch["state"], (windows[-1][:, history] - windows[-1][:, history - 1])[:, :2]], dim=1)

    def act(frames):
        assert frames.shape[1] == history
        return torch.zeros(len(frames), 6)

    assert scorer.score_latents(encode, branches=20)["counterfactual_k1"] > 0
    blind, seeing = (each.diff(dim=1).any(2).all(0).tolist() for each in (windows[-1], windows[-2]))  # of the branches
    assert all(seeing[:history]) and blind[:history] == [True] * (history - 1) + [False]
    scorer.score_policy(act, 0)
