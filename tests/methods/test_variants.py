"""An edit of a copy of masklam.py changes what it trains, or the run is refused."""

import gc
import inspect
import re
import shutil
import subprocess
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
import torch
from checkout import ROOT
from research import edit, python
from safetensors.torch import load_file

from common import evaluation, hub, pictures
from common.cli import UserError
from common.installation import SCRIPTS
from common.networks import initializing, keep_weights, orthogonal_init
from common.run import read_metrics
from laptop_recipe import networks, policy, signatures
from trained.control import Controller

PAGE = (ROOT / "docs/variants.md").read_text()
VARIANTS = {section.partition("\n")[0]: section for section in PAGE.split("\n### ")[1:]}
assert VARIANTS and all("```diff" in section or ".diff)" in section for section in VARIANTS.values())
RUN = Path("runs/mine/planted/x/seed1")
IMPORTS = """from typing import Any
from laptop_recipe import levelling
from laptop_recipe.blocks import TRUNKS
from laptop_recipe.networks import pixel_centers
"""
NETWORKS = "class InverseModel("


@pytest.fixture
def train(data_dir, tmp_path, monkeypatch):
    """Trains mine.py, at first a copy of masklam.py. Returns its losses."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "frame_rows", lambda *args: None)
    shutil.copy(ROOT / "masklam.py", "mine.py")

    def train(flags, resume=False):
        if not resume:
            shutil.rmtree("runs", ignore_errors=True)
        short = "--stages lam --lam-updates 1 --decoder-updates 1 --policy-updates 1 --batch-size 4 --latent-dim 8"
        python(f"mine.py --env planted --data-dir {data_dir} --variant x {short} {flags}")
        return [line["loss"] for line in read_metrics(RUN)]

    return train


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["--quick", "--laptop"])
@pytest.mark.parametrize("title", VARIANTS)
def test_a_variant_of_the_manual_changes_the_loss(title, preset, train, monkeypatch):
    if title == "Pretrained encoder":
        require_resnet(monkeypatch)
    flags = f"{preset} --stages all --num-labels 50" if title == "Another policy loss" else preset
    plain = train(flags)
    apply_example(title)
    assert train(flags) != pytest.approx(plain, rel=1e-5)


def apply_example(title):
    for file in re.findall(r"\]\((\S+\.diff)\)", VARIANTS[title]):
        subprocess.run(["patch", "--fuzz=0", "mine.py", ROOT / "docs" / file], check=True)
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
def test_a_pretrained_encoder_keeps_its_weights(train, monkeypatch):
    pretrained = require_resnet(monkeypatch)["layer4.1.conv2.weight"]
    apply_example("Pretrained encoder")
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


@pytest.mark.parametrize("title", ["Gaussian bottleneck", "Second optimizer"])
def test_a_resumed_run_keeps_the_peak_of_each_group_and_its_extras(title, train):
    apply_example(title)
    flags = "--quick --lam-updates 4 --checkpoint-minutes 0"
    whole = train(flags)
    assert interrupt_and_resume(train, flags) == whole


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


@pytest.mark.parametrize("init", [orthogonal_init, keep_weights])
def test_keep_weights_leaves_a_layer_pytorchs_weights(init):
    torch.manual_seed(0)
    expected = torch.nn.Linear(8, 8).weight
    torch.manual_seed(0)
    with initializing(orthogonal_init), initializing(init):
        layer = torch.nn.Linear(8, 8)
    assert layer.weight.equal(expected) == (init is keep_weights)
    assert layer.apply(orthogonal_init).weight.equal(expected) == (init is keep_weights)


@pytest.mark.parametrize(
    ("layer", "use"),
    [
        ("nn.Conv3d(4, 4, 1)", "self.idm(self.added(window.transpose(1, 2)).transpose(1, 2))"),
        ("nn.Linear(8, 8, dtype=torch.bfloat16)", "self.added(self.idm(window).bfloat16()).float()"),
    ],
)
def test_a_layer_of_another_shape_or_type_trains_and_exports(layer, use, train, data_dir):
    edit("mine.py", "        self.channels = 4 if", f"        self.added = {layer}\n        self.channels = 4 if")
    edit("mine.py", "return self.idm(window)", f"return {use}")
    train("--quick --lam-lr 0")
    initial = weights()["added.weight"]
    train("--quick --lam-lr 0.01")
    assert not weights()["added.weight"].equal(initial)
    python(f"export_latents.py {RUN} --device cpu")


def test_an_assigned_network_trains_with_the_preset(train):
    edit("mine.py", "networks(args).fdm(", "ForwardModel(")
    edit("mine.py", "torch.tanh(self.decoder", "torch.sin(self.decoder")
    train("--laptop")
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
    plain = train(flags)
    edit("mine.py", "Callable = F.mse_loss", "Callable = F.l1_loss")
    assert train(flags) != pytest.approx(plain, rel=1e-5)


@pytest.mark.parametrize("flags", ["--quick", "--laptop", "--laptop --keypoint-flow"])
def test_a_loss_finds_the_next_frame_at_next_and_k_in_its_batch(flags, train):
    check = """    assert batch["k"].max() > 1 and batch["k"].shape == z.shape[:1]
    assert window[:, NEXT].equal(model_inputs(batch, args)[:, NEXT])
