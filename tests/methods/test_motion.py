"""--warp, --frame-codes, --predict-later, --lam-size and --idm-mask."""

import importlib
from dataclasses import replace

import numpy as np
import planted
import pytest
import tiny_runs
import torch
import torch.nn.functional as F
from tiny_runs import DECODE_FIRST, MOTION

import export_latents
import masklam
from common import evaluation
from common.data import Dataset
from common.masks import resize
from lamtools.experiments.model_figures import eigen_cam
from robots import label_actions
from trained.inference import TrainedRun

SCRIPTS = ["lapo", "masklam"]


def build(script, size=32, **changes):
    module = importlib.import_module(script)
    args = replace(module.defaults("mine", False, laptop=True), **changes)
    torch.manual_seed(0)
    return module, args, module.LatentActionModel(args, size, 2).apply(module.orthogonal_init)


def moving(shifts, size=32):
    """Windows of a texture that has moved by (right, down) pixels at t+k, and the other way at t+1; a central mask."""
    texture = torch.from_numpy(planted.texture(np.random.default_rng(0), size))
    steps = (0, 0, 0, -1, 0, 0, 1)
    frames = [torch.stack([texture.roll((step * x, step * y), (1, 0)) for step in steps]) for x, y in shifts]
    mask = torch.from_numpy(np.packbits(np.pad(np.ones((size // 2, size // 2), bool), size // 4)))
    return {"frames": torch.stack(frames), "masks": mask.repeat(len(shifts), 7, 1)}


@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS)
@pytest.mark.parametrize("predict_later", [True, False])
def test_training_recovers_a_known_shift(script, predict_later):
    shifts = [(1, 0), (0, 1), (-1, 1), (0, -1)]
    module, args, model = build(script, predict_later=predict_later)
    batch, optimizer = moving(shifts), torch.optim.Adam(model.parameters(), 2e-3)
    for _ in range(80):
        optimizer.zero_grad()
        module.lam_loss(model, batch, args)["loss"].backward()
        optimizer.step()
    pixels = 16 * model.fdm.flow(module.encode(model, batch, args), 32)[..., 10:22, 10:22].mean((2, 3))
    np.testing.assert_allclose(pixels.detach() * (1 if predict_later else -1), shifts, atol=0.15)


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_small_part_of_a_pixel_survives_bfloat16(script):
    _, args, model = build(script, size=64)
    ramp, z = torch.arange(64.0).expand(1, 3, 64, 64), torch.zeros(1, args.latent_dim)
    model.fdm[2].bias.data.fill_(1 / 8)
    with torch.autocast("cpu", torch.bfloat16):
        moved = model.fdm.warp(ramp, z)
    torch.testing.assert_close(moved[..., 1:], ramp[..., 1:] - 0.06, atol=1e-4, rtol=0)


@pytest.mark.parametrize(("warp", "frame_codes"), [(True, True), (True, False), (False, True)])
def test_masklam_without_masks_is_still_lapo(warp, frame_codes):
    flags = {"warp": warp, "frame_codes": frame_codes, "lam_size": 16}
    both = build("lapo", **flags), build("masklam", **flags, loss_mask=False, mask_channel=False)
    first, second = (module.lam_loss(model, moving([(2, 0), (0, 2)]), args)["loss"] for module, args, model in both)
    torch.testing.assert_close(first, second)


@pytest.mark.parametrize("frame_codes", [True, False])
def test_idm_mask_hides_the_background_from_the_idm_alone(frame_codes):
    _, args, model = build("masklam", frame_codes=frame_codes, idm_mask=True)
    window = masklam.model_inputs(moving([(2, 0), (0, 2)]), args)
    other = window.clone()
    other[:, :, :3, :8] = 0.3  # above the mask
    z = model.eval().infer(window)
    torch.testing.assert_close(model.infer(other), z)
    assert not torch.allclose(model.predict(other, z), model.predict(window, z), atol=1e-3)
    model = build("masklam", frame_codes=frame_codes)[2].eval()
    assert not torch.allclose(model.infer(other), model.infer(window), atol=1e-3)


def test_frame_codes_read_the_two_stacks_in_any_window():
    _, _, model = build("masklam")
    short = torch.rand(2, 4, 4, 32, 32)
    long = short[:, [0, 1, 2, 0, 1, 2, 3]]  # k = 1, with another frame in the place of the target
    torch.testing.assert_close(model.eval().infer(long), model.infer(short), atol=1e-4, rtol=0)
    other = torch.rand_like(short)
    other[:, 2] = short[:, 2]
    torch.testing.assert_close(eigen_cam(model, other), eigen_cam(model, short))


def test_the_presets_loss_is_the_masked_error_alone():
    _, args, model = build("masklam")
    model.fdm[2].weight.data.zero_()
    batch = moving([(2, 0), (0, 1)])
    inside = batch["frames"][:, :, 8:24, 8:24] / 255
    loss = masklam.lam_loss(model, batch, args)["loss"]
    torch.testing.assert_close(loss, F.mse_loss(inside[:, 2], inside[:, -1]))
    _, args, model = build("masklam", predict_mask=1)
    batch["masks"][:, 2] = 0
    with_mask = masklam.recipe.around(lambda batch: masklam.lam_loss(model, batch, args), model, args)
    assert with_mask(batch)["loss"] > loss + 1


@pytest.mark.parametrize("factor", [1, 2, 3])
def test_reduced_masks_hold_the_covered_share(factor):
    masks = torch.rand(2, 3, 1, 8 * factor, 8 * factor).round()
    torch.testing.assert_close(resize(masks, 8)[:, :, 0], F.avg_pool2d(masks[:, :, 0], factor))


@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS)
def test_only_action_decoders_read_the_longer_span(script, tmp_path, monkeypatch):
    offsets = []

    def outputs(function, dataset, *args, outputs=evaluation.outputs, **kwargs):
        offsets.append(dataset.offset)
        return outputs(function, dataset, *args, **kwargs)

    for module in (evaluation, label_actions):
        monkeypatch.setattr(module, "outputs", outputs)
    monkeypatch.chdir(tmp_path)
    planted.write(tmp_path / "data", train=4, test=2)
    short = "--lam-updates 2 --decoder-updates 2 --policy-updates 2"
    tiny_runs.run(script, tmp_path, *f"--env planted --variant x {DECODE_FIRST} {MOTION} {short}".split())
    assert set(offsets[:-2]) == {1} and offsets[-2:] == [4, 4]

    folder = tmp_path / f"runs/{script}/planted/x/seed1"
    offsets.clear()
    export_latents.main(export_latents.Args(folder))
    shard = Dataset(tmp_path / "data", "planted", "test").shards[0]
    masks = np.unpackbits(shard["video/mask"]).reshape(-1, 32, 32)
    z = TrainedRun(folder, "cpu").latent_actions(shard["video/observation"], masks)
    np.testing.assert_allclose(z, np.load(folder / "latents/planted/test.npz")["z"][:25], atol=1e-4)
    label_actions.main(label_actions.Args("planted", latents=folder))
    assert offsets[:2] == [1, 1] and set(offsets[2:]) == {4}


def test_the_curve_of_a_wide_z_is_not_drowned_by_its_dimensions(data_dir):
    splits = [Dataset(data_dir, "planted", split) for split in ("train", "test")]

    def encode(batch):
        return F.pad(batch["action"], (0, 1000)) + 0.1 * torch.randn(len(batch["action"]), 1002) * torch.arange(1002)

    assert evaluation.probe(encode, *splits, ["action"], torch.device("cpu"), most=300, is_final=False)["nmse"] < 0.1
