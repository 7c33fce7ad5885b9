"""LAOM-Labels: its augmentation, which actions it learns from, and its moving average."""

import math

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from scipy import ndimage
from torchvision.transforms import functional as TF

import laom_labels
from common.data import Dataset

CPU = torch.device("cpu")
CHOICES = ("", "shift", "turn", "distort", "shift turn", "turn shift", "turn distort", "distort turn")


def input_point(name: str, noise: np.ndarray, size: int, x: np.ndarray, y: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Where in its input a transformation finds the points x, y of its output, in pixels."""
    middle = (size - 1) / 2
    if name == "shift":
        right, down = np.floor(noise[1:3] * (2 * {32: 7, 64: 14}[size] + 1)) - {32: 7, 64: 14}[size]
        return x + right, y + down
    if name == "turn":
        cos, sin = math.cos(math.pi * (noise[3] - 0.5)), math.sin(math.pi * (noise[3] - 0.5))
        return middle + cos * (x - middle) + sin * (y - middle), middle - sin * (x - middle) + cos * (y - middle)
    low, high = -30, size - 1 + 30
    corners = np.array([(low, low), (high, low), (high, high), (low, high)])
    moved = corners + noise[4:].reshape(4, 2) / 2 * (middle - corners)
    a, b, c, d, e, f, g, h = TF._get_perspective_coeffs(corners.tolist(), moved.tolist())
    w = g * x + h * y + 1
    return (a * x + b * y + c) / w, (d * x + e * y + f) / w


@pytest.mark.parametrize("size", [32, 64])
def test_augmentation_against_one_transformation_after_another(size):
    torch.manual_seed(0)
    stacks = F.interpolate(torch.rand(40, 9, size // 4, size // 4), size=(size, size)) - 0.5
    torch.manual_seed(1)
    found = laom_labels.augment(stacks).numpy()
    torch.manual_seed(1)
    noise = torch.rand(40, 12).double().numpy()
    chosen = (8 * noise[:, 0]).astype(int)
    assert set(chosen) == set(range(8))
    for stack, image, numbers, choice in zip(stacks.double().numpy(), found, noise, chosen):
        y, x = np.mgrid[:size, :size].astype(np.float64)
        for name in reversed(CHOICES[choice].split()):  # the last one made the output, so its input is found first
            x, y = input_point(name, numbers, size, x, y)
        place = np.clip(y, 0, size - 1), np.clip(x, 0, size - 1)
        for channel in (0, 8):  # all frames of a stack move together
            expected = ndimage.map_coordinates(stack[channel], place, order=1)
            np.testing.assert_allclose(image[channel], expected, atol=2e-3)


def test_it_learns_from_the_labels_alone(data_dir):
    """Behind the windows of a batch stand as many labelled ones, with their actions; others have none."""
    train_set = Dataset(data_dir, "planted", "train")
    args = laom_labels.Args(batch_size=16, max_offset=3, lam_labels=60)
    batch = next(laom_labels.labelled_batches(train_set, args, CPU)(start=2))
    assert len(batch["frames"]) == len(batch["k"]) == 32 and len(batch["action"]) == 16
    frames = train_set.load("video/observation")
    for window, action in zip(batch["frames"][16:].numpy(), batch["action"].numpy()):
        t = int(np.flatnonzero((train_set.rows["action"] == action).all(1))[0])
        assert t in train_set.labelled(60, seed=1)
        np.testing.assert_array_equal(window[2], frames[t])


def test_the_moving_average_starts_as_the_encoder():
    args = laom_labels.Args(idm_scale=1, head_dim=16, latent_dim=8, target_rate=0.25)
    with laom_labels.initializing(laom_labels.orthogonal_init):
        model = laom_labels.LatentActionModel(args, 32, 2)
    weight, average = (network[0].weight for network in (model.encoder, model.target))
    assert average.equal(weight)
    with torch.no_grad():
        weight.add_(1)
    batch = {"frames": torch.zeros(4, 7, 32, 32, 3, dtype=torch.uint8), "action": torch.zeros(2, 2)}
    laom_labels.lam_loss(model, batch, args)["loss"].backward()
    torch.testing.assert_close(average, weight - 0.75)
    assert average.grad is None and weight.grad.any()
