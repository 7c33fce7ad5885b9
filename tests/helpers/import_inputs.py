"""Small inputs for the importers' tests. Frame t shows the number t in its top rows, and a disc at `mask(t)`."""

import io
import itertools
import json
import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from fractions import Fraction
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import av
import h5py
import numpy as np
import pandas as pd
import tyro
from PIL import Image

import import_data
from common.action_columns import decode, from_meta
from common.data import Dataset
from lamtools.importers.recordings import Recording
from lamtools.importers.sources import frame_sources, write_tables

T = 12
CAMERA = "observation.images.top"
ALL = list(range(T))
ACTIONS = np.stack([np.sin(np.arange(T) + 1), np.cos(np.arange(T) + 1)], axis=1).round(3)


def mask(t: int) -> np.ndarray:
    y, x = np.mgrid[:64, :64]
    return (x - 14 - 3 * (t % T)) ** 2 + (y - 37) ** 2 <= 64


MASKS = np.stack([mask(t) for t in ALL])


def frame(t: int) -> np.ndarray:
    pixels = np.full((64, 64, 3), (60, 90, 120), np.uint8)
    pixels[:8] = (255 * np.unpackbits(np.uint8(t))).repeat(8)[:, None]
    pixels[mask(t)] = (220, 60, 40)
    return pixels


FRAMES = np.stack([frame(t) for t in ALL])


