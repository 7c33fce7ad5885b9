"""A user's environment, Mine-v0 in my_env.py: a red block that two motors slide over a floor."""

import sys
import textwrap
from dataclasses import replace
from pathlib import Path

import gymnasium
import numpy as np
import pytest

import make_dataset

FLOOR = '<geom type="plane" size="3 3 1" rgba=".3 .3 .3 1"/>'
CAMERA = '<camera name="side" pos="0 -2 1" xyaxes="1 0 0 0 .4 1"/>'
MOTORS = "<actuator>{}</actuator>".format("".join(f'<motor joint="{x}" ctrlrange="-1 1" gear="10"/>' for x in "xy"))
SOURCE = """
from pathlib import Path

import gymnasium
import mujoco
import numpy as np
from gymnasium.envs.mujoco import MujocoEnv


class Mine(MujocoEnv):
    options = {}
    reward = lambda self: 1
    is_over = lambda self: False

    def __init__(self):
        super().__init__(str(Path(__file__).with_name("model.xml")), 20, None, **self.options)
        self.observation_space = gymnasium.spaces.Box(-np.inf, np.inf, self.state_vector().shape, float)
        if not self.model.nu:
            self.action_space = gymnasium.spaces.Box(-1, 1, (2,))

    def begin(self):
        self.data.qpos[:2] += self.np_random.uniform(-0.1, 0.1, 2)

    def move(self, action):
        self.do_simulation(action, self.frame_skip)

    def reset_model(self):
        self.begin()
        return self.state_vector()

    def step(self, action):
        self.move(action)
        return self.state_vector(), self.reward(), self.is_over(), False, {}

"""


def block(inside="", size=0.2, color="1 0 0 1"):
    joints = '<joint name="x" type="slide" axis="1 0 0" damping="10"/>'
    joints += '<joint name="y" type="slide" axis="0 1 0" damping="10"/>'
    geom = f'<geom type="box" size="{size} {size} {size}" mass="1" rgba="{color}"/>'
    return f'<body name="block" pos="0 0 .25">{joints}{geom}{inside}</body>'


SCENE = FLOOR + CAMERA + block()


def write(world=SCENE, rest=MOTORS, methods="", entry="Mine", after=""):
    """Writes the environment into the working folder, so that the next import finds this version."""
    Path("model.xml").write_text(f'<mujoco><worldbody><light pos="0 -1 3"/>{world}</worldbody>{rest}</mujoco>')
    methods = textwrap.indent(textwrap.dedent(methods), "    ")
    register = f'gymnasium.register("Mine-v0", lambda: {entry}())'
    Path("my_env.py").write_text("\n".join([SOURCE, methods, textwrap.dedent(after), register]))
    for compiled in Path("__pycache__").glob("*"):
        compiled.unlink()
    sys.modules.pop("my_env", None)
    gymnasium.registry.pop("Mine-v0", None)


def arguments(env="Mine-v0", **changes):
    """Of a dataset with three episodes in each split."""
    module = "my_env.py" if env == "Mine-v0" else None
    sizes = {"episode_length": 6, "train_transitions": 18, "test_transitions": 18, "image_size": 32, "num_videos": 1}
    usual = {"env_module": module, "expert": "random", "backgrounds": "synthetic", "quality": "fast", "workers": 1}
    return replace(make_dataset.Args(env, **sizes | usual), **changes)


def colored(frame, channel):
    """The pixels in which one of red, green and blue prevails."""
    frame = frame.astype(int)
    return frame[..., channel] > np.delete(frame, channel, -1).max(-1) + 40


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    make_dataset.make_player.cache_clear()
    yield
    gymnasium.registry.pop("Mine-v0", None)
