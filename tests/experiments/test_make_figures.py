"""Tables and figures from results that were written by hand, and pictures from models that were really trained."""

import json
import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import planted
import pytest
import shortcuts
import torch
from checkout import ROOT
from torch import nn
from written_runs import write_run

import make_figures
import reproduce
from common.cli import UserError, write_json
from make_figures import Args


def tables(page: Path) -> dict[str, dict[str, dict[str, str]]]:
    """title -> row -> column -> text"""
    found = {}
    for section in page.read_text().split("\n## ")[1:]:
        title, *lines = section.splitlines()
        cells = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line.startswith("|")]
        found[title] = {row[0]: dict(zip(cells[0][1:], row[1:])) for row in cells[2:]}
    return found


def test_tables(tmp_path):
    runs, out = tmp_path / "runs", tmp_path / "figures"
    for seed, nmse in enumerate([0.3, 0.4, 0.5], start=1):
        write_run(runs, "lapo", "cheetah-run", "default", seed, nmse, scores={2000: 0.0, 128_000: nmse})
        write_run(runs, "lapo", "cheetah-run", "no-distractors", seed, 0.1, distractors=False)
        write_run(runs, "mine", "cheetah-run", "default", seed, 0.2)
    write_run(runs, "lapo", "hopper-hop", "default", 1, 0.6)
    write_run(runs, "lapo", "push", "weights=a_b_lam-lr=0.1", 1, 0.7)
    write_run(runs, "masklam", "cheetah-run", "latent-dim=64", 1, 0.8)  # of an experiment
    write_run(runs, "masklam", "cheetah-run", "latent-dim=512_latent-tanh", 1, 0.25)  # a recipe
    write_run(runs, "lapo", "cheetah-run", "quick", 1, 0.99)
    write_run(runs, "lapo", "cheetah-run", "default", 4, 0.98, backgrounds="synthetic")
    make_figures.main(Args(runs, out, env=[]))

    page = tables(out / "index.md")
    averages, tasks = page["Averages over tasks"], page["DCS, distractors: NMSE"]
    assert tasks["LAPO"] == {
        "DCS mean": "0.500 ± 0.100 (1 seed, 2/4 tasks)",
        "cheetah-run": "0.400 ± 0.100",
        "hopper-hop": "0.600 (1 seed)",
    }
    assert averages["LAPO"]["DCS, distractors: NMSE"] == tasks["LAPO"]["DCS mean"]
    assert tasks["LAPO, untrained"]["cheetah-run"] == "0.900 ± 0.000"
    assert tasks["LAPO, paper"] == {
        "DCS mean": "0.513 ± 0.045 (2/4 tasks)",
        "cheetah-run": "0.384 ± 0.022",
        "hopper-hop": "0.643 ± 0.067",
    }
    assert tasks["mine"]["cheetah-run"] == "0.200 ± 0.000"
    assert tasks["LAPO (synthetic backgrounds, data set 2)"]["cheetah-run"] == "0.980 (1 seed)"
    assert page["DCS, clean: NMSE"]["LAPO"] == {"cheetah-run": "0.100 ± 0.000"}
    assert page["DMW, distractors: NMSE"]["LAPO (lam-lr=0.1, weights=a_b)"] == {"push": "0.700 (1 seed)"}
    assert page["DCS, distractors: score (paper's expert: 1)"]["LAPO"] == {"cheetah-run": "0.400 ± 0.100"}
    assert "latent-dim=64" not in str(page)
    assert tasks["MaskLAM@GT (latent-dim=512, latent-tanh)"]["cheetah-run"] == "0.250 (1 seed)"
    assert r"LAPO & 0.500 $\pm$ 0.100 (1 seed, 2/4 tasks) & 0.400" in (out / "nmse-dcs-distractors.tex").read_text()
    title = "DCS, distractors: NMSE (--quick)"
    assert tables(out / "quick/index.md")[title]["LAPO"] == {"cheetah-run": "0.990 (1 seed)"}


