"""From run folders to named rows, tables, figures and records."""

import re
from pathlib import Path

import pandas as pd
import pytest
import torch
from matplotlib.lines import Line2D
from torch import nn
from written_runs import compare, labels, write_run

import make_figures
import reproduce
from common.cli import UserError, write_json
from lamtools.experiments import plots, tables
from lamtools.experiments.model_figures import eigen_cam
from lamtools.experiments.paper import DCS
from lamtools.experiments.records import ORIGIN, add_to_record, describe, read_record

RUNS = Path("runs")
PRESET = "laptop_mask-source=sam"
SYNTHETIC = {"data.backgrounds": "synthetic"}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def figures(**options) -> pd.DataFrame:
    """Makes the figures, and returns the main table's numbers."""
    make_figures.main(make_figures.Args(model_figures=False, **options))
    return pd.read_csv("figures/main-table.csv").set_index(["method", "task", "metric"])


def squeezed(text: str) -> str:
    return re.sub(" +", " ", text)


def test_rows_are_chosen_renamed_and_averaged_with_their_intervals(real_figures):
    for seed, nmse in enumerate((0.1, 0.2, 0.3), start=1):
        write_run(RUNS, "mine", "push", "default", seed, nmse, {2000: 0.5})
        write_run(RUNS, "masklam", "push", "default", seed, 0.4, {2000: 0.25})
        write_run(RUNS, "lapo", "push", "default", seed, 0.6)
    table = figures(rows=["mine=Ours", "MaskLAM@GT"])
    assert table.index.unique("method").tolist() == ["Ours", "MaskLAM"]
    assert table.loc["Ours", "push", "nmse"][["mean", "ci95", "seeds"]].tolist() == pytest.approx(
        [0.2, 0.2484, 3], 1e-3
    )
    latex = Path("figures/main-table.tex").read_text()
    assert r"Ours & 0.200 $\pm$ 0.248 & 0.50 $\pm$ 0.00 \\" in latex and r"95\% interval over 3 seeds" in latex
    assert "| MaskLAM | 0.400 ± 0.000 (0.1" in squeezed(Path("figures/index.md").read_text())  # beside the paper's
    assert Path("figures/main-table.pdf").read_bytes().startswith(b"%PDF")
    with pytest.raises(UserError, match="'LAOF' is no row; take one of 'LAPO', 'MaskLAM', 'mine'"):
        figures(rows=["LAOF"])


def test_standard_deviations_replace_the_intervals(capsys):
    for seed, nmse in enumerate((0.1, 0.2, 0.3), start=1):
        write_run(RUNS, "mine", "push", "default", seed, nmse)
    assert figures(spread="std").loc["mine", "push", "nmse"]["std"] == pytest.approx(0.1)
    latex, index = (Path("figures", name).read_text() for name in ("main-table.tex", "index.md"))
    assert r"0.200 $\pm$ 0.100" in latex and "standard deviation over 3 seeds" in latex
    assert re.search(r"main-table\.png\)\n\nMain results.* standard deviation over 3", index) and "95%" not in index
    capsys.readouterr()
    make_figures.main(make_figures.Args(compare=[*RUNS.glob("mine/*/*/seed?")], spread="std"))
    assert "0.200 ± 0.100" in capsys.readouterr().out


@pytest.mark.parametrize(("spread", "margin"), [("ci95", 2.5412), ("std", 0.2828)])
def test_figures_hold_their_error_bars_and_no_caption(spread, margin):
    runs = pd.DataFrame({"label": "mine", "env": "push", "render": "video", "seed": [1, 2], "x": 1, "nmse": [0.1, 0.5]})
    values = tables.values_of(runs, ["nmse"])
    for figure, along in ((plots.bars(values, spread), 0), (plots.lines(values, "labels", values[:0], spread), 1)):
        (axis,) = figure.axes
        low, high = axis.collections[0].get_segments()[0][:, along]
        assert (low, high) == pytest.approx((0.3 - margin, 0.3 + margin), abs=1e-3)
        least, most = (axis.get_xlim(), axis.get_ylim())[along]
        assert least < low and high < most and not figure.texts


