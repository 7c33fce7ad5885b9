"""What a rerun does with an earlier import: resume it, start again with corrected input, or refuse."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from common.cli import UserError, read_json
from lamtools.importers.stores import is_dataset, walk

SOURCES = ("folder", "masks", "actions")
SUMMARY = ("files", "newest")  # of all sources together; datasets without fingerprints have only these
MASK_SETTINGS = {"mask_labels", "masks_fingerprint"}
FORMER = {"time_column": "none", "copies": "keep"}  # what imports did before these flags existed
START_ANEW = "Take another --name, or delete {}. --add adds only the new recordings."


def read_meta(folder: Path) -> dict[str, Any]:
    """meta.json, or nothing for a new dataset."""
    path = folder / "meta.json"
    if path.exists():
        if not isinstance(meta := read_json(path), dict) or "shards" not in meta:
            raise UserError(f"{path} does not describe a dataset; take another --name")
        return meta
    if any(folder.glob("*/*.h5")):
        raise UserError(
            f"{folder} holds files of an earlier version; take another --name, or see import_data.py legacy"
        )
    return {}


def imports_of(meta: dict[str, Any]) -> list[dict[str, Any]]:
    """The settings of a dataset's first import, and of each addition."""
    return [meta, *meta.get("added", [])]


def source_kind(settings: Mapping[str, Any]) -> str:
    """Which subcommand has these settings: videos, lerobot or arrays."""
    if "action" not in settings:
        return "videos"
    return "arrays" if "source_fps" in settings else "lerobot"


def advice(folder: Path) -> str:
    return f"Repeat them, take another --name, or delete {folder}."


def written_shards(folder: Path, meta: dict[str, Any]) -> list[Path]:
    counts = meta.get("shards", {})
    paths = [folder / split / f"{number:05d}.h5" for split, count in counts.items() for number in range(count)]
    return [path for path in paths if path.exists()]


def is_complete(folder: Path, meta: dict[str, Any]) -> bool:
    return bool(meta) and len(written_shards(folder, meta)) == sum(meta["shards"].values())


def is_in_use(folder: Path, meta: dict[str, Any]) -> bool:
    """Whether runs or the masks of make_masks.py may depend on the dataset's frames."""
    return is_complete(folder, meta) or any(folder.glob("*/?????.*.h5"))


def remove_partial_files(folder: Path) -> None:
    """Deletes the shards that a killed import left under their temporary names. The caller holds the import's lock."""
    for pattern in (".*.[0-9][0-9][0-9][0-9][0-9].h5", ".*.source.npz"):
        for path in [*folder.rglob(pattern)]:
            path.unlink()


def describe_sources(settings: dict[str, Any], data_dir: Path, follows_links: bool = True) -> dict[str, Any]:
    """Fingerprints of the names, sizes and modification times of the input files."""
    description: dict[str, Any] = {"files": 0, "newest": 0}
    roots = {name: Path(settings[name]).resolve() for name in SOURCES if settings.get(name)}
    outputs = [folder.resolve() for folder in data_dir.glob("*") if is_dataset(folder)]
    for name, root in roots.items():
        inner = [other for other in (*roots.values(), *outputs) if root in other.parents]
        digest = hashlib.sha256()
        files = (folder / name for folder, _, names in walk(root) for name in names if name[0] != ".")
        for path in [root] if root.is_file() else sorted(files if follows_links else root.rglob("[!.]*"), key=str):
            if not path.is_file():
                continue
            status = path.stat()
            description["files"] += 1
            description["newest"] = max(description["newest"], int(status.st_mtime))
            if not any(map(path.is_relative_to, inner)):
                digest.update(os.fsencode(f"{path.relative_to(root)} {status.st_size} {status.st_mtime_ns}\n"))
        description[f"{name}_fingerprint"] = digest.hexdigest()[:16]
    return description


def without_links(meta: dict[str, Any], settings: dict[str, Any], data_dir: Path) -> dict[str, Any]:
    """The parts of a stored description that still hold if linked folders are ignored, as earlier versions did."""
    entries = [entry for entry in imports_of(meta) if entry.get("folder") == str(settings["folder"])]
    description = describe_sources(settings, data_dir, follows_links=False) if entries else {}
    stored = {name: value for name, value in description.items() if any(one.get(name) == value for one in entries)}
    return {name: value for name, value in stored.items() if value != settings[name]}


def former_settings(folder: Path, meta: dict[str, Any]) -> dict[str, Any]:
    """The flags with which an unfinished import reads the rest as it read its first shards, even if they are newer."""
    former = {name: value for name, value in FORMER.items() if meta and name not in meta}
    if former:
        flags = " ".join(f"--{name.replace('_', '-')} {value}" for name, value in former.items())
        print(f"{folder} resumes as it began, with {flags}; for today's checks, take another --name")
    return former | ({"reduce": meta["reduce"]} if "reduce" in meta else {})


def is_changed(meta: Mapping[str, Any], name: str, value: Any) -> bool:
    """Whether a setting differs from that of an earlier import."""
    return meta[name] != value if name in meta else value not in (None, FORMER.get(name))


def must_restart(folder: Path, meta: dict[str, Any], settings: dict[str, Any]) -> bool:
    """Whether the input was corrected since the import began. UserError if the change calls for a new dataset."""
    if not meta:
        return False
    settings = json.loads(json.dumps(settings, default=str))  # as they are read back
    fingerprints = [f"{name}_fingerprint" for name in SOURCES]
    ignored = SUMMARY if "folder_fingerprint" in meta else fingerprints
    different = [name for name, value in settings.items() if is_changed(meta, name, value)]
    changed = set(different) - set(ignored)
    if changed <= MASK_SETTINGS:  # the frames stay the same
        return bool(changed)
    only_files = changed <= {*fingerprints, *SUMMARY, *MASK_SETTINGS}
    if "folder" in meta and not is_in_use(folder, meta) and (only_files or not written_shards(folder, meta)):
        return True

    shown = [name for name in different if name not in (*fingerprints, "newest")]
    changes = "; ".join(f"{name} was {meta.get(name)}, is {settings[name]}" for name in shown)
    if only_files:
        cause = f"its input has changed since it was imported ({changes or 'files were modified'})"
        raise UserError(f"{folder}: {cause}. {START_ANEW.format(folder)}")
    more = " --add adds other recordings to it." if "folder" in changed else ""
    raise UserError(f"{folder} was begun with other settings: {changes}. {advice(folder)}{more}")
