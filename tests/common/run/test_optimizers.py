"""Ordinary training loops resume to the same weights, and only those that would lose something are refused."""

from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import torch
from torch import nn, optim
from torch.optim.lr_scheduler import LambdaLR, ReduceLROnPlateau, StepLR

from common.cli import UserError
from common.run import read_checkpoint
from common.training import Progress

UPDATES = 6


def train(loop, path, stop=UPDATES):
    """Returns the last checkpoint. loop: an optimizer to the one that steps, the extras, and what ends an update."""
    run = mock.Mock()
    run.load = lambda stage: read_checkpoint(path) if path.exists() else None
    run.save = lambda stage, state: torch.save(state, path)
    torch.manual_seed(0)
    model = nn.Linear(3, 3)
    optimizer, extras, end_update = loop(optim.AdamW(model.parameters(), 0.1))
    args = SimpleNamespace(log_every=1, checkpoint_minutes=0)
    progress = Progress(run, args, "lam", model, optimizer, UPDATES, 1, extras=extras)
    for step in range(progress.start, stop):
        model.zero_grad()
        model(torch.ones(3)).square().sum().backward()
        optimizer.step()
        end_update(step)
        progress.log_and_save(step, {"loss": 0.0})
    progress.watch.close()
    return read_checkpoint(path)


def schedule_by_hand(optimizer):
    optimizer.param_groups[0]["initial_lr"] = 0.1
    return optimizer, {}, lambda step: optimizer.param_groups[0].update(lr=0.1 / (step + 1))


def scheduler_of_timm(optimizer):
    scheduler = pytest.importorskip("timm.scheduler").CosineLRScheduler(optimizer, UPDATES, t_in_epochs=False)
    return optimizer, {"scheduler": scheduler}, scheduler.step_update


def lookahead(optimizer):
    return pytest.importorskip("timm.optim").Lookahead(optimizer, k=2), {}, lambda step: None


def rate_from_numpy(optimizer):
    scheduler = LambdaLR(optimizer, lambda step: np.cos(step / UPDATES))
    return optimizer, {"scheduler": scheduler}, lambda step: scheduler.step()


@pytest.mark.parametrize("loop", [schedule_by_hand, scheduler_of_timm, lookahead, rate_from_numpy])
def test_an_ordinary_loop_resumes(loop, tmp_path):
    whole = train(loop, tmp_path / "whole.pt")
    assert train(loop, tmp_path / "stopped.pt", stop=3)["step"] == 3
    torch.testing.assert_close(train(loop, tmp_path / "stopped.pt")["model"], whole["model"], rtol=0, atol=0)


def test_each_optimizer_needs_its_own_scheduler_saved(tmp_path):
    def loop(optimizer):
        other = optim.Adam(optimizer.param_groups[0]["params"])
        saved, lost = StepLR(optimizer, 2), StepLR(other, 2)
        return optimizer, {"other": other, "saved": saved}, lambda step: (other.step(), saved.step(), lost.step())

    with pytest.raises(UserError, match="steps Adam, and a resumed run would lose that optimizer's schedule"):
        train(loop, tmp_path / "lam.pt")


def test_a_scheduler_that_leaves_no_mark_must_be_saved_too(tmp_path):
    def loop(optimizer):
        return optimizer, {}, ReduceLROnPlateau(optimizer).step

    with pytest.raises(UserError, match="would lose that optimizer's schedule"):
        train(loop, tmp_path / "lam.pt")


@pytest.mark.parametrize("extra", [torch.ones(1), SimpleNamespace(state_dict=lambda: {"mean": np.zeros(3)})])
def test_an_extra_that_no_checkpoint_can_hold_is_refused_before_training(extra, tmp_path):
    with pytest.raises(UserError, match=r'extras\["mine"\] of Progress.* needs a state_dict'):
        train(lambda optimizer: (optimizer, {"mine": extra}, None), tmp_path / "lam.pt")