def test_meta_worlds_score_is_the_success_rate_also_in_stored_runs():
    write_run(RUNS, "masklam", "door-open", "default", 1, 0.1, {2000: 1.0})
    write_run(RUNS, "masklam", "cheetah-run", "default", 1, 0.1, {2000: 0.41884})
    scores = figures()["mean"].xs("score", level="metric")
    assert scores.tolist() == pytest.approx([0.5, 1.0], 1e-4)


def test_the_papers_nmse_stands_only_beside_one_of_its_own_episodes():
    long = write_run(RUNS, "lapo", "walker-run", "default", 1, 0.5, stored={"data.episode_length": 1000})
    short = write_run(RUNS, "masklam", "walker-run", "default", 1, 0.6, stored={"data.episode_length": 100})
    for name, probes in {
        "a": {"branches": 2000, "counterfactual_k4": 0.77, "paper_episodes": 20, "nmse_paper_episodes": 0.4},
        "b": {"paper_episodes": 40, "nmse_paper_episodes": 0.3},
    }.items():
        write_json(short / f"evaluations/probes_{name}.json", probes | {"command": "python evaluate.py"})
    assert "| 0.500 (0.342) |" in squeezed(compare([long]))
    assert re.search(r"\| 0.600 \| 0.300 \(0.169\) \|.* 0.77 ", squeezed(compare([short])))


def test_a_suites_mean_weighs_tasks_equally_and_needs_all_of_them(capsys):
    for env, nmse in zip(DCS, (0.1, 0.2, 0.3, 0.6)):
        for seed in (1, 2, 3) if env == "cheetah-run" else (1,):
            write_run(RUNS, "masklam", env, "default", seed, nmse)
    write_run(RUNS, "lapo", "cheetah-run", "default", 1, 0.5)
    write_run(RUNS, "lapo", "walker-run", "default", 1, 0.5)
    assert figures()["mean"].to_dict() == {("MaskLAM", "Control Suite", "nmse"): pytest.approx(0.3)}
    assert re.search(r"^Left out, .*: LAPO\.$", capsys.readouterr().out, re.MULTILINE)


@pytest.mark.parametrize(
    ("other", "label"),
    [
        ({"code": "x = 2"}, "mine (code 2)"),
        ({"code": "x = 1  # a comment"}, "mine"),
        ({"stored": {"data.seed": 5}}, "mine (dataset 2)"),
        ({"stored": {"data.renders": ["clean", "distractor"], "data.davis_dir": "moved"}}, "mine"),
        ({"stored": {"data.sam masks": {"distilled": True, "seed": 2}}}, "mine (masks 2)"),
        ({"stored": {"data.sam masks": {}}}, "mine@SAM"),
        ({"args": {"batch_size": 8}}, "mine (batch-size=8)"),
        ({"args": {"raft_checkpoint": "other.pth"}}, "mine (weights 2)"),
        ({"accepted_new_code": True}, "mine (code changed during the run)"),
        ({"lam_from": "runs/base"}, "mine"),
        ({"args": {"variant": "second try"}}, "mine (second try)"),
        ({"policies": {100: 0.1}}, "mine (100 labels)"),
        ({"dead": {"lam": "stage lam is dead"}}, "mine (dead)"),
    ],
)
def test_runs_that_differ_are_never_averaged(other, label):
    for seed, options in enumerate(({}, {}, other), start=1):
        write_run(RUNS, "mine", "push", "mask-source=sam", seed, 0.1, **{"policies": {200: 0.1}} | options)
    first, second, third = labels(RUNS)
    assert first == second and third == label and (first == third) == (label == "mine")


DIGESTS = {"train frames": "a", "test actions": "b", "train gt masks": "c", "--raft-checkpoint": "d"}


@pytest.mark.parametrize(
    ("digests", "label"),
    [
        (DIGESTS, "mine"),
        ({}, "mine (weights 2)"),  # a run from before digests, of which only the path of the weights is known
        (DIGESTS | {"train frames": "x", "train gt masks": "x"}, "mine (dataset 2)"),
        (DIGESTS | {"test actions": "x"}, "mine (dataset 2)"),
        (DIGESTS | {"train gt masks": "x"}, "mine (masks 2)"),
        (DIGESTS | {"--raft-checkpoint": "x"}, "mine (weights 2)"),
    ],
)
def test_runs_with_equal_settings_but_other_content_are_never_averaged(digests, label):
    for seed, each in enumerate((DIGESTS, DIGESTS, digests), start=1):
        write_run(RUNS, "mine", "push", "default", seed, 0.1, digests=each)
    assert labels(RUNS) == ["mine", "mine", label]


