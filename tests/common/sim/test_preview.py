"""The look at a few episodes before a dataset is begun: what it refuses, what it warns of, and what it lets pass."""

from pathlib import Path

import pytest
from own_tasks import CAMERA, FLOOR, MOTORS, SCENE, arguments, block, in_empty_folder, write  # noqa: F401

import make_dataset
from common.cli import UserError
from common.tasks import TASKS

AHEAD = "import random\nact = lambda state: [1, random.uniform(-0.1, 0.1)]"
HOME = "act = lambda state: 0.3 - state[:2]"
TABLE = '<geom type="box" pos="0 0 -.1" size="3 3 .1"/><camera pos="0 0 1.5"/>'
FOLLOWER = '<camera name="behind" mode="trackcom" pos="0 -1.5 1.5" xyaxes="1 0 0 0 1 1"/>'
CRUMB = '<body name="crumb" pos=".5 0 .1"><freejoint/><geom size=".01"/></body>'
MARKER = '<body name="hand" mocap="true" pos="0 0 .6"><geom size=".1" contype="0" conaffinity="0"/></body>'
WELD = '<equality><weld body1="hand" body2="block" solref="1 1"/></equality>'
NO_NOISE = "begin = lambda self: None"
UNSEEDED = "def begin(self): self.data.qpos[0] = np.random.default_rng().random()"
COUNTING = "count = 0\ndef begin(self): self.count += 1; self.data.qpos[0] = self.count / 100"
RECOLORED = "def begin(self): self.model.geom_rgba[1, :3] = np.random.default_rng().random(3)"
DRIFTING_CAMERA = "def begin(self): self.model.cam_pos[0, 0] += self.np_random.uniform(0, 0.03)"
TWO_STARTS = "def begin(self): self.data.qpos[0] = self.np_random.integers(2) / 10"
GLOBAL_NOISE = """
def begin(self): self.data.qpos[0] = np.random.uniform(-0.2, 0.2)
def move(self, action): self.do_simulation(action + np.random.normal(0, 0.1, 2), 20)
def reset(self, *, seed, options=None):
    np.random.RandomState(seed)
    return super().reset(seed=seed)
"""


def preview(task, expert, **flags):
    write(**task)
    Path("expert.py").write_text(expert or "")
    return make_dataset.preview_task(arguments(expert="expert.py" if expert else "random", **flags))


@pytest.mark.parametrize(
    ("task", "expert", "flags", "message"),
    [
        ({}, AHEAD, {"episode_length": 60}, "mask is empty in .* --camera BODY"),
        ({"world": TABLE + block()}, None, {}, "distractor does not show.* --renders clean"),
        ({"methods": NO_NOISE}, HOME, {}, "All episodes are the same, .* --action-noise"),
        ({"methods": NO_NOISE, "rest": MOTORS.replace('"10"', '"0"')}, None, {}, "the actions move nothing"),
        ({"methods": UNSEEDED}, None, {}, r"same seed gives other episodes of Mine-v0: state\[0\]"),
        ({"methods": COUNTING}, None, {}, "same seed gives other episodes of Mine-v0"),
        ({"methods": RECOLORED}, None, {}, "same seed gives other episodes .* pixels of the first frame"),
        ({"methods": DRIFTING_CAMERA}, None, {}, "same seed gives other episodes .* pixels of the first frame"),
        ({"methods": "reward = lambda self: np.nan if self.data.time > 0.1 else 1"}, None, {}, "reward nan at step 2"),
        ({}, "import numpy\nact = lambda _: numpy.random.default_rng().random(2)", {}, r"expert's .* reset\(seed\)"),
        ({"rest": MOTORS.replace('ctrlrange="-1 1"', "", 1)}, None, {}, r"actions \[0\] .* no range.* ctrlrange"),
    ],
)
def test_a_useless_dataset_is_refused_with_its_cause(task, expert, flags, message):
    with pytest.raises(UserError, match=message):
        preview(task, expert, **flags)


@pytest.mark.parametrize(
    ("task", "expert", "flags", "message"),
    [
        ({"world": FLOOR + CAMERA + block(size=0.05)}, None, {}, "the agent has only"),
        ({"world": SCENE + CRUMB}, None, {}, "pixels in most frames: crumb"),
        ({"world": FLOOR + block(FOLLOWER)}, AHEAD, {"episode_length": 150}, "show no floor"),
        ({"world": SCENE + MARKER, "rest": MOTORS + WELD}, None, {}, "mocap body hand is not drawn"),
        ({"methods": TWO_STARTS}, HOME, {}, "only 2 of 12 episodes differ"),
        ({}, "act = lambda state: [0.1, 0]", {}, "action never changes"),
    ],
)
def test_a_doubtful_dataset_gets_one_warning(task, expert, flags, message):
    (warning,) = preview(task, expert, **flags)
    assert message in warning


@pytest.mark.parametrize(
    ("task", "expert", "flags"),
    [
        ({}, AHEAD, {"episode_length": 60, "camera": ("block", "2", "90", "-45")}),
        ({"world": TABLE + block()}, None, {"renders": ("clean",)}),
        ({"methods": NO_NOISE}, HOME, {"action_noise": 0.1}),
        ({"methods": GLOBAL_NOISE}, "import numpy\nact = lambda state: numpy.random.uniform(-1, 1, 2)", {}),
        ({}, "import numpy, torch\nreset = numpy.random.seed\nact = lambda state: torch.rand(2)", {}),
        ({}, "t = 0\ndef act(state):\n    global t\n    t += 1\n    return [t % 5 / 9, 0]", {}),
    ],
)
def test_the_advised_flags_and_seeded_global_state_pass_without_a_word(task, expert, flags):
    assert preview(task, expert, **flags) == []


@pytest.mark.slow
@pytest.mark.parametrize("env", [name for name, task in TASKS.items() if task.expert_score])
def test_the_papers_tasks_pass_without_a_word(env):
    usual = make_dataset.defaults(env, quick=False, laptop=True)
    args = arguments(env, expert=usual.expert, image_size=usual.image_size, quality="draft", episode_length=30)
    assert make_dataset.preview_task(args) == []
