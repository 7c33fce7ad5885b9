"""The split that a source states for its recordings."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from common.cli import UserError
from lamtools.importers import left_out
from lamtools.importers.recordings import SPLITS, Recording, Settings

UNLISTED = "unlisted"  # the split of a recording that its source lists in neither
NAMES = dict.fromkeys(("train", "training"), "train")
NAMES |= dict.fromkeys(("test", "testing", "val", "valid", "validation", "eval", "evaluation", "dev"), "test")


def named_splits(names: Iterable[str]) -> set[str]:
    return {NAMES[name.lower()] for name in names if name.lower() in NAMES}


def splits_by_path(paths: Sequence[str], args: Settings) -> list[str | None]:
    """The split of each recording, by the folders, file and groups in its path within the source.

    Names such as train and val state it. UserError where they only suggest one, since a new split would then train on
    what was held out.
    """
    source = Path(vars(args)["folder"])
    unstated: list[str | None] = [None] * len(paths)
    if args.test is not None:
        return unstated
    if args.add and named_splits([source.stem]) == {"test"}:
        raise UserError(f"{source} may be held out; --test 1 adds it to the test split, and --test 0.1 a tenth of it")
    stated = [named_splits(part.partition(".")[0] for part in path.split("/")) for path in paths]
    if ({"train"} in stated or args.add) and {"test"} in stated and {*SPLITS} not in stated:
        is_whole = {"train"} in stated
        return [next(iter(splits), UNLISTED if is_whole else None) for splits in stated]
    suggested = [named_splits(re.findall(r"[A-Z]?[a-z]+|[A-Z]+", path)) for path in paths]
    has_training = any("train" in splits for splits in suggested)
    for path, splits, words in zip(paths, stated, suggested):
        if ("test" in splits or ("test" in words and has_training)) and suggested.count(words) < len(paths):
            raise UserError(
                f"{source}: {path} may be held out; to keep the source's split, put its parts into the folders train "
                "and test, or make a new one with --test 0.1"
            )
    return unstated


def with_stated_splits(recordings: list[Recording], args: Settings) -> list[Recording]:
    """Applies a source's own split, unless --test replaces it or --episodes has left one side empty."""
    if args.test is None:
        reason = "the source lists it neither for training nor for validation; --test imports all, with a new split"
        left_out.report((recording.name, reason) for recording in recordings if recording.split == UNLISTED)
        recordings = [recording for recording in recordings if recording.split != UNLISTED]
        if args.add or {*SPLITS} <= {recording.split for recording in recordings}:
            return recordings
    return [replace(recording, split=None) for recording in recordings]
