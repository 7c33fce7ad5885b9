"""An edit of a copy of masklam.py changes what it trains, or the run says that it does not."""

import inspect
import re
import shutil
from pathlib import Path

import pytest
import torch
from checkout import ROOT
from research import edit, python
from safetensors.torch import load_file

from common import evaluation, hub, pictures
from common.cli import UserError
from common.run import read_metrics
from laptop_recipe import networks, policy
from trained.control import Controller

PAGE = (ROOT / "docs/variants.md").read_text()
VARIANTS = {section.partition("\n")[0]: section for section in PAGE.split("\n### ")[1:]}
assert VARIANTS and all("```diff" in section for section in VARIANTS.values())
RUN = Path("runs/mine/planted/x/seed1")
IMPORTS = """from typing import Any
from laptop_recipe import levelling
from laptop_recipe.blocks import TRUNKS
from laptop_recipe.networks import pixel_centers
"""
NETWORKS = "class InverseModel("


@pytest.fixture
def train(data_dir, tmp_path, monkeypatch, capsys):
    """Trains mine.py, at first a copy of masklam.py. Returns its losses and its warnings."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "frame_rows", lambda *args: None)
    shutil.copy(ROOT / "masklam.py", "mine.py")

    def train(flags):
        shutil.rmtree("runs", ignore_errors=True)
        short = "--stages lam --lam-updates 1 --decoder-updates 1 --policy-updates 1 --batch-size 4 --latent-dim 8"
        python(f"mine.py --env planted --data-dir {data_dir} --variant x {short} {flags}")
        losses = [line["loss"] for line in read_metrics(RUN)]
        return losses, re.findall(r"warning: (?:mine.py:\d+: |(?=the pretrained))(.*);", capsys.readouterr().out)

    return train


@pytest.mark.parametrize("preset", ["--quick", "--laptop"])
@pytest.mark.parametrize("title", VARIANTS)
def test_a_variant_of_the_manual_changes_the_loss(title, preset, train, monkeypatch):
    if title == "Pretrained encoder":
        require_resnet(monkeypatch)
    flags = f"{preset} --stages all --num-labels 50" if title == "Another policy loss" else preset
    plain, _ = train(flags)
    apply_example(title)
    losses, warnings = train(flags)
    assert losses != pytest.approx(plain, rel=1e-5) and not warnings


def apply_example(title):
    for change in re.findall(r"```diff\n(.*?)```", VARIANTS[title], re.DOTALL):
        lines = change.splitlines(keepends=True)
        old, new = ("".join(line[1:] or "\n" for line in lines if line[0] != sign) for sign in "+-")
        assert Path("mine.py").read_text().count(old) == 1, old
        edit("mine.py", old, new)


def require_resnet(monkeypatch):
    """The pretrained weights. timm then reads them from the cache, so that no second request can fail."""
    try:
        weights = load_file(hub.download("timm/resnet18.a1_in1k", "model.safetensors"))
    except UserError as error:
        pytest.skip(str(error))
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    return weights


def test_a_pretrained_encoder_keeps_its_weights_or_the_run_warns(train, monkeypatch):
    pretrained = require_resnet(monkeypatch)["layer4.1.conv2.weight"]
    apply_example("Pretrained encoder")
    assert train("--laptop --lam-lr 0")[1] == []
    assert torch.load(RUN / "lam.pt")["model"]["idm.0.layer4.1.conv2.weight"].equal(pretrained)
    edit("mine.py", "keep_weights(resnet)", "resnet")
    assert "LatentActionModel.idm.0.conv1 and 19 more layers" in train("--laptop --lam-lr 0")[1][0]


@pytest.mark.parametrize("fill", ["nn.init.zeros_(head.weight)", "nn.init.normal_(head.weight, std=1e-4)"])
def test_a_heads_small_weights_are_not_lost_silently(fill, train):
    edit("mine.py", "        super().__init__(Impala(", f"        {fill}\n        super().__init__(Impala(")
    assert [warning.split()[6] for warning in train("--quick")[1]] == ["Encoder.3", "LatentActionModel.idm.3"]


def test_an_assigned_network_trains_with_the_preset(train):
    edit("mine.py", "networks(args).fdm(", "ForwardModel(")
    assert train("--laptop")[1] == []
    assert "fdm.trunk.0.weight" in torch.load(RUN / "lam.pt")["model"]


@pytest.mark.parametrize("flag", ["--idm-mask", "--latent-tanh", "--part-motion"])
def test_a_flag_that_an_assigned_idm_would_ignore_is_refused(flag, train):
    edit("mine.py", "networks(args).idm(", "InverseModel(")
    with pytest.raises(UserError, match=flag):
        train(f"--laptop {flag}")


@pytest.mark.parametrize("preset", ["--quick", "--laptop", "--laptop --censored-loss"])
def test_an_edit_of_the_policys_criterion_trains_with_every_preset(preset, train):
    flags = f"{preset} --stages all --num-labels 50"
    plain, _ = train(flags)
    edit("mine.py", "(F.mse_loss)", "(F.l1_loss)")
    losses, warnings = train(flags)
    assert losses != pytest.approx(plain, rel=1e-5) and not warnings


@pytest.mark.parametrize("flags", ["--quick", "--laptop", "--laptop --keypoint-flow"])
def test_a_loss_finds_the_next_frame_at_next_and_k_in_its_batch(flags, train):
    check = """    assert batch["k"].max() > 1 and batch["k"].shape == z.shape[:1]
    assert window[:, NEXT].equal(model_inputs(batch, args)[:, NEXT])