def test_join_averages_a_methods_versions_of_code_and_nothing_else(capsys):
    Path("mine.py").write_text("Run()")
    runs = [write_run(RUNS, "mine", "push", "default", 1, 0.1, code="Run(); print(1)")]
    runs += [write_run(RUNS, "mine", "push", "default", 2, 0.3, code="Run()")]
    runs += [write_run(RUNS, "mine", "push", "default", 3, 0.9, code="Run()", stored={"data.seed": 5})]
    runs += [write_run(RUNS, "other", "push", "default", seed, 0.5, code=f"x = {seed}") for seed in (1, 2)]
    make_figures.main(make_figures.Args(compare=runs))
    assert "mine (earlier code)" in capsys.readouterr().out
    make_figures.main(make_figures.Args(compare=runs, join=["mine"]))
    out = capsys.readouterr().out
    rows = dict(re.findall(r"^\| ((?:mine|other).*?) +\| \d +\| ([\d.]+)", out, re.MULTILINE))
    assert rows == {"mine": "0.200", "mine (dataset 2)": "0.900", "other": "0.500", "other (code 2)": "0.500"}
    assert "mine joins runs of different code" in out.splitlines()[0]
    make_figures.main(make_figures.Args(join=["mine"], model_figures=False))
    assert "mine joins runs of different code" in Path("figures/main-table.tex").read_text()
    with pytest.raises(UserError, match="--join: 'ours' has no runs here; take one of mine, other"):
        make_figures.main(make_figures.Args(compare=runs, join=["ours"]))


def test_a_suites_mean_does_not_mix_label_budgets():
    for env, budget in zip(DCS, (4000, 4000, 4000, 100)):
        write_run(RUNS, "masklam", env, "default", 1, 0.1, {budget: 0.5})
    assert labels(RUNS) == ["MaskLAM", "MaskLAM", "MaskLAM (100 labels)", "MaskLAM"]


def test_a_seed_counts_once(capsys):
    first, second = (write_run(folder, "lapo", "push", "default", 1, 0.1) for folder in ("a", "b"))
    make_figures.main(make_figures.Args(compare=[first, first.resolve(), second]))
    out = capsys.readouterr().out
    assert re.findall(r"^\| (LAPO.*?) +\|", out, re.MULTILINE) == ["LAPO", "LAPO (run 2)"] and "±" not in out


def test_a_rows_cost_leaves_out_runs_that_took_their_stage_1_from_another():
    whole = write_run(RUNS, "lapo", "push", "default", 1, 0.1, core_minutes=30.0)
    partial = write_run(RUNS, "lapo", "push", "default", 2, 0.1, core_minutes=10.0, lam_from="runs/base")
    assert squeezed(compare([whole, partial])).endswith("| 30.0 |")


@pytest.mark.parametrize("text", ["[1]", '{"trained": {}}'])
def test_a_foreign_result_is_left_out_by_name(text, capsys):
    write_run(RUNS, "lapo", "push", "default", 1, 0.1)
    (write_run(RUNS, "lapo", "push", "default", 2, 0.1) / "result.json").write_text(text)
    assert labels(RUNS) == ["LAPO"] and "seed2/result.json is not the result" in capsys.readouterr().out


def test_a_file_is_refused_as_the_folder_to_write_to():
    write_run(RUNS, "lapo", "push", "default", 1, 0.1)
    Path("taken").touch()
    with pytest.raises(UserError, match="taken is a file"):
        figures(out=Path("taken/figures"))


def test_no_name_is_a_formula_in_a_spreadsheet():
    write_run(RUNS, "=1+1", "@task", "default", 1, 0.1)
    assert figures().index.tolist() == [("'=1+1", "'@task", "nmse")]


def test_rows_show_their_masks_unless_all_have_the_same():
    write_run(RUNS, "masklam", "push", "mask-source=sam", 1, 0.1)
    write_run(RUNS, "lapo", "push", "default", 1, 0.1)
    write_run(RUNS, "mine", "push", "no-loss-mask", 1, 0.1)
    assert labels(RUNS) == ["LAPO", "MaskLAM@SAM-distilled", "mine@GT --no-loss-mask"]


