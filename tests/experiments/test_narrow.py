"""The experiment with the scripts' own networks, and the starter in tables."""

import shlex
from pathlib import Path

import pytest
import research
from written_runs import labels, write_run

import reproduce
from common.cli import UserError, write_json
from common.starter import starter_settings


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def plan(words="narrow"):
    return reproduce.make_plan(*reproduce.parse(shlex.split(words))).commands()


def parsed(command):
    return research.parsed(command.removeprefix("python ").replace("-m baselines.bc", "baselines/bc.py"))


def test_the_ablation_has_equal_samples_and_two_seeds_and_each_policy_both_budgets():
    data, masks, *commands = plan()
    assert parsed(data).starter and "--distill" in masks
    runs = [parsed(command.partition(" && ")[0]) for command in commands]
    assert not any(args.laptop for args in runs) and {args.data_dir for args in runs} == {Path("data")}
    lams = [args for args in runs if hasattr(args, "lam_updates")]
    assert len({(args.lam_updates, args.batch_size, args.lam_lr, args.idm_scale, args.fdm_scale) for args in lams}) == 1
    assert sorted(args.seed for args in lams) == [1] * 4 + [2] * 4
    whole = [args for args in runs if args.stages == "all"]
    assert [args.num_labels for args in whole] == [(4000, 128_000)] * 3
    assert len({(args.policy_updates, args.policy_lr, args.policy_scale, args.eval_episodes) for args in whole}) == 1
    assert ["--as-authors" in command for command in commands] == [args.stages == "all" for args in runs]


def test_a_finished_evaluation_is_not_repeated():
    write_json(Path("runs/lapo/cheetah-run/narrow/seed1/evaluations/policy-1_rollout-clips=train_x.json"), {})
    assert str(plan()).count("--as-authors") == 2


def test_it_takes_the_starter_beside_another_presets_dataset_and_no_preset():
    write_json(Path("data/cheetah-run/meta.json"), {"laptop": True})
    assert all("--data-dir data/starter" in command for command in plan())
    with pytest.raises(UserError, match="leave out --laptop"):
        plan("narrow --laptop")


def test_it_prints_the_table_of_its_runs(capsys):
    write_run("runs", "masklam", "cheetah-run", "starter", 1, 0.321)
    reproduce.main(*reproduce.parse(["narrow", "--table"]))
    assert "0.321" in capsys.readouterr().out


def test_runs_on_an_earlier_starter_have_their_own_row_even_on_another_task():
    earlier = {"data.starter": True, "data.num_videos": None, "data.quality": "smooth", "data.episode_length": 1000}
    today = earlier | {f"data.{name}": value for name, value in starter_settings("hopper-hop").items()}
    write_run("runs", "masklam", "cheetah-run", "starter", 1, 0.3, stored=earlier)
    write_run("runs", "masklam", "hopper-hop", "starter", 1, 0.3, stored=today)
    assert labels(Path("runs")) == ["MaskLAM (other starter)", "MaskLAM"]
