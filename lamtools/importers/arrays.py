"""Episodes in HDF5, npz or zarr files, in a layout that layouts.py knows or that the flags describe."""

from __future__ import annotations

import itertools
import math
import os
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal

import numpy as np
import tyro
from tqdm import tqdm

from common import media
from common.cli import UserError
from common.installation import python_command, require_extra
from lamtools.importers import layouts, left_out, stores
from lamtools.importers.actions import Actions, by_position, join_arrays
from lamtools.importers.companions import add_actions
from lamtools.importers.folders import MAX_CAMERAS, report_unused
from lamtools.importers.layouts import Layout
from lamtools.importers.left_out import ChoiceError, skipping, some_of
from lamtools.importers.pixels import as_upright_rgb, frame_fingerprint
from lamtools.importers.recordings import SPLITS, Recording, Settings
from lamtools.importers.splits import UNLISTED, named_splits, splits_by_path, with_stated_splits
from lamtools.importers.stores import Entry, choose_actions, choose_camera

MAX_LISTED = 12
MAX_STACK = 32  # frames


@dataclass(frozen=True, kw_only=True)
class Arrays(Settings):
    """Arrays in HDF5, npz or zarr files, in any layout. Broken episodes are left out and listed."""

    folder: tyro.conf.Positional[Path]
    """a file or a zarr store, or a folder of them"""
    camera: str | None = None
    """which camera, if there are several"""
    frames: str | None = None
    """key of the frames, with * for an episode's name, as in 'runs/*/rgb'; None: the layout's, or the only candidate"""
    action: str = "action"
    """the arrays that hold the actions, joined by commas: keys within an episode's group, or with the * of --frames;
    none imports only frames. By default those of the layout, or the only candidate"""
    episode_ends: str | None = None
    """where one array holds many episodes: the keys that tell them apart, joined by commas, as in done or done:first
    (flags on the last or first frame; next, if the next frame is the last; ids, ends, starts, lengths); a number of
    frames, or a time limit as in done,200:limit; or none. None: inferred"""
    episode_axis: Literal[0, 1] | None = None
    """of frames with five axes: 0 for (episodes, frames, ...), 1 for (frames, environments, ...); None: 0, if it is the
    shorter one"""
    source_fps: float | None = None
    """frame rate of the recordings, for --fps and --clip-seconds; None: the file's control_freq, or 50 for ALOHA"""


@dataclass
class Demo:
    """An episode in a file."""

    path: Path
    group: str
    name: str
    layout: Layout
    cameras: list[str]
    arrays: list[str]  # all others
    split: str | None
    entries: dict[str, Entry] = field(default_factory=dict)  # of the whole file
    stars: tuple[str, ...] = ()  # what each * of --frames stands for
    rows: range | None = None  # its part of arrays that hold many episodes
    episode: tuple[int, int] | None = None  # the axis of episodes and its place on it, if the arrays have one
    has_final_frame: bool = False  # one after the last flag of its end, as Gymnasium returns it

    def has(self, name: str) -> bool:
        return name in self.cameras + self.arrays and self.key(name) in self.entries

    def key(self, name: str) -> str:
        """The key in the file of one of `cameras` or `arrays`."""
        if "*" in name:
            return "".join(map("".join, itertools.zip_longest(name.strip("/").split("*"), self.stars, fillvalue="")))
        prefix = f"{self.group}/".lstrip("/")
        camera = f"{prefix}{self.layout.images}/{name}"
        return camera if name in self.cameras and camera in self.entries else prefix + name


def find_groups(entries: dict[str, Entry], layout: Layout) -> dict[str, list[str]]:
    """The groups that are episodes, each with the keys within it."""
    if layout.episodes is None:
        names = layouts.infer_groups(entries)
    else:
        matches = map(layouts.as_regex(layout.episodes).match, entries)
        names = {match[1] for match in matches if match} if layout.episodes else {""}
    groups = defaultdict(list)
    for key in entries:
        parts = key.split("/")
        for depth in range(len(parts)):
            if (group := "/".join(parts[:depth])) in names:
                groups[group].append("/".join(parts[depth:]))
    return groups


