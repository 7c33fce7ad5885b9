"""SAM's labels for the student: a few frames from each of a few train episodes, kept on disk episode by episode."""

from __future__ import annotations

import functools
import hashlib
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn
from tqdm import tqdm

from common.cli import UserError, write_arrays
from common.data import Dataset, open_arrays
from common.masks import unpack_masks
from lamtools.segmentation import sam
from lamtools.segmentation.carry import Carrier
from lamtools.segmentation.threads import threaded_map
from lamtools.segmentation.weights import MODEL, checkpoint_digest, load_predictor

HELD_OUT_EVERY = 7  # of the labelled episodes, every seventh only measures the student
LABELS = 112  # default number of labelled frames
MIN_FRAMES, MAX_FRAMES = 4, 24  # default per episode


@dataclass(frozen=True)
class Labels:
    frames: Tensor  # uint8 (N, H, W, 3)
    masks: Tensor  # bool (N, H, W)
    held_out: Tensor  # bool (N,)


def choose_frames(
    dataset: Dataset, episodes: int, frames: int | None, available: int | None = None, carrier: Carrier | None = None
) -> dict[int, np.ndarray]:
    """The frames to label, by episode: the first, which the prompt is for, and one from each of several equal parts.

    SAM's memory copes with the jumps between them. frames: per episode; None: more if there are few episodes.
    available: choose among the first so many episodes; None: all. A carrier's prompted frames are labelled too.
    """
    available = min(available or len(dataset.episode_start), len(dataset.episode_start) - 1)
    episodes = min(episodes, available)
    frames = frames or int(np.clip(math.ceil(LABELS / episodes), MIN_FRAMES, MAX_FRAMES))
    chosen = {}
    for episode in np.linspace(0, available - 1, episodes).round().astype(int).tolist():
        start, end = dataset.episode_start[episode : episode + 2]
        # A phase of its own, or scripted demonstrations would all be labelled in the same few poses.
        phase = np.random.default_rng(episode).random()
        offsets = (np.arange(frames - 1) + phase) * (end - start - 1) / max(frames - 1, 1)
        chosen[episode] = start + np.unique([0, *np.ceil(offsets).astype(int)])
    for episode, frame in prompted_frames(dataset, carrier):
        start = dataset.episode_start[episode]
        chosen[episode] = np.union1d(chosen.get(episode, [start]), [start + frame])
    return chosen


def prompted_frames(dataset: Dataset, carrier: Carrier | None) -> list[tuple[int, int]]:
    """The episode and frame of each prompt in this split."""
    frame_ids = [prompt.frame_id for prompt in carrier.prompts] if carrier else []
    return [(frame_id.episode, frame_id.frame) for frame_id in frame_ids if frame_id.split == dataset.split]


def read_clips(dataset: Dataset, chosen: dict[int, np.ndarray]) -> dict[int, np.ndarray]:
    return {episode: dataset.read("frames", t[:, None])[:, 0].numpy() for episode, t in chosen.items()}


def prompt_of(boxes: Sequence[np.ndarray] | Carrier, episode: int) -> np.ndarray | Carrier:
    return boxes if isinstance(boxes, Carrier) else boxes[episode]


@dataclass
class Teacher:
    """SAM 2.1, loaded when it is first needed, and the folder that keeps its labels."""

    checkpoint: Path | None
    resolution: int
    device: torch.device
    folder: Path

    @functools.cached_property
    def predictor(self) -> nn.Module:
        return load_predictor(self.checkpoint, self.resolution, self.device)

    @functools.cached_property
    def weights(self) -> str | None:
        """What tells the weights from others: a checkpoint's content, or None for those that MODEL names."""
        return checkpoint_digest(Path(self.checkpoint)) if self.checkpoint else None

    def path(self, clip: np.ndarray, boxes: np.ndarray | Carrier) -> Path:
        """The file of a clip's labels, named after all that they depend on: no other prompt can find it."""
        prompt = boxes.digest() if isinstance(boxes, Carrier) else boxes.tolist()
        settings = f"{MODEL} {self.weights} {self.resolution} {prompt}"
        return self.folder / f"{hashlib.sha256(settings.encode() + clip.tobytes()).hexdigest()[:16]}.h5"

    def segment(
        self, clip: np.ndarray, prompt: np.ndarray | Carrier, advance: Callable[[int], object] | None = None
    ) -> np.ndarray:
        """SAM's bit-packed masks of a clip, from boxes on its first frame or from prompts on other frames."""
        if isinstance(prompt, Carrier):
            return prompt.segment(self.predictor, [clip], 1, advance)
        return sam.segment(self.predictor, [clip], [prompt], 1, advance)

    def has_labels(
        self, dataset: Dataset, boxes: Sequence[np.ndarray] | Carrier, chosen: dict[int, np.ndarray]
    ) -> bool:
        """Whether `label` would find all of them on disk."""
        if self.checkpoint and not Path(self.checkpoint).is_file():
            return False
        if not isinstance(boxes, Carrier) and max(chosen) >= len(boxes):
            return False
        clips = read_clips(dataset, chosen)
        return all(self.path(clip, prompt_of(boxes, episode)).exists() for episode, clip in clips.items())

    def label(self, dataset: Dataset, boxes: Sequence[np.ndarray] | Carrier, chosen: dict[int, np.ndarray]) -> Labels:
        """SAM's masks of the chosen frames. boxes: (K, 4) for each episode of the dataset, or a carrier for all."""
        clips = read_clips(dataset, chosen)
        paths = {episode: self.path(clip, prompt_of(boxes, episode)) for episode, clip in clips.items()}
        if missing := [episode for episode in clips if not paths[episode].exists()]:
            _ = self.predictor  # before the bar, so that an error stands alone
            total = sum(len(clips[episode]) for episode in missing)
            with tqdm(desc=f"SAM labels {dataset.render}", total=total, unit="frame", disable=None) as progress:

                def label_episode(episode: int) -> None:
                    masks = self.segment(clips[episode], prompt_of(boxes, episode), progress.update)
                    write_arrays(paths[episode], {"mask": masks})

                with threaded_map(self.device) as each:
                    list(each(label_episode, missing))
        packed = np.concatenate([open_arrays(path)["mask"] for path in paths.values()])
        # Never the first episode, which may be the only one, nor one that a prompt corrects.
        prompted = dict(prompted_frames(dataset, boxes if isinstance(boxes, Carrier) else None))
        others = [episode for episode in list(clips)[1:] if episode not in prompted]
        is_held_out = np.isin(list(clips), others[::HELD_OUT_EVERY])
        labels = Labels(
            frames=torch.from_numpy(np.concatenate(list(clips.values()))),
            masks=unpack_masks(torch.from_numpy(packed), dataset.image_size)[:, 0] > 0,
            held_out=torch.from_numpy(is_held_out.repeat([len(clip) for clip in clips.values()])),
        )
        taught = labels.masks[~labels.held_out]
        if taught.all() or not taught.any():
            raise UserError(f"{dataset.folder}: SAM's labels are all empty or all full; check it with --show-boxes")
        return labels
