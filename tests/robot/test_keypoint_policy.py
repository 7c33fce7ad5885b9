"""keypoint_policy.py on a planted task that needs a goal of four pixels; and the shipped policy."""

import re
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import av
import desk
import numpy as np
import planted
import pytest
import shortcuts
import torch
from changes import KINDS, Change
from pose_code import pose_code_only
from sklearn.linear_model import LinearRegression

import evaluate
from benchmarks import demo
from common.cli import UserError, read_json, write_arrays
from common.data import Dataset, open_arrays
from common.run import Run, read_checkpoint, read_metrics
from lamtools.experiments.records import read_runs
from lamtools.recordings.scene import Scene, Tracker
from robots import keypoint_policy, label_actions, labels, pose
from trained.control import Controller, scene_of

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    """The arguments of a finished run on actions that were inferred from half of the episodes."""
    folder = tmp_path_factory.mktemp("keypoints")
    data_dir = planted.write_reaching(folder / "data")
    with pose_code_only():
        label_actions.main(label_actions.Args("reaching", num_episodes=50, data_dir=data_dir))
    sizes = {"keypoints_count": 8, "keypoints_pixels": 48, "keypoints_updates": 300, "policy_updates": 400}
    args = keypoint_policy.Args(env="reaching", data_dir=data_dir, runs_dir=folder / "runs", variant="first", **sizes)
    args = replace(args, log_every=50, checkpoint_minutes=0)
    with shortcuts.real_figures():
        keypoint_policy.main(args)
    return args


def folder_of(args):
    return args.runs_dir / "keypoint_policy" / args.env / args.variant / "seed1"


def same_weights(args, other, stage):
    ours, theirs = (read_checkpoint(folder_of(each) / f"{stage}.pt")["model"] for each in (args, other))
    return all(value.equal(theirs[name]) for name, value in ours.items())


def test_the_policy_finds_the_goal(first):
    result = read_json(folder_of(first) / "result.json")
    test_set = Dataset(first.data_dir, first.env, "test")
    t = np.setdiff1d(test_set.transitions, test_set.episode_start)
    position = np.stack(np.divmod(np.unpackbits(test_set.load("video/mask")[t], axis=1).argmax(1), 32), axis=1)
    true = test_set.rows["action"][t]
    blind = np.square(LinearRegression().fit(position, true).predict(position) - true).mean() / true.var(0).mean()
    assert result["policy-500"]["open_loop"] < 0.6 * blind, blind
    assert (folder_of(first) / "keypoints.png").stat().st_size > 10_000
    assert "policy-500" in read_runs(first.runs_dir)[0]


def test_saliency_weighs_the_goal_like_the_agent_and_ignores_the_background(first):
    saliency = keypoint_policy.Saliency(32).fit(Dataset(first.data_dir, first.env, "train"))
    frames = torch.from_numpy(Dataset(first.data_dir, first.env, "test").load("video/observation"))
    weight = saliency.weight[saliency(frames).long()]
    goal, agent = (weight[(frames == torch.tensor(color)).all(-1)].sum() for color in ((0, 0, 255), (200, 0, 0)))
    assert goal > 0.3 * agent  # with a fifteenth of its pixels
    assert goal + agent > 0.95 * weight.sum()


def test_saliency_keeps_a_small_object_whose_color_noise_scatters(tmp_path):
    dataset = Dataset(planted.write_reaching(tmp_path), "reaching", "train")
    (shard,) = dataset.shards
    is_goal, is_agent = ((shard["video/observation"] == color).all(-1) for color in ((0, 0, 255), (200, 0, 0)))
    frames = np.select([is_goal[..., None], is_agent[..., None]], [[40, 40, 220], [200, 40, 40]], 110)
    noise = np.random.default_rng(0).normal(0, np.where(is_goal, 16, 2)[..., None], frames.shape)
    shard["video/observation"] = (frames + noise).clip(0, 255).astype(np.uint8)
    saliency = keypoint_policy.Saliency(32).fit(dataset)
    foreground = saliency.foreground[saliency(torch.from_numpy(shard["video/observation"])).long()].numpy()
    assert (foreground[is_goal] > 0.5).mean() > 0.8
    assert foreground[~is_goal & ~is_agent].max() == 0


