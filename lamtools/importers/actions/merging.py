"""From the rows of a source to one action for each transition: shifting them, and merging them by position or time."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from lamtools.importers.actions.clock import Log


def shifted(rows: np.ndarray, frames: int, shift: int) -> tuple[np.ndarray, np.ndarray | None]:
    """Rows in which row t + shift has become row t, and which transitions have one; None if all do.

    The others repeat the nearest row.
    """
    if shift >= 0 and len(rows) - shift >= frames - 1:
        return rows[shift : shift + frames], None
    wanted = np.arange(frames - 1) + shift
    return rows.take(wanted, axis=0, mode="clip"), (wanted >= 0) & (wanted < len(rows))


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