@pytest.mark.usefixtures("real_figures")
def test_plots(tmp_path, capsys):
    """A line for each method that varies something, and what stays the same for comparison."""
    runs, out = tmp_path / "runs", tmp_path / "figures"
    for script in ("masklam", "mine"):
        for value in (0, 1, 3):
            variant = f"mask-dilation={value}" if value else "default"
            write_run(runs, script, "push", variant, 1, value / 10, {2000: 0.1, 128_000: 0.2}, mask_dilation=value)
    write_run(runs, "masklam", "push", "no-loss-mask_no-mask-channel_input-mask", 1, 0.7)
    write_run(runs, "lapo", "push", "default", 1, 0.5)
    write_run(runs, "laof", "cheetah-run", "default", 1, 0.5)  # a task without a sweep
    make_figures.main(Args(runs, out, env=[]))
    page = tables(out / "index.md")
    assert page["NMSE against mask-dilation"] == {
        f"push: {method}": {"0.0": "0.000 (1 seed)", "1.0": "0.100 (1 seed)", "3.0": "0.300 (1 seed)"}
        for method in ("MaskLAM@GT", "mine")
    }
    labels = page["score (paper's expert: 1) against labels"]
    assert labels["push: mine"] == {"2000": "0.100 (1 seed)", "128000": "0.200 (1 seed)"}
    ablations = {name: values["push"] for name, values in page["NMSE of ablations"].items()}
    assert ablations == {"MaskLAM@GT": "0.000 (1 seed)", "w/ input masking": "0.700 (1 seed)", "mine": "0.000 (1 seed)"}
    for name in ("mask-dilation", "labels-normalised_paper", "learning-curves", "ablations"):
        assert (out / f"{name}.png").stat().st_size > 10_000
    assert "NMSE against occlusion: no runs" in capsys.readouterr().out


def test_labels_of_stage_1_and_shares_by_construction_are_marked(tmp_path):
    for script, args in {"laom_labels": {"lam_labels": 128_000}, "linear_lam": {}}.items():
        write_run(tmp_path, script, "push", "default", 1, 0.5, {2000: 0.1, 128_000: 0.2}, **args)
    make_figures.main(Args(tmp_path, tmp_path, env=[]))
    rows = tables(tmp_path / "index.md")["score (paper's expert: 1) against labels"]
    assert set(rows) == {"push: LAOM-Labels (128,000 labels in stage 1)", "push: LinearLAM@GT"}
    assert "LinearLAM with ground-truth masks" in (tmp_path / "index.md").read_text()
    with_sam = write_run(tmp_path, "linear_lam", "push", "mask-source=sam", 1, 0.5, mask_source="sam")
    assert "by construction" not in make_figures.compare([with_sam])
    masked = write_run(tmp_path, "masklam", "push", "input-mask", 1, 0.5)
    assert "Input masking with ground-truth masks" in make_figures.compare([masked])


def test_compare(tmp_path, capsys):
    folders = [write_run(tmp_path, "lapo", "cheetah-run", "quick", 1, 0.8, {5000: 0.1})]
    folders += [write_run(tmp_path, "masklam", "cheetah-run", "quick_mask-source=sam", 2, 0.2)]
    make_figures.main(Args(compare=folders))
    about, _, head, _, *rows = capsys.readouterr().out.splitlines()
    assert about == "Runs (--quick):"
    found = [[cell.strip() for cell in row.split("|")[1:-1]] for row in (head, *rows)]
    assert found[0][:7] == ["method", "env", "seed", "NMSE", "nmse untrained", "background share", "return"]
    assert found[1][:7] == ["LAPO", "cheetah-run", "1", "0.800", "0.900", "0.500", "100.000"]
    assert found[2][:7] == ["MaskLAM@SAM", "cheetah-run", "2", "0.200", "0.900", "0.500", "-"]
    with pytest.raises(UserError, match="no finished latent action model"):
        make_figures.main(Args(compare=[tmp_path]))


def write_seed(folder: Path, variant: str, seed: int, saved: dict[str, Any], script: str = "masklam") -> Path:
    """A run on push with an NMSE of seed / 10 and no learning curve. saved: its args.json."""
    run = write_run(folder, script, "push", variant, seed, seed / 10, mask_source=saved.get("mask_source", "gt"))
    write_json(run / "args.json", saved | {"seed": seed})
    (run / "metrics.jsonl").write_text("")
    return run


def nmse_rows(folder: Path) -> dict[str, str]:
    make_figures.main(Args(folder, folder, env=[]))
    rows = tables(folder / "index.md")["DMW, distractors: NMSE"]
    return {name: row["push"] for name, row in rows.items() if not name.endswith((", paper", ", untrained"))}


