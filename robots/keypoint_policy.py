"""A policy on keypoints that are learned without action labels. Not in the paper.

    python -m robots.label_actions --env push --mask-source sam --num-episodes 10 --name ten
    python -m robots.keypoint_policy --env push --mask-source sam --actions ten

Stage 1: keypoints of a single frame learn to predict where the agent is and will be, for which they must find the
object and the goal. Runs with the same dataset, masks and seed share them. Stage 2: an MLP on the keypoints clones the
actions of label_actions.py, and learns to return to their path. The policy needs no masks. It assumes a fixed camera:
recordings are first aligned with one scene, and their pauses are left out.

Controls: --actions true clones all true actions, and --labelled-only the labelled episodes alone.
"""

from __future__ import annotations

import functools
import hashlib
import math
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import scipy.linalg
import scipy.ndimage
import torch
import torch.nn.functional as F
import tyro
from matplotlib import pyplot as plt
from sklearn.linear_model import Ridge
from torch import Tensor, nn

from common import action_files, evaluation, pictures
from common.arguments import validate_args
from common.cli import UserError, atomic_path
from common.command import parse_command
from common.data import Batch, Dataset, ahead, open_split
from common.device import get_device
from common.locks import lock
from common.masks import unpack_masks
from common.run import Run, read_checkpoint, read_metrics, seed_update
from common.run.code import code_of
from common.run.flags import RunFlags
from common.tasks import is_meta_world
from common.training import Progress
from lamtools.recordings import aligned, scene
from robots import action_offset, labels, pauses, pose
from robots.pose import COLORS, LEVELS


@dataclass
class Args(RunFlags):
    """--data-dir, --device, --track and the like are inherited."""

    env: str = "push"
    """task to train on, see common/tasks.py; or the name of a dataset that import_data.py made"""
    seed: int = 1
    """seed of the initial weights and the order of the data"""
    quick: bool = False
    """a short schedule and few rollouts; the code path stays the same"""
    distractors: bool = True
    """train and evaluate on the distractor render; --no-distractors takes the clean one"""
    mask_source: str = "gt"
    """masks for training the keypoints. gt: the simulator's; sam or others: of make_masks.py"""
    actions: str = "inferred"
    """the --name of label_actions.py; true: all true actions, as a control"""
    labelled_only: bool = False
    """control: clone only the labelled transitions of --actions, on the same keypoints"""
    align: bool = True
    """recordings: undo small moves of the camera and changes of the light"""
    keep_pauses: bool = False
    """recordings: also clone the steps in which the agent waits"""
    keypoints_count: int = 32
    """number of keypoints"""
    keypoints_pixels: int = 384
    """pixels of a frame that the keypoints attend to in training; three times as many afterwards"""
    keypoints_updates: int = 1500
    """keypoints: updates"""
    policy_max_length: float | None = 1.1
    """policy: episodes that are longer than this multiple of the median are cloned only at their ends; None: all"""
    policy_updates: int = 10_000
    """policy: updates"""
    eval_episodes: int = 50
    """episodes of the policy on held-out backgrounds"""
    eval_steps: int | None = None
    """steps per episode; None: the task's"""
    eval_seed: int = 0
    """another seed gives other evaluation episodes; 0: those of the other scripts"""
    eval_envs: int = 2
    """environments that run side by side, a process each"""
    log_every: int = 500
    """updates between two lines of metrics"""
    checkpoint_minutes: float = 1
    """time between two checkpoints; a rerun resumes from the last one"""

    # Not flags, but common/ reads them. The number of labels is that of --actions.
    num_labels: tyro.conf.Suppress[tuple[int, ...]] = ()
    stages: ClassVar[str] = "all"

    # Constants of stage 1.
    keypoints_batch_size = 32
    keypoints_lr = 5e-3
    keypoints_width = 0.3  # weight of the penalty on the width of a keypoint's attention
    keypoints_coverage = 0.1  # weight of the penalty on salient pixels that no keypoint attends to
    keypoints_consistency = 3.0  # weight of the penalty on keypoints that move when a changed frame is realigned

    # Constants of stage 2.
    policy_batch_size = 128
    policy_lr = 3e-3
    policy_noise = 0.02  # standard deviation of the noise on the standardized keypoints in training
    policy_jitter = 2.0  # further noise, as a multiple of the keypoints' own jitter in other frames
    policy_correction = 0.4  # the agent's keypoints are moved aside in training, and the action undoes this share
    policy_switch_delay = 2  # steps by which two-valued actions are delayed: a gripper that closes early misses


QUICK: dict[str, Any] = {"keypoints_updates": 600, "policy_updates": 3000, "eval_episodes": 4}


def defaults(env: str, quick: bool) -> Args:
    """The defaults for a task; the other arguments on the command line override them."""
    return Args(env=env, quick=quick, **(QUICK if quick else {}))


RING = [(y, x) for y in (-1, 0, 1) for x in (-1, 0, 1) if y or x]
BORDER = 6
LEAST_NOISE = 16  # of frames that have any, in levels of a color
CONTEXT = [(0, 0)] + [(y * radius, x * radius) for radius in (1, 3, BORDER) for y, x in RING]  # around a pixel


