"""The flags that --laptop gives LAOM-Labels, LAOF and LAPO-Slots."""

import gc
import importlib
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import numpy as np
import planted
import pytest
import tiny_runs
import torch
import torch.nn.functional as F

import laof
import laom_labels
import lapo_slots
from common.cli import UserError
from common.data import Dataset
from common.frame_cache import CHECKED_FRAMES
from common.run import shrink_default_budgets
from laptop_recipe import latents
from trained.inference import TrainedRun

CPU = torch.device("cpu")
TOY_DINO = {"dino_model": "test_vit", "dino_weights": "random", "dino_image_size": 48, "device": "cpu"}


class Difference(torch.nn.Module):
    """Stands in for RAFT, whose flow hardly depends on the frames with random weights."""

    pairs = 0

    def forward(self, first, second, num_flow_updates):
        self.pairs += len(first)
        return [4 * (second - first)[:, :2]]


def build(module, **changes):
    args = replace(module.defaults("mine", False, laptop=True), **changes)
    torch.manual_seed(0)
    with module.initializing(module.orthogonal_init):
        return args, module.LatentActionModel(args, 32, 2)


@pytest.fixture
def train_set(data_dir):
    return Dataset(data_dir, "planted", "train")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "flags"),
    [
        ("laom_labels", "--max-offset 2 --augment --lam-labels 50"),
        ("laof", "--warp --flow-transitions 10"),
    ],
)
def test_a_run_decays_only_stage_1_faster_and_loads(script, flags, tmp_path, monkeypatch):
    decays = []

    def adamw(*args, weight_decay, adamw=torch.optim.AdamW, **options):
        decays.append(weight_decay)
        return adamw(*args, weight_decay=weight_decay, **options)

    monkeypatch.setattr(torch.optim, "AdamW", adamw)
    monkeypatch.setattr(laof, "load_raft", lambda args: Difference())
    planted.write(tmp_path / "data", train=4, test=2)
    flags += " --env planted --variant x --frame-codes --lam-size 16 --weight-decay 0.1 --lam-weight-decay 2"
    short = "--lam-updates 2 --decoder-updates 2 --policy-updates 2 --probe-size 4"
    tiny_runs.run(script, tmp_path, *f"{flags} {tiny_runs.DECODE_FIRST} {short}".split())
    assert decays == [2, 0.1, 0.1]
    frames = Dataset(tmp_path / "data", "planted", "test").shards[0]["video/observation"][:6]
    z = TrainedRun(tmp_path / f"runs/{script}/planted/x/seed1", "cpu").latent_actions(frames)
    assert z.shape == (5, 16) and z.std(0).min() > 0


@pytest.mark.parametrize("env", ["cheetah-run", "push"])
def test_laom_has_its_own_labels_and_its_decoder_reads_the_largest_offset(env):
    args = laom_labels.defaults(env, False, laptop=True)
    assert (args.lam_labels, args.max_offset) == (20_000, 4)
    assert args.decoder_offset == 4
    assert laom_labels.defaults(env, False).decoder_offset == 1


@pytest.mark.parametrize(
    ("laptop", "given", "expected"), [(True, 20_000, 90), (True, 500, 500), (False, 20_000, 20_000)]
)
def test_a_small_simulated_dataset_lowers_only_the_presets_labels_of_stage_1(laptop, given, expected):
    default = laom_labels.defaults("push", False, laptop=True)
    args = replace(default, laptop=laptop, lam_labels=given)
    dataset = SimpleNamespace(render="distractor", labelled_transitions=range(90), folder="data/push")
    shrink_default_budgets(args, default, dataset)
    assert (args.lam_labels, args.num_labels) == (expected, default.num_labels)


def test_laom_predicts_the_next_frames_code_without_seeing_it_twice():
    _, model = build(laom_labels)
    window = torch.rand(2, 4, 3, 32, 32)
    other = torch.cat([window[:, :3], torch.rand(2, 1, 3, 32, 32)], dim=1)
    (z, now), (other_z, other_now) = map(model.eval().embed, (window, other))
    torch.testing.assert_close(other_now, now)
    assert not torch.allclose(other_z, z, atol=1e-3)
    torch.testing.assert_close(model.encoder.views(other, 2)[1], other[:, 3])