def find_cameras(
    group: str, keys: list[str], entries: dict[str, Entry], layout: Layout, wanted: str | None
) -> list[str]:
    """Their keys within the group. Depth maps count if --camera names them, or if there are no other frames."""
    inside = [key for key in keys if not layout.images or f"{key}/".startswith(f"{layout.images}/")]
    found = {key: entries[f"{group}/{key}".lstrip("/")] for key in inside if not key.startswith("next_obs")}
    colors = [key for key, entry in found.items() if entry.is_camera]
    grays = [key for key, entry in found.items() if entry.is_gray and not entry.is_camera]
    return colors + [key for key in grays if not colors or f"/{key}".endswith(f"/{wanted}")]


def demos_by_layout(whole: Demo, camera: str | None) -> Iterator[Demo]:
    for group, keys in find_groups(whole.entries, whole.layout).items():
        images = find_cameras(group, keys, whole.entries, whole.layout, camera)
        yield replace(
            whole,
            group=group,
            name=f"{whole.name} {group.removeprefix('data/')}".strip(),
            cameras=[key.removeprefix(f"{whole.layout.images}/") for key in images],
            arrays=[key for key in keys if key not in images and not key.startswith("next_obs")],
        )


def demos_by_pattern(whole: Demo, frames: str, action: str) -> Iterator[Demo]:
    """One for each key that fits --frames. Its group ends with the last *, unless that is in the array's own name."""
    frames = frames.strip("/")
    parts = frames.split("/")
    depth = 0 if "*" in parts[-1] else max((place + 1 for place, part in enumerate(parts) if "*" in part), default=0)
    layout = replace(whole.layout, images="", episodes="/".join(parts[:depth]))
    groups = find_groups(whole.entries, layout)
    starred = [key.strip() for key in action.split(",") if "*" in key]
    for match in filter(None, map(layouts.as_regex(frames).fullmatch, whole.entries)):
        if not whole.entries[match[1]].may_be_frames:
            continue
        group = "/".join(match[1].split("/")[:depth])
        stars = match.groups()[1:]
        others = [key for key in groups[group] if f"{group}/{key}".lstrip("/") != match[1]]
        if stars and not group:  # of the file's arrays, only those with the episode's name are its own
            own = re.compile(rf"(?<!\d){re.escape(stars[0])}(?!\d)")
            others = [own.sub("*", key, 1) for key in others if stars[0] in key and own.search(key)]
        name = " ".join([whole.name, *stars])
        yield replace(
            whole, group=group, name=name, layout=layout, cameras=[frames], arrays=others + starred, stars=stars
        )


def along_episode_axis(whole: Demo, file: Any, axis: int | None) -> list[Demo]:
    """If a file's only frames have five axes, a demo for each episode, with the arrays that share its axis."""
    cameras = [key for key, entry in whole.entries.items() if len(entry.shape) == 5 and 3 in entry.shape[2::2]]
    if not cameras or any(entry.is_camera for entry in whole.entries.values()):
        return []
    shape = whole.entries[cameras[0]].shape
    is_unclear = shape[1] < max(shape[0], MAX_CAMERAS + 1)
    if is_unclear and shape[1] <= MAX_STACK and stores.is_frame_stack(file[cameras[0]], axis=1):
        problem = f"{whole.path}: {cameras[0]} {shape} holds frame stacks; save only the newest, {cameras[0]}[:, -1]"
        if axis != 0:
            raise ChoiceError(f"{problem}. If each is meant as an episode, add --episode-axis 0")
        if shape[1] > 2:  # pairs of frames are commonly meant as episodes
            tqdm.write(f"warning: {problem}")
    if axis is None and is_unclear:
        meanings = "0 for (episodes, frames, ...), or 1 for (frames, environments, ...)"
        raise ChoiceError(f"{whole.path} has frames of shape {shape}; add --episode-axis {meanings}")
    axis = axis or 0
    count = shape[axis]
    keys = [key for key, entry in whole.entries.items() if entry.shape[axis : axis + 1] == (count,)]
    first = {key: stores.array_of(file, key, (axis, 0)) for key in keys}
    entries = {key: Entry(array.shape, array.dtype, stores.is_camera(array)) for key, array in first.items()}
    one = replace(whole, layout=layouts.UNKNOWN, arrays=keys, entries=entries)
    return [replace(one, name=f"{whole.name} {number}", episode=(axis, number)) for number in range(count)]


