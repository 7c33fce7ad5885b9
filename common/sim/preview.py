"""Looks at a few episodes of an own task before its dataset is begun, and says what would make that useless."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import numpy as np

from common.cli import UserError
from common.sim import scene
from common.sim.base import DistractingEnv
from common.sim.episodes import Episode, play
from common.sim.experts import Expert
from common.sim.replay import COLOR_TOLERANCE, Replay

EPISODES = (3, 12)  # at least and at most; between them they end after STEPS, unless all are alike
STEPS = 1000
FRAMES = 48  # that are drawn of all episodes together
EMPTY_TO_WARN, EMPTY_TO_REFUSE = 0.05, 0.25  # shares of the frames that lack the agent
AGENT_PIXELS, OBJECT_PIXELS = 10, 4  # fewer show hardly any motion
VISIBLE = 0.02  # the share of a frame below which the distractor or the scenery counts as absent
FAINT = 0.1  # the share of a frame below which the distractor hardly distracts
STRAY_PIXELS = 2  # that rounding may change between two drawings of one state
CAMERA_FLAGS = "--camera NAME, --camera BODY DISTANCE AZIMUTH ELEVATION to follow a body, or X Y Z in place of BODY"


class Frame(NamedTuple):
    agent_pixels: int
    object_pixels: dict[int, int]  # by the outermost body of each object that is drawn, and is no mere marker
    distracted: float  # the share of the pixels that the distractors change
    scenery: float  # the share of the pixels that show what stands still
    look: np.ndarray  # the positions, and the sums of the clean frame's rows for whatever else may change
    picture: np.ndarray  # the clean frame


def measure(env: DistractingEnv) -> Frame:
    """What the current state shows."""
    observation, segments = env.inspect()
    model, is_object = env.model, env.object_bodies
    outermost = np.arange(model.nbody)
    for body in np.flatnonzero(is_object & is_object[model.body_parentid]):  # parents come first
        outermost[body] = outermost[model.body_parentid[body]]
    pixels = np.bincount(outermost[segments.bodies][segments.masked].ravel(), minlength=model.nbody)
    is_tangible = is_object & scene.can_touch(model)
    is_scenery = (segments.front > 0) & ~scene.is_movable(model)[segments.bodies][segments.front]
    clean, poses = observation["clean/observation"], (env.data.qpos, env.data.mocap_pos, env.data.mocap_quat)
    return Frame(
        agent_pixels=min(int(observation[f"{render}/mask"].sum()) for render in env.renders),
        object_pixels={body: pixels[body] for body in outermost[segments.bodies] if is_tangible[body]},
        distracted=(clean != observation["distractor/observation"]).any(2).mean(),
        scenery=is_scenery.mean(),
        look=np.concatenate([*poses, clean.sum(1)], axis=None),
        picture=clean,
    )


def count_distinct(trajectories: Iterable[np.ndarray]) -> int:
    return len({(each.round(6) + 0.0).tobytes() for each in trajectories})  # adding 0 turns -0 into 0


def play_some(
    env: DistractingEnv, expert: Expert, seeds: Iterable[int], noise: tuple[float, float]
) -> dict[int, Episode]:
    episodes: dict[int, Episode] = {}
    for seed in seeds:
        episodes[seed] = play(env, expert, seed, *noise)
        for step in np.flatnonzero(~np.isfinite(episodes[seed]["reward"]))[:1]:
            raise UserError(
                f"{env.task.name} gives the reward {episodes[seed]['reward'][step]} at step {step}, so its episodes "
                "would have no score; make every reward finite"
            )
        states = [episode["state"] for episode in episodes.values()]
        is_enough = sum(map(len, states)) >= STEPS and count_distinct(states) == len(states)
        if len(episodes) >= EPISODES[not is_enough]:
            break
    return episodes


def unrepeatable(env: DistractingEnv, difference: str) -> UserError:
    return UserError(
        f"The same seed gives other episodes of {env.task.name}: {difference}. The environment must draw from "
        "self.np_random, and its reset must restore all that earlier episodes have changed"
    )


def film(replay: Replay, count: int) -> list[Frame]:
    """So many frames of an episode, evenly spaced. UserError if its seed now gives another episode."""
    moments = np.linspace(0, len(replay.episode["action"]) - 1, count).round()
    frames: list[Frame] = []

    def watch(step: int) -> None:
        if step in moments:
            frames.append(measure(replay.env))

    difference, _ = replay.difference(watch)
    if difference.array == "action":
        raise UserError(
            f"The same seed gives other episodes: the expert's {difference.description}. Give its file a function "
            "reset(seed) that clears its memory and seeds its own random generators"
        )
    if difference.array:
        raise unrepeatable(replay.env, difference.description)
    return frames


def check_first_frame(env: DistractingEnv, seed: int, first: Frame) -> None:
    """UserError if a seed now begins with another picture. States do not tell of colors, lights and cameras."""
    again = env.reset(seed=seed)[0]["clean/observation"].astype(int)
    if (changed := (np.abs(again - first.picture).max(2) > COLOR_TOLERANCE).sum()) > STRAY_PIXELS:
        raise unrepeatable(env, f"{changed} pixels of the first frame differ")


def check_motion(episodes: list[Episode], films: list[list[Frame]]) -> Iterator[str]:
    """UserError if all episodes are one. Yields warnings."""
    distinct = count_distinct(np.array([frame.look for frame in frames]) for frames in films)
    remedy = "add noise to the environment's reset, or --action-noise 0.1"
    if distinct == 1 and count_distinct(episode["action"] for episode in episodes) > 1:
        raise UserError("All episodes are the same although their actions differ: the actions move nothing")
    if distinct == 1:
        raise UserError(f"All episodes are the same, so the test split would equal the train split; {remedy}")
    if distinct < len(films):
        yield f"only {distinct} of {len(films)} episodes differ, so test episodes will repeat train episodes; {remedy}"
    actions = np.concatenate([episode["action"][:-1] for episode in episodes]).clip(-1, 1)
    if not np.ptp(actions, axis=0).any():
        yield "the expert's action never changes, so the linear probe has nothing to predict; add --action-noise 0.1"


def check_view(env: DistractingEnv, frames: list[Frame], needs_distractor: bool) -> Iterator[str]:
    """UserError if the frames lack the agent or the distractor. Yields warnings."""
    cameras = "--camera NAME, or a lower --camera-scale" if env.task.suite == "dcs" else CAMERA_FLAGS
    agent = np.array([frame.agent_pixels for frame in frames])
    if (empty := np.mean(agent == 0)) > EMPTY_TO_WARN:
        cause = f"agent's mask is empty in {empty:.0%} of the frames: it is out of view, hidden, or too small"
        if empty > EMPTY_TO_REFUSE:
            raise UserError(f"The {cause}. Name other bodies with --agent, or take {cameras}")
        yield f"the {cause}; take {cameras}"
    distracted = np.median([frame.distracted for frame in frames])
    if needs_distractor and distracted < VISIBLE:
        raise UserError(
            "The distractor does not show: the clip replaces the sky and planes, and most frames have neither. Make "
            f"the ground a plane, do without it by --renders clean, or take {cameras}"
        )
    if needs_distractor and distracted < FAINT:
        yield f"the distractor covers only {distracted:.0%} of a frame; take a --camera that sees more sky or floor"
    for body in env.hidden_bodies:
        name = env.model.body(body).name or body
        cause = f"the mocap body {name} is not drawn, since a marker would give the action away"
        yield f"{cause}; if it is a hand, name it with --agent"
    closer = "take a closer --camera, or a larger --image-size"
    if (usual := np.median(agent)) < AGENT_PIXELS:
        yield f"the agent has only {usual:.0f} of {env.size} x {env.size} pixels; {closer}"
    objects = dict.fromkeys(body for frame in frames for body in frame.object_pixels)
    sizes = {body: np.quantile([frame.object_pixels.get(body, 0) for frame in frames], 0.75) for body in objects}
    if small := [env.model.body(body).name or f"body {body}" for body, size in sizes.items() if size < OBJECT_PIXELS]:
        yield f"these objects have fewer than {OBJECT_PIXELS} pixels in most frames: {', '.join(small)}; {closer}"
    if not scene.is_fixed(env.model, env.view) and (bare := np.mean([frame.scenery < VISIBLE for frame in frames])):
        yield (
            f"the camera follows the agent, but {bare:.0%} of the frames show no floor, so they hide how it travels; "
            'where the floor ends, lower --episode-length, or make its plane infinite with size="0 0 1"'
        )


def preview(
    physics: DistractingEnv,
    drawn: DistractingEnv,
    make_expert: Callable[[DistractingEnv], Expert],
    seeds: Iterable[int],
    noise: tuple[float, float] = (0.0, 0.0),
    needs_distractor: bool = True,
) -> list[str]:
    """Plays episodes in one environment, and looks at them in another. Returns warnings; UserError for what is worse.

    physics, drawn: of the same task, without renders and with both. noise: as for `Replay`.
    """
    low, high = physics.action_range
    if stuck := np.flatnonzero(high <= low).tolist():
        raise UserError(
            f"The actions {stuck} of {physics.task.name} have no range, only the value {low[stuck[0]]:g}; give their "
            "actuators a ctrlrange, or the environment an action_space with bounds"
        )
    episodes = play_some(physics, make_expert(physics), seeds, noise)
    films: list[list[Frame]] = []
    # A worker begins with any episode, so the other order and a new expert must make no difference.
    for seed, episode in reversed(episodes.items()):
        replay = Replay(drawn, episode, seed, None if films else make_expert(drawn), noise)
        films.append(film(replay, FRAMES // len(episodes)))
    for seed, frames in zip(episodes, reversed(films)):
        check_first_frame(drawn, seed, frames[0])
    frames = [frame for frames in films for frame in frames]
    return [*check_view(drawn, frames, needs_distractor), *check_motion([*episodes.values()], films)]