"""
    edit("mine.py", "    colors = prediction", f"{check}    colors = prediction")
    assert train(f"{flags} --batch-size 16")[0]


@pytest.mark.parametrize(("flag", "term"), [("--predict-mask 1", "mask_loss"), ("--part-motion", "forecast_loss")])
def test_an_added_loss_is_logged_and_minimized(flag, term, train):
    edit("mine.py", '{"loss": loss + ', '{"masked": loss, "loss": loss + ')
    train(f"--laptop {flag}")
    [line] = read_metrics(RUN)
    assert line[term] > 0 and line["loss"] == pytest.approx(line["masked"] + line[term], rel=0.02)


def test_a_loss_may_log_python_numbers(train):
    edit("mine.py", '{"loss": loss + ', '{"samples": len(z), "share": 0.5, "loss": loss + ')
    train("--quick --lam-updates 20")
    assert {(line["samples"], line["share"]) for line in read_metrics(RUN)} == {(4, 0.5)}


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("ForwardModel", "torch.tanh(self.decoder", "torch.sin(self.decoder"),
        ("ResidualBlock", "F.relu", "F.gelu"),
        ("Encoder", "nn.Flatten(), nn.ReLU()", "nn.Flatten()"),
        ("policy_loss", "args).mean()}", "args).sum()}"),
    ],
)
def test_an_edit_that_the_preset_does_not_use_is_named(name, old, new, train):
    edit("mine.py", old, new)
    assert train("--laptop")[1] == [f"this run does not use your {name}"]
    assert train("--quick")[1] == []


def test_a_default_that_the_preset_overrules_is_named(train):
    edit("mine.py", "lam_lr: float = 6e-4", "lam_lr: float = 1e-5")
    assert train("--laptop")[1] == ["this run does not use your default of lam_lr"]
    assert train("--laptop --lam-lr 1e-4")[1] == []


def test_comments_and_a_switch_of_ones_own_get_no_warning(train):
    edit("mine.py", "The FDM maps", "My notes")
    edit("mine.py", "    idm_scale: int", "    doubled: bool = False  # mine\n    idm_scale: int")
    edit("mine.py", "z = model.infer(window)", "z = model.infer(2 * window if args.doubled else window)")
    assert train("--laptop")[1] == []


@pytest.mark.parametrize(
    ("network", "before", "old", "new"),
    [
        (networks.WarpModel, NETWORKS, "0.015", "0.1"),
        (policy.HistoryPolicy, NETWORKS, "hidden_dim: int = 256", "hidden_dim: int = 8"),
    ],
)
def test_a_pasted_network_trains_and_loads(network, before, old, new, train):
    plain, _ = train("--laptop --stages all")
    name = network.__name__
    pasted = IMPORTS + inspect.getsource(network).replace(old, new)
    edit("mine.py", before, f"{pasted}recipe.{name} = {name}\n{before}")
    losses, warnings = train("--laptop --stages all")
    assert losses != plain and not warnings
    assert Controller("runs/mine/planted/x/seed1")(torch.zeros(32, 32, 3).byte().numpy()).shape == (2,)


def test_the_later_stages_of_the_preset_use_the_copys_parts(train):
    edit("mine.py", "action_dim: int, hidden_dim: int = 256", "action_dim: int, hidden_dim: int = 7")
    assert train("--laptop --stages all --num-labels 50")[1] == []
    for stage in ("decoder", "policy"):
        *_, weight, _ = torch.load(f"runs/mine/planted/x/seed1/{stage}-50.pt")["model"].values()
        assert weight.shape == (2, 7)
