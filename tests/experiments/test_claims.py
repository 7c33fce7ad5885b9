"""The verdicts on the paper's claims, from made-up results of the runs that reproduce.py --laptop plans."""

import functools
import importlib
import json
import re
import shlex
from collections import Counter
from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import tyro
from checkout import ROOT
from scipy import stats

import make_figures
import reproduce
from benchmarks import main_table
from common.cli import UserError, read_json, write_json
from common.run import difference
from common.tasks import TASKS
from lamtools.experiments import claims, default_claims, defaults, overnight
from lamtools.experiments.recorded import read as read_record
from lamtools.experiments.runs import has_former_preset, read_runs

NMSE = {"masklam": 0.1, "laom_labels": 0.1, "lapo": 0.4, "laof": 0.5, "lapo_slots": 0.6}
ABLATED = {"no-loss-mask": 4, "no-mask-channel": 1.5, "max-offset=1": 1.5}  # factors of the NMSE
SEED_FACTORS = {1: 1, 2: 0.98, 3: 1 / 0.98}
REFUTED = "not reproduced at this scale"


@functools.cache
def parse(script, suite, *flags):
    module = importlib.import_module(script)
    default = module.defaults("push" if suite == "dmw" else "cheetah-run", False, True)
    args = tyro.cli(module.Args, default=default, args=flags)
    return json.loads(json.dumps(vars(args), default=str)), difference(args, default)


def write_result(folder, command, data=()):
    """Writes what a command's run would, with the effects that the paper has on the Control Suite."""
    script, _, env, _, seed, *flags = [word for word in shlex.split(command)[1:] if word != "-m"]
    args, variant = parse(script.removesuffix(".py"), TASKS[env].suite, *flags)
    script = script.removesuffix(".py").removeprefix("baselines.")
    result = {"script": script, "difference": variant, "args": args | {"env": env, "seed": int(seed)}}
    result["stages"] = {"lam": {"commit": "abc", "machine": "cpu"}}
    if script in NMSE:
        factors = [factor for name, factor in ABLATED.items() if name in variant and "input-mask" not in variant]
        result["trained"] = {"nmse": NMSE[script] * np.prod(factors) * SEED_FACTORS[int(seed)]}
    for labels in args["num_labels"] if "--num-labels" in flags else ():
        metric = "return" if TASKS[env].suite == "dcs" else "success_rate"
        score = TASKS[env].expert_score * (0.8 if script == "masklam" else 0.4)
        result[f"policy-{labels}"] = {metric: score, f"{metric}_ci95": [0.9 * score, 1.1 * score]}
    run = folder / script / env / variant / f"seed{seed}"
    assert not run.exists(), "two commands would write into one folder"
    write_json(run / "result.json", result)
    masks = {"data.sam-distilled masks": {"distilled": True}} if "sam" in variant else {}
    write_json(run / "args.json", dict(data) | masks)
    (run / "metrics.jsonl").touch()


@pytest.fixture(scope="module")
def runs_dir(tmp_path_factory):
    folder = tmp_path_factory.mktemp("runs")
    args = reproduce.Args("all", laptop=True, data_dir=folder / "data")
    for commands in reproduce.run_commands(args, ["--laptop"]).values():
        for command in commands.values():
            write_result(folder, command)
    return folder


@pytest.fixture(scope="module")
def recorded(runs_dir):
    return read_runs(runs_dir)


@pytest.fixture
def runs(recorded):
    """Three seeds of every run."""
    first = recorded[recorded.seed == 1]
    seeds = [first.assign(seed=seed, nmse=first.nmse * factor) for seed, factor in SEED_FACTORS.items()]
    return pd.concat(seeds, ignore_index=True)


def row(runs, words, monkeypatch, suite=0):
    """A suite's row of the one claim that has these words."""
    (claim,) = (claim for claim in claims.CLAIMS if words in claim.text)
    with monkeypatch.context() as patch:
        patch.setattr(claims, "CLAIMS", [claim])
        return claims.table(runs).iloc[suite]


def having(runs, word):
    return runs.folder.map(lambda folder: word in folder.parent.name)


def test_each_suite_gets_its_own_verdict(runs):
    table = claims.table(runs)
    others = table[table.verdict != "reproduced"]
    assert others.verdict.tolist() == [REFUTED]
    assert others.ours.iloc[0].startswith("without / with < 1: 1.50")
    assert table.tasks[:2].tolist() == ["Control Suite", "Meta-World"]


