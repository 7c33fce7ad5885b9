"""reproduce.py --laptop: the paper's experiments at a laptop's size."""

import importlib
import shlex
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import fake_gpu
import psutil
import pytest
import tyro

import make_dataset
import reproduce
from benchmarks.records import untuned
from common.cli import UserError
from lamtools.experiments import claims, overnight, protocol
from lamtools.experiments.runs import read_runs
from reproduce import Args


def planned(capsys, *arguments, **options):
    reproduce.main(Args(*arguments, laptop=True, dry_run=True, **options), [])
    printed = capsys.readouterr()
    return printed.out.splitlines(), printed.err


def test_own_script_gets_one_short_run_under_the_papers_distractors(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").touch()
    (data, run), cost = planned(capsys, "all", ["cheetah-run"], ["mine"], seeds=1)
    folders = "--runs-dir runs/overnight --data-dir data/overnight"
    assert run == f"python mine.py --env cheetah-run --seed 1 --stages lam --laptop {folders}"
    words = shlex.split(data)
    default = make_dataset.defaults("cheetah-run", False, True)
    args = tyro.cli(make_dataset.Args, default=default, args=words[words.index("--env") :])
    assert (args.backgrounds, args.camera_scale, args.color_scale, args.action_noise) == ("davis", 0.1, 0.1, 0)
    assert args.renders == ("clean", "distractor")  # or a later `clean` would find the dataset without its frames
    assert cost.startswith("Runs: 1. Time: about 21 minutes on 1 core,") and "1.6 GB" in cost


def test_no_frame_is_tracked_and_all_methods_have_one_policy(tmp_path, capsys):
    commands, _ = planned(capsys, "all", data_dir=tmp_path)
    masks = [command.partition("make_masks")[2] for command in commands if "make_masks" in command]
    assert sum("--distill " in each for each in masks) == 4 and sum("--student " in each for each in masks) == 10
    assert len(masks) == 14 and not any("--policy-scale" in command for command in commands)
    repeated = {shlex.split(command)[3] for command in commands if "--seed 3" in command}
    assert repeated == {"cheetah-run", "door-open"}
    assert len(planned(capsys, "main-table", ["push"], ["LAPO"], seeds=2, data_dir=tmp_path)[0]) == 1 + 2


def test_the_cost_counts_a_supervised_idm_for_each_budget(tmp_path, capsys):
    (_, bc, idm), _ = planned(capsys, "label-budget", ["push"], ["BC", "IDM"], data_dir=tmp_path)
    assert overnight.core_minutes(idm) - overnight.core_minutes(bc) == 3 * overnight.IDM_MINUTES["dmw"]


def test_the_cost_counts_the_budgets_that_a_tuned_run_has(tmp_path, capsys):
    commands, _ = planned(capsys, "label-budget", ["push"], data_dir=tmp_path)
    minutes = [overnight.core_minutes(command) for command in commands if "--part-motion" in command]
    assert minutes == [overnight.BENCHMARK_MINUTES + count * overnight.POLICY_MINUTES["dmw"] for count in (2, 1)]


def parsed(command, env):
    script, *words = command.removeprefix("python -m ").split()
    module = importlib.import_module(script.removesuffix(".py"))
    return tyro.cli(module.Args, default=module.defaults(env, False, True), args=words)


@pytest.mark.parametrize("env", protocol.GRID_DATA)
@pytest.mark.parametrize("row", ["MaskLAM", "LAPO"])
def test_the_tuned_policies_have_the_benchmarks_stage_1(row, env):
    tuned = parsed(untuned(overnight.TUNED[f"tuned {row}", overnight.suite_of(env)]), env)
    benchmark = parsed(untuned(*protocol.row_runs("benchmark", f"{row}-part-motion", env)), env)
    different = {name for name, value in vars(tuned).items() if value != getattr(benchmark, name)}
    assert different == {"mask_source", "probe_size", "stages", "variant", "weight_decay", "lam_weight_decay"}
    assert tuned.weight_decay == benchmark.lam_weight_decay


def test_it_runs_on_all_cores_unless_asked_for_something_else(monkeypatch):
    monkeypatch.setattr(reproduce, "cpu_count", lambda: 6)
    args = Args("all", laptop=True)
    changes = [{}, {"jobs": 2}, {"table": True}, {"slurm": []}]
    assert [reproduce.laptop_defaults(replace(args, **each)).jobs for each in changes] == [6, 2, 0, 0]
    with pytest.raises(UserError, match="--laptop and --quick"):
        reproduce.main(replace(args, quick=True), [])


def test_slurm_is_asked_for_no_gpu(tmp_path, monkeypatch):
    sbatch = tmp_path / "sbatch"
    sbatch.write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/options\ncat >/dev/null\necho 1\n')
    sbatch.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    folders = {"data_dir": tmp_path / "data", "runs_dir": tmp_path / "runs"}
    reproduce.main(Args("occlusion", ["cheetah-run"], laptop=True, slurm=[], **folders), [])
    data, runs = (tmp_path / "options").read_text().splitlines()
    assert "gpu" not in (data + runs).replace(str(tmp_path), "") and "--array=0-4" in runs and "afterok:1" in runs


@pytest.mark.slow
def test_from_nothing_to_a_claims_figure_at_a_tiny_size(tmp_path, monkeypatch, capsys):
    sizes = "--num-videos 2 --episode-length 20 --train-transitions 40 --test-transitions 40 --workers 1"
    monkeypatch.setattr(overnight, "META_WORLD", sizes)
    monkeypatch.chdir(tmp_path)
    args = Args("all", ["push"], ["LAPO", "MaskLAM@SAM-distilled"], laptop=True, backgrounds="synthetic", jobs=2)
    reproduce.main(args, "--lam-updates 2 --probe-size 2 --batch-size 4".split())
    printed = capsys.readouterr().out
    assert "done (2 of 2)" in printed and "recorded)" not in printed and "no record of this setup" in printed
    runs = read_runs(overnight.RUNS_DIR)
    nmse = runs.set_index("script").nmse
    figure = f"{nmse['masklam'] / nmse['lapo']:.2f} on 1 of 10 tasks"
    assert claims.table(runs).ours[1].startswith(f"MaskLAM@SAM-distilled / LAPO < 1: {figure}")


@pytest.mark.parametrize(
    ("gpus", "gigabytes", "flags", "jobs"),
    [
        (0, 99, "", 6),
        (1, 99, "", 2),
        (2, 99, "", 4),
        (4, 99, "", 6),
        (2, 99, "--device cpu", 6),
        (2, 99, "--device=cuda:1", 1),
        (2, 1, "--jobs 5", 5),
        (0, 16, "", 2),
        (0, 11, "--shared-cache-dir cache", 4),
        (0, 1, "", 1),
    ],
)
def test_jobs_fit_the_gpus_and_the_free_memory(gpus, gigabytes, flags, jobs, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(reproduce, "cpu_count", lambda: 6)
    monkeypatch.setitem(reproduce.run_here.__globals__, "CONTAINER_MEMORY", tmp_path / "none")
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(available=gigabytes * 1e9))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(gpus))))
    words = f"main-table --laptop --dry-run --env cheetah-run {flags}".split()
    with fake_gpu.cards(gib=3, count=gpus):
        reproduce.main(*tyro.cli(Args, args=words, return_unknown_args=True))
    assert f" on {jobs} core" in capsys.readouterr().err
