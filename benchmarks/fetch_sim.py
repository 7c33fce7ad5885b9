"""Gymnasium-Robotics' Fetch robot before a fixed camera, with scripted experts and random play.

Physics, placements, colors and the test of success are the environment's. Placements that begin solved are skipped.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, cast

import gymnasium
import numpy as np

from common.cli import UserError
from common.sim.rendering import Offscreen

ENVS = {"push": "FetchPush-v4", "pick-and-place": "FetchPickAndPlace-v4"}
COLUMNS = ["dx", "dy", "dz", "gripper"]
SIZE = 128
STEPS = 120  # the environment's own limit of 50 is too short at this speed
SPEED = 0.3  # of the demonstrations, in the units of an action

# The camera faces the robot from 30 degrees above. Pick-and-place lifts the block by up to 45 cm.
ROTATION = np.array([[0, -1 / 2, 3**0.5 / 2], [1, 0, 0], [0, 3**0.5 / 2, 1 / 2]])
QUARTER_TURN = np.array([[0, -1, 0], [1, 0, 0], [0, 0, 1]])  # to a second camera, at the robot's left
LOOK_AT = {"push": (1.33, 0.75, 0.46), "pick-and-place": (1.33, 0.75, 0.62)}
DISTANCE = {"push": 0.8, "pick-and-place": 1.0}


@dataclass(frozen=True)
class State:
    """Positions, and the gap between the fingers, in meters."""

    gripper: np.ndarray
    block: np.ndarray
    goal: np.ndarray
    gap: float


@dataclass
class Episode:
    frames: list[np.ndarray] = field(default_factory=list)
    actions: list[np.ndarray] = field(default_factory=list)
    success: bool = False


Actor = Callable[[np.ndarray, State], np.ndarray]  # a frame and the state to an action


class Simulator:
    """With two views, a frame holds that of the front above that of the side: (2 SIZE, SIZE, 3)."""

    def __init__(self, task: str, views: int = 1) -> None:
        try:
            import gymnasium_robotics  # only here: nothing else needs it
        except ModuleNotFoundError as error:
            raise UserError("the Fetch benchmark needs: pip install gymnasium-robotics==1.4.2") from error
        gymnasium.register_envs(gymnasium_robotics)
        self.env = cast(Any, gymnasium.make(ENVS[task]).unwrapped)
        model = self.env.model
        # The environment draws a crosshair at the commanded position, which would give the action away.
        model.geom_rgba[model.geom_bodyid == model.body("robot0:mocap").id, 3] = 0
        self.camera = model.camera("external_camera_0").id
        model.cam_fovy[self.camera] = 45
        self.position = np.array(LOOK_AT[task]) + DISTANCE[task] * ROTATION[:, 2]
        side = np.array(LOOK_AT[task]) + DISTANCE[task] * QUARTER_TURN @ ROTATION[:, 2]
        self.views = [(self.position, ROTATION), (side, QUARTER_TURN @ ROTATION)][:views]
        self.offscreen = Offscreen({"scene": model}, self.env.data, self.camera, size=SIZE, quality="smooth")

    def render(self) -> np.ndarray:
        self.env._render_callback()  # moves the goal's marker
        views = []
        for position, rotation in self.views:
            self.env.data.cam_xpos[self.camera] = position
            self.env.data.cam_xmat[self.camera] = rotation.ravel()
            views.append(self.offscreen.draw("scene")[::-1].copy())
        return np.concatenate(views)

    def episodes(self, first_seed: int, new_actor: Callable[[int], Actor]) -> Iterator[Episode]:
        """Endless episodes, each of the actor that `new_actor` gives for its seed. They end at their first success."""
        for seed in itertools.count(first_seed):
            observation, _ = self.env.reset(seed=seed)
            if self.env._is_success(observation["achieved_goal"], observation["desired_goal"]):
                continue
            act = new_actor(seed)
            episode = Episode([self.render()])
            while not episode.success and len(episode.actions) < STEPS:
                values = observation["observation"]
                state = State(values[:3], values[3:6], self.env.goal, values[9:11].sum())
                episode.actions.append(act(episode.frames[-1], state))
                observation, *_, info = self.env.step(episode.actions[-1])
                episode.frames.append(self.render())
                episode.success = bool(info["is_success"])
            yield episode

    def close(self) -> None:
        self.offscreen.close()
        self.env.close()


def limited(move: np.ndarray) -> np.ndarray:
    return move * SPEED / max(SPEED, float(np.linalg.norm(move)))


def push(frame: np.ndarray, state: State) -> np.ndarray:
    """A smooth function of the state: hop over the block, come down behind it, and push."""
    ahead = (state.goal - state.block)[:2] / np.linalg.norm((state.goal - state.block)[:2])
    offset = (state.gripper - state.block)[:2]
    along = offset @ ahead
    aside = np.linalg.norm(offset - along * ahead)
    is_behind = np.clip((-along - 0.015) / 0.015, 0, 1)
    is_aligned = is_behind * np.clip((0.035 - aside) / 0.02, 0, 1)
    is_clear = is_behind * np.clip((0.06 - aside) / 0.025, 0, 1)
    height = state.gripper[2] - state.block[2]
    pushes = is_aligned * np.clip((0.035 - height) / 0.02, 0, 1)

    move = limited(-15 * (offset + ahead * (0.07 - 0.06 * pushes)) - 10 * pushes * (offset - along * ahead))
    move *= max(is_clear, np.clip((height - 0.01) / 0.04, 0, 1))  # rise before crossing the block
    rise = np.clip(15 * (0.07 * (1 - is_clear) - height), -SPEED, SPEED)
    return np.array([*move, rise, 0])


def pick_and_place(frame: np.ndarray, state: State) -> np.ndarray:
    """Come down on the block with open fingers, close them, and carry it to the goal."""
    offset = state.block - state.gripper
    distance = np.linalg.norm(offset)
    if distance < 0.025 and state.gap < 0.052:
        return np.append(limited(15 * (state.goal - state.block)), -1)
    offset[2] += min(0.07, 2 * float(np.linalg.norm(offset[:2])))
    return np.append(limited(15 * offset), -1 if distance < 0.012 else 1)


EXPERTS = {"push": push, "pick-and-place": pick_and_place}


class RandomPlay:
    """Moves the gripper from one random point above the table to the next. Where the fingers can, they move too."""

    def __init__(self, task: str, seed: int) -> None:
        self.rng = np.random.default_rng(seed)
        self.has_fingers = task != "push"
        self.steps = 0

    def __call__(self, frame: np.ndarray, state: State) -> np.ndarray:
        if not self.steps:
            self.target = self.rng.uniform((1.12, 0.52, 0.41), (1.56, 0.98, 0.85 if self.has_fingers else 0.52))
            self.grip = self.rng.choice([-1, 1]) if self.has_fingers else 0
            self.steps = int(self.rng.integers(8, 21))
        self.steps -= 1
        return np.append((15 * (self.target - state.gripper)).clip(-SPEED, SPEED), self.grip)
