"""make_dataset.py: what its files hold, and what it refuses."""

from __future__ import annotations

import itertools
import re
import shutil
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tyro

import make_dataset
from common.cli import UserError
from common.data import Dataset, open_arrays
from common.evaluation import normalised
from common.sim.distractors import DistractorConfig, load_clips
from common.sim.envs import make_env
from common.sim.experts import load_expert
from common.tasks import TASKS

ROOT = Path(__file__).parents[2]
DCS, DMW = "walker-run", "handle-press"  # of which the paper reports nothing
TINY = (
    "--quick --backgrounds synthetic --num-videos 2 --image-size 32 --episode-length 60 "
    "--train-transitions 360 --test-transitions 60 --shard-transitions 60"
).split()


def arguments(data_dir: Path, env: str, *words: object) -> make_dataset.Args:
    words = ["--env", env, *TINY, "--data-dir", data_dir, *words]
    return tyro.cli(make_dataset.Args, args=[*map(str, words)], default=make_dataset.defaults(env, quick=True))


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("[0-9]*.h5")}


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory) -> Path:
    """The folder of a dataset of each suite."""
    folder = tmp_path_factory.mktemp("data")
    make_dataset.main(arguments(folder, DCS, "--workers", 1))
    make_dataset.main(arguments(folder, DMW, "--workers", 1, "--train-transitions", 120))
    return folder


@pytest.mark.slow
def test_two_workers_finish_a_killed_dataset_with_the_same_bytes(data_dir, tmp_path):
    command = [sys.executable, "make_dataset.py", "--env", DCS, *TINY, "--data-dir", tmp_path, "--workers", "1"]
    with subprocess.Popen(command, cwd=ROOT) as process:
        while process.poll() is None and not contents(tmp_path):
            time.sleep(0.01)
        process.kill()
    assert 0 < len(contents(tmp_path)) < 7
    make_dataset.main(arguments(tmp_path, DCS, "--workers", 2))
    assert contents(tmp_path / DCS) == contents(data_dir / DCS)


@pytest.mark.parametrize("env", [DCS, DMW])
def test_content(data_dir, env):
    expert, clips = load_expert(env, make_dataset.defaults(env, quick=True).expert), []
    for split, wanted in (("train", 360 if env == DCS else 120), ("test", 60)):
        data, clean = (Dataset(data_dir, env, split, render=render) for render in ("distractor", "clean"))
        lengths = np.diff(data.episode_start) - 1
        last = data.episode_start[1:] - 1
        assert lengths.sum() == len(data.transitions) >= wanted and lengths.max() <= 60
        actions = data.load("action")
        assert np.isnan(actions[last]).all()
        np.testing.assert_array_equal(actions[data.transitions], expert(data.load("state")[data.transitions]))
        np.testing.assert_array_equal(np.flatnonzero(data.load("success")), last[lengths < 60] - 1)  # ends the episode
        assert (lengths < 60).any() == (env == DMW)

        first = data.episode_start[:-1]
        batch = data.batch(first, None, ["frames", "masks"])
        frames, masks = batch["frames"][:, 2].numpy(), batch["masks"][:, 2].numpy()
        plain = clean.batch(first, None, ["frames"])["frames"][:, 2].numpy()
        agent = np.unpackbits(masks, axis=1).reshape(-1, 32, 32).astype(bool)
        assert (agent.mean((1, 2)) > 0.01).all() and (agent.mean((1, 2)) < 0.5).all()
        names = data.meta["clips"][split]
        if env == DMW:  # what differs from the clean render is the clip that `background` names
            sources = load_clips(DistractorConfig("synthetic", num_videos=2), TASKS[env], split, 32)
            assert [clip.name for clip in sources] == names
            for name in ("object", "gt+object"):
                packed = Dataset(data_dir, env, split, mask_source=name).batch(first, None, ["masks"])["masks"][:, 2]
                objects = np.unpackbits(packed.numpy(), axis=1).reshape(-1, 32, 32).astype(bool)
                assert objects.any((1, 2)).all() and (objects & agent).any() == (name == "gt+object")
            for frame, other, mask, number in zip(frames, plain, agent, data.load("background")):
                changed = (frame != other).any(2)
                assert changed.mean() > 0.2 and not changed[mask].any()
                assert (sources[number].frames[:, changed] == frame[changed]).all((1, 2)).any()
        clips += names
    assert len({*clips}) == 4
    if env == DMW:
        assert normalised({"success_rate": 0.5}, data, steps=60) == {"normalised_paper": None, "normalised_data": 0.5}


