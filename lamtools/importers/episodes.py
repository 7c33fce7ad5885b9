"""Cuts recordings into episodes of one time step, with one action for each transition, and splits them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import numpy as np

from common.cli import UserError
from lamtools.importers import left_out
from lamtools.importers.clock import RESTS
from lamtools.importers.columns import parse_overrides, with_columns
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import KEEP_UNEVEN, SPLITS, Log, Recording, Settings
from lamtools.importers.time_step import frames_at_rate, stalls, thinning

MIN_EXPLAINED = 0.9  # of the variance of a transition's mean action, by its last row
AtRate = Callable[[np.ndarray, float], np.ndarray]  # the times of frames and a rate to the indices of those to take

# --- cutting ---


def merge_actions(action: np.ndarray, kept: np.ndarray, merges: list[str]) -> np.ndarray:
    """One row for each step between the kept frames; `merges` says for each column how."""
    merged = action[kept[1:] - 1]
    for merge in {*merges} - {"last"}:
        chosen = np.array(merges) == merge
        rows = action[: kept[-1], chosen]
        if merge == "nonzero":
            latest = np.maximum.reduceat(np.where(rows != 0, np.arange(len(rows))[:, None], 0), kept[:-1])
            part = np.take_along_axis(rows, np.maximum(latest, kept[:-1, None]), axis=0)
        else:
            part = np.add.reduceat(rows, kept[:-1])
        if merge == "mean":
            part = part / np.diff(kept)[:, None]
        merged = merged.astype(np.result_type(merged, part))
        merged[:, chosen] = part
    return merged


def merge_in_time(action: np.ndarray, log: Log, times: np.ndarray, merges: list[str]) -> np.ndarray:
    """The same for the rows of a log, and frames at `times` on its clock."""
    jitter = min(log.step, np.median(np.diff(times))) / 2  # a row just before a frame was taken with it
    edges = np.searchsorted(log.start, times - jitter)
    last = (edges[1:] - 1).clip(min=0)
    merged = action[last].astype(np.result_type(action, np.float64) if {"sum", "mean"} & {*merges} else action.dtype)
    durations = log.end - log.start
    for place, merge in enumerate(merges):
        values = action[:, place]
        if merge == "nonzero":
            latest = np.maximum.accumulate(np.where(values != 0, np.arange(len(values)), 0))
            merged[:, place] = values[np.maximum(latest[last], np.minimum(edges[:-1], last))]
        elif merge == "sum":  # a displacement is made within a step, however long the pause after it
            steps = replace(log, end=np.minimum(log.end, log.start + log.step))
            merged[:, place] = steps.totals(values.astype(np.float64), times)
        elif merge == "mean":
            covered = log.totals(durations, times).clip(min=1e-12)
            merged[:, place] = log.totals(values.astype(np.float64) * durations, times) / covered
    return merged


def check_action_frames(recording: Recording, kept: np.ndarray, episode: np.ndarray) -> None:
    """A table that skips frames must have a row for each transition, and none within one."""
    rows = np.asarray(recording.action_frames)
    missing = np.setdiff1d(kept[:-1][np.diff(episode) == 0], rows)
    surplus = np.setdiff1d(rows, kept)
    if len(missing) or len(surplus):
        cause = f"no row for frame {missing[0]}" if len(missing) else f"a row for the skipped frame {surplus[0]}"
        raise UserError(
            f"{recording.clip}: its actions have {cause}; if they were exported from a dataset, "
            "repeat that import's --fps, --stride, --skip-frames and --clip-seconds"
        )


def kept_frames(times: np.ndarray, args: Settings, at_rate: AtRate = frames_at_rate) -> np.ndarray:
    """Indices of the frames that --fps or --stride take, after --skip-frames."""
    kept = at_rate(times, args.fps) if args.fps else np.arange(0, len(times), args.stride or 1)
    return kept[kept >= (args.skip_frames or 0)]


def cut(recording: Recording, args: Settings, at_rate: AtRate = frames_at_rate) -> list[Recording]:
    """The episodes of a recording, at --fps and of --clip-seconds, which a stall of the camera ends too.

    Each has T actions; the last one leads out of it.
    """
    times, action = recording.times, recording.action
    kept = kept_frames(times, args, at_rate)
    if len(kept) < 2:
        return []
    merges = [column.merge for column in recording.columns or ()]
    number = ((times[kept] - times[0]) / (args.clip_seconds or np.inf) + 1e-6).astype(int)
    number[1:] += np.cumsum(stalls(recording, kept, args))
    if recording.logged is not None:  # an episode ends where its actions do
        number += np.append(0, np.cumsum(~recording.logged))[kept]
    if recording.action_frames is not None:
        check_action_frames(recording, kept, number)
        merges = []  # each row is a whole transition already
    if recording.log:
        action = merge_in_time(action, recording.log, times[kept] - times[0], merges)
    else:
        action = merge_actions(action, kept, merges)
    action = np.pad(action, ((0, 1), (0, 0)))
    episode = partial(replace, recording, origin=times[0], log=None, logged=None)
    return [
        episode(times=times[kept[part]], frames=recording.frames[kept[part]], action=action[part])
        for part in np.split(np.arange(len(kept)), np.flatnonzero(np.diff(number)) + 1)
        if len(part) > 1
    ]


def check_dropped_rows(recordings: list[Recording], episodes: list[Recording], settings: list[Settings]) -> None:
    """Asks for --reduce if a column's last row between two kept frames tells little about the rows before it.

    Joint targets change slowly and pass. Of displacements, the last one would stand for the whole transition.
    settings: the flags by which each recording was cut into the `episodes`.
    """
    labelled = [(one, args) for one, args in zip(recordings, settings) if one.columns]
    last = [episode.action[:-1] for episode in episodes if episode.columns]
    if not last or sum(len(one.action) - 1 for one, _ in labelled) < 1.25 * sum(map(len, last)):
        return
    recording, args = labelled[0]
    columns = [*(recording.columns or ())]
    overrides = parse_overrides(args.action_kinds or (), [column.name for column in columns])
    places = [
        place
        for place, (column, override) in enumerate(zip(columns, overrides))
        if (column.kind, column.merge, override.merge) == ("continuous", "last", None)
    ]
    for place in places:
        columns[place] = replace(columns[place], merge="mean")
    means = [part.action[:-1] for one, args in labelled for part in cut(replace(one, columns=columns), args)]
    for place, *pair in zip(places, *(np.concatenate(rows)[:, places].astype(np.float64).T for rows in (last, means))):
        (variance, covariance), (_, mean_variance) = np.cov(pair, bias=True)
        if covariance**2 < MIN_EXPLAINED * variance * mean_variance or variance < 1e-12 * mean_variance:
            raise UserError(
                f"{recording.clip}: each transition spans several rows of actions, and in column {columns[place].name} "
                "the last one misses much of the motion; add --reduce sum for displacements, --reduce mean for "
                "velocities, or --reduce last for targets"
            )


# --- splits ---


def in_held_out_order(episodes: list[Recording]) -> list[Recording]:
    """The episodes, so that any number of last ones holds the last of each task, in proportion, and not its first."""
    totals = Counter(episode.task for episode in episodes)
    seen: Counter[str] = Counter()
    progress = []
    for episode in episodes:
        progress.append(seen[episode.task] / max(totals[episode.task] - 1, 1))
        seen[episode.task] += 1
    return [episodes[place] for place in np.argsort(progress, kind="stable")]


def assign_splits(episodes: list[Recording], test: float | None, added: bool = False) -> None:
    """Holds out the last episodes of each task, unless the source has its own split.

    Both splits get labelled ones if possible.

    added: whether they join a dataset, which has a test split already.
    """
    total = len(episodes)
    if test is not None:
        held_out = round(test * total) if added else min(max(1, round(test * total)), total - 1)
    elif any(episode.split for episode in episodes):
        if undecided := [episode for episode in episodes if not episode.split]:
            assign_splits(undecided, None, added=True)
        return
    else:
        held_out = max(2 if total > 9 else 1, total // 10)  # the agent's and background's shares compare two episodes
        tasks = sum(count > 1 for count in Counter(episode.task for episode in episodes).values())
        held_out = min(max(held_out, min(tasks, total // 3)), total - added)
    labelled = [episode for episode in episodes if episode.is_labelled]
    others = [episode for episode in episodes if not episode.is_labelled]
    count = held_out if labelled else 0
    if labelled and others and held_out:
        count = min(max(1, round(held_out * len(labelled) / total)), len(labelled) - 1)
    for group, last in ((labelled, count), (others, held_out - count)):
        for number, episode in enumerate(in_held_out_order(group)):
            episode.split = SPLITS[number >= len(group) - last]


def report_unlogged(recordings: list[Recording]) -> None:
    counts = [
        f"{np.sum(~one.logged):,} of {one.name}"
        for one in recordings
        if one.logged is not None and not one.logged.all() and one.action_frames is None
    ]
    if counts:
        print(f"left out: frames that no row of actions covers: {some_of(counts)}")
        if any(one.log and (one.log.end[:-1] < one.log.start[1:]).any() for one in recordings):
            print(RESTS)


def report_stalls(recordings: list[Recording], settings: list[Settings]) -> None:
    places = []
    for recording, args in zip(recordings, settings):
        kept = kept_frames(recording.times, args)
        before = kept[:-1][stalls(recording, kept, args)]
        places += [f"{recording.name} at {recording.times[frame] - recording.times[0]:.2f} s" for frame in before]
    if places:
        print(f"episodes are cut where the camera stalls: {some_of(places)}; {KEEP_UNEVEN}")


def make_episodes(recordings: list[Recording], args: Settings) -> list[Recording]:
    recordings = with_columns(recordings, args)
    factors = thinning(recordings, args)
    settings = [replace(args, stride=factor * (args.stride or 1)) for factor in factors]
    parts = [*map(cut, recordings, settings)]
    too_short = [recording.name for recording, own in zip(recordings, parts) if not own]
    left_out.report((name, "it gives no episode of two or more frames") for name in too_short)
    episodes = [episode for own in parts for episode in own]
    if not args.reduce:
        check_dropped_rows(recordings, episodes, settings)
    report_unlogged(recordings)
    report_stalls(recordings, settings)
    if args.clip_seconds:
        assign_splits(episodes, args.test, args.add)
    else:  # a recording that a stall has cut stays in one split
        whole = {episode.name: episode for episode in episodes}
        assign_splits([*whole.values()], args.test, args.add)
        for episode in episodes:
            episode.split = whole[episode.name].split
    if args.add and episodes:
        return episodes
    source = vars(args).get("folder")
    if missing := sorted({*SPLITS} - {episode.split for episode in episodes}):
        advice = "; --clip-seconds makes more" if len(episodes) == 1 else ""
        raise UserError(
            f"{source} has {len(episodes)} usable episodes, which leaves none for the {missing[0]} split{advice}"
        )
    return episodes
