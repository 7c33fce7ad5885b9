"""The digests of what a result was computed from. Whatever reuses, scores or averages the result compares them.

They are named as refusals name them: `train frames`, `test actions`, `train sam masks`, `sam segmenter`, and
`--raft-checkpoint` for a file among the settings.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from tqdm import tqdm

from common import action_files
from common.cli import UserError, read_json
from common.data import Dataset, open_arrays, stored_name
from common.digests import LARGE, array_digest, stored_digest
from common.run import user_cache

Digests = dict[str, str]
LENGTH = 16  # hexadecimal digits that a result keeps
# The entries of an import's meta.json that say what its arrays mean. The others say how they were read, and from where.
FORM = ("renders", "image_size", "action_dim", "action_mapping")


def digest_in_file(arrays: Any, name: str) -> str:
    """The digest of one of `open_arrays`. A large array without a valid one is hashed once for each user."""
    if arrays[name].nbytes <= LARGE:
        return array_digest(arrays[name])
    if stored := stored_digest(arrays.path, name):
        return stored
    status = arrays.path.stat()
    key = str(arrays.path.resolve()), name, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    if not (digest := user_cache.recall("digests", key)):
        digest = array_digest(arrays[name])
        user_cache.remember("digests", key, digest)
    return digest


def split_digests(split: Dataset) -> Digests:
    """Of a split's frames, masks and actions. The last also covers its other rows, such as states and rewards."""

    def of_source(source: str) -> list[tuple[Any, str]]:
        return [(file, f"{split.render}/{kind}") for kind, files in split.sources[source] for file in files]

    def combined(arrays: Iterable[tuple[Any, str]]) -> str:
        bar = tqdm(arrays, f"hashing {split.folder}", leave=False, unit="array", disable=None, delay=2)
        return hashlib.sha256(" ".join(digest_in_file(*each) for each in bar).encode()).hexdigest()[:LENGTH]

    parts = {"frames": of_source("frames") + [(shard, "episode_start") for shard in split.shards]}
    parts["actions"] = [(shard, name) for shard in split.shards for name in sorted(shard) if "/" not in name]
    if split.has_masks:
        parts[f"{split.mask_source} masks"] = of_source("masks")
    for key in (key for key in split.meta if key.endswith(" actions")):  # inferred ones that were read
        paths = action_files.files(split, key.removesuffix(" actions"))
        parts[key] = [(open_arrays(path), "action") for path in paths]
    return {f"{split.split} {part}": combined(arrays) for part, arrays in parts.items()}


def file_digests(paths: Mapping[str, Any]) -> Digests:
    """Of those values that are paths of files."""
    digests = {}
    for name, path in paths.items():
        if isinstance(path, Path) and path.is_file():
            with open(path, "rb") as file:
                digests[name] = hashlib.file_digest(file, "sha256").hexdigest()[:LENGTH]
    return digests


def data_digests(dataset: Dataset, shards: Mapping[str, int] | None = None) -> Digests:
    """Of all splits that lie beside this one, with its render and masks, and of the segmenters that made these.

    shards: how many of each split count, if the dataset may have grown.
    """
    folder, render, source = dataset.folder.parent, dataset.render, dataset.mask_source
    open_other = partial(Dataset, folder.parent, folder.name, render=render, mask_source=source, actions=False)
    digests: Digests = {}
    for name, count in (shards or dataset.meta["shards"] | {dataset.split: dataset.shard_count}).items():
        if (name, count) == (dataset.split, dataset.shard_count):
            digests |= split_digests(dataset)
        else:
            with contextlib.suppress(UserError):  # nothing can use a split that does not open
                digests |= split_digests(open_other(name, shards=count))
    segmenters = {name: folder / f"{stored_name(folder, name, render)}.{render}.pt" for name in source.split("+")}
    return digests | file_digests({f"{name} segmenter": path for name, path in segmenters.items()})


def run_digests(dataset: Dataset, settings: Mapping[str, Any]) -> Digests:
    """Of a run's data, and of the files that its settings name, such as pretrained weights."""
    return data_digests(dataset) | file_digests({as_flag(name): value for name, value in settings.items()})


def as_flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def with_origins_of(folder: Path, settings: Mapping[str, Any], digests: Digests) -> dict[str, Any]:
    """The settings to compare with a result's args.json. Those that only say where an input came from are its own.

    They are the path of a file of weights, and the sources and flags of an import. `require_same` compares the content.
    """
    if not (folder / "args.json").exists() or not (folder / "result.json").exists():
        return dict(settings)
    stored = read_json(folder / "args.json")
    compared = digests.keys() & read_json(folder / "result.json").get("digests", {})

    def is_origin(name: str) -> bool:
        if not name.startswith("data."):
            return as_flag(name) in compared
        is_imported = settings["data.renders"] == ["video"]
        is_form = name.removeprefix("data.") in (*FORM, "fps", "shards") or name.endswith((" masks", " actions"))
        return bool(compared) and is_imported and not is_form

    own = {name: value for name, value in settings.items() if not is_origin(name)}
    return own | {name: value for name, value in stored.items() if is_origin(name)}


def require_same(result: Mapping[str, Any], digests: Digests, owner: Path | str, advice: str) -> None:
    """UserError, which ends in `advice`, if a digest differs from the one that the owner's result has recorded."""
    recorded = result.get("digests", {})
    if changed := [name for name, digest in digests.items() if recorded.get(name, digest) != digest]:
        raise UserError(f"{owner} was made with other {', '.join(changed)} than there are now. {advice}")
