"""The mask reader of `import_data.py videos --masks` and `make_masks.py --import`."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from common import media
from common.cli import UserError
from lamtools.importers.masks.mask_files import MaskFiles, find_files, frame_files
from lamtools.importers.masks.mask_rules import (
    MAX_LABELS,
    AmbiguousError,
    Label,
    Rule,
    infer_rule,
    labels_in,
    parse_label,
    show,
)

SUFFIXES = ("", ".npy", ".npz")
SAMPLES = 5  # masks of each recording from which its rule is inferred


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