@pytest.mark.parametrize(
    ("factor", "verdict"),
    [(1.01, "reproduced"), (1.15, "within 20%"), (1.19, "undecided"), (1.21, "undecided"), (1.25, REFUTED)],
)
def test_a_verdict_needs_the_whole_interval_on_one_side(runs, factor, verdict, monkeypatch):
    runs.loc[runs.distilled, "nmse"] *= factor
    assert row(runs, "SAM's masks", monkeypatch).verdict == verdict


def test_an_interval_comes_from_the_comparisons_own_seeds(runs, recorded, monkeypatch):
    margin = 2.776 * -np.log(0.98) * np.sqrt(2 / 3)  # two cells of three seeds have 4 degrees of freedom
    assert row(runs, "slightly hurts", monkeypatch).ours.endswith(
        f"0.67 ({np.exp(-margin) / 1.5:.2f} to {np.exp(margin) / 1.5:.2f} over seeds)"
    )
    single = row(recorded[(recorded.seed == 1) | ~having(recorded, "no-mask-channel")], "slightly hurts", monkeypatch)
    assert single.verdict == "undecided" and single.ours.endswith(": 0.67")


def test_unequal_spreads_get_welchs_interval(runs):
    runs.loc[(runs.env == "push") & (runs.script == "lapo_slots"), "nmse"] = [0.19, 0.41, 0.5]
    ours, slots = np.log(0.1 * np.array([*SEED_FACTORS.values()])), np.log([0.19, 0.41, 0.5])
    low, high = np.exp(stats.ttest_ind(ours, slots, equal_var=False).confidence_interval())
    against_slots = replace(claims.CLAIMS[0].comparisons[-1], envs=["push"])
    (result,) = claims.table(runs, claims=[claims.Claim("", "", [against_slots])]).itertuples()
    assert result.verdict == "undecided" and result.ours.endswith(f"({low:.2f} to {high:.2f} over seeds)")


def test_seeds_that_all_agree_have_no_spread():
    assert claims.welch_margins([[0, 0, 0], [1, 1]]) == [0, 0]


def test_on_clean_frames_the_control_suite_needs_a_gain_and_meta_world_a_match(runs, monkeypatch):
    runs.loc[(runs.render == "clean") & (runs.script == "masklam"), "nmse"] *= 1.1 * NMSE["lapo"] / NMSE["masklam"]
    assert [row(runs, "Without distractors", monkeypatch, suite).verdict for suite in (0, 1)] == [REFUTED, "within 20%"]


def test_a_channel_that_helps_without_the_masked_loss_refutes_the_paper(runs, monkeypatch):
    assert row(runs, "only with the masked loss", monkeypatch).verdict == "reproduced"
    runs.loc[having(runs, "no-loss-mask"), "nmse"] /= 2
    assert row(runs, "only with the masked loss", monkeypatch).verdict == REFUTED


def test_single_seeds_of_a_whole_suite_get_an_interval_over_tasks(runs, monkeypatch):
    runs.loc[runs.distilled & (runs.env == "walker-run"), "nmse"] /= np.e  # log ratios of 0, -1, 0 and 0
    low, high = np.exp([-0.25 - 3.182 / 4, -0.25 + 3.182 / 4])
    single = row(runs[runs.seed == 1], "LAOM-Labels", monkeypatch)
    assert single.verdict == "undecided" and single.ours.endswith(f"0.78 ({low:.2f} to {high:.2f} over tasks)")


@pytest.mark.parametrize("factor", [0.5, 2])
def test_a_tie_fails_in_both_directions(runs, factor, monkeypatch):
    runs.loc[having(runs, "input-mask"), "nmse"] *= factor
    assert row(runs, "Input masking", monkeypatch).verdict == REFUTED


def test_one_failed_comparison_decides_unless_another_never_ran(runs, monkeypatch):
    runs.loc[runs.script == "lapo", "nmse"] /= 10
    assert row(runs, "lowest NMSE", monkeypatch).verdict == REFUTED
    missing = row(runs[runs.script != "laof"], "lowest NMSE", monkeypatch)
    assert missing.verdict == "not tested" and "LAOF < 1: not run" in missing.ours


