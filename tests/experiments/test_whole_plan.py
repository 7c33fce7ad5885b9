"""Every command of `reproduce.py all --laptop` and `claims`, at a tiny size and in this process, and their verdicts."""

import importlib
import re
import shlex
from dataclasses import replace
from pathlib import Path

import pytest
import shortcuts
import tyro
from checkout import ROOT

import reproduce
from common.cli import env_and_presets
from lamtools.experiments import claims, default_claims, defaults, overnight
from lamtools.experiments.runs import read_runs

DATA = "--num-videos 2 --episode-length 16 --train-transitions 48 --test-transitions 32 --image-size 64 --workers 1"
# Defaults instead of flags, since a run with flags that others lack tests no claim.
TINY = {"batch_size": 4, "probe_size": 2, "latent_dim": 8, "lam_size": 16, "lam_labels": 20, "flow_transitions": 8}
TINY |= {f"{stage}_updates": 2 for stage in ("lam", "idm", "slots", "decoder", "policy")}
TINY |= {"policy_batch_size": 4, "eval_episodes": 2, "eval_steps": 2, "eval_envs": 1, "cpu_bfloat16": False}
TINY |= {"dino_model": "test_vit", "dino_weights": "random", "dino_image_size": 48}
TINY |= {"slot_dim": 8, "renderer_dim": 16, "lam_dim": 32}


def run_tiny(name, words, raft):
    module = importlib.import_module(name)
    usual = module.defaults(*env_and_presets(words, ""))
    changes = TINY | {"raft_checkpoint": raft}
    tiny = replace(usual, **{flag: value for flag, value in changes.items() if hasattr(usual, flag)})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "defaults", lambda *_: tiny)
        module.main(tyro.cli(module.Args, default=tiny, args=words))


def run_all(commands, raft):
    """Returns the number of training runs."""
    planned = 0
    for command in re.split(r"\n| && ", commands.strip()):
        script, *words = shlex.split(command.replace(" -m ", " "))[1:]
        name = script.removesuffix(".py")
        if name.startswith("make_"):
            shortcuts.python(["python", "-m", name, *words])
        else:
            run_tiny(name, words, raft)
            planned += 1
    return planned


def check_figures(table):
    figures = "; ".join(table.ours).split("; ")
    assert not [figure for figure in figures if not re.search(r": -?[\d.]+( \(.* over \w+\))?$", figure)]


@pytest.mark.slow
def test_the_whole_plan_gives_every_claim_a_figure_on_all_its_tasks(tmp_path, monkeypatch, capsys, folder):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(overnight, "META_WORLD", f"{DATA} --action-noise 0.3")  # or the first actions are constant
    monkeypatch.setattr(overnight, "CONTROL_SUITE", f"{overnight.CONTROL_SUITE} {DATA} --expert student")
    monkeypatch.setattr(
        overnight, "mask_flags", lambda env: ["--student", str(ROOT / "pretrained/cheetah-segmenter.pt")]
    )
    for suite in overnight.BUDGETS:
        monkeypatch.setitem(overnight.BUDGETS, suite, (10, 20, 30))
    for name, command in overnight.TUNED.items():
        command = re.sub(r" --(latent-dim|batch-size) \d+", "", command)  # defaults, which TINY replaces
        monkeypatch.setitem(overnight.TUNED, name, command.replace("--lam-updates 800", "--lam-updates 3"))
    reproduce.main(reproduce.Args("all", laptop=True, dry_run=True, backgrounds="synthetic"), [])
    planned = run_all(capsys.readouterr().out, folder / "raft.pth")
    runs = read_runs(overnight.RUNS_DIR)
    assert len(runs) == planned
    check_figures(claims.table(runs))


@pytest.mark.slow
def test_the_claims_on_the_presets_find_their_runs_on_both_datasets(tmp_path, monkeypatch, capsys, folder):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(default_claims.FEWER_LABELS, "dmw", 10)
    monkeypatch.setitem(defaults.LABELS, "dmw", 30)
    reproduce.main(reproduce.Args("claims", ["push"], seeds=1, laptop=True, dry_run=True), [])
    commands = capsys.readouterr().out.replace("synthetic", f"synthetic {DATA} --action-noise 0.3")
    commands = commands.replace("--distill", f"--student {ROOT / 'pretrained/cheetah-segmenter.pt'}")
    planned = run_all(commands, folder / "raft.pth")
    runs = default_claims.planned(read_runs(Path("runs")))
    assert len(runs) == planned
    check_figures(claims.table(runs, claims=default_claims.claims_on(["push"])))
