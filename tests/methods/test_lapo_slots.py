"""LAPO-Slots: VideoSAUR's losses, DINOv2's features, slots that keep their object, and the choice of one."""

import math
from types import SimpleNamespace

import numpy as np
import planted
import pytest
import safetensors.torch
import timm
import torch
from tiny_runs import run
from torch import nn

import lapo_slots
from benchmarks import videosaur_reference
from common import dino_weights
from common.cli import UserError, read_json
from common.data import Dataset
from common.frame_cache import CHECKED_FRAMES
from common.run import read_metrics

VIT = "vit_small_patch14_dinov2"


def video_saur(patches: int, feature_dim: int, seed: int = 0, **changes) -> lapo_slots.VideoSaur:
    torch.manual_seed(seed)
    args = lapo_slots.Args(**{"slot_dim": 8, "renderer_dim": 16} | changes)
    return lapo_slots.VideoSaur(args, patches, feature_dim).apply(lapo_slots.orthogonal_init)


def dino(**changes) -> lapo_slots.Dino:
    return lapo_slots.Dino(lapo_slots.Args(**{"dino_model": VIT, "dino_image_size": 28, "device": "cpu"} | changes))


def test_parameter_count():
    """Counted by hand, layer by layer, at the paper's size: ViT-B/14 at 224 pixels, four slots of 128."""
    model = lapo_slots.VideoSaur(lapo_slots.Args(), patches=256, feature_dim=768)
    assert sum(weight.numel() for weight in model.parameters()) == 5_668_992


def test_gru_cell_is_torchs():
    cell, reference = lapo_slots.GRUCell(6), nn.GRUCell(6, 6)
    for own, name in ((cell.from_input, "ih"), (cell.from_state, "hh")):
        own.weight.data, own.bias.data = getattr(reference, f"weight_{name}"), getattr(reference, f"bias_{name}")
    x, state = torch.randn(2, 5, 6), torch.randn(2, 5, 6)
    expected = reference(x.flatten(0, 1), state.flatten(0, 1)).view(2, 5, 6)
    torch.testing.assert_close(cell(x, state), expected)


def test_outputs_and_losses_are_those_of_the_official_videosaur():
    """The values are `last_official_values` of benchmarks/videosaur_reference.py, with VideoSAUR at 5d09311."""
    args, model, cached = videosaur_reference.fixed_example()
    slots, attention = model.extract(cached[:, :, 0])
    decoded, logits = model(cached[:, :, 0])
    losses = lapo_slots.slots_loss(SimpleNamespace(slots=model), {"cached_features": cached}, args)
    for actual, expected in [
        (slots, [-1.37259, 0.63816, 0.97999, 0.98876, -1.02960, -0.91160]),
        (attention, [0.29533, 0.29348, 0.26696, 0.29315, 0.28961, 0.29887]),
        (decoded, [-5.38651, -0.61780, 1.23335, 2.34415, 3.86496, 3.96089]),
        (logits, [-5.68130, -4.02321, -4.70743, -6.49140, 1.28022, 0.43164]),
        (losses["feature"], [20.40218]),
        (losses["similarity"], [4.96189]),
    ]:
        assert actual.flatten()[-6:].tolist() == pytest.approx(expected, abs=1e-4)


def test_a_clip_begins_like_a_single_frame():
    """So the slots of single frames, which the latent actions are made of, are those that were trained."""
    model, clips = video_saur(9, 10), torch.randn(2, 4, 9, 10)
    decoded = torch.cat(model(clips), dim=-1)
    first, attention = model.extract(clips[:, 0])
    torch.testing.assert_close(attention.sum(1), torch.ones(2, 9))  # the slots share each patch
    torch.testing.assert_close(model.decoder(first), decoded[:, 0])
    second, _ = model.attention(model.predictor(first), model.project(clips[:, 1]))
    torch.testing.assert_close(model.decoder(second), decoded[:, 1])


