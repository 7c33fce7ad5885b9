"""Trains the student on SAM's labels, some of which are wrong.

A first student learns from all of them, but ignores the worst of each batch. It learns what most labels agree on, so
those that it then contradicts are dropped, whatever their size: the empty mask of an agent that has left stays.
"""

from __future__ import annotations

import copy
import math
import operator

import torch
import torch.nn.functional as F
from torch import Tensor
from tqdm import trange

from common.data import normalise
from common.masks import iou
from lamtools.segmentation.augment import augment
from lamtools.segmentation.student import Student
from lamtools.segmentation.teacher import Labels
from lamtools.segmentation.threads import threaded_map

BATCH_SIZE = 16
CPU_PARTS = 2  # of a batch, whatever the number of cores
LEARNING_RATE = 1e-2
FIRST_SHARE = 0.2  # of the updates, for the first student
IGNORED = 4  # samples of a batch with the largest loss, which the first student does not learn from
MIN_AGREEMENT = 0.8  # of a label that is kept, relative to the median


def agreement(masks: Tensor, others: Tensor) -> Tensor:
    """IoU (N,) of bool masks (N, H, W), smoothed by a 512th of the frame so that nearly empty ones agree."""
    slack = masks.shape[1] * masks.shape[2] / 512
    return torch.from_numpy(iou(masks.numpy(), others.numpy(), slack)).float()


def segmentation_loss(logits: Tensor, masks: Tensor, ignored: int) -> Tensor:
    """Cross-entropy plus Dice loss of a batch, without the `ignored` samples of the largest cross-entropy."""
    cross_entropy = F.binary_cross_entropy_with_logits(logits, masks, reduction="none").mean((1, 2, 3))
    kept = cross_entropy.argsort()[: len(masks) - ignored]
    # Dice over the batch: that of a single empty mask would be near 0, however right the student is.
    probability, masks = logits[kept].sigmoid(), masks[kept]
    dice = (2 * (probability * masks).sum() + 1) / ((probability + masks).sum() + 1)
    return cross_entropy[kept].mean() + 1 - dice


def augmented_batch(frames: Tensor, masks: Tensor, device: torch.device) -> tuple[Tensor, Tensor]:
    rows = torch.randint(len(frames), (BATCH_SIZE,))
    inputs, targets = augment(normalise(frames[rows]), masks[rows, None].float())
    return inputs.to(device), targets.to(device)


def fit(student: Student, frames: Tensor, masks: Tensor, updates: int, name: str, ignored: int = 0) -> None:
    """Trains on frames uint8 (N, H, W, 3) and masks bool (N, H, W), with warm-up and cosine decay.

    On a CPU the parts of a batch go through the network side by side, each with its own statistics in the batch norms.
    The loss is that of the whole batch.
    """
    device = student.head.weight.device
    weights = list(student.train().parameters())
    optimizer = torch.optim.AdamW(weights, fused=True)
    parts = CPU_PARTS if device.type == "cpu" else 1
    replicas = [copy.deepcopy(student, {id(weight): weight for weight in weights}) for _ in range(parts)]
    with threaded_map(device) as each:
        batch = augmented_batch(frames, masks, device)
        for step in trange(updates, desc=name, unit="update", mininterval=1, disable=None):
            warm_up = min(1, 20 * (step + 1) / updates)
            optimizer.param_groups[0]["lr"] = LEARNING_RATE * warm_up * (1 + math.cos(math.pi * step / updates)) / 2
            inputs, targets = batch
            running = each(operator.call, replicas, inputs.chunk(parts))
            batch = augmented_batch(frames, masks, device)  # meanwhile
            logits = list(running)
            slopes = torch.autograd.grad(segmentation_loss(torch.cat(logits), targets, ignored), logits)
            by_part = each(torch.autograd.grad, logits, [weights] * parts, slopes)
            for weight, *gradients in zip(weights, *by_part):
                weight.grad = sum(gradients, torch.zeros_like(weight))  # fused AdamW needs the weight's layout
            optimizer.step()
    for statistic, *by_replica in zip(student.buffers(), *(replica.buffers() for replica in replicas)):
        statistic.copy_(sum(by_replica) / parts)
    student.eval()


def train_student(labels: Labels, updates: int, seed: int, device: torch.device) -> Student:
    """A student of the labels that are neither held out nor dropped."""
    torch.manual_seed(seed)
    student = Student(labels.frames.shape[1]).to(device)
    rows = torch.nonzero(~labels.held_out)[:, 0]
    frames, masks = labels.frames[rows], labels.masks[rows]
    first_updates = math.ceil(FIRST_SHARE * updates)
    # If the agent is often away, few crops show it, and they have the largest losses: it would never be learned.
    in_view = masks.any((1, 2)).float().mean().item()
    fit(student, frames, masks, first_updates, "first student", round(IGNORED * in_view**2))

    scores = agreement(student.segment(frames), masks)
    # Empty masks are easy to agree on: where there are many, they must not set the standard for the others.
    kept = scores >= MIN_AGREEMENT * scores[masks.any((1, 2))].median()
    student.dropped = rows[~kept].tolist()
    fit(student, frames[kept], masks[kept], updates - first_updates, "student")
    return student
