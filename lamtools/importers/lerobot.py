"""Datasets in LeRobot's formats v2.1 and v3.0, with frames in videos or in the tables."""

from __future__ import annotations

import contextlib
import fnmatch
import functools
import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import tyro
from tqdm import tqdm

from common import media
from common.cli import UserError, parse_json, read_json, refuse_pointer
from lamtools.importers.actions import Actions, by_position, join_arrays
from lamtools.importers.companions import add_actions
from lamtools.importers.left_out import ChoiceError, skipping, some_of
from lamtools.importers.pixels import as_upright_rgb, packet_fingerprint, video_frames
from lamtools.importers.recordings import Recording, Settings
from lamtools.importers.splits import UNLISTED, with_stated_splits
from lamtools.importers.stores import USE_PARQUET, choose_actions, choose_camera, decode_image, refuse_unsupported

REVISIONS = ("v3.0", "v2.1", "v2.0", None)  # LeRobot reads the tag of its format; the main branch may be ahead of it
MAX_TASKS = 10  # that are listed
HELD_OUT = re.compile(r"(val|test|eval|dev).*", re.IGNORECASE)  # names of splits
ORDER_COLUMNS = ("frame_index", "index", "timestamp")  # the first one that a table has orders an episode's rows


@dataclass(frozen=True, kw_only=True)
class Lerobot(Settings):
    """A robot dataset in LeRobot's format v2.1 or v3.0. Broken episodes are left out and listed."""

    folder: tyro.conf.Positional[str]
    """its folder, or its name on the Hugging Face hub (user/name)"""
    camera: str | None = None
    """which camera, if there are several"""
    action: str = "action"
    """the features that hold the actions, joined by commas, or their common prefix; none imports only frames"""
    task: tuple[str, ...] | None = None
    """the tasks to import, by their text, with wildcards; None: all"""


def fetch(folder: str, files: list[str], revisions: Sequence[str | None] = REVISIONS) -> tuple[Path, str | None]:
    """The folder of a dataset. One on the hub then holds these files, of the first of `revisions` that it has."""
    if Path(folder).is_dir():
        return Path(folder), None
    if Path(folder).is_file():
        refuse_unsupported(Path(folder))
    from huggingface_hub import errors, snapshot_download  # only here: it takes a while

    download = functools.partial(snapshot_download, folder, repo_type="dataset", allow_patterns=files)
    with media.naming(Path(folder)):
        for revision in revisions[:-1]:
            with contextlib.suppress(errors.RevisionNotFoundError, errors.LocalEntryNotFoundError):  # or offline
                return Path(download(revision=revision)), revision
        return Path(download(revision=revisions[-1])), revisions[-1]


def is_depth_map(feature: dict[str, Any]) -> bool:
    details = (feature.get("video_info") or {}) | (feature.get("info") or {})
    return bool(details.get("is_depth_map") or details.get("video.is_depth_map"))


def read_info(root: Path) -> dict[str, Any]:
    """meta/info.json, with each feature reduced to its dtype, and with `names` of their columns and `depth_maps`."""
    if not (root / "meta/info.json").exists() or not (root / "data").exists():
        refuse_unsupported(root)
    with media.naming(root / "meta/info.json"):
        info = read_json(root / "meta/info.json")
        if missing := [key for key in ("codebase_version", "fps", "features") if not info.get(key)]:
            raise ValueError(f"it has no {missing[0]}; LeRobot v2 and v3 are supported")
        if (storage := str(info.get("storage_format") or "lerobot")) != "lerobot":
            raise UserError(f"{root} has LeRobot's {storage.title()} storage, {USE_PARQUET}")
        depth_maps = [name for name, feature in info["features"].items() if is_depth_map(feature)]
        names = {name: flat_names(feature.get("names")) for name, feature in info["features"].items()}
        dtypes = {name: feature["dtype"] for name, feature in info["features"].items()}
        return info | {"features": dtypes, "names": names, "depth_maps": depth_maps}


