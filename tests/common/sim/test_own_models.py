"""What a user's model and expert may have: walls, glass, flexes, cables, cameras, changing assets, named states."""

import os
import sys
from pathlib import Path

import numpy as np
import pytest
from own_tasks import CAMERA, FLOOR, MOTORS, SCENE, arguments, block, colored, in_empty_folder, write  # noqa: F401

import make_dataset
from common.cli import UserError
from common.sim import assets
from common.sim.envs import make_env
from common.sim.episodes import baseline_scores, play
from common.sim.experts import expert_for
from common.sim.rendering import import_simulator

GREEN = 'rgba="0 1 0 1"'
FLEX = f"""<flexcomp name="cloth" type="grid" count="3 3 1" spacing=".2 .2 .2" pos="0 0 .6" euler="90 0 0" dim="2"
    radius=".02" mass=".1" {GREEN}><edge equality="true"/><pin id="0 2"/></flexcomp>"""
ANCHOR = '<body name="frame"><site name="anchor" pos=".7 0 .8"/></body>'
CABLE = f'<tendon><spatial name="cable" width=".04" {GREEN}><site site="anchor"/><site site="hook"/></spatial></tendon>'
WINCH = CABLE + '<actuator><motor tendon="cable" ctrlrange="-4 0"/></actuator>'
PADDLE = f'<body name="paddle" mocap="true" pos=".6 0 .5"><geom size=".15" {GREEN}/></body>'
BOARD = '<geom type="box" pos="0 .8 .6" size=".6 .02 .4" material="board"/>'
TEXTURE = """<asset><texture name="board" type="cube" builtin="flat" rgb1="0 0 0" rgb2="0 0 0" width="8" height="8"/>
    <material name="board" texture="board"/></asset>"""
PAINT = """
def begin(self): self.model.tex_data[:] = 0
def move(self, action): self.model.tex_data[1::3] = 255
"""
MESH = '<asset><mesh name="tip" vertex="0 0 0  .05 0 0  0 .05 0  0 0 .05"/></asset>'
GROW = """
def begin(self):
    self.small = getattr(self, "small", self.model.mesh_vert.copy())
    self.model.mesh_vert[:] = self.small
def move(self, action): self.model.mesh_vert[:] = 15 * self.small
"""
HILL = '<asset><hfield name="hill" nrow="4" ncol="4" size=".6 .01 .8 .01"/></asset>'
RISE = """
def begin(self): self.model.hfield_data[:] = 0
def move(self, action): self.model.hfield_data[:] = 1
"""
MAZE = """
class Maze(gymnasium.Env):
    def __init__(self):
        self.inner = Mine()
        self.action_space, self.observation_space = self.inner.action_space, self.inner.observation_space
        self.reset, self.step = self.inner.reset, self.inner.step
"""


def own_env(**flags):
    return make_dataset.env_of(arguments(image_size=64, **flags))


def first_frame(**flags):
    with own_env(**flags) as env:
        return env.reset(seed=0)[0]


@pytest.mark.parametrize(
    "obstacle",
    [
        '<geom type="box" pos="0 -2 1" size=".5 .5 .5"/>',  # around the camera
        '<geom type="box" pos="0 -1 1" size="2 .01 1" rgba="1 1 1 .15"/>',
        '<body pos="0 -1 1"><freejoint/><geom type="box" size="2 .01 1" rgba="1 1 1 .15"/></body>',
    ],
)
def test_what_the_camera_sees_through_hides_neither_the_mask_nor_the_clip(obstacle):
    write()
    plain = first_frame()
    write(SCENE + obstacle)
    behind = first_frame()
    np.testing.assert_array_equal(behind["distractor/mask"], plain["distractor/mask"])
    clips = [each["distractor/observation"][~plain["distractor/mask"]].ravel() for each in (plain, behind)]
    assert np.corrcoef(*clips)[0, 1] > 0.9
    if "freejoint" in obstacle:
        assert behind["clean/object"].mean() > 0.5 and not (behind["clean/object"] & behind["clean/mask"]).any()


