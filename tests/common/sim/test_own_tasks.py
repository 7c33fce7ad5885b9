"""Tasks beyond the paper's: all start, the mask is the agent, and cameras, actions and physics are the task's."""

import dataclasses

import gymnasium
import numpy as np
import pytest

from common.cli import UserError
from common.sim import scene
from common.sim.base import flatten
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from common.sim.rendering import import_simulator, mujoco
from common.tasks import NAMED_TASKS, OTHER_DCS

CONTROL_SUITE = [name for name, task in NAMED_TASKS.items() if task.suite == "dcs"]


def small_env(name, camera_scale=0.1, **options):
    distractors = DistractorConfig("synthetic", num_videos=1, camera_scale=camera_scale)
    return make_env(name, **{"quality": "fast", "image_size": 64, "distractors": distractors} | options)


def play(env, action=1.0, steps=3, seed=0):
    env.reset(seed=seed)
    for step in range(steps):
        observation = env.step(np.full(env.action_space.shape, action), draw=step == steps - 1)[0]
    return observation


def test_the_names_are_those_of_the_suite():
    assert sorted(CONTROL_SUITE) == sorted(map("-".join, import_simulator("dm_control.suite").ALL_TASKS))


@pytest.mark.slow
@pytest.mark.parametrize("name", OTHER_DCS)
def test_every_task_of_the_suite_starts_and_shows_its_agent_before_a_clip(name):
    with small_env(name) as env:
        observation = play(env, 0.3)
        assert observation in env.observation_space and observation["clean/mask"].any()
        assert (observation["clean/observation"] != observation["distractor/observation"]).any(2).mean() > 0.5
        env._player.index = (env._player.index + 20) % len(env._player.clip.frames)
        assert (env._render()["distractor/observation"] != observation["distractor/observation"]).any(2).mean() > 0.3
        other = small_env(name, renders=())
        np.testing.assert_array_equal(play(other, 0.3)["state"], observation["state"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "agent", "objects"),
    [
        ("cartpole-swingup", "cart", "none"),
        ("finger-spin", "proximal", "spinner"),
        ("point_mass-easy", "pointmass", "none"),  # moved by tendons
        ("Hopper-v5", "torso", "none"),
        ("Pusher-v5", "r_shoulder_pan_link", "object, goal"),
        ("FetchPush-v4", "robot0:base_link", "object0"),  # moved by a mocap body
        pytest.param("dog-fetch", "torso", "ball", marks=pytest.mark.slow),  # it has a skin
    ],
)
def test_the_mask_is_where_the_frame_changes_without_the_agent(name, agent, objects):
    with small_env(name, image_size=128) as env:
        assert env.describe().startswith(f"--agent: {agent} (objects: {objects}); --camera: ")
        observation, model = play(env, steps=10), env.model
        assert ("clean/object" in observation) == (objects != "none")
        is_agent = model.body_rootid == model.body(agent).id
        model.geom_group[is_agent[model.geom_bodyid]] = model.site_group[is_agent[model.site_bodyid]] = 5  # not drawn
        model.skin_group[:] = 5
        without = env._render()
    for render in ("clean", "distractor"):
        changed = (observation[f"{render}/observation"] != without[f"{render}/observation"]).any(2)
        mask = observation[f"{render}/mask"]
        assert mask[changed].mean() > 0.97 and changed[mask].mean() > 0.9 and not without[f"{render}/mask"].any()


@pytest.mark.slow
def test_the_rule_finds_the_robot_of_every_task_of_meta_world():
    for name in (name for name, task in NAMED_TASKS.items() if task.suite == "dmw"):
        env = make_env(name, renders=())
        assert scene.body_names(env.model, env._agent_bodies) == "base" and env.object_bodies.any(), name


def test_a_fixed_camera_stays_fixed_while_it_walks():
    with small_env("cartpole-swingup") as env:
        for seed in range(3):
            left, right = (play(env, action, 50, seed) for action in (-1, 1))
            columns = [np.nonzero(each["distractor/mask"])[1].mean() for each in (left, right)]
            assert columns[0] + 10 < columns[1]
            assert not np.array_equal(left["clean/mask"], left["distractor/mask"])
            np.testing.assert_array_equal(*(each["distractor/observation"][:20] for each in (left, right)))


def test_a_narrow_view_from_near_the_floor_keeps_the_agent_while_it_walks():
    with small_env("stacker-stack_2", renders=("distractor",)) as env:
        assert all(env.reset(seed=seed)[0]["distractor/mask"].sum() > 30 for seed in range(12))