def flat_names(names: Any) -> list[str]:
    """A feature's names come as a list, a list in a list, or a dictionary such as {"motors": [...]}."""
    if isinstance(names, dict):
        is_numbered = all(isinstance(place, int) for place in names.values())
        names = sorted(names, key=names.__getitem__) if is_numbered else [*names.values()]
    if isinstance(names, list):
        return [name for each in names for name in flat_names(each)]
    return [names] if isinstance(names, str) else []


def read_listing(root: Path, info: dict[str, Any], camera: str) -> dict[int, dict[str, Any]]:
    """The metadata of each episode. An interrupted recording leaves its last line or file unfinished."""
    listing = {}
    if str(info["codebase_version"]) < "v3":
        path = root / "meta/episodes.jsonl"
        refuse_pointer(path)
        with media.naming(path):
            lines = path.read_bytes().splitlines()
        for number, line in enumerate(lines, 1):
            if line.strip():
                with skipping(path, f"line {number}"):
                    entry = parse_json(line, path)
                    listing[int(entry["episode_index"])] = entry
        return listing
    for path in sorted((root / "meta/episodes").rglob("[!.]*.parquet")):
        with skipping(path), pq.ParquetFile(path) as file:
            columns = [name for name in file.schema_arrow.names if not name.startswith("stats/")]
            for row in file.read(columns).to_pylist():
                entry = {name.removeprefix(f"videos/{camera}/"): value for name, value in row.items()}
                listing[int(entry["episode_index"])] = entry
    return listing


def video_name(info: dict[str, Any], camera: str, entry: dict[str, Any]) -> str:
    chunk = entry["episode_index"] // info.get("chunks_size", 1000)
    # pandas stores a column of integers as floats if one value is missing.
    indices = {name: int(entry[name]) for name in ("chunk_index", "file_index") if name in entry}
    defaults = {"video_key": camera, "episode_chunk": chunk, "chunk_index": chunk}
    if str(info["codebase_version"]) >= "v3":
        del defaults["chunk_index"]  # its chunks count files, not episodes
    try:
        return info["video_path"].format(**defaults | entry | indices)
    except KeyError as error:
        raise ChoiceError(f"meta/info.json: no value for {error} in video_path, {info.get('video_path')}") from error


def task_of(entry: dict[str, Any]) -> str:
    tasks = entry.get("tasks") or []
    return tasks if isinstance(tasks, str) else "; ".join(sorted(map(str, tasks)))


def stated_split(root: Path, info: dict[str, Any], number: int) -> str | None:
    """The split that info.json gives an episode; None if that holds none out. A held-out range overrules train."""
    splits = info.get("splits") or {}
    if not any(map(HELD_OUT.fullmatch, splits)):
        return None
    names = []
    for name, span in splits.items():
        if not (match := re.fullmatch(r"(\d*):(\d*)", str(span))):
            raise ChoiceError(f"{root / 'meta/info.json'}: the split {name} is not START:STOP; --test makes a new one")
        if int(match[1] or 0) <= number < float(match[2] or "inf"):
            names.append(name)
    return "test" if any(map(HELD_OUT.fullmatch, names)) else "train" if names else UNLISTED


def of_tasks(listing: dict[int, dict[str, Any]], args: Lerobot) -> dict[int, dict[str, Any]]:
    """The episodes of the tasks that --task selects. Prints the tasks, if there are several."""
    counts = Counter(map(task_of, listing.values()))
    listed = some_of([f"{task!r} ({count:,})" for task, count in counts.most_common()], MAX_TASKS)
    chosen = set() if args.task else {*counts}
    for wanted in args.task or ():
        matching = {task for task in counts if task == wanted or fnmatch.fnmatchcase(task, wanted)}
        if not matching:
            raise UserError(f"--task {wanted}: {args.folder} has no such task, only {listed}")
        chosen |= matching
    if len(counts) > 1:
        advice = f"--task takes {len(chosen):,}" if args.task else "some of each are held out, and --task selects some"
        print(f"tasks, with their numbers of episodes: {listed}; {advice}")
    return {number: entry for number, entry in listing.items() if task_of(entry) in chosen}


