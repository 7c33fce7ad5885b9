"""Distractors: background clips and their player, the camera walk and the colour walk.

The walks follow the Distracting Control Suite (Stone et al., 2021), dynamic setting, without two of its faults: every
random number comes from the generator that the caller passes, and the camera is not confined to the front quadrant.
"""

from __future__ import annotations

import functools
import os
import tempfile
import zipfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import cv2
import numpy as np
from tqdm import tqdm

from common import media
from common.cli import UserError, sync, writing
from common.locks import lock
from common.memory_maps import MappedFile
from common.tasks import Task

DAVIS_URL = "https://data.vision.ee.ethz.ch/csergi/share/davis/DAVIS-2017-trainval-480p.zip"
DAVIS_SHA256 = "e3d0b5b77c3d031b000a19e0e25e3e2cac65d183755601bc2cf066df1a2aa492"  # as in TensorFlow Datasets
DCS_NUM_VIDEOS = 4  # the "easy" setting
SYNTHETIC_CLIPS = 16  # per split, unless more are asked for
SYNTHETIC_FRAMES = 64
CLIP_MEMORY = 200_000_000  # bytes that a process holds of a split's decoded files; longer ones are mapped from disk
FACE_SCALE = 2.5  # the camera (45 degrees) sees 0.41 of a skybox face's width, so this many texels per image pixel


@dataclass(frozen=True)
class DistractorConfig:
    """What moves besides the agent. All fields but `fit` are flags of make_dataset.py, which describes them."""

    backgrounds: str = "davis"
    davis_dir: Path = Path("data/DAVIS")
    num_videos: int | None = None
    camera_scale: float = 0.1
    color_scale: float = 0.1
    fit: Literal["crop", "squash"] = "crop"
    """crop shows the middle of a clip; squash shows it as the authors' data do: stretched, and mirrored on a skybox"""


# --- background clips ---


@dataclass(frozen=True)
class Clip:
    """A background clip, decoded at first use."""

    name: str
    load: Callable[[], np.ndarray]
    mirror: bool = False
    path: Path | None = None

    @functools.cached_property
    def frames(self) -> np.ndarray:
        """uint8 (T, size, size, 3), contiguous; left and right exchanged if `mirror`."""
        frames = self.load()
        return np.stack([cv2.flip(frame, 1) for frame in frames]) if self.mirror else frames


