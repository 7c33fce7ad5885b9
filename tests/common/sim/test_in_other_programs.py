"""Our environments beside other renderers, in other threads, and with a careless caller."""

import copy
import gc
import multiprocessing
import os
import pickle
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import gymnasium
import numpy as np
import pytest
from checkout import ROOT

from common.cli import UserError
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env

SMALL = {"quality": "fast", "image_size": 32}
SUITES = ["cheetah-run", "push", "Hopper-v5"]
OURS = """
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env

ours = make_env("cheetah-run", quality="fast", distractors=DistractorConfig("synthetic", num_videos=1))
frames["ours"] = lambda: ours.reset(seed=0)[0]["distractor/observation"]
first["ours"] = frames["ours"]()
"""
THEIRS = """
import mujoco
from dm_control import suite

physics = suite.load("walker", "walk").physics
frames["dm_control"] = lambda: physics.render(32, 32, camera_id=0).copy()
first["dm_control"] = frames["dm_control"]()
"""
RENDERER = """
import mujoco

model = mujoco.MjModel.from_xml_string('<mujoco><worldbody><geom size="1"/></worldbody></mujoco>')
data, renderer = mujoco.MjData(model), mujoco.Renderer(model, 32, 32)
mujoco.mj_forward(model, data)
renderer.update_scene(data)
frames["renderer"] = renderer.render
first["renderer"] = frames["renderer"]()
"""
COMPARE = """
def compare():
    for name in [*frames] * 2:
        assert first[name].std() > 5 and (frames[name]() == first[name]).all(), name

compare()
if "renderer" in frames:  # it frees its textures in whatever context is current
    frames.pop("renderer"), frames["ours"](), renderer.close()
    compare()
frames.pop("ours"), ours.close()
compare()
ours.reset()  # it stays open until the end
"""


def small_env(name):
    return make_env(name, distractors=DistractorConfig("synthetic", num_videos=1), **SMALL)


def play(env):
    env.reset(seed=0)
    return env.step(np.ones(env.action_space.shape, np.float32))[0]["distractor/observation"]


@pytest.mark.slow
@pytest.mark.parametrize("other", [THEIRS, RENDERER], ids=["dm_control", "renderer"])
@pytest.mark.parametrize("is_ours_first", [True, False])
def test_other_renderers_share_the_process(other, is_ours_first):
    program = "frames, first = {}, {}" + (OURS + other if is_ours_first else other + OURS) + COMPARE
    variables = os.environ | {"MUJOCO_GL": "egl"}
    ended = subprocess.run([sys.executable, "-c", program], cwd=ROOT, env=variables, capture_output=True, text=True)
    assert ended.returncode == 0 and not ended.stderr, ended.stderr


def test_any_thread_can_make_step_and_close_an_environment():
    with ThreadPoolExecutor(2) as pool:
        envs = list(pool.map(small_env, ["cheetah-run", "Hopper-v5"]))
        expected = list(map(play, envs))
        np.testing.assert_array_equal(list(pool.map(play, envs)), expected)
        list(pool.map(lambda env: env.close(), envs))
    np.testing.assert_array_equal(list(map(play, envs)), expected)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_an_environment_from_before_a_fork_refuses_and_does_not_hang():
    with small_env("Hopper-v5") as env:
        env.reset(seed=0)
        child = multiprocessing.get_context("fork").Process(target=env.reset, daemon=True)
        child.start()
        child.join(60)
    assert child.exitcode == 1


@pytest.mark.parametrize("name", SUITES)
def test_a_dropped_environment_is_freed_with_its_opengl(name):
    env = small_env(name)
    play(env)
    thread, physics = env._offscreen.thread.thread, weakref.ref(env._env)
    del env
    thread.join(60)  # without the garbage collector, which does not know how much memory OpenGL holds
    gc.collect()
    assert thread not in threading.enumerate() and physics() is None


@pytest.mark.parametrize("name", SUITES)
def test_copies_and_bad_actions_are_refused(name):
    env = make_env(name, renders=())
    env.reset(seed=0)
    for duplicate in (copy.copy, copy.deepcopy, pickle.dumps):
        with pytest.raises(UserError, match="cannot be copied"):
            duplicate(env)
    good, pose = np.zeros(env.action_space.shape), env.data.qpos.copy()
    for action in (0.0, [0.0], good[1:], good[None], [*good, 0], None, good + np.nan, good + np.inf):
        with pytest.raises(UserError, match="takes finite actions of the shape"):
            env.step(action)
    assert (env.data.qpos == pose).all()
    env.step(good.tolist())


@pytest.mark.parametrize(("name", "fps"), [("cheetah-run", 100), ("walker-run", 40), ("push", 80)])
def test_render_fps_is_the_rate_of_steps(name, fps):
    assert gymnasium.make(f"masklam/{name}-v0", distractors=False).metadata["render_fps"] == fps