def test_a_saved_script_is_never_executed():
    write_run(RUNS, "mine", "push", "default", 1, 0.1, code="open('executed', 'w')")
    make_figures.main(make_figures.Args())
    reproduce.main(*reproduce.parse("main-table --env push --table".split()))
    assert Path("figures/index.md").exists() and not Path("executed").exists()


def test_names_stay_text(real_figures):
    name = r"a|b_ $\x$ 50% <i>"
    write_run(RUNS, "mine", "push", "default", 1, 0.1, args={"variant": name})
    write_run(RUNS, "lapo", "push", "default", 1, 0.1)
    figures()
    assert r"a\|b\_ \$\\x\$ 50% \<i\>" in Path("figures/index.md").read_text()
    assert r"a\textbar{}b\_ \$\textbackslash{}x\$ 50\%" in Path("figures/main-table.tex").read_text()


def test_sweeps_have_their_own_tables_and_curves():
    for size, nmse in ((32, 0.3), (64, 0.2)):
        write_run(RUNS, "masklam", "push", f"latent-dim={size}", 1, nmse)
    write_run(RUNS, "masklam", "push", "default", 1, 0.1, {100: 0.2, 200: 0.7})
    write_run(RUNS, "masklam", "push", "no-distractors", 1, 0.05)
    assert figures().index.droplevel("metric").unique().tolist() == [("MaskLAM", "push"), ("MaskLAM", "push, clean")]
    assert pd.read_csv("figures/latent-dim.csv")[["x", "mean"]].values.tolist() == [[32, 0.3], [64, 0.2], [128, 0.1]]
    assert pd.read_csv("figures/labels.csv")[["x", "mean"]].values.tolist() == [[100, 0.2], [200, 0.7]]
    assert pd.read_csv("figures/learning-curves.csv").x.unique().tolist() == [320, 640]


def test_the_label_budgets_stand_beside_the_published_scores(capsys):
    for env in DCS:
        write_run("runs/labels", "masklam", env, PRESET, 1, 0.1, {4000: 0.1, 32000: 0.2, 128000: 0.3})
        for seed in (2, 3):
            write_run("runs/labels", "masklam", env, PRESET, seed, 0.1, {32000: 0.2})
    write_run("runs/labels", "lapo", "walker-run", PRESET, 1, 0.1, {32000: 0.1})
    reproduce.main(*reproduce.parse("label-budget --laptop --table".split()))
    out = squeezed(capsys.readouterr().out)
    assert "| MaskLAM: 4,000 | 0.12 | 0.14 | 0.33 | 0.16 | 0.19 |" in out
    assert "| MaskLAM: 32,000 | 0.24 ± 0.00 | 0.27 ± 0.00 |" in out
    assert "| LAPO: 32,000 | | 0.14 | | | |" in out  # a row with a single budget is not left out
    assert "| MaskLAM, published: 128,000 | 0.74 | 0.41 | 0.22 | 0.06 | 0.36 |" in out
    assert "| Agent-State LAM, published: 32,000 | 0.67 | 0.36 | 0.37 | 0.06 |" in out
    assert re.search(r"recorded\): 128,000 \| 0.73 \|", out)


@pytest.mark.slow
@pytest.mark.parametrize(("labels", "rows", "marks"), [(32000, [], 2), (32000, ["MaskLAM"], 0), (4000, [], 0)])
def test_published_scores_are_drawn_only_beside_as_many_labels(labels, rows, marks):
    write_run(RUNS, "masklam", "walker-run", "default", 1, 0.1, {1000: 0.1, labels: 0.2})
    figures(rows=rows)
    assert Path("figures/labels.csv").read_text().count("published") == marks


def test_compare_averages_seeds():
    folders = [write_run(RUNS, "lapo", "push", "quick", seed, nmse) for seed, nmse in ((1, 0.2), (2, 0.4))]
    assert "| LAPO | 2 | 0.300 ± 1.271" in squeezed(compare(folders))


