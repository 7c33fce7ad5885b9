"""The learning curves of the paper's networks, and their records in the manual."""

import json

import pytest
from checkout import ROOT

from benchmarks import networks
from common.cli import UserError, read_json, write_json


def write_run(runs_dir, script, batch_size, seed=1):
    folder = runs_dir / script / f"cheetah-run/x/seed{seed}"
    stage = {"command": "python x.py", "commit": "abc", "machine": "cpu", "torch": "2", "minutes": 1}
    result = {"args": {"batch_size": batch_size}, "stages": {"lam": stage}, "untrained": {"nmse": 0.9}}
    write_json(folder / "result.json", result)
    write_json(folder / "args.json", {})
    logged = [(5, {"loss": 1.0}), (10, {"nmse": 0.7}), (10, {"nmse": 0.5}), (20, {"nmse": 0.3})]  # with a resume
    lines = [json.dumps({"stage": "lam", "step": step} | values) for step, values in logged]
    (folder / "metrics.jsonl").write_text("\n".join(lines))
    return folder


def test_the_figure_counts_samples_and_has_the_papers_points(tmp_path, monkeypatch):
    write_run(tmp_path, "masklam", 16)
    write_run(tmp_path, "lapo", 4)
    write_json(tmp_path / "controls/cheetah-run/a.json", {"command": "", "row": "silhouettes", "nmse": 0.25})
    figures = []
    monkeypatch.setattr(networks.pictures, "save", lambda figure, path: figures.append(figure))
    networks.main(networks.Args(tmp_path, tmp_path / "record.json"))
    lines = {line.get_label(): line.get_xydata().tolist() for line in figures[0].axes[0].lines}
    assert lines["MaskLAM@GT"] == [[160, 0.5], [320, 0.3]]
    assert lines["LAPO"] == [[40, 0.5], [80, 0.3]]
    assert lines["LAPO, the paper's"][0] == pytest.approx([18e6, 0.384], abs=1e-3)
    assert lines["silhouettes"][0][1] == 0.25


def test_an_unfinished_run_and_a_second_one_are_refused(tmp_path):
    write_json(write_run(tmp_path, "masklam", 16) / "result.json", {"untrained": {}})
    with pytest.raises(UserError, match="seed1 has finished no stage"):
        networks.read(tmp_path)
    write_run(tmp_path, "masklam", 16, seed=2)
    with pytest.raises(UserError, match="has 2 runs of masklam"):
        networks.read(tmp_path)


def test_the_manuals_figures_are_the_records():
    record = read_json(ROOT / networks.Args.record)
    results, reproduce = ((ROOT / f"docs/{page}.md").read_text() for page in ("results", "reproduce"))
    for script, name in networks.METHODS.items():
        trained, (first, *_, last) = record[script]["trained"], record[script]["curve"]
        assert f"{last['samples']:,} samples" in results
        assert f"| {name} | {trained['nmse']:.3f} | {trained['nmse_without_future']:.3f} |" in results
        assert f"| {first['loss']:.4f} | {first['nmse']:.2f} | {first['background_share']:.2f} |" in reproduce
    for script, name in networks.BASELINES.items():
        before, after = (record[script][state]["nmse"] for state in ("untrained", "trained"))
        assert f"| {name} | {before:.2f} | {after:.2f} |" in results
