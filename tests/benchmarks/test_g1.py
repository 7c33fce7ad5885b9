"""The manual shows the real robot's records."""

import pandas as pd
import pytest
from checkout import ROOT

from lamtools.experiments.records import read_record

PAGE = (ROOT / "docs/videos.md").read_text()
ARM, HAND = "kRight(?!Hand)", "kRightHand"
TARGETS = ("action", "4-step change")


def errors(record, script, probe, columns, target):
    """Each seed's mean error over these action columns."""
    runs = [run for run in read_record(ROOT / "benchmarks/results" / record) if f"{script}.py" in run["command"]]
    assert len(runs) == 3
    return pd.DataFrame([run[probe][target] for run in runs]).filter(regex=columns).mean(axis=1)


@pytest.mark.parametrize(
    ("row", "script", "probe"),
    [
        ("MaskLAM", "masklam", "trained_columns"),
        ("LAPO", "lapo", "trained_columns"),
        ("MaskLAM, untrained", "masklam", "untrained_columns"),
        ("MaskLAM, without the future", "masklam", "trained_columns_without_future"),
    ],
)
def test_the_table_is_the_record(row, script, probe):
    arm, hand = ([errors("g1.jsonl", script, probe, part, target) for target in TARGETS] for part in (ARM, HAND))
    cells = [f"{seeds.mean():.2f} ({seeds.min():.2f} to {seeds.max():.2f})" for seeds in arm]
    assert " | ".join([row, *cells, *(f"{seeds.mean():.2f}" for seeds in hand)]) in PAGE


def test_the_record_has_the_tutorials_frame_rate():
    (fps,) = {run["data"]["fps"] for run in read_record(ROOT / "benchmarks/results/g1.jsonl")}
    assert f"--fps {fps:g} " in PAGE


@pytest.mark.parametrize("target", TARGETS)
def test_the_gain_under_a_distractor_is_the_records(target):
    lapo, masklam = (
        errors("g1_screen.jsonl", script, "trained_columns", ARM, target) for script in ("lapo", "masklam")
    )
    assert f"from {lapo.mean():.2f} to {masklam.mean():.2f}" in PAGE