@pytest.mark.parametrize("seed", [0, 1])
def test_a_shards_bytes_follow_from_its_number_and_the_seed(data_dir, tmp_path, seed):
    path = tmp_path / "00005.h5"
    make_dataset.make_shard(arguments(tmp_path, DCS, "--seed", seed), "train", path, wanted=60)
    assert (path.read_bytes() == (data_dir / DCS / "train/00005.h5").read_bytes()) == (seed == 0)


def test_a_setting_that_an_older_dataset_lacks_or_that_has_no_effect_is_no_change(data_dir, tmp_path):
    meta = shutil.copytree(data_dir / DCS, tmp_path / DCS) / "meta.json"
    older = meta.read_text().replace('"color_scale": 0.0,', "")
    meta.write_text(older)
    make_dataset.main(arguments(tmp_path, DCS, "--noise-correlation", 0.8))
    assert "color_scale" not in older and meta.read_text() == older
    with pytest.raises(UserError, match=r"color_scale was 0\.0, is 0\.1"):
        make_dataset.main(arguments(tmp_path, DCS, "--color-scale", 0.1))


@pytest.mark.parametrize(
    ("env", "words", "message"),
    [
        ("walker", (), "did you mean walker-run"),
        (DCS, ("--davis-dir", ROOT, "--backgrounds", "davis"), "is not DAVIS 2017 at 480p"),
        (DCS, ("--expert", "scripted"), "no scripted expert; choose --expert student or laom"),
        (DCS, ("--expert", "laom", "--expert-dir", ROOT), "has no walker-run-expert/checkpoint.pt, the laom expert"),
        (DCS, ("--pushes", 1, "--seed", 1), r"seed was 0, is 1; pushes was 0\.0, is 1\.0"),
        (DMW, ("--pushes", 1), "is for the Control Suite"),
    ],
)
def test_what_cannot_be_made_is_refused_in_a_line(data_dir, tmp_path, env, words, message):
    data_dir = data_dir if " was " in message else tmp_path  # a begun dataset refuses other settings first
    before = contents(data_dir)
    with pytest.raises(UserError, match=message):
        make_dataset.main(arguments(data_dir, env, *words))
    assert contents(data_dir) == before


def test_files_of_an_earlier_version_are_refused(tmp_path):
    (tmp_path / DCS / "train").mkdir(parents=True)
    (tmp_path / DCS / "train" / "00000.h5").touch()
    with pytest.raises(UserError, match=r"if an earlier version made it, .*import_data\.py legacy"):
        make_dataset.main(arguments(tmp_path, DCS))


def test_the_renderer_and_an_estimate_come_before_the_work(tmp_path, monkeypatch, capsys):
    def stop(*args):
        raise KeyboardInterrupt

    monkeypatch.setattr(make_dataset, "in_processes", stop)
    monkeypatch.setattr(make_dataset, "time", SimpleNamespace(perf_counter=itertools.count(step=2).__next__))
    with pytest.raises(KeyboardInterrupt):
        make_dataset.main(arguments(tmp_path, DCS, "--workers", 1))
    line = capsys.readouterr().out.splitlines()[-1]
    assert re.fullmatch(r"Rendering with .+: 2000 ms a step, so about 14 minutes .* first file after 2 minutes", line)


def test_noisy_actions_are_stored_as_executed(tmp_path):
    path = tmp_path / "00000.h5"
    make_dataset.make_shard(arguments(tmp_path, DCS, "--action-noise", 0.2, "--renders", "clean"), "train", path, 60)
    shard = open_arrays(path)
    expert = load_expert(DCS, "student")
    intended = expert(shard["state"][:-1])
    noise = (shard["action"][:-1] - intended)[abs(intended) < 0.6]  # where clipping is rare
    assert noise.std() == pytest.approx(0.2, rel=0.3)
    assert abs(shard["action"][:-1]).max() == 1

    env = make_env(DCS, renders=(), max_steps=10)
    episode, again = (make_dataset.play(env, expert, seed=1, action_noise=0.2) for _ in range(2))
    np.testing.assert_array_equal(episode["action"], again["action"])
    env.reset(seed=1)
    replayed = [env.step(action)[0]["state"] for action in episode["action"][:-1]]
    np.testing.assert_array_equal(replayed, episode["state"][1:])


