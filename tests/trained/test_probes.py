"""The probes that render their own data: branches, the paper's episodes, and evaluate.py --probes."""

import contextlib
import copy
import itertools
import shutil
from pathlib import Path
from unittest import mock

import h5py
import numpy as np
import pytest
import small_datasets
import tiny_runs
import torch
import tyro
from checkout import ROOT

import evaluate
import make_dataset
from common.cli import UserError, read_json, write_json
from common.data import Dataset
from common.masks import iou
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from common.sim.experts import load_expert
from common.tasks import has_paper_episodes
from lamtools.segmentation.weights import MODEL, sam_builder
from trained import controls, probe_data, probes

CPU = torch.device("cpu")


def main(run, flags="") -> dict:
    return evaluate.main(tyro.cli(evaluate.Args, args=[str(run), "--device", "cpu", *flags.split()]))


@pytest.mark.parametrize(("task", "expert"), [("cheetah-run", "student"), ("push", "scripted")])
def test_branches_leave_the_experts_episode_as_it_is(task, expert):
    env, policy = make_env(task, renders=()), load_expert(task, expert)
    played = list(itertools.islice(probe_data.play_branches(env, np.random.default_rng(0)), 6))
    observation, _ = env.reset(seed=int(np.random.default_rng(0).integers(2**63)))
    for row in (row for branch in played for row in branch[:3]):
        observation, *_ = env.step(policy(observation["state"]))
        assert row["pose"] == pytest.approx(env.data.qpos, abs=1e-4)


@pytest.fixture(scope="module")
def planted(tmp_path_factory):
    """Branches of the real cheetah, whose frames are its state vectors."""
    folder = tmp_path_factory.mktemp("branches")
    meta = {"renders": ["clean"], "image_size": 8, "action_dim": 6, "shards": {"train": 4, "test": 4}}
    write_json(folder / "meta.json", meta)
    played = probe_data.play_branches(make_env("cheetah-run", renders=()), np.random.default_rng(0))
    shown = ([row | {"clean/observation": row["state"].view(np.uint8)} for row in branch] for branch in played)
    for split, shard in itertools.product(meta["shards"], range(4)):
        probe_data.write_shard(folder / split / f"{shard:05d}.h5", itertools.islice(shown, 120))
    return list(probe_data.open_splits(folder, "clean").values())


def states(batch):
    return batch["frames"].view(torch.float32)


def test_a_z_of_the_state_tells_nothing(planted):
    metrics = probes.counterfactual_probes(lambda batch: states(batch)[:, :3].flatten(1), ["frames"], CPU, planted, 4)
    for name in ("k1", "k4", "without_future"):
        assert metrics[f"counterfactual_{name}_per_dimension"] == pytest.approx([1] * 6, abs=0.05)
    assert metrics["counterfactual_pose_k4"] < metrics["counterfactual_pose_k1"] < 0.6


def test_a_z_of_the_action_tells_the_dimensions_that_it_holds(planted):
    metrics = probes.counterfactual_probes(lambda batch: batch["action"][:, :4], ["action"], CPU, planted, 4)
    for name in ("k1", "k4"):
        assert metrics[f"counterfactual_{name}_per_dimension"] == pytest.approx([0, 0, 0, 0, 1, 1], abs=0.05)


@pytest.mark.parametrize(("trained_offset", "pairs"), [(1, {(2, 3), (3, 4), (4, 5), (5, 6)}), (10, {(2, 3), (2, 6)})])
def test_a_model_gets_the_offsets_that_it_knows(planted, trained_offset, pairs):
    place = {state.tobytes(): row % 7 for split in planted for row, state in enumerate(split.load("state"))}
    seen = set()

    def encode(batch):
        pair = states(batch)[:, [2, -1]]
        seen.add(tuple(place[state.tobytes()] for state in pair[0].numpy()))
        return pair.flatten(1)

    metrics = probes.counterfactual_probes(encode, ["frames"], CPU, planted, trained_offset)
    assert seen == pairs | {(2, 2)}
    assert metrics["counterfactual_k4"] < 0.6 and metrics["counterfactual_without_future"] > 0.95


@pytest.fixture(scope="module")
def simulated(tmp_path_factory, folder):
    workspace = tmp_path_factory.mktemp("probes")
    shutil.copy(folder / "raft.pth", workspace)
    with contextlib.chdir(workspace):
        sizes = "--image-size 32 --episode-length 25 --train-transitions 100 --test-transitions 25"
        small_datasets.render(f"--env walker-run {sizes}")
    return workspace