@pytest.mark.parametrize(
    ("name", "values", "labels"),
    [
        ("lam_lr", [0.1, 0.2], ["LAOF (lam-lr=0.1)", "LAOF (lam-lr=0.2)"]),
        ("raft_checkpoint", [None, "a.pth"], ["LAOF (raft-checkpoint=None)", "LAOF (raft-checkpoint=a.pth)"]),
        ("data.sam masks", [{"resolution": 1024}, {"resolution": 512}], ["LAOF", "LAOF (masks 2)"]),
        ("data.masks", ["coarse", "fine"], ["LAOF", "LAOF (data set 2)"]),
    ],
)
def test_seeds_that_differ_are_not_averaged(tmp_path, name, values, labels):
    write_seed(tmp_path, "default", 1, {name: values[0]}, "laof")
    write_seed(tmp_path, "default", 2, {name: values[0], "added_later": 0}, "laof")
    write_seed(tmp_path, "default", 3, {name: values[1]}, "laof")
    assert nmse_rows(tmp_path) == dict(zip(labels, ["0.150 ± 0.071 (2 seeds)", "0.300 (1 seed)"]))


def test_a_sweep_does_not_mix_defaults(tmp_path):
    write_seed(tmp_path, "default", 1, {"latent_dim": 128, "lam_lr": 0.1})
    write_seed(tmp_path, "latent-dim=32", 2, {"latent_dim": 32, "lam_lr": 0.1})
    write_seed(tmp_path, "latent-dim=64", 3, {"latent_dim": 64, "lam_lr": 0.2})
    lines = make_figures.with_labels(make_figures.read_runs(tmp_path), "latent-dim").method
    assert list(lines) == [f"MaskLAM@GT (lam-lr={rate})" for rate in (0.1, 0.1, 0.2)]


@pytest.mark.parametrize("names", [("sam", "sam"), ("sam-tracked", "sam-distilled")])
def test_distilled_masks_are_not_the_papers_sam(tmp_path, names):
    cases = {
        "MaskLAM@SAM": ("masklam", names[0], False),
        "MaskLAM@SAM-distilled": ("masklam", names[1], True),
        "MaskLAM@SAM-distilled (mask-source=my_masks)": ("masklam", "my_masks", True),
        "MaskLAM@SAM-distilled (mask-source=sam+object)": ("masklam", "sam+object", True),
        "laof mask-source=distilled SAM": ("laof", "sam", True),
        "LAPO (mask-source=sam)": ("lapo", names[0], False),
        "LAPO (mask-source=distilled SAM)": ("lapo", names[1], True),
        "LAOM-Labels": ("laom_labels", names[1], True),
    }
    for seed, (label, (script, source, distilled)) in enumerate(cases.items(), start=1):
        saved = {"mask_source": source, f"data.{source.partition('+')[0]} masks": {"distilled": distilled}}
        run = write_seed(tmp_path, f"mask-source={source}", seed, saved, script)
        assert f"| {label.partition(' (')[0]} " in make_figures.compare([run])
    assert nmse_rows(tmp_path) == {label: f"0.{seed}00 (1 seed)" for seed, label in enumerate(cases, start=1)}


@pytest.mark.usefixtures("real_figures")
def test_names_are_escaped(tmp_path):
    name = "a|b <i> 5% &amp; _c_ $^$"
    run = write_run(tmp_path, name, name, name, 1, 0.5)
    make_figures.main(Args(tmp_path, tmp_path, env=[]))
    markdown = r"a\|b \<i\> 5% \&amp; \_c\_ \$^\$"
    for text in ((tmp_path / "index.md").read_text(), make_figures.compare([run])):
        assert f"| {markdown} " in text
        assert f"({markdown})" in text
        assert "<i>" not in text
    escaped = r"a\textbar{}b \textless{}i\textgreater{} 5\% \&amp; \_c\_ \$\textasciicircum{}\$"
    # The caption, the column, and the rows before and after training.
    assert (tmp_path / "nmse-other data-distractors.tex").read_text().count(escaped) == 4


