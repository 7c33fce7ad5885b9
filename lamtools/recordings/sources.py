"""From a dataset back to its recordings, and from a camera to the dataset's frames. It does not import torch."""

from __future__ import annotations

import csv
import re
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from common import media
from common.cli import UserError, open_hdf5

if TYPE_CHECKING:
    from common.data import Dataset

UNKNOWN_FRAME = -1
FORMULA = re.compile(r"'*[-+=@\t\r]")  # how a cell begins that a spreadsheet evaluates; or one that is escaped


@dataclass(frozen=True)
class Sources:
    """A row for each frame of a split, in the order in which `Dataset` counts them."""

    recording: np.ndarray  # objects (T,), the names in episodes.csv
    frame: np.ndarray  # int64 (T,), counted from the recording's first frame; or UNKNOWN_FRAME
    time: np.ndarray  # float64 (T,), seconds since that frame; or NaN


def source_file(shard: Path) -> Path:
    """The file beside a shard that holds the `frame` and `time` of its frames, and each episode's `fingerprint`."""
    return shard.with_suffix(".source.npz")


def file_stem(recording: str) -> str:
    """The path, without a suffix, under which `--actions` and `--masks` look for a recording's files."""
    suffix = Path(recording).suffix
    return recording.removesuffix(suffix) if suffix.lower() in media.VIDEOS | media.OTHER_VIDEOS else recording


def escaped(text: str) -> str:
    """With an apostrophe in front, if a spreadsheet would take it for a formula."""
    return f"'{text}" if FORMULA.match(text) else text


def unescaped(text: str) -> str:
    return text.removeprefix("'") if FORMULA.match(text) else text


def read_listing(folder: Path) -> list[dict[str, str]]:
    """The rows of episodes.csv; none for simulated data."""
    path = folder / "episodes.csv"
    if not path.exists():
        return []
    with media.naming(path), open(path, newline="", encoding="utf-8") as file:
        return [row | {"recording": unescaped(row["recording"])} for row in csv.DictReader(file)]


def recording_names(dataset: Dataset) -> list[str]:
    """The recording of each episode of a split."""
    listed = [row["recording"] for row in read_listing(dataset.folder.parent) if row["split"] == dataset.split]
    return listed or [f"{dataset.split}/{episode:05d}" for episode in range(len(dataset.episode_start) - 1)]


def episode_lengths(shard: Path) -> list[int]:
    with media.naming(shard), open_hdf5(shard) as file:
        return np.diff(file["episode_start"]).tolist()


def dataset_frame(frame: np.ndarray, meta: Mapping[str, Any], second: np.ndarray | None = None) -> np.ndarray:
    """A camera's frame, uint8 (H, W, 3), flipped, cropped and resized as the dataset's first import did it.

    Red and blue are swapped only after `--channels bgr`. Where a layout swaps them, that undoes a mistake of its JPEG
    encoder, which a camera's frames never went through.
    second: the frame of the import's `--second-camera`.
    """
    if (second is None) == bool(meta.get("second_camera")):
        expected = f"two frames, of {meta['camera']} and {meta['second_camera']}" if second is None else "one frame"
        raise UserError(f"expected {expected}, as the dataset was imported")
    if second is not None:
        top, bottom = (dataset_frame(view, {**meta, "second_camera": None}) for view in (frame, second))
        return media.tiled(top, bottom, meta["image_size"], "squash")
    frame = np.asarray(frame)
    if frame.dtype != np.uint8 or frame.ndim != 3 or frame.shape[2] != 3 or not frame.size:
        raise UserError(f"expected a uint8 frame of shape (height, width, 3), not {frame.dtype} {frame.shape}")
    if "action_shift" in meta and "flip" not in meta:
        warnings.warn(
            "this HDF5 import did not record whether it flipped its frames, as it did LIBERO's; they are not flipped",
            stacklevel=2,
        )
    frame = media.flipped(frame, meta.get("flip") or meta.get("applied_flip"))
    if meta.get("channels") == "bgr":
        frame = frame[..., ::-1]
    return np.ascontiguousarray(media.as_square(frame, meta["image_size"], meta.get("fit", "crop")))
