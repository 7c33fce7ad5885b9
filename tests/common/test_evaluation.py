"""Metrics give the answers that are known."""

from types import SimpleNamespace

import av
import numpy as np
import pytest
import torch
from sklearn.linear_model import LinearRegression

from common import evaluation
from common.data import Dataset, normalise
from common.intervals import mean_interval, rate_interval
from common.masks import dilate, occlusion, unpack_masks
from common.run import format_metrics
from common.video import write_video

CPU = torch.device("cpu")


def test_nmse_against_scikit_learn():
    generator = torch.Generator().manual_seed(0)
    z, noise = torch.randn(300, 8, generator=generator), torch.randn(300, 2, generator=generator)
    z[:, 7] = z[:, 6]  # latent actions need not span their space
    actions = z[:, :2] * torch.tensor([1.0, 3.0]) + 0.3 * noise + 5
    found = evaluation.nmse(z[:200], actions[:200], z[200:], actions[200:], variance=4.0)
    model = LinearRegression().fit(z[:200].double(), actions[:200].double())
    expected = ((model.predict(z[200:].double()) - actions[200:].numpy()) ** 2).mean(0) / 4
    assert found["nmse_per_dimension"] == pytest.approx(expected)
    assert found["nmse"] == pytest.approx(expected.mean())


@pytest.mark.parametrize("mean", [0, 100])
def test_the_probe_of_a_quantized_z_does_not_fit_its_rounding(mean):
    """Only test samples have the last code. The straight-through estimator leaves the codes with rounding errors."""
    generator = torch.Generator().manual_seed(0)
    codebook, before = mean + torch.randn(9, 32, generator=generator), torch.randn(600, 32, generator=generator)
    codes = torch.cat([torch.arange(590) % 8, torch.full((10,), 8)])
    z = before + (codebook[codes] - before)
    actions = torch.randn(9, 2, generator=generator)[codes] + 0.3 * torch.randn(600, 2, generator=generator)
    rounded, exact = (evaluation.nmse(x[:400], actions[:400], x[400:], actions[400:], 1) for x in (z, codebook[codes]))
    assert rounded["nmse"] == pytest.approx(exact["nmse"], rel=1e-3) and exact["nmse"] < 0.5


def test_the_probe_reads_a_direction_of_little_variance():
    z = torch.randn(300, 8, generator=torch.Generator().manual_seed(0))
    actions = z[:, :1].clone()
    z[:, 0] *= 1e-5
    assert evaluation.nmse(z[:200], actions[:200], z[200:], actions[200:], 1)["nmse"] < 1e-6


def test_shares_of_planted_latent_actions(data_dir):
    """One that holds the agent's pixels alone moves with the agent alone, and one that holds the others with these."""
    test_set = Dataset(data_dir, "planted", "test")

    def shares(agent: float, background: float) -> tuple[float, float]:
        def encode(batch: dict[str, torch.Tensor]) -> torch.Tensor:
            mask = unpack_masks(batch["agent"], test_set.image_size)
            frames = normalise(batch["frames"])
            return torch.cat([agent * frames * mask, background * frames * (1 - mask)], dim=1).flatten(1)

        found = evaluation.shares(encode, test_set, ["frames"], CPU, pairs=40)
        low, median, high = found["background_share_quartiles"]
        assert low <= median <= high
        return found["background_share"], found["agent_share"]

    only_agent, only_background, both = shares(1, 0), shares(0, 1), shares(1, 1)
    assert only_agent == pytest.approx((0, 1), abs=1e-6)
    assert only_background[0] > 0.7 and only_background[1] < 0.3  # where the agents stand, nothing is exchanged
    assert only_agent[0] + 0.2 < both[0] < only_background[0] and only_background[1] < both[1] < only_agent[1]
    assert shares(0, 0) == (1, 1)  # nothing can be said of one that never moves


def test_pairs_are_before_different_clips(data_dir):
    """With one clip behind all episodes there is nothing to exchange."""
    test_set = Dataset(data_dir, "planted", "test")
    for shard in test_set.shards:
        shard["background"] = np.zeros(len(shard["episode_start"]) - 1, np.int64)
    metrics = evaluation.shares(lambda batch: batch["frames"], test_set, ["frames"], CPU, pairs=40)
    assert metrics["background_share"] is None and "different backgrounds" in metrics["agent_share_reason"]


@pytest.mark.parametrize("pixels", [-3, 0, 1, 20])
def test_dilation_is_max_pooling_also_at_the_edges_and_of_soft_masks(pixels):
    masks = torch.rand(2, 3, 1, 12, 16, generator=torch.Generator().manual_seed(0))
    width, sign = abs(pixels), 1 if pixels > 0 else -1
    pooled = sign * torch.nn.functional.max_pool2d(sign * masks[:, :, 0], 2 * width + 1, stride=1, padding=width)
    assert torch.equal(dilate(masks, pixels), pooled[:, :, None])


