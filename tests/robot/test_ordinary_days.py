"""From videos of a drawn arm to exported actions and a driving policy, after what an ordinary day changes."""

from pathlib import Path

import drawn_arm
import numpy as np
import pandas as pd
import pytest
import tyro
from pose_code import pose_code_only

import import_data
from robots import keypoint_policy, label_actions
from trained.control import Controller

pytestmark = pytest.mark.slow

FIRST = "videos day1 --size 32 --masks day1-masks --actions day1-actions"
RUN = "runs/keypoint_policy/d/v/seed1"


@pytest.fixture
def cases(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return drawn_arm


@pytest.fixture
def small_search(monkeypatch):
    monkeypatch.setattr(label_actions, "BLURS", (1 / 8, 1 / 16))
    monkeypatch.setattr(label_actions, "OFFSETS", label_actions.OFFSETS[:2])
    with pose_code_only():
        yield


def bring(flags):
    import_data.main(tyro.cli(import_data.Source, args=f"{flags} --name d --workers 1".split()))


def second_day_errors():
    """The RMSE in degrees of the second day's exported shoulder and elbow angles."""
    bring(FIRST)
    bring("videos day2 --add --masks day2-masks")
    label_actions.main(label_actions.Args("d", export=Path("inferred")))
    errors = [
        (pd.read_csv(Path("inferred", path.name)) - pd.read_csv(path))[["shoulder", "elbow"]].dropna()
        for path in Path("day2-truth").iterdir()
    ]
    return np.sqrt(np.square(pd.concat(errors)).mean()).to_numpy()


def train():
    label_actions.main(label_actions.Args("d", code_updates=300))
    keypoint_policy.main(keypoint_policy.Args(env="d", variant="v", keypoints_updates=400, policy_updates=2000))


@pytest.mark.usefixtures("small_search")
@pytest.mark.parametrize("case", ["camera_bumped", "darker_day"])
def test_the_second_day_gets_the_actions_that_it_would_have_without_the_change(cases, case, capsys):
    getattr(cases, case)(Path())
    errors = second_day_errors()
    assert "warning" not in capsys.readouterr().out
    assert (errors < [1.9, 7.5]).all()  # unchanged, 1.2 and 6.0


@pytest.mark.usefixtures("small_search")
def test_another_aspect_ratio_is_named(cases, capsys):
    cases.other_aspect_ratio(Path())
    assert np.isfinite(second_day_errors()).all()  # their actions are still exported
    (warning,) = (line for line in capsys.readouterr().out.splitlines() if "the scene differs" in line)
    assert all(f"later{number}" in warning for number in range(4)) and "take" not in warning
    assert "96 by 72, 96 by 54" in warning


@pytest.mark.usefixtures("small_search")
def test_a_log_of_joint_states_is_said_to_hold_no_motion(cases, capsys):
    cases.action_is_state(Path())
    bring(FIRST)
    label_actions.main(label_actions.Args("d"))
    keypoint_policy.main(keypoint_policy.Args(env="d", actions="true", keypoints_updates=1, policy_updates=1))
    lines = capsys.readouterr().out.splitlines()
    assert sum("hold no motion" in line and "--action-shift that is larger by 1" in line for line in lines) == 3
    assert "hold no motion" in lines[-1]
    assert list(Path("runs").glob("keypoint_policy/d/*/seed1/policy*.pt"))  # the warning stops nothing


def test_a_policy_starts_although_the_demonstrations_wait_and_holds_still_at_the_goal(cases, capsys):
    cases.idle_start(Path())
    bring(FIRST)
    train()
    assert "in which the agent waits" in capsys.readouterr().out
    assert cases.reached(RUN) >= 9  # after 100 steps, of which 20 lead there

    controller, reached = Controller(RUN), 0
    for seed in range(1000, 1010):
        goal, pose = cases.reach(seed, 0)[0], cases.REST
        controller.reset()
        for _ in range(60):
            pose = controller(cases.draw(pose, goal=goal, shift=3, zoom=1.04, gain=(0.7, 0.8, 0.9))[0])
        reached += np.linalg.norm(cases.joints_of(pose)[2] - cases.joints_of(goal)[2]) < 4
    assert reached >= 8


def test_shifted_joint_states_give_a_policy_that_moves(cases, capsys):
    cases.action_is_state(Path())
    bring(f"{FIRST} --action-shift 1")
    train()
    assert "hold no motion" not in capsys.readouterr().out
    assert cases.reached(RUN) >= 9
