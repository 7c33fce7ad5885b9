"""Carries a prompt to other episodes: SAM starts each one with the prompted frames in its memory.

An episode depends on the prompted frames and on no other episode, so episodes can be tracked in any order.
"""

from __future__ import annotations

import hashlib
import json
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from common.cli import UserError
from common.data import Dataset
from common.device import autocast
from lamtools.segmentation import sam, scenery
from lamtools.segmentation.frame_prompts import FramePrompt
from lamtools.segmentation.motion import changed_pixels

Outputs = dict[str, Any]  # of a step of SAM, with a row for each object of each video
ROW_OUTPUTS = ("pred_masks", "obj_ptr", "maskmem_features")
SURE = 1.0  # logit that the object is in the frame; between 0 and this, SAM's masks are fragments
SCENERY = 1 / 3  # share of a mask that may be unchanged background of the prompted frame
SPECKS = 0.02  # share of a mask; less scenery is not worth another step of SAM


@dataclass(frozen=True)
class Anchor:
    """A prompted frame, and what SAM makes of it."""

    prompt: FramePrompt
    frame: Tensor  # uint8 (H, W, 3)
    found: Outputs
    mask: Tensor  # bool (H, W), of all objects


def take_rows(found: Outputs, rows: Tensor) -> Outputs:
    taken = {name: found[name][rows] for name in ROW_OUTPUTS}
    return taken | {"maskmem_pos_enc": [level[rows] for level in found["maskmem_pos_enc"]]}


def replace_rows(found: Outputs, where: Tensor, others: Outputs) -> Outputs:
    """`found`, but `others` in the rows of bool `where`. Position codes are the same in all rows."""
    mixed = {name: found[name].clone() for name in ROW_OUTPUTS}
    for name, tensor in mixed.items():
        tensor[where] = others[name][where].to(tensor.dtype)
    return found | mixed


class CarryingTracker(sam.Tracker):
    """Follows the objects of the anchors in so many videos, wherever they are in the first frame.

    starts: is extended by how the agent was found in each video's first frame.
    """

    def __init__(
        self, predictor: nn.Module, objects: int, size: int, videos: int, num_frames: int, starts: list[str]
    ) -> None:
        # Never a short video, whose time SAM would scale: the first frame's mask must not depend on the length.
        num_frames = max(num_frames, cast(int, predictor.max_obj_ptrs_in_encoder))
        super().__init__(predictor, np.zeros((videos, objects, 4)), size, num_frames)
        self.videos = videos
        self.anchors: list[Anchor] = []
        self.examples: Sequence[scenery.Examples] = ()  # with some, scenery is dropped from the masks
        self.starts = starts

    def add(self, anchor: Anchor) -> None:
        """Remembers a prompted frame, as if it had come just before each video."""
        rows = torch.arange(self.objects, device=anchor.frame.device).repeat(self.videos)
        self.anchors.append(replace(anchor, found=take_rows(anchor.found, rows)))
        self.memory["cond_frame_outputs"][-len(self.anchors)] = sam.as_memory(self.anchors[-1].found)

    def prompted(self, features: sam.Features, prompt: FramePrompt) -> Outputs:
        """The outputs for the same prompt on the frame of each video, without memory."""
        device = features[0][0].device
        scale = cast(int, self.predictor.image_size) / self.size
        outputs = []
        for points in prompt.objects():  # one by one, since they differ in their number of points
            rows = torch.tensor(points, dtype=torch.float32, device=device).expand(self.videos, -1, -1)
            inputs = {"point_coords": rows[..., :2] * scale, "point_labels": rows[..., 2].int()}
            outputs.append(self.predict(features, 1, inputs))
        found = {name: torch.stack([each[name] for each in outputs], 1).flatten(0, 1) for name in ROW_OUTPUTS}
        positions = [level.repeat_interleave(self.objects, 0) for level in outputs[0]["maskmem_pos_enc"]]
        return found | {"maskmem_pos_enc": positions}

    def fall_back(self, frames: Tensor, features: sam.Features, found: Outputs) -> tuple[Outputs, Tensor]:
        """An object that SAM has lost is what it finds in the box, unless that is scenery. Also returns those rows."""
        is_empty = (self.logits(found) <= 0).flatten(1).all(1)
        lost = is_empty | (found["object_score_logits"][:, 0] < SURE)
        anchor = next((anchor for anchor in self.anchors if len(anchor.prompt.boxes)), None)
        if anchor is None or not lost.any():
            return found, torch.zeros_like(lost)
        # The agent has moved from under the clicks on it; what the negative ones exclude has not.
        in_box = self.prompted(features, replace(anchor.prompt, clicks=np.empty((0, 2))))
        masks = self.logits(in_box) > 0
        unchanged = (~changed_pixels(frames, anchor.frame) & ~anchor.mask).repeat_interleave(self.objects, 0)
        boxed = lost & ((masks & unchanged).sum((1, 2)) < SCENERY * masks.sum((1, 2)))
        return replace_rows(found, boxed, in_box), boxed

    def drop_scenery(self, features: sam.Features, found: Outputs) -> Outputs:
        """Removes scenery from the masks, and from SAM's memory of them: it would follow that from then on."""
        masks = found["pred_masks"][:, 0] > 0
        pixels = scenery.looks_like_scenery(features, self.examples, masks.shape[-1])
        kept = scenery.without_scenery(masks, pixels.repeat_interleave(self.objects, 0))
        is_changed = kept.sum((1, 2)) < (1 - SPECKS) * masks.sum((1, 2))
        if not is_changed.any():
            return found
        given = F.interpolate(kept[:, None].float(), cast(int, self.predictor.image_size), mode="bilinear").round()
        return replace_rows(found, is_changed, self.predict(features, self.objects, None, given))

    def find(self, frames: Tensor) -> Outputs:
        features = self.encode(frames)
        found = self.predict(features, self.objects, None)
        if self.frame == 0:
            found, boxed = self.fall_back(frames, features, found)
        if self.examples:
            found = self.drop_scenery(features, found)
        matches = torch.stack([(frames == anchor.frame).flatten(1).all(1) for anchor in self.anchors])
        for anchor, videos in zip(self.anchors, matches):  # a prompted frame keeps the mask of its prompt
            found = replace_rows(found, videos.repeat_interleave(self.objects), anchor.found)
        if self.frame == 0:
            is_found = (self.logits(found) > 0).flatten(1).any(1)
            cases = [matches.T, boxed & is_found, is_found]
            by_video = [case.reshape(self.videos, -1).any(1).cpu().numpy() for case in cases]
            self.starts.extend(np.select(by_video, ["prompted", "box", "carried"], "not found").tolist())
        return found


