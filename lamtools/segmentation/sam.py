"""SAM 2.1's video predictor on several episodes side by side, with frames from memory.

The networks and the tracker's step are those of the `sam2` package. Its own way in, `init_state` and
`propagate_in_video`, takes one video, as a folder of JPEG files, and keeps every frame and what the tracker remembers
of it. Here frame t of all episodes is one batch, and what the tracker can no longer reach is forgotten.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from tqdm import tqdm

from common.device import autocast

MEAN, STD = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)  # of the pictures that SAM 2.1 was trained on

Features = tuple[list[Tensor], list[Tensor], list[tuple[int, int]]]  # by level: features, position codes, sizes


def compile_predictor(predictor: nn.Module) -> None:
    """Compiles the two networks that take most of the time. Without CUDA graphs, which reuse their outputs' memory."""
    torch._dynamo.config.suppress_errors = True  # without a C compiler it warns, and tracks uncompiled
    predictor.get_submodule("image_encoder").compile(dynamic=False)
    predictor.get_submodule("memory_attention").compile(dynamic=True)  # the memory grows for 16 frames


def as_memory(found: dict[str, Any]) -> dict[str, Any]:
    """What the tracker remembers of a step's outputs."""
    return {
        "maskmem_features": found["maskmem_features"].to(torch.bfloat16),  # as the package keeps it
        "maskmem_pos_enc": found["maskmem_pos_enc"],
        "obj_ptr": found["obj_ptr"],
    }


class Tracker:
    """Follows an object in each of several videos, frame by frame, from a box around it in the first one.

    Args:
        boxes: x0, y0, x1, y1 in pixels of the frames, (B, 4); or (B, K, 4) for the union of K objects in each video.
        size: height and width of the frames.
        num_frames: length of the videos. Below 16 frames, the reach of the tracker's memory, it scales time by it.
    """

    def __init__(self, predictor: nn.Module, boxes: np.ndarray, size: int, num_frames: int) -> None:
        self.predictor, self.size, self.num_frames, self.frame = predictor, size, num_frames, 0
        self.memory: dict[str, dict[int, dict[str, Any]]] = {"cond_frame_outputs": {}, "non_cond_frame_outputs": {}}
        corners = torch.tensor(boxes, dtype=torch.float32).view(-1, 2, 2) * (predictor.image_size / size)
        self.objects = len(corners) // len(boxes)
        labels = torch.tensor([2, 3], dtype=torch.int32)  # SAM's for a box's first and second corner
        self.prompt = {
            "point_coords": corners.to(predictor.device),
            "point_labels": labels.expand(len(corners), 2).to(predictor.device),
        }
        self.mean, self.std = (torch.tensor(each, device=predictor.device).view(3, 1, 1) for each in (MEAN, STD))

    def prepare(self, frames: Tensor) -> Tensor:
        """uint8 (B, H, W, 3) to what the networks see, float32 (B, 3, resolution, resolution)."""
        images, resolution = frames.movedim(-1, 1).float(), self.predictor.image_size
        # The package resizes with Pillow, which does rows and columns one after the other, each to whole levels.
        for size in ((self.size, resolution), (resolution, resolution)):
            images = F.interpolate(images, size, mode="bicubic", antialias=True).clamp(0, 255).round()
        return (images / 255 - self.mean) / self.std

    def encode(self, frames: Tensor) -> Features:
        """The image features of frames uint8 (B, H, W, 3)."""
        features = self.predictor.forward_image(self.prepare(frames))
        return self.predictor._prepare_backbone_features(features)[1:]

    def predict(
        self,
        features: Features,
        objects: int,
        prompt: dict[str, Tensor] | None,
        masks: Tensor | None = None,
        is_last: bool = False,
    ) -> dict[str, Any]:
        """The package's step for so many objects in each frame: from a prompt alone, or without one from memory.

        masks: (rows, 1, resolution, resolution) of zeros and ones, which it takes instead of its own prediction.
        is_last: no frame follows, so the outputs need no `maskmem_features`.
        """
        vision, positions, sizes = features
        if objects > 1:  # the objects of a video share its image features
            vision = [level.repeat_interleave(objects, dim=1) for level in vision]
            positions = [level.repeat_interleave(objects, dim=1) for level in positions[-1:]]  # no other is used
        return self.predictor.track_step(
            frame_idx=self.frame,
            is_init_cond_frame=prompt is not None,
            current_vision_feats=vision,
            current_vision_pos_embeds=positions,
            feat_sizes=sizes,
            point_inputs=prompt,
            mask_inputs=masks,
            output_dict=self.memory,
            num_frames=self.num_frames,
            run_mem_encoder=not is_last,
        )

    def find(self, frames: Tensor) -> dict[str, Any]:
        """The package's outputs for the next frames, with a row for each object of each video."""
        prompt = self.prompt if self.frame == 0 else None
        return self.predict(self.encode(frames), self.objects, prompt, is_last=self.frame + 1 == self.num_frames)

    def logits(self, found: dict[str, Any]) -> Tensor:
        """Each row's mask at the size of the frames, float32 (rows, H, W)."""
        return F.interpolate(found["pred_masks"].float(), (self.size, self.size), mode="bilinear")[:, 0]

    @torch.inference_mode()
    def step(self, frames: Tensor) -> Tensor:
        """The next frame of every video, uint8 (B, H, W, 3), to logits of the masks, float32 (B, H, W)."""
        predictor, t = self.predictor, self.frame
        with autocast(predictor.device):
            found = self.find(frames)
        recent = self.memory["non_cond_frame_outputs"]
        if t + 1 < self.num_frames:
            (recent if t else self.memory["cond_frame_outputs"])[t] = as_memory(found)
        # The next frame looks at the first one, at the last six, and at the pointers (`obj_ptr`) of the last fifteen.
        if (old := t + 1 - predictor.num_maskmem) in recent:
            recent[old] = {"obj_ptr": recent[old]["obj_ptr"]}
        recent.pop(t + 1 - predictor.max_obj_ptrs_in_encoder, None)
        self.frame += 1
        return self.logits(found).view(-1, self.objects, self.size, self.size).amax(1)


