"""The manual shows the real robot's record."""

import pandas as pd
import pytest
from checkout import ROOT

from common.cli import read_json
from lamtools.experiments.records import read_record


@pytest.mark.parametrize("method", ["MaskLAM", "LAPO"])
def test_the_manuals_figures_are_the_records(method):
    def cell(errors):
        seeds = pd.DataFrame(errors).filter(regex="kRight(?!Hand)").mean(axis=1)
        return f"{seeds.mean():.2f} ({seeds.min():.2f} to {seeds.max():.2f})"

    record, page = read_json(ROOT / "benchmarks/results/g1_cpu.json"), (ROOT / "docs/videos.md").read_text()
    runs = [record[f"runs/{method.lower()}/g1/keypoints/seed{seed}"] for seed in (1, 2, 3)]
    probed = [cell([run["trained_columns"][target] for run in runs]) for target in ("action", "4-step change")]
    decoded = [cell([run["decoded"]["z"][count] for run in runs]) for count in ("1", "3", "10")]
    assert " | ".join([method, *probed]) in page and " | ".join([f"{method}'s z", *decoded]) in page
    runs = read_record(ROOT / "benchmarks/results/g1_screen.jsonl")
    errors = [run["trained_columns"] for run in runs if f"{method.lower()}.py" in run["command"]]
    composited = [cell([each[target] for each in errors]) for target in ("action", "4-step change")]
    assert len(errors) == 3 and " | ".join([method, *composited]) in page
