"""An edit of a copy of masklam.py changes what it trains, or the run is refused."""

import gc
import inspect
import re
import shutil
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
import torch
from checkout import ROOT
from research import edit, python
from safetensors.torch import load_file

from common import evaluation, hub, pictures
from common.cli import UserError, read_json
from common.installation import SCRIPTS
from common.networks import initialize, keep_weights, orthogonal_init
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
def train(data_dir, tmp_path, monkeypatch):
    """Trains mine.py, at first a copy of masklam.py. Returns its losses, and the edits that it did not use."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "frame_rows", lambda *args: None)
    shutil.copy(ROOT / "masklam.py", "mine.py")

    def train(flags, resume=False):
        if not resume:
            shutil.rmtree("runs", ignore_errors=True)
        short = "--stages lam --lam-updates 1 --decoder-updates 1 --policy-updates 1 --batch-size 4 --latent-dim 8"
        python(f"mine.py --env planted --data-dir {data_dir} --variant x {short} {flags}")
        losses = [line["loss"] for line in read_metrics(RUN)]
        return losses, read_json(RUN / "result.json").get("unused_edits", [])

    return train


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["--quick", "--laptop"])
@pytest.mark.parametrize("title", VARIANTS)
def test_a_variant_of_the_manual_changes_the_loss(title, preset, train, monkeypatch):
    if title == "Pretrained encoder":
        require_resnet(monkeypatch)
    flags = f"{preset} --stages all --num-labels 50" if title == "Another policy loss" else preset
    plain, _ = train(flags)
    apply_example(title)
    losses, unused = train(flags)
    assert losses != pytest.approx(plain, rel=1e-5) and not unused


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


def weights(stage="lam"):
    return torch.load(RUN / f"{stage}.pt")["model"]


@pytest.mark.slow
@pytest.mark.parametrize("network", ["resnet", "keep_weights(resnet)"])
def test_a_pretrained_encoder_keeps_its_weights(network, train, monkeypatch):
    pretrained = require_resnet(monkeypatch)["layer4.1.conv2.weight"]
    apply_example("Pretrained encoder")
    edit("mine.py", "import timm", "import timm\nfrom common.networks import keep_weights")
    edit("mine.py", "Sequential(resnet,", f"Sequential({network},")
    train("--laptop --lam-lr 0")
    assert weights()["idm.0.layer4.1.conv2.weight"].equal(pretrained)


@pytest.mark.parametrize("preset", ["--quick", "--laptop"])
def test_the_gaussian_bottleneck_trains_as_it_is_written(preset, train):
    apply_example("Gaussian bottleneck")
    train(f"{preset} --lam-lr 0 --head-lr 0 --ema-rate 0")
    initial = weights()
    assert (initial["log_var.bias"] == -6).all()
    name = next(name for name in initial if name.startswith("idm."))
    assert initial[f"ema_{name}"].equal(initial[name])

    rates = 'logs["lr"], logs["head_lr"] = (group["lr"] for group in optimizer.param_groups)'
    edit("mine.py", "        progress.log_and_save", f"        {rates}\n        progress.log_and_save")
    train(f"{preset} --lam-updates 3 --lam-lr 0.001 --head-lr 0.01 --kl-weight 1 --kl-warmup 4")
    logged = [line[name] for name in ("lr", "head_lr", "beta") for line in read_metrics(RUN)]
    assert logged == pytest.approx([1e-3, 7.5e-4, 2.5e-4, 1e-2, 7.5e-3, 2.5e-3, 0, 0.25, 0.5])


@pytest.mark.slow
def test_a_loss_that_reads_the_step_compiles_once(train, monkeypatch):
    graphs = []
    torch.compiler.reset()
    monkeypatch.setattr(torch, "compile", partial(torch.compile, backend=lambda graph, _: graphs.append(1) or graph))
    apply_example("Gaussian bottleneck")
    train("--quick --compile --lam-updates 3 --kl-weight 1 --kl-warmup 4")
    assert len(graphs) == 1 and [line["beta"] for line in read_metrics(RUN)] == [0, 0.25, 0.5]


def test_a_resumed_run_keeps_the_peak_of_each_group(train):
    apply_example("Gaussian bottleneck")
    flags = "--quick --lam-updates 4 --checkpoint-minutes 0"
    whole, _ = train(flags)
    with mock.patch("torch.nn.utils.clip_grad_norm_", side_effect=[0.0, 0.0, KeyboardInterrupt]):
        with pytest.raises(KeyboardInterrupt):
            train(flags)
    gc.collect()  # the interrupted run holds the folder's lock
    assert train(flags, resume=True)[0] == whole


@pytest.mark.parametrize(("preset", "stage"), [("--quick", "decoder-50"), ("--laptop", "policy-50")])
def test_what_a_constructor_sets_stays_and_other_layers_are_orthogonal(preset, stage, train):
    last = "nn.Linear(hidden_dim, action_dim))\n"
    edit("mine.py", last, f"{last}        nn.init.constant_(self[0].weight, 0.01).requires_grad_(False)\n")
    train(f"{preset} --stages all --num-labels 50 --policy-lr 0 --lam-lr 0")
    *_, frozen, _, hidden, _, _, _ = weights(stage).values()
    assert (frozen == 0.01).all()
    torch.testing.assert_close(hidden @ hidden.T, torch.eye(256), atol=0.05, rtol=0)


@pytest.mark.slow
def test_each_start_of_the_slots_keeps_what_a_constructor_sets(train):
    shutil.copy(ROOT / "lapo_slots.py", "mine.py")
    line = "        self.idm = networks"
    edit("mine.py", line, f"        nn.init.constant_(self.slots.project[1].bias, 0.5)\n{line}")
    small = "--dino-model test_vit --dino-weights random --dino-image-size 32 --slot-dim 8 --lam-labels 60"
    train(f"--laptop {small} --slots-starts 2 --slots-updates 1 --slots-lr 0")
    first, second = weights("slots-1"), weights("slots-2")
    assert (first["project.1.bias"] == 0.5).all() and not first["project.3.bias"].any()
    assert not first["project.1.weight"].equal(second["project.1.weight"])


def test_a_network_that_is_built_already_keeps_weights_of_its_own():
    network = torch.nn.Sequential(*(torch.nn.Linear(8, 8) for _ in range(3)))
    torch.nn.init.ones_(network[0].weight)
    keep_weights(network[1])
    before = [layer.weight.clone() for layer in network]
    initialize(network, orthogonal_init, torch.device("cpu"))
    assert [layer.weight.equal(weight) for layer, weight in zip(network, before)] == [True, True, False]


def test_an_assigned_network_trains_with_the_preset(train):
    edit("mine.py", "networks(args).fdm(", "ForwardModel(")
    assert train("--laptop")[1] == []
    assert "fdm.trunk.0.weight" in torch.load(RUN / "lam.pt")["model"]


@pytest.mark.parametrize("flag", ["--idm-mask", "--latent-tanh", "--part-motion"])
def test_a_flag_that_an_assigned_idm_would_ignore_is_refused(flag, train):
    edit("mine.py", "networks(args).idm(", "InverseModel(")
    with pytest.raises(UserError, match=flag):
        train(f"--laptop {flag}")


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["--quick", "--laptop", "--laptop --censored-loss"])
def test_an_edit_of_the_policys_criterion_trains_with_every_preset(preset, train):
    flags = f"{preset} --stages all --num-labels 50"
    plain, _ = train(flags)
    edit("mine.py", "Callable = F.mse_loss", "Callable = F.l1_loss")
    losses, unused = train(flags)
    assert losses != pytest.approx(plain, rel=1e-5) and not unused


@pytest.mark.parametrize("flags", ["--quick", "--laptop", "--laptop --keypoint-flow"])
def test_a_loss_finds_the_next_frame_at_next_and_k_in_its_batch(flags, train):
    check = """    assert batch["k"].max() > 1 and batch["k"].shape == z.shape[:1]
    assert window[:, NEXT].equal(model_inputs(batch, args)[:, NEXT])