@pytest.mark.parametrize(("share", "difference", "is_noisy"), [(0.3, 1, True), (0.9, 9, True), (0.3, 80, False)])
def test_a_good_codec_counts_as_noise_and_a_moved_object_does_not(share, difference, is_noisy):
    rng = np.random.default_rng(0)
    changes = (rng.random((100, 8, 8, 1)) < share) * rng.choice([-difference, difference], (100, 8, 8, 3))
    frames = torch.from_numpy((100 + changes).astype(np.uint8))
    frames[0] = 100
    saliency = keypoint_policy.Saliency(8)
    saliency.fit_still_scene(frames, torch.zeros(100, 8, 8, dtype=torch.bool))
    assert bool(saliency.noise) == is_noisy


def test_noisy_video_is_ignored_where_the_agent_never_comes(tmp_path):
    dataset = Dataset(planted.write_reaching(tmp_path, size=64), "reaching", "train")
    (shard,) = dataset.shards
    rng = np.random.default_rng(0)
    frames = rng.integers(108, 113, shard["video/observation"].shape, np.uint8)
    frames[:, :32] = rng.integers(0, 120, frames[:, :32].shape)
    masks = np.zeros(frames.shape[:3], bool)
    for frame, mask, top in zip(frames, masks, rng.integers(0, 56, len(frames))):
        mask[top : top + 8, :8] = True
        frame[mask] = (200, 0, 0)
    shard |= {"video/observation": frames, "video/mask": np.packbits(masks.reshape(len(masks), -1), axis=1)}
    saliency = keypoint_policy.Saliency(64).fit(dataset)
    weight = saliency.weight[saliency(torch.tensor([200, 0, 0], dtype=torch.uint8).expand(1, 64, 64, 3))[0].long()]
    assert weight[:, :8].all() and weight[40:].all()
    assert not weight[:32, 20:].any()


def test_objects_get_half_of_the_coverage_however_low_their_weight():
    agent = torch.tensor([[[1, 1], [0, 0]]])
    positions = torch.tensor([[[-0.5, -0.5], [0.5, -0.5], [-0.5, 0.5], [0.5, 0.5]]])
    target = keypoint_policy.coverage_target(torch.tensor([[30, 10, 0.09, 0.01]]), positions, agent)
    assert target[0].tolist() == pytest.approx([3 / 8, 1 / 8, 3 / 8, 1 / 8])
    without_objects = keypoint_policy.coverage_target(torch.tensor([[30, 10, 1e-7, 1e-7]]), positions, agent)
    assert without_objects[0].tolist() == pytest.approx([3 / 4, 1 / 4, 0, 0])


def episodes(*lengths):
    """Stands in for a dataset whose episodes have so many frames."""
    start = np.cumsum([0, *lengths])
    dataset = Dataset.__new__(Dataset)
    dataset.episode_start = dataset.shard_start = start
    return dataset


def test_long_episodes_are_cloned_only_at_their_ends():
    dataset = episodes(10, 11, 12, 12, 13, 20, 30)
    kept = keypoint_policy.without_detours(dataset, dataset.transitions, 1.1)
    steps = [
        (kept[dataset.episode_of(kept) == number] - dataset.episode_start[number]).tolist() for number in (4, 5, 6)
    ]
    assert steps == [list(range(12)), [0, 1, 2, 3, 17, 18], [0, 1, 2, 3]]
    assert len(keypoint_policy.without_detours(dataset, dataset.transitions, None)) == 101


def test_episodes_of_one_length_are_cloned_whole():
    dataset = episodes(30, 30, 30)
    assert len(keypoint_policy.without_detours(dataset, dataset.transitions, 1.1)) == 87