"""
    edit("mine.py", "    prediction = model", f"{check}    prediction = model")
    assert train(f"{flags} --batch-size 16")


@pytest.mark.parametrize(("flag", "term"), [("--predict-mask 1", "mask_loss"), ("--part-motion", "forecast_loss")])
def test_an_added_loss_is_logged_and_minimized(flag, term, train):
    edit("mine.py", '{"loss": loss,', '{"masked": 2 * loss, "loss": 2 * loss,')
    train(f"--laptop {flag}")
    [line] = read_metrics(RUN)
    assert line[term] > 0 and line["loss"] == pytest.approx(line["masked"] + line[term], rel=0.02)


@pytest.mark.parametrize(
    ("flag", "call"),
    [
        ("--predict-mask 1", "model.predict(window.flip(0), torch.zeros(4, 8))"),
        ("--part-motion", "model.infer(window)"),
    ],
)
def test_a_call_without_gradients_leaves_an_added_term_alone(flag, call, train):
    train(f"--laptop {flag}")
    expected = weights()
    diagnostic = f"    with torch.no_grad():\n        model.eval()\n        {call}\n        model.train()\n"
    edit("mine.py", "    z = model.infer(window)", f"{diagnostic}    z = model.infer(window)")
    train(f"--laptop {flag}")
    torch.testing.assert_close(weights(), expected, rtol=0, atol=0)


def test_a_term_on_a_network_that_the_loss_does_not_call_is_refused(train):
    edit("mine.py", "prediction = model.predict(window, z)", "prediction = window[:, 2, :3] + z.mean()")
    with pytest.raises(UserError, match=r"--predict-mask .* `model.fdm`, which your lam_loss does not call"):
        train("--laptop --predict-mask 1")


def test_a_loss_may_log_python_numbers(train):
    edit("mine.py", '{"loss": loss,', '{"samples": len(z), "share": 0.5, "loss": loss,')
    train("--quick --lam-updates 20")
    assert {(line["samples"], line["share"]) for line in read_metrics(RUN)} == {(4, 0.5)}


GELU = ("F.relu(self.conv1(", "F.gelu(self.conv1(")


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("idm", "3, slice(-3, None)", "3, [-1, -1, -1]"),
        ("fdm", "torch.tanh(self.decoder", "torch.sin(self.decoder"),
        ("policy", "policy=Encoder", "policy=lambda *sizes: nn.Sequential(Encoder(*sizes), nn.Tanh())"),
        ("policy", "return policy, Action", "return nn.Sequential(policy, nn.Tanh()), Action"),
    ],
)
def test_the_recipe_does_not_replace_an_edited_network(name, old, new, train):
    edit("mine.py", old, new)
    with pytest.raises(UserError, match=rf"^mine.py: --laptop would replace your `{name}`.* Give --quick instead, or "):
        train("--laptop --stages all")
    assert train("--quick", resume=True)


def test_an_edited_policy_is_refused_only_when_its_stage_is_due(train):
    edit("mine.py", "policy=Encoder", "policy=lambda *sizes: nn.Sequential(Encoder(*sizes), nn.Tanh())")
    train("--quick --decode-first")
    with pytest.raises(UserError, match="The recipe's flags would replace your `policy`"):
        train("--quick --decode-first --stages all --num-labels 50", resume=True)


def test_a_stage_that_has_begun_beside_an_edited_network_resumes_and_loads(train):
    edit("mine.py", "torch.tanh(self.decoder", "torch.sin(self.decoder")
    with mock.patch.object(signatures.Paper, "matches", return_value=True):  # as 0.45.2 trained it beside another edit
        train("--laptop")
    train("--laptop --stages all --num-labels 50", resume=True)
    assert Controller(RUN)(torch.zeros(32, 32, 3).byte().numpy()).shape == (2,)


def test_an_edit_of_our_own_script_is_refused_too(train, monkeypatch):
    monkeypatch.setitem(SCRIPTS, "masklam", Path("mine.py").resolve())
    edit("mine.py", *GELU)
    with pytest.raises(UserError, match="would replace your `idm`"):
        train("--laptop")


def test_an_unused_function_and_other_names_change_nothing(train):
    plain = train("--laptop")
    Path("mine.py").write_text(Path("mine.py").read_text().replace("ResidualBlock", "Block"))
    edit("mine.py", NETWORKS, f"def debug():\n    pass\n\n\n{NETWORKS}")
    assert train("--laptop") == plain


def test_the_recipes_networks_can_be_pickled(train):
    edit("mine.py", "    run.close()", '    torch.save(model.idm, "idm.pt")\n    run.close()')
    train("--laptop")
    assert type(torch.load("idm.pt", weights_only=False)) is networks.FrameCodes


def test_the_added_terms_take_networks_that_are_called_with_keywords(train):
    plain = train("--laptop --part-motion --predict-mask 1")
    edit("mine.py", "self.idm(window)", "self.idm(window=window)")
    edit("mine.py", "self.fdm(window, z)", "self.fdm(z=z, window=window)")
    assert train("--laptop --part-motion --predict-mask 1") == plain


def test_a_run_says_which_defaults_its_preset_has_changed(train, capsys):
    edit("mine.py", "lam_lr: float = 6e-4", "lam_lr: float = 3e-4")
    train("--laptop --idm-scale 2")
    (line,) = (line for line in capsys.readouterr().out.splitlines() if line.startswith("--laptop sets"))
    assert " --lam-lr 0.003 " in line and " --warp" in line and " --history 8 " in line
    assert "--idm-scale" not in line and "--seed" not in line


SECOND_OPTIMIZER = [
    ("    model.train()\n", "    other = torch.optim.Adam(model.idm.parameters(), lr)\n    model.train()\n"),
    ("        optimizer.step()\n", "        optimizer.step()\n        other.step()\n"),
]
SCHEDULER = [
    ("    model.train()\n", "    other = torch.optim.lr_scheduler.StepLR(optimizer, 3)\n    model.train()\n"),
    ("for group, peak in zip(optimizer.param_groups, peaks)", "for group, peak in []"),
    SECOND_OPTIMIZER[1],
]
OUTER_NETWORK = [
    ("    optimizer = torch", "    other = nn.PReLU()\n    optimizer = torch"),
    ("AdamW(model.parameters()", "AdamW([*model.parameters(), *other.parameters()]"),
    ('logs["loss"].backward()', '(-other(-logs["loss"])).backward()'),
]


def interrupt_and_resume(train, flags):
    with mock.patch("torch.nn.utils.clip_grad_norm_", side_effect=[0.0, 0.0, KeyboardInterrupt]):
        with pytest.raises(KeyboardInterrupt):
            train(flags)
    gc.collect()  # the interrupted run holds the folder's lock
    return train(flags, resume=True)


@pytest.mark.parametrize(
    ("kind", "changes"), [("optimizer", SECOND_OPTIMIZER), ("scheduler", SCHEDULER), ("network", OUTER_NETWORK)]
)
def test_whatever_trains_is_refused_until_it_is_saved_and_then_resumes(kind, changes, train, capsys):
    for old, new in changes:
        edit("mine.py", old, new)
    flags = "--quick --lam-updates 5 --checkpoint-minutes 0"
    with pytest.raises(UserError, match=re.escape(f'write Progress(..., extras={{"name": {kind}}})')):
        train(flags)
    edit("mine.py", "args.batch_size, probe)", 'args.batch_size, probe, extras={"other": other})')
    train(flags)
    whole = torch.load(RUN / "lam.pt")
    assert "resumes" not in capsys.readouterr().out
    assert ("extras" in whole) == (kind != "optimizer")  # later stages may use a network
    interrupt_and_resume(train, flags)
    assert "lam resumes after update 2 of 5" in capsys.readouterr().out
    torch.testing.assert_close(weights(), whole["model"], rtol=0, atol=0)


def test_an_optimizer_that_is_made_in_each_update_need_not_be_saved(train):
    inner = "        inner = torch.optim.Adam(model.parameters())\n        inner.step()\n"
    edit("mine.py", "        optimizer.step()\n", inner)
    assert len(train("--quick --lam-updates 3")) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("network", "before", "old", "new"),
    [
        (networks.WarpModel, NETWORKS, "0.015", "0.1"),
        (policy.HistoryPolicy, NETWORKS, "hidden_dim: int = 256", "hidden_dim: int = 8"),
    ],
)
def test_a_pasted_network_trains_and_loads(network, before, old, new, train):
    plain = train("--laptop --stages all")
    name = network.__name__
    pasted = IMPORTS + inspect.getsource(network).replace(old, new)
    edit("mine.py", before, f"{pasted}recipe.{name} = {name}\n{before}")
    assert train("--laptop --stages all") != plain
    assert Controller("runs/mine/planted/x/seed1")(torch.zeros(32, 32, 3).byte().numpy()).shape == (2,)


def test_the_later_stages_of_the_preset_use_the_copys_parts(train):
    edit("mine.py", "action_dim: int, hidden_dim: int = 256", "action_dim: int, hidden_dim: int = 7")
    train("--laptop --stages all --num-labels 50")
    for stage in ("decoder", "policy"):
        *_, weight, _ = torch.load(f"runs/mine/planted/x/seed1/{stage}-50.pt")["model"].values()
        assert weight.shape == (2, 7)