"""
    edit("mine.py", "    prediction = model", f"{check}    prediction = model")
    assert train(f"{flags} --batch-size 16")[0]


@pytest.mark.parametrize(("flag", "term"), [("--predict-mask 1", "mask_loss"), ("--part-motion", "forecast_loss")])
def test_an_added_loss_is_logged_and_minimized(flag, term, train):
    edit("mine.py", '{"loss": loss,', '{"masked": 2 * loss, "loss": 2 * loss,')
    train(f"--laptop {flag}")
    [line] = read_metrics(RUN)
    assert line[term] > 0 and line["loss"] == pytest.approx(line["masked"] + line[term], rel=0.02)


def test_a_term_on_a_network_that_the_loss_does_not_call_is_refused(train):
    edit("mine.py", "prediction = model.predict(window, z)", "prediction = window[:, 2, :3] + z.mean()")
    with pytest.raises(UserError, match=r"--predict-mask .* `model.fdm`, which your lam_loss does not call"):
        train("--laptop --predict-mask 1")


def test_a_loss_may_log_python_numbers(train):
    edit("mine.py", '{"loss": loss,', '{"samples": len(z), "share": 0.5, "loss": loss,')
    train("--quick --lam-updates 20")
    assert {(line["samples"], line["share"]) for line in read_metrics(RUN)} == {(4, 0.5)}


GELU = ("F.relu(self.conv1(", "F.gelu(self.conv1(")
SWISH = "def swish(x):\n    return x * x.sigmoid()\n\n\nclass ResidualBlock"
FLAG = "    slope: float = 0.1\n    idm_scale: int"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "changes"),
    [
        ("ForwardModel", [("torch.tanh(self.decoder", "torch.sin(self.decoder")]),
        ("InverseModel", [("window[:, CURRENT], window[:, LATER]", "window[:, LATER], window[:, CURRENT]")]),
        ("Encoder", [("nn.Flatten(), nn.ReLU()", "nn.Flatten()")]),
        ("policy_loss", [("args).mean()}", "args).sum()}")]),
        ("swish, ResidualBlock", [("class ResidualBlock", SWISH), (GELU[0], "swish(self.conv1(")]),
        ("policy_loss", [("    idm_scale: int", FLAG), ("args).mean()}", "args).mean() * args.slope}")]),
        ("ResidualBlock", [GELU, ("import copy", "import copy, json")]),
    ],
)
def test_a_run_that_would_use_no_edit_is_refused(names, changes, train):
    for old, new in changes:
        edit("mine.py", old, new)
    ways = "Give --quick, .* paste .* FrameCodes of laptop_recipe/networks.py, WarpModel of .*, HistoryPolicy of"
    with pytest.raises(UserError, match=rf"^mine.py:\d+: this run would not use your edit of {names}. {ways}"):
        train("--laptop")
    assert train("--quick", resume=True)[1] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "old", "new", "flags", "way_on"),
    [
        ("the default of lam_lr", "lam_lr: float = 6e-4", "lam_lr: float = 3e-4", "--laptop", "--lam-lr 1e-4"),
        ("the default of lam_epochs", "epochs: float = 2", "epochs: float = 0.02", "--quick", "--lam-updates None"),
        ("DMW", '"lam_epochs": 4', '"lam_epochs": 5', "--quick", None),
        ("masked_error", "target).square()", "target).abs()", "--laptop --no-loss-mask", "--loss-mask"),
    ],
)
def test_an_edit_that_the_flags_leave_out_is_refused(name, old, new, flags, way_on, train):
    edit("mine.py", old, new)
    advice = way_on.split()[0] if way_on else "an --env of Meta-World"
    with pytest.raises(UserError, match=rf"would not use your edit of {name}\..*[Gg]ive {advice} "):
        train(flags)
    assert not way_on or train(f"{flags} {way_on}")[1] == []


def test_an_edit_of_our_own_script_is_refused_too(train, monkeypatch):
    monkeypatch.setitem(SCRIPTS, "masklam", Path("mine.py").resolve())
    edit("mine.py", *GELU)
    with pytest.raises(UserError, match="would not use your edit of ResidualBlock"):
        train("--laptop")


def test_an_unused_edit_beside_a_used_one_is_named_at_the_end_and_in_the_row(train, capsys):
    edit("mine.py", *GELU)
    apply_example("Soft mask")
    assert train("--laptop")[1] == ["ResidualBlock"]
    assert "These results do not use your edit of ResidualBlock" in capsys.readouterr().out.splitlines()[-5:]
    python(f"make_figures.py --compare {RUN}")
    assert "does not use the edit of ResidualBlock" in capsys.readouterr().out


def test_a_module_that_a_method_makes_and_calls_is_a_used_edit(train):
    edit("mine.py", NETWORKS, f"class Squash(nn.Tanh):\n    pass\n\n\n{NETWORKS}")
    edit("mine.py", "return self.idm(window)", "return Squash()(self.idm(window))")
    assert train("--laptop")[1] == []


def test_comments_and_a_switch_of_ones_own_are_no_unused_edits(train):
    edit("mine.py", "The FDM maps", "My notes")
    edit("mine.py", "    idm_scale: int", "    doubled: bool = False  # mine\n    idm_scale: int")
    edit("mine.py", "z = model.infer(window)", "z = model.infer(2 * window if args.doubled else window)")
    assert train("--laptop")[1] == []


@pytest.mark.slow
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
    losses, unused = train("--laptop --stages all")
    assert losses != plain and not unused
    assert Controller("runs/mine/planted/x/seed1")(torch.zeros(32, 32, 3).byte().numpy()).shape == (2,)


def test_a_pasted_network_is_refused_where_it_would_not_train(train):
    edit("mine.py", NETWORKS, f"{IMPORTS}{inspect.getsource(networks.WarpModel)}\n{NETWORKS}")
    with pytest.raises(UserError, match="would not use your edit of WarpModel"):
        train("--laptop")
    edit("mine.py", NETWORKS, f"recipe.WarpModel = WarpModel\n{NETWORKS}")
    with pytest.raises(UserError, match="would not use your edit of WarpModel"):
        train("--quick")


def test_the_later_stages_of_the_preset_use_the_copys_parts(train):
    edit("mine.py", "action_dim: int, hidden_dim: int = 256", "action_dim: int, hidden_dim: int = 7")
    assert train("--laptop --stages all --num-labels 50")[1] == []
    for stage in ("decoder", "policy"):
        *_, weight, _ = torch.load(f"runs/mine/planted/x/seed1/{stage}-50.pt")["model"].values()
        assert weight.shape == (2, 7)