def test_jitter_is_that_of_each_keypoint_and_not_its_motion():
    torch.manual_seed(0)
    smooth, shaky = torch.arange(2000.0) % 1000, torch.randn(2000)
    jitter = keypoint_policy.jitter(torch.stack([smooth, shaky], dim=1), episodes(1000, 1000), 4000)
    assert (jitter[:, 0] == 0).float().mean() > 0.98 and jitter[:, 0].abs().max() <= 1  # not across episodes
    assert jitter[:, 1].std() == pytest.approx(1.5**0.5, rel=0.1)


def test_an_output_beyond_a_reached_limit_is_no_error():
    args = keypoint_policy.Args(keypoints_count=2)
    policy = keypoint_policy.Policy(args, 16, 4)
    policy.head[-1].weight.data.zero_()
    policy.head[-1].bias.data = torch.tensor([1.5, -3.0, 1.5, 1.5])
    batch = {"points": torch.zeros(1, 4), "action": torch.tensor([[1, -1, 0.9, -1]])}
    assert keypoint_policy.policy_loss(policy, batch, torch.zeros(()), args)["loss"].item() == pytest.approx(3.1 / 4)
    assert policy.eval()(torch.zeros(1, 1, 16, 16, 3, dtype=torch.uint8)).tolist() == [[1, -1, 1, 1]]


def test_other_actions_share_the_keypoints(first):
    control = replace(first, actions="true", variant="true", policy_updates=50)
    keypoint_policy.main(control)
    assert {line["stage"] for line in read_metrics(folder_of(control))} == {"policy"}
    assert same_weights(control, first, "keypoints")
    assert "policy-1000" in read_json(folder_of(control) / "result.json")
    dataset = Dataset(first.data_dir, first.env, "train")
    others = [first, replace(first, seed=2), replace(first, keypoints_count=4), replace(first, mask_source="sam")]
    assert len({keypoint_policy.shared_path(args, dataset) for args in others}) == len(others)


def test_keypoints_are_not_shared_after_an_edit_of_the_pose_code_or_of_one_mask(first, tmp_path, monkeypatch):
    dataset = Dataset(first.data_dir, first.env, "train")
    paths = {keypoint_policy.shared_path(first, dataset)}
    (shard,) = dataset.shards
    shard["video/mask"] = shard["video/mask"].copy()
    shard["video/mask"][1] = 0
    paths.add(keypoint_policy.shared_path(first, dataset))
    (tmp_path / "pose.py").write_text(Path(pose.__file__).read_text().replace("GRID = 32", "GRID = 16"))
    monkeypatch.setattr(pose, "__file__", str(tmp_path / "pose.py"))
    paths.add(keypoint_policy.shared_path(first, dataset))
    assert len(paths) == 3


@pytest.fixture
def cloned(first, tmp_path, monkeypatch):
    """Runs the script up to the policy's training, on other actions and episodes. Returns what it would clone."""
    args = replace(first, data_dir=shutil.copytree(first.data_dir, tmp_path / "data"), runs_dir=tmp_path / "runs")
    path = args.data_dir / "reaching/train/00000.h5"
    arrays = open_arrays(path)
    starts = np.delete(arrays["episode_start"], [-3, -2])  # the last episode has 33 frames, the others 11
    action = np.stack([np.linspace(-1, 1, 1100), np.where(np.arange(1100) % 11 < 4, -1, 1)], 1).astype(np.float32)
    action[starts[1:] - 1] = np.nan
    write_arrays(path, arrays | {"episode_start": starts, "action": action})
    points = torch.from_numpy(np.random.default_rng(0).normal(size=(1100, 16))).float()
    points[:, 0] = 0
    monkeypatch.setattr(keypoint_policy, "train_keypoints", lambda *args, **options: points)
    with mock.patch.object(keypoint_policy, "train", side_effect=KeyboardInterrupt) as train:
        with pytest.raises(KeyboardInterrupt):
            keypoint_policy.main(replace(args, actions="true", keep_pauses=True))
    *_, load, t = train.call_args.args
    batch = load(t)
    return SimpleNamespace(t=t, action=batch["action"].numpy(), true=action[t], noise=batch["points"] - points[t])