@pytest.mark.parametrize(("task", "pitch"), [("cheetah-run", 2), ("humanoid-walk", 4)])
def test_pushes_tilt_the_body_in_one_of_50_steps(task, pitch, tmp_path):
    env, _ = make_dataset.make_player(replace(arguments(tmp_path, task, "--pushes", 2), renders=()), "train")
    env.reset(seed=0)
    env._env.step = lambda action: SimpleNamespace(observation={"none": 0}, reward=0)  # only pushes change a velocity
    velocities = [env.data.qvel.copy()]
    for _ in range(5000):
        env.step(np.zeros(env.action_space.shape))
        velocities.append(env.data.qvel.copy())
    changes = np.diff(velocities, axis=0)
    pushes = changes[changes != 0]
    assert np.flatnonzero(changes.any(0)).tolist() == [pitch]
    assert len(pushes) == pytest.approx(100, abs=30) and pushes.std() == pytest.approx(2, rel=0.25)


def test_pushes_follow_from_the_seed_and_leave_the_start_and_the_experts_actions():
    plain, pushed = (make_env("cheetah-run", renders=(), max_steps=200) for _ in range(2))
    pushed.pushes = 2.0
    expert = load_expert("cheetah-run", "student")
    without, first, again = (make_dataset.play(env, expert, seed=1) for env in (plain, pushed, pushed))
    np.testing.assert_array_equal(first["state"], again["state"])
    assert (first["state"][0] == without["state"][0]).all() and (first["state"][-1] != without["state"][-1]).all()
    np.testing.assert_allclose(first["action"][:-1], expert(first["state"][:-1]), atol=1e-4)


@pytest.mark.parametrize("correlation", [0.0, 0.8])
def test_the_noise_has_its_deviation_and_correlation(tmp_path, monkeypatch, correlation):
    monkeypatch.setattr(make_dataset, "make_player", lambda *_: (make_env(DCS, renders=()), lambda _: np.zeros(6)))
    path = tmp_path / "00000.h5"
    args = arguments(tmp_path, DCS, "--action-noise", 0.2, "--noise-correlation", correlation)
    make_dataset.make_shard(args, "train", path, 1000)
    noise = open_arrays(path)["action"][:-1]
    assert noise.std() == pytest.approx(0.2, rel=0.1)
    assert np.corrcoef(noise[:-1].ravel(), noise[1:].ravel())[0, 1] == pytest.approx(correlation, abs=0.05)


@pytest.mark.slow
def test_a_dataset_resumes_with_the_settings_that_it_began_with(tmp_path, capsys):
    """Presets have changed between releases."""
    begun = {"pushes": 0.0, "action_noise": 0.2, "image_size": 16}
    sizes = {"train_transitions": 5, "test_transitions": 5, "episode_length": 5, "num_videos": 1, "workers": 1}
    args = replace(make_dataset.defaults("cheetah-run", False, laptop=True), data_dir=tmp_path, **sizes)
    make_dataset.main(replace(args, **begun))
    before = contents(args.folder)
    (args.folder / "train/00000.h5").unlink()
    make_dataset.main(args)
    assert contents(args.folder) == before and "keeps its --" in capsys.readouterr().out
    for name in begun:
        with pytest.raises(UserError, match=f"{name} was"):
            make_dataset.main(args, given=[name])


def test_random_play_covers_the_workspace_and_follows_from_the_seed():
    env = make_env("push", renders=(), masks=False, max_steps=200)
    expert = load_expert("push", "play")
    first, other, again = (make_dataset.play(env, expert, seed) for seed in (1, 2, 1))
    np.testing.assert_array_equal(first["action"], again["action"])
    assert not np.allclose(first["action"][:-1], other["action"][:-1])
    hand = np.concatenate([first["state"], other["state"]])[:, :3]
    assert (np.ptp(hand, axis=0) > [0.3, 0.15, 0.1]).all()
    assert set(first["action"][:-1, 3]) == {-1, 1}
