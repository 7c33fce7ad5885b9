"""A planted data set: a square that stands where the last action sent it, over a background that moves by itself.

Actions are target positions: with displacements, z could encode the next position and defeat the probe.
"""

from pathlib import Path

import numpy as np

from common.cli import write_arrays, write_json


def texture(rng: np.random.Generator, size: int) -> np.ndarray:
    """Periodic noise with a 1/f spectrum, uint8 (size, size, 3)."""
    frequency = np.hypot(*np.meshgrid(np.fft.fftfreq(size), np.fft.fftfreq(size)))
    frequency[0, 0] = np.inf
    noise = np.fft.ifft2(np.fft.fft2(rng.standard_normal((3, size, size))) / frequency).real
    return np.clip(128 + 50 * noise / noise.std((1, 2), keepdims=True), 0, 255).astype(np.uint8).transpose(1, 2, 0)


def episode(rng: np.random.Generator, length: int, size: int, plain: bool) -> dict[str, np.ndarray]:
    """Arrays of one episode of `length` transitions, frames of size x size pixels."""
    side = size // 3
    action = rng.uniform(-1, 1, (length + 1, 2)).astype(np.float32)
    # The square's colours tell each of its pixels from the others, or it has one only.
    ramp = np.full(side, 255.0) if plain else np.linspace(0, 255, side)
    square = np.stack(np.broadcast_arrays(ramp[:, None], ramp[None], 128.0), axis=-1).astype(np.uint8)
    background, drift = texture(rng, size), rng.integers(-4, 5, (length + 1, 2)).cumsum(0)
    frames, masks = np.empty((length + 1, size, size, 3), np.uint8), np.zeros((length + 1, size, size), bool)
    for t in range(length + 1):
        top, left = np.round((size - side) / 2 * (1 + (action[t - 1] if t else np.zeros(2)))).astype(int)
        masks[t, top : top + side, left : left + side] = True
        frames[t] = np.roll(background, drift[t], (0, 1))
        frames[t, top : top + side, left : left + side] = square
    action[-1] = np.nan
    packed = np.packbits(masks.reshape(length + 1, -1), axis=1)
    return {"video/observation": frames, "video/mask": packed, "action": action}


def write(
    data_dir: Path, *, train: int, test: int, length: int = 25, size: int = 32, shards: int = 2, plain=False
) -> Path:
    """Writes so many episodes of each split, dealt to `shards` files, and returns `data_dir`."""
    folder = data_dir / "planted"
    for split, count in {"train": train, "test": test}.items():
        for shard, numbers in enumerate(np.array_split(np.arange(count), shards)):
            episodes = [episode(np.random.default_rng([count, number]), length, size, plain) for number in numbers]
            arrays = {name: np.concatenate([each[name] for each in episodes]) for name in episodes[0]}
            starts = np.arange(len(numbers) + 1) * (length + 1)
            write_arrays(folder / split / f"{shard:05d}.h5", arrays | {"episode_start": starts})
    meta = {"renders": ["video"], "image_size": size, "action_dim": 2, "shards": {"train": shards, "test": shards}}
    write_json(folder / "meta.json", meta)
    return data_dir


def reaching_episode(rng: np.random.Generator, size: int, length: int) -> dict[str, np.ndarray]:
    """A red square moves toward a blue goal of four pixels, which floats before a moving background."""
    position, goal = rng.uniform(4, size - 12, (2, 2))
    background = texture(rng, size)
    frames, masks = np.empty((length + 1, size, size, 3), np.uint8), np.zeros((length + 1, size, size), bool)
    action = np.full((length + 1, 2), np.nan, np.float32)
    for t in range(length + 1):
        frames[t] = np.roll(background, (t, 2 * t), (0, 1))
        top, left = position.round().astype(int)
        masks[t, top : top + 8, left : left + 8] = True
        frames[t, masks[t]] = (200, 0, 0)
        top, left = goal.round().astype(int) + 3
        frames[t, top : top + 2, left : left + 2] = (0, 0, 255)
        if t < length:
            action[t] = np.clip((goal - position) / 10, -1, 1)
            position = position + 1.5 * action[t]
    packed = np.packbits(masks.reshape(length + 1, -1), axis=1)
    return {"video/observation": frames, "video/mask": packed, "action": action}


def write_reaching(data_dir: Path, *, size: int = 32, length: int = 10) -> Path:
    """Writes the dataset `reaching`, and returns `data_dir`."""
    folder = data_dir / "reaching"
    for split, count in {"train": 100, "test": 20}.items():
        episodes = [reaching_episode(np.random.default_rng([count, number]), size, length) for number in range(count)]
        arrays = {name: np.concatenate([each[name] for each in episodes]) for name in episodes[0]}
        write_arrays(folder / split / "00000.h5", arrays | {"episode_start": np.arange(count + 1) * (length + 1)})
    meta = {"renders": ["video"], "image_size": size, "action_dim": 2, "shards": {"train": 1, "test": 1}}
    write_json(folder / "meta.json", meta)
    return data_dir