def test_the_policy_clones_switches_two_steps_late(cloned):
    np.testing.assert_array_equal(cloned.action[:, 0], cloned.true[:, 0])
    np.testing.assert_array_equal(cloned.action[:, 1], np.where(cloned.t % 11 < 6, -1, 1))


def test_the_policy_gets_twice_the_jitter_of_each_keypoint_as_noise(cloned):
    assert not cloned.noise[:, 0].any()
    assert cloned.noise[:, 1:].std() == pytest.approx(2 * 1.5**0.5, rel=0.15)


def test_the_policy_does_not_clone_detours(cloned):
    assert cloned.t[cloned.t >= 1067].tolist() == [1067, 1068, 1069, 1070]


def test_recordings_are_aligned_and_their_pauses_are_left_out(tmp_path, capsys):
    rng = np.random.default_rng(0)
    line = np.linspace(-0.9, 0.9, 12)[:, None]
    paths = [
        (line * (1, slope)).repeat([1 + wait, *[1] * 11], axis=0) for slope, wait in zip(line[::2, 0], [4, 30] * 3)
    ]
    changes = [None, None, None, None, *(Change(KINDS, rng) for _ in range(2))]
    episodes = [desk.episode(path, rng, change) for path, change in zip(paths, changes)]
    sizes = {"keypoints_count": 4, "keypoints_pixels": 32, "keypoints_updates": 2, "policy_updates": 2}
    args = keypoint_policy.Args(env="desk", actions="true", data_dir=tmp_path, runs_dir=tmp_path, variant="v", **sizes)
    desk.write(tmp_path, episodes, episodes[-1:])
    with mock.patch.object(keypoint_policy, "train", wraps=keypoint_policy.train) as train:
        keypoint_policy.main(args)
    (*_, load, seen), (*_, cloned) = (call.args for call in train.call_args_list)
    moves = np.concatenate([np.append(np.diff(path[:, 0]) > 0, False) for path in paths])
    for t in (seen, cloned):
        assert moves[t].sum() > 50 and (~moves[t]).sum() < 10  # of 66 and of 102
    assert np.median(np.abs(load(seen[-1:])["frames"][0].numpy() - desk.surface().astype(int))[28:56, 8:56]) <= 3
    output = capsys.readouterr().out
    assert " transitions in which the agent waits" in output
    assert f"Controller('{folder_of(args)}')" in output and "keypoints.png" in output and "success rate" in output

    result = read_json(folder_of(args) / "result.json")["policy-168"]
    with mock.patch.object(evaluate.evaluation, "open_loop", wraps=evaluate.evaluation.open_loop) as open_loop:
        assert evaluate.main(evaluate.Args(folder_of(args))) == pytest.approx(result, rel=0.1)
    assert open_loop.call_args.args[1].cameras[0].warp is not None

    controller = Controller(folder_of(args))
    large = np.pad(episodes[-1]["video/observation"][0].repeat(4, 0).repeat(4, 1), ((0, 0), (40, 40), (0, 0)))
    with mock.patch.object(Scene, "align", autospec=True, side_effect=Scene.align) as align:
        first, second = controller(large), controller(large)
    assert [len(call.args[1]) for call in align.call_args_list] == [64, 128]  # once it has moved, with more detail
    assert controller.match > 0.6 and first == pytest.approx(second, abs=0.05)

    with mock.patch.object(keypoint_policy, "train", wraps=keypoint_policy.train) as train:
        keypoint_policy.main(replace(args, variant="all", keep_pauses=True, align=False, policy_max_length=None))
    assert len(train.call_args.args[-1]) == 168
    assert Controller(folder_of(replace(args, variant="all")))(episodes[0]["video/observation"][0]).shape == (2,)


