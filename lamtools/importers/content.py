"""Finds misreads that only the frames reveal: a crop that loses the agent, resets, dark frames, stacks."""

from __future__ import annotations

import contextlib
import itertools
import math
from pathlib import Path

import numpy as np
from PIL import Image

from common import media
from common.cli import UserError, open_hdf5
from lamtools.importers.recordings import Recording, Settings
from lamtools.importers.stores import is_frame_stack

FITS = {"crop": "center crop", "pad": "letterbox", "squash": "stretch"}
SAMPLES = 8  # recordings or shards that are checked
SIDE = 64  # pixels of the thumbnails in which motion is located
STILL, MOVED = 6, 24  # levels by which most pixels of a fixed camera change at most, and a moving one at least
MAX_LOST = {"agent's masks": 0.05, "motion": 0.15}
JUMP = 2.5  # times the change in an ordinary transition
NEAR = 4  # transitions on each side of a jump that must be ordinary
DARK, BLACK = 0.6, 0.05  # of the brightness of the frames around, and of all frames


def thumbnail(image: np.ndarray, side: int = SIDE) -> np.ndarray:
    return np.asarray(Image.fromarray(image).resize((side, side), Image.Resampling.BOX), np.int16)


def activity(recording: Recording) -> np.ndarray:
    """Where its masks lie, or else where it shows motion, (SIDE, SIDE). Zero if the camera moves."""
    count = len(recording.frames)
    if recording.masks:
        masks = recording.masks.read(np.unique(np.linspace(0, count - 1, 16, dtype=int)))
        return np.sum([thumbnail(mask * np.uint8(255)) for mask in masks], axis=0)
    margin = max(0, count // 2 - 200)  # a video decodes all frames between the samples
    numbers = np.unique(np.linspace(margin, count - 1 - margin, 16, dtype=int))
    change = abs(np.diff([thumbnail(frame) for frame in recording.read_frames(numbers)], axis=0)).max(3)
    return (change > MOVED).sum(0) * (np.median(change) <= STILL)


def report_fit(recordings: list[Recording], args: Settings) -> None:
    """Prints how one camera's frames become square, and warns if the crop cuts off the agent or much of the motion."""
    recordings = [recording for recording in recordings if len(recording.frames) > 1]
    shapes = set()
    margins = set()
    lost = {}
    for recording in recordings[:: math.ceil(len(recordings) / SAMPLES) or 1]:
        with contextlib.suppress(UserError):  # reported when the recording is written
            height, width = next(recording.decoded()).shape[:2]
            if height != width:
                shapes.add(f"{width} x {height}")
            if height != width and args.fit == "crop":
                sides = "left and right" if width > height else "top and bottom"
                margins.add(f"{abs(width - height) / 2:g} pixels each at the {sides}")
                profile = activity(recording).sum(0 if width > height else 1)
                is_cut = abs(np.linspace(-1, 1, SIDE)) > min(height, width) / max(height, width)
                lost[recording.name] = profile[is_cut].sum() / max(profile.sum(), 1)
    if shapes:
        print(f"frames of {', '.join(sorted(shapes))} pixels become square by {FITS[args.fit]} (--fit {args.fit})")
    if margins:  # a moving camera or background hides from the check below where the agent is
        print(f"this drops {', or '.join(sorted(margins))}; if the agent goes there, use --fit pad or --fit squash")
    what = "agent's masks" if any(recording.masks for recording in recordings) else "motion"
    if lost and (share := np.mean([*lost.values()])) > MAX_LOST[what]:
        camera = f" of camera {vars(args)['camera']}" if vars(args).get("camera") else ""
        print(
            f"warning: the center crop cuts off {share:.0%} of the {what}, as in {max(lost, key=lost.__getitem__)}"
            f"{camera}; to keep whole frames, import under another --name with --fit pad or --fit squash"
        )


def cell_means(frames: np.ndarray, start: int, stop: int) -> np.ndarray:
    """The frames of a stored episode at 8 x 8 pixels, float32 (T, 8, 8, 3)."""
    cell = frames.shape[1] // 8
    step = max(1, 16384 // cell**2)
    parts = (frames[first : min(first + step, stop)] for first in range(start, stop, step))
    return np.concatenate([part.reshape(-1, 8, cell, 8, cell, 3).mean(2, np.float32).mean(3) for part in parts])


def frame_changes(cells: np.ndarray) -> np.ndarray:
    """The RMS change by motion in each transition of an episode. At 8 x 8 pixels, it grows with the distance moved.

    Motion brightens one place and darkens another, while a lamp does only one. So the lesser of the two limits it.
    """
    change = np.diff(cells, axis=0)
    brighter, darker = (np.square(each.clip(min=0)).mean((1, 2)) for each in (change, -change))
    return np.sqrt(np.minimum(brighter + darker, 4 * np.minimum(brighter, darker)).mean(1))


def report_dark(episodes: list[Recording], cells: list[np.ndarray]) -> None:
    """Warns of frames that are black, or for a moment far darker than those around them. cells: their `cell_means`."""
    usual = np.median(np.concatenate([each.max((1, 2, 3)) for each in cells]))
    found = []
    for episode, each in zip(episodes, cells):
        brightness = np.median(each, (1, 2, 3))
        # The brightest of the frames before each one and of those after it. Beyond an end stands the episode's median.
        padded = np.pad(brightness, NEAR, "median")
        peaks = np.lib.stride_tricks.sliding_window_view(padded, NEAR + 1).max(1)
        is_dark = brightness + STILL < DARK * np.minimum(peaks[:-NEAR], peaks[NEAR:])
        if len(dark := np.flatnonzero(is_dark | (each.max((1, 2, 3)) <= BLACK * usual))):
            found.append((episode, dark))
    if not found:
        return
    advice = "Remove them from the recordings, or the model learns them as actions"
    if all(dark[-1] < min(2 * NEAR, len(one.frames) - 2) and one.times[0] == one.origin for one, dark in found):
        skip = max(one.frames[dark[-1]] for one, dark in found) + 1
        advice = f"To drop them, import under another --name with --skip-frames {skip}"
    episode, dark = found[0]
    print(
        f"warning: {len(found):,} of {len(episodes):,} checked episodes have black or dark frames, such as "
        f"{', '.join(map(str, episode.frames[dark[:SAMPLES]]))} of {episode.name}. {advice}"
    )


def find_jumps(changes: list[np.ndarray]) -> list[np.ndarray]:
    """Of each episode, the transitions that change far more than their neighbors, and than most others that move."""
    everything = np.concatenate(changes)
    ordinary = np.percentile([0, *everything[everything > 0.1]], 85)
    jumps = []
    for change in changes:
        windows = np.lib.stride_tricks.sliding_window_view(np.pad(change, NEAR), 2 * NEAR + 1)
        neighbors = np.delete(windows, NEAR, axis=1).max(1)
        is_jump = change > JUMP * np.maximum(neighbors, max(ordinary, 0.5))  # less is a codec's noise
        jumps.append(np.flatnonzero(is_jump & (len(change) > NEAR)))
    return jumps


def advice_on_resets(jumps: list[tuple[Recording, int]], episodes: list[Recording]) -> str:
    """The flag that explains most jumps, each of which is an episode and a transition of it."""
    ends = jumps[0][0].ends
    is_at_start = np.mean([t == 0 for _, t in jumps]) > 0.8
    if is_at_start and ":last" not in (ends or ""):
        skip = min(one.frames[0] for one, _ in jumps) + 1
        return (
            f"The first frames do not belong to their episodes; import under another --name with --skip-frames {skip}"
        )
    if ends is None:
        return "If these are cuts or resets, split the recordings there"
    again = "import under another --name with --episode-ends"
    if ":last" in ends and is_at_start:
        return f"If resets come a step late, as in vector environments, {again} {ends.replace(':last', ':next')}"
    if ":last" in ends and np.mean([t == len(one.frames) - 2 for one, t in jumps]) > 0.8:
        return f"If the flags mark first frames, {again} {ends.replace(':last', ':first')}"
    if ":limit" in ends:
        return f"Check that --episode-ends {ends} has the right time limit"
    period = math.gcd(*(one.frames[t + 1] for one, t in jumps))
    is_exact = all(one.frames[t + 1] - one.frames[t] == 1 for one, t in jumps)
    limit = period if is_exact and sum(one.frames[-1] // period for one in episodes) < 2 * len(jumps) else "N"
    return f"If a time limit ended episodes after {limit} frames, {again} {ends and ends + ','}{limit}:limit"


def check_shards(shards: dict[Path, list[Recording]]) -> None:
    """Warns of jumps and dark frames in written shards, and of colors that are really a frame stack."""
    episodes, cells, stacked = [], [], []
    for path in [*shards][:: math.ceil(len(shards) / SAMPLES)]:
        with media.naming(path), open_hdf5(path) as file:
            frames, starts = file["video/observation"], file["episode_start"][:]
            episodes += shards[path]
            cells += [cell_means(frames, start, stop) for start, stop in itertools.pairwise(starts)]
            if is_frame_stack(frames, axis=3):
                stacked.append(shards[path][0].clip)
    if stacked:
        print(f"warning: {stacked[0]}: its color channels are a stack of gray frames; save only the newest of each")
    report_dark(episodes, cells)
    changes = [*map(frame_changes, cells)]
    jumps = [(episode, t) for episode, found in zip(episodes, find_jumps(changes)) for t in found]
    if len(jumps) > 0.05 * len(episodes):  # a misread is systematic
        episode, t = jumps[0]
        print(
            f"warning: frames jump at {len(jumps):,} transitions within {len(episodes):,} checked episodes, as after "
            f"frame {episode.frames[t]} of {episode.name}. {advice_on_resets(jumps, episodes)}"
        )
