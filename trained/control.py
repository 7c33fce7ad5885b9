"""A run's policy in a control loop: camera frames in, actions in the source's units out. See docs/api.md."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Literal

import numpy as np
import torch
from torch import Tensor

from common.cli import UserError, read_json
from common.device import choose_device
from common.robot import action_columns
from common.robot.sources import dataset_frame
from trained.global_state import keep_global_state
from trained.inference import STACK
from trained.loading import load_policy_and_decoder, load_script, load_weights


class Controller:
    """The policy of a run of any method, baseline or keypoint_policy.py. Call it once for each frame of an episode.

    num_labels: the label budget whose policy is used; None: the largest finished one.
    channels: the order of the colors in the frames that it gets, whichever the recordings had. OpenCV's is bgr.
    """

    @keep_global_state()
    def __init__(
        self,
        folder: str | Path,
        device: str = "auto",
        *,
        num_labels: int | None = None,
        channels: Literal["rgb", "bgr"] = "rgb",
    ) -> None:
        if channels not in ("rgb", "bgr"):
            raise UserError(f"channels={channels!r}: take 'rgb' or 'bgr'")
        self.channels = channels
        folder = Path(folder)
        self.meta = dataset_meta(folder)
        self.device = choose_device(device)
        self._act = load_policy(folder, self.meta, self.device, num_labels)
        self.history = history_of(read_json(folder / "result.json")["args"])
        self._columns = action_columns.from_meta(self.meta)
        self.columns = [column.name for column in self._columns]
        self._frames: list[np.ndarray] = []

    def reset(self) -> None:
        """Forgets the frames so far. Call it when an episode begins."""
        self._frames = []

    @torch.no_grad()
    def __call__(self, frame: np.ndarray) -> np.ndarray:
        """A frame, uint8 (H, W, 3) of any size, to a value for each of `columns`; objects if some are words."""
        frame = dataset_frame(frame, self.meta | {"channels": self.channels}).copy()  # a camera may reuse its buffer
        self._frames = [*self._frames[1:], frame] if self._frames else [frame] * self.history
        stored = self._act(torch.from_numpy(np.stack(self._frames)[None]).to(self.device))
        values = action_columns.decode(self._columns, stored.clamp(-1, 1).cpu().numpy()).values()
        has_words = any(value.dtype.kind not in "iuf" for value in values)
        return np.array([value.tolist()[0] for value in values], object if has_words else np.float64)


def dataset_meta(folder: Path) -> dict[str, Any]:
    """The meta.json of a run's dataset, as it was when the run began."""
    settings = read_json(folder / "args.json")
    return {name.removeprefix("data."): value for name, value in settings.items() if name.startswith("data.")}


def history_of(run_args: dict[str, Any]) -> int:
    """How many of the most recent frames a run's policy is handed."""
    return run_args.get("history", len(STACK))


def finished_budget(folder: Path, num_labels: int | None) -> int:
    """`num_labels`, or else the largest label budget with a finished policy. UserError if the run has none such."""
    result = read_json(folder / "result.json")
    budgets = sorted(int(name.removeprefix("policy-")) for name in result if name.startswith("policy-"))
    if not budgets:
        raise UserError(f"{folder} has no finished policy; it needs actions, and a run through all stages")
    count = budgets[-1] if num_labels is None else num_labels
    if count not in budgets:
        raise UserError(f"{folder} has no policy for {count} labels, only for {budgets}")
    return count


def load_policy(
    folder: Path, meta: dict[str, Any], device: torch.device, num_labels: int | None
) -> Callable[[Tensor], Tensor]:
    """A function from frame stacks, uint8 (B, history, H, W, 3), to actions on the dataset's scale."""
    count = finished_budget(folder, num_labels)
    result = read_json(folder / "result.json")
    script, args = load_script(folder, result, str(device))
    if "trained" in result:
        latent_policy, decoder = load_policy_and_decoder(folder, script, args, count, device)
        return torch.no_grad()(lambda stacks: decoder(script.predict_latents(latent_policy, stacks)).clamp(-1, 1))
    if f"policy-{count}" not in result["stages"]:  # keypoint_policy.py, which trains a single policy
        policy = script.Policy(args, meta["image_size"], meta["action_dim"])
        return load_weights(policy, folder / "policy.pt").to(device)
    shapes = SimpleNamespace(image_size=meta["image_size"], meta=meta)
    encoder = [args.encoder] if hasattr(args, "encoder") else []
    policy = script.Policy(shapes, args.policy_scale, args.latent_dim, device, *encoder)
    return load_weights(policy, folder / f"policy-{count}.pt")
