"""Action columns that describe a rotation, which has two forms between which its numbers can jump."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from common.action_columns import Column
from common.cli import UserError

TURNS = (math.tau, 360.0)


def find_quaternions(parts: list[np.ndarray], is_candidate: np.ndarray) -> list[slice]:
    """The groups of four adjacent columns that have a length of 1 and, but for their sign, turn smoothly."""
    if len(is_candidate) < 4:
        return []
    rows = np.concatenate([part[:: 1 + len(part) // 20] for part in parts])
    squares = np.where(is_candidate, rows, np.nan).astype(np.float64) ** 2
    errors = abs(np.lib.stride_tricks.sliding_window_view(squares, 4, axis=1).sum(axis=2) - 1).max(axis=0)
    found = []
    is_free = is_candidate.copy()
    for first in sorted(np.flatnonzero(errors < 0.02), key=errors.__getitem__):
        group = slice(first, first + 4)
        series = [part[:, group].astype(np.float64) for part in parts]
        turns = np.concatenate([abs((one[1:] * one[:-1]).sum(axis=1)) for one in series])
        are_keys = all((one % 1 == 0).all() for one in series)
        if is_free[group].all() and not are_keys and (turns > 0.9).sum() > 0.95 * len(turns):
            found.append(group)
            is_free[group] = False
    return found


def align_quaternions(
    parts: list[np.ndarray], names: list[str], is_candidate: np.ndarray, fixed: Sequence[Column]
) -> None:
    """q and -q are one rotation. Picks the signs, in place, so that no recording jumps or mirrors the others."""
    for group in find_quaternions(parts, is_candidate):
        series = [part[:, group].astype(np.float64) for part in parts]
        rows = np.concatenate(series)
        usual = np.linalg.eigh(rows.T @ rows)[1][:, -1]
        side = [column.low + column.high for column in fixed[group]] if fixed else rows.sum(axis=0)
        usual = usual if usual @ side >= 0 else -usual
        flipped = 0
        for part, one in zip(parts, series):
            signs = np.cumprod([1, *np.where((one[1:] * one[:-1]).sum(axis=1) < 0, -1, 1)])
            signs = signs if signs @ one @ usual >= 0 else -signs
            part[:, group] *= signs[:, None]
            flipped += (signs < 0).sum()
        if flipped:
            print(
                f"actions: {', '.join(names[group])} are a quaternion, whose sign is changed in {flipped:,} rows so "
                f"that it does not jump; --action-kinds '{names[group][0]}=continuous' keeps the signs"
            )


def flip_evidence(vectors: np.ndarray) -> float:
    """How much better, in turns, rotation vectors explain the jumps in three columns than Euler angles; 0 if not well.

    At half a turn all three signs of a rotation vector change, and of Euler angles only one.
    """
    turn = TURNS[int(abs(vectors).max() > 1.01 * TURNS[0])]
    lengths = np.linalg.norm(vectors, axis=1, keepdims=True)
    steps = np.diff(vectors, axis=0)
    jumps = np.flatnonzero(np.linalg.norm(steps, axis=1) > turn / 2)
    if not 0 < len(jumps) <= len(steps) / 4 or lengths.max() > 1.01 * turn or (vectors % 1 == 0).all():
        return 0
    other_form = vectors[jumps + 1] * (1 - turn / lengths[jumps + 1].clip(min=1e-9))
    as_vector = np.median(np.linalg.norm(other_form - vectors[jumps], axis=1))
    as_angles = np.median(np.linalg.norm((steps[jumps] + turn / 2) % turn - turn / 2, axis=1))
    return float(as_angles - as_vector) / turn if as_vector < min(turn / 8, as_angles / 2) else 0


def check_rotation_vectors(
    parts: list[np.ndarray], names: list[str], is_candidate: np.ndarray, fixed: Sequence[Column]
) -> None:
    """Refuses three adjacent columns that flip: within a recording, between two, or against the dataset they join."""
    suspects = []
    for first in range(len(names) - 2):
        group = slice(first, first + 3)
        if not is_candidate[group].all():
            continue
        vectors = np.concatenate([part[:, group].astype(np.float64) for part in parts])
        sizes = abs(vectors).max(axis=0)
        if fixed:
            center = [(column.low + column.high) / 2 for column in fixed[group]]
            if np.linalg.norm(center) < sizes.max() / 2:  # the dataset has both forms already
                continue
            vectors = np.vstack([center, vectors])
        if evidence := flip_evidence(vectors):
            suspects.append((evidence, ", ".join(names[group]), names[first + sizes.argmax()]))
    if suspects:
        _, columns, largest = max(suspects)
        remedy = "import them apart" if fixed else f"--action-kinds '{largest}=continuous' keeps the jumps"
        raise UserError(
            f"actions: {columns} seem to be a rotation vector that changes its sign at half a turn, so they jump "
            f"while the pose stays; save the recordings with quaternions instead, or {remedy}"
        )
