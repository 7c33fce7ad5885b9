"""Reads masks that were made elsewhere: a folder of images or arrays, or one array with its axes in any order."""

from __future__ import annotations

import itertools
import zipfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from PIL import Image, ImageOps

from common import media
from common.cli import UserError
from lamtools.importers.folders import matches, one_series
from lamtools.importers.mask_rules import (
    MAX_LABELS,
    AmbiguousError,
    Label,
    Pixels,
    Rule,
    infer_rule,
    labels_in,
    parse_label,
    show,
)

MAX_NPZ_BYTES = 1e9  # unpacked; unlike .npy it cannot be memory-mapped
MUJOCO_GEOM = 5  # MuJoCo's segmentation has two channels: an object's id, and its type
SUFFIXES = ("", ".npy", ".npz")
SAMPLES = 5  # masks of each recording from which its rule is inferred


# --- files ---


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
                if done % 16 == 0 and self.path.suffix.lower() == ".npy":  # a new map releases the pages read so far
                    array = open_array(self.path, self.count)


def frame_files(folder: Path) -> list[Path]:
    return media.image_files(folder) or media.in_frame_order(sorted(folder.glob("[!.]*.[nN][pP][yY]")))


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
    if path.suffix.lower() == ".npz":
        with zipfile.ZipFile(path) as archive:
            entries = archive.infolist()
            if len(entries) > 1:
                entries = [entry for entry in entries if "mask" in entry.filename]
            if len(entries) != 1 or entries[0].file_size > MAX_NPZ_BYTES:
                raise ValueError("expected one array of masks, of at most 1 GB; save it as .npy")
            array = np.load(archive.open(entries[0]))
    elif path.suffix.lower() == ".npy":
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
        if path.suffix.lower() == ".npy":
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


# --- readers ---


@dataclass
class Masks:
    """The masks of one recording."""

    files: MaskFiles
    rule: Rule
    share: float  # of the sampled pixels that are the agent
    labels: set[Label]  # that occur in the samples

    def read(self, numbers: Iterable[int]) -> Iterator[np.ndarray]:
        """bool (H, W) at their own resolution."""
        return map(self.rule.apply, self.files.read(numbers))


@dataclass
class ObjectMasks(Masks):
    """The union of masks in a folder per object. An object lacks the files of frames in which it is absent."""

    objects: list[Masks]
    frame_names: list[str]

    def read(self, numbers: Iterable[int]) -> Iterator[np.ndarray]:
        places = [{Path(name).stem: place for place, name in enumerate(one.files.names)} for one in self.objects]
        empty = np.zeros_like(next(self.objects[0].read([0])))
        for number in numbers:
            name = self.frame_names[number]
            masks = [next(one.read([own[name]])) for one, own in zip(self.objects, places) if name in own]
            if any(mask.shape != empty.shape for mask in masks):
                raise UserError(f"{self.files.path}: the objects' masks {name} differ in size")
            yield np.any([empty, *masks], axis=0)


def open_objects(path: Path, folders: list[Path], labels: Sequence[str]) -> Masks:
    """`labels` select among the folders, by name or number."""

    def key(name: str) -> str:
        return name.lstrip("0") if name.isdecimal() else name

    everything = {folder.name: open_masks(folder) for folder in folders}
    objects = {name: one for name, one in everything.items() if not labels or key(name) in map(key, map(str, labels))}
    if not objects:
        raise UserError(f"{path} has the objects {' '.join(everything)}, and --mask-labels names none of them")
    files = [file for one in everything.values() for file in one.files.paths()]
    frame_names = [file.stem for file in media.in_frame_order([*{file.stem: file for file in files}.values()])]
    union = ObjectMasks(
        MaskFiles(path, len(frame_names), [str(file.relative_to(path)) for file in files]),
        Rule(f"the union of the objects {' '.join(objects)}", next(iter(objects.values())).rule.apply),
        share=0.0,
        labels={(int(name),) for name in everything if name.isdecimal()},
        objects=[*objects.values()],
        frame_names=frame_names,
    )
    union.share = float(np.mean([*union.read(np.linspace(0, len(frame_names) - 1, SAMPLES).astype(int))]))
    return union


def same_aspect(mask: Sequence[int], frame: Sequence[int]) -> bool:
    """Whether one height and width is the other one scaled, up to rounding."""
    return abs(mask[0] * frame[1] - mask[1] * frame[0]) < max(*mask[:2], *frame[:2])


def label_advice(labels: set[Label]) -> str:
    listed = f" from {' '.join(dict.fromkeys(map(show, sorted(labels))))}" if 0 < len(labels) <= MAX_LABELS else ""
    return f"--mask-labels selects the agent{listed}"


def open_masks(path: Path, frames: int | None = None, labels: Sequence[str] = (), camera: str | None = None) -> Masks:
    """Opens a folder or an array of masks. `frames` helps to find the time axis; the caller checks the count."""
    if path.is_dir() and not frame_files(path):
        folders = [folder for folder in sorted(path.glob("[!.]*")) if folder.is_dir() and frame_files(folder)]
        if folders:
            return open_objects(path, [folder for folder in folders if folder.name == camera] or folders, labels)
    files = find_files(path, frames, camera)
    samples = list(files.read(np.unique(np.linspace(0, files.count - 1, SAMPLES).astype(int))))
    if all(sample.is_blank() for sample in samples):  # the agent is rarely in view
        samples += itertools.islice((one for one in files.read(range(files.count)) if not one.is_blank()), 1)
    samples.sort(key=lambda sample: sample.is_blank())  # the first one tells what kind they are
    present = set().union(*map(labels_in, samples))
    if len(present) > MAX_LABELS or samples[0].is_lossy:
        present = set()
    try:
        rule = infer_rule(samples, [parse_label(str(label)) for label in labels])
    except AmbiguousError as error:
        raise UserError(f"{path}: {error}; {label_advice(present)}") from error
    return Masks(files, rule, float(np.mean([rule.apply(sample).mean() for sample in samples])), present)


def report(folder: Path, readers: list[Masks]) -> None:
    """Prints what is taken as the agent. UserError if that is nothing or everything."""
    labels = set().union(*(reader.labels for reader in readers))
    for state, value in (("empty", False), ("full", True)):
        suspects = [reader for reader in readers if reader.share == value]
        uniform = [one for one in suspects if all((mask == value).all() for mask in one.read(range(one.files.count)))]
        if len(uniform) == len(readers):
            raise UserError(
                f"{folder}: all masks are {state} with {readers[0].rule.description} as the agent; "
                f"{label_advice(labels)}"
            )
        for reader in uniform:
            print(f"warning: all masks in {reader.files.path} are {state}")
    shares = defaultdict(list)
    for reader in readers:
        shares[reader.rule.description].append(reader.share)
    for description, values in shares.items():
        print(f"{folder}: the agent is {description}: {np.mean(values):.1%} of the pixels, in {len(values)} recordings")
    if large := [reader for reader in readers if 0.5 < reader.share < 1]:
        print(f"warning: the agent fills {large[0].share:.0%} of {large[0].files.path}; are the masks inverted?")
    if len(labels) > 2 or large:
        print(f"{folder}: {label_advice(labels)}")