def test_the_keypoints_of_recordings_learn_to_stay_when_the_camera_changes(tmp_path):
    rng = np.random.default_rng(0)
    episodes = [desk.episode(desk.wander(rng, 20), rng) for _ in range(7)]
    desk.write(tmp_path, episodes[:-1], episodes[-1:])
    sizes = {"keypoints_count": 8, "keypoints_pixels": 48, "keypoints_updates": 150, "policy_updates": 1}
    args = keypoint_policy.Args(env="desk", actions="true", data_dir=tmp_path, runs_dir=tmp_path, variant="on", **sizes)
    frames = episodes[-1]["video/observation"].repeat(3, axis=0)
    changed = [Change(KINDS, rng)(frame) for frame in frames]

    def displacement(args):
        keypoint_policy.main(args)
        policy = keypoint_policy.Policy(args, desk.SIZE, 2).eval()
        policy.load_state_dict(read_checkpoint(folder_of(args) / "policy.pt")["model"])
        aligned = np.stack([Tracker(scene_of(policy))(frame) for frame in changed])
        before, after = (policy.keypoints(torch.from_numpy(each)) for each in (frames, aligned))
        return (after - before).abs().mean().item()

    with_penalty = displacement(args)
    with mock.patch.object(keypoint_policy.Args, "keypoints_consistency", 0):
        assert with_penalty < 0.7 * displacement(replace(args, runs_dir=tmp_path / "off"))


def test_a_resumed_run_without_true_actions_ends_with_the_same_bits(first, tmp_path, monkeypatch):
    whole = replace(first, runs_dir=tmp_path / "whole", keypoints_updates=20, policy_updates=20, log_every=10)
    keypoint_policy.main(whole)
    args = replace(whole, data_dir=tmp_path / "data", runs_dir=tmp_path / "runs")
    shutil.copytree(first.data_dir, args.data_dir)
    (shard,) = Dataset(args.data_dir, args.env, "train").shards
    is_labelled = open_arrays(args.data_dir / "reaching/train/00000.actions-inferred.h5")["labelled"]
    write_arrays(args.data_dir / "reaching/train/00000.h5", shard | {"action": is_labelled[:, None] * shard["action"]})
    save = Run.save

    def save_and_stop(run, stage, state):
        save(run, stage, state)
        if state["step"] == 10:
            raise KeyboardInterrupt

    monkeypatch.setattr(Run, "save", save_and_stop)
    for _ in ("keypoints", "policy"):
        with pytest.raises(KeyboardInterrupt):
            keypoint_policy.main(args)
    keypoint_policy.main(args)
    assert same_weights(args, whole, "policy")


def test_labelled_only_sees_no_inferred_action(first):
    dataset = Dataset(first.data_dir, first.env, "train")
    labels.claim(dataset, "zeros", {})
    labels.write(dataset, "zeros", np.zeros((1000, 2)), dataset.inferred_actions(first.actions)[1])
    alone = replace(first, labelled_only=True, variant="alone", policy_updates=20)
    zeros = replace(alone, actions="zeros", variant="zeros")
    keypoint_policy.main(alone)
    keypoint_policy.main(zeros)
    assert same_weights(alone, zeros, "policy")


def test_controller_gives_the_evaluated_actions(first):
    test_set = Dataset(first.data_dir, first.env, "test")
    controller = Controller(folder_of(first))
    frames = test_set.load("video/observation")[:10]
    actions = np.stack([controller(frame) for frame in frames])
    assert np.square(actions - test_set.rows["action"][:10]).mean() < 0.1


def test_missing_actions_name_their_command(first):
    with pytest.raises(UserError, match=r"-m robots.label_actions .* --name missing"):
        keypoint_policy.main(replace(first, variant="mistake", actions="missing"))


def test_the_shipped_policy_pushes(tmp_path, capsys):
    assert sum(path.stat().st_size for path in (ROOT / "pretrained").glob("*.pt")) < 3e6
    demo.main(demo.Args(video=tmp_path / "demo.mp4", episodes=4))
    assert re.search("in [234] of 4 episodes", capsys.readouterr().out)
    with av.open(tmp_path / "demo.mp4") as video:
        assert video.streams.video[0].width == 4 * 256
