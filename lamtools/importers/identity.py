"""Which recordings are copies of each other, or of those that a dataset holds. Only their content counts."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd

from common import media
from common.cli import UserError, open_hdf5
from lamtools.importers.actions import is_finite
from lamtools.importers.content import thumbnail
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import SPLITS, Recording, Settings
from lamtools.importers.sources import fingerprints, frame_sources, shard_paths
from lamtools.recordings.sources import UNKNOWN_FRAME, episode_lengths

SAMPLES = 6
SIDE = 16  # pixels of a thumbnail
TOLERANCE = 2  # gray levels, by which versions of a decoder may differ


class NothingNewError(UserError):
    """A dataset holds all the recordings that were to be added."""


@dataclass(frozen=True)
class Glimpse:
    """Some stored frames of a recording, from its first to its last. They stand in for a missing fingerprint."""

    name: str
    frame: np.ndarray  # int64 (SAMPLES,)
    time: np.ndarray
    kept: int  # how many of its frames are stored
    thumbnails: np.ndarray

    def shows(self, recording: Recording, thumbnail_of: Callable[[int], np.ndarray]) -> bool:
        numbers = self.frame
        if numbers[0] == UNKNOWN_FRAME:
            numbers = np.searchsorted(recording.times - recording.times[0], self.time + media.SAME_TIME, "right") - 1
        stride = np.ceil(numbers[-1] / (self.kept - 1))
        if not 0 < len(recording.times) - numbers[-1] <= 2 * stride:  # an episode of one frame is not stored
            return False
        pairs = zip(numbers.tolist(), self.thumbnails)
        return all(abs(thumbnail_of(number) - stored).max() <= TOLERANCE for number, stored in pairs)


def stored_frames(folder: Path, split: str, shard_count: int) -> pd.DataFrame:
    """For each frame in a split's first shards: its `Sources`, its recording's fingerprint, its shard and its row."""
    shards = shard_paths(folder, split, 0, shard_count)
    lengths = [*map(episode_lengths, shards)]
    return pd.DataFrame(vars(frame_sources(folder, split, shard_count))).assign(
        fingerprint=np.array(fingerprints(folder, split, shard_count), object).repeat(np.concatenate(lengths)),
        shard=np.array(shards, object).repeat([*map(sum, lengths)]),
        row=np.concatenate([np.arange(sum(each)) for each in lengths]),
    )


def glimpse_of(name: str, frames: pd.DataFrame) -> Glimpse:
    samples = frames.sort_values(["frame", "time"]).iloc[np.linspace(0, len(frames) - 1, SAMPLES).astype(int)]
    thumbnails = []
    for shard, row in zip(samples["shard"], samples["row"]):
        with media.naming(shard), open_hdf5(shard) as file:
            thumbnails.append(thumbnail(file["video/observation"][row], SIDE))
    return Glimpse(name, samples["frame"].to_numpy(), samples["time"].to_numpy(), len(frames), np.stack(thumbnails))


def recognise(recording: Recording, glimpses: list[Glimpse], args: Settings) -> str | None:
    """The name of the glimpse that shows a recording, if one does."""

    @functools.cache
    def thumbnail_of(number: int) -> np.ndarray:
        return thumbnail(media.as_square(next(recording.read_frames(np.array([number]))), args.size, args.fit), SIDE)

    with contextlib.suppress(UserError):  # reported when it is written
        return next((each.name for each in glimpses if each.shows(recording, thumbnail_of)), None)
    return None


def report(pairs: list[tuple[Recording, str]], what: str) -> None:
    """Prints recordings that are left out, each with the name of the one that it repeats."""
    if pairs:
        names = [copy.name if copy.name == name else f"{copy.name} (as {name})" for copy, name in pairs]
        print(f"left out: {len(pairs):,} recordings {what}: {some_of(names)}; --copies keep imports them")


def without_held(recordings: list[Recording], args: Settings) -> list[Recording]:
    """The recordings that the dataset lacks."""
    if args.copies == "keep":
        return recordings
    folder = args.data_dir / args.name
    frames = pd.concat([stored_frames(folder, split, args.inherited.shards[split]) for split in SPLITS])
    is_known = frames["fingerprint"] != ""
    known = frames[is_known].groupby("fingerprint")["recording"].first().to_dict()
    glimpses = [glimpse_of(str(name), rows) for name, rows in frames[~is_known].groupby("recording", sort=False)]
    names = [known.get(recording.fingerprint) or recognise(recording, glimpses, args) for recording in recordings]
    pairs = [(recording, name) for recording, name in zip(recordings, names) if name]
    report(pairs, f"that {folder} already holds")
    if any(recording.is_labelled for recording, _ in pairs):
        print("their actions in the dataset stay as they are; only a new import changes those")
    return [recording for recording, name in zip(recordings, names) if not name]


def has_other_actions(recording: Recording, original: Recording) -> bool:
    own, other = recording.action[:-1], original.action[:-1]
    rows = min(len(own), len(other))
    return own.shape[1] != other.shape[1] or bool(((own[:rows] != other[:rows]) & is_finite(own[:rows])).any())


def without_copies(recordings: list[Recording], args: Settings) -> list[Recording]:
    """One of the recordings with the same frames: the first that has actions, or else the first.

    Those whose actions differ from its own stay, since nothing tells which are right.
    """
    originals: dict[str, Recording] = {}
    for recording in sorted(recordings, key=lambda recording: not recording.is_labelled):
        originals.setdefault(recording.fingerprint or recording.name, recording)
    if args.copies == "keep" or len(originals) == len(recordings):
        return recordings
    if len(originals) == 1 and not args.add:  # a trial of the import; one recording alone would be refused
        print(f"warning: all {len(recordings):,} recordings have the same frames, so test repeats train")
        return recordings
    kept = []
    copies = []
    for recording in recordings:
        original = originals[recording.fingerprint or recording.name]
        if recording is original:
            kept.append(recording)
        elif recording.is_labelled and has_other_actions(recording, original):
            print(f"warning: {recording.name} seems to have the frames of {original.name}, but has other actions")
            kept.append(recording)
        else:
            copies.append((recording, original.name))
    report(copies, "whose frames are those of another")
    return kept