def test_slots_loss_against_naive_loops():
    args, model = lapo_slots.Args(), video_saur(9, 10)
    features, keys = torch.randn(2, 2, 4, 9, 10).unbind()
    keys[1, 1, 2] = torch.eye(10)[0]  # a patch that is unlike every patch of the next frame
    keys[1, 2, :, 0] = -keys[1, 2, :, 0].abs()
    decoded, logits = model(features)
    entropy = []
    for clip, t, i in np.ndindex(2, 3, 9):
        cosine = [torch.cosine_similarity(keys[clip, t, i], other, dim=0).item() for other in keys[clip, t + 1]]
        target = [math.exp(value / 0.075) if value >= 0 else 0.0 for value in cosine]
        target = [value / sum(target) if sum(target) else 1 / 9 for value in target]
        row = logits[clip, t, i].log_softmax(0).tolist()
        entropy.append(-sum(p * q for p, q in zip(target, row)))
    whole = SimpleNamespace(dino=lambda frames: (features, keys), slots=model)
    logs = lapo_slots.slots_loss(whole, {"frames": torch.zeros(2, 4, 8, 8, 3, dtype=torch.uint8)}, args)
    assert logs["similarity"].item() == pytest.approx(np.mean(entropy), rel=1e-4)
    expected = (decoded - features).square().mean().item() + 0.1 * np.mean(entropy)
    assert logs["loss"].item() == pytest.approx(expected, rel=1e-4)


def test_dino_gives_the_last_blocks_output_and_keys(capsys):
    """Against a pass through timm's network by hand."""
    network = dino(dino_weights="random")
    assert "random weights" in capsys.readouterr().out
    frames = torch.rand(2, 3, 3, 16, 16) - 0.5
    features, keys = network(frames)
    assert features.shape == keys.shape == (2, 3, network.patches, network.dim) == (2, 3, 4, 384)
    image = nn.functional.interpolate(frames[0] + 0.5, size=(28, 28), mode="bilinear")
    mean, std = (torch.tensor(values)[:, None, None] for values in ((0.485, 0.456, 0.406), (0.229, 0.224, 0.225)))
    vit = network.vit
    x = vit._pos_embed(vit.patch_embed((image - mean) / std))
    for block in vit.blocks[:-1]:
        x = block(x)
    torch.testing.assert_close(features[0], vit.blocks[-1](x)[:, 1:], rtol=1e-4, atol=1e-4)
    expected = vit.blocks[-1].attn.qkv(vit.blocks[-1].norm1(x)).unflatten(2, (3, 384))[:, 1:, 1]
    torch.testing.assert_close(keys[0], expected, rtol=1e-4, atol=1e-4)


def test_files_of_weights(tmp_path, monkeypatch):
    """Those of timm and of DINOv2's authors, whose positions are for 518 pixels."""
    original = timm.create_model(VIT).state_dict()
    safetensors.torch.save_file(original, tmp_path / "timm.safetensors")
    torch.save(original | {"mask_token": torch.zeros(1, 384)}, tmp_path / "authors.pth")
    first, second = (dino(dino_checkpoint=tmp_path / name).vit for name in ("timm.safetensors", "authors.pth"))
    assert first.blocks[3].mlp.fc1.weight.equal(original["blocks.3.mlp.fc1.weight"])
    assert all(a.equal(b) for a, b in zip(first.parameters(), second.parameters()))
    with pytest.raises(UserError, match=r"missing.pth: no weights.*--dino-checkpoint FILE"):
        dino(dino_checkpoint=tmp_path / "missing.pth")


def test_the_slot_that_knows_the_action_is_chosen(data_dir):
    dataset = Dataset(data_dir, "planted", "train")
    t = dataset.labelled(120, seed=2)
    actions = torch.from_numpy(dataset.rows["action"][t])
    slots = torch.randn(120, 3, 12)  # one batch: the model gives them all at once
    slots[:, 1, :2] += 10 * actions
    slots[:, 2] = torch.from_numpy(dataset.episode_of(t))[:, None] + 0.01 * slots[:, 2]
    model = SimpleNamespace(extract=lambda frames: (slots, None))
    found = lapo_slots.rank_slots(model, dataset, t, lapo_slots.Args(slot_dim=12), torch.device("cpu"))
    assert found["order"][0] == 1 and found["nmse"][1] < 0.1 < 0.9 < min(found["nmse"][0], found["nmse"][2])