@pytest.mark.parametrize(
    ("world", "rest", "kind", "agent"),
    [
        (FLOOR + CAMERA + block(FLEX), MOTORS, "mask", "block"),
        (SCENE + FLEX, MOTORS, "object", "block"),
        (FLOOR + CAMERA + ANCHOR + block('<site name="hook"/>'), WINCH, "mask", "block"),
        (SCENE + PADDLE, MOTORS, "object", "block"),
        (SCENE + PADDLE, "", "mask", "paddle"),
        (SCENE + PADDLE, '<equality><weld body1="paddle" body2="block"/></equality>', "mask", "block, paddle"),
    ],
    ids=["soft finger", "cloth", "cable", "moving obstacle", "mocap hand", "hand with a tool"],
)
def test_flexes_cables_and_mocap_bodies_are_in_a_mask(world, rest, kind, agent):
    write(world, rest)
    with own_env() as env:
        frame = env.reset(seed=0)[0]
        assert env.describe().startswith(f"--agent: {agent} (")
    green = colored(frame["clean/observation"], 1)
    assert green.sum() > 20 and frame[f"clean/{kind}"][green].mean() > 0.95


@pytest.mark.parametrize(
    ("geom", "asset", "methods"),
    [
        (BOARD, TEXTURE, PAINT),
        (f'<geom type="mesh" mesh="tip" pos="0 .8 .6" {GREEN}/>', MESH, GROW),
        (f'<geom type="hfield" hfield="hill" pos="0 .8 0" {GREEN}/>', HILL, RISE),
    ],
    ids=["texture", "mesh", "height field"],
)
def test_assets_are_drawn_as_they_are_in_each_frame(geom, asset, methods):
    write(SCENE + geom + '<light pos="0 -3 .5" dir="0 1 0"/>', MOTORS + asset, methods)
    with own_env() as env:
        for seed in range(2):
            before, after = env.reset(seed=seed)[0], env.step(np.zeros(2))[0]
            assert colored(before["clean/observation"], 1).sum() + 30 < colored(after["clean/observation"], 1).sum()


def test_a_large_asset_may_change_at_a_reset_but_not_during_an_episode(monkeypatch):
    monkeypatch.setattr(assets, "STEP_BYTES", 100)
    write(SCENE + BOARD, MOTORS + TEXTURE, "")
    with own_env() as env:
        env.reset(seed=0)
        env._env.unwrapped.begin = lambda: env.model.tex_data[1::3].fill(255)
        assert colored(play(env, expert_for(env, "random"), 0)["clean/observation"], 1).any((1, 2)).all()
    write(SCENE + BOARD, MOTORS + TEXTURE, PAINT)
    with own_env() as env, pytest.raises(UserError, match="texture board changes during an episode"):
        play(env, expert_for(env, "random"), 0)


@pytest.mark.parametrize(
    ("inside", "settings", "camera"),
    [
        ('<camera name="chase" mode="track" pos="0 -2 1" xyaxes="1 0 0 0 .5 1"/>', {"distance": 4}, "chase"),
        ("", {"trackbodyid": 1, "distance": 2}, "block 2 90 -45"),
    ],
)
def test_the_camera_and_time_step_of_an_inner_environment_count_and_follow_at_once(inside, settings, camera):
    options = f"options = {{'default_camera_config': {settings}}}"
    write(FLOOR + CAMERA + block(inside), methods=options, entry="Maze", after=MAZE)
    with own_env(episode_length=99) as env:
        assert f"--camera: {camera} (others: side)" in env.describe() and env.step_seconds == pytest.approx(0.04)
        first = env.reset(seed=0)[0]
        for _ in range(60):
            env.step(np.array([1.0, 0]), draw=False)
        assert env.state[0] > 2 and (env.step(np.zeros(2))[0]["clean/mask"] != first["clean/mask"]).sum() < 5