def demos_in_file(path: Path, name: str, file: Any, args: Arrays) -> list[Demo]:
    """A file without episodes gives one demo without cameras, so that an error can list its arrays."""
    entries = stores.list_arrays(path, file)
    whole = Demo(path, "", name, layouts.find_layout(file, entries), [], [*entries], None, entries)
    demos: list[Demo] = []
    for one in along_episode_axis(whole, file, args.episode_axis) or [whole]:
        demos += demos_by_pattern(one, args.frames, args.action) if args.frames else demos_by_layout(one, args.camera)
    demos.sort(key=lambda demo: [media.natural_order(Path(part)) for part in (*demo.group.split("/"), *demo.stars)])
    filters = {key: named_splits([key.removeprefix("mask/")]) for key in entries if key.startswith("mask/")}
    keys = [(key, split) for split in SPLITS for key, named in filters.items() if split in named]  # robomimic's
    if {split for _, split in keys} == {*SPLITS}:
        splits = {f"data/{demo}": split for key, split in keys for demo in file[key].asstr()[:]}
        for demo in demos:
            demo.split = splits.get(demo.group, UNLISTED)
    return demos or [whole]


def tells_ends(key: str, shape: tuple[int, ...]) -> bool:
    """Whether an array seems to tell episodes apart. Of a single value only a length does: it may reveal padding."""
    name = key.rpartition("/")[2]
    return bool(layouts.END_KEY.fullmatch(name)) and math.prod(shape[1:]) == 1 and (shape[0] > 1 or "len" in name)


def split_episodes(demo: Demo, file: Any, args: Arrays) -> list[Demo]:
    """The episodes that follow each other in a demo's arrays. Their layout says how they were told apart."""
    if not demo.cameras:
        return [demo]
    camera = demo.key(demo.cameras[0])
    frames = demo.entries[camera].shape[0]
    ends = args.episode_ends or demo.layout.ends
    if ends is None:
        named = [key for key in demo.arrays if demo.has(key) and tells_ends(key, demo.entries[demo.key(key)].shape)]
        ends = "" if re.search(r"\d", demo.group) or demo.stars else ",".join(named)  # a numbered group is an episode
    if ends in ("", "none"):
        return [replace(demo, layout=replace(demo.layout, ends=""))]

    starts = {0, frames}
    rules = []
    has_final_frame = False
    for rule in sorted(ends.split(","), key=lambda rule: ":limit" in rule):  # a limit counts from the others' starts
        key, _, meaning = rule.strip().partition(":")
        if key.isdecimal() and int(key):
            for start, stop in itertools.pairwise(sorted(starts) if meaning == "limit" else (0, frames)):
                starts.update(range(start, stop, int(key)))
        elif demo.key(key) not in demo.entries or meaning not in ("", *layouts.MEANINGS):
            meanings = f"one of {', '.join(layouts.MEANINGS)}"
            raise ChoiceError(f"--episode-ends {rule}: expected a key of {demo.path}, or KEY:MEANING with {meanings}")
        else:
            values = np.ravel(stores.array_of(file, demo.key(key), demo.episode)[:])
            meaning = meaning or layouts.infer_meaning(key, values, frames)
            marked = layouts.episode_starts(key, meaning, values, frames).tolist()
            has_final_frame |= meaning == "last" and 0 < len(values) == frames - 1 and frames - 1 in marked
            starts.update(marked)
        rules.append(f"{key}:{meaning}".rstrip(":"))
    layout = replace(demo.layout, ends=",".join(rules))
    if has_final_frame:
        starts.remove(frames - 1)
    episodes = [
        replace(demo, name=f"{demo.name} episode {number}", layout=layout, rows=range(start, stop))
        for number, (start, stop) in enumerate(itertools.pairwise(sorted(starts)))
    ]
    if has_final_frame:
        episodes[-1].has_final_frame = True
    return episodes