def test_latent_actions_look_ten_frames_ahead(data_dir):
    """Or to the end of the episode."""
    dataset = Dataset(data_dir, "planted", "train")
    frames, dataset.offset = dataset.load("video/observation"), 10
    t = np.array([0, 14, 15, 20, 26])  # an episode has 26 frames
    seen = dataset.batch(t, None, ["frames"])["frames"][:, [2, -1]].numpy()
    np.testing.assert_array_equal(seen, frames[np.stack([t, [10, 24, 25, 25, 36]], axis=1)])


@pytest.fixture(scope="module")
def real_weights():
    return dino_weights.download(VIT) or pytest.skip("facebook/dinov2-small cannot be downloaded")


@pytest.mark.slow
def test_real_features_are_those_of_the_transformers_library(real_weights):
    """The values are the mean patch feature of its Dinov2Model (5.27.1), before the final norm."""
    expected = pytest.approx([0.8028, 0.2507, 0.5512, -1.4281, 0.0573, -0.1220], abs=2e-3)
    frame = torch.arange(192.0).sin().view(1, 3, 8, 8) / 2
    quick = lapo_slots.defaults("push", quick=True)
    quick.device = "cpu"
    for network in (lapo_slots.Dino(quick), dino(dino_image_size=112, dino_checkpoint=real_weights)):
        assert network(frame)[0][0].mean(0)[:6].tolist() == expected
    assert dino(dino_image_size=112, dino_antialias=True)(frame)[0][0].mean(0)[:6].tolist() != expected


@pytest.mark.slow
def test_cached_and_uncached_runs_agree_with_real_dino(real_weights, tmp_path, monkeypatch):
    """Losses, the chosen slot and all metrics, also those that edit the frames."""
    planted.write(tmp_path / "data", train=4, test=2, length=10)
    flags = f"--env planted --dino-model {VIT} --dino-image-size 28 --batch-size 4 --latent-dim 2 --log-every 1"
    flags += " --slots-updates 3 --lam-updates 2 --policy-updates 2 --decoder-updates 1 --probe-size 10"
    flags += " --lam-labels 40 --num-labels 40 --pca-components 2 --offset 3"
    encode, frames_seen = lapo_slots.Dino.__call__, []

    def counting(self, frames):
        frames_seen[-1] += frames.shape[:-3].numel()
        return encode(self, frames)

    monkeypatch.setattr(lapo_slots.Dino, "__call__", counting)
    results, losses = [], []
    for variant, cache in {"none": "--cache-gb=0", "memory": "--cache-gb=1", "disk": "--shared-cache-dir=c"}.items():
        frames_seen.append(0)
        run("lapo_slots", tmp_path, *flags.split(), cache, "--variant", variant)
        folder = tmp_path / "runs/lapo_slots/planted" / variant / "seed1"
        results.append(read_json(folder / "result.json"))
        losses.append([line["loss"] for line in read_metrics(folder)])
    uncached, cached, shared = results
    assert losses[2] == pytest.approx(losses[1]) and len(list(tmp_path.glob("c/*.float16"))) == 2
    assert shared["trained"]["nmse"] == pytest.approx(cached["trained"]["nmse"])
    assert losses[1] == pytest.approx(losses[0], rel=5e-3)
    assert cached["slots"]["order"] == uncached["slots"]["order"]
    for name in ("nmse", "nmse_without_future", "background_share", "agent_share"):
        assert cached["trained"][name] == pytest.approx(uncached["trained"][name], rel=2e-2), name
    assert frames_seen[1] < frames_seen[0] / 4


def test_a_resumed_run_reads_its_chosen_slots(tmp_path, monkeypatch):
    planted.write(tmp_path / "data", train=4, test=2, length=10)
    flags = "--env planted --lam-labels 40 --slots-updates 1 --batch-size 4 --pca-components 2 --variant x".split()
    choose, frames_seen = lapo_slots.chosen_slots, []

    def counting(model, batch, args):
        frames_seen[-1] += len(batch["frames"])
        return choose(model, batch, args)

    def stop(*args, **kwargs):
        raise KeyboardInterrupt

    monkeypatch.setattr(lapo_slots, "chosen_slots", counting)
    monkeypatch.setattr(lapo_slots.pictures, "held_out", lambda *args: None)
    monkeypatch.setattr(lapo_slots.evaluation, "probe", stop)  # the first thing that uses the slots
    for _ in range(2):
        frames_seen.append(0)
        with pytest.raises(KeyboardInterrupt):
            run("lapo_slots", tmp_path, *flags, "--stages", "lam")
    assert frames_seen == [66 + 2 * CHECKED_FRAMES, 2 * CHECKED_FRAMES]


