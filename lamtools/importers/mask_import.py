"""`make_masks.py --import`: adds masks that were made elsewhere to an existing dataset."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from tqdm import tqdm

from common import media
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset, open_arrays
from lamtools.importers.masks import SUFFIXES, Masks, open_masks, report, same_aspect


def import_of(dataset: Dataset, shard: int) -> dict[str, Any]:
    """The settings of the import that wrote a shard."""
    earlier = [entry for entry in dataset.meta.get("added", []) if entry["first_shards"][dataset.split] <= shard]
    return earlier[-1] if earlier else dataset.meta


def flip_of(settings: dict[str, Any]) -> str:
    """How an import mirrored its frames, by --flip or because of their layout."""
    return settings.get("flip") or settings.get("applied_flip") or "none"


def describe_flip(reader: Masks, dataset: Dataset, shard: int) -> str | None:
    """Says what becomes of masks whose frames were flipped. At the dataset's size, they may be for either side up."""
    settings = import_of(dataset, shard)
    if (flip := flip_of(settings)) == "none":
        return None
    if next(reader.read([0])).shape != (dataset.image_size,) * 2:
        return f"masks are flipped as the frames were (--flip {flip})"
    return (
        f"warning: the frames were flipped on import (--flip {flip}), but masks of the dataset's size are taken as "
        "they are. If yours belong to the source's frames, flip them and repeat this command"
    )


def fitted(mask: np.ndarray, dataset: Dataset, path: Path, shard: int = 0) -> np.ndarray:
    """A mask at the dataset's size. One in the shape of the source video is treated as its frames were."""
    settings = import_of(dataset, shard)
    size = dataset.image_size
    if mask.shape == (size, size):
        return mask
    shapes = [(size, size)]
    if dataset.render == "video" and "fit" in settings:
        shapes = settings.get("source_shapes", [mask.shape])  # older datasets did not record them
    if settings.get("second_camera") or not any(same_aspect(mask.shape, shape) for shape in shapes):
        expected = " or ".join(map(str, dict.fromkeys([(size, size), *map(tuple, shapes[:3])])))
        raise UserError(f"{path} has masks of {mask.shape} pixels; expected {expected}")
    return media.as_square(media.flipped(mask, flip_of(settings)), size, settings.get("fit", "squash"))


def open_shard(folder: Path, dataset: Dataset, number: int, render: str, labels: Sequence[str]) -> list[Masks]:
    """Opens and checks the masks of each episode in a shard."""
    first = int(dataset.episode_of(dataset.shard_start[number]))
    lengths = np.diff(dataset.shards[number]["episode_start"]).tolist()
    readers = []
    for episode, frames in enumerate(lengths, first):
        stem = folder / dataset.split / render / f"{episode:05d}"
        path = next((path for path in map(stem.with_suffix, media.in_both_cases(SUFFIXES)) if path.exists()), None)
        if path is None:
            raise UserError(f"neither {stem}.npy nor a folder {stem} is there")
        reader = open_masks(path, frames, labels)
        mask = next(reader.read([0]))
        if reader.files.count != frames:
            expected = (frames, dataset.image_size, dataset.image_size)
            raise UserError(
                f"{stem} has masks of shape {(reader.files.count, *mask.shape)}; the episode's is {expected}"
            )
        fitted(mask, dataset, path, number)
        readers.append(reader)
    return readers


def packed(readers: list[Masks], dataset: Dataset, shard: int = 0) -> np.ndarray:
    masks = (
        fitted(mask, dataset, one.files.path, shard) for one in readers for mask in one.read(range(one.files.count))
    )
    row = np.dtype((np.uint8, dataset.image_size**2 // 8))
    return np.fromiter(map(np.packbits, masks), row, sum(reader.files.count for reader in readers))


def earlier_settings(record: Path, settings: dict[str, Any]) -> dict[str, Any]:
    """How the existing masks were made. UserError unless by the same import: no other masks are ever replaced."""
    earlier = read_json(record)
    for key, default in (("import", None), ("render", "both")):
        if earlier.get(key, default) != settings.get(key, default):
            raise UserError(
                f"{record.parent} was begun with other settings: {key} was {earlier.get(key, default)}, is "
                f"{settings.get(key, default)}. Take another --name, or delete the masks {record.stem}: "
                f"{record} and {record.parent}/*/*.{record.stem}.h5."
            )
    return earlier


def import_masks(
    folder: Path, datasets: Iterable[Dataset], renders: Sequence[str], name: str, labels: Sequence[str] = ()
) -> None:
    """Writes the mask files that are missing, and replaces those that differ from what `folder` holds now."""
    shards = {
        dataset.folder / f"{number:05d}.{name}.h5": (dataset, number)
        for dataset in datasets
        for number in range(len(dataset.shards))
    }
    root = next(iter(shards)).parents[1]
    record = root / f"{name}.json"
    written = [path for path in shards if path.exists()]
    settings: dict[str, Any] = {"import": str(folder)}
    if len(renders) < len(read_json(root / "meta.json")["renders"]):
        settings["render"] = renders[0]
    if record.exists() and (written or any(root.glob(f"{name}.*.pt"))):  # masks, or a student of this name
        settings = earlier_settings(record, settings)
    if len(written) == len(shards) and not folder.exists():
        print(f"{folder} no longer exists; the masks imported from it are kept")
        return

    readers = {
        path: {render: open_shard(folder, dataset, number, render, labels) for render in renders}
        for path, (dataset, number) in tqdm(shards.items(), "looking at masks", unit="file", disable=None)
    }
    report(folder, [reader for by_render in readers.values() for shard in by_render.values() for reader in shard])
    notes = (describe_flip(readers[path][renders[0]][0], *shard) for path, shard in shards.items())
    for note in dict.fromkeys(filter(None, notes)):
        print(note)

    def read(path: Path) -> dict[str, np.ndarray]:
        arrays = {f"{render}/mask": packed(shard, *shards[path]) for render, shard in readers[path].items()}
        if any(masks.max() == 0 or masks.min() == 255 for masks in arrays.values()):
            raise UserError(f"all masks for {path} are empty, or all are full; check those in {folder}")
        return arrays

    def is_current(path: Path) -> bool:
        stored = open_arrays(path)
        return all(np.array_equal(stored[key], masks) for key, masks in read(path).items())

    stale = [path for path in written if not is_current(path)]
    if (stale or not written) and list(labels) != settings.get("labels", []):
        settings["labels"] = list(labels)
    if stale:  # runs record these settings, so none resumes with other masks than it began with
        settings["revision"] = settings.get("revision", 0) + 1
        print(f"{folder} has changed: replacing {len(stale)} of {len(shards)} mask files")
    write_json(record, settings)
    for path in stale:  # all of them first: after a kill, old and new masks must not form a complete set
        path.unlink()
    for path in tqdm([path for path in shards if not path.exists()], f"masks {name}", unit="file", disable=None):
        write_arrays(path, read(path))
