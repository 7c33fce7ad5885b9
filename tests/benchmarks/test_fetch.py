"""The Fetch benchmark runs from its recordings to its record."""

import contextlib
import itertools

import pytest

import label_actions
from benchmarks import fetch, fetch_sim
from benchmarks.ten_episodes import SEGMENTER
from common.cli import read_json

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("task", fetch_sim.ENVS)
def test_the_expert_solves_its_task_and_play_does_not(task):
    with contextlib.closing(fetch_sim.Simulator(task)) as simulator:
        episodes = itertools.islice(simulator.episodes(0, lambda seed: fetch_sim.EXPERTS[task]), 2)
        assert all(episode.success for episode in episodes)
        assert not next(simulator.episodes(0, lambda seed: fetch_sim.RandomPlay(task, seed))).success


@pytest.mark.parametrize(("views", "scene", "camera"), [(1, "fetch-push", "all"), (2, "fetch-push-two-views", "none")])
def test_from_videos_to_the_record(tmp_path, monkeypatch, views, scene, camera):
    def short_episodes(simulator, first_seed, new_actor, episodes=fetch_sim.Simulator.episodes):
        for episode in episodes(simulator, first_seed, new_actor):
            episode.success = first_seed == fetch.DEMONSTRATIONS
            yield episode

    monkeypatch.setattr(fetch_sim, "STEPS", 8)
    monkeypatch.setattr(fetch_sim.Simulator, "episodes", short_episodes)
    monkeypatch.setattr(fetch, "PLAY_STEPS", 20)
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    args = fetch.Args(labels=("play+ten",), seeds=(1,), cameras=(camera,), demonstrations=20, episodes=1, views=views)
    args.folder, args.record, args.student = tmp_path, tmp_path / "record.json", SEGMENTER
    args.label_flags = "--code-updates 2"
    args.policy_flags = "--keypoints-updates 2 --policy-updates 2 --keep-pauses"
    fetch.main(args)
    result = read_json(args.record)[f"{scene}, play+ten, seed 1, camera {camera}"]
    assert result["label_quality"]["labels"] == 80 and result["label_quality"]["borrowed_labels"] == 16
    assert len(result["outcomes"]) == 1
