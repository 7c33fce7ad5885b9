"""The inputs of benchmarks.speed that no command makes. Each function writes into a row's folder."""

from __future__ import annotations

import io
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pandas as pd
import torch
from PIL import Image
from torchvision.models.optical_flow import raft_small

from common.cli import read_json, write_arrays, write_json
from common.data import open_arrays
from common.video import write_h264

SIZE, FPS, ACTION_DIM = 64, 30, 6
EPISODE_FRAMES = 100
CAMERA = "observation.images.top"
DATASET = Path("data/cheetah-run")


def episodes(frames: int) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Frames and actions of episodes in which a square moves in front of a texture."""
    rng = np.random.default_rng(0)
    for _ in range(frames // EPISODE_FRAMES):
        texture = Image.fromarray(rng.integers(200, size=(8, 8, 3), dtype=np.uint8)).resize((SIZE, SIZE))
        images = np.tile(np.asarray(texture), (EPISODE_FRAMES, 1, 1, 1))
        actions = rng.uniform(-1, 1, (EPISODE_FRAMES, ACTION_DIM)).round(4)
        for image, (top, left) in zip(images, (3 * actions[:, :2].cumsum(0)).astype(int) % (SIZE - 16)):
            image[top : top + 16, left : left + 16] = 255
        yield images, actions


def videos(folder: Path, frames: int) -> None:
    (folder / "actions").mkdir()
    for number, (images, actions) in enumerate(episodes(frames)):
        write_h264(folder / f"source/take{number}.mp4", images, FPS)
        np.savetxt(folder / f"actions/take{number}.csv", actions, "%g", delimiter=",")


def arrays(folder: Path, frames: int) -> None:
    images, actions = map(np.concatenate, zip(*episodes(frames)))
    np.savez(folder / "source.npz", frames=images, actions=actions, ids=np.arange(frames) // EPISODE_FRAMES)


def lerobot(folder: Path, frames: int) -> None:
    root, t, listing = folder / "source", np.arange(EPISODE_FRAMES), []
    video_path = "videos/{video_key}/episode_{episode_index:06d}.mp4"
    (root / "data").mkdir(parents=True)
    for number, (images, actions) in enumerate(episodes(frames)):
        write_h264(root / video_path.format(video_key=CAMERA, episode_index=number), images, FPS)
        table = pd.DataFrame({"action": [*actions], "episode_index": number, "frame_index": t, "timestamp": t / FPS})
        table.to_parquet(root / f"data/episode_{number:06d}.parquet")
        listing.append(json.dumps({"episode_index": number, "length": EPISODE_FRAMES}))
    features = {"action": {"dtype": "float64"}, CAMERA: {"dtype": "video"}}
    info = {"codebase_version": "v2.1", "fps": FPS, "features": features, "video_path": video_path}
    write_json(root / "meta/info.json", info)
    (root / "meta/episodes.jsonl").write_text("\n".join(listing))


def png(pixels: np.ndarray) -> dict[str, bytes]:
    Image.fromarray(pixels).save(file := io.BytesIO(), "png", compress_level=1)
    return {"bytes": file.getvalue()}


def authors(folder: Path, frames: int) -> None:
    """The two splits are the same file, of half the frames."""
    tables = []
    for images, actions in episodes(frames // 2):
        masks = [png(np.where(image[..., 0] == 255, image[..., 0], 0)) for image in images]
        columns = {"observation": [*map(png, images)], "mask": masks, "state": [*actions], "action": [*actions]}
        is_last = np.arange(EPISODE_FRAMES) == EPISODE_FRAMES - 1
        tables.append(pd.DataFrame(columns | {"reward": 0.0, "terminated": False, "truncated": is_last}))
    subset = folder / "source/cheetah_run_distractor_low"
    subset.mkdir(parents=True)
    pd.concat(tables).to_parquet(subset / "train-0.parquet", index=False)
    shutil.copy(subset / "train-0.parquet", subset / "test-0.parquet")


def raft(folder: Path, _: int) -> None:
    """Random weights take as long as trained ones, and need no download."""
    torch.save(raft_small().state_dict(), folder / "raft.pth")


def repeated(folder: Path, frames: int) -> None:
    """A dataset whose train split links to the rendered one again and again, so that it needs no disk space."""
    source, target = folder.parent / "render-cheetah" / DATASET, folder / DATASET
    meta = read_json(source / "meta.json")
    for split, copies in {"train": frames // meta["train_transitions"], "test": 1}.items():
        count = meta["shards"][split]
        meta["shards"][split] *= copies
        (target / split).mkdir(parents=True)
        for shard in range(count * copies):
            (target / split / f"{shard:05d}.h5").symlink_to(source / split / f"{shard % count:05d}.h5")
    write_json(target / "meta.json", meta)


def shortened(folder: Path, frames: int) -> None:
    """A dataset of the first rendered frames: each split is one episode, with half of them."""
    source, target = folder.parent / "render-cheetah" / DATASET, folder / DATASET
    for split in ("train", "test"):
        arrays = {name: array[: frames // 2] for name, array in open_arrays(source / split / "00000.h5").items()}
        arrays |= {"episode_start": np.array([0, frames // 2]), "background": arrays["background"][:1]}
        write_arrays(target / split / "00000.h5", arrays)
    write_json(target / "meta.json", read_json(source / "meta.json") | {"shards": {"train": 1, "test": 1}})