def test_occlusion_hides_its_share_of_the_agents_box():
    masks = torch.zeros(2, 3, 1, 32, 32)
    masks[..., 8:20, 4:24] = 1
    torch.manual_seed(0)
    for share in (0.25, 0.75):
        hidden = occlusion(masks, share).expand(-1, 3, -1, -1, -1)
        assert hidden[0, 0].sum().item() / (12 * 20) == pytest.approx(share, abs=0.06)
        assert not (hidden & (masks == 0)).any(), "the rectangle lies in the agent's box"


def test_open_loop(data_dir):
    """A policy that knows the action has no error; one that says the mean has 1."""
    test_set = Dataset(data_dir, "planted", "test")
    mean = torch.from_numpy(test_set.rows["action"][test_set.transitions]).mean(0)
    found = evaluation.open_loop(lambda frames: mean.expand(len(frames), -1), test_set, CPU)
    assert found["open_loop"] == pytest.approx(1, abs=0.05)
    assert found["open_loop_previous_action"] == pytest.approx(2, abs=0.4)  # these actions are independent


def position(batch: dict[str, torch.Tensor], frame: int) -> torch.Tensor:
    """The planted square's center (B, 2) in one frame of the windows."""
    mask = unpack_masks(batch["masks"][:, frame], 32)[:, 0]
    return torch.stack([mask.sum(axis) @ torch.linspace(-1, 1, 32) / mask.sum((1, 2)) for axis in (2, 1)], dim=1)


def test_a_latent_action_that_is_the_action_needs_the_future(data_dir):
    """The planted action is the square's next position."""
    splits = [Dataset(data_dir, "planted", split) for split in ("train", "test")]
    metrics = evaluation.probe(lambda batch: position(batch, 3), *splits, ["masks"], CPU, most=300)
    assert metrics["nmse"] < 0.01
    assert metrics["nmse_without_future"] == pytest.approx(1, abs=0.2)
    leaked = evaluation.probe(lambda batch: batch["action"], *splits, ["action"], CPU, most=300)
    assert leaked["nmse_without_future"] < 0.01
    assert evaluation.without_future({"frames": torch.arange(7)[None]})["frames"].tolist() == [[0, 1, 2, 2, 2, 2, 2]]


def test_a_probe_with_too_few_samples_says_so():
    z = torch.randn(200, 16)
    few, enough = (evaluation.nmse(z[:count], z[:count, :2], z, z[:, :2], 1.0) for count in (20, 176))
    assert "the probe has 20 samples, and 16 dimensions need 176" in format_metrics(few)
    assert "warning" not in enough


@pytest.mark.parametrize(("env", "score"), [("door-open", 0.5), ("peg-insert-side", 0.5), ("walker-run", 0.1)])
def test_the_papers_score_is_the_success_rate_itself_or_the_return_over_the_experts(env, score):
    test_set = SimpleNamespace(env=env, shards=[], meta={"episode_length": 500})
    rollouts = {"success_rate": 0.5, "return": 73.837}
    assert evaluation.normalised(rollouts, test_set, None)["normalised_paper"] == pytest.approx(score)
    assert evaluation.normalised(rollouts, test_set, 60)["normalised_paper"] is None


def test_confidence_intervals():
    assert mean_interval([1, 2, 3, 4, 5]) == pytest.approx([1.037, 4.963], abs=1e-3)  # 3 +- 2.776 sqrt(2.5 / 5)
    assert mean_interval([2, 2]) == [2, 2] and mean_interval([2]) is None
    assert rate_interval([False] * 20) == pytest.approx([0, 1.96**2 / (20 + 1.96**2)], abs=1e-4)
    metrics = {"success_rate": 0.5, "success_rate_ci95": rate_interval([True, False] * 10)}
    assert format_metrics(metrics) == "success_rate 0.5 (95% CI 0.2993 to 0.7007)"


def test_an_episode_that_ends_early_holds_its_last_frame(tmp_path):
    frames = [np.full((8, 8, 3), (red, 0, 0), np.uint8) for red in (50, 120, 200)]
    write_video(tmp_path / "rollouts.mp4", [frames[:2], frames])
    with av.open(tmp_path / "rollouts.mp4") as video:
        reds = [frame.to_ndarray(format="rgb24")[128, [128, 384], 0] for frame in video.decode(video=0)]
    np.testing.assert_allclose(reds, [[50, 50], [120, 120], [120, 200]], atol=10)