def list_demos(path: Path, name: str, args: Arrays) -> Iterator[Demo]:
    with skipping(path), stores.open_store(path) as file:
        for demo in demos_in_file(path, name, file, args):
            yield from split_episodes(demo, file, args)


def of_one_layout(demos: list[Demo], args: Arrays) -> list[Demo]:
    """Leaves out files of no known layout beside those of one, unless they have the same arrays and refute it."""
    known = [demo for demo in demos if demo.layout.name != "unknown"]
    others = {demo.path: demo for demo in demos if demo.layout.name == "unknown"}
    if not known:
        return demos
    alike = [path for path, demo in others.items() if demo.entries.keys() == known[0].entries.keys()]
    if alike and args.action_shift is None:
        raise UserError(
            f"{known[0].path} has the {known[0].layout.name} layout, in which the first action is a dummy, but "
            f"{alike[0]} begins with an action; add --action-shift 1 if row t led to frame t, or else --action-shift 0"
        )
    strangers = others.keys() - {*alike}
    left_out.report((str(path), "it does not have the layout of the other files") for path in sorted(strangers))
    return [demo for demo in demos if demo.path not in strangers]


def find_demos(source: Path, args: Arrays) -> list[Demo]:
    paths = stores.find_stores(source)
    if not paths or source.is_file():
        stores.refuse_unsupported(source)
    if not paths:
        raise UserError(f"{source} is no HDF5, npz or zarr file, and no folder with such files")
    if stores.store_format(paths[0]) == "zarr":
        require_extra("zarr", "zarr")
    if paths == [source]:
        return list(list_demos(source, source.resolve().name, args))
    report_unused([source], {os.path.abspath(path) for path in paths})
    demos = [
        demo
        for path in tqdm(paths, "looking at files", disable=None)
        for demo in list_demos(path, str(path.relative_to(source)), args)
    ]
    return of_one_layout(demos, args)


def with_splits(demos: list[Demo], args: Arrays) -> list[Demo]:
    """Gives those that their file assigns to no split the one that their path states."""
    unassigned = [demo for demo in demos if not demo.split]
    paths = [Path(demo.path.relative_to(args.folder), demo.group, *demo.stars).as_posix() for demo in unassigned]
    for demo, split in zip(unassigned, splits_by_path(paths, args)):
        demo.split = split
    return demos


def listing(demo: Demo, problem: str, args: Arrays, *flags: str) -> UserError:
    """An error that shows what a file holds, and the command with `flags` to try."""
    keys = sorted(demo.entries, key=lambda key: not key.startswith(f"{demo.group}/"))
    arrays = some_of([f"{key} {demo.entries[key].dtype} {demo.entries[key].shape}" for key in keys], MAX_LISTED)
    command = python_command("import_data.py", "arrays", str(args.folder), "--name", args.name, *flags)
    advice = f"Try `{command}`" if flags else "The frames of an episode must be stacked in one array"
    return UserError(f"{demo.path} {problem}. Its arrays: {arrays or 'none'}. {advice}")


def check_pickles(demos: list[Demo], args: Arrays) -> None:
    """Lists the arrays that NumPy has pickled. UserError if they may be the frames, or are the actions."""
    paths = sorted({demo.path for demo in demos if stores.store_format(demo.path) == "npz"}, reverse=True)
    pickled = {array.key: path for path in paths for array in stores.npz_arrays(path) if array.dtype.hasobject}
    wanted = [] if args.actions else [name.strip() for name in args.action.split(",")]
    readable = {name for demo in demos for name in demo.arrays}
    if wanted == ["action"] and not any(re.match(r"actions?([./]|$)", name) for name in readable):
        wanted = [key for key in pickled if (match := layouts.ACTION_KEY.fullmatch(key)) and not match[3]]
    needed = [key for key in pickled if key in {*wanted} - readable or not any(demo.cameras for demo in demos)]
    if keys := needed or [*pickled]:
        problem = f"{pickled[keys[0]]} has Python objects in {', '.join(keys)}, which are never unpickled"
        if needed:
            raise UserError(f"{problem}; save each key of a dictionary as an array of its own, and join ragged lists")
        print(f"left out: {problem}")


