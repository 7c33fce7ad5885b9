"""The environment behind the Gymnasium ids, whose observation is a single frame."""

from __future__ import annotations

import sys
from typing import Any, Literal, get_args

import gymnasium
import numpy as np

from common.arguments import expand_home, validate_args
from common.cli import UserError
from common.limits import FRAME_SIZE, check_number
from common.sim.distractors import DistractorConfig
from common.sim.envs import make_env
from common.sim.rendering import Quality


class PixelEnv(gymnasium.Env[np.ndarray, np.ndarray]):
    """A task whose observation is uint8 RGB (H, W, 3). `info` has the `state`, and with `masks` the agent's `mask`.

    distractors: False gives the clean render.
    split: whose background clips are shown.
    options: the other fields of `DistractorConfig`, such as num_videos, camera_scale and color_scale.
    """

    metadata = {"render_modes": ["rgb_array"]}  # noqa: RUF012, Gymnasium declares it

    def __init__(
        self,
        task: str,
        *,
        distractors: bool = True,
        split: Literal["train", "test"] = "train",
        masks: bool = False,
        quality: Quality = "full",
        image_size: int | None = None,
        render_mode: str | None = None,
        backgrounds: str = "davis",
        **options: Any,
    ) -> None:
        if split not in ("train", "test"):
            raise UserError(f"split={split!r}: take 'train' or 'test'")
        if quality not in get_args(Quality):
            raise UserError(f"quality={quality!r}: take one of {', '.join(get_args(Quality))}")
        if image_size is not None:
            check_number("image_size", image_size, FRAME_SIZE, is_whole=True)
        config = DistractorConfig(expand_home(backgrounds), **options)
        validate_args(config)
        self.render_mode = render_mode
        self.render_name = "distractor" if distractors else "clean"
        self.simulator = make_env(
            task,
            split=split,
            renders=(self.render_name,),
            masks=masks,
            quality=quality,
            distractors=config,
            image_size=image_size,
            max_steps=sys.maxsize,  # Gymnasium's TimeLimit ends the episode
        )
        self.observation_space = gymnasium.spaces.Box(0, 255, (self.simulator.size, self.simulator.size, 3), np.uint8)
        self.action_space = self.simulator.action_space
        self.metadata = self.metadata | {"render_fps": round(1 / self.simulator.step_seconds, 6)}

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[np.ndarray, dict[str, Any]]:
        super().reset(seed=seed)
        return self.split_observation(*self.simulator.reset(seed=seed))

    def step(self, action: np.ndarray) -> tuple[np.ndarray, float, bool, bool, dict[str, Any]]:
        observation, reward, terminated, truncated, info = self.simulator.step(action)
        frame, info = self.split_observation(observation, info)
        return frame, reward, terminated, truncated, info

    def split_observation(
        self, observation: dict[str, np.ndarray], info: dict[str, Any]
    ) -> tuple[np.ndarray, dict[str, Any]]:
        """The frame of the simulator's observation, and `info` with all its other arrays."""
        arrays = {name.removeprefix(f"{self.render_name}/"): array for name, array in observation.items()}
        self.frame = arrays.pop("observation")
        return self.frame.copy(), info | arrays

    def render(self) -> Any:
        return self.frame.copy() if self.render_mode == "rgb_array" else None

    def close(self) -> None:
        self.simulator.close()
