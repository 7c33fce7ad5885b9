"""LAOF: the picture of the optical flow, and RAFT's weights."""

import math
from pathlib import Path
from urllib.request import urlopen

import numpy as np
import planted
import pytest
import torch
from checkout import SHARED, first_existing
from matplotlib.colors import hsv_to_rgb
from tiny_runs import run
from torchvision.models.optical_flow import Raft_Small_Weights, raft_small

import laof
from common.cli import UserError
from common.run import read_metrics


@pytest.fixture
def raft_weights() -> Path:
    url = Raft_Small_Weights.DEFAULT.url
    cached = Path(torch.hub.get_dir(), "checkpoints", url.rpartition("/")[2])
    reason = f"RAFT's weights are not in {cached.parent}; `python laof.py --raft small` downloads them"
    return first_existing(cached, SHARED / "weights/raft_small.pth", otherwise=reason)


@pytest.mark.slow
@pytest.mark.parametrize("size", [64, 128])
def test_flow_of_a_moved_picture(size, raft_weights):
    """The colour is the direction, its brightness the speed: here 5 pixels are full colour."""
    args = laof.Args(raft="small", raft_checkpoint=raft_weights, raft_size=128, flow_scale=5 / math.hypot(size, size))
    steps = np.array([(2, 0), (0, -3), (-1, 2), (3, 3), (0, 0), (-6, 0)])  # x before y
    texture = planted.texture(np.random.default_rng(3), size).transpose(2, 0, 1)
    window = torch.zeros(len(steps), 4, 3, size, size)
    window[:, 2] = torch.from_numpy(texture) / 255 - 0.5
    window[:, 3] = torch.from_numpy(np.stack([np.roll(texture, (y, x), (1, 2)) for x, y in steps])) / 255 - 0.5
    speed = np.minimum(np.hypot(*steps.T) / 5, 1)
    expected = hsv_to_rgb(np.stack([np.arctan2(*steps.T[::-1]) / (2 * np.pi) % 1, speed, speed], axis=1))
    found = laof.flow_picture(laof.load_raft(args), window, args)[:, :, 8:-8, 8:-8].mean((2, 3))
    np.testing.assert_allclose(found, expected, atol=0.08)


def test_wrong_weights_are_one_line(tmp_path):
    torch.save(raft_small().state_dict(), tmp_path / "small.pth")
    assert not laof.load_raft(laof.Args(raft="small", raft_checkpoint=tmp_path / "small.pth")).training
    for size, name in (("large", "small.pth"), ("small", "missing.pth")):
        with pytest.raises(UserError, match=f"RAFT {size} .* get https://.*--raft-checkpoint") as error:
            laof.load_raft(laof.Args(raft=size, raft_checkpoint=tmp_path / name))
        assert "\n" not in str(error.value)


def test_a_download_with_another_hash_is_refused(tmp_path, monkeypatch):
    torch.save(raft_small().state_dict(), tmp_path / "served.pth")
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "hub"))
    monkeypatch.setattr(torch.hub, "urlopen", lambda request: urlopen((tmp_path / "served.pth").as_uri()))
    with pytest.raises(UserError, match="RAFT small") as error:
        laof.load_raft(laof.Args(raft="small"))
    assert "invalid hash" in str(error.value.__cause__)


@pytest.mark.parametrize(("size", "raft_size", "seen"), [(64, 256, 256), (64, 128, 128), (192, 128, 192)])
def test_raft_sees_enlarged_frames_and_its_flow_is_scaled_back(size, raft_size, seen):
    def raft(first, second, num_flow_updates):
        assert first.shape[2:] == second.shape[2:] == (seen, seen)
        return [torch.tensor([seen / 100, 0.0])[:, None, None].expand(len(first), 2, seen, seen)]

    args = laof.Args(raft_size=raft_size, flow_scale=0.02 / math.sqrt(2))  # so that this flow has half the brightness
    flow = laof.flow_picture(raft, torch.zeros(2, 4, 3, size, size), args)
    torch.testing.assert_close(flow, torch.tensor([0.5, 0.25, 0.25])[:, None, None].expand(2, 3, size, size))


def test_raft_gets_batches_that_cudnn_accepts():
    """RAFT itself would take minutes on so many frames, so a difference of frames stands in for the flow."""
    rows = []

    def raft(first, second, num_flow_updates):
        rows.append(len(first) * (first.shape[-1] // 8) ** 2)
        return [(second - first)[:, :2]]

    window = torch.rand(256, 4, 3, 8, 8) - 0.5
    flow = laof.flow_picture(raft, window, laof.Args(raft_size=128))
    assert max(rows) < 65_536
    torch.testing.assert_close(flow[[0, -1]], laof.flow_picture(raft, window[[0, -1]], laof.Args(raft_size=128)))


def test_bright_pixels_keep_their_gradient_in_bfloat16():
    network = laof.UNet(0, width=2, size=8, latent_dim=2)
    last = network.head[-1]
    torch.nn.init.zeros_(last.weight)
    torch.nn.init.constant_(last.bias, 3.5)
    last.register_forward_hook(lambda module, inputs, output: output.bfloat16())  # as under autocast
    network(torch.randn(2, 2)).sum().backward()
    assert (last.bias.grad > 0).all()


@pytest.mark.parametrize("channels", [0, 3])
def test_tiled_convolution_equals_the_plain_one(channels):
    conv = torch.nn.Conv2d(channels + 5, 4, 3, padding=1).double()
    z, image = torch.randn(2, 5, 1, 1).double(), [torch.randn(2, 3, 8, 8).double()][:channels]
    expected = conv(torch.cat([*image, z.expand(-1, -1, 8, 8)], dim=1))
    torch.testing.assert_close(laof.convolve_tiled(conv, 8, z, *image), expected)


@pytest.mark.slow
def test_cached_flow_gives_the_same_losses(tmp_path, monkeypatch):
    """A difference of frames stands in for the flow, since that of a random RAFT hardly depends on them."""
    pairs = []

    class Difference(torch.nn.Module):
        def forward(self, first, second, num_flow_updates):
            pairs[-1] += len(first)
            return [4 * (second - first)[:, :2]]

    monkeypatch.setattr(laof, "load_raft", lambda args: Difference())
    planted.write(tmp_path / "data", train=4, test=2, length=10)
    losses = []
    for variant, flags in (("plain", ""), ("cached", "--shared-cache-dir cache")):
        pairs.append(0)
        common = "--env planted --stages lam --lam-updates 3 --batch-size 32 --log-every 1 --probe-size 2"
        run("laof", tmp_path, *f"{common} --variant {variant} {flags}".split())
        losses.append([line["flow_loss"] for line in read_metrics(tmp_path / f"runs/laof/planted/{variant}/seed1")])
    assert losses[1] == pytest.approx(losses[0], rel=1e-3)
    assert max(pairs) < 3 * 32  # neither run computes the flow for each batch