# After an episode is deleted by hand, some of the listing, the tables and the videos are renumbered and others not.
# Every later episode would then get another's frames, although only two look broken.


def number_in_name(path: Path) -> int | None:
    """The episode of a file in version 2.1."""
    match = re.fullmatch(r"episode_(\d+)", path.stem)
    return int(match[1]) if match else None


def numbers_in_table(path: Path) -> set[int]:
    """The values of its episode_index; none if it cannot be read, which is reported later."""
    with contextlib.suppress(UserError), media.naming(path), pq.ParquetFile(path) as file:
        column = file.read(["episode_index"])["episode_index"].to_numpy()
        return {*map(int, np.unique(np.concatenate(column) if column.dtype == object else column))}
    return set()


def misnumbered(root: Path, cause: str, first: int) -> UserError:
    return UserError(
        f"{root} does not number its episodes alike: {cause}, so later episodes may get another's frames. "
        f"Give each episode one number in all its files, or import those before it with --episodes :{first}"
    )


def goes_by_names(root: Path, listed: set[int], camera: str | None, chosen: range) -> bool:
    """Whether the tables' names tell their episodes, although their episode_index differs. UserError if nothing does.

    listed: the episodes in meta/. camera: one whose videos should all be there.
    """
    inside = {path: numbers_in_table(path) for path in sorted((root / "data").rglob("[!.]*.parquet"))}
    named = {path: number for path in inside if (number := number_in_name(path)) is not None}
    renamed = [path for path, number in named.items() if inside[path] - {number}]
    parts = {}
    if len(named) == len(inside):
        parts["table"] = {*named.values()}
    elif all(inside.values()):
        parts["table"] = {number for numbers in inside.values() for number in numbers}
    videos = [path for path in (root / "videos").rglob("episode_*") if camera in path.parts]
    if numbers := {number for path in videos if (number := number_in_name(path)) is not None}:
        parts["video"] = numbers

    for part, numbers in parts.items():
        missing = listed - numbers
        surplus = numbers - listed
        # One of the two alone is a lost file, or a recording that was interrupted.
        if (missing and surplus) or (renamed and (missing or surplus)):
            causes = [f"episode {min(missing)} has no {part}"] if missing else []
            causes += [f"meta/ lacks episode {min(surplus)}, which has a {part}"] if surplus else []
            if (first := min({*missing, *surplus, *map(named.__getitem__, renamed)})) < chosen.stop:
                raise misnumbered(root, " and ".join(causes), first)
    if renamed:
        print(f"{some_of(renamed, 1)}: episode_index is not that of the file's name, by which its video is found")
    return bool(renamed) and len(named) == len(inside)


def check_lengths(root: Path, lengths: dict[int, tuple[int, int]]) -> None:
    """Refuses videos that are as long as their neighbours' tables. lengths: each episode's rows and frames."""
    for step in (1, -1):
        moved = [
            number
            for number, (rows, frames) in lengths.items()
            if frames != rows and number + step in lengths and frames == lengths[number + step][0]
        ]
        if len(moved) > 1 and 2 * len(moved) >= sum(number >= min(moved) for number in lengths):
            first = min(moved)
            raise misnumbered(root, f"the video of episode {first} is as long as episode {first + step}", first)


def read_tables(root: Path, features: list[str], chosen: range, by_name: bool) -> dict[int, list[pd.DataFrame]]:
    """The rows of each episode, with the file and the row that they come from.

    by_name: whether a file's name tells its episode, rather than its episode_index.
    """
    episodes = defaultdict(list)
    for path in sorted((root / "data").rglob("[!.]*.parquet")):
        with skipping(path), pq.ParquetFile(path) as file:
            names = file.schema_arrow.names
            if missing := [name for name in ("episode_index", *features) if name not in names]:
                raise ValueError(f"it has no column {missing[0]}")
            scalars = [name for name in ("episode_index", *ORDER_COLUMNS) if name in names]
            table = file.read([*scalars, *features]).to_pandas(ignore_metadata=True)
            for name in scalars:
                if table[name].dtype == object:  # lists of one number
                    table[name] = np.concatenate(table[name].tolist())
            if by_name:
                table["episode_index"] = number_in_name(path)
            for number, rows in table.assign(file=path, row=np.arange(len(table))).groupby("episode_index"):
                if int(number) in chosen:
                    episodes[int(number)].append(rows)
    return episodes