def segment(
    predictor: nn.Module,
    episodes: list[np.ndarray],
    boxes: np.ndarray | Sequence[np.ndarray],
    side_by_side: int,
    advance: Callable[[int], object] | None = None,
) -> np.ndarray:
    """Masks of what is in its box in the first frame of each episode, bit-packed uint8 (T, H*W/8), one after the other.

    Args:
        episodes: uint8 (L, H, W, 3) each.
        boxes: x0, y0, x1, y1 in pixels for each episode, (4,); or (K, 4) for the union of K objects.
        side_by_side: episodes in a batch.
        advance: gets the number of frames that each step has finished; None: a progress bar shows them.
    """

    def start(group: list[int], length: int) -> Tracker:
        # An episode with fewer boxes than the others repeats its own, which leaves their union as it is.
        objects = max(np.size(boxes[episode]) // 4 for episode in group)
        prompts = np.stack([np.resize(boxes[episode], (objects, 4)) for episode in group])
        return Tracker(predictor, prompts, episodes[0].shape[1], length)

    return follow(predictor, episodes, start, side_by_side, advance)


def follow(
    predictor: nn.Module,
    episodes: list[np.ndarray],
    start: Callable[[list[int], int], Tracker],
    side_by_side: int,
    advance: Callable[[int], object] | None = None,
) -> np.ndarray:
    """As `segment`, with the tracker that `start` makes from the numbers of a batch's episodes and its length."""
    # Episodes of similar length, as a batch takes as long as its longest one. Short ones alone, see Tracker.
    order = sorted(range(len(episodes)), key=lambda episode: len(episodes[episode]))
    short = [episode for episode in order if len(episodes[episode]) < predictor.max_obj_ptrs_in_encoder]
    long = order[len(short) :]
    groups = [[episode] for episode in short]
    groups += [long[first : first + side_by_side] for first in range(0, len(long), side_by_side)]

    size = episodes[0].shape[1]
    masks = [np.empty((len(frames), size**2 // 8), np.uint8) for frames in episodes]
    with tqdm(total=sum(map(len, episodes)), unit="frame", leave=False, disable=bool(advance) or None) as progress:
        for group in groups:
            longest = len(episodes[group[-1]])
            tracker = start(group, longest)
            for t in range(longest):
                # An episode that has ended repeats its last frame.
                frames = np.stack([episodes[episode][min(t, len(episodes[episode]) - 1)] for episode in group])
                found = tracker.step(torch.from_numpy(frames).to(predictor.device)) > 0
                packed = np.packbits(found.flatten(1).cpu().numpy(), axis=1)
                for episode, mask in zip(group, packed):
                    if t < len(masks[episode]):
                        masks[episode][t] = mask
                (advance or progress.update)(sum(t < len(masks[episode]) for episode in group))
    return np.concatenate(masks)
