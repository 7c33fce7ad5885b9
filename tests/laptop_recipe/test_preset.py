"""--laptop is the paper's task and loss, and what began with the preset of 0.29.1 keeps that."""

import importlib
import re
import runpy
import subprocess
from dataclasses import replace
from unittest import mock

import old_versions
import pytest
import torch
import tyro
from checkout import ROOT
from preset_runs import METHODS

import make_dataset
import masklam
from common import evaluation, training
from common.cli import UserError, read_json, write_json

ENVS = ("cheetah-run", "walker-run", "push")
CHEETAH = read_json(ROOT / "pretrained/masklam-cheetah/args.json")  # of the recorded `make cheetah`


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """Gives the globals of a script of 0.29.1, on today's packages."""
    folder = old_versions.export("49c9b9c", tmp_path_factory.mktemp("released"))
    return lambda script: runpy.run_path(str(folder / f"{script}.py"))


def parsed(module, env, words):
    return tyro.cli(module.Args, default=module.defaults(env, False, True), args=words)


@pytest.mark.parametrize("env", [*ENVS, "robot"])
@pytest.mark.parametrize("script", METHODS)
def test_stage_1_is_the_papers_and_no_presets_probe_warns(script, env):
    defaults = importlib.import_module(script).defaults
    args = defaults(env, False, True)
    assert args.latent_dim == 128
    assert not any(getattr(args, name, False) for name in ("idm_mask", "input_mask", "part_motion", "predict_mask"))
    for preset in (args, defaults(env, True), defaults(env, False)):
        assert preset.probe_size >= evaluation.MIN_SAMPLES_PER_DIMENSION * preset.latent_dim


@pytest.mark.parametrize("env", ENVS[:2])
def test_the_control_suite_has_the_papers_distractors_and_few_labels(env):
    data = make_dataset.defaults(env, False, True)
    assert (data.camera_scale, data.color_scale, data.backgrounds) == (0.1, 0.1, "synthetic")
    assert masklam.defaults(env, False, True).num_labels == (4000,)


def test_on_a_gpu_only_the_papers_networks_compile_unasked():
    with mock.patch.object(masklam, "Args", return_value=masklam.Args(compile=True)):
        assert [masklam.defaults("push", False, laptop).compile for laptop in (False, True)] == [True, False]


def test_a_programs_value_in_a_table_overrules_the_revision():
    with mock.patch.dict(masklam.LAPTOP, decoder_updates=5):
        assert masklam.defaults("cheetah-run", False, True).decoder_updates == 5


@pytest.mark.parametrize("script", METHODS)
def test_a_released_copy_keeps_its_defaults(script, released):
    args = released(script)["defaults"]("cheetah-run", False, True)
    assert (args.latent_dim, args.num_labels, args.decoder_updates) == (1024, (20_000,), 8000)


def test_the_manuals_flags_give_the_preset_of_0_40_0(tmp_path):
    checkout = old_versions.export("2b0861e", tmp_path)
    section = (ROOT / "docs/upgrading.md").read_text().partition("## The preset of 0.40.0")[2]
    data, cheetah, policy, offset, laom, laof, slots = re.findall(r"`(--[^`]* [^`]*)`", section)[:7]
    own = {"lapo": offset, "masklam": offset, "laom_labels": laom, "laof": laof, "lapo_slots": slots}
    for env, noise in {"cheetah-run": cheetah, "hopper-hop": ""}.items():
        words = {script: f"{policy} {own.get(script, '')}" for script in (*own, "baselines.bc", "baselines.idm")}
        for script, given in (words | {"make_dataset": f"{data} {noise}"}).items():
            former = runpy.run_path(str(checkout / f"{script.replace('.', '/')}.py"))["defaults"](env, False, True)
            today = parsed(importlib.import_module(script), env, given.split())
            assert {name: getattr(today, name) for name in vars(former)} == vars(former), script


@pytest.mark.parametrize("env", ENVS)
def test_a_released_dataset_keeps_its_settings_unless_a_flag_asks_for_others(env, released, tmp_path, monkeypatch):
    former = make_dataset.settings_of(released("make_dataset")["defaults"](env, False, True))
    write_json(tmp_path / env / "meta.json", former)
    args = replace(make_dataset.defaults(env, False, True), data_dir=tmp_path, check=True)
    assert (
        make_dataset.settings_of(make_dataset.with_begun_settings(args, make_dataset.chosen_settings(args, ())))
        == former | {"pushes": 0}
        != make_dataset.settings_of(args)
    )
    monkeypatch.setattr("sys.argv", ["make_dataset.py", "--num-videos", "32"])
    with pytest.raises(UserError, match="num_videos was 64, is 32"):
        make_dataset.main(args)


def test_make_cheetah_has_the_settings_of_its_record_in_folders_of_its_own():
    recipe = subprocess.check_output(["make", "--dry-run", "cheetah"], cwd=ROOT, text=True).replace("\\\n", "")
    data, run = (
        parsed(module, "cheetah-run", re.search(rf"{module.__name__}\.py (.*)", recipe)[1].split())
        for module in (make_dataset, masklam)
    )
    settings = vars(run) | {f"data.{name}": value for name, value in make_dataset.settings_of(data).items()}
    assert not [name for name in settings.keys() & CHEETAH.keys() if settings[name] != CHEETAH[name]]
    assert run.data_dir == data.data_dir != masklam.Args.data_dir and run.runs_dir != masklam.Args.runs_dir


def test_a_long_stage_says_its_time_without_that_of_compiling(monkeypatch, capsys):
    clock = mock.Mock(**{"monotonic.return_value": 0})
    monkeypatch.setattr(training, "time", clock)
    run = mock.Mock(**{"load.return_value": None})
    stage = training.Progress(run, masklam.Args(), "lam", mock.Mock(), mock.Mock(), 10_000, 512)
    for step in range(300):
        clock.monotonic.return_value = 500 + 0.3 * step
        stage.log_and_save(step, {"loss": torch.ones(())})
    assert capsys.readouterr().out == "lam: 10,000 updates, about 49 minutes left at this speed\n"