def test_some_of_the_tasks_decide_nothing(runs, monkeypatch):
    some = row(runs[runs.env != "reach"], "LAOM-Labels", monkeypatch, suite=1)
    assert some.verdict == "undecided" and some.ours.endswith("on 9 of 10 tasks")


@pytest.mark.parametrize(("factor", "verdict"), [(1, "reproduced"), (2, "undecided"), (3, REFUTED)])
def test_higher_scores_are_better(runs, factor, verdict, monkeypatch):
    def scaled(run):
        names = ("return", "success_rate") if run.script == "lapo" else ()
        return [policy | {name: factor * policy[name] for name in names if name in policy} for policy in run.policies]

    runs["policies"] = [scaled(run) for run in runs.itertuples()]
    assert row(runs, "better policies", monkeypatch).verdict == verdict


def test_other_flags_do_not_count_but_a_collapse_does(runs, monkeypatch):
    for note, verdict in (("lam-updates=5", "not tested"), ("collapsed", "reproduced")):
        notes = [[*run.notes, note] if run.script == "laof" else run.notes for run in runs.itertuples()]
        assert row(runs.assign(notes=notes), "lowest NMSE", monkeypatch).verdict == verdict


def test_ablations_alone_do_not_pass_for_the_main_table(monkeypatch):
    runs = read_record()
    ablations = runs[["no-idm-mask" in notes for notes in runs.notes]]
    assert row(ablations, "slightly hurts", monkeypatch).ours == row(runs, "slightly hurts", monkeypatch).ours


def test_runs_of_two_presets_are_not_compared(runs, monkeypatch):
    assert not runs.former_preset.any()
    assert "LAOF < 1: not run" in row(runs.assign(former_preset=runs.script == "laof"), "lowest NMSE", monkeypatch).ours


@pytest.mark.parametrize(
    ("args", "difference", "is_former"),
    [
        ({"latent_dim": 1024}, [], True),
        ({"latent_dim": 128}, ["latent-dim=128"], True),
        ({"latent_dim": 64, "idm_mask": False}, ["latent-dim=64", "no-idm-mask"], True),
        ({"latent_dim": 128, "idm_mask": False}, [], False),
        ({"latent_dim": 1024, "idm_mask": True}, ["latent-dim=1024", "idm-mask"], False),
    ],
)
def test_a_stored_run_tells_its_preset(args, difference, is_former):
    assert has_former_preset(args | {"laptop": True}, difference) == is_former


