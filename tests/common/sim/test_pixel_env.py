"""The Gymnasium ids."""

import gymnasium
import numpy as np
import pytest
from gymnasium.utils.env_checker import check_env

from common.cli import UserError
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from common.tasks import TASKS

SMALL = {"quality": "draft", "image_size": 32}
DISTRACTORS = {"backgrounds": "synthetic", "num_videos": 1, "camera_scale": 0.3, "color_scale": 0.0}


def test_every_task_has_an_id_with_its_episode_length():
    assert all(gymnasium.spec(f"masklam/{name}-v0").max_episode_steps == task.max_steps for name, task in TASKS.items())


@pytest.mark.filterwarnings("error::UserWarning:gymnasium.utils.env_checker")
@pytest.mark.parametrize("task", ["cheetah-run", pytest.param("push", marks=pytest.mark.slow)])
def test_gymnasiums_checker_passes(task):
    with gymnasium.make(f"masklam/{task}-v0", masks=True, render_mode="rgb_array", **SMALL, **DISTRACTORS) as env:
        check_env(env.unwrapped)


@pytest.mark.parametrize("render", ["clean", "distractor"])
def test_frames_are_those_of_the_datasets_simulator(render):
    options = {"split": "test", "masks": True, **SMALL}
    own = {"distractors": render == "distractor", "render_mode": "rgb_array", "max_episode_steps": 2}
    with (
        gymnasium.make("masklam/hopper-hop-v0", **own, **options, **DISTRACTORS) as env,
        make_env("hopper-hop", renders=(render,), distractors=DistractorConfig(**DISTRACTORS), **options) as reference,
    ):
        env.reset(seed=4)
        reference.reset(seed=4)
        for is_last in (False, True):
            frame, _, _, truncated, info = env.step(np.ones(4, np.float32))
            expected = reference.step(np.ones(4, np.float32))[0]
            np.testing.assert_array_equal([frame, env.render()], [expected[f"{render}/observation"]] * 2)
            np.testing.assert_array_equal(info["mask"], expected[f"{render}/mask"])
            assert truncated == is_last


@pytest.mark.parametrize(
    "option", [{"split": "other"}, {"quality": "other"}, {"image_size": -8}, {"num_videos": -1}, {"camera_scale": 5}]
)
def test_a_wrong_option_is_refused(option):
    with pytest.raises(UserError, match=next(iter(option)).replace("_", ".")):
        gymnasium.make("masklam/cheetah-run-v0", backgrounds="synthetic", **option)