def test_an_outside_model_stands_beside_our_runs_and_our_record():
    write_run(RUNS, "theirs", "push", "laptop", 1, 0.2, {2000: 0.5}, SYNTHETIC, code="", external=True)
    write_run(RUNS, "masklam", "push", PRESET, 1, 0.3, {2000: 0.6}, SYNTHETIC)
    means = figures(record=True, rows=["theirs", "MaskLAM", "MaskLAM (recorded)"])["mean"]
    assert means.tolist() == pytest.approx([0.2, 0.5, 0.3, 0.6, 0.112, 0.913], abs=0.005)


@pytest.mark.parametrize("experiment", ["defaults", "suites"])
def test_runs_of_stage_1_alone_are_printed_beside_our_record(experiment, capsys):
    write_run(RUNS, "mine", "push", PRESET, 1, 0.2, stored=SYNTHETIC)
    write_run(RUNS, "masklam", "push", PRESET, 1, 0.3, stored=SYNTHETIC, args={"batch_size": 8})
    reproduce.main(*reproduce.parse([experiment, "--laptop", "--table"]))
    out = capsys.readouterr().out
    assert all(text in out for text in ("mine", "0.200", "MaskLAM (recorded)", "0.112", "dataset of push differs"))
    assert "MaskLAM on push had other defaults than our record: batch_size was 32, is 8" in out


def test_a_benchmark_row_names_only_the_flags_that_the_plan_did_not_give(capsys):
    name = "laptop_lam-lr=0.003_lam-updates=5_mask-source=sam_probe-size=300"
    run = write_run("runs/benchmark", "masklam", "door-open", name, 1, 0.2, args={"variant": "benchmark-MaskLAM"})
    probes = {"command": "python evaluate.py", "branches": 2000, "counterfactual_k4": 0.77}
    write_json(run / "evaluations/probes_branches=2000_x.json", probes)
    command = "python -m trained.controls --mask-source sam-distilled --features DINOv2 --probe-size 300 --laptop"
    control = {"row": "DINOv2", "env": "door-open", "seed": 1, "command": command, "nmse": 0.4}
    write_json(Path("runs/benchmark/controls/door-open/x.json"), dict.fromkeys(ORIGIN, "") | control)
    reproduce.main(*reproduce.parse("benchmark --laptop --table".split()))
    out = squeezed(capsys.readouterr().out)
    assert re.search(r"\| MaskLAM --lam-updates 5 \| 1 \| 0.200.* 0.77 ", out)
    assert "| DINOv2 | 1 | 0.400" in out
    assert "| silhouettes (recorded) | 3 | 0.082" in out and "the simulator's pose" in out


def test_a_record_keeps_repetitions_and_shows_the_latest_complete_one():
    def add(nmse, policies, **options):
        add_to_record(
            Path("r.jsonl"), [describe(write_run(RUNS, "lapo", "push", "default", 1, nmse, policies, **options))]
        )
        (shown,) = read_record(Path("r.jsonl"))
        return shown["trained"]["nmse"], len(read_record(Path("r.jsonl"), with_superseded=True))

    assert add(0.1, {}) == add(0.1, {}) == add(0.1, {9: 0.5}) == (0.1, 1)  # the same run, again and resumed
    assert add(0.2, {}) == (0.1, 2)
    assert add(0.3, {9: 0.5}) == (0.3, 3)
    assert read_record(Path("r.jsonl"))[0]["command"] == "python lapo.py --seed 1"
    with pytest.raises(UserError, match="another dataset"):
        add(0.4, {}, stored={"data.seed": 3})


def test_eigen_cam_looks_where_the_features_are():
    model = nn.Module()
    model.idm = nn.Sequential(nn.Identity())
    model.infer = lambda window: model.idm(window.flatten(1, 2))
    window = torch.zeros(1, 4, 3, 8, 8)
    window[..., 2, 5] = 1
    assert eigen_cam(model, window)[0].flatten().argmax() == 2 * 8 + 5


def test_a_row_that_is_a_line_on_any_task_is_a_line_in_the_legend():
    points = [("walker-run", 4000), ("walker-run", 32000), ("hopper-hop", 4000)]
    shared = {"label": "IDM", "render": "distractor", "seed": 1, "score": 0.1}
    values = tables.values_of(pd.DataFrame([shared | {"env": env, "x": x} for env, x in points]), ["score"])
    legend = plots.lines(values, "labels", values[:0]).legends[0]
    markers = {line.get_marker() for line in legend.findobj(Line2D)}
    assert "o" in markers and "*" not in markers
