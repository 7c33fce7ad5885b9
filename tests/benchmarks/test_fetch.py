"""The Fetch benchmark runs from its recordings to its record."""

import contextlib
import itertools
from dataclasses import replace

import pytest

from benchmarks import fetch, fetch_sim, laptop_idm
from benchmarks.ten_episodes import SEGMENTER
from common.cli import read_json
from robots import label_actions

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("task", fetch_sim.ENVS)
def test_the_expert_solves_its_task_and_play_does_not(task):
    with contextlib.closing(fetch_sim.Simulator(task)) as simulator:
        episodes = itertools.islice(simulator.episodes(0, lambda seed: fetch_sim.EXPERTS[task]), 2)
        assert all(episode.success for episode in episodes)
        assert not next(simulator.episodes(0, lambda seed: fetch_sim.RandomPlay(task, seed))).success


@pytest.fixture
def tiny(tmp_path, monkeypatch):
    """The arguments of a benchmark of seconds."""

    def short_episodes(simulator, first_seed, new_actor, episodes=fetch_sim.Simulator.episodes):
        for episode in episodes(simulator, first_seed, new_actor):
            episode.success = first_seed == fetch.DEMONSTRATIONS
            yield episode

    monkeypatch.setattr(fetch_sim, "STEPS", 8)
    monkeypatch.setattr(fetch_sim.Simulator, "episodes", short_episodes)
    monkeypatch.setattr(fetch, "PLAY_STEPS", 20)
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    args = fetch.Args(seeds=(1,), demonstrations=20, episodes=1)
    args.folder, args.record, args.student = tmp_path, tmp_path / "record.json", SEGMENTER
    args.label_flags = "--code-updates 2"
    args.policy_flags = "--keypoints-updates 2 --policy-updates 2 --keep-pauses"
    return args


@pytest.mark.parametrize(("views", "scene", "camera"), [(1, "fetch-push", "all"), (2, "fetch-push-two-views", "none")])
def test_from_videos_to_the_record(tiny, views, scene, camera):
    args = replace(tiny, labels=("play+ten",), cameras=(camera,), views=views)
    fetch.main(args)
    result = read_json(args.record)[f"{scene}, play+ten, seed 1, camera {camera}"]
    assert result["label_quality"]["labels"] == 80 and result["label_quality"]["borrowed_labels"] == 16
    assert len(result["outcomes"]) == 1


def test_masklams_z_and_the_idm_with_its_encoder_get_the_same_labels(tiny, monkeypatch):
    monkeypatch.setattr(fetch, "LAPTOP_LATENTS", f"{fetch.LAPTOP_LATENTS} --lam-updates 2 --probe-size 4")
    monkeypatch.setattr(laptop_idm.DEFAULTS, "updates", 2)
    fetch.main(replace(tiny, labels=("MaskLAM-laptop", "IDM-laptop"), seeds=(2,)))
    assert [row["label_quality"]["labels"] for row in read_json(tiny.record).values()] == [80, 80]
    assert (tiny.folder / "runs/masklam/fetch-push/laptop/seed1/lam.pt").exists()  # one model serves all seeds