def test_a_marker_that_is_welded_by_sites_is_hidden_except_in_earlier_datasets():
    marker = PADDLE.replace("<geom", '<site name="grip"/><geom contype="0" conaffinity="0"')
    weld = '<equality><weld site1="hook" site2="grip"/></equality>'
    write(FLOOR + CAMERA + block('<site name="hook"/>') + marker, MOTORS + weld)
    for version, is_drawn in ((2, False), (1, True)):
        with make_dataset.env_of(arguments(), version=version) as env:
            assert colored(env.reset(seed=0)[0]["clean/observation"], 1).any() == is_drawn


@pytest.mark.parametrize(
    ("method", "cause"), [("__init__", " does not start"), ("begin", ": reset fails"), ("reward", ": step fails")]
)
def test_an_environment_that_raises_gives_its_file_and_line(method, cause):
    write(methods=f"def {method}(self): 1 / 0")
    with pytest.raises(UserError, match=rf"Mine-v0{cause} in .*my_env\.py, line \d+ \(ZeroDivisionError"):
        baseline_scores(own_env(renders=()), seed=0)


def test_a_reward_may_be_an_array_of_one_number():
    write(methods="reward = lambda self: np.ones(1)")
    assert baseline_scores(own_env(renders=()), seed=0)["zero_actions"]["return"] == 6


def test_an_environment_leaves_the_callers_global_generator_alone():
    write(methods="def begin(self): self.data.qpos[0] = np.random.random()")
    np.random.seed(3)
    starts = [first_frame(renders=())["state"][0] for _ in range(2)]
    assert starts[0] == starts[1] and np.random.random() == np.random.RandomState(3).random()


def test_an_expert_of_the_control_suite_reads_the_state_by_name_or_as_a_vector():
    env = make_env("walker-walk", renders=())
    vector, state = env.reset(seed=0)[0]["state"], env.state
    own = env._env.task.get_observation(env._env.physics)
    assert [*state.keys()] == [*own] == ["orientations", "height", "velocity"] and state["height"] == own["height"]
    assert "height" in state and "width" not in state and vector[0] in state
    np.testing.assert_array_equal(state, vector, strict=True)
    assert state[0] == np.float32(own["height"]) and isinstance(state.sum(), np.float32)
    assert type(vector) is type(state[1:]) is type(2 * state) is np.ndarray


def test_a_repeated_action_is_one_transition_with_the_sum_of_its_rewards():
    single, double = (make_env("cartpole-swingup", renders=(), action_repeat=repeat) for repeat in (1, 2))
    one, two = (play(env, lambda state: np.ones(1, np.float32), seed=0) for env in (single, double))
    np.testing.assert_array_equal(two["state"], one["state"][::2])
    np.testing.assert_allclose(two["reward"][:-1], one["reward"][:-1].reshape(500, 2).sum(1), rtol=1e-6)


def test_zero_actions_are_zero_in_the_tasks_own_units():
    write(rest=MOTORS.replace("-1 1", "-1 3"), methods="reward = lambda self: self.data.ctrl[0]")
    scores = baseline_scores(own_env(renders=()), seed=0)
    assert scores["zero_actions"]["return"] == 0 and scores["random_actions"]["return"] == pytest.approx(6, abs=2)


def test_a_package_that_ours_hides_is_named():
    Path("theirs/common").mkdir(parents=True)
    Path("theirs/common/__init__.py").touch()
    Path("theirs/expert.py").write_text("from common.world_model import act")
    with pytest.raises(UserError, match=r"hides .*theirs/common/__init__.py.* of the same name"):
        expert_for(make_env("cartpole-swingup", renders=()), "theirs/expert.py")


def test_a_simulators_import_keeps_the_variables_that_it_sets(monkeypatch):
    monkeypatch.setattr(os, "environ", {"MUJOCO_GL": "osmesa"})
    Path("simulator.py").write_text("import os\nos.environ['SEEN'] = os.environ['MUJOCO_GL']")
    sys.path.append(os.getcwd())
    import_simulator("simulator")
    assert os.environ == {"MUJOCO_GL": "osmesa", "SEEN": "disable"}