def ordered_rows(parts: list[pd.DataFrame]) -> pd.DataFrame:
    if not parts:
        raise UserError("no readable table has its rows")
    rows = pd.concat(parts)
    for column in ORDER_COLUMNS:
        if column in rows:
            if rows[column].duplicated().any() or rows[column].isna().any():
                raise UserError(f"{rows['file'].iloc[-1]} repeats or lacks values of {column}")
            return rows.sort_values(column)
    return rows


def named_actions(
    rows: pd.DataFrame, features: list[str], columns: Sequence[str], names: dict[str, list[str]]
) -> Actions:
    if not features:
        return Actions(np.empty((len(rows), 0)))
    path = rows["file"].iloc[0]
    arrays = {}
    with media.naming(path):
        for name in features:
            values = np.stack(rows[name].tolist()) if rows[name].dtype == object else rows[name].to_numpy()
            arrays[name] = np.array(values.tolist()) if values.dtype == object else values
        return join_arrays(path, arrays, columns, names)


def is_whole(rows: pd.DataFrame, entry: dict[str, Any]) -> bool:
    has_gaps = "frame_index" in rows and (np.diff(rows["frame_index"]) != 1).any()
    return not has_gaps and len(rows) == entry.get("length", len(rows))


def episode_times(
    clip: Path, times: np.ndarray, rows: pd.DataFrame, entry: dict[str, Any], fps: float, starts: Sequence[float]
) -> np.ndarray:
    """Of the `times` of a video's frames, the one for each row. starts: when each episode in that video begins."""
    half = 0.5 / fps
    begin = entry.get("from_timestamp", times[0])
    end = entry.get("to_timestamp", np.inf)
    times = times[begin - half < times]
    # Some converters store the time of the last frame as the end. That frame must not be the next episode's first.
    is_inclusive = np.sum(times < end - half) < len(rows) and all(abs(start - end) > half for start in starts)
    times = times[times < (end + half if is_inclusive else end - half)]
    if len(times) == len(rows):
        return times
    if len(times) > len(rows) and "timestamp" in rows and is_whole(rows, entry):
        wanted = begin + rows["timestamp"].to_numpy(np.float64)
        nearest = times[np.searchsorted((times[:-1] + times[1:]) / 2, wanted)]
        if (abs(nearest - wanted) < half).all() and (np.diff(nearest) > 0).all():
            tqdm.write(f"{clip}: skipped {len(times) - len(rows)} frames that no row's timestamp names")
            return nearest
    raise UserError(f"{clip} has {len(times)} frames for {len(rows)} rows in {rows['file'].iloc[0]}")


def cells_from(path: Path, column: str, start: int) -> Iterator[tuple[int, Any]]:
    """Row numbers and cells of a column from `start` on, without loading all of it."""
    with pq.ParquetFile(path, buffer_size=1 << 20, pre_buffer=False) as file:
        starts = np.cumsum([0, *(file.metadata.row_group(group).num_rows for group in range(file.num_row_groups))])
        first = int(np.searchsorted(starts, start, "right")) - 1
        row = int(starts[first])
        for batch in file.iter_batches(32, range(first, file.num_row_groups), [column], use_threads=False):
            if row + len(batch) > start:
                yield from enumerate(batch[0], row)
            row += len(batch)


def table_frames(root: Path, camera: str, places: list[tuple[Path, int]], numbers: np.ndarray) -> Iterator[np.ndarray]:
    for path, group in itertools.groupby((places[number] for number in numbers), lambda place: place[0]):
        with media.naming(path):
            previous = np.inf
            for _, wanted in group:
                if wanted < previous:
                    cells = cells_from(path, camera, wanted)
                previous = wanted
                image = next(cell for row, cell in cells if row == wanted).as_py()
                if isinstance(image, dict):
                    image = image.get("bytes") or (root / image["path"]).read_bytes()
                yield decode_image(image)


