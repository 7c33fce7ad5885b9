"""Files of named arrays: HDF5, npz and zarr. Each opens as a tree whose arrays are read when they are indexed."""

from __future__ import annotations

import contextlib
import functools
import importlib
import io
import os
import zipfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import h5py
import numpy as np
from PIL import Image

from common import media
from common.cli import UserError, open_hdf5
from lamtools.importers.left_out import ChoiceError, skipping

SUFFIXES = (".hdf5", ".h5", ".hdf")
FORMATS = ("HDF5", "zarr", "npz")  # of a folder that has several, the first is imported
ZARR_FILES = (".zgroup", "zarr.json")
ROS_FORMATS = {".bag": "a ROS 1 bag", ".db3": "a ROS 2 bag", ".mcap": "an MCAP file"}
USE_PARQUET = "which has no reader here; import a copy in LeRobot's default storage, Parquet and mp4"
MAX_DEPTH = 12  # of groups; links may form a loop
BLOCK_BYTES = 128 << 20


def store_format(path: Path) -> str | None:
    if path.name.lower().endswith(".zarr.zip") or (path.is_dir() and any((path / one).exists() for one in ZARR_FILES)):
        return "zarr"
    if path.suffix.lower() == ".npz":
        return "npz"
    return "HDF5" if path.suffix.lower() in SUFFIXES else None


def is_dataset(folder: Path) -> bool:
    """Whether a folder is the output of an import, which may lie inside its input."""
    return (folder / "meta.json").exists() and (folder / "episodes.csv").exists()


def walk(root: Path) -> Iterator[tuple[Path, list[str], list[str]]]:
    """As `os.walk`, but it follows links to folders, and visits each folder once."""
    visited = {root.resolve()}
    for folder, subfolders, names in os.walk(root, followlinks=True):
        targets: dict[Path, str] = {}
        for name in sorted(subfolders):
            target = Path(folder, name).resolve()
            is_detour = target.is_relative_to(root.resolve()) or root.resolve().is_relative_to(target)
            if target not in visited and not (is_detour and Path(folder, name).is_symlink()):
                targets.setdefault(target, name)
        visited.update(targets)
        subfolders[:] = targets.values()
        yield Path(folder), subfolders, names


def find_stores(source: Path) -> list[Path]:
    """The stores of one format in a folder tree, in natural order; or the source itself, if it is one."""
    if source.is_file() or (source.exists() and store_format(source) == "zarr"):
        return [source]
    found: dict[str | None, list[Path]] = {}
    for folder, subfolders, names in walk(source):
        paths = [folder / name for name in subfolders]
        stores = [path for path in paths if store_format(path) == "zarr"]
        subfolders[:] = [path.name for path in paths if path not in stores and not is_dataset(path)]
        for path in (*stores, *(folder / name for name in names if name[0] != ".")):
            found.setdefault(store_format(path), []).append(path)
    paths = next((found[name] for name in FORMATS if name in found), [])
    return sorted(paths, key=lambda path: ([media.natural_order(Path(part)) for part in path.parts], path))


def refuse_unsupported(source: Path) -> None:
    """Raises UserError if a file, or one in a folder, has a well-known format that no importer reads."""
    for path in (source, *source.rglob("*")):
        if ".tfrecord" in path.name:
            raise UserError(
                f"{source} is an RLDS dataset (TFRecord), which has no reader here; Open X-Embodiment has copies in "
                "LeRobot's format on the Hugging Face hub, which `import_data.py lerobot USER/NAME` reads"
            )
        if path.suffix.lower() == ".lance":
            raise UserError(f"{path} is a Lance table, {USE_PARQUET}")
        if kind := ROS_FORMATS.get(path.suffix.lower()):
            raise UserError(
                f"{path} is {kind}, which has no reader here; export the camera's topic as videos or images and the "
                "commands as CSV, for example with the rosbags package, and use `import_data.py videos` with --actions"
            )


@functools.lru_cache(1)  # the episodes of a file follow each other
def load_large(path: Path, key: str, modified: int) -> np.ndarray:
    with np.load(path) as archive:
        return archive[key]


class NpzArray:
    """Knows its shape from the header. An npz cannot be memory-mapped, so indexing unpacks all of it."""

    def __init__(self, path: Path, archive: zipfile.ZipFile, name: str) -> None:
        self.path = path
        self.key = name.removesuffix(".npy")
        with archive.open(name) as file:
            is_first_version = np.lib.format.read_magic(file) == (1, 0)
            read = np.lib.format.read_array_header_1_0 if is_first_version else np.lib.format.read_array_header_2_0
            self.shape, _, self.dtype = read(file)
        self.ndim = len(self.shape)

    def __getitem__(self, index: Any) -> Any:
        is_large = self.ndim > 2 or self.dtype.kind in "SV" or (self.dtype == np.uint8 and self.ndim == 2)
        load = load_large if is_large else load_large.__wrapped__
        return load(self.path, self.key, self.path.stat().st_mtime_ns)[index]


def npz_arrays(path: Path) -> list[NpzArray]:
    with zipfile.ZipFile(path) as archive:
        return [NpzArray(path, archive, name) for name in archive.namelist() if name.endswith(".npy")]


