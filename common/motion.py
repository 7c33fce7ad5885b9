"""The Lucas-Kanade method, which measures motion of up to about two pixels between frames."""

from __future__ import annotations

import torch
import torch.nn.functional as F
from torch import Tensor

from common.masks import resize


def dot(a: Tensor, b: Tensor) -> Tensor:
    """(a * b).sum(1), with less memory traffic."""
    total = a[:, 0] * b[:, 0]
    for channel in range(1, a.shape[1]):
        total.addcmul_(a[:, channel], b[:, channel])
    return total


def gradient_products(frame: Tensor, following: Tensor) -> Tensor:
    """xx, xy, yy, xt and yt of the image gradients between frames (B, C, H, W), in cells: (B, 5, H/2, W/2)."""
    both = (frame + following).div_(4)
    x = both[..., 1:-1, 2:] - both[..., 1:-1, :-2]
    y = both[..., 2:, 1:-1] - both[..., :-2, 1:-1]
    t = frame[..., 1:-1, 1:-1] - following[..., 1:-1, 1:-1]
    products = torch.stack([dot(x, x), dot(x, y), dot(y, y), dot(x, t), dot(y, t)], dim=1)
    return resize(F.pad(products, (1, 1, 1, 1)), frame.shape[-1] // 2)


def lucas_kanade(products: Tensor, attention: Tensor) -> Tensor:
    """How many pixels right, then down, each part has moved: (B, 2 parts). attention: (B, parts, cells)."""
    with torch.autocast(products.device.type, enabled=False):
        xx, xy, yy, xt, yt = (products.flatten(2) @ attention.transpose(1, 2)).unbind(1)
    damping = 1e-4 + 0.002 * (xx + yy)  # a plain area shows no motion, and a straight edge none along itself
    xx, yy = xx + damping, yy + damping
    return torch.cat([yy * xt - xy * yt, xx * yt - xy * xt], dim=1) / (xx * yy - xy * xy).repeat(1, 2)