def read_lerobot(args: Lerobot) -> list[Recording]:
    chosen = args.episode_range()
    root, revision = fetch(args.folder, ["meta/*"])
    if revision:
        print(f"{args.folder}: reading the tag {revision}")
    info = read_info(root)
    videos = [name for name, dtype in info["features"].items() if dtype == "video"]
    cameras = videos + [name for name, dtype in info["features"].items() if dtype == "image"]
    colors = [name for name in cameras if name not in info["depth_maps"]]
    if cameras and not colors and not args.camera:
        raise UserError(f"{args.folder} has only depth maps; to import one, name it with --camera {cameras[0]}")
    camera = choose_camera(args.folder, cameras, args.camera or (colors[0] if len(colors) == 1 else None))
    if len(cameras) > 1:
        print(f"camera: {camera}, of {', '.join(cameras)}")
    others = [name for name in info["features"] if name not in cameras]
    features = choose_actions(args.folder, others, "none" if args.actions else args.action)
    everything = read_listing(root, info, camera)
    listing = of_tasks({number: entry for number, entry in everything.items() if number in chosen}, args)

    files = [f"videos/*{camera}/*", f"images/*{camera}/*"]
    if (args.episodes or args.task) and camera in videos:
        files = []
        for number, entry in listing.items():
            with skipping(root / "meta", f"episode {number}"):
                files.append(video_name(info, camera, entry))
    fetch(args.folder, ["data/*", *files], [revision])
    has_all_videos = camera in videos and (Path(args.folder).is_dir() or not (args.episodes or args.task))
    by_name = goes_by_names(root, {*everything}, camera if has_all_videos else None, chosen)
    tables = read_tables(root, features, chosen, by_name)

    frame_checksums = functools.lru_cache(4)(media.frame_checksums)  # in v3.0 a video holds many episodes
    starts = defaultdict(list)
    for entry in everything.values():
        starts[entry.get("chunk_index"), entry.get("file_index")].append(entry.get("from_timestamp") or 0)
    recordings = []
    lengths = {}  # of each episode: its rows, and the frames of its video
    for number in tqdm([*listing, *sorted(tables.keys() - everything.keys())], "looking at episodes", disable=None):
        name = f"episode {number}"
        with skipping(root / "meta", name):
            if number not in listing:
                raise UserError(f"{root / 'meta'} does not list it")
            rows = ordered_rows(tables.pop(number, []))
            frames = np.arange(len(rows))
            fingerprint = ""
            if camera in videos:
                clip = root / video_name(info, camera, listing[number])
                stored, checksums = frame_checksums(clip)
                lengths[number] = (len(rows), len(stored))
                in_video = starts[listing[number].get("chunk_index"), listing[number].get("file_index")]
                times = episode_times(clip, stored, rows, listing[number], info["fps"], in_video)
                fingerprint = packet_fingerprint(checksums[np.searchsorted(stored, times)])
                read_frames = functools.partial(video_frames, clip, times, True)
            else:
                clip = rows["file"].iloc[0]
                if not is_whole(rows, listing[number]):
                    raise UserError(f"{clip} lacks some of its rows")
                times = frames / info["fps"]
                read_frames = functools.partial(table_frames, root, camera, list(zip(rows["file"], rows["row"])))
            actions = named_actions(rows, features, args.action_columns or (), info["names"])
            actions = by_position(rows["file"].iloc[0], actions, len(rows), args.action_shift or 0)
            recording = Recording(
                clip,
                name,
                times,
                frames,
                actions.values,
                split=stated_split(root, info, number) if args.test is None else None,
                read_frames=read_frames,
                skip_if_broken=True,
                action_names=actions.titles,
                logged=actions.logged,
                fingerprint=fingerprint,
                task=task_of(listing[number]),
            )
            recordings.append(recording)
    check_lengths(root, lengths)
    recordings = as_upright_rgb(with_stated_splits(recordings, args), args)
    if args.actions and recordings:
        add_actions(recordings, args.actions, args)
    return recordings