class EpisodeArray:
    """One episode of an array that has an axis of episodes."""

    def __init__(self, array: Any, axis: int, number: int) -> None:
        self.array = array
        self.axis = axis
        self.number = number
        self.dtype = array.dtype
        self.shape = without_axis(array.shape, axis)
        self.ndim = len(self.shape)
        self.chunks = without_axis(getattr(array, "chunks", None) or array.shape, axis)

    def __getitem__(self, rows: slice) -> Any:
        if self.array.ndim == 1:  # a value for each episode
            return self.array[self.number : self.number + 1][rows]
        return self.array[(rows, self.number) if self.axis else (self.number, rows)]


def without_axis(shape: tuple[int, ...], axis: int) -> tuple[int, ...]:
    return (*shape[:axis], *shape[axis + 1 :]) or (1,)


def array_of(store: Any, key: str, episode: tuple[int, int] | None) -> Any:
    """episode: the axis of episodes and a place on it, if the arrays have one."""
    return EpisodeArray(store[key], *episode) if episode else store[key]


@functools.cache
def register_codecs() -> None:
    """Lets HDF5 and zarr use the compressors of two optional packages, if these are installed."""
    with contextlib.suppress(ImportError):
        importlib.import_module("hdf5plugin")
    with contextlib.suppress(ImportError):
        importlib.import_module("imagecodecs.numcodecs").register_codecs(verbose=False)


def missing_codec(path: Path, package: str) -> ChoiceError:
    return ChoiceError(f"{path} is compressed with a codec that is not installed; run `pip install {package}`")


def lacks_filter(array: h5py.Dataset) -> bool:
    creation = array.id.get_create_plist()
    return not all(h5py.h5z.filter_avail(creation.get_filter(place)[0]) for place in range(creation.get_nfilters()))


@contextlib.contextmanager
def open_store(path: Path) -> Iterator[Any]:
    """An h5py.File, a zarr.Group, or a dictionary of an npz's arrays."""
    kind = store_format(path)
    register_codecs()
    if kind == "npz":
        yield {array.key: array for array in npz_arrays(path) if not array.dtype.hasobject}  # pickles are never loaded
    elif kind == "zarr":
        import zarr  # only here: it is optional

        storage = zarr.storage
        with storage.LocalStore(path, read_only=True) if path.is_dir() else storage.ZipStore(path, mode="r") as store:
            yield zarr.open_group(store, mode="r")
    else:
        # Compressed chunks span many frames; the default cache would unpack them again for each one.
        with open_hdf5(path, rdcc_nbytes=BLOCK_BYTES, rdcc_nslots=10007) as file:
            yield file


def choose_camera(source: str | Path, cameras: Sequence[str], wanted: str | None) -> str:
    if not cameras:
        raise UserError(f"{source} holds no camera images")
    if wanted in cameras:
        return str(wanted)
    matching = [camera for camera in cameras if wanted is None or camera.endswith((f".{wanted}", f"/{wanted}"))]
    matching = matching or [camera for camera in cameras if wanted in camera.split("/")]  # head in head/rgb
    if len(matching) != 1:
        raise UserError(f"{source}: --camera is one of {list(cameras)}")
    return matching[0]


def choose_actions(source: str | Path, features: Sequence[str], wanted: str) -> list[str]:
    """The features to concatenate. `wanted` lists them with commas; action also stands for action.arm, action.hand."""
    if wanted == "none":
        return []
    chosen = []
    for name in map(str.strip, wanted.split(",")):
        exact = [each for each in (name, f"{name}s") if each in features]
        parts = [each for each in features if each.startswith((f"{name}.", f"{name}s.", f"{name}/", f"{name}s/"))]
        if not exact and not parts:
            raise UserError(f"{source} has no {name}; --action is none, or some of {list(features)} joined by commas")
        chosen += exact[:1] or parts
    unused = [name for name in features if "action" in name and name not in chosen]
    print(f"actions: {', '.join(chosen)}" + (f"; --action can add {', '.join(unused)}" if unused else ""))
    return chosen


def decode_image(data: bytes) -> np.ndarray:
    with Image.open(io.BytesIO(data)) as image:
        media.check_resolution(image.height, image.width)
        return media.as_rgb(image, deep=True)


def is_encoded(array: Any) -> bool:
    """Whether each row is a JPEG or PNG file."""
    holds_bytes = (array.ndim == 2 and array.dtype == np.uint8) or (array.ndim == 1 and array.dtype.kind in "OSV")
    if not holds_bytes or not array.shape[0]:
        return False
    first = array[:1][0]
    return not isinstance(first, str) and bytes(first).startswith((b"\xff\xd8", b"\x89PNG"))


def is_camera(array: Any) -> bool:
    """Whether an array holds ordinary frames: with their channels first or last, stacked, or encoded."""
    if array.ndim == 4:
        is_bytes = array.dtype == np.uint8
        is_stack = is_bytes and array.shape[1] in (6, 9, 12) and array.shape[3] > 4
        return 3 in (array.shape[1], array.shape[3]) or is_stack or (is_bytes and array.shape[3] in (1, 4))
    return is_encoded(array)