@pytest.mark.slow
@pytest.mark.parametrize("script", tiny_runs.SCRIPTS)
def test_stage_1_of_every_script_gets_all_probes(script, simulated, monkeypatch):
    monkeypatch.chdir(simulated)
    tiny_runs.run(script, simulated, "--env=walker-run", "--variant=x", "--stages=lam", "--lam-updates=2")
    run = Path("runs", script, "walker-run/x/seed1")
    metrics = main(run, "--branches 20 --paper-episodes 20")
    assert len(metrics["nmse_paper_episodes_per_dimension"]) == 6 and metrics["nmse_paper_episodes"] != metrics["nmse"]
    assert metrics["nmse"] == pytest.approx(read_json(run / "result.json")["trained"]["nmse"], rel=0.02)
    assert len(metrics["ridge_nmse_per_dimension"]) == len(metrics["counterfactual_k4_per_dimension"]) == 6
    (record,) = run.glob("evaluations/probes*.json")
    assert read_json(record).items() >= metrics.items()
    assert len(list(Path("data").glob("*-branches-*"))) == 1
    with pytest.raises(UserError, match=r"--episodes: .* has no finished policy"):
        main(run, "--episodes 3")


@pytest.mark.slow
def test_an_excerpt_is_part_of_an_undisturbed_episode_with_its_splits_backgrounds(simulated, tmp_path, monkeypatch):
    monkeypatch.setattr(probe_data, "SHARDS", {"train": 1, "test": 1})
    test_set = Dataset(simulated / "data", "walker-run", "test")
    test_set.meta |= {"pushes": 5.0, "action_noise": 1.0, "camera_scale": 0.1}
    splits = probe_data.make_splits(probe_data.PAPER_EPISODES, test_set, "gt", 8, None, CPU, tmp_path)
    options = {"distractors": DistractorConfig("synthetic", color_scale=0), "quality": "fast", "image_size": 32}
    starts = []
    for number, split in enumerate(splits):
        seed = int(np.random.default_rng([probe_data.PAPER_EPISODES.seed, number]).integers(2**63))
        with make_env("walker-run", split=split.split, renders=("distractor",), **options) as env:
            whole = make_dataset.play(env, load_expert("walker-run", "student"), seed)
        starts += np.flatnonzero((whole["state"] == split.load("state")[0]).all(1)).tolist()
        for name in ("distractor/observation", "action"):
            np.testing.assert_array_equal(split.load(name)[:43], whole[name][starts[-1] :][:43])
    assert max(starts) > 100

    def encode(batch):
        assert batch["k"].eq(12).all() and not batch["frames"][:, 0].eq(batch["frames"][:, 1]).flatten(1).all(1).any()
        return batch["action"][:, :4]

    metrics = probes.paper_episodes_probe(encode, ["frames", "action"], CPU, splits, k=12)
    errors = metrics["nmse_paper_episodes_per_dimension"]
    assert errors[:4] == pytest.approx([0] * 4, abs=1e-6) and min(errors[4:]) > 0.2


@pytest.mark.parametrize(
    ("env", "meta", "expected"),
    [
        ("walker-run", {"episode_length": 1000, "pushes": 0.0}, True),
        ("walker-run", {"episode_length": 100}, False),
        ("walker-run", {"episode_length": 1000, "pushes": 1.0}, False),
        ("push", {"episode_length": 200}, True),
        ("push", {"episode_length": 500, "action_noise": 0.3}, False),
        ("push", {"episode_length": 500, "expert": "play"}, False),
    ],
)
def test_which_datasets_have_the_papers_episodes(env, meta, expected):
    assert has_paper_episodes(env, meta) == expected


@pytest.mark.slow
def test_branches_get_the_runs_masks_and_resume(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    metrics = main("masklam-cheetah", "--probes --branches 20 --paper-episodes 0")
    assert metrics["ridge_nmse"] is None
    (recipe,) = Path("data").glob("*/distilled-*.json")
    batch = probe_data.open_splits(recipe.parent, "distractor", recipe.stem)["test"].batch
    masks, true_masks = batch(np.arange(2, 35, 7), None, ["masks", "agent"]).values()
    assert 0.8 < iou(masks.numpy(), true_masks.numpy()).mean() < 1

    lost, *kept = sorted(recipe.parent.glob("*/?????.h5"))
    lost.unlink()
    written = [path.stat().st_mtime_ns for path in kept]
    assert main("masklam-cheetah", "--probes --branches 20 --paper-episodes 0") == metrics
    assert main("masklam-cheetah", "--probes --branches 20 --paper-episodes 0 --branch-masks gt") != metrics
    assert [path.stat().st_mtime_ns for path in kept] == written


@pytest.mark.slow
def test_sam_tracks_the_branches_of_a_run_with_tracked_masks(simulated, tmp_path, monkeypatch):
    with sam_builder() as builder:
        predictor = builder.build_sam2_video_predictor(builder.HF_MODEL_ID_TO_FILENAMES[MODEL][0], device="cpu")
    torch.save({"model": predictor.state_dict()}, tmp_path / "random.pt")
    test_set = Dataset(simulated / "data", "walker-run", "test")
    test_set.meta["sam masks"] = {"checkpoint": str(tmp_path / "random.pt"), "resolution": 64}
    monkeypatch.setattr(probe_data, "SHARDS", {"train": 1, "test": 1})
    _, branched = probe_data.make_splits(probe_data.BRANCHES, test_set, "sam+gt", 2, None, CPU, tmp_path)
    assert branched.mask_source.startswith("tracked")
    assert branched.read("masks", np.arange(7)[None]).shape == (1, 7, 128)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--probes --seed 0", "--seed: it is for rollouts"),
        ("--branches 5", "--branches: it needs --probes"),
        ("--probes --branch-masks gt+object", "no object masks that can be made"),
    ],
)
def test_mistakes_show_before_rendering(flags, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UserError, match=message):
        main("masklam-cheetah", flags)
    assert not list(tmp_path.iterdir())


