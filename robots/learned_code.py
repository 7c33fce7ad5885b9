"""The learned code of label_actions.py: rigid parts, beside the pose code; and what borrowed labels add to them.

The parts extrapolate to new poses, and the pose code holds what they cannot draw. Neither resolves small things such as
fingers, unless demonstrations tie them to the arm's pose. Play does not, so there a small network learns them from the
play's labels. A dataset's own labels never train a network, which keeps their cross-validation honest.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from tqdm import trange

from common.data import Dataset
from robots import parts
from robots.pose import GRID, PoseCode

UPDATES = 2000
MAX_SAMPLES = 30_000  # frames to train on
POSE_WEIGHT = 0.35  # of a usual step in the pose code, where one in the others has length 1

KEYPOINTS = 12
EMBEDDING_DIM = 8
OFFSETS = (0, -3, 3, 8)  # of the frames from which the action at t is predicted
BATCH_SIZE = 8


class ActionEmbedding(nn.Module):
    """Keypoints on the agent and an MLP: a code of single frames, from whose changes a linear map predicts actions."""

    def __init__(self, action_dim: int) -> None:
        super().__init__()
        self.encoder = parts.score_maps((1, 2), KEYPOINTS)
        self.cells = nn.Buffer(parts.cell_centers(GRID))
        self.norm = nn.BatchNorm1d(2 * KEYPOINTS)
        self.linear = nn.Linear(2 * KEYPOINTS, EMBEDDING_DIM)
        self.mlp = nn.Sequential(nn.Linear(2 * KEYPOINTS, 64), nn.GELU(), nn.Linear(64, EMBEDDING_DIM))
        self.head = nn.Linear(len(OFFSETS) * EMBEDDING_DIM, action_dim)

    def forward(self, grids: Tensor, shift: Tensor | float = 0) -> Tensor:
        """Grids (B, 4, GRID, GRID), seen through a `shift` (B, 1, 2), to codes (B, EMBEDDING_DIM)."""
        scores = self.encoder(3 * grids.contiguous(memory_format=torch.channels_last)).flatten(2)
        points = self.norm((parts.attention_on_agent(scores, grids) @ self.cells + shift).flatten(1))
        return self.linear(points) + self.mlp(points)

    def predict(self, windows: Tensor) -> Tensor:
        """Grids at OFFSETS (B, F, 4, GRID, GRID), each shifted at random, to actions (B, A)."""
        grids = windows.flatten(0, 1)
        shift = parts.SHIFT * (2 * torch.rand(len(grids), 1, 2).to(grids.device) - 1)
        codes = self(parts.resampled(grids, self.cells + shift), shift).unflatten(0, windows.shape[:2])
        return self.head(torch.cat([codes[:, :1], 3 * (codes[:, 1:] - codes[:, :1])], dim=1).flatten(1))


def train(name: str, model: nn.Module, loss: Callable[[], Tensor], updates: int) -> None:
    """AdamW with warm-up and cosine decay. Parameters outside any layer are images, which take larger steps."""
    images = [parameter for key, parameter in model.named_parameters() if "." not in key]
    layers = [parameter for key, parameter in model.named_parameters() if "." in key]
    optimizer = torch.optim.AdamW([{"params": layers}, {"params": images}], fused=True)
    for step in trange(updates, desc=name, unit="update", disable=None):
        factor = min(10 * (step + 1) / updates, 1) * (1 + math.cos(math.pi * step / updates)) / 2
        for group, peak in zip(optimizer.param_groups, (5e-3, 2e-2)):
            group["lr"] = peak * factor
        optimizer.zero_grad()
        loss().backward()
        optimizer.step()
    model.eval()


class LearnedCode:
    """Trained on a train split, and then called on any split, as `pose_code` is.

    borrowed: transitions of `dataset` that come from other datasets, with their actions.
    """

    def __init__(
        self, dataset: Dataset, pose_code: PoseCode, borrowed: np.ndarray, seed: int = 1, updates: int = UPDATES
    ) -> None:
        self.pose_code = pose_code
        torch.manual_seed(seed)
        self.encoders: list[Callable[[Tensor], Tensor]] = [self.fit_parts(dataset, updates).code]
        if len(borrowed):
            self.encoders.append(self.fit_embedding(dataset, borrowed, -(-updates // 2)))
        t = dataset.some(1000)
        now, later = (self.blocks(self.grids(dataset, frames).float()) for frames in (t, t + 1))
        steps = [(one - other).square().sum(2, True).mean(1, True).sqrt() + 1e-6 for one, other in zip(now, later)]
        self.scales = [POSE_WEIGHT / steps[0], *(1 / step for step in steps[1:])]

    def grids(self, dataset: Dataset, frames: np.ndarray) -> Tensor:
        return torch.cat([grids.half() for grids in self.pose_code.grids(dataset, frames)])

    def fit_parts(self, dataset: Dataset, updates: int) -> parts.Parts:
        grids = self.grids(dataset, dataset.some(MAX_SAMPLES))
        sample = grids[:: -(-len(grids) // 1000)].float()
        variance = sample.var(0).mean()
        model = parts.Parts(sample.mean(0)).to(grids.device)

        def loss() -> Tensor:
            return model.loss(grids[torch.randint(len(grids), (2 * BATCH_SIZE,))].float(), variance)

        train("parts", model, loss, updates)
        return model

    def fit_embedding(self, dataset: Dataset, t: np.ndarray, updates: int) -> ActionEmbedding:
        t = t[:: -(-len(t) * len(OFFSETS) // MAX_SAMPLES)]
        frames, rows = np.unique(dataset.around(t, OFFSETS).ravel(), return_inverse=True)
        windows = torch.from_numpy(rows).view(len(t), -1)
        grids = self.grids(dataset, frames)
        actions = torch.from_numpy(dataset.rows["action"][t]).to(grids.device)
        model = ActionEmbedding(actions.shape[1]).to(grids.device)

        def loss() -> Tensor:
            chosen = torch.randint(len(t), (BATCH_SIZE,))
            return F.mse_loss(model.predict(grids[windows[chosen]].float()), actions[chosen])

        train("borrowed labels", model, loss, updates)
        return model

    @torch.no_grad()
    def blocks(self, grids: Tensor) -> Sequence[Tensor]:
        """The pose code and each learned one, (blurs, B, ...)."""
        poses = self.pose_code.project(grids)
        return [poses, *(encode(grids).expand(len(poses), -1, -1) for encode in self.encoders)]

    def __call__(self, dataset: Dataset) -> np.ndarray:
        """The codes of all frames of a split: float32 (blurs, T, dim)."""

        def code(grids: Tensor) -> Tensor:
            return torch.cat([scale * block for scale, block in zip(self.scales, self.blocks(grids))], dim=2)

        return self.pose_code.of_all_frames(dataset, code)
