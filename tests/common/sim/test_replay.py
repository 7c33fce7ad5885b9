"""Replays of stored episodes: every edit that changes them is found, and no rounding."""

import json
from pathlib import Path

import h5py
import numpy as np
import pytest
from own_tasks import CAMERA, FLOOR, MOTORS, SCENE, arguments, block, in_empty_folder, write  # noqa: F401

import make_dataset
from common.cli import UserError
from common.sim import replay
from common.sim.envs import make_env
from common.sim.episodes import play
from common.sim.experts import expert_for

FOLDER = Path("data/Mine-v0")
SHARD = FOLDER / "test/00000.h5"
LATE_BONUS = "reward = lambda self: 1 + 0.01 * (self.data.time > 0.22)"


def store(args, version=2):
    """The first test shard, and as much of meta.json as a replay reads. Version 1 is that of earlier releases."""
    env = make_dataset.env_of(args, version=version)
    meta = make_dataset.settings_of(args) | {"action_dim": env.action_range.shape[1]}
    args.folder.mkdir(parents=True)
    (args.folder / "meta.json").write_text(json.dumps(meta | ({"simulator_version": 2} if version > 1 else {})))
    with env, pytest.MonkeyPatch.context() as patch:
        patch.setattr(make_dataset, "make_player", lambda *_: (env, expert_for(env, args.expert)))
        make_dataset.make_shard(args, "test", args.folder / "test/00000.h5", args.test_transitions)


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        ({"methods": LATE_BONUS}, r"reward is 1\.01 at step 5, and was 1"),
        ({"methods": "is_over = lambda self: self.data.time > 0.1"}, "it ends after step 2"),
        ({"methods": "state_vector = lambda self: self.data.qpos.copy()"}, "state has 2 numbers, and had 4"),
        ({"world": SCENE.replace('mass="1"', 'mass="1.01"')}, r"state\[\d\] is .* at step 1"),
        ({"rest": MOTORS.replace("-1 1", "-2 2")}, "another range of actions"),
        ({"world": FLOOR + CAMERA + block(color="0 0 1 1")}, "other places or colors"),
        ({"world": SCENE.replace("0 -2 1", "0.5 -2 1")}, "other places or colors"),
        ({"methods": "def begin(self): self.data.qpos[0] = np.random.default_rng().random()"}, "at step 0"),
    ],
)
def test_an_edit_of_the_environment_is_refused(edit, message):
    write()
    store(arguments())
    write(**edit)
    with pytest.raises(UserError, match=message):
        replay.check_environment(FOLDER, "my_env.py")


def test_a_comment_and_another_renderers_edges_are_no_edit():
    write()
    store(arguments(quality="smooth", action_noise=0.3, seed=4, action_repeat=2))
    write(methods="# A comment.")
    with h5py.File(SHARD, "r+") as shard:
        frames = np.roll(shard["clean/observation"][:], 1, axis=2)
        shard["clean/observation"][:] = (frames + np.random.default_rng(0).integers(-9, 9, frames.shape)).clip(0, 255)
    replay.check_environment(FOLDER, "my_env.py")
    replay.check_resume(SHARD, "my_env.py", "random", None)


def test_a_clip_behind_a_glass_object_is_no_edit():
    write(SCENE + '<body pos=".6 0 .3"><freejoint/><geom type="box" size=".25 .25 .3" rgba=".6 .8 1 .3"/></body>')
    store(arguments(renders=("distractor",)))
    replay.check_environment(FOLDER, "my_env.py")
    replay.check_resume(SHARD, "my_env.py", "random", None)


def test_pushes_and_noise_are_replayed():
    args = arguments(
        "cheetah-run", expert="student", pushes=2.0, action_noise=0.2, episode_length=150, renders=("clean",)
    )
    store(args)
    replay.check_environment(args.folder, None)
    replay.check_resume(args.folder / "test/00000.h5", None, "student", None)


def test_an_experts_weights_count_and_their_rounding_does_not():
    write()
    Path("expert.py").write_text("import numpy\ngain = numpy.load('gain.npy')\nact = lambda state: gain * state[:2]")
    np.save("gain.npy", 2.0)
    store(arguments(expert="expert.py"))
    np.save("gain.npy", 2.0001)
    replay.check_resume(SHARD, "my_env.py", "expert.py", None)
    np.save("gain.npy", 2.2)
    with pytest.raises(UserError, match=r"--expert expert\.py no longer gives episode 0 .*: action\[\d\] is"):
        replay.check_resume(SHARD, "my_env.py", "expert.py", None)


def test_rounding_that_chaos_amplifies_is_no_edit_but_a_reward_or_a_mass_still_is():
    env = make_env("Ant-v5", renders=(), max_steps=300)
    env._env.unwrapped._terminate_when_unhealthy = False
    episode = play(env, expert_for(env, "random"), seed=0)
    again = replay.Replay(env, episode, seed=0)
    env.model.body_mass[1] *= 1 + 1e-12
    assert replay.first_difference(episode, again.run()).array  # the episodes do diverge
    assert not again.difference()[0].array
    env._env.unwrapped._ctrl_cost_weight *= 1.05
    assert again.difference()[0].array == "reward"
    env.model.body_mass[1] *= 1.01
    assert again.difference()[0].array == "state"


def test_an_earlier_releases_dataset_replays_with_its_own_seeds():
    write()
    store(arguments(), version=1)
    replay.check_resume(SHARD, "my_env.py", "random", None)
    write(methods=LATE_BONUS)
    with pytest.raises(UserError, match="reward is"):
        replay.check_environment(FOLDER, "my_env.py")


def test_an_earlier_dataset_of_unseeded_episodes_has_rollouts_and_says_why_it_cannot_resume(capsys):
    write(methods="def begin(self): self.data.qpos[0] = np.random.uniform(-0.2, 0.2)")
    store(arguments(), version=1)
    replay.check_environment(FOLDER, "my_env.py")
    assert "do not follow from their seeds" in capsys.readouterr().out
    with pytest.raises(UserError, match="does not follow from its seed, so the dataset cannot resume"):
        replay.check_resume(SHARD, "my_env.py", "random", None)


def test_other_masks_allow_rollouts_but_no_further_shards():
    write()
    store(arguments())
    with h5py.File(SHARD, "r+") as shard:
        shard["clean/mask"][:] = 0
    replay.check_environment(FOLDER, "my_env.py")
    with pytest.raises(UserError, match="other masks"):
        replay.check_resume(SHARD, "my_env.py", "random", None)