def choose_arrays(demos: list[Demo], args: Arrays) -> tuple[str, list[str]]:
    """The camera, and the arrays of the actions."""
    cameras = sorted({name for demo in demos for name in demo.cameras})
    demo = next((demo for demo in demos if demo.cameras), demos[0])
    if not cameras:
        candidates = [key for key, entry in demo.entries.items() if entry.may_be_frames]
        largest = max(candidates, key=lambda key: np.prod(demo.entries[key].shape[1:]), default=None)
        flags = ("--frames", re.sub(r"\d+(?=/)", "*", largest, count=1)) if largest else ()
        problem = f"holds no camera images{f' under {args.frames}' if args.frames else ''}"
        problem += ": no array of (frames, height, width, channels), of JPEGs or of PNGs"
        raise listing(demo, problem, args, *flags)
    is_unknown = demo.layout.name == "unknown"
    if is_unknown and len(cameras) > 1 and not args.camera:
        pattern, numbers = re.subn(r"\d+", "*", cameras[0], count=1)
        advice = f", or with --frames '{pattern}' if each is an episode" if numbers else ""
        raise listing(
            demo, f"has several arrays of frames; select one with --camera{advice}", args, "--camera", cameras[0]
        )
    camera = choose_camera(args.folder, cameras, None if args.frames else args.camera)

    arrays = sorted({name for demo in demos for name in demo.arrays})
    wanted: str | None = "none" if args.actions else args.action
    if wanted == "action" and demo.layout.actions in arrays:
        wanted = demo.layout.actions
    elif wanted == "action" and is_unknown and not any(re.match(r"actions?([./]|$)", name) for name in arrays):
        frames = demo.entries[demo.key(demo.cameras[0])].shape[0]
        shapes = {name: demo.entries[demo.key(name)].shape for name in demo.arrays}
        candidates = [name for name, shape in shapes.items() if len(shape) < 3 and abs(shape[0] - frames) <= 1]
        wanted = layouts.only_action(candidates)
        if not wanted:
            example = next(filter(layouts.ACTION_KEY.fullmatch, candidates), "none")
            raise listing(demo, "does not show which arrays are its actions", args, "--action", example)
    return camera, choose_actions(args.folder, arrays, str(wanted))


def action_shift(layout: Layout, args: Arrays) -> int:
    return layout.action_shift if args.action_shift is None else args.action_shift


