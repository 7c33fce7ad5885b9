"""The tasks: their names, lengths and, of the paper's fourteen, its reference numbers."""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

import gymnasium

from common.cli import UserError


@dataclass(frozen=True)
class Task:
    """What is fixed about a task; everything else is an option of `common.sim.envs.make_env`."""

    name: str
    suite: Literal["dcs", "dmw", "gym"]
    max_steps: int = 1000
    """transitions per episode, at most"""
    image_size: int = 64
    """height and width of a frame in pixels"""
    expert_score: float | None = None
    """the paper's expert: mean return (Control Suite) or success rate (Meta-World); None: not a task of the paper"""
    action_variance: float | None = None
    """of the paper's expert, mean over the dimensions"""
    floor_alpha: float = 0.3
    """opacity of the floor in the distractor render, so that the background shows through"""

    def steps(self, action_repeat: int = 1) -> int:
        """The transitions of a whole episode in which each action is repeated so many times."""
        return -(-self.max_steps // action_repeat)

    def paper_score(self, rollouts: Mapping[str, Any]) -> float | None:
        """A policy's score as the paper's tables have it: the return over the expert's, or the success rate itself."""
        if self.expert_score is None:
            return None
        return rollouts["success_rate"] if self.suite == "dmw" else rollouts["return"] / self.expert_score


def _dcs(name: str, score: float | None = None, variance: float | None = None) -> Task:
    alpha = FLOOR_ALPHA.get(name.partition("-")[0], Task.floor_alpha)
    return Task(name, "dcs", expert_score=score, action_variance=variance, floor_alpha=alpha)


def _dmw(name: str, score: float | None = None, variance: float | None = None) -> Task:
    return Task(name, "dmw", 500, 128, score, variance)


# The policies whose scores the dataset of an own task records in `baselines`, as the floor of every other score.
TRIVIAL_POLICIES = ("zero_actions", "random_actions")
FLOOR_ALPHA = {"cheetah": 1.0, "walker": 1.0, "hopper": 1.0, "reacher": 0.0}  # as in the Distracting Control Suite
# The Control Suite's other tasks. They are listed so that a name is known without importing the simulators.
OTHER_DCS = """
acrobot-swingup acrobot-swingup_sparse ball_in_cup-catch cartpole-balance cartpole-balance_sparse cartpole-swingup
cartpole-swingup_sparse cartpole-two_poles cartpole-three_poles dog-stand dog-walk dog-trot dog-run dog-fetch
finger-spin finger-turn_easy finger-turn_hard fish-upright fish-swim hopper-stand humanoid-stand humanoid-run
humanoid-run_pure_state humanoid_CMU-stand humanoid_CMU-walk humanoid_CMU-run lqr-lqr_2_1 lqr-lqr_6_2
manipulator-bring_ball manipulator-bring_peg manipulator-insert_ball manipulator-insert_peg pendulum-swingup
point_mass-easy point_mass-hard quadruped-walk quadruped-run quadruped-escape quadruped-fetch reacher-easy reacher-hard
stacker-stack_2 stacker-stack_4 swimmer-swimmer6 swimmer-swimmer15 walker-stand walker-walk
""".split()
# Meta-World's other forty.
OTHERS = """
assembly basketball bin-picking box-close button-press button-press-topdown-wall button-press-wall coffee-button
coffee-pull coffee-push dial-turn disassemble door-close door-lock door-unlock faucet-close faucet-open hammer
hand-insert handle-press handle-press-side handle-pull handle-pull-side lever-pull peg-unplug-side pick-out-of-hole
pick-place-wall plate-slide plate-slide-back plate-slide-back-side plate-slide-side push-back push-wall reach-wall
shelf-place soccer stick-pull stick-push sweep sweep-into
""".split()


# The tasks for which the project has experts and tuned presets.
TASKS: dict[str, Task] = {
    task.name: task
    for task in (
        _dcs("cheetah-run", 837.67, 0.6787),
        _dcs("walker-run", 738.37, 0.6729),
        _dcs("hopper-hop", 307.33, 0.7454),
        _dcs("humanoid-walk", 616.52, 0.4221),
        _dmw("reach", 1.0, 0.0372),
        _dmw("push", 1.0, 0.1311),
        _dmw("pick-place", 1.0, 0.2286),
        _dmw("door-open", 0.917, 0.4266),
        _dmw("drawer-open", 1.0, 0.1483),
        _dmw("drawer-close", 1.0, 0.2466),
        _dmw("button-press-topdown", 1.0, 0.2085),
        _dmw("peg-insert-side", 0.772, 0.2497),
        _dmw("window-open", 1.0, 0.2979),
        _dmw("window-close", 1.0, 0.365),
        *map(_dmw, OTHERS),
    )
}
NAMED_TASKS = TASKS | {name: _dcs(name) for name in OTHER_DCS}  # all but Gymnasium's


def gymnasium_specs() -> dict[str, Any]:
    """Gymnasium's EnvSpecs by their ids without a namespace. Of two alike, the later one counts: it is the user's.

    `gymnasium.make` must get a spec, since it would import the module of a name such as `module:id`.
    """
    copies = ("masklam", "phys2d", "tabular")  # our own ids, and Gymnasium's versions for JAX
    return {key.rpartition("/")[2]: spec for key, spec in gymnasium.registry.items() if spec.namespace not in copies}


def get_task(name: str) -> Task:
    """The task called `name`; UserError with those of similar names if there is none."""
    if name in NAMED_TASKS:
        return NAMED_TASKS[name]
    if spec := gymnasium_specs().get(name):
        return Task(name, "gym", spec.max_episode_steps or Task.max_steps)
    close = difflib.get_close_matches(name, [*NAMED_TASKS, *gymnasium_specs()])
    hint = f"; did you mean {' or '.join(close)}?" if close else "."
    ways = "Your own environment needs --env-module (docs/tasks.md). Videos: import_data.py"
    raise UserError(f"{name} is no data set and no task{hint} common/tasks.py lists the tasks. {ways}")


def has_own_expert(meta: Mapping[str, Any]) -> bool:
    """Whether make_dataset.py played a user's file or random actions, as it must on a task that TASKS lacks."""
    return meta.get("expert") == "random" or str(meta.get("expert")).endswith(".py")


def rollout_steps(env: str, meta: Mapping[str, Any]) -> int:
    """The usual length of a rollout: the paper's, or else that of the expert to which its score is relative."""
    return TASKS[env].steps(meta.get("action_repeat", 1)) if env in TASKS else meta["episode_length"]


def is_meta_world(name: str) -> bool:
    """Whether a data set's name is that of a Meta-World task."""
    return name in TASKS and TASKS[name].suite == "dmw"


def has_paper_episodes(env: str, meta: Mapping[str, Any]) -> bool:
    """Whether a dataset's episodes are like the paper's: of full length, and with an undisturbed expert.

    Those of Meta-World end on success, long before any preset's limit.
    """
    if meta.get("action_noise") or meta.get("pushes") or meta.get("expert") == "play" or has_own_expert(meta):
        return False
    if meta.get("action_repeat", 1) > 1:
        return False
    task = TASKS[env]
    return task.suite == "dmw" or meta.get("episode_length", task.max_steps) == task.max_steps


def needs_paper_episodes(env: str, meta: Mapping[str, Any]) -> bool:
    """Whether a probe must render episodes of its own to compare with the paper. It can on the Control Suite."""
    is_comparable = env in TASKS and TASKS[env].suite == "dcs" and meta.get("action_repeat", 1) == 1
    return is_comparable and not has_paper_episodes(env, meta)