@pytest.mark.parametrize("name", ["reacher-easy", "fish-upright"])
def test_a_camera_that_looks_down_walks_around_its_own_pose(name):
    with small_env(name, camera_scale=0.001) as env:
        for seed in range(3):
            observation = play(env, seed=seed)
            clean, walked = observation["clean/mask"], observation["distractor/mask"]
            assert (clean & walked).sum() > 0.8 * (clean | walked).sum()


def test_the_distractor_render_shows_what_a_reset_changes_in_the_model():
    with small_env("quadruped-escape", camera_scale=0, renders=("distractor",)) as env:
        expected = play(env, seed=1)["distractor/observation"]
        env.close()
        play(env, seed=2)  # on other hills
        np.testing.assert_array_equal(play(env, seed=1)["distractor/observation"], expected)


@pytest.mark.parametrize("name", ["Ant-v5", "Pusher-v5", "FetchPush-v4"])
def test_states_and_rewards_are_gymnasiums_for_the_scaled_actions(name):
    with small_env(name, image_size=16) as env, gymnasium.make(name) as reference:
        env.reset(seed=5)
        reference.reset(seed=int(np.random.SeedSequence(5).spawn(4)[0].generate_state(1, np.uint64)[0]))
        for action in np.random.default_rng(0).uniform(-1, 1, (10, *env.action_space.shape)).astype(np.float32):
            observation, reward, _, _, info = env.step(action)
            state, expected, _, _, own = reference.step(action * reference.action_space.high)
            np.testing.assert_array_equal(observation["state"], flatten(state))
            assert reward == expected and info.get("success") == own.get("is_success")


def test_fetch_shows_its_goal_and_not_its_action():
    with small_env("FetchPush-v4", renders=("clean",)) as env:
        for seed in range(2):
            play(env, seed=seed)
            np.testing.assert_allclose(env.data.site("target0").xpos, env.state["desired_goal"])
        drawn = env._offscreen.scenes["color"]
        geoms = [geom.objid for geom in drawn.geoms[: drawn.ngeom] if geom.objtype == mujoco.mjtObj.mjOBJ_GEOM]
        assert geoms and (env.model.body_mocapid[env.model.geom_bodyid[geoms]] < 0).all()


def test_a_users_id_counts_before_a_built_in_one_of_that_name(monkeypatch):
    spec = dataclasses.replace(gymnasium.spec("Reacher-v5"), id="lab/Hopper-v5")
    monkeypatch.setitem(gymnasium.registry, spec.id, spec)
    assert make_env("Hopper-v5", renders=()).action_space.shape == (2,)


def test_flags_overrule_the_agent_and_the_camera():
    with small_env("cartpole-swingup", agent=("pole_1",), camera=("lookatcart",)) as env:
        assert env.describe() == "--agent: pole_1 (objects: cart); --camera: lookatcart (others: fixed)"
        observation = play(env, steps=50)
        assert np.nonzero(observation["clean/object"])[1].mean() == pytest.approx(31.5, abs=1)
    sizes = []
    for distance in ("2", "4"):
        with small_env("Pusher-v5", camera=("0", "0", "0", distance, "90", "-45")) as env:
            sizes.append(play(env)["clean/mask"].sum())
    assert sizes[0] > 2 * sizes[1] > 0


@pytest.mark.filterwarnings("ignore:.*out of date")
@pytest.mark.parametrize(
    ("name", "options", "message"),
    [
        ("CartPole-v1", {}, "has no MuJoCo .*import_data.py"),
        ("Hopper-v3", {}, "does not start .*import_data.py"),
        ("Hoper-v5", {}, "did you mean Hopper-v5"),
        ("this:Hopper-v5", {}, "no task"),  # for Gymnasium, `this` would be a module to import
        ("Hopper-v5", {"env_module": "absent.py"}, "absent.py cannot be imported"),
        ("Hopper-v5", {"agent": ("arm",)}, "--agent arm: .* torso, thigh"),
        ("Hopper-v5", {"camera": ("1", "2")}, "six numbers"),
        ("finger-spin", {"camera": ("2",)}, "--camera 2: .* cam0, cam1"),
    ],
)
def test_what_cannot_work_gets_one_line(name, options, message):
    with pytest.raises(UserError, match=message) as refusal:
        make_env(name, renders=(), **options)
    assert "\n" not in str(refusal.value)
