"""What the environments of all suites share: spaces, seeds, actions, and the masks of agent and objects."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, ClassVar, NamedTuple, NoReturn

import gymnasium
import numpy as np

from common.cli import UserError
from common.sim import scene
from common.sim.assets import Assets
from common.sim.distractors import BackgroundPlayer, Clip, DistractorConfig, load_clips
from common.sim.rendering import Offscreen, Quality
from common.tasks import Task

# A dataset of an own task records this as `simulator_version`, and is resumed and rolled out as it was made.
# 1: the user's code gets seeds of 64 bits, the global generators are not seeded, the only following camera is `track`,
# back faces and translucent things hide what lies behind them, a marker that is welded by sites is drawn, and a
# camera's walk may end on the floor. The paper's tasks are the same in both versions.
VERSION = 2
OPAQUE = 0.8  # the opacity from which a thing hides what lies behind it
Step = tuple[Any, float, bool, bool, dict[str, Any]]  # state, reward, terminated, truncated, info


class Segments(NamedTuple):
    """What each pixel shows, as the number of a segment; 0 is the sky. Veils are translucent, and not the agent."""

    front: np.ndarray  # (H, W): the nearest thing
    solid: np.ndarray  # (H, W): the nearest thing that is no veil
    masked: np.ndarray  # (H, W): as `solid`, but with objects that are veils, unless the agent is behind them
    objects: list[tuple[int, int]]  # the (mjtObj, id) of each segment
    bodies: np.ndarray  # the body of each segment
    veils: dict[int, float]  # the opacity of each segment that is a veil


def flatten(state: Any) -> np.ndarray:
    """A state as a vector. The entries of a dict are in alphabetical order of their keys, as the experts expect."""
    if isinstance(state, dict):
        state = tuple(state[key] for key in sorted(state))
    return np.concatenate([*map(flatten, state)]) if isinstance(state, tuple) else np.array(state, np.float32).ravel()


@dataclass(eq=False, repr=False)
class DistractingEnv(gymnasium.Env):
    """An environment whose observation is a dict; `renders=()` is physics only and needs no OpenGL. Use `make_env`.

    Observation: `state` float32 (S,); for each render r `r/observation` uint8 (H, W, 3) and, with `masks`, `r/mask`
    bool (H, W), true on the agent. If anything else can be moved, `r/object` is true on that. Actions are clipped to
    [-1, 1], which stands for the task's `action_range`. `truncated` is true after `max_steps` steps. A task that knows
    success tells it in `info["success"]` after every step, and on Meta-World it sets `terminated`.

    `reset(seed=...)` fixes the physics and every distractor, whatever ran before in the same object. If there is a
    distractor render, its `info` has the number of the clip among the environment's `clips` as `background`.
    OpenGL starts at the first reset, so that a parent process can make the environment only to ask for its spaces.
    """

    task: Task
    split: str = "train"  # whose clips are shown
    renders: tuple[str, ...] = ("clean", "distractor")
    masks: bool = True
    quality: Quality = "full"  # it never changes the physics
    distractors: DistractorConfig = field(default_factory=DistractorConfig)
    image_size: int | None = None  # None: the task's
    max_steps: int | None = None  # None: the task's
    listed: tuple[str, ...] = ()  # see `load_clips`
    at_most: bool = False  # see `load_clips`
    # Control Suite: the standard deviation, in rad/s, of random changes of the rate at which the body pitches.
    pushes: float = 0.0
    camera: tuple[str, ...] = ()  # this and the next: see the flags of make_dataset.py
    agent: tuple[str, ...] = ()
    action_repeat: int = 1  # steps of the task in one of ours, whose rewards are added up
    version: int = VERSION

    _changing_assets: ClassVar[tuple[str, ...]] = ()  # the kinds of `Assets` that the suite's tasks may change

    # A suite's `_load` sets these.
    model: Any = field(init=False)  # MuJoCo's, to be read only
    data: Any = field(init=False)
    step_seconds: float = field(init=False)
    action_range: np.ndarray = field(init=False)  # (2, A): what -1 and 1 stand for
    view: Any = field(init=False)  # the MjvCamera

    def __post_init__(self) -> None:
        self.size = self.image_size or self.task.image_size
        self.max_steps = self.max_steps or self.task.steps(self.action_repeat)
        self._offscreen: Any = None
        self._moving: list[Any] = []  # what has to `step` with the physics
        self._steps = 0
        self.hidden_bodies: list[int] = []  # opaque mocap bodies that are taken for markers, and not drawn
        self._sees_through = self.version > 1 and self.task.suite != "dmw"
        state_dim = self._load()
        self.step_seconds *= self.action_repeat
        self._agent_bodies = scene.agent_bodies(self.model, self.agent)
        self.object_bodies = scene.physical_bodies(self.model) & ~self._agent_bodies
        self._owners = scene.owners(self.model, self._agent_bodies, self.object_bodies)
        self._distracting = "distractor" in self.renders
        self.clips: list[Clip] = []
        if self._distracting:
            self.clips = load_clips(self.distractors, self.task, self.split, self.size, self.listed, self.at_most)
        kinds = {"mask": self._agent_bodies, "object": self.object_bodies}
        self._masked = {name: bodies for name, bodies in kinds.items() if self.masks and bodies.any()}
        shape = (self.size, self.size)
        spaces: dict[str, gymnasium.Space] = {"state": gymnasium.spaces.Box(-np.inf, np.inf, (state_dim,), np.float32)}
        for render in self.renders:
            spaces[f"{render}/observation"] = gymnasium.spaces.Box(0, 255, (*shape, 3), np.uint8)
            for name in self._masked:
                spaces[f"{render}/{name}"] = gymnasium.spaces.Box(0, 1, shape, np.bool_)  # type: ignore[arg-type]
        self.observation_space = gymnasium.spaces.Dict(spaces)
        self.action_space = gymnasium.spaces.Box(-1, 1, self.action_range.shape[1:], np.float32)
        self.is_scaled = bool((self.action_range != [[-1], [1]]).any())

    def _load(self) -> int:
        """Loads the physics. Returns the length of a state."""
        raise NotImplementedError

    def _reset_physics(self, seed: np.random.SeedSequence) -> Any:
        raise NotImplementedError

    def _step_physics(self, action: np.ndarray) -> Step:
        raise NotImplementedError

    def _make_offscreen(self) -> Offscreen:
        raise NotImplementedError

    def _draw(self) -> dict[str, np.ndarray]:
        """The observation without the state."""
        raise NotImplementedError

    def _start_walks(self, camera: np.random.SeedSequence, color: np.random.SeedSequence) -> None:
        """Add to `_moving` what distracts besides the clip, on the Control Suite; the seeds are those of the walks."""

    def __getstate__(self) -> NoReturn:
        raise UserError("An environment cannot be copied or pickled; make another, and reset it with the same seed")

    @property
    def renderer(self) -> str:
        """The name of what renders, after the first reset."""
        return self._offscreen.renderer if self.renders else "nothing"

    def describe(self) -> str:
        agent, objects = (scene.body_names(self.model, each) for each in (self._agent_bodies, self.object_bodies))
        return f"--agent: {agent} (objects: {objects}); --camera: {scene.describe_camera(self.model, self.view)}"

    def reset(self, *, seed: int | None = None, options: dict | None = None) -> tuple[dict[str, np.ndarray], dict]:
        super().reset(seed=seed)
        if seed is None:
            seed = int(self.np_random.integers(2**31))
        # Independent seeds for each purpose, so that switching one distractor off leaves everything else as it was.
        physics, background, camera, color = np.random.SeedSequence(seed).spawn(4)
        self.state = self._reset_physics(physics)  # as the task's own policies take it, so it may be a dict
        self._steps = 0
        if self.renders:
            if not self._offscreen:
                self._offscreen = self._make_offscreen()
                self._assets = Assets(self.model, self._offscreen.contexts.values(), self._changing_assets)
            self._offscreen.thread.call(lambda: self._assets.upload(self._assets.large))
        info: dict[str, Any] = {}
        if self._distracting:
            self._player = BackgroundPlayer(self.clips, np.random.default_rng(background))
            self._moving = [self._player]
            self._start_walks(camera, color)
            info["background"] = self._player.number
        return self._observe(), info

    def step(self, action: np.ndarray, draw: bool = True) -> tuple[dict[str, np.ndarray], float, bool, bool, dict]:
        """draw: False leaves the frames and masks out of the observation, which changes no later one."""
        if np.shape(action) != self.action_space.shape or not np.isfinite(action).all():
            shown = " ".join(str(action).split())[:100]
            raise UserError(
                f"{self.task.name} takes finite actions of the shape {self.action_space.shape}, not {shown}"
            )
        action, (low, high) = np.clip(action, -1, 1), self.action_range
        if self.is_scaled:
            action = (high + low) / 2 + (high - low) / 2 * action
        total = 0.0
        for _ in range(self.action_repeat):
            self.state, reward, terminated, truncated, info = self._step_physics(action)
            total += float(reward)
            if terminated or truncated:
                break
        self._steps += 1
        for distractor in self._moving:
            distractor.step()
        assert self.max_steps
        truncated = truncated or self._steps >= self.max_steps
        if self._offscreen and (terminated or truncated):
            self._assets.require_large_unchanged()
        return self._observe(draw), total, terminated, truncated, info

    def _observe(self, draw: bool = True) -> dict[str, np.ndarray]:
        return {"state": flatten(self.state)} | (self._render() if self._offscreen and draw else {})

    def _render(self) -> dict[str, np.ndarray]:
        def draw() -> dict[str, np.ndarray]:
            self._assets.upload(self._assets.small)
            return self._draw()

        return self._offscreen.thread.call(draw)

    def inspect(self) -> tuple[dict[str, np.ndarray], Segments]:
        """The frames and masks of the current state, and its segments through the task's camera; needs `masks`."""
        return self._render(), self._offscreen.thread.call(self._draw_segments)

    def _draw_segments(self) -> Segments:
        front, objects = self._offscreen.draw_segments()
        bodies = np.array([self._owners[kind][number] if kind in self._owners else 0 for kind, number in objects])
        if self._sees_through:
            opacities, is_agent = self._offscreen.opacities(), self._agent_bodies[bodies]
            is_veil = (opacities < OPAQUE) & ~is_agent
            if is_veil.take(front).any():
                veils = {int(segment): opacities[segment] for segment in np.flatnonzero(is_veil)}
                solid, _ = self._offscreen.draw_segments(without=veils)
                masked = np.where(self.object_bodies[bodies][front] & ~is_agent[solid], front, solid)
                return Segments(front, solid, masked, objects, bodies, veils)
        return Segments(front, front, front, objects, bodies, {})

    def _masks(self, segments: Segments) -> dict[str, np.ndarray]:
        return {name: wanted[segments.bodies].take(segments.masked) for name, wanted in self._masked.items()}

    def close(self) -> None:
        if self._offscreen:
            self._offscreen.close()
            self._offscreen = None
