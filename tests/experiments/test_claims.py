"""The verdicts on the paper's claims."""

from pathlib import Path

import pytest
from written_runs import write_run

import reproduce
from lamtools.experiments import claims
from lamtools.experiments.records import read_runs
from lamtools.experiments.rows import name_rows

SPREAD = (0.99, 1, 1.01)


def judged(folder, ours, other, bound=1.0, labels=None, **options):
    """The interval and verdict of MaskLAM against LAPO, whose seeds have these NMSEs and scores."""
    for script, values in (("masklam", ours), ("lapo", other)):
        for seed, value in enumerate(values):
            write_run(folder, script, "push", "laptop", seed, value, {2000: value}, **(options if seed == 2 else {}))
    comparison = claims.Comparison("", "MaskLAM@GT", "LAPO@GT", bound, labels=labels)
    return claims.judge(name_rows(read_runs(folder))[0], comparison, "push")


@pytest.mark.parametrize(
    ("ratio", "bound", "verdict"),
    [
        (0.9, 1, "reproduced"),
        (0.99, 1, "undecided"),
        (1.1, 1, "not reproduced at this scale"),
        (1.1, 1.2, "within 20%"),
        (1.0, 1.2, "reproduced"),
    ],
)
def test_a_verdict_needs_the_whole_interval_on_one_side(ratio, bound, verdict, tmp_path):
    interval, given = judged(tmp_path, [ratio * each for each in SPREAD], SPREAD, bound)
    assert given == verdict and interval.mean == pytest.approx(ratio)


def test_higher_scores_are_better_and_unequal_spreads_get_welchs_interval(tmp_path):
    interval, verdict = judged(tmp_path, [0.7, 0.8, 0.9], [0.2, 0.2001, 0.2002], 0, ("all", "all"))
    assert verdict == "reproduced" and interval.high - interval.mean == pytest.approx(4.303 * 0.1 / 3**0.5, 1e-3)


def test_a_single_seed_decides_nothing_and_other_code_does_not_count(tmp_path):
    assert judged(tmp_path / "single", [0.1], SPREAD)[1] == "undecided"
    assert judged(tmp_path / "missing", [], SPREAD)[1] == "not tested"
    interval, _ = judged(tmp_path / "edited", [0.5, 0.51, 9], [1, 1.02, 1], code="x = 2")
    assert interval.mean == pytest.approx(0.5)


@pytest.mark.parametrize("env", claims.TASKS)
def test_the_planned_runs_decide_every_claim(env, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for run in reproduce.make_plan(*reproduce.parse(f"claims --laptop --env {env} --seeds 2".split())).runs.values():
        words = [" ".join(words) for name, words in run.flags.items() if name not in ("stages", "num_labels")]
        name = "_".join(word[2:].replace(" ", "=") for word in words + ["--mask-source sam"] * (run.masks != "GT"))
        policies = {int(count): run.seed / 10 for count in run.flags.get("num_labels", [])[1:]}
        write_run("runs", Path(run.script).stem, env, name, run.seed, run.seed / 10, policies)
    reproduce.main(*reproduce.parse(f"claims --laptop --env {env} --table".split()))
    assert "not run" not in capsys.readouterr().out + Path("runs/claims.md").read_text()
