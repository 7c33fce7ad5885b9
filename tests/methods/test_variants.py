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
from laptop_recipe import blocks, networks, policy
from trained.control import Controller

PAGE = (ROOT / "docs/variants.md").read_text()
VARIANTS = {section.partition("\n")[0]: section for section in PAGE.split("\n### ")[1:]}
assert VARIANTS and all("```diff" in section for section in VARIANTS.values())
RUN = Path("runs/mine/planted/x/seed1")
NETWORKS = "class FrameDecoder("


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
def test_a_variant_of_the_manual_changes_the_loss(title, preset, train):
    if title == "Pretrained encoder":
        require_resnet()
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


def require_resnet():
    try:
        return load_file(hub.download("timm/resnet18.a1_in1k", "model.safetensors"))
    except UserError as error:
        pytest.skip(str(error))


def test_a_pretrained_encoder_keeps_its_weights_or_the_run_warns(train):
    pretrained = require_resnet()["layer4.1.conv2.weight"]
    apply_example("Pretrained encoder")
    assert train("--laptop --lam-lr 0")[1] == []
    assert torch.load(RUN / "lam.pt")["model"]["idm.0.layer4.1.conv2.weight"].equal(pretrained)
    edit("mine.py", "keep_weights(resnet)", "resnet")
    assert "LatentActionModel.idm.0.conv1 and 19 more layers" in train("--laptop --lam-lr 0")[1][0]


@pytest.mark.parametrize("fill", ["nn.init.zeros_(head.weight)", "nn.init.normal_(head.weight, std=1e-4)"])
def test_a_heads_small_weights_are_not_lost_silently(fill, train):
    edit("mine.py", "        super().__init__(TRUNKS[trunk]", f"        {fill}\n        super().__init__(TRUNKS[trunk]")
    assert [warning.split()[6] for warning in train("--quick")[1]] == ["Encoder.3", "LatentActionModel.idm.3"]


def test_an_own_fdm_gets_the_papers_input_with_the_preset(train):
    fdm = "self.fdm = ForwardModel(3 * self.channels, 1, size, args.latent_dim, 3)"
    edit("mine.py", "        self.args = recipe", f"        {fdm}\n        self.args = recipe")
    assert train("--laptop")[1] == []
    assert "fdm.trunk.0.weight" in torch.load(RUN / "lam.pt")["model"]


def test_a_loss_may_log_python_numbers(train):
    edit("mine.py", '{"loss": loss, ', '{"loss": loss, "samples": len(z), "share": 0.5, ')
    train("--quick --lam-updates 20")
    assert {(line["samples"], line["share"]) for line in read_metrics(RUN)} == {(4, 0.5)}


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("ForwardModel", "torch.tanh(self.decoder", "torch.sin(self.decoder"),
        ("ResidualBlock", "F.relu", "F.gelu"),
        ("Encoder", "nn.Flatten(), nn.ReLU()", "nn.Flatten()"),
        ("policy_loss", "z.float(), args).mean()", "z.float(), args).sum()"),
        ("this branch", "F.mse_loss(predicted, target,", "F.l1_loss(predicted, target,"),
        ("this branch", "outputs, args.encoder", "outputs"),
    ],
)
def test_an_edit_that_the_preset_does_not_use_is_named(name, old, new, train):
    edit("mine.py", old, new)
    assert train("--laptop")[1] == [f"your edit of {name} is not used with --laptop"]
    assert train("--quick")[1] == []


def test_the_preset_is_not_blamed_for_another_cause(train):
    edit("mine.py", "dilate(masks, args.mask_dilation)", "dilate(masks, 2 * args.mask_dilation)")
    assert train("--laptop")[1] == ["your edit of this branch is not used with these flags"]
    assert train("--laptop --mask-dilation 1")[1] == []


@pytest.mark.parametrize(
    ("name", "old", "new", "end"),
    [
        ("lam_lr", "lam_lr: float = 6e-4", "lam_lr: float = 1e-5", ", where it is 0.003"),
        ("lam_lr", "Any] = {}", 'Any] = {"lam_lr": 1e-3}', ", where it is 0.003"),
        ("policy", "args.policy_scale, size", "2, size", ""),
        ("impala", '"impala": Impala', '"impala": recipe.Patches', ""),
        ("history", "    seed:", "    history: int = 2\n    seed:", ", where it is 8 (an inherited flag)"),
    ],
)
def test_a_value_that_the_preset_overrules_is_named(name, old, new, end, train):
    edit("mine.py", old, new)
    assert train("--laptop")[1] == [f"your value of {name} is not used with --laptop{end}"]
    if name == "lam_lr":
        assert train("--laptop --lam-lr 1e-4")[1] == []


def test_a_field_with_the_name_of_an_inherited_flag_is_named(train):
    edit("mine.py", "    seed:", "    crop: int = 56\n    seed:")
    assert train("--laptop")[1] == ["your crop replaces an inherited flag of that name, so rename it"]


def test_comments_and_a_switch_of_ones_own_get_no_warning(train):
    edit("mine.py", "The FDM: o_t", "My notes")
    edit("mine.py", "    idm_scale: int", "    doubled: bool = False  # mine\n    idm_scale: int")
    edit("mine.py", "idm_input(seen)", "idm_input(2 * seen if self.args.doubled else seen)")
    assert train("--laptop")[1] == []


@pytest.mark.parametrize(
    ("network", "before", "old", "new"),
    [
        (networks.WarpModel, NETWORKS, "0.015", "0.1"),
        (blocks.Patches, "TRUNKS =", "nn.ReLU()", "nn.Tanh()"),
        (policy.HistoryPolicy, NETWORKS, "hidden_dim: int = 256", "hidden_dim: int = 8"),
    ],
)
def test_a_pasted_network_trains_and_loads(network, before, old, new, train):
    plain, _ = train("--laptop --stages all")
    name = network.__name__
    pasted = f"from laptop_recipe.flags import control_flags\n{inspect.getsource(network).replace(old, new)}"
    edit("mine.py", before, f"{pasted}recipe.{name} = {name}\n{before}")
    losses, warnings = train("--laptop --stages all")
    assert losses != plain and not warnings
    assert Controller("runs/mine/planted/x/seed1")(torch.zeros(32, 32, 3).byte().numpy()).shape == (2,)
    assert train("--quick")[1] == [f"your edit of {network.__name__} is not used with these flags"]


def test_the_later_stages_of_the_preset_use_the_copys_parts(train):
    edit("mine.py", "action_dim: int, hidden_dim: int = 256", "action_dim: int, hidden_dim: int = 7")
    assert train("--laptop --stages all --num-labels 50")[1] == []
    for stage in ("decoder", "policy"):
        *_, weight, _ = torch.load(f"runs/mine/planted/x/seed1/{stage}-50.pt")["model"].values()
        assert weight.shape == (2, 7)
