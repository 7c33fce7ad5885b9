"""--part-motion: z begins with the measured motion of what the IDM attends to."""

import dataclasses
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import tiny_runs
import torch

import lapo
import masklam
from common.cli import UserError
from common.data import Dataset
from laptop_recipe.part_motion import PartMotion, gradient_products, lucas_kanade


def arguments(script, **changes):
    return dataclasses.replace(script.defaults("mine", False, True), **{"part_motion": True} | changes)


def blob(x, y):
    pixels = torch.arange(32.0)
    return torch.exp(-((pixels - x) ** 2 + (pixels[:, None] - y) ** 2) / 12).expand(1, 3, 32, 32)


def test_each_part_has_the_motion_where_it_looks():
    products = gradient_products(blob(7, 16) + blob(24, 16), blob(7.5, 16) + blob(23.75, 16.75))
    attention = torch.zeros(1, 2, 16, 16)
    attention[0, 0, :, :8] = attention[0, 1, :, 8:] = 1 / 128
    motion = lucas_kanade(products, attention.flatten(2))
    assert motion[0].tolist() == pytest.approx([0.5, -0.25, 0, 0.75], abs=0.04)
    with torch.autocast("cpu"):
        assert lucas_kanade(products, attention.flatten(2)).equal(motion)
    assert not lucas_kanade(0 * products, attention.flatten(2)).any()


@torch.no_grad()
def test_z_is_the_motion_after_t_and_a_context_that_ends_at_the_next_frame():
    idm = PartMotion(3, 1, 32, 8, SimpleNamespace(idm_mask=False)).eval()
    idm.coarse_scores.weight.zero_()
    idm.fine_scores[1].weight.zero_()
    path = [(12, 16), (13, 16), (14, 16), (14.5, 16), (14.5, 15.5), (14.5, 15), (14, 14.5)]
    window = torch.stack([blob(*place) for place in path], dim=1)
    (one,), (four,) = idm(window[:, :4]), idm(window)
    assert one[:2].tolist() == pytest.approx([0.5, 0], abs=0.05)
    assert four[:2].tolist() == pytest.approx([0, -1.5], abs=0.05)
    assert one[2:].equal(four[2:])


@pytest.mark.parametrize("script", [lapo, masklam])
def test_the_loss_keeps_the_next_frame_for_the_idm_and_compares_the_last(script):
    args = arguments(script)
    model = script.LatentActionModel(args, 32, 2).eval()
    batch = {"frames": torch.randint(256, (2, 7, 32, 32, 3)).byte(), "masks": torch.full((2, 7, 128), 15).byte()}
    model.predict = lambda window, z: window[:, -1, :3]
    loss = script.recipe.around(lambda batch: script.lam_loss(model, batch, args), model, args)(batch)["loss"]
    assert loss == model.idm.forecast_loss(script.encode(model, batch, args)) > 0
    loss.backward()
    assert not model.idm.fine_scores[1].weight.grad.any()  # or parts would go where nothing moves


@pytest.mark.slow
@pytest.mark.parametrize("script", ["lapo", "masklam"])
def test_training_takes_the_largest_offset(script, data_dir, tmp_path):
    flags = f"--env planted --data-dir {data_dir} --part-motion --warp --predict-later --max-offset 4 --stages lam"
    with mock.patch.object(Dataset, "prefetch", autospec=True) as prefetch:
        tiny_runs.run(script, tmp_path, *f"{flags} --latent-dim 16 --lam-updates 2 --device cpu --no-compile".split())
    dataset, t, k, _ = prefetch.call_args.args
    assert k.tolist() == np.minimum(4, dataset.frames_left(t)).tolist()


@pytest.mark.parametrize("changes", [{"keypoint_flow": True}, {"predict_later": False}, {"latent_dim": 4}])
def test_what_it_needs(changes):
    with pytest.raises(UserError, match="--part-motion"):
        arguments(masklam, **changes)