@pytest.mark.parametrize(("order", "expected"), [([0, 1], 1), ([1, 0], 0)])
def test_overlap_of_a_slot_that_is_the_agent(tmp_path, order, expected):
    dataset = Dataset(planted.write(tmp_path, train=2, test=2), "planted", "test")
    args = lapo_slots.Args(num_slots=2, probe_size=20)
    agent = lapo_slots.unpack_masks(dataset.batch(dataset.some(20), None, ["agent"])["agent"][:, 2], 32).flatten(2)
    model = SimpleNamespace(extract=lambda frames: (None, torch.cat([agent, 1 - agent], dim=1)[:, order]))
    overlap = lapo_slots.slot_overlap(model, dataset, args, torch.device("cpu"))
    assert overlap["iou"] == overlap["recall"] == overlap["frames_with_agent"] == expected
    assert overlap["iou_of_whole_frame"] == pytest.approx(10**2 / 32**2)


def planted_clips(count):
    """Features of 4 x 4 patches in two frames, and the agent's row. Like DINOv2's, they hold looks and position."""
    agent = torch.arange(16) // 4 == torch.randint(4, (count, 2, 1))
    looks = torch.randn(2, count, 1, 1, 16)
    looks[0, ..., 0], looks[1, ..., 0] = 3, -3
    features = torch.where(agent[..., None], *looks)
    features[..., -4:] = 3 * torch.eye(4).repeat_interleave(4, dim=0)
    return features, agent


def learns_the_agent(seed):
    """Untrained, each frame's best slot has an IoU of about 0.6 and the feature loss is 1.8."""
    torch.manual_seed(seed)
    args = lapo_slots.Args(num_slots=2, slot_dim=16, renderer_dim=32)
    model = SimpleNamespace(slots=lapo_slots.VideoSaur(args, 16, 16).apply(lapo_slots.orthogonal_init))
    optimizer = torch.optim.AdamW(model.slots.parameters(), 3e-3, fused=True)
    held_out, agent = planted_clips(100)
    for step in range(1, 1501):
        features, _ = planted_clips(16)
        losses = lapo_slots.slots_loss(model, {"cached_features": torch.stack([features, features], dim=2)}, args)
        optimizer.zero_grad()
        losses["loss"].backward()
        torch.nn.utils.clip_grad_norm_(model.slots.parameters(), args.slots_clip)
        optimizer.step()
        if step % 50 == 0 and losses["feature"] < 0.4:
            owner = model.slots.extract(held_out)[1].argmax(-2)
            regions = torch.stack([owner == 0, owner == 1])
            iou = (regions & agent).sum(-1) / (regions | agent).sum(-1)
            if iou.amax(0).mean() > 0.75:
                return True
    return False


@pytest.mark.slow
def test_slots_learn_to_separate_a_planted_agent():
    """The agent may switch slots between frames, as in the paper. Training is chaotic, so it gets three attempts."""
    assert any(learns_the_agent(seed) for seed in (4, 3, 2))


@pytest.mark.slow
def test_the_slots_have_a_control_that_their_training_does_not_change(tmp_path, monkeypatch):
    planted.write(tmp_path / "data", train=4, test=2, length=10)
    flags = "--env planted --lam-labels 40 --slots-updates 2 --batch-size 4 --pca-components 2 --stages lam".split()
    monkeypatch.setattr(lapo_slots.pictures, "held_out", lambda *args: None)
    results = []
    for rate in ("0", "0.1"):
        run("lapo_slots", tmp_path, *flags, "--lam-updates", "1", "--slots-lr", rate, "--variant", rate)
        results.append(read_json(tmp_path / f"runs/lapo_slots/planted/{rate}/seed1/result.json"))
    still, trained = results
    assert trained["untrained_slots"]["nmse"] == pytest.approx(still["slots"]["nmse"])
    assert trained["untrained_slots"]["nmse"] != pytest.approx(trained["slots"]["nmse"])