def test_the_page_opens_with_the_claims_and_has_every_sweep(runs_dir, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(overnight, "RUNS_DIR", runs_dir)
    monkeypatch.setattr(make_figures, "require_extra", lambda *_: None)
    monkeypatch.setattr(make_figures.pictures, "save", lambda figure, _: make_figures.pictures.plt.close(figure))
    make_figures.main(make_figures.Args(out=tmp_path, env=[], laptop=True))
    page = (tmp_path / "laptop" / "index.md").read_text()
    assert page.split("## ")[1].startswith("The paper's claims") and all(claim.text in page for claim in claims.CLAIMS)
    for name in ("latent-dim", "occlusion", "mask-dilation", "ablations"):
        assert f"({name}.png)" in page
    assert "/10 tasks" not in (tmp_path / "laptop" / "nmse-dmw-distractors.tex").read_text()


def test_a_short_row_shows_the_comparison_that_decides_the_claim(runs, monkeypatch):
    monkeypatch.setattr(claims, "CLAIMS", claims.CLAIMS[:1])

    def shown():
        first = claims.table(runs, is_short=True).iloc[0]
        return first.comparison, first.ours[:4], first.verdict

    runs.loc[runs.script == "laof", "nmse"] *= 0.4
    assert shown() == ("MaskLAM@SAM-distilled / LAOF", "0.50", "reproduced")
    runs = runs[(runs.script != "lapo_slots") | (runs.env != "walker-run")]
    assert shown() == ("MaskLAM@SAM-distilled / LAPO-Slots", "0.17", "undecided")


@pytest.mark.parametrize(("spread", "verdict"), [(0.01, "reproduced"), (0.3, "undecided")])
def test_scores_of_several_seeds_get_an_interval_over_seeds(runs, spread, verdict, monkeypatch):
    def spread_out(run):
        step = (run.seed - 2) * spread
        return [policy | {"success_rate": policy.get("success_rate", 0) + step} for policy in run.policies]

    runs["policies"] = [spread_out(run) for run in runs.itertuples()]
    margin = max(2.776 * spread * np.sqrt(2 / 3), np.hypot(0.08, 0.04) / np.sqrt(3))  # or that of the episodes
    push = row(runs, "better policies", monkeypatch, suite=1)
    assert push.verdict == verdict and push.ours.endswith(f"({0.4 - margin:.2f} to {0.4 + margin:.2f} over seeds)")
    assert row(runs[runs.seed == 1], "better policies", monkeypatch, suite=1).ours.endswith("over episodes)")


def printed(capsys, experiment="claims", **flags):
    reproduce.main(reproduce.Args(experiment, laptop=True, **flags), [])
    return capsys.readouterr().out.splitlines()


def test_the_claims_share_the_main_tables_data_and_commands(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    data, *commands = printed(capsys, env=["push"], dry_run=True)
    usual_data, *plain = printed(capsys, "defaults", env=["push"], dry_run=True)
    dataset, clean, masks = data.split(" && ")
    assert usual_data == f"{dataset} && {masks}" and clean == f"{dataset} --renders clean --data-dir data/claims"
    assert all(("--no-distractors" in each) == each.endswith("--data-dir data/claims") for each in commands)
    whole = {re.sub(r" --(stages|num-labels)( \w+)+", "", command) for command in commands}
    methods = {command for command in plain if "baselines" not in command and "--no-loss-mask" not in command}
    assert len(whole) == len(commands) and whole >= methods
    with pytest.raises(UserError, match="--env reach: the claims are tested on cheetah-run and push"):
        printed(capsys, env=["reach"], dry_run=True)


def test_clean_runs_wait_for_their_own_dataset_whose_size_counts(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(reproduce, "is_there", lambda args, env, masks="gt", render="distractor": render != "clean")
    args = reproduce.Args("claims", ["push"], laptop=True, data_dir=tmp_path)
    _, groups = reproduce.plan(args, reproduce.run_commands(args, ["--laptop"]))
    (clean,) = (group for group in groups if "--no-distractors" in str(group.commands))
    assert clean.needs == "data_push_clean" and len(clean.commands) == 2 * 3
    reproduce.print_cost(args, reproduce.run_commands(args, ["--laptop"]))
    assert f"Datasets to make: {defaults.GIGABYTES} GB" in capsys.readouterr().err


def test_the_claims_plan_decides_every_claim_and_all_of_it_is_recorded(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("lamtools.experiments.recorded.fingerprint", lambda data_dir, env: "frames")
    commands = printed(capsys, dry_run=True)[2:]
    for command in [*commands, f"{commands[0]} --lam-updates 5", f"{commands[0]} --mask-dilation 1"]:
        write_result(Path("runs"), command.replace(f"{ROOT}/", ""), {"data.backgrounds": "synthetic"})
    rows = [line for line in printed(capsys, table=True) if line.startswith("| ")]
    verdicts = Counter(line.split("|")[-2].strip() for line in rows[1:])
    assert verdicts == {"reproduced": 21, REFUTED: 1} and all("over seeds" in line for line in rows[1:])
    assert "25% occluded" in Path("runs/claims.md").read_text()

    main_table.main(main_table.Args(record=Path("record.json")))
    assert len(read_json(Path("record.json"))["runs"]) == len(commands)
    assert capsys.readouterr().out.splitlines()[-len(rows) + 1 :] == rows[1:]


def test_runs_of_an_earlier_preset_neither_count_nor_hide_todays(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def write(command, **stored):
        write_result(Path("runs"), f"python {command} --laptop", {"data.backgrounds": "synthetic"} | stored)

    write("masklam.py --env push --seed 2", lam_lr=0.5)
    with pytest.raises(UserError, match="no finished runs of the claims"):
        printed(capsys, table=True)
    today = parse("masklam", "dmw")[0]
    for flags in ("", " --mask-source sam"):
        write(
            f"masklam.py --env push --seed 1{flags}", **{name: today[name] for name in ("lam_lr", "lam_weight_decay")}
        )
    (row,) = (line for line in printed(capsys, table=True, env=["push"]) if "distilled for the task" in line)
    assert " 1.00 " in row


@pytest.mark.parametrize("env", default_claims.ENVS)
def test_the_policy_claim_has_the_presets_labels(env):
    assert parse("masklam", TASKS[env].suite)[0]["num_labels"] == [defaults.LABELS[TASKS[env].suite]]
