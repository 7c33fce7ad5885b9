"""Which pixels of a stored mask are the agent. One rule is inferred for each recording, from a few of its masks."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import numpy as np
from PIL import ImageColor
from scipy import ndimage

from common.cli import UserError

Label = tuple[int, ...]  # one number, or red, green and blue
NOISE = 12  # gray levels by which compression moves a flat area, at most
LUMA = np.array([0.299, 0.587, 0.114], np.float32)
MAX_LABELS = 32  # an image with more colors than this has shades
BLACK = (0,)


class AmbiguousError(Exception):
    """The masks do not tell what is agent and what is background."""


@dataclass
class Pixels:
    """A mask as it is stored."""

    values: np.ndarray  # (H, W, C): one number, a color, or a channel for each object
    is_image: bool = False  # gray levels or colors, rather than plain numbers
    is_lossy: bool = False
    alpha: np.ndarray | None = None
    indices: np.ndarray | None = None  # into a palette

    def is_blank(self) -> bool:
        layers = [layer for layer in (self.values, self.alpha) if layer is not None]
        return all((layer == layer[0, 0]).all() for layer in layers)


@dataclass
class Rule:
    description: str
    apply: Callable[[Pixels], np.ndarray]  # gives bool (H, W)


def parse_label(text: str) -> Label:
    if re.fullmatch(r"-?\d+|\d+,\d+,\d+", text):
        return tuple(map(int, text.split(",")))
    try:
        return ImageColor.getrgb(text)[:3]
    except ValueError as error:
        raise UserError(f"--mask-labels {text}: expected a label such as 3, or a color such as 255,0,0") from error


def show(label: Label) -> str:
    return str(label[0]) if len(set(label)) == 1 else ",".join(map(str, label))


# --- rules ---


def above(threshold: float, pixels: Pixels) -> np.ndarray:
    return pixels.values.max(axis=2, initial=0) > threshold


def opaque(threshold: float, pixels: Pixels) -> np.ndarray:
    return above(0, pixels) if pixels.alpha is None else pixels.alpha > threshold


def other_than(background: Label, pixels: Pixels) -> np.ndarray:
    return (pixels.values != background).any(axis=2)


def far_from(background: Label, pixels: Pixels) -> np.ndarray:
    """For compressed or antialiased images: at least half as far from the background as the nearest object is."""
    difference = pixels.values - np.array(background, np.float32)
    brightness = abs(difference @ LUMA if difference.shape[2] == 3 else difference[..., 0])
    distance = np.maximum(brightness, abs(difference).max(axis=2) / 4)  # JPEG blurs hue more than brightness
    nearby = ndimage.maximum_filter(distance, 31)  # ringing stays within a block of 16 pixels
    if not pixels.is_lossy:
        return distance > np.maximum(nearby / 2, max(NOISE, distance.max() / 4))
    mask = distance > np.maximum(nearby / 2, NOISE)
    # A dark object next to a bright one fills an area, which ringing does not.
    return mask | ndimage.binary_opening(~mask & (brightness > 2 * NOISE), np.ones((4, 4)))


def labelled(labels: Sequence[Label], tolerance: float, pixels: Pixels) -> np.ndarray:
    mask = np.zeros(pixels.values.shape[:2], bool)
    for label in labels:
        if pixels.indices is not None and len(label) == 1:
            mask |= pixels.indices == label[0]
        else:
            mask |= abs(pixels.values - np.array(label)).max(axis=2) <= tolerance
    return mask


def in_channels(channels: list[int], rule: Rule, pixels: Pixels) -> np.ndarray:
    return rule.apply(Pixels(pixels.values[..., channels]))


# --- inference ---


def border(samples: list[Pixels]) -> np.ndarray:
    """The pixels along the edges of all samples, (N, C)."""
    edges = [edge for one in samples for edge in (*one.values[[0, -1]], one.values[:, 0], one.values[:, -1])]
    channels = max(edge.shape[1] for edge in edges)
    return np.concatenate([np.broadcast_to(edge, (len(edge), channels)) for edge in edges]).astype(np.int64)


def labels_in(pixels: Pixels) -> set[Label]:
    """The labels by which --mask-labels can select from a mask."""
    values = pixels.values
    if pixels.indices is not None:
        return {(int(index),) for index in np.unique(pixels.indices)}
    if values.shape[2] == 1:
        return {(int(value),) for value in np.unique(values) if float(value).is_integer()}
    if not pixels.is_image:
        return {(channel,) for channel in range(values.shape[2])}
    codes = np.unique(values @ np.array([1 << 16, 1 << 8, 1]))
    return {tuple(int(code).to_bytes(3)) for code in codes}


def has_soft_edges(levels: np.ndarray) -> bool:
    """Whether values (H, W) between zero and the maximum are a gradient. Labels form flat areas instead."""
    top = levels.max()
    if top < 128 or len(np.unique(levels)) < 5 or np.median(levels[levels > top / 2]) < 0.8 * top:
        return False
    inner = levels[:-1, :-1]
    between = (inner > 0.03 * top) & (inner < 0.97 * top)
    if not between.any():  # faint noise, or small labels next to a void label of 255
        between = (inner > 0) & (inner < top)
    is_flat = (inner == levels[1:, :-1]) & (inner == levels[:-1, 1:])
    return is_flat[between].sum() < 0.2 * between.sum()


def is_soft(samples: list[Pixels]) -> bool:
    votes = [has_soft_edges(one.values.max(axis=2)) for one in samples if not one.is_blank()]
    return sum(votes) > len(votes) / 2


def threshold_rule(threshold: float) -> Rule:
    return Rule(f"values above {threshold:g}", partial(above, threshold))


def rule_for_numbers(samples: list[Pixels]) -> Rule:
    low = min(float(one.values.min()) for one in samples)
    high = max(float(one.values.max()) for one in samples)
    is_whole = all((one.values % 1 == 0).all() for one in samples)
    if low <= -1 or (low < 0 and high < -4 * low):  # logits, or ids with -1 for nothing
        return threshold_rule(0)
    if is_soft(samples):
        return threshold_rule(127.5 if high < 256 else high / 2)
    if is_whole and 0 < low < high:
        return rule_for_background(samples)
    is_scaled_labels = low == 0 < high <= 0.5 and all(len(np.unique(one.values)) <= 8 for one in samples)
    return threshold_rule(0 if samples[0].values.dtype.kind != "f" or is_scaled_labels else 0.5)


def area(samples: list[Pixels], label: Label, tolerance: float) -> float:
    return float(np.mean([labelled([label], tolerance, Pixels(one.values)).mean() for one in samples]))


def find_background(samples: list[Pixels], tolerance: float) -> Label:
    """Black, or else the value that fills the border of the masks."""
    edges = border(samples)

    def on_border(label: Label) -> float:
        return (abs(edges - label).max(axis=1) <= tolerance).mean()

    usual = tuple(np.median(edges, axis=0).astype(int).tolist())
    is_gray = max(usual) - min(usual) <= tolerance
    has_black = area(samples, BLACK, tolerance) > 0
    if max(usual) <= tolerance or (is_gray and all(one.is_blank() for one in samples)):
        return BLACK
    if on_border(usual) > 0.7 and area(samples, usual, tolerance) > 0.5:
        if has_black and is_gray:
            raise AmbiguousError("a black shape on a light background: either could be the agent")
        return usual
    if has_black and (not tolerance or on_border(BLACK) > 0.2):
        return BLACK
    raise AmbiguousError("no label or color is clearly the background")


def rule_for_background(samples: list[Pixels]) -> Rule:
    is_lossy = any(one.is_lossy for one in samples)
    is_noisy = is_lossy or (samples[0].is_image and any(len(labels_in(one)) > MAX_LABELS for one in samples))
    background = find_background(samples, NOISE if is_noisy else 0)
    if background != BLACK:
        is_noisy = is_noisy or is_soft([Pixels(abs(one.values - np.array(background))) for one in samples])
    elif not is_lossy:
        if all((one.values == one.values[..., :1]).all() for one in samples):
            return threshold_rule(127.5 if is_soft(samples) else 0)
        # A cut-out on black has many colors too, but no halo of nearly black pixels.
        dark = area(samples, BLACK, NOISE)
        is_noisy = is_noisy and dark - area(samples, BLACK, 0) > (1 - dark) / 4
    if is_noisy:
        return Rule(f"what clearly differs from the background {show(background)}", partial(far_from, background))
    return Rule(f"everything but the background {show(background)}", partial(other_than, background))


def label_tolerance(samples: list[Pixels], labels: Sequence[Label]) -> float:
    """For compressed images: half the distance from the labels to the nearest other color that fills an area."""
    nearest = 255
    for one in samples:
        is_flat = ndimage.morphological_gradient(one.values, (5, 5, 1)).max(axis=2) < 3 * NOISE
        distances = np.min([abs(one.values[is_flat] - label).max(axis=1) for label in labels], axis=0)
        nearest = distances[distances > 3 * NOISE].min(initial=nearest)
    return nearest / 2


def rule_for_labels(samples: list[Pixels], labels: Sequence[Label]) -> Rule:
    names = " ".join(map(show, labels))
    channels = samples[0].values.shape[2]
    if channels > 1 and not samples[0].is_image:
        chosen = [label[0] for label in labels if len(label) == 1 and 0 <= label[0] < channels]
        return Rule(f"objects {names}", partial(in_channels, chosen, rule_for_numbers(samples)))
    tolerance = label_tolerance(samples, labels) if any(one.is_lossy for one in samples) else 0
    return Rule(f"labels {names}", partial(labelled, labels, tolerance))


def infer_rule(samples: list[Pixels], labels: Sequence[Label]) -> Rule:
    if labels:
        return rule_for_labels(samples, labels)
    if not samples[0].is_image:
        return rule_for_numbers(samples)
    if alphas := [one.alpha for one in samples if one.alpha is not None]:
        top = max(int(alpha.max()) for alpha in alphas)
        is_empty_cut_out = top == 0 and border(samples).any(axis=1).mean() > 0.5
        if is_empty_cut_out or any(alpha.min() < top / 2 for alpha in alphas):
            return Rule("what is not transparent", partial(opaque, top / 2))
    is_lossless_gray = samples[0].values.shape[2] == 1 and not samples[0].is_lossy
    if is_lossless_gray and border(samples).mean() < 32 and is_soft(samples):
        return threshold_rule(127.5)  # probabilities, which need not reach zero
    return rule_for_background(samples)
