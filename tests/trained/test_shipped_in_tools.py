"""The tools take a shipped run by its name, and write nothing into pretrained/."""

from pathlib import Path

import numpy as np
import pytest
import small_datasets

import evaluate
import export_latents
import make_figures
from common.cli import UserError, read_json
from trained.loading import SHIPPED


@pytest.fixture(autouse=True)
def untouched_installation(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    before = set(SHIPPED.glob("*-cheetah/[!_]*"))
    yield
    assert set(SHIPPED.glob("*-cheetah/[!_]*")) == before


def make_small_dataset():
    sizes = "--episode-length 5 --train-transitions 5 --test-transitions 5"
    small_datasets.render(f"--env cheetah-run {sizes}")


@pytest.mark.slow
def test_evaluation_needs_no_dataset_and_ignores_another():
    metrics = evaluate.main(evaluate.Args(Path("masklam-cheetah"), episodes=1, steps=60))
    assert metrics["return"] > 3  # random actions give less than 1
    (record,) = Path("runs/shipped/masklam-cheetah/evaluations").iterdir()
    assert read_json(record)["returns"] == metrics["returns"]
    make_small_dataset()
    assert evaluate.main(evaluate.Args(SHIPPED / "masklam-cheetah", episodes=1, steps=60)) == metrics


def test_the_comparison_has_the_methods_names(capsys):
    make_figures.main(make_figures.Args(compare=[Path("masklam-cheetah"), Path("lapo-cheetah")]))
    table = capsys.readouterr().out
    for method in ("MaskLAM", "LAPO"):
        nmse = read_json(SHIPPED / f"{method.lower()}-cheetah/result.json")["trained"]["nmse"]
        assert any(row.startswith(f"| {method}") and f"{nmse:.3f}" in row for row in table.splitlines())


@pytest.mark.slow
def test_latents_are_exported_from_a_dataset_without_the_runs_masks():
    args = export_latents.Args(Path("lapo-cheetah"))
    with pytest.raises(UserError, match=r"cheetah-run is missing; .*make_dataset"):
        export_latents.main(args)
    make_small_dataset()
    export_latents.main(args)
    assert np.load("runs/shipped/lapo-cheetah/latents/cheetah-run/test.npz")["z"].shape == (5, 1024)