def new(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def encoded(pixels: np.ndarray, kind: str = "png") -> bytes:
    file = io.BytesIO()
    Image.fromarray(pixels).save(file, kind)
    return file.getvalue()


# Codec, pixel format and options. H264 has B-frames and open groups of pictures.
# asm=0: on some processors x264's assembly gives other bytes for the same frames, which would be another recording.
H264 = ("libx264", "yuv420p", {"crf": "12", "x264-params": "b-adapt=0:scenecut=0:keyint=15:open-gop=1:asm=0"})
LOSSLESS = ("libx264", "yuv444p", {"qp": "0", "preset": "ultrafast", "g": "5"})
AV1 = ("libsvtav1", "yuv420p", {"crf": "10", "preset": "12", "g": "2", "svtav1-params": "lp=1"})  # LeRobot's default


def write_video(
    path: Path,
    numbers: Iterable[int] = ALL,
    rate: int = 10,
    milliseconds: Any = None,
    draw: Callable[[int], np.ndarray] = frame,
    encoder: tuple = H264,
    **container_options: str,
) -> None:
    """The frames of these numbers at a constant rate, or at the times `milliseconds`."""
    codec, pixel_format, options = encoder
    with av.open(str(new(path)), "w", options=container_options) as file:
        stream = file.add_stream(codec, rate, options | {"threads": "1"})
        stream.height, stream.width, _ = draw(0).shape
        stream.pix_fmt = pixel_format
        if milliseconds is not None:
            stream.codec_context.time_base = Fraction(1, 1000)
        for place, t in enumerate(numbers):
            image = av.VideoFrame.from_ndarray(draw(t), format="rgb24")
            image.pts = place if milliseconds is None else int(milliseconds[place])
            file.mux(stream.encode(image))
        file.mux(stream.encode())


def marked(take: str, t: int) -> np.ndarray:
    """Frame t, with a code in its bottom rows that tells this take from others."""
    pixels = frame(t)
    pixels[-2:, :, 2] = (40 + 120 * np.unpackbits(np.uint16([zlib.crc32(take.encode()) % 65536]).view("u1"))).repeat(4)
    return pixels


def write_videos(folder: Path, count: int = 2, suffix: str = ".mp4", **options: Any) -> Path:
    """Takes that differ from each other, and from those in other folders."""
    for number in range(count):
        draw = partial(marked, f"{folder.parent.name}/{folder.name}/{number}")
        write_video(folder / f"take{number}{suffix}", **{"draw": draw} | options)
    return folder


def write_images(folder: Path, frames: Iterable[np.ndarray], names: Iterable[str] = ()) -> Path:
    """Two takes of the same images, by default named 0.png, 1.png and so on."""
    for pixels, name in zip(frames, names or map("{}.png".format, itertools.count())):
        for take in ("take0", "take1"):
            Image.fromarray(pixels).save(new(folder / take / name))
    return folder


def write_table(path: Path, columns: Any) -> None:
    pd.DataFrame(columns).to_csv(new(path), index=False)


def with_tables(folder: Path, *tables: Any) -> tuple:
    """The words that import a video for each table."""
    for take, table in enumerate(tables):
        write_table(folder / f"actions/take{take}.csv", table)
    videos = write_videos(folder / "in", len(tables), numbers=range(len(pd.DataFrame(tables[0]))))
    return "videos", videos, "--actions", folder / "actions"


def without_pixels(times: np.ndarray, action: Any = None, name: str = "take", **fields: Any) -> Recording:
    action = np.empty((len(times), 0)) if action is None else action
    return Recording(Path(name), name, times, np.arange(len(times)), action, lambda numbers: iter(()), **fields)


def write_lerobot(
    root: Path,
    version: str = "v3.0",
    change: Callable = pd.DataFrame,
    images: bool = False,
    surplus: int = 0,
    *,
    files: Sequence[dict[int, int]] = ({0: T}, {1: T}, {2: T}),
    cameras: Sequence[str] = (CAMERA,),
    first: Callable[[int, str], int] = lambda episode, camera: 0,
    fps: int = 10,
    encoder: tuple = H264,
) -> Path:
    """A dataset as LeRobot writes it.

    change: edits an episode's table. images: frames are in the tables. surplus: frames after a video's last row.
    files: of each file, the lengths of its episodes by their numbers; v2.1 has one in each.
    first: the number that the first frame of an episode and camera shows.
    """
    is_v2 = version == "v2.1"
    name = "episode_{episode_index:06d}" if is_v2 else "file-{file_index:03d}"
    chunk = "chunk-{episode_chunk:03d}" if is_v2 else "chunk-{chunk_index:03d}"
    video_path = f"videos/{chunk}/{{video_key}}/{name}.mp4" if is_v2 else f"videos/{{video_key}}/{chunk}/{name}.mp4"
    rows = 0
    for number, lengths in enumerate(files):
        place = {"chunk_index": 0, "file_index": number}
        fields = place | {"episode_chunk": 0, "episode_index": min(lengths)}
        tables, entries, shown = [], [], {camera: [] for camera in cameras}
        for episode, length in lengths.items():
            t = np.arange(length)
            table = pd.DataFrame({"action": ACTIONS[t % T].tolist(), "episode_index": episode, "frame_index": t})
            table = table.assign(index=rows + t, timestamp=t / fps)
            rows += length
            entries.append({"episode_index": episode, "length": length})
            for camera, numbers in shown.items():
                times = {"from_timestamp": len(numbers) / fps, "to_timestamp": (len(numbers) + length) / fps}
                numbers.extend(first(episode, camera) + t)
                if images:
                    table[camera] = [{"bytes": encoded(frame(n)), "path": None} for n in numbers[-length:]]
                if not is_v2:
                    entries[-1] |= {f"videos/{camera}/{key}": value for key, value in (place | times).items()}
            tables.append(change(table))
        table = pd.concat(tables)
        table.to_parquet(new(root / f"data/{chunk}/{name}.parquet".format(**fields)), row_group_size=5)
        for camera in () if images else cameras:
            path = root / video_path.format(video_key=camera, **fields)
            write_video(path, [*shown[camera], *range(surplus)], fps, encoder=encoder)
        if is_v2:
            with new(root / "meta/episodes.jsonl").open("a") as file:
                print(json.dumps(*entries), file=file)
        else:
            pd.DataFrame(entries).to_parquet(new(root / f"meta/episodes/{chunk}/{name}.parquet".format(**fields)))
    features = {column: {"dtype": "float64"} for column in table}
    features |= {camera: {"dtype": "image" if images else "video"} for camera in cameras}
    info = {"codebase_version": version, "fps": fps, "chunks_size": 1000, "features": features}
    (root / "meta/info.json").write_text(json.dumps(info | {"video_path": None if images else video_path}))
    return root


def write_depth_maps(folder: Path, far: int) -> Path:
    """The left half is 600 mm away; the right one lies between 500 mm and `far`."""
    for take, t in np.ndindex(2, 4):
        depth = np.full((64, 64), 600, np.uint16)
        depth[:, 32:] = np.linspace(500, far, 64)[:, None]
        depth[take, 32 + t] = 550
        Image.fromarray(depth).save(new(folder / f"take{take}/{t}.png"))
    return folder


def write_demos(path: Path, demos: list[dict], **attributes: str) -> Path:
    with h5py.File(new(path), "w") as file:
        file.create_group("data").attrs.update(attributes)
        for number, arrays in enumerate(demos):
            file.create_group(f"data/demo_{number}").update(arrays)
    return path


@dataclass
class Episode:
    split: str
    frames: np.ndarray
    masks: np.ndarray | None = None
    actions: np.ndarray | None = None  # in the units of the source, without the last row

    @property
    def numbers(self) -> list[int]:
        return np.packbits(self.frames[:, 3, 4::8, 1] > 127).tolist()


def stored(folder: Path) -> list[Episode]:
    meta = json.loads((folder / "meta.json").read_text())
    episodes = []
    for path in [*sorted(folder.glob("train/?????.h5")), *sorted(folder.glob("test/?????.h5"))]:
        with h5py.File(path) as file:
            for start, end in zip(file["episode_start"][:-1], file["episode_start"][1:]):
                episode = Episode(path.parent.name, file["video/observation"][start:end])
                if "video/mask" in file:
                    episode.masks = np.unpackbits(file["video/mask"][start:end]).reshape(episode.frames.shape[:3])
                if "action" in file:
                    low, high = np.array([meta["action_low"], meta["action_high"]])
                    episode.actions = (file["action"][start : end - 1] + 1) / 2 * (high - low) + low
                episodes.append(episode)
    return episodes


def decoded_actions(folder: Path) -> dict[str, list]:
    """The actions of the first test shard in the source's units, by column."""
    with h5py.File(folder / "test/00000.h5") as file:
        action = np.delete(file["action"][:], file["episode_start"][1:] - 1, axis=0)
    columns = from_meta(json.loads((folder / "meta.json").read_text()))
    return {name: values.tolist() for name, values in decode(columns, action).items()}


def by_recording(folder: Path) -> dict[str, pd.DataFrame]:
    """Each recording's transitions by their source frame: the split, and the actions in the source's units."""
    parts = []
    for split in ("train", "test"):
        dataset = Dataset(folder.parent, folder.name, split)
        source = frame_sources(folder, split)
        actions = decode(from_meta(dataset.meta), dataset.load("action")) if dataset.meta["action_dim"] else {}
        table = pd.DataFrame({"recording": source.recording, "split": split} | actions, source.frame)
        parts.append(table.iloc[dataset.transitions])
    return {name: rows.drop(columns="recording") for name, rows in pd.concat(parts).groupby("recording")}


def files(folder: Path) -> dict[Path, bytes]:
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("[!.]*.*")}


def export(folder: Path, target: Path) -> Path:
    """Exports a dataset's true actions, as label_actions.py does the inferred ones."""
    datasets = [Dataset(folder.parent, folder.name, split) for split in ("train", "test")]
    write_tables(target, datasets, [dataset.load("action") for dataset in datasets])
    return target


def run(data_dir: Path, kind: str, source: Any, *flags: Any, name: str = "own") -> list[Episode]:
    """Imports in this process, without the contact sheets, which would take most of the time."""
    words = [kind, source, "--name", name, "--workers", 1, *flags, "--data-dir", data_dir]
    with mock.patch.object(import_data, "summarise"):
        import_data.main(tyro.cli(import_data.Source, args=[*map(str, words)]))
    return stored(data_dir / name)


def assert_complete(episodes: list[Episode], count: int) -> None:
    assert [episode.numbers for episode in episodes] == [ALL] * count
    for episode in episodes:
        assert episode.actions is not None
        np.testing.assert_allclose(episode.actions, ACTIONS[:-1], atol=1e-5)
