"""Recordings, read as if one camera had filmed them all in the same light; and those for which that fails.

    train_set, test_set = align(train_set, test_set)
    print(*describe([train_set, test_set]), sep="\n")

The scene is that of the most typical train episode. An episode gets one warp, and each of its frames a gain. Nothing
is stored, and frames in which nothing has changed are read as they are.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import scipy.ndimage
import torch

from common.data import Dataset
from lamtools.recordings.scene import (
    IDENTITY,
    MIN_MATCH,
    OTHER_COLOR,
    Scene,
    distance,
    in_view,
    is_near,
    resized,
    ungained,
    warped,
)
from lamtools.recordings.sources import recording_names

PROBES = 7  # frames of an episode that tell where its camera stands
CANDIDATES = 32  # episodes among which the most typical is chosen
SAMPLES = 48  # frames from which the scene is taken
MAX_SWAY = 0.02  # share of the frame by which a fixed camera may move within an episode
MAX_NAMES = 10

MOVING = "the camera moves"
OTHER_SCENE = "the scene differs from the others, or lies too far aside"
NO_SCENE = "the frames share no still edges: the camera moves, as a wrist camera does, or the scene is plain"


def read_with_agent(dataset: Dataset, t: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """The stored frames t, and bool (N, H, W) where they show the agent; nowhere, without masks."""
    frames = Dataset.read(dataset, "frames", t[:, None])[:, 0].numpy()
    if not dataset.has_masks:
        return frames, np.zeros(frames.shape[:3], bool)
    masks = np.unpackbits(Dataset.read(dataset, "masks", t[:, None]).numpy()).reshape(frames.shape[:3])
    return frames, scipy.ndimage.maximum_filter(masks, (1, 3, 3)) > 0


def probes(dataset: Dataset, episode: int) -> tuple[np.ndarray, np.ndarray]:
    start, end = dataset.episode_start[episode : episode + 2]
    return read_with_agent(dataset, np.linspace(start, end - 1, PROBES).astype(np.int64))


def background(frames: np.ndarray, is_hidden: np.ndarray) -> np.ndarray:
    """Each pixel's median over the frames in which it is not hidden, or over all if there are none."""
    is_hidden = is_hidden & ~is_hidden.all(0)
    ordered = np.sort(frames | is_hidden[..., None] * np.uint8(255), axis=0, kind="stable")
    return np.take_along_axis(ordered, ((~is_hidden).sum(0) // 2)[None, :, :, None], 0)[0]


def still_scene(frames: np.ndarray, is_hidden: np.ndarray) -> Scene:
    """What most of these aligned frames agree on."""
    color = background(frames, is_hidden)
    agreeing = sum(is_near(frame, color, OTHER_COLOR) & ~hidden for frame, hidden in zip(frames, is_hidden))
    return Scene(color, agreeing > np.maximum(0.75 * (~is_hidden).sum(0), len(frames) / 3))


def scene_of_episode(frames: np.ndarray, agent: np.ndarray) -> Scene:
    """The scene of one episode's frames, in the light of the first."""
    first = Scene(frames[0], agent.sum(0) == 0)
    return still_scene(np.stack([ungained(frame, first.gain(first.view(frame, IDENTITY))) for frame in frames]), agent)


def typical_episode(dataset: Dataset) -> int:
    """The episode whose first frame is closest to those of the closer half of the others."""
    episodes = np.unique(np.linspace(0, len(dataset.episode_start) - 2, CANDIDATES).astype(np.int64))
    frames = read_with_agent(dataset, dataset.episode_start[episodes])[0]
    small = np.stack([resized(frame, min(32, len(frame))) for frame in frames])
    # A low quantile, since the background may be another in each episode.
    distances = np.quantile(np.abs(small[:, None] - small).sum(4), 0.3, axis=(2, 3))
    return episodes[np.sort(distances)[:, : len(episodes) // 2 + 1].sum(1).argmin()]


def fit_scene(dataset: Dataset) -> Scene:
    """The typical episode's scene, less what other episodes do not show, such as its objects."""
    scene = scene_of_episode(*probes(dataset, typical_episode(dataset)))
    matches, frames, is_hidden = [], [], []
    for frame, agent in zip(*read_with_agent(dataset, dataset.some(SAMPLES))):
        warp = scene.register(frame)
        match, gain = scene.compare(frame, warp)
        matches.append(match)
        frames.append(ungained(warped(frame, warp), gain))
        is_hidden.append((warped(agent.astype(np.uint8), warp) > 0) | ~in_view(warp, len(frame)))
    is_alike = np.array(matches) >= 0.7 * np.quantile(matches, 0.75)
    return still_scene(np.stack(frames)[is_alike], np.stack(is_hidden)[is_alike])


@dataclass(frozen=True)
class Camera:
    """How an episode was filmed. warp: None if it cannot be aligned."""

    warp: np.ndarray | None
    problem: str | None = None


def find_camera(scene: Scene, frames: np.ndarray, agent: np.ndarray) -> Camera:
    """Where the camera stood for these frames of an episode."""
    median = background(frames, agent)
    warp = scene.register(median)
    matches = np.array([scene.compare(frame, warp)[0] for frame in frames])
    fits = np.median(matches) >= MIN_MATCH
    if not scene.has_edges:
        return Camera(warp if fits else None, NO_SCENE)
    if not fits:
        own = scene_of_episode(frames, agent)
        is_fixed = own.edge_weight.sum() >= 0.25 * Scene(frames[0], agent.sum(0) == 0).edge_weight.sum()
        return Camera(None, OTHER_SCENE if is_fixed else MOVING)
    if np.ptp(matches) > 0.05:  # else the camera has not moved, which saves time
        telling = frames[np.unique(np.r_[0, matches.argmin(), matches.argmax(), len(frames) - 1])]
        warps = [scene.register(frame, warp) for frame in telling]
        is_lost = any(scene.compare(*pair)[0] < MIN_MATCH / 2 for pair in zip(telling, warps))
        if is_lost or max(itertools.starmap(distance, itertools.combinations(warps, 2))) > MAX_SWAY:
            return Camera(warp, MOVING)
    return Camera(warp)


class Aligned(Dataset):
    """A split whose frames and masks are aligned with a scene as they are read."""

    def __init__(self, dataset: Dataset, scene: Scene) -> None:
        vars(self).update(vars(dataset))
        self.scene = scene
        self.gains = np.full((self.shard_start[-1], 3), np.nan, np.float32)  # filled as frames are read
        self.cameras = [find_camera(scene, *probes(self, episode)) for episode in range(len(self.episode_start) - 1)]

    def read(self, name: str, index: np.ndarray, pin: bool = False) -> torch.Tensor:
        windows = super().read(name, index, pin)
        for row, t, episode in zip(windows.flatten(0, 1).numpy(), index.flat, self.episode_of(index).flat):
            warp = self.cameras[episode].warp
            if warp is not None and name == "frames":
                if np.isnan(self.gains[t]).any():
                    self.gains[t] = self.scene.gain(self.scene.view(row, warp))
                if not self.scene.is_unchanged(row, warp, self.gains[t]):
                    row[:] = self.scene.align(row, warp, self.gains[t])
            elif warp is not None and warp is not IDENTITY:
                mask = np.unpackbits(row).reshape(self.image_size, -1) * np.uint8(255)
                row[:] = np.packbits(warped(mask, warp) > 127)
        return windows

    @functools.cached_property
    def names(self) -> list[str]:
        """The recording of each episode."""
        return recording_names(self)


def align(train_set: Dataset, test_set: Dataset) -> tuple[Dataset, Dataset]:
    """Both splits, aligned with the train split's scene. A simulator's frames are left as they are."""
    if train_set.render != "video":
        return train_set, test_set
    scene = fit_scene(train_set)
    return Aligned(train_set, scene), Aligned(test_set, scene)


def is_sharp(dataset: Dataset, t: np.ndarray) -> np.ndarray:
    """Whether each of the frames t is unmoved, since a warp blurs. If under a quarter are, all count as sharp."""
    if not isinstance(dataset, Aligned):
        return np.ones(len(t), bool)
    is_unmoved = np.array([camera.warp is IDENTITY for camera in dataset.cameras])[dataset.episode_of(t)]
    return is_unmoved | (is_unmoved.mean() < 0.25)


class Relit(Dataset):
    """A split whose frames are read in a scene's light, but not moved: prompts and masks fit the stored ones."""

    def __init__(self, dataset: Dataset, scene: Scene) -> None:
        vars(self).update(vars(dataset))
        self.scene = scene
        self.warp = functools.cache(lambda episode: scene.register(background(*probes(dataset, episode))))

    def read(self, name: str, index: np.ndarray, pin: bool = False) -> torch.Tensor:
        windows = super().read(name, index, pin)
        if name == "frames" and self.scene.has_edges:
            for frame, episode in zip(windows.flatten(0, 1).numpy(), self.episode_of(index).flat):
                frame[:] = self.scene.relit(frame, self.warp(episode))
        return windows


def relit(frames: np.ndarray, scene: Scene) -> np.ndarray:
    """The frames of one episode, as `Relit` would read them."""
    if not scene.has_edges:
        return frames
    some = frames[np.linspace(0, len(frames) - 1, PROBES).astype(np.int64)]
    warp = scene.register(background(some, np.zeros(some.shape[:3], bool)))
    return np.stack([scene.relit(frame, warp) for frame in frames])


def shapes_note(dataset: Dataset) -> str:
    """A sentence on the recordings' shapes, if their aspect ratios differ."""
    imports = [dataset.meta, *dataset.meta.get("added", [])]
    shapes = {
        round(width / height, 2): f"{width} by {height}"
        for one in imports
        for height, width in one.get("source_shapes", [])
    }
    return f" Their shapes differ too: {', '.join(shapes.values())} pixels." if len(shapes) > 1 else ""


def describe(datasets: Sequence[Dataset]) -> list[str]:
    """How many episodes were moved, and warnings that name the recordings which alignment cannot mend."""
    episodes = [pair for one in datasets if isinstance(one, Aligned) for pair in zip(one.names, one.cameras)]
    moves = [distance(camera.warp) for _, camera in episodes if camera.warp is not None and camera.warp is not IDENTITY]
    lines = []
    if moves:
        lines.append(f"Moved {len(moves):,} of {len(episodes):,} episodes onto the scene, by up to {max(moves):.1%}")
    for problem in (NO_SCENE, MOVING, OTHER_SCENE):
        names = list(dict.fromkeys(name for name, camera in episodes if camera.problem == problem))
        if names:
            more = f" and {len(names) - MAX_NAMES:,} more" if len(names) > MAX_NAMES else ""
            shapes = shapes_note(datasets[0]) if problem == OTHER_SCENE else ""
            lines.append(
                f"warning: in {', '.join(names[:MAX_NAMES])}{more}, {problem}.{shapes} Inferred actions and keypoints "
                "need one fixed view, and may be far worse there than the printed errors"
            )
    return lines