def test_quick_and_seeds_flags(tmp_path):
    args = Args(tmp_path, tmp_path, env=[], quick=True, seeds=1)
    write_seed(tmp_path, "default", 1, {})
    with pytest.raises(UserError, match="made with --quick"):
        make_figures.main(args)
    write_seed(tmp_path, "quick", 2, {})
    make_figures.main(args)
    assert not (tmp_path / "index.md").exists()
    assert tables(tmp_path / "quick/index.md")["DMW, distractors: NMSE (--quick)"]["MaskLAM@GT"] == {"push": "0.200"}


def test_eigen_cam_looks_where_the_features_are():
    class Model(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.idm = nn.Sequential(nn.MaxPool2d(4), nn.Flatten())

        def infer(self, window: torch.Tensor) -> torch.Tensor:
            return self.idm(window[:, 0])

    window = torch.zeros(2, 1, 3, 32, 32)
    window[0, 0, :2, 4:8, 20:24] = 1
    window[1] = -1  # nothing is left of it
    saliency = make_figures.eigen_cam(Model(), window)
    assert saliency[0, 5:7, 21:23].min() > 0.7 and saliency[0, 12:].max() == 0 and saliency[1].max() == 0


@pytest.mark.usefixtures("real_figures")
@pytest.mark.parametrize("way", ["in this process", "commands"])
@pytest.mark.slow
def test_pictures_of_a_trained_model(way, tmp_path, monkeypatch, capsys):
    """From the command that makes runs to the page that shows them."""
    data_dir = planted.write(tmp_path / "data", train=2, test=2, length=8)
    tiny = "--stages lam --lam-updates 2 --batch-size 16 --latent-dim 16 --probe-size 20".split()
    options = {"seeds": 1, "quick": True, "data_dir": data_dir, "runs_dir": tmp_path / "runs", "jobs": 1}
    experiment = reproduce.Args("main-table", ["planted"], ["MaskLAM@GT"], **options)
    if way == "commands":
        reproduce.main(experiment, tiny)
        monkeypatch.delenv("NUMBA_DISABLE_JIT")  # compiling UMAP is what takes long
        flags = ["--runs-dir", tmp_path / "runs", "--out", tmp_path, "--env", "planted"]
        subprocess.run([sys.executable, make_figures.__file__, *flags], check=True)
    else:
        monkeypatch.chdir(ROOT)
        reproduce.main(replace(experiment, dry_run=True), tiny)
        shortcuts.python(shlex.split(capsys.readouterr().out))
        make_figures.main(Args(tmp_path / "runs", tmp_path, env=["planted"]))
    text = (tmp_path / "quick/index.md").read_text()
    for name in ("umap", "world-models", "eigen-cam"):
        assert f"({name}-planted.png)" in text and (tmp_path / f"quick/{name}-planted.png").stat().st_size > 10_000


def test_baselines_and_controls(tmp_path):
    folders = []
    for script, score in {"bc": 0.2, "idm": 0.3, "masklam": 0.4}.items():
        folder = write_run(tmp_path / "runs", script, "reach", "default", 1, 0.25, {2000: score / 2, 128_000: score})
        result = json.loads((folder / "result.json").read_text())
        result["trained"] |= {"nmse_without_future": 0.75, "warning": "too few samples"}
        if script != "masklam":
            del result["trained"], result["untrained"]
            result["policy-128000"]["return_ci95"] = [100.0, 350.0]
            (folder / "metrics.jsonl").write_text("")
        write_json(folder / "result.json", result)
        folders.append(folder)
        if script != "idm":  # a baseline alone, then all
            make_figures.main(Args(tmp_path / "runs", tmp_path / "figures", seeds=1))

    page = tmp_path / "figures/index.md"
    found = tables(page)
    scores = found["DMW, distractors: score (paper's expert: 1)"]
    assert (scores["BC"]["reach"], scores["IDM"]["reach"]) == ("0.200", "0.300")
    assert found["score (paper's expert: 1) against labels"]["reach: BC"] == {"2000": "0.100", "128000": "0.200"}
    assert found["DMW, distractors: NMSE"]["MaskLAM@GT, without future"]["reach"] == "0.750"
    assert "BC" not in found["DMW, distractors: NMSE"]
    short = make_figures.compare(folders)
    assert "100.00 to 350.00" in short and "0.750" in short
    assert short.count("too few samples") == page.read_text().count("too few samples") == 1
