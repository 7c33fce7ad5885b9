"""A dataset's episodes: their seeds, how the expert plays them, and what zero and random actions score."""

from __future__ import annotations

import itertools
import math
import zlib
from collections.abc import Iterator
from typing import Any

import numpy as np

from common.sim.base import DistractingEnv
from common.sim.envs import stack_rows
from common.sim.experts import Expert, RandomActions
from common.tasks import TRIVIAL_POLICIES

SPLITS = ("train", "test")
BASELINE_EPISODES = (5, 20)  # at least and at most; between them they end after BASELINE_STEPS
BASELINE_STEPS = 2000
Episode = dict[str, np.ndarray]


def episode_seed(env: str, split: str, shard: int, episode: int, seed: int = 0) -> int:
    """The seed of an episode, by its number in its shard. seed: that of the dataset."""
    key = [zlib.crc32(env.encode()), SPLITS.index(split), shard, episode]
    key += [seed] if seed else []  # seed 0 gives the episodes of datasets that record no seed
    # 64 bits: with 32, one set in a hundred would have an episode twice.
    return int(np.random.SeedSequence(key).generate_state(1, np.uint64)[0])


def ar1_noise(seed: int, deviation: float, correlation: float, size: int) -> Iterator[np.ndarray]:
    """An endless Gaussian AR(1) process: every step has the standard deviation `deviation`."""
    generator = np.random.default_rng([seed, 0xAC7])  # apart from the environment's random numbers
    noise = generator.normal(0, deviation, size)
    while True:
        yield noise
        noise = correlation * noise + math.sqrt(1 - correlation**2) * generator.normal(0, deviation, size)


def begin_episode(
    env: DistractingEnv, expert: Expert, seed: int, action_noise: float = 0.0, noise_correlation: float = 0.0
) -> Expert:
    """Resets the expert, and returns it with the episode's noise on its actions."""
    if hasattr(expert, "reset"):
        expert.reset(seed)
    if not action_noise:
        return expert
    noise = ar1_noise(seed, action_noise, noise_correlation, env.action_range.shape[1])
    # Clipped first too, or an action far beyond its limit would hide the noise.
    return lambda state: (expert(state).clip(-1, 1) + next(noise)).clip(-1, 1).astype(np.float32)


def play(
    env: DistractingEnv, expert: Expert, seed: int, action_noise: float = 0.0, noise_correlation: float = 0.0
) -> Episode:
    """An episode of L steps as arrays (L + 1, ...): a row is a frame and the step from it, the last one has none.

    `success` is true on the last step of an episode that ends solved.
    And the number of the clip behind it, `background` (1,); -1 without a distractor render.
    """
    observation, info = env.reset(seed=seed)
    policy = begin_episode(env, expert, seed, action_noise, noise_correlation)
    rows: list[dict[str, Any]] = []
    ended = False
    while not ended:
        action = policy(observation["state"])
        following, reward, terminated, truncated, outcome = env.step(action)
        ended = terminated or truncated
        success = ended and outcome.get("success", False)
        rows.append(observation | {"action": action, "reward": np.float32(reward), "success": success})
        observation = following
    rows.append(observation | {"action": np.full_like(action, np.nan), "reward": np.float32(0), "success": False})
    return stack_rows(rows) | {"background": np.array([info.get("background", -1)])}


def baseline_scores(env: DistractingEnv, seed: int) -> dict[str, dict[str, float]]:
    """The mean return and the success rate of zero and of random actions, from the starts of the first test episodes.

    Zero is that of the task's own units, which applies no force; or the nearest action in its range.
    """
    low, high = env.action_range
    zero = (-(high + low) / (high - low)).clip(-1, 1).astype(np.float32)
    policies: list[Expert] = [lambda state: zero, RandomActions(env)]
    scores = {}
    for name, policy in zip(TRIVIAL_POLICIES, policies):
        episodes: list[Episode] = []
        for number in itertools.count():
            steps = sum(len(episode["reward"]) for episode in episodes)
            if number >= BASELINE_EPISODES[steps < BASELINE_STEPS]:
                break
            episodes.append(play(env, policy, episode_seed(env.task.name, "test", 0, number, seed)))
        scores[name] = {
            metric: float(np.mean([episode[array].sum(dtype=np.float64) for episode in episodes]))
            for metric, array in {"return": "reward", "success_rate": "success"}.items()
        }
    return scores