class Carrier:
    """The prompted frames of one render. SAM looks at them once, when the first episode is tracked.

    prompts: those of frames without the agent come last. They are examples of scenery, and need `drops_scenery`.
    """

    def __init__(
        self, prompts: Sequence[FramePrompt], datasets: dict[str, Dataset], drops_scenery: bool = False
    ) -> None:
        self.drops_scenery = drops_scenery
        self.examples: list[scenery.Examples] = []
        self.prompts = prompts
        self.frames = [each.frame_id.read(datasets) for each in prompts]
        self.objects = len(prompts[0].objects())
        self.size = datasets["train"].image_size
        self.anchors: list[Anchor] = []
        self.first_look = threading.Lock()  # episodes may be tracked in several threads
        self.starts: list[str] = []  # of all episodes so far: prompted, carried, box or not found

    def digest(self) -> str:
        """Of all that the carried masks depend on, beside SAM and the episode."""
        settings = json.dumps([each.settings() for each in self.prompts] + ["drop scenery"] * self.drops_scenery)
        return hashlib.sha256(settings.encode() + np.stack(self.frames).tobytes()).hexdigest()

    @torch.inference_mode()
    def anchor(self, predictor: nn.Module, prompt: FramePrompt, pixels: np.ndarray) -> Anchor:
        device = next(predictor.parameters()).device
        tracker = CarryingTracker(predictor, self.objects, self.size, videos=1, num_frames=1, starts=[])
        frame = torch.from_numpy(pixels).to(device)
        with autocast(device):
            found = tracker.prompted(tracker.encode(frame[None]), prompt)
        mask = (tracker.logits(found) > 0).any(0)
        if not mask.any():
            raise UserError(f"SAM finds nothing for the prompt on frame {prompt.frame_id}; try another box or click")
        return Anchor(prompt, frame, found, mask)

    @torch.inference_mode()
    def find_examples(self, tracker: sam.Tracker) -> list[scenery.Examples]:
        masks = [anchor.mask for anchor in self.anchors]
        masks += [torch.zeros_like(masks[0])] * (len(self.frames) - len(masks))
        frames = torch.from_numpy(np.stack(self.frames)).to(masks[0].device)
        with autocast(frames.device):
            return [scenery.examples_of(tracker.encode(frame[None]), mask) for frame, mask in zip(frames, masks)]

    def tracker(self, predictor: nn.Module, videos: int, num_frames: int) -> sam.Tracker:
        """A tracker for so many videos, with the prompted frames in its memory."""
        with_agent = [(prompt, frame) for prompt, frame in zip(self.prompts, self.frames) if not prompt.empty]
        tracker = CarryingTracker(predictor, self.objects, self.size, videos, num_frames, self.starts)
        with self.first_look:
            self.anchors = self.anchors or [self.anchor(predictor, *each) for each in with_agent]
            if self.drops_scenery:
                tracker.examples = self.examples = self.examples or self.find_examples(tracker)
        for anchor in self.anchors:
            tracker.add(anchor)
        return tracker

    def segment(
        self,
        predictor: nn.Module,
        episodes: list[np.ndarray],
        side_by_side: int,
        advance: Callable[[int], object] | None = None,
    ) -> np.ndarray:
        """As `sam.segment`, for the prompted objects."""

        def start(group: list[int], length: int) -> sam.Tracker:
            return self.tracker(predictor, len(group), length)

        return sam.follow(predictor, episodes, start, side_by_side, advance)

    def print_starts(self) -> None:
        """Says in how many of the episodes so far SAM recognized the agent, and what it did in the others."""
        if others := [start for start in self.starts if start != "prompted"]:
            print(
                f"First frames of {len(others)} other episodes: SAM carried the agent to {others.count('carried')}, "
                f"fell back on the box in {others.count('box')}, and found nothing in {others.count('not found')}"
            )
