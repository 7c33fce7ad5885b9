"""Each method's --laptop has the winner of its recorded search, and commands with other networks keep their values."""

import importlib
import runpy
import sys
from unittest import mock

import pytest
import tyro
from checkout import ROOT

from baselines import bc, idm
from lamtools.experiments import benchmark
from lamtools.experiments.paper import suite_of
from lamtools.experiments.records import read_record
from lamtools.experiments.rows import SCRIPTS

TUNING = ROOT / "benchmarks/results/tuning.jsonl"
SUITES = {"walker-run": "hopper-hop", "push": "pick-place"}  # the grid's task, and another of its suite


class Parsed(Exception):
    pass


def command_args(command, monkeypatch):
    """The arguments with which the script would begin to train."""

    def parse(*args, cli=tyro.cli, **options):
        raise Parsed(cli(*args, **options))

    script, *words = command.removeprefix("python ").split()
    monkeypatch.setattr(sys, "argv", [script, *words])
    with mock.patch("tyro.cli", parse), pytest.raises(Parsed) as parsed:
        runpy.run_path(str(ROOT / script), run_name="__main__")
    return parsed.value.args[0]


@pytest.mark.parametrize(("tuned_on", "env"), SUITES.items())
@pytest.mark.parametrize("row", benchmark.TUNED)
def test_the_preset_is_the_best_point_of_a_grid_that_went_beyond_its_edge(row, tuned_on, env):
    errors = benchmark.grid_errors(row, suite_of(tuned_on))
    assert len(errors) == 5 and errors.keys() == set(benchmark.points(errors))
    if (row, tuned_on) == ("LAPO", "push"):  # near chance in the grid, so its two best points ran on synthetic clips
        runs = {run["command"].partition("--variant ")[2].split()[0]: run for run in read_record(TUNING)}
        best = sorted(errors, key=errors.get)[:2]
        errors = {(lr, decay): runs[f"{lr}_{decay}"]["decoder-2000"]["nmse"] for lr, decay in best}
    args = importlib.import_module(SCRIPTS[row].removesuffix(".py")).defaults(env, False, True)
    lr, decay = min(errors, key=errors.get)
    if row == "LAPO-Slots":  # the decoded actions chose its learning rate, see the manual
        lr = 3e-4
    if (row, tuned_on) == ("LAOM-Labels", "walker-run"):  # with the preset's labels, another point of the grid wins
        lr, decay = benchmark.GRID[2]
    assert (args.lam_lr, args.lam_weight_decay) == (lr, decay)
    assert args.weight_decay == bc.defaults(env, False, True).weight_decay  # all policies train alike


@pytest.mark.parametrize(("tuned_on", "env"), SUITES.items())
def test_the_supervised_idm_has_the_best_point_of_the_same_grid_and_the_best_shift(tuned_on, env, monkeypatch):
    errors, shifts = {}, {}
    for run in read_record(ROOT / "benchmarks/results/idm_grid.jsonl"):
        args = command_args(run["command"].replace("-m baselines.idm", "baselines/idm.py"), monkeypatch)
        if args.env == tuned_on and "--idm-shift" in run["command"]:
            shifts[args.idm_shift] = run[f"idm-{args.num_labels[0]}"]["nmse"]
        elif args.env == tuned_on:
            errors[args.idm_lr, args.idm_weight_decay] = run[f"idm-{args.num_labels[0]}"]["nmse"]
    assert len(errors) == 5 and errors.keys() == set(benchmark.points(errors))
    preset = idm.defaults(env, False, True)
    assert (preset.idm_lr, preset.idm_weight_decay) == min(errors, key=errors.get)
    shifts[0] = min(errors.values())
    assert len(shifts) == 3 and preset.idm_shift == min(shifts, key=shifts.get)


def test_a_given_weight_decay_reaches_the_supervised_idm(monkeypatch):
    command = "baselines/idm.py --env push --laptop --weight-decay 0.7"
    assert command_args(command, monkeypatch).idm_weight_decay is None
    assert command_args(f"{command} --idm-weight-decay 2", monkeypatch).idm_weight_decay == 2


@pytest.mark.parametrize("env", ["cheetah-run", "push"])
def test_lapo_has_the_networks_whose_decoded_actions_were_best(env, monkeypatch):
    runs = read_record(TUNING)
    runs = [run for run in runs if run["data"]["env"] == env and "--lam-lr" not in run["command"]]
    best = min(runs, key=lambda run: run.get("decoder-4000", run.get("decoder-2000"))["nmse"])
    searched_from = "lapo.py --warp --max-offset 4"  # the networks that the recorded flags changed
    found = command_args(best["command"].replace("python lapo.py", searched_from), monkeypatch)
    preset = command_args(f"lapo.py --env {env} --laptop", monkeypatch)
    for name in ("warp", "frame_codes", "predict_later", "max_offset", "lam_updates"):
        assert getattr(preset, name) == getattr(found, name)


@pytest.mark.parametrize(("flag", "lr"), [("--part-motion", 0.003), ("--keypoint-flow", 0.01)])
def test_another_idm_does_not_get_the_tuned_settings(flag, lr, monkeypatch):
    args = command_args(f"lapo.py --env push --laptop {flag}", monkeypatch)
    assert (args.warp, args.max_offset, args.lam_lr, args.lam_weight_decay) == (True, 4, lr, None)


@pytest.mark.parametrize("script", ["lapo.py", "masklam.py", "lapo_slots.py"])
def test_a_given_weight_decay_reaches_stage_1(script, monkeypatch):
    command = f"{script} --env push --laptop --weight-decay 0.7"
    assert command_args(command, monkeypatch).lam_weight_decay is None
    assert command_args(f"{command} --lam-weight-decay 2", monkeypatch).lam_weight_decay == 2


@pytest.mark.parametrize("script", ["laof.py", "laom_labels.py"])
def test_it_does_not_reach_a_stage_1_that_always_had_its_own(script, monkeypatch):
    plain, given = (
        command_args(f"{script} --env push --laptop {flag}", monkeypatch) for flag in ("", "--weight-decay 7")
    )
    assert given.lam_weight_decay == plain.lam_weight_decay is not None
