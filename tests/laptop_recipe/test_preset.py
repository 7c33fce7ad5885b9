"""--laptop is the paper's task and loss, and a run says when it will take long."""

import importlib
import itertools
from dataclasses import replace
from unittest import mock

import pytest
import torch
from preset_runs import METHODS

import make_dataset
import masklam
from common import evaluation, training

ENVS = ("cheetah-run", "walker-run", "push")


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


def test_a_long_stage_says_its_time_without_that_of_compiling(monkeypatch, capsys):
    clock = mock.Mock(**{"monotonic.return_value": 0})
    monkeypatch.setattr(training, "time", clock)
    run = mock.Mock(**{"load.return_value": None})
    stage = training.Progress(run, masklam.Args(), "lam", mock.Mock(), mock.Mock(), 10_000, 512)
    for step in range(300):
        clock.monotonic.return_value = 500 + 0.3 * step
        stage.log_and_save(step, {"loss": torch.ones(())})
    assert capsys.readouterr().out == "lam: 10,000 updates, about 49 minutes left at this speed\n"


@pytest.mark.parametrize(("updates", "is_long"), [(2, False), (10**5, True)])
def test_a_run_of_days_says_so_before_its_first_probe(updates, is_long, data_dir, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(training.Probes, "__enter__", mock.Mock(side_effect=InterruptedError))
    monkeypatch.setattr(training.time, "process_time", itertools.count().__next__)
    args = replace(masklam.defaults("planted", True), data_dir=data_dir, runs_dir=tmp_path, device="cpu")
    with pytest.raises(InterruptedError):
        masklam.main(replace(args, lam_updates=updates))
    assert ("days or more on this CPU; --laptop takes minutes" in capsys.readouterr().out) == is_long