def as_recording(demo: Demo, camera: str, features: list[str], args: Arrays) -> Recording:
    """With frames as they are stored; `as_upright_rgb` converts them. Without any of `features` it is action-free."""
    missing = [name for name in (camera, *features) if not demo.has(name)]
    if missing == features:
        features = []
    elif missing:
        raise UserError(f"{demo.path} has no {missing[0]} for it")
    key = demo.key(camera)
    total, *frame_shape = demo.entries[key].shape
    media.check_resolution(*sorted([1, 1, *frame_shape])[-2:])
    rows = demo.rows or range(total)
    actions = Actions(np.empty((len(rows), 0)))
    with stores.open_store(demo.path) as file:
        if not rows.start and not (demo.episode and demo.episode[1]):
            stores.check_written(demo.path, file[key])
        arrays = {}
        for name in features:
            array = stores.array_of(file, demo.key(name), demo.episode)
            if demo.rows and total - array.shape[0] not in (0, 1):
                raise UserError(f"{demo.path} has {total} frames, but {array.shape[0]} rows of {name}")
            title = name.rpartition("/")[2].strip("*_") if len(features) == 1 else name
            title = "action" if title in ("", "actions") else title
            arrays[title] = array[rows.start : rows.stop] if demo.rows else array[:]
    if arrays:
        actions = join_arrays(demo.path, arrays, args.action_columns or ())
        actions = by_position(demo.path, actions, len(rows), action_shift(demo.layout, args))
    frames = np.arange(len(rows))
    read_frames = partial(stores.read_rows, demo.path, key, rows.start, episode=demo.episode)
    return Recording(
        demo.path,
        demo.name,
        times=frames / (args.source_fps or demo.layout.fps or 1),
        frames=frames,
        action=actions.values,
        split=demo.split,
        read_frames=read_frames,
        # Earlier imports lack that frame, and --add must know their recordings.
        fingerprint=frame_fingerprint(read_frames, len(rows) - 1) if demo.has_final_frame else "",
        flip="vertical" if demo.layout.upside_down else "none",
        channels="bgr" if demo.layout.swapped_jpeg and len(frame_shape) < 2 else "rgb",
        skip_if_broken=True,
        action_names=actions.titles,
        logged=actions.logged,
        has_clock=bool(args.source_fps or demo.layout.fps),
        ends=demo.layout.ends or "",
    )


def check_placeholders(recordings: list[Recording]) -> None:
    """Refuses actions that are zero at every first frame and hardly anywhere else, as those that led to a frame are."""
    resting = [(one.action == 0).all(axis=1) for one in recordings if one.is_labelled and len(one.action) > 2]
    if resting and all(rows[0] for rows in resting):
        later = np.concatenate([rows[1:-1] for rows in resting])
        by_chance = ((later.sum() + 1) / (len(later) + 1)) ** len(resting)
        if by_chance < 0.01 and not all(rows[1] for rows in resting):  # an agent that starts at rest stays so longer
            raise UserError(
                f"{recordings[0].clip}: every episode's first action is zero, which may be a placeholder; add "
                "--action-shift 1 if row t led to frame t, or --action-shift 0 if it leads from frame t"
            )


def read_arrays(args: Arrays) -> list[Recording]:
    chosen = args.episode_range()
    demos = with_splits(find_demos(args.folder, args), args)[chosen.start : chosen.stop]
    if not demos:
        return []
    check_pickles(demos, args)
    camera, features = choose_arrays(demos, args)
    for layout, path in {demo.layout: demo.path for demo in demos if demo.cameras}.items():
        fps = args.source_fps or layout.fps
        if not fps and (args.fps or args.clip_seconds):
            raise UserError(f"{path} does not store its frame rate; add --source-fps")
        flags = f"--episode-ends {layout.ends or 'none'}, --source-fps {fps}"
        axis = f", --episode-axis {demos[0].episode[0]}" if demos[0].episode else ""
        print(f"{layout.name} layout: frames from {camera}, {flags}, --action-shift {action_shift(layout, args)}{axis}")
    if any(demo.has(camera) and demo.entries[demo.key(camera)].is_gray_stack for demo in demos):
        print(f"{camera} is taken as stacks of four gray frames, of which the last is kept")
    if demos[0].group and demos[0].layout.episodes is None:
        print(f"groups such as {demos[0].group} are taken as episodes; --frames overrules this")
    for path, own in itertools.groupby(demos, lambda demo: demo.path):
        if stores.store_format(path) == "zarr":
            keys = {demo.key(name) for demo in own for name in (camera, *features) if demo.has(name)}
            stores.require_chunks(path, sorted(keys))
    recordings = []
    for demo in demos:
        with skipping(demo.path, demo.name):
            recordings.append(as_recording(demo, camera, features, args))
    if args.action_shift is None and all(demo.layout.name == "unknown" for demo in demos):
        check_placeholders(recordings)
    recordings = as_upright_rgb(with_stated_splits(recordings, args), args)
    if args.actions and recordings:
        add_actions(recordings, args.actions, args)
    return recordings