def is_frame_stack(array: Any, axis: int) -> bool:
    """Whether an axis holds each row's last frames: in most rows that change, they move up by one place."""
    rows = np.linspace(0, array.shape[0] - 2, min(32, max(array.shape[0] - 1, 0)), dtype=int).tolist()
    pairs = (np.moveaxis(array[row : row + 2], axis, 1) for row in rows)
    shifted = [np.array_equal(old[1:], new[:-1]) for old, new in pairs if (old[1:] != new[1:]).any()]
    return sum(shifted) > len(shifted) / 2


@dataclass(frozen=True)
class Entry:
    """What is known of an array without keeping it open."""

    shape: tuple[int, ...]
    dtype: np.dtype
    is_camera: bool

    @property
    def is_gray_stack(self) -> bool:
        """Whether each row holds four gray frames, as Atari's observations do."""
        return len(self.shape) == 4 and self.shape[1] == 4 and min(self.shape[2:]) > 4 and self.dtype == np.uint8

    @property
    def is_gray(self) -> bool:
        """Whether it could hold depth maps or gray frames, also in stacks."""
        sides = [side for side in self.shape[1 + self.is_gray_stack :] if side != 1]
        return len(sides) == 2 and min(sides) >= 16 and self.dtype.kind in "iuf"

    @property
    def may_be_frames(self) -> bool:
        """Whether --frames can select it. (height, width, 3) is a single picture, whose rows are no frames."""
        return self.is_camera or self.is_gray or (len(self.shape) == 3 and self.shape[2] > 4)


def member_names(group: Any) -> list[str]:
    """zarr's own listing opens all members at once, and prints tracebacks from the other tasks if one fails."""
    if isinstance(group, dict | h5py.Group):
        return sorted(group)
    from zarr.core.sync import collect_aiterator  # only here: it is optional

    names = collect_aiterator(group.store.list_dir(group.path))
    return sorted(name for name in names if name[0] != "." and name not in ZARR_FILES)


def list_arrays(path: Path, group: Any, prefix: str = "") -> dict[str, Entry]:
    """All arrays of a store by their keys. Those that do not open are listed as left out."""
    entries: dict[str, Entry] = {}
    for name in member_names(group) if prefix.count("/") < MAX_DEPTH else ():
        with skipping(path, prefix + name):
            try:
                item = group[name]
            except ValueError as error:
                if "imagecodecs" in str(error):
                    raise missing_codec(path, "imagecodecs") from error
                raise
            if isinstance(item, h5py.Dataset) and lacks_filter(item):
                raise missing_codec(path, "hdf5plugin")
            if hasattr(item, "keys"):
                entries |= list_arrays(path, item, f"{prefix}{name}/")
            elif getattr(item, "shape", None):
                entries[prefix + name] = Entry(item.shape, item.dtype, is_camera(item))
    return entries


def check_written(path: Path, array: Any) -> None:
    """HDF5 returns zeros for what a recorder never wrote."""
    if isinstance(array, h5py.Dataset) and not array.is_virtual and not array.id.get_storage_size():
        raise UserError(f"{path}: its frames were never written")


def require_chunks(path: Path, keys: Iterable[str]) -> None:
    """UserError if these arrays of a zarr store lack a file, for which zarr would return their fill value."""
    from zarr.core.sync import collect_aiterator  # only here: it is optional

    with media.naming(path), open_store(path) as group:
        for key in keys:
            array = group[key]
            grid = np.ceil(np.divide(array.shape, array.shards or array.chunks)).astype(int)
            files = [f"{array.path}/{array.metadata.encode_chunk_key(place)}" for place in np.ndindex(*grid)]
            stored = {*collect_aiterator(group.store.list_prefix(f"{array.path}/"))}
            if missing := [file for file in files if file not in stored]:
                raise UserError(
                    f"{path} lacks {len(missing):,} of the {len(files):,} chunks of {key}, such as {missing[0]}; copy "
                    f"it again. If they are meant to hold only {array.fill_value}, save it with write_empty_chunks"
                )


def read_rows(
    path: Path, key: str, start: int, numbers: np.ndarray, episode: tuple[int, int] | None = None
) -> Iterator[np.ndarray]:
    """The frames `start + numbers` of an array as they are stored, except that JPEG and PNG are decoded."""
    with media.naming(path), open_store(path) as store:
        array = array_of(store, key, episode)
        rows = start + numbers
        # zarr has no cache, and unpacks a whole chunk to read a frame of it.
        chunk = array.chunks[0] if store_format(path) == "zarr" else 1
        step = max(1, min(chunk, BLOCK_BYTES // (array.dtype.itemsize * int(np.prod(array.shape[1:])))))
        first = 0
        block = ()
        for row in rows.tolist():
            if not first <= row < first + len(block):
                first = row
                block = array[row : row + 1 if step == 1 else min(row - row % step + step, int(rows.max()) + 1)]
            yield block[row - first] if array.ndim > 2 else decode_image(bytes(block[row - first]))
