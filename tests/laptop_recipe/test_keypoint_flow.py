"""--keypoint-flow: z is the motion of keypoints, and that motion moves the pixels."""

import dataclasses

import pytest
import torch

import lapo
import masklam
from common.cli import UserError
from laptop_recipe.keypoint_flow import MOTION_GAIN, Keypoints, KeypointWarp, random_views


def arguments(script, **changes):
    return dataclasses.replace(script.defaults("mine", False, True), **{"keypoint_flow": True} | changes)


def dot(row, column):
    frame = torch.zeros(3, 32, 32)
    frame[:, row : row + 4, column : column + 4] = 1
    return frame


@pytest.mark.parametrize("bfloat16", [False, True])
@torch.no_grad()
def test_a_keypoint_on_the_agent_predicts_its_later_frame(bfloat16):
    idm, fdm = Keypoints(3, 1, 32, 8, None).eval(), KeypointWarp(3, 1, 32, 8, None)
    for convolution in list(idm)[::3]:
        torch.nn.init.dirac_(convolution.weight).mul_(10)
    for weight in fdm.parameters():
        weight.zero_()
    window = torch.stack([dot(20, 0), dot(0, 0), dot(20, 4), dot(0, 0), dot(16, 4), dot(0, 0), dot(16, 12)])[None]
    with torch.autocast("cpu", enabled=bfloat16):
        z = idm(window)
        predicted = fdm(window, z)
    assert (16 * (z[0, :2] + 1)).tolist() == [6, 22]
    assert (16 * z[0, 2:] / MOTION_GAIN).tolist() == [4, 0, 0, -4, 8, 0]
    torch.testing.assert_close(predicted, window[:, -1])


@torch.no_grad()
def test_pixels_follow_the_keypoint_that_ends_nearest():
    fdm = KeypointWarp(3, 1, 32, 16, None)
    for weight in fdm.parameters():
        weight.zero_()
    z = torch.zeros(4, 2, 2)
    z[0, :, 0] = torch.tensor([-0.5, 0.5])
    z[3, :, 0] = MOTION_GAIN * torch.tensor([1, -1])  # they change places
    assert fdm.flow(z.view(1, -1), 32)[0, 0, 16, [4, 28]].tolist() == pytest.approx([-1, 1])


def test_each_frame_gets_a_view_of_its_own_with_its_mask():
    torch.manual_seed(0)
    window = dot(12, 12)[0].repeat(2, 7, 4, 1, 1)
    views = random_views(window)
    assert views[:, :, 0].equal(views[:, :, 3]) and window[:, 2].equal(window[:, -1])
    assert not views[:, -1].allclose(views[:, 2]) and not views[0].allclose(views[1])


@pytest.mark.parametrize("script", [lapo, masklam])
def test_only_the_loss_has_random_views(script):
    args = arguments(script)
    model = script.LatentActionModel(args, 32, 2).eval()
    assert isinstance(model.idm, Keypoints) and isinstance(model.fdm, KeypointWarp)
    batch = {"frames": torch.randint(256, (2, 7, 32, 32, 3)).byte(), "masks": torch.full((2, 7, 128), 15).byte()}
    loss = script.recipe.around(lambda batch: script.lam_loss(model, batch, args), model, args)
    assert loss(batch)["loss"] != loss(batch)["loss"]
    assert script.encode(model, batch, args).equal(script.encode(model, batch, args))


@pytest.mark.parametrize("script", [lapo, masklam])
def test_the_loss_gets_the_views_of_its_window(script):
    args = arguments(script)
    batch = {"frames": torch.randint(256, (2, 7, 32, 32, 3)).byte(), "masks": torch.randint(256, (2, 7, 128)).byte()}
    batch = {name: batch[name] for name in script.FIELDS}
    torch.manual_seed(0)
    expected = random_views(script.model_inputs(batch, args))
    torch.manual_seed(0)
    seen = script.recipe.around(lambda batch: script.model_inputs(batch, args), None, args)(batch)
    torch.testing.assert_close(seen, expected, rtol=0, atol=0.51 / 255)


@pytest.mark.parametrize("changes", [{"warp": False}, {"predict_later": False}, {"latent_dim": 12}])
def test_what_it_needs(changes):
    with pytest.raises(UserError, match="--keypoint-flow needs"):
        arguments(masklam, **changes)