def test_laom_with_frame_codes_fits_its_labels(train_set):
    args, model = build(laom_labels, batch_size=8, idm_scale=1, lam_labels=300)
    batch = next(laom_labels.labelled_batches(train_set, args, CPU)(start=0))
    optimizer, losses = torch.optim.Adam(model.parameters(), 1e-3), []
    for _ in range(40):
        optimizer.zero_grad()
        logs = laom_labels.lam_loss(model, batch, args)
        logs["loss"].backward()
        optimizer.step()
        losses.append(logs["action_loss"].item())
    assert losses[-1] < 0.1 * losses[0]


def kept_flow_batches(model, train_set, args, start):
    flow = partial(laof.target_flow, model, args=args)
    return laof.recipe.kept_flow_batches(flow, train_set, laof.FIELDS, args, start)


def test_laof_computes_each_flow_once_and_resumes_with_the_same_batches(train_set, tmp_path):
    args, model = build(laof, flow_transitions=24, device="cpu", batch_size=8, lam_size=16, runs_dir=tmp_path)
    model.raft = (Difference(),)
    batches = kept_flow_batches(model, train_set, args, start=0)
    *_, third = (next(batches) for _ in range(3))
    cached = laof.lam_loss(model, third, args)
    assert model.raft[0].pairs == 24 + CHECKED_FRAMES
    direct = laof.lam_loss(model, third | {"flow": laof.target_flow(model, third, args)}, args)
    torch.testing.assert_close(cached, direct, rtol=0, atol=0)
    torch.testing.assert_close(direct["loss"], direct["frame_loss"] + 100 * direct["flow_loss"])

    model.raft = (Difference(),)
    torch.testing.assert_close(next(kept_flow_batches(model, train_set, args, start=2)), third, rtol=0, atol=0)
    next(kept_flow_batches(model, train_set, replace(args, seed=2), start=0))
    assert model.raft[0].pairs == 2 * CHECKED_FRAMES


@pytest.mark.parametrize(
    ("script", "changes", "offset"), [(laom_labels, {}, 4), (laof, {}, 1), (lapo_slots, TOY_DINO, 3)]
)
def test_a_splits_latent_actions_need_no_window_of_each_transition(script, changes, offset, train_set):
    args, model = build(script, **changes)
    windows = []

    def encode(batch):
        windows.append(len(batch["frames"]))
        return script.encode(model.eval(), batch, args)

    inputs = partial(script.model_inputs, args=args)
    z = latents.Latents(encode, train_set, script.FIELDS, CPU, offset, model, inputs).z
    assert sum(windows) == latents.COMPARED < len(z)
    torch.testing.assert_close(z, latents.Latents(encode, train_set, script.FIELDS, CPU, offset).z, rtol=0, atol=1e-4)


def test_a_slightly_different_flow_and_other_frames_get_files_of_their_own(train_set, tmp_path):
    args, model = build(laof, flow_transitions=24, device="cpu", batch_size=64, flow_scale=1, runs_dir=tmp_path)
    model.raft = (Difference(),)

    def check(args):
        batch = next(kept_flow_batches(model, train_set, args, start=0))
        torch.testing.assert_close(batch["flow"], laof.target_flow(model, batch, args))

    check(args)
    check(replace(args, flow_scale=1.01))
    shard, unchecked = train_set.shards[0], train_set.some(24)[1]
    shard["video/observation"] = shard["video/observation"].copy()
    shard["video/observation"][unchecked] = 0
    check(args)
    assert len([*tmp_path.glob("cache/planted.flow.*")]) == 3


@pytest.mark.parametrize(("raft_size", "sees_detail"), [(256, True), (128, False)])
def test_a_larger_raft_sees_detail_that_the_networks_smaller_frames_lack(raft_size, sees_detail):
    args, model = build(laof, lam_size=16, raft_size=raft_size)
    model.raft = (lambda first, second, num_flow_updates: [(second - first)[:, :2].abs()],)
    frames = torch.zeros(1, 4, 32, 32, 3, dtype=torch.uint8)
    frames[:, 2, ::2] = frames[:, 3, 1::2] = 200  # stripes that move by one pixel, and are gray at half the size
    flow = laof.target_flow(model, {"frames": frames}, args)
    assert flow.shape == (1, 3, 16, 16) and flow[..., 4:-4, 4:-4].any() == sees_detail


def test_laofs_small_flow_decoder_learns_the_flow_inside_the_mask_alone():
    args, model = build(laof)
    model.flow_decoder[2].weight.data.zero_()  # so it decodes black
    inside = np.packbits(np.pad(np.ones((16, 16), bool), 8))
    batch = {"frames": torch.zeros(2, 4, 32, 32, 3, dtype=torch.uint8), "flow": torch.ones(2, 3, 32, 32)}
    batch["masks"] = torch.from_numpy(inside).repeat(2, 4, 1)
    assert laof.lam_loss(model, batch, args)["flow_loss"].item() == pytest.approx(1 / 4)


