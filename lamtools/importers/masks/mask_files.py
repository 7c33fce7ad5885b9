"""How masks are stored: a folder of images or arrays, or one array with its axes in any order."""

from __future__ import annotations

import zipfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from PIL import Image, ImageOps

from common import media
from common.cli import UserError
from lamtools.importers.files.folders import matches, one_series

MAX_NPZ_BYTES = 1e9  # unpacked; unlike .npy it cannot be memory-mapped
MUJOCO_GEOM = 5  # MuJoCo's segmentation has two channels: an object's id, and its type


@dataclass
class Pixels:
    """A mask as it is stored."""

    values: np.ndarray  # (H, W, C): one number, a color, or a channel for each object
    is_image: bool = False  # gray levels or colors, rather than plain numbers
    is_lossy: bool = False
    alpha: np.ndarray | None = None
    indices: np.ndarray | None = None  # into a palette

    def is_blank(self) -> bool:
        layers = [layer for layer in (self.values, self.alpha) if layer is not None]
        return all((layer == layer[0, 0]).all() for layer in layers)


@dataclass
class MaskFiles:
    path: Path
    count: int
    names: list[str]  # of the files in a folder; empty for an array

    def paths(self) -> list[Path]:
        return [self.path / name for name in self.names] or [self.path]

    def read(self, numbers: Iterable[int]) -> Iterator[Pixels]:
        if self.names:
            yield from (read_file(self.path / self.names[number]) for number in numbers)
            return
        with media.naming(self.path):
            array = open_array(self.path, self.count)
            for done, number in enumerate(numbers, 1):
                yield from_array(array[number])
                if done % 16 == 0 and self.path.suffix == ".npy":  # a new map releases the pages read so far
                    array = open_array(self.path, self.count)


def frame_files(folder: Path) -> list[Path]:
    return media.image_files(folder) or media.in_frame_order(sorted(folder.glob("[!.]*.npy")))


def find_files(path: Path, frames: int | None, camera: str | None) -> MaskFiles:
    if not path.is_dir():
        with media.naming(path):
            return MaskFiles(path, len(open_array(path, frames)), [])
    files = frame_files(path)
    if not files:
        raise UserError(f"{path} holds no images and no .npy files")
    names = [file.name for file in files]
    if len(names) != frames:
        names = one_series(path, [name for name in names if camera and matches(name, camera)] or names, camera)
    return MaskFiles(path, len(names), names)


def open_array(path: Path, frames: int | None) -> np.ndarray:
    """With time as the first axis, which is recognised by its length."""
    if path.suffix == ".npz":
        with zipfile.ZipFile(path) as archive:
            entries = archive.infolist()
            if len(entries) > 1:
                entries = [entry for entry in entries if "mask" in entry.filename]
            if len(entries) != 1 or entries[0].file_size > MAX_NPZ_BYTES:
                raise ValueError("expected one array of masks, of at most 1 GB; save it as .npy")
            array = np.load(archive.open(entries[0]))
    elif path.suffix == ".npy":
        array = np.load(path, mmap_mode="r")
    else:
        raise ValueError("masks must be a folder of images, such as png, or an .npy or .npz file")
    if array.ndim < 3 or not array.size:
        raise ValueError(f"expected (frames, height, width), found shape {array.shape}")
    if frames and array.shape.count(frames) == 1:
        array = np.moveaxis(array, array.shape.index(frames), 0)
    return array


def from_array(array: np.ndarray) -> Pixels:
    values = np.array(array).squeeze()
    if values.dtype.kind not in "biuf" or values.ndim not in (2, 3):
        raise ValueError(f"expected masks of numbers, (height, width), found {array.dtype} of shape {array.shape}")
    if values.dtype.kind == "f":
        values = np.nan_to_num(values.astype(np.float64), posinf=1e30, neginf=-1e30)
    elif values.dtype.kind == "b":
        values = values.astype(np.uint8)
    if values.ndim == 2:
        return Pixels(values[..., None])
    if values.shape[0] < values.shape[2]:
        return Pixels(np.moveaxis(values, 0, -1))
    channels = values.shape[2]
    if channels == 2 and values.dtype.kind == "i" and (values[..., 1] == MUJOCO_GEOM).any():
        return Pixels(values[..., :1])
    is_color = channels in (3, 4) and array.dtype == np.uint8 and values.max() != 1  # or one-hot
    if channels in (3, 4) and array.dtype.kind == "f" and 0 <= values.min() <= values.max() <= 1:
        # Colors as matplotlib gives them, opaque or in steps of 1/255; otherwise the probabilities of objects.
        levels = np.round(255 * values)
        is_color = bool((values[..., 3] == 1).all()) if channels == 4 else np.allclose(levels, 255 * values)
        values = levels.astype(np.uint8) if is_color else values
    if is_color:
        return Pixels(values[..., :3], is_image=True, alpha=values[..., 3] if channels == 4 else None)
    return Pixels(values)


def read_file(path: Path) -> Pixels:
    with media.naming(path):
        if path.suffix == ".npy":
            return from_array(np.load(path))
        with Image.open(path) as file:
            media.check_resolution(file.height, file.width)
            is_lossy = file.format == "JPEG" or (file.format == "WEBP" and b"VP8L" not in path.read_bytes())
            image = ImageOps.exif_transpose(file)
        if image.mode.startswith(("I", "F")):
            return from_array(np.asarray(image))
        if image.mode in ("1", "L"):
            return Pixels(np.asarray(image.convert("L"))[..., None], is_image=True, is_lossy=is_lossy)
        rgba = np.asarray(image.convert("RGBA"))
        indices = np.asarray(image) if image.mode == "P" else None
        return Pixels(rgba[..., :3], is_image=True, is_lossy=is_lossy, alpha=rgba[..., 3], indices=indices)