@functools.cache
def load_clips(
    config: DistractorConfig,
    task: Task,
    split: str,
    image_size: int,
    listed: tuple[str, ...] = (),
    at_most: bool = False,
) -> list[Clip]:
    """The clips of a split, square and at the size that is rendered; a process makes and decodes them once.

    On the Control Suite a frame covers one skybox face (`FACE_SCALE` times the image size). The face is seen from the
    inside, so a cropped frame is mirrored to look right, which the authors' squashed ones are not. Elsewhere a
    frame covers the image. Raises UserError if there are fewer clips than asked for, unless `at_most`.
    listed: the names of the split's clips in a user's folder, which may have changed since they were chosen.
    """
    on_skybox = task.suite == "dcs"
    size = round(FACE_SCALE * image_size) if on_skybox else image_size
    mirror = on_skybox and config.fit != "squash"
    usual = DCS_NUM_VIDEOS if on_skybox else 0
    count = usual if config.num_videos is None else config.num_videos
    if config.backgrounds == "synthetic":
        loads = [functools.partial(synthetic_clip, split, n, size) for n in range(count or SYNTHETIC_CLIPS)]
        return [Clip(f"synthetic-{split}-{n:02d}", load, mirror) for n, load in enumerate(loads)]
    if config.backgrounds == "davis":
        paths = davis_clips(config.davis_dir, split)
    else:
        folder = Path(config.backgrounds)
        paths = listed_clips(folder, listed) if listed else own_clips(folder, split)
    if len(paths) < (1 if at_most else config.num_videos or 1):
        raise UserError(
            f"--backgrounds {config.backgrounds} has {len(paths)} clips for the {split} split; lower --num-videos"
        )
    paths = paths[: count or None]
    read = functools.partial(read_clip, size=size, fit=config.fit, mirror=mirror, max_bytes=CLIP_MEMORY // len(paths))
    return [Clip(path.name, functools.partial(read, path), path=path) for path in paths]


def check_clips(clips: list[Clip]) -> None:
    """Decodes the clips' files and keeps nothing, so that a damaged one is named now, and not when it is drawn."""
    for path in tqdm([clip.path for clip in clips if clip.path], "checking clips", leave=False, disable=None):
        if not sum(1 for _ in media.frames(path)):
            raise UserError(f"{path} has no frames")


def listed_clips(folder: Path, names: tuple[str, ...]) -> list[Path]:
    paths = [folder / name for name in names]
    if missing := [path for path in paths if not path.exists()]:
        raise UserError(f"{missing[0]}, one of the dataset's clips, is missing; restore it, or give its --clips-dir")
    return paths


def holds_masks(clip: Path) -> bool:
    """Whether a clip is a folder whose first image that shows anything has only black and one gray level."""
    frame = next(filter(np.any, media.frames(clip)), None) if clip.is_dir() else None
    return frame is not None and not frame.all() and bool(((frame == 0).all(2) | (frame == frame.max()).all(2)).all())


def own_clips(folder: Path, split: str) -> list[Path]:
    """A user's clips of a split: the first 80% are for training, the others for testing."""
    clips = media.clips(folder) if folder.is_dir() else []
    if len(clips) < 2:
        raise UserError(
            f"--backgrounds {folder} is neither davis nor synthetic nor a folder with at least two clips (videos, or "
            "folders of images), one for training and one for testing"
        )
    if masks := next(filter(holds_masks, clips), None):
        raise UserError(f"{masks} holds black-and-white masks, and no background; move it out of --backgrounds")
    num_train = int(0.8 * len(clips))
    return clips[:num_train] if split == "train" else clips[num_train:]


def davis_clips(davis_dir: Path, split: str) -> list[Path]:
    """The clips that DAVIS 2017 lists for a split, in sorted order."""
    if not davis_dir.exists():
        with lock(davis_dir.with_name(f".{davis_dir.name}.lock"), wait=True):
            if not davis_dir.exists():  # of jobs that start together, the first downloads it
                download_davis(davis_dir)
    names = davis_dir / "ImageSets" / "2017" / ("train.txt" if split == "train" else "val.txt")
    clips = sorted(names.read_text().split()) if names.exists() else []
    paths = [davis_dir / "JPEGImages" / "480p" / clip for clip in clips]
    if missing := [path for path in (names, *paths) if not path.exists()]:
        raise UserError(
            f"{davis_dir} is not DAVIS 2017 at 480p, {missing[0]} is missing; give the right --davis-dir (one that "
            "does not exist is downloaded)"
        )
    return paths


def download_davis(davis_dir: Path) -> None:
    """Downloads DAVIS 2017 (480p, train and val); it gets its name when it is complete."""
    import pooch  # only here: it is needed once

    davis_dir.parent.mkdir(parents=True, exist_ok=True)
    print(f"Downloading {DAVIS_URL} (0.8 GB)")
    try:
        with tempfile.TemporaryDirectory(prefix=".DAVIS.", dir=davis_dir.parent) as folder:
            pooch.HTTPDownloader(progressbar=True, chunk_size=1 << 20)(DAVIS_URL, f"{folder}/davis.zip", None)
            if (digest := pooch.file_hash(f"{folder}/davis.zip")) != DAVIS_SHA256:
                raise OSError(f"its SHA-256 is {digest}, not that of the published archive")
            with zipfile.ZipFile(f"{folder}/davis.zip") as archive:
                archive.extractall(folder)
            for path in Path(folder, "DAVIS").rglob("*"):
                sync(path)
            os.replace(f"{folder}/DAVIS", davis_dir)
    except OSError as error:
        if davis_dir.exists():  # on a file system without locks, another job was faster
            return
        raise UserError(
            f"{davis_dir} is missing, and its download failed ({error}). Put the archive's folder DAVIS there, give "
            "--davis-dir, or use --backgrounds synthetic"
        ) from error


def read_clip(path: Path, size: int, fit: str, mirror: bool = False, max_bytes: int = CLIP_MEMORY) -> np.ndarray:
    """uint8 (T, size, size, 3), from a folder of images or a video. Beyond `max_bytes` it lies in a temporary file."""
    with writing(Path(tempfile.gettempdir())), tempfile.SpooledTemporaryFile(max_bytes) as file:
        for frame in media.frames(path):
            file.write(media.flipped(media.as_square(frame, size, fit), "horizontal" if mirror else None).tobytes())
        is_large = file.tell() > max_bytes
        file.seek(0)
        pixels = np.asarray(MappedFile(file.fileno())) if is_large else np.frombuffer(bytearray(file.read()), np.uint8)
    return pixels.reshape(-1, size, size, 3)


def synthetic_clip(split: str, index: int, size: int, num_frames: int = SYNTHETIC_FRAMES) -> np.ndarray:
    """A seeded clip with 1/f statistics: a drifting, warping texture and moving objects. uint8 (T, size, size, 3)."""
    rng = np.random.default_rng(np.random.SeedSequence([2021, {"train": 0, "test": 1}[split], index]))
    period = 2 * size  # the textures are periodic, so that they can drift for ever
    scenery = _pink_texture(rng, period, exponent=1.2, grayness=16)
    y, x = (axis.astype(np.float32) for axis in np.ogrid[:size, :size])
    drift = rng.uniform(-1.0, 1.0, 2) * size / 48
    wave = rng.uniform(0.5, 1.5, 2) * 2 * np.pi / size
    rate = rng.uniform(0.05, 0.15, 2) * rng.choice([-1, 1], 2)
    phase = rng.uniform(0, 2 * np.pi, 2)
    amplitude = rng.uniform(0.02, 0.05, 2) * size

    objects = []
    for _ in range(int(rng.integers(8, 13))):
        skin = _pink_texture(rng, size, exponent=1.4, grayness=5)
        axes = rng.uniform(0.03, 0.10, 2) * size
        centre, velocity = rng.uniform(0, size, 2), rng.normal(0, size / 60, 2)
        objects.append((skin, axes, centre, velocity, rng.uniform(0, np.pi), rng.normal(0, 0.05), rng.random() < 0.5))

    frames = np.empty((num_frames, size, size, 3), np.uint8)
    for t in range(num_frames):
        warped_y = y + drift[0] * t + amplitude[0] * np.sin(wave[0] * x + rate[0] * t + phase[0])
        warped_x = x + drift[1] * t + amplitude[1] * np.sin(wave[1] * y + rate[1] * t + phase[1])
        frame = _sample(scenery, warped_y, warped_x)
        for skin, axes, centre, velocity, angle, spin, is_box in objects:
            cy, cx = size - abs((centre + velocity * t) % (2 * size) - size)  # as a ball between two walls
            cos, sin = np.cos(angle + spin * t), np.sin(angle + spin * t)
            reach = int(np.ceil(1.5 * axes.max()))
            rows = slice(max(int(cy) - reach, 0), int(cy) + reach + 1)
            columns = slice(max(int(cx) - reach, 0), int(cx) + reach + 1)
            dy, dx = y[rows] - cy, x[:, columns] - cx
            u, v = (cos * dx + sin * dy) / axes[0], (cos * dy - sin * dx) / axes[1]
            distance = np.maximum(abs(u), abs(v)) if is_box else np.hypot(u, v)
            cover = ((1 - distance) * axes.min() + 0.5).clip(0, 1)  # one pixel of soft edge
            patch = skin.take(dy[:, 0].astype(int), 1, mode="wrap").take(dx[0].astype(int), 2, mode="wrap")
            frame[:, rows, columns] += cover * (patch - frame[:, rows, columns])
        frames[t] = cv2.merge(list(frame.clip(0, 255).astype(np.uint8)))
    return frames


def _pink_texture(rng: np.random.Generator, size: int, exponent: float, grayness: float) -> np.ndarray:
    """Periodic colour noise of amplitude 1 / frequency ** exponent. float32 (3, size, size), 0 to 255."""
    fy, fx = np.fft.fftfreq(size)[:, None], np.fft.rfftfreq(size)[None]
    radius = np.hypot(fy, fx)
    radius[0, 0] = np.inf
    spectrum = np.fft.rfft2(rng.standard_normal((3, size, size))) * radius**-exponent
    noise = np.fft.irfft2(spectrum, s=(size, size))
    light, hue, other = noise / noise.std(axis=(1, 2), keepdims=True)
    # As in photographs, most of the contrast is common to the three channels.
    tint = rng.dirichlet([grayness] * 3)[:, None, None] * 3 * rng.uniform(90, 150)
    direction, second = rng.standard_normal((2, 3, 1, 1))
    color = tint + light * tint * 0.35 + hue * direction * 14 + other * second * 7
    return np.clip(color, 0, 255).astype(np.float32)


def _sample(texture: np.ndarray, y: np.ndarray, x: np.ndarray) -> np.ndarray:
    """Bilinear look-up in a periodic texture (3, P, P) at coordinates (h, w): float32 (3, h, w)."""
    y0, x0 = np.floor(y), np.floor(x)
    fy, fx = (y - y0).astype(np.float32), (x - x0).astype(np.float32)
    # In the part that is seen, unrolled, a texel's neighbours lie at fixed distances.
    rows, columns = (np.arange(int(first.min()), int(first.max()) + 2) for first in (y0, x0))
    texels = texture.take(rows, 1, mode="wrap").take(columns, 2, mode="wrap").reshape(3, -1)
    corner = ((y0 - rows[0]) * len(columns) + (x0 - columns[0])).astype(np.intp)
    left, right = (
        texels.take(upper, 1) * (1 - fy) + texels.take(upper + len(columns), 1) * fy for upper in (corner, corner + 1)
    )
    return left * (1 - fx) + right * fx


# --- what changes at every step ---


class BackgroundPlayer:
    """Plays a random clip from a random frame in a random direction, and turns around at its ends."""

    def __init__(self, clips: list[Clip], rng: np.random.Generator):
        self.number = int(rng.integers(len(clips)))
        self.clip = clips[self.number]
        self.index = int(rng.integers(len(self.clip.frames)))
        self.direction = 1 if rng.random() < 0.5 else -1

    @property
    def frame(self) -> np.ndarray:
        """The current frame, uint8 (size, size, 3)."""
        return self.clip.frames[self.index]

    def step(self) -> None:
        last = len(self.clip.frames) - 1
        if not 0 <= self.index + self.direction <= last:
            self.direction = -self.direction
        self.index = min(max(self.index + self.direction, 0), last)


class CameraWalk:
    """Random walk of a camera on a spherical shell around the agent, which it keeps looking at.

    Per step the velocity changes by a Gaussian of std 0.1 s in each Cartesian direction and is cut to norm 0.4 s, both
    for a camera 4 m away; they scale with the distance. Angles stay within (pi / 2) s of the task's camera, the
    distance between 1 - 0.5 s and 1 + 1.5 s times the task's, the roll within (pi / 2) s (its velocity: std
    (pi / 300) s, at most (pi / 50) s). The camera never sinks below the agent, or below the task's own camera where
    that one is lower, unless it `sinks`.
    """

    def __init__(
        self, rng: np.random.Generator, scale: float, offset: np.ndarray, target: np.ndarray, sinks: bool = False
    ):
        """`offset` (3,) in m: the task's camera relative to the agent; `target` (3,): the point that it looks at."""
        self._rng, self._target = rng, target
        self.start = offset
        radius, self._heading, polar = _to_spherical(offset)
        # Angles are kept relative to the task's heading, so that no range crosses the jump of atan2 at pi.
        self.low = np.array([radius * (1 - 0.5 * scale), -np.pi / 2 * scale, max(polar - np.pi / 2 * scale, 0.0)])
        self.high = np.array([radius * (1 + 1.5 * scale), np.pi / 2 * scale, polar + np.pi / 2 * scale])
        self.high[2] = min(self.high[2], np.pi if sinks else max(polar, np.pi / 2))
        self.max_roll = np.pi / 2 * scale
        self.velocity_std, self.max_velocity = 0.1 * scale * radius / 4, 0.4 * scale * radius / 4
        self.roll_velocity_std, self.max_roll_velocity = np.pi / 300 * scale, np.pi / 50 * scale

        self.spherical = rng.uniform(self.low, self.high)  # distance, heading, angle from the vertical
        self.roll = float(rng.uniform(-self.max_roll, self.max_roll))
        direction = rng.standard_normal(3)
        self.velocity = direction / np.linalg.norm(direction) * rng.uniform(0, self.max_velocity)
        self.roll_velocity = float(rng.uniform(-self.max_roll_velocity, self.max_roll_velocity))

    def step(self) -> None:
        self.velocity += self.velocity_std * self._rng.standard_normal(3)
        speed = np.linalg.norm(self.velocity)
        if speed > self.max_velocity:
            self.velocity *= self.max_velocity / speed
        before = _to_cartesian(self.spherical)
        self.spherical = _to_spherical(before + self.velocity).clip(self.low, self.high)
        self.velocity = _to_cartesian(self.spherical) - before  # a wall stops the motion into it

        velocity = self.roll_velocity + self.roll_velocity_std * self._rng.standard_normal()
        velocity = min(max(velocity, -self.max_roll_velocity), self.max_roll_velocity)
        roll = min(max(self.roll + velocity, -self.max_roll), self.max_roll)
        self.roll_velocity, self.roll = roll - self.roll, roll

    def pose(self) -> tuple[np.ndarray, np.ndarray]:
        """Position relative to the agent (3,) in m, and rotation (3, 3) whose columns point right, up and backward."""
        radius, heading, polar = self.spherical
        position = _to_cartesian(np.array([radius, heading + self._heading, polar]))
        x, y, z = (position - self._target) / np.linalg.norm(position - self._target)
        level = np.hypot(x, y)
        backward = np.array([x, y, z])
        right = np.array([-y, x, 0]) / level
        up = np.array([-x * z, -y * z, level**2]) / level
        cos, sin = np.cos(self.roll), np.sin(self.roll)
        return position, np.array([cos * right + sin * up, cos * up - sin * right, backward]).T


def _to_spherical(point: np.ndarray) -> np.ndarray:
    x, y, z = point
    return np.array([np.linalg.norm(point), np.arctan2(y, x), np.arctan2(np.hypot(x, y), z)])


def _to_cartesian(spherical: np.ndarray) -> np.ndarray:
    radius, heading, polar = spherical
    return radius * np.array([np.sin(polar) * np.cos(heading), np.sin(polar) * np.sin(heading), np.cos(polar)])


class ColorWalk:
    """Random walk of material colours: a uniform start within `scale` of the original, steps of std 0.03 `scale`.

    Colours stay within `scale` of the original and in [0, 1]. Opacity stays: an agent must not become transparent.
    """

    def __init__(self, rng: np.random.Generator, scale: float, original: np.ndarray):
        """`original`: float (num_materials, 3), RGB in [0, 1]."""
        self._rng, self.step_std = rng, 0.03 * scale
        self.low, self.high = np.clip(original - scale, 0, 1), np.clip(original + scale, 0, 1)
        self.rgb = rng.uniform(self.low, self.high)

    def step(self) -> None:
        self.rgb = (self.rgb + self.step_std * self._rng.standard_normal(self.rgb.shape)).clip(self.low, self.high)