def dino(**changes):
    args = lapo_slots.Args(**TOY_DINO | changes)
    return lapo_slots.networks(args).dino(args)


@pytest.mark.parametrize("blocks", [1, 2])
def test_slots_can_take_an_early_blocks_features_and_standardize_them(blocks):
    whole, frames, seen = dino(), torch.rand(2, 3, 32, 32) - 0.5, []
    block = whole.vit.blocks[blocks - 1]
    for layer in (block.attn.qkv, block):
        layer.register_forward_hook(lambda module, inputs, output: seen.append(output[:, 1:]))
    whole(frames)
    early, keys = dino(dino_blocks=blocks)(frames)
    torch.testing.assert_close(keys, seen[0].chunk(3, dim=-1)[1])
    torch.testing.assert_close(early, seen[1])
    standardized, same_keys = dino(dino_blocks=blocks, standardize_features=True)(frames)
    torch.testing.assert_close(same_keys, keys)
    expected = F.instance_norm(early.mT, eps=1e-12).mT * (8 / 9) ** 0.5  # of nine patches
    torch.testing.assert_close(standardized, expected, atol=1e-3, rtol=0)


@pytest.mark.slow
def test_the_slots_go_on_from_the_best_of_their_starts_also_after_a_kill(tmp_path, monkeypatch):
    planted.write(tmp_path / "data", train=4, test=2)
    begun_with, train = {}, lapo_slots.train

    def noting_weights(run, args, stage, model, *rest):
        if stage != "lam":
            begun_with[stage] = model.project[1].weight.detach().clone()
        train(run, args, stage, model, *rest)

    def rank(model, *_):
        """The second start has the best slot, though not the best mean."""
        stage = [*begun_with][-1]
        if stage == "slots-3" and kills:
            raise kills.pop()
        return {"order": [0, 1, 2, 3], "nmse": {"slots-2": [0.9, 0.3, 0.9, 0.9]}.get(stage, [0.5] * 4)}

    kills, begun_with["untrained"] = [KeyboardInterrupt()], None
    monkeypatch.setattr(lapo_slots, "train", noting_weights)
    monkeypatch.setattr(lapo_slots, "rank_slots", rank)
    monkeypatch.setattr("laptop_recipe.slots.START_UPDATES", 2)
    flags = "--env planted --variant x --stages lam --slots-starts 3 --slots-updates 10 --lam-updates 1 --probe-size 4"
    with pytest.raises(KeyboardInterrupt):
        tiny_runs.run("lapo_slots", tmp_path, *flags.split())
    gc.collect()  # which releases the lock of the killed run
    tiny_runs.run("lapo_slots", tmp_path, *flags.split())

    saved = {path.stem: torch.load(path) for path in tmp_path.glob("runs/lapo_slots/planted/x/seed1/slots*.pt")}
    assert {stage: each["step"] for stage, each in saved.items()} == {"slots": 10} | {f"slots-{n}": 2 for n in "123"}
    assert torch.equal(begun_with["slots"], saved["slots-2"]["model"]["project.1.weight"])
    assert len({begun_with[f"slots-{n}"].sum().item() for n in "123"}) == 3


def test_the_wide_z_of_slots_spans_more_dimensions_than_its_idm_has_hidden_units():
    _, model = build(lapo_slots, **TOY_DINO, slot_dim=8, lam_dim=16, latent_dim=64)
    z = model.double().infer(torch.randn(200, 7, 8, dtype=torch.float64))
    assert torch.linalg.matrix_rank(z) == 64


@pytest.mark.parametrize("env", ["cheetah-run", "push"])
def test_all_methods_have_one_width_of_z_and_one_probe(env):
    scripts = map(importlib.import_module, ["masklam", "lapo", "laom_labels", "laof", "lapo_slots"])
    presets = [script.defaults(env, False, laptop=True) for script in scripts]
    assert len({(args.latent_dim, args.probe_size) for args in presets}) == 1


def test_a_number_of_blocks_that_dino_lacks_is_refused():
    with pytest.raises(UserError, match="--dino-blocks 99: take 1 to"):
        dino(dino_blocks=99)


def test_frame_codes_need_two_samples():
    with pytest.raises(UserError, match="--batch-size 1: the batch norm"):
        build(laom_labels, batch_size=1)