def distance(colors: Tensor, others: Tensor) -> Tensor:
    """The largest difference in any channel, of uint8 (..., 3)."""
    red, green, blue = (torch.maximum(colors, others) - torch.minimum(colors, others)).unbind(-1)
    return red.maximum(green).maximum(blue)


def grown(region: Tensor, pixels: int) -> Tensor:
    return torch.from_numpy(scipy.ndimage.maximum_filter(region.numpy(), 2 * pixels + 1))


class Saliency(nn.Module):
    """Color statistics that tell how much each pixel of a frame deserves attention.

    The still scene and the colors of a background video get no weight. The other colors share it about equally, so a
    goal of ten pixels counts as much as an arm of a thousand. Without this, finding small things is a matter of luck.
    """

    def __init__(self, size: int) -> None:
        super().__init__()
        self.has_video = nn.Buffer(torch.zeros(size, size, dtype=torch.bool))  # where the background moves
        self.still = nn.Buffer(torch.zeros(size, size, dtype=torch.int32))  # each pixel's usual code; -1: ignore it
        self.still_color = nn.Buffer(torch.zeros(size, size, 3, dtype=torch.uint8))
        self.noise = nn.Buffer(torch.zeros((), dtype=torch.uint8))  # differences up to this are none
        # By code: how sure it is that the color is of a thing in the scene, and its weight.
        self.foreground = nn.Buffer(torch.zeros(1 + 2 * COLORS))
        self.weight = nn.Buffer(torch.zeros(1 + 2 * COLORS))

    def codes(self, frames: Tensor) -> Tensor:
        """uint8 (B, H, W, 3) to positive codes (B, H, W) of the color and `has_video`."""
        return pose.color_index(frames) + (1 + COLORS * self.has_video.int())

    def forward(self, frames: Tensor) -> Tensor:
        """The same, with 0 for the still scene."""
        codes = self.codes(frames)
        return codes * ((codes != self.still) & (self.still >= 0) & (distance(frames, self.still_color) > self.noise))

    def fit_still_scene(self, frames: Tensor, agent: Tensor) -> None:
        """Each pixel's most frequent code without the agent; with it, where the agent never leaves."""
        codes = self.codes(frames)
        unique = -1 - torch.arange(len(codes), dtype=torch.int32)[:, None, None]
        usual = torch.where(agent, unique, codes).mode(0).values
        self.still.copy_(torch.where(usual > 0, usual, codes.mode(0).values))
        example = (codes == self.still).byte().argmax(0)
        self.still_color.copy_(frames.take_along_dim(example[None, :, :, None], 0)[0])
        # Rendered frames repeat exactly. A camera's and a codec's noise is largest at edges, far above its median.
        deviation = distance(frames, self.still_color)[~agent & ~self.has_video]
        if len(deviation):
            median = deviation.median().item()
            is_off_by_little = (deviation > 0) & (deviation < 4)  # a good codec repeats most pixels, but not all
            if median or is_off_by_little.float().mean() > 0.1:
                self.noise.fill_(min(LEAST_NOISE + 4 * median, 64))

    def fit(self, dataset: Dataset, samples: int = 1000) -> Saliency:
        """Takes the statistics from pairs of frames that lie a few steps apart. On the CPU."""
        index = dataset.around(dataset.some(samples), (0, 8))
        frames, later = dataset.read("frames", index).unbind(1)
        masks = torch.stack([unpack_masks(pair, dataset.image_size)[:, 0] > 0 for pair in dataset.read("masks", index)])
        agent = masks[:, 0]
        free = ~masks.any(1)
        change = distance(frames, later) * free
        self.has_video.copy_((change > 12).sum(0) > 0.2 * free.sum(0))

        sharp = np.flatnonzero(aligned.is_sharp(dataset, index[:, 0]))[::4]
        if isinstance(dataset, aligned.Aligned):  # even if they are lossless, the camera's next frames will differ
            self.noise.fill_(LEAST_NOISE)
        self.fit_still_scene(frames[sharp], agent[sharp])
        if self.noise:  # the video bleeds into the pixels beside it
            self.has_video.copy_(grown(self.has_video, 1))
            self.fit_still_scene(frames[sharp], agent[sharp])
        codes = self(frames)
        # Noise scatters each color over about so many codes, so their counts are pooled.
        sigma = self.noise.item() / 16
        scatter = max(1, math.sqrt(2 * math.pi) * sigma) ** 3

        def per_frame(some: Tensor) -> Tensor:
            counts = some.bincount(minlength=len(self.weight))[1:].float().view(2, LEVELS, LEVELS, LEVELS)
            pooled = scipy.ndimage.gaussian_filter(counts.numpy(), sigma, axes=(1, 2, 3))
            return F.pad(torch.from_numpy(pooled).flatten(), (1, 0)) / len(codes)

        is_video = self.has_video & (change > 0)
        scene, video = per_frame(codes[~is_video]), per_frame(codes[is_video])
        total = scene + video + 1 / len(codes) / scatter
        # A color of the scene recurs in many frames. One of a single clip does not, even if that clip stands still.
        seen = scatter * per_frame(torch.cat([frame.unique() for frame in codes * ~is_video]))
        self.foreground.copy_(((scene - video) / total).clamp(min=0) * (seen / 0.1).clamp(max=1))

        # Similar colors share their weight, the agent's apart from the objects': a red arm must not hide a red puck.
        group = (pose.palette() // 4 * torch.tensor([LEVELS**2, LEVELS, 1])).sum(1)
        group = F.pad(group.repeat(2), (1, 0))
        of_agent = per_frame(codes[agent]) / total
        for share in (of_agent * self.foreground, (1 - of_agent) * self.foreground):
            self.weight.add_(share / (group.bincount(share * total)[group] + 4))
        if self.noise:  # pooled colors match more of the video, so it is ignored where the agent never comes
            self.still[self.has_video & ~grown(agent.float().mean(0) > 0.005, BORDER)] = -1
        return self


class Keypoints(nn.Module):
    """Spatial softmax over a sample of a frame's salient pixels, each of which an MLP scores by its surroundings."""

    def __init__(self, args: Args, size: int) -> None:
        super().__init__()
        self.size = size
        self.count = args.keypoints_count
        self.pixels = args.keypoints_pixels
        self.saliency = Saliency(size)
        self.stride = size + 2 * BORDER  # of a padded frame
        self.context = nn.Buffer(torch.tensor([y * self.stride + x for y, x in CONTEXT]), persistent=False)
        self.dither = nn.Buffer(torch.rand(size * size) + 0.01)
        layers = [nn.Linear(7 * len(CONTEXT) + 2, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Linear(32, 32), nn.ReLU()]
        self.score = nn.Sequential(*layers, nn.Linear(32, args.keypoints_count))

    def sample(self, codes: Tensor) -> tuple[Tensor, Tensor]:
        """Indices (B, N) of pixels, and weights (B, N) with which they stand for all pixels (priority sampling)."""
        weight = self.saliency.weight.index_select(0, codes.flatten()).view_as(codes)
        on = weight > 2e-4
        is_inside = on.roll(1, 1) & on.roll(-1, 1) & on.roll(1, 2) & on.roll(-1, 2)
        weight = (weight * (1 - 0.7 * is_inside)).flatten(1)  # outlines tell more than surfaces
        dither = torch.rand_like(self.dither) + 0.01 if self.training else self.dither
        count = min(self.pixels * (1 if self.training else 3), len(dither))
        priority, index = (weight / dither).topk(count, sorted=False)
        weight = weight.gather(1, index)
        return index, torch.maximum(weight, priority.amin(1, keepdim=True)) * (weight > 0) + 1e-7

    def describe(self, frames: Tensor, codes: Tensor, rows: Tensor, columns: Tensor) -> Tensor:
        """The CONTEXT of each pixel (B, N, 7 CONTEXT): its colors, both with and without the background."""
        first = self.stride**2 * torch.arange(len(frames), device=frames.device)[:, None]
        index = self.context[:, None] + (first + (rows + BORDER) * self.stride + columns + BORDER).flatten()
        # Pixels are the last dimension in memory: with rows of three colors, every operation is several times slower.
        planes = F.pad(frames.movedim(3, 0), (BORDER,) * 4).flatten(1).expand(len(index), -1, -1)
        colors = planes.gather(2, index[:, None].expand(-1, 3, -1)).float().div_(255).sub_(0.5)
        codes = F.pad(codes, (BORDER,) * 4).flatten().index_select(0, index.flatten())
        foreground = self.saliency.foreground.index_select(0, codes).view_as(index)[:, None]
        return torch.cat([colors, colors * (2 * foreground), foreground], dim=1).view(-1, *rows.shape).movedim(0, 2)

    def attend(self, frames: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Attention (B, K, N) over sampled pixels, their positions (B, N, 2) in [-1, 1], and their weights (B, N)."""
        codes = self.saliency(frames)
        index, weight = self.sample(codes)
        rows, columns = index // self.size, index % self.size
        positions = (torch.stack([columns, rows], dim=2) + 0.5) * 2 / self.size - 1
        features = torch.cat([self.describe(frames, codes, rows, columns).movedim(2, 0), positions.movedim(2, 0)])
        scores = self.score(features.flatten(1).T).unflatten(0, index.shape).transpose(1, 2)
        return (scores + weight.log()[:, None]).softmax(2), positions, weight

    def forward(self, frames: Tensor) -> Tensor:
        """uint8 (B, H, W, 3) to x and y of each keypoint, (B, 2 K) in [-1, 1]."""
        attention, positions, _ = self.attend(frames)
        return (attention @ positions).flatten(1)


def mlp(inputs: int, hidden: int, outputs: int) -> nn.Sequential:
    layers = [nn.Linear(inputs, hidden), nn.ReLU(), nn.Linear(hidden, hidden), nn.ReLU()]
    return nn.Sequential(*layers, nn.Linear(hidden, outputs))


class Policy(nn.Module):
    """Frozen keypoints and an MLP: the last frame of uint8 (B, F, H, W, 3) to actions (B, A)."""

    def __init__(self, args: Args, size: int, action_dim: int) -> None:
        super().__init__()
        self.keypoints = Keypoints(args, size)
        self.mean = nn.Buffer(torch.zeros(2 * args.keypoints_count))
        self.std = nn.Buffer(torch.ones(2 * args.keypoints_count))
        self.whitening = nn.Buffer(torch.eye(2 * args.keypoints_count))
        self.head = mlp(2 * args.keypoints_count, 256, action_dim)

    def _load_from_state_dict(self, state: dict[str, Any], prefix: str, *rest: Any) -> None:
        state.setdefault(f"{prefix}whitening", torch.eye(len(self.mean)))  # the shipped policy has none
        super()._load_from_state_dict(state, prefix, *rest)

    def fit_inputs(self, points: Tensor, whiten: bool) -> None:
        """Takes the statistics of keypoints (N, 2 K). Whitening is damped, since the weakest directions are jitter."""
        mean, std = points.mean(0), points.std(0) + 0.01
        self.mean.copy_(mean)
        self.std.copy_(std)
        if whiten:
            variances, axes = torch.linalg.eigh(((points - mean) / std).T.cov())
            self.whitening.copy_(axes * (variances + 0.05).rsqrt() @ axes.T)

    def act(self, points: Tensor) -> Tensor:
        return self.head((points - self.mean) / self.std @ self.whitening)

    def forward(self, frames: Tensor) -> Tensor:
        with torch.autocast(frames.device.type, enabled=False):  # bfloat16 would round keypoints to half a pixel
            return self.act(self.keypoints(frames[:, -1])).clamp(-1, 1)


POSE_DIM = 5
MOTION_OFFSETS = (4, 8, 16)
TARGET_DIM = POSE_DIM * (2 + len(MOTION_OFFSETS))


def pose_code(dataset: Dataset, device: torch.device) -> np.ndarray:
    return pose.PoseCode(dataset, [1 / 16], 32, device)(dataset)[0]


def slow_features(dataset: Dataset, code: np.ndarray) -> np.ndarray:
    """The directions (T, POSE_DIM) that change most smoothly. They hold the pose, and the others the masks' flicker."""
    before, now, after = code[dataset.around(dataset.some(100_000), (-1, 0, 1))].swapaxes(0, 1)
    spread, flicker = np.cov(now.T), np.cov((before - 2 * now + after).T)
    directions = scipy.linalg.eigh(spread, flicker + 1e-6 * spread[0, 0] * np.eye(len(spread)))[1][:, -POSE_DIM:]
    return code @ directions


def pose_targets(
    dataset: Dataset, device: torch.device, poses: np.ndarray | None = None, is_paused: np.ndarray | None = None
) -> Tensor:
    """What the keypoints predict (T, TARGET_DIM): the pose now and at the episode's end, and its next changes."""
    code = torch.from_numpy(slow_features(dataset, pose_code(dataset, device)) if poses is None else poses).float()
    is_paused = np.zeros(len(code), bool) if is_paused is None else is_paused
    later = pauses.later(dataset, is_paused, (len(code), *MOTION_OFFSETS))
    final, *soon = code[later].unbind(1)
    parts = []
    for part in (torch.cat([code, final], dim=1), *(each - code for each in soon)):
        part = (part - part.mean(0)) / (part.std(0) + 1e-6).sqrt()  # half whitened, so that weak components count
        parts.append(part / (part.std() + 1e-6))
    return torch.cat(parts, dim=1)


def coverage_target(weight: Tensor, positions: Tensor, agent: Tensor) -> Tensor:
    """The attention (B, N) that the sampled pixels deserve: half for the agent's mask (B, H, W), half for the objects.

    Among the objects the weights are evened out, since one that has the agent's color gets little.
    """
    size = agent.shape[1]
    columns, rows = ((positions + 1) * size / 2).long().unbind(2)
    is_agent = agent.flatten(1).gather(1, rows * size + columns) > 0
    is_object = ~is_agent & (weight > 1e-6)
    parts = F.normalize(weight * is_agent, p=1, eps=1e-3) + F.normalize(weight.sqrt() * is_object, p=1, eps=0.1)
    return F.normalize(parts, p=1)


def keypoints_loss(
    keypoints: Keypoints, head: nn.Module, batch: Batch, progress: Tensor, args: Args, is_paired: bool = False
) -> Batch:
    """Error of the predicted poses. Narrow attention that covers all salient pixels spreads the keypoints out.

    is_paired: the batch is from `with_realigned`, and both halves should have the same keypoints.
    """
    attention, positions, weight = keypoints.attend(batch["frames"])
    points = attention @ positions
    noisy = points + 0.6 / keypoints.size * torch.randn_like(points)
    error = F.l1_loss(head(noisy.flatten(1)), batch["target"])
    variance = (attention @ positions.square() - points.square()).sum(2)
    width = (variance.clamp(min=0) + 1e-4).sqrt().mean()
    target = coverage_target(weight, positions, batch["agent"]) if "agent" in batch else F.normalize(weight, p=1)
    coverage = -((attention.mean(1) + 1e-4).log() * target).sum(1).mean()
    width_weight = (args.keypoints_width * torch.as_tensor(3 * progress).clamp(max=1)).float()
    loss = error + width_weight * width + args.keypoints_coverage * coverage
    logs = {"loss": loss, "pose_error": error, "width": width}
    if is_paired:
        plain, realigned = points.chunk(2)
        inconsistency = F.l1_loss(plain, realigned)
        logs |= {"loss": loss + args.keypoints_consistency * inconsistency, "inconsistency": inconsistency}
    return logs


def with_realigned(batch: Batch, still: scene.Scene) -> Batch:
    """A batch twice: as it is, and with its frames as alignment leaves them after random changes of the camera."""
    rng = np.random.default_rng(torch.randint(2**31, (1,)).tolist())
    frames = torch.from_numpy(np.stack([still.realigned(frame, rng) for frame in batch["frames"].numpy()]))
    return {name: torch.cat([rows, frames if name == "frames" else rows]) for name, rows in batch.items()}


def policy_loss(policy: Policy, batch: Batch, progress: Tensor, args: Args) -> Batch:
    """Absolute error, which follows the majority where inferred actions disagree. Exceeding a limit is no error."""
    noise = (args.policy_noise * policy.std + 0.1 / policy.keypoints.size) * torch.randn_like(batch["points"])
    predicted, action = policy.act(batch["points"] + noise), batch["action"]
    is_clipped = (action.abs() >= 1) & (predicted * action > 1)
    return {"loss": F.l1_loss(torch.where(is_clipped, action, predicted), action)}


def jitter(points: Tensor, dataset: Dataset, count: int) -> Tensor:
    """How far the keypoints of random frames lie off their smooth path, (count, 2 K).

    Keypoints that follow the background jitter most, so as noise it teaches the policy to rely on the others.
    """
    t = dataset.transitions[torch.randint(len(dataset.transitions), (count,)).numpy()]
    before, now, after = points[dataset.around(t, (-2, 0, 2))].unbind(1)
    return now - (before + after) / 2


def velocity_dimensions(dataset: Dataset, points: Tensor, actions: np.ndarray, t: np.ndarray) -> Tensor:
    """Which dimensions of the transitions' actions are velocities or displacements, bool (A,).

    The keypoints' motion over a few steps tells those better than their position does. Where a smooth demonstrator
    makes both alike, they are taken for target positions, which a correction would falsify. Meta-World's are known.
    """
    frames = dataset.around(t[:: -(-len(t) // 20_000)], range(5))
    frames = frames[np.isin(frames, t).all(1)]
    if len(frames) < 2 * points.shape[1]:
        return torch.zeros(actions.shape[1], dtype=torch.bool)
    first, last = (points[frames[:, end]].double().numpy() for end in (0, -1))
    total = actions[frames[:, :-1]].sum(1, dtype=np.float64)

    def explained(by: np.ndarray) -> np.ndarray:
        fitted = Ridge(1e-3 * len(by) * by.var(0).mean() + 1e-9).fit(by, total).predict(by)
        return fitted.reshape(total.shape).var(0) / (total.var(0) + 1e-6)

    least = 0.2 if is_meta_world(dataset.env) else explained(first + last).clip(min=0.2)
    is_velocity = explained(last - first) > least
    is_velocity[[*labels.switches(dataset, actions[t])]] = False
    return torch.from_numpy(is_velocity)


class Corrections(nn.Module):
    """Examples of a return to the demonstrations, which never leave their path and so do not show one.

    A small network learns the Jacobian from actions to the keypoints' motion. With it, a random action across the
    demonstrated one moves the agent's keypoints, and a share of that action is subtracted from the label.
    """

    STEPS = 3  # the largest offsets are about so many usual actions

    def __init__(self, points: Tensor, actions: Tensor, t: Tensor, is_velocity: Tensor, updates: int) -> None:
        super().__init__()
        self.mean, self.std = points.mean(0), points.std(0) + 0.01
        self.spread = actions[t].std(0) * is_velocity
        self.step = (points[t + 1] - points[t]).abs().mean() + 1e-9
        self.constant = nn.Parameter(torch.zeros(actions.shape[1], points.shape[1]))
        self.hidden, self.output = nn.Linear(points.shape[1], 64), nn.Linear(64, self.constant.numel(), bias=False)
        nn.init.zeros_(self.output.weight)

        # A pose has only one demonstrated action, so decay and noise keep the Jacobian close to a constant.
        layers = {"params": [*self.hidden.parameters(), *self.output.parameters()], "lr": 3e-3, "weight_decay": 1}
        optimizer = torch.optim.AdamW([layers, {"params": [self.constant], "lr": 0.03}], weight_decay=0, fused=True)
        schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, updates)
        for _ in range(updates):
            some = t[torch.randint(len(t), (128,))]
            motion = self.motion(points[some], actions[some] * is_velocity)
            optimizer.zero_grad()
            # With an absolute error, an object that rests most of the time does not follow the action.
            (F.l1_loss(motion, points[some + 1] - points[some]) / self.step).backward()
            optimizer.step()
            schedule.step()

    def motion(self, points: Tensor, actions: Tensor) -> Tensor:
        """How actions (B, A) move keypoints (B, 2 K)."""
        x = (points - self.mean) / self.std + 0.3 * torch.randn_like(points)
        jacobian = self.constant + self.output(self.hidden(x).relu()).unflatten(1, self.constant.shape)
        return self.step * (actions[:, None] @ jacobian)[:, 0]

    @torch.no_grad()
    def forward(self, points: Tensor, actions: Tensor, share: float) -> tuple[Tensor, Tensor]:
        """Keypoints beside the demonstrated ones, and the actions that lead back."""
        aside = self.STEPS * self.spread * torch.randn_like(actions) * torch.rand(len(actions), 1)
        ahead = F.normalize(actions * (self.spread > 0), dim=1)
        aside -= (aside * ahead).sum(1, keepdim=True) * ahead  # being early or late needs no correction
        return points + self.motion(points, aside), (actions - share * aside).clamp(-1, 1)


def fit_corrections(
    args: Args, dataset: Dataset, points: Tensor, actions: np.ndarray, t: np.ndarray
) -> Corrections | None:
    """Fits the corrections to the transitions t. Returns None if no action is a velocity."""
    is_velocity = velocity_dimensions(dataset, points, actions, t)
    print(f"{is_velocity.sum()} of {len(is_velocity)} action dimensions are velocities and get corrections", flush=True)
    if not is_velocity.any():
        return None
    seed_update(args.seed, 0)  # a resumed run fits the same
    updates = min(1500, args.policy_updates)
    return Corrections(points, torch.from_numpy(actions), torch.from_numpy(t), is_velocity, updates)


def without_detours(
    dataset: Dataset, t: np.ndarray, max_length: float | None, is_paused: np.ndarray | None = None
) -> np.ndarray:
    """The transitions t, less the middle of long episodes: there the agent stalls or retries, and so would a policy.

    Their ends stay, since they show placements that short episodes lack. The longest may never have reached the goal,
    so only their start counts. Pauses add nothing to an episode's length.
    """
    if max_length is None:
        return t
    clock = np.arange(dataset.episode_start[-1] + 1) if is_paused is None else pauses.clock(is_paused)
    lengths = np.diff(clock[dataset.episode_start])
    median, episode = np.median(lengths), dataset.episode_of(t)
    length, step = lengths[episode], clock[t] - clock[dataset.episode_start[episode]]
    is_start = step < median / 3
    is_end = (length - step < median / 3) & (length < lengths.max())
    return t[(length <= max_length * median) | is_start | is_end]


def train(
    run: Run,
    args: Args,
    stage: str,
    model: nn.Module,
    loss_fn: Callable[[Batch, Tensor], Batch],
    load: Callable[[np.ndarray], Batch],
    transitions: np.ndarray,
) -> None:
    """Trains a stage to its end, from where it was saved last: AdamW with warm-up and cosine decay.

    loss_fn: a batch and the share of updates that are done to what is logged. load: sorted transitions to a batch.
    """
    updates, batch_size, lr = (getattr(args, f"{stage}_{name}") for name in ("updates", "batch_size", "lr"))
    optimizer = torch.optim.AdamW(model.parameters(), lr, fused=True)
    if args.compile:
        loss_fn = run.compile(loss_fn)

    model.train()
    device = next(model.parameters()).device
    progress = Progress(run, args, stage, model, optimizer, updates, batch_size)
    for step in progress.steps:
        seed_update(args.seed, step)  # a batch and its noise follow from the update, also after a kill
        batch = load(np.sort(transitions[torch.randint(len(transitions), (batch_size,)).numpy()]))
        warm_up = min(1, 20 * (step + 1) / updates)
        optimizer.param_groups[0]["lr"] = lr * warm_up * (1 + math.cos(math.pi * step / updates)) / 2
        share_done = torch.full((), step / updates, dtype=torch.float64, device=device)  # a float would recompile
        logs = loss_fn({name: tensor.to(device) for name, tensor in batch.items()}, share_done)
        optimizer.zero_grad()
        logs["loss"].backward()
        optimizer.step()
        progress.log_and_save(step, logs)
    model.eval()


def read_frames(dataset: Dataset, t: np.ndarray) -> Batch:
    return {"frames": dataset.read("frames", t[:, None])[:, 0]}


@torch.no_grad()
def locate(keypoints: Keypoints, dataset: Dataset, t: np.ndarray) -> Tensor:
    """The keypoints (N, 2 K) of the frames t, on the CPU."""
    points = torch.empty(len(t), 2 * keypoints.count)
    starts = range(0, len(t), 16)
    batches = ahead(lambda start: read_frames(dataset, t[start : start + 16]), starts, keypoints.dither.device)
    for start, batch in zip(starts, batches):
        points[start : start + 16] = keypoints(batch["frames"])
    return points


def shared_path(args: Args, train_set: Dataset) -> Path:
    """The file in which runs share keypoints. Its name changes with all that they depend on, the code included."""
    flags = {
        name: value for name, value in vars(args).items() if name.startswith(("keypoints_", "seed", "align", "keep_"))
    }
    meta = {name: value for name, value in train_set.meta.items() if not name.endswith(" actions")}
    files = [__file__, pose.__file__, scene.__file__, aligned.__file__, pauses.__file__]
    code = [code_of(Path(file)) for file in files]
    content = [action_files.checksums(train_set, shard) for shard in range(len(train_set.shards))]
    digest = hashlib.sha256(repr([flags, meta, train_set.render, args.mask_source, code, content]).encode())
    return args.runs_dir / "keypoints" / args.env / f"{digest.hexdigest()[:16]}.pt"


def train_keypoints(
    run: Run,
    args: Args,
    keypoints: Keypoints,
    head: nn.Module,
    train_set: Dataset,
    poses: np.ndarray | None = None,
    is_paused: np.ndarray | None = None,
) -> Tensor:
    """Trains the keypoints, unless another run has. Returns them for every train frame, (T, 2 K)."""
    # A function, since the targets are needed only if there is training.
    targets = functools.cache(partial(pose_targets, train_set, keypoints.dither.device, poses, is_paused))
    transitions = (
        train_set.transitions if is_paused is None else train_set.transitions[~is_paused[train_set.transitions]]
    )
    still = train_set.scene if isinstance(train_set, aligned.Aligned) else None

    def read(t: np.ndarray) -> Batch:
        masks = unpack_masks(train_set.read("masks", t[:, None]), keypoints.size)[:, 0, 0]
        return read_frames(train_set, t) | {"agent": pose.dilated(masks.byte()), "target": targets()[t]}

    def load(t: np.ndarray) -> Batch:
        return with_realigned(read(t[::2]), still) if still else read(t)

    path = shared_path(args, train_set)
    with lock(path.with_suffix(".lock"), wait=True):  # of runs that start together, one trains
        shared = read_checkpoint(path) if path.exists() else None
        if not run.load("keypoints"):
            if shared:
                print(f"Using the keypoints in {path}", flush=True)
                run.save("keypoints", shared["stage"])
            else:
                keypoints.saliency.load_state_dict(Saliency(keypoints.size).fit(train_set).state_dict())
        model = nn.ModuleList([keypoints, head])
        loss = partial(keypoints_loss, keypoints, head, args=args, is_paired=still is not None)
        train(run, args, "keypoints", model, loss, load, transitions)

        stage = read_checkpoint(run.dir / "keypoints.pt")
        # A run that began by itself has other weights, if its device rounds differently.
        if shared and all(value.equal(shared["stage"]["model"][name]) for name, value in stage["model"].items()):
            return shared["points"]
        points = locate(keypoints, train_set, np.arange(train_set.shard_start[-1]))
        with atomic_path(path) as temporary, open(temporary, "wb") as file:
            torch.save({"stage": stage, "points": points}, file)
        return points


def state_probe(keypoints: Keypoints, points: Tensor, train_set: Dataset, test_set: Dataset) -> dict[str, float]:
    """For diagnosis on Meta-World: the held-out error in cm of a linear probe from keypoints to the true state."""
    t_train, t_test = train_set.some(20_000), test_set.some(1000)
    probe = Ridge(1e-5 * len(t_train)).fit(points[t_train].double().numpy(), train_set.load("state")[t_train])
    error = 100 * (probe.predict(locate(keypoints, test_set, t_test).numpy()) - test_set.load("state")[t_test])
    parts = {"hand_cm": error[:, :3], "object_cm": error[:, 4:7], "goal_cm": error[:, -3:]}
    return {name: float(np.linalg.norm(part, axis=1).mean()) for name, part in parts.items()}


@torch.no_grad()
def draw_keypoints(path: Path, keypoints: Keypoints, test_set: Dataset) -> None:
    """Draws held-out frames with their keypoints, and below them the pixels that these attend to."""
    frames = read_frames(test_set, test_set.some(6))["frames"]
    attention, positions, _ = (each.cpu() for each in keypoints.attend(frames.to(keypoints.dither.device)))
    figure, axes = plt.subplots(2, len(frames), figsize=(2.6 * len(frames), 5.4), squeeze=False)
    for (top, bottom), frame, weights, pixels in zip(axes.T, frames, attention, positions):
        for axis, image in ((top, frame), (bottom, frame // 4)):
            axis.imshow(image.numpy(), extent=(-1, 1, 1, -1), interpolation="nearest")
            axis.set_axis_off()
        top.scatter(*(weights @ pixels).T, s=14, c=range(len(weights)), cmap="tab20", edgecolors="white", lw=0.4)
        bottom.scatter(*pixels.T, s=2, c="yellow", marker="s", lw=0, alpha=weights.sum(0).mul(20).clamp(max=1).numpy())
    figure.suptitle(f"{test_set.env}, held out: keypoints, and the pixels that they attend to")
    figure.tight_layout()
    pictures.save(figure, path)


def choose_cloned(
    args: Args, dataset: Dataset, actions: np.ndarray, labelled: np.ndarray, is_paused: np.ndarray | None
) -> np.ndarray:
    """The transitions that the policy clones. Prints what is left out."""
    t = labelled if args.labelled_only else np.flatnonzero(np.isfinite(actions).all(1))
    if is_paused is not None:
        switches = actions[:, [*labels.switches(dataset, actions[t])]]
        is_kept = pauses.worth_cloning(dataset, is_paused, switches, args.policy_switch_delay + 2)[t]
        if not is_kept.any():
            raise UserError(f"{dataset.folder}: the agent waits in all steps that have actions; add --keep-pauses")
        if left_out := len(t) - is_kept.sum():
            print(f"Not cloning {left_out:,} transitions in which the agent waits; --keep-pauses keeps them")
        t = t[is_kept]
    cloned = without_detours(dataset, t, args.policy_max_length, is_paused)
    if left_out := len(t) - len(cloned):
        print(f"Not cloning {left_out:,} transitions of long episodes; --policy-max-length None keeps them", flush=True)
    return cloned


def explain(folder: Path) -> None:
    """What a user needs after a run on recordings, where no simulator tells whether the policy works."""
    print(
        "open_loop is the policy's action error on held-out recordings: 0 is perfect, and 1 is the mean action's.\n"
        "open_loop_previous_action is that of repeating the last true action, which is hard to beat on smooth motion.\n"
        "Neither is a success rate: a policy's errors add up once it drives, so only the robot can tell.\n"
        f"Open {folder / 'keypoints.png'}: keypoints should lie on the agent, the objects and the goal.\n"
        "To run the policy, at the dataset's frame rate:\n"
        "    from trained.control import Controller\n"
        f"    controller = Controller({str(folder)!r})\n"
        "    controller.reset()  # at the start of each episode\n"
        "    action = controller(frame)  # uint8 RGB; a value for each of controller.columns\n"
        f"    controller.match  # stop below {scene.MIN_MATCH}: the frame does not show the scene of the recordings"
    )


def main(args: Args) -> None:
    validate_args(args)
    device = get_device(args.device)
    train_set, test_set = open_split(args, "train", ["frames", "masks"]), open_split(args, "test", ["frames"])
    actions, labelled = train_set.inferred_actions(args.actions)
    if not len(labelled) and (args.labelled_only or args.actions == action_files.TRUE):
        raise UserError(f"{train_set.folder}: the actions {args.actions} have no labelled transitions to clone")
    args = replace(args, num_labels=(len(labelled),))
    run = Run(args, defaults(args.env, args.quick), __file__, train_set, has_lam=False, autocasts=False)
    if run.is_finished(args):
        return
    evaluation.check(train_set, test_set, args, needs_labels=False)

    poses = is_paused = None
    if is_recorded := train_set.render == "video":
        if args.align:
            train_set, test_set = aligned.align(train_set, test_set)
        code = pose_code(train_set, device)
        poses = slow_features(train_set, code)
        is_paused = None if args.keep_pauses else pauses.find(train_set, poses)
        notes = [*aligned.describe([train_set, test_set]), action_offset.describe(train_set, code, labelled)]
        print(*notes, sep="\n", flush=True)

    # All networks begin here: later, their random numbers would depend on what a resumed run has left to do.
    torch.manual_seed(args.seed)
    policy = Policy(args, train_set.image_size, actions.shape[1]).to(device)
    inputs = 2 * args.keypoints_count
    head = nn.Sequential(nn.BatchNorm1d(inputs), mlp(inputs, 128, TARGET_DIM)).to(device)

    # Stage 1: keypoints, from video and masks alone.
    points = train_keypoints(run, args, policy.keypoints, head, train_set, poses, is_paused)
    draw_keypoints(run.dir / "keypoints.png", policy.keypoints, test_set)
    if is_meta_world(args.env) and "state" in train_set.shards[0]:
        run.once("keypoints", partial(state_probe, policy.keypoints, points, train_set, test_set))

    # Stage 2: behavior cloning on the keypoints; then the policy acts on held-out backgrounds.
    cloned = choose_cloned(args, train_set, actions, labelled, is_paused)
    known = labelled if args.labelled_only else np.flatnonzero(np.isfinite(actions).all(1))
    earlier = train_set.around(cloned, [-args.policy_switch_delay])[:, 0]
    actions = actions.copy()
    for dimension in labels.switches(train_set, actions[cloned]):
        actions[cloned, dimension] = actions[earlier, dimension]

    corrections = fit_corrections(args, train_set, points, actions, known)

    def load(t: np.ndarray) -> Batch:
        seen, action = points[t], torch.from_numpy(actions[t])
        if corrections:
            seen, action = corrections(seen, action, args.policy_correction)
        return {"points": seen + args.policy_jitter * jitter(points, train_set, len(t)), "action": action}

    # Without corrections, whitening gains nothing and only magnifies the keypoints' errors.
    policy.fit_inputs(points, whiten=corrections is not None)
    train(run, args, "policy", policy, partial(policy_loss, policy, args=args), load, cloned)
    run.evaluate(len(labelled), policy, test_set)
    pictures.curves(run.dir / "curves.png", read_metrics(run.dir))
    run.close()
    if is_recorded:
        explain(run.dir)
        for note in notes:
            if note.startswith("warning"):  # training has scrolled them out of sight
                print(note)


if __name__ == "__main__":
    main(parse_command(defaults, sys.argv[1:], __doc__)[0])
