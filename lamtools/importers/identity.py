"""Which recordings are copies of each other, or of those that a dataset holds. Only their content counts."""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from PIL import Image

from common import media
from common.cli import UserError, open_hdf5
from lamtools.importers.actions import is_finite
from lamtools.importers.left_out import some_of
from lamtools.importers.recordings import SPLITS, Recording, Settings, frames_of
from lamtools.importers.sources import fingerprints, frame_sources, shard_paths
from lamtools.robot.sources import UNKNOWN_FRAME, episode_lengths

SAMPLES = 6
THUMBNAIL = (16, 16)
TOLERANCE = 2  # gray levels, by which versions of a decoder may differ


class NothingNewError(UserError):
    """A dataset holds all the recordings that were to be added."""


@dataclass(frozen=True)
class Stored:
    """An episode in a shard."""

    shard: Path
    row: int  # of its first frame
    frame: np.ndarray  # as in `Sources`
    time: np.ndarray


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


def thumbnail(frame: np.ndarray) -> np.ndarray:
    return np.asarray(Image.fromarray(frame).resize(THUMBNAIL, Image.Resampling.BOX), np.int16)


def glimpse_of(name: str, episodes: list[Stored]) -> Glimpse:
    episodes = sorted(episodes, key=lambda episode: (episode.frame[0], episode.time[0]))
    starts = np.cumsum([0, *(len(episode.frame) for episode in episodes)])
    places = np.linspace(0, starts[-1] - 1, SAMPLES).astype(int)
    thumbnails = []
    for place, number in zip(places, np.searchsorted(starts, places, "right") - 1):
        episode = episodes[number]
        with media.naming(episode.shard), open_hdf5(episode.shard) as file:
            thumbnails.append(thumbnail(file["video/observation"][episode.row + place - starts[number]]))
    frame = np.concatenate([episode.frame for episode in episodes])
    time = np.concatenate([episode.time for episode in episodes])
    return Glimpse(name, frame[places], time[places], len(frame), np.stack(thumbnails))


class Held:
    """The recordings in the first `shards` of each of a dataset's splits."""

    def __init__(self, folder: Path, shards: dict[str, int]) -> None:
        self.names: dict[str, str] = {}  # by fingerprint
        others = defaultdict(list)
        for split in SPLITS:
            source = frame_sources(folder, split, shards[split])
            known = iter(fingerprints(folder, split, shards[split]))
            t = 0
            for shard in shard_paths(folder, split, 0, shards[split]):
                first = t
                for length in episode_lengths(shard):
                    here = slice(t, t + length)
                    if fingerprint := next(known):
                        self.names.setdefault(fingerprint, source.recording[t])
                    else:
                        others[source.recording[t]].append(
                            Stored(shard, t - first, source.frame[here], source.time[here])
                        )
                    t += length
        self.glimpses = [glimpse_of(name, episodes) for name, episodes in others.items()]

    def name_of(self, recording: Recording, args: Settings) -> str | None:
        """Under which name the dataset holds a recording, if it does."""

        @functools.cache
        def thumbnail_of(number: int) -> np.ndarray:
            return thumbnail(media.as_square(next(frames_of(recording, np.array([number]))), args.size, args.fit))

        if recording.fingerprint in self.names:
            return self.names[recording.fingerprint]
        try:
            return next((each.name for each in self.glimpses if each.shows(recording, thumbnail_of)), None)
        except UserError:  # reported when it is written
            return None


def report(pairs: list[tuple[Recording, str]], what: str) -> None:
    """Prints recordings that are left out, each with the name of the one that it repeats."""
    if pairs:
        names = [copy.name if copy.name == name else f"{copy.name} (as {name})" for copy, name in pairs]
        print(f"left out: {len(pairs):,} recordings {what}: {some_of(names)}; --copies keep imports them")


def without_held(recordings: list[Recording], held: Held, args: Settings) -> list[Recording]:
    """The recordings that the dataset lacks."""
    if args.copies == "keep":
        return recordings
    names = [held.name_of(recording, args) for recording in recordings]
    pairs = [(recording, name) for recording, name in zip(recordings, names) if name]
    report(pairs, f"that {args.data_dir / args.name} already holds")
    if any(recording.is_labelled for recording, _ in pairs):
        print("their actions in the dataset stay as they are; only a new import changes those")
    return [recording for recording, name in zip(recordings, names) if not name]


def has_other_actions(recording: Recording, original: Recording) -> bool:
    if not recording.is_labelled:
        return False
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
        elif has_other_actions(recording, original):
            print(f"warning: {recording.name} seems to have the frames of {original.name}, but has other actions")
            kept.append(recording)
        else:
            copies.append((recording, original.name))
    report(copies, "whose frames are those of another")
    return kept