def test_a_control_reads_the_action_from_features_that_show_it(planted):
    splits = [copy.copy(split) for split in planted]
    for split in splits:
        split.offset = 1
    wanted = [(split, split.transitions) for split in splits]
    with mock.patch.multiple(controls, FIELDS=["frames"], CODE_DIM=8):
        encode = controls.fit_encoder(lambda batch: states(batch)[:, 2], wanted, 1, CPU)
    assert encode(splits[0].batch(np.array([2]), None, ["frames"])).shape == (1, 128)
    metrics = probes.counterfactual_probes(encode, ["frames"], CPU, splits, 1)
    assert metrics["counterfactual_k1"] < 0.8 and metrics["counterfactual_without_future"] > 0.95


@pytest.mark.slow
def test_the_silhouettes_get_both_probes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    sizes = "--image-size 32 --episode-length 70 --train-transitions 280 --test-transitions 70"
    small_datasets.render(sizes)
    with pytest.raises(UserError, match="needs 128 transitions"):
        controls.main(controls.Args(probe_size=5, device="cpu"))
    controls.main(controls.Args(device="cpu"), branch_count=20)
    (result,) = map(read_json, Path("runs/controls/cheetah-run").iterdir())
    assert result["ridge_nmse"] < 1 and len(result["counterfactual_k4_per_dimension"]) == 6
    with mock.patch.object(controls, "mask_motion", wraps=controls.mask_motion) as encode:
        controls.main(controls.Args(features="mask-motion", device="cpu"), branch_count=20)
    assert {call.args[0]["masks"].shape[1] for call in encode.call_args_list} == {4, 7}  # k = 1 and k = 4
    (result,) = map(read_json, Path("runs/controls/cheetah-run").glob("mask-motion*"))
    assert np.isfinite([result["nmse"], result["counterfactual_k4"]]).all()

    controls.main(controls.Args(device="cpu"))  # it is finished
    with h5py.File("data/cheetah-run/test/00000.h5", "r+") as shard:
        shard["action"][0] = 0
    with pytest.raises(UserError, match="made with other test actions"):
        controls.main(controls.Args(device="cpu"))


@pytest.mark.parametrize(("per_shard", "cause"), [(10**12, "GB free"), (100, "GB of memory")])
def test_more_branches_than_fit_are_refused_before_any_is_rendered(per_shard, cause, tmp_path, monkeypatch):
    meta = read_json(ROOT / "pretrained/lapo-quickstart/args.json")
    meta = {name.removeprefix("data."): value for name, value in meta.items() if name.startswith("data.")}
    monkeypatch.setattr("psutil.virtual_memory", lambda: mock.Mock(total=10**6))
    monkeypatch.setattr(probe_data, "write_shard", None)
    with pytest.raises(UserError, match=f"{cause}.* lower --branches"):
        probe_data.render_shards(probe_data.BRANCHES, tmp_path, meta, "clean", None, 20 * per_shard)
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize(("frames", "size", "pixels"), [(4, 64, 1), (7, 64, 4), (7, 128, 2)])
def test_the_masks_motion_is_measured_in_pixels_from_frame_t_on(frames, size, pixels):
    masks = np.zeros((3, frames, size, size), bool)  # a square moves right, one moves up, and one clip is empty
    for t in range(frames):
        masks[0, t, 8:48, 8 + t : 48 + t] = masks[1, t, 16 - t : 56 - t, 8:48] = True
    packed = torch.from_numpy(np.packbits(masks.reshape(3, frames, -1), axis=2))
    right, up, empty = controls.mask_motion({"frames": torch.empty(*masks.shape, 3), "masks": packed}).view(3, 2, 8, 8)
    assert right[0, 3, 7] == pytest.approx(pixels, rel=0.4) and abs(right[1, 3, 7]) < 0.1
    assert up[1, 0, 3] == pytest.approx(-pixels, rel=0.4) and abs(up[0, 0, 3]) < 0.1
    assert not empty.any()
