"""Aligns a frame with a fixed camera's still scene: a shift, a rotation, a zoom and a gain for each channel.

    tracker = Tracker(Scene(color, is_still))
    aligned = tracker(frame)    # the frame itself if nothing has changed
    tracker.match               # from 0 to 1; below MIN_MATCH it shows another scene, and is left as it is

OpenCV follows the scene's corners into the frame (Lucas-Kanade), and RANSAC drops those that the agent or a moving
background has led astray. A warp is a 3 by 3 matrix from the frame's coordinates to the scene's, both from 0 to 1.
"""

from __future__ import annotations

import functools

import cv2
import numpy as np
import torch
import torch.nn.functional as F

MIN_MATCH = 0.5
GOOD_MATCH = 0.75  # ends the search for a warp
IDENTITY = np.eye(3)
CORNERS = np.array([[0, 0, 1, 1], [0, 1, 0, 1], [1, 1, 1, 1]])
NEIGHBORS = np.ones((3, 3), np.uint8)

TRACK_SIZE, MATCH_SIZE = 128, 64  # pixels along each side at most, at which frames are registered, and compared
PASSES = ((2, 13, 1.0), (1, 11, 0.5), (0, 11, 0.25))  # pyramid levels, window and RANSAC's threshold, in pixels
STARTS = [np.array([[1, 0, x], [0, 1, y], [0, 0, 1]]) for x in (-0.05, 0.05) for y in (-0.05, 0.05)]

# Smaller changes count as none, and larger ones as another scene. Moves are shares of the frame.
LEAST_GAIN, GAINS = 0.02, (0.4, 2.0)
LEAST_MOVE, MAX_MOVE, MAX_ZOOM = 0.0025, 0.2, 0.15

# The changes of an ordinary day, and the errors with which they are estimated.
SHIFT, DEGREES, ZOOM, GAIN, DRIFT = 0.05, 3, 0.05, 0.4, 0.15
WARP_ERROR, GAIN_ERROR = 0.001, 0.005

# In levels of a uint8 color.
LEVELS = np.arange(256)[:, None, None]
DARK, CLIPPED = 16, 243  # a codec and a resize smear clipped values
ROUNDING = 2
NOISE = 8
OTHER_COLOR = 20
LEAST_EDGE = 4  # per pixel


def distance(warp: np.ndarray, other: np.ndarray = IDENTITY) -> float:
    """How far apart two warps put a corner at most, as a share of the frame."""
    return float(np.linalg.norm((warp - other) @ CORNERS, axis=0).max())


def to_pixels(size: int) -> np.ndarray:
    return np.array([[size, 0, -0.5], [0, size, -0.5], [0, 0, 1]])


def from_pixels(size: int) -> np.ndarray:
    return np.array([[1, 0, 0.5], [0, 1, 0.5], [0, 0, size]]) / size


def in_pixels(warp: np.ndarray, size: int) -> np.ndarray:
    """The warp as OpenCV takes it."""
    return (to_pixels(size) @ warp @ from_pixels(size))[:2].astype(np.float32)


def camera_move(shift: np.ndarray, degrees: float, zoom: float) -> np.ndarray:
    """The warp that turns and zooms about the frame's center, and then shifts."""
    matrix = cv2.getRotationMatrix2D((0.5, 0.5), degrees, zoom)
    matrix[:, 2] += shift
    return np.vstack([matrix, IDENTITY[2]])


def warped(image: np.ndarray, warp: np.ndarray, interpolation: int = cv2.INTER_LINEAR) -> np.ndarray:
    """A square image in the scene's coordinates. What the camera did not see repeats the border."""
    if warp is IDENTITY:
        return image
    size = len(image)
    return cv2.warpAffine(image, in_pixels(warp, size), (size, size), None, interpolation, cv2.BORDER_REPLICATE)


def in_view(warp: np.ndarray, size: int) -> np.ndarray:
    """The pixels of the scene that the camera sees, bool (size, size)."""
    return cv2.warpAffine(np.full((size, size), 255, np.uint8), in_pixels(warp, size), (size, size)) > 200


def looked_up(frame: np.ndarray, table: np.ndarray) -> np.ndarray:
    """table: what each level becomes, (256,); or (256, 1, 3), for each channel."""
    return cv2.LUT(frame, table.round().clip(0, 255).astype(np.uint8))


def ungained(frame: np.ndarray, gain: np.ndarray) -> np.ndarray:
    """The frame with a gain (3,) undone.

    A clipped value is taken as gray if the pixel's other channels are bright enough for that. Otherwise it stays.
    """
    levels, least = LEVELS[:, 0], CLIPPED / gain
    is_clipped = (levels >= CLIPPED) & (gain > 1)
    planes = cv2.split(frame)  # tables for one channel are much faster
    known = [looked_up(plane, table) for plane, table in zip(planes, np.where(is_clipped, 0, levels / gain).T)]
    brightest = cv2.max(cv2.max(known[0], known[1]), known[2])
    guesses, limits = np.where(levels >= least - NOISE, np.maximum(levels, least), 255).T, (levels * is_clipped).T
    for channel in np.flatnonzero(gain > 1).tolist():
        guess = cv2.min(looked_up(brightest, guesses[channel]), looked_up(planes[channel], limits[channel]))
        known[channel] = cv2.max(known[channel], guess)
    return cv2.merge(known)


def is_near(frame: np.ndarray, other: np.ndarray, levels: int) -> np.ndarray:
    return in_all_channels(cv2.absdiff(frame, other) <= levels)


def resized(image: np.ndarray, size: int) -> np.ndarray:
    return cv2.resize(image, (size, size), interpolation=cv2.INTER_AREA).astype(np.float32)


def reduced(frame: np.ndarray, size: int) -> np.ndarray:
    """A square frame as an import resizes it, to within one level, and several times faster."""
    if len(frame) == size:
        return frame
    planes = F.interpolate(torch.tensor(frame)[None].permute(0, 3, 1, 2), size, mode="bicubic", antialias=True)
    return planes[0].permute(1, 2, 0).contiguous().numpy()


def interior(region: np.ndarray, size: int) -> np.ndarray:
    """A region at another size, less its outline."""
    return cv2.erode(resized(region.astype(np.float32), size), NEIGHBORS) > 0.99


def gray(image: np.ndarray) -> np.ndarray:
    return cv2.convertScaleAbs(cv2.cvtColor(image, cv2.COLOR_RGB2GRAY))


def in_all_channels(condition: np.ndarray) -> np.ndarray:
    return condition[..., 0] & condition[..., 1] & condition[..., 2]  # many times faster than all()


def share(values: np.ndarray, weights: np.ndarray) -> float:
    return float((values * weights).sum() / max(weights.sum(), 1))


def slopes(image: np.ndarray, pixels: np.ndarray) -> np.ndarray:
    """The gradients (N, 6) of an image's channels at flat indices."""
    parts = [cv2.Sobel(image, cv2.CV_32F, dx, 1 - dx, scale=1 / 8).reshape(-1, 3).take(pixels, 0) for dx in (0, 1)]
    return np.hstack(parts)


class Coverage:
    """What a camera with this warp sees of a scene."""

    def __init__(self, scene: Scene, warp: np.ndarray) -> None:
        self.warp, self.color = warp.copy(), scene.color
        self.visible = in_view(warp, scene.size).ravel()[scene.pixels]

    @functools.cached_property
    def is_hidden(self) -> np.ndarray:
        return ~in_view(self.warp, len(self.color))

    @functools.cached_property
    def border(self) -> np.ndarray:
        """The empty scene, filmed and warped back: where it is hidden, it repeats the frame's border."""
        return warped(warped(self.color, np.linalg.inv(self.warp)), self.warp)


class Scene:
    """color: uint8 (H, H, 3). is_still: bool (H, H), where frames usually have this color.

    is_exact: they have it to the last bit, as rendered frames do, and a policy may rely on that.
    """

    def __init__(self, color: np.ndarray, is_still: np.ndarray, is_exact: bool = False) -> None:
        self.color = np.ascontiguousarray(color)
        is_lit = color.max(2) > DARK
        self.in_picture = is_lit.any(0) & is_lit.any(1)[:, None]  # a letterbox's bars do not move with the camera
        self.is_still = is_still & self.in_picture
        self.is_exact = is_exact
        # What resampling can make of each pixel: a neighbor's color if colors are not mixed, else a blur.
        blurred = cv2.GaussianBlur(self.color, (0, 0), 0.7)
        mixtures = [cv2.erode(self.color, NEIGHBORS), cv2.dilate(self.color, NEIGHBORS)] if is_exact else [blurred]
        self.low = np.min([self.color, *mixtures], axis=0).clip(NOISE) - NOISE
        self.high = np.max([self.color, *mixtures], axis=0).clip(0, 255 - NOISE) + NOISE

        self.large = resized(self.color, min(TRACK_SIZE, len(color)))
        self.gray = gray(self.large)
        mask = interior(self.is_still, len(self.gray)).astype(np.uint8)
        self.corners = cv2.goodFeaturesToTrack(self.gray, 100, 0.002, len(mask) / 20, mask=mask)

        self.size = min(MATCH_SIZE, len(color))
        self.small = small = resized(self.color, self.size)
        self.pixels = np.flatnonzero(interior(self.is_still, self.size))
        self.colors = small.reshape(-1, 3)[self.pixels]
        # (3, N), with NaN where a color is too dark or too bright to tell a gain
        self.usual = np.where((self.colors > DARK) & (self.colors < CLIPPED), self.colors, np.nan).T.copy()
        self.slopes = slopes(small, self.pixels)
        self.steepness = np.linalg.norm(self.slopes, axis=1)
        self.edge_weight = (self.steepness - LEAST_EDGE).clip(0, 3 * LEAST_EDGE)
        self.has_edges = self.corners is not None and np.count_nonzero(self.edge_weight) > 0.02 * self.size**2
        self._coverage = Coverage(self, IDENTITY)

    def coverage(self, warp: np.ndarray) -> Coverage:
        """The last one is kept, since consecutive frames share their warp."""
        coverage = self._coverage
        if not np.array_equal(coverage.warp, warp):
            coverage = self._coverage = Coverage(self, warp)
        return coverage

    def gain(self, seen: np.ndarray) -> np.ndarray:
        """How much brighter than the scene each channel of a frame from `view` is, (3,)."""
        values = np.ascontiguousarray(seen.reshape(-1, 3).take(self.pixels, 0).T)
        ratios = np.where(values < CLIPPED, values / self.usual, np.nan)
        ratios.sort()  # NaN comes last; faster than np.nanmedian
        counts = np.isfinite(ratios).sum(1)
        medians = [row[count // 2] if count else 1 for row, count in zip(ratios, counts)]
        return np.array(medians, np.float32).clip(*GAINS)

    def view(self, frame: np.ndarray, warp: np.ndarray) -> np.ndarray:
        return resized(warped(frame, warp), self.size)

    def compare(self, frame: np.ndarray, warp: np.ndarray, edges: bool = True) -> tuple[float, np.ndarray]:
        """The match and the gain. The match is the share of the scene's edges, or of its colors, that are in place."""
        seen = self.view(frame, warp)
        gain = self.gain(seen)
        visible = self.coverage(warp).visible
        gains = np.tile(gain, (self.size, 1))  # a whole row broadcasts faster than a pixel
        difference = seen / gains - np.minimum(self.small, 255 / gains)  # from what clipping leaves of the scene
        match = share(in_all_channels(np.abs(difference.reshape(-1, 3).take(self.pixels, 0)) < OTHER_COLOR), visible)
        if edges and self.has_edges:
            steps = slopes(difference, self.pixels)
            error = np.einsum("ij,ij->i", steps, steps) / (self.steepness + 1e-6) ** 2
            match = min(match, share((1 - error).clip(0), self.edge_weight * visible))
        return match, gain

    def refine(self, frame: np.ndarray, warp: np.ndarray) -> np.ndarray:
        """The warp to which the scene's corners lead from this one."""
        large = resized(frame, len(self.gray))
        for levels, window, threshold in PASSES:
            gain = self.gain(self.view(frame, warp))
            seen, expected = gray(warped(large, warp) / gain), gray(np.minimum(self.large, 255 / gain))
            moved, is_found, _ = cv2.calcOpticalFlowPyrLK(
                expected, seen, self.corners, self.corners.copy(), None, None, (window, window), levels
            )
            found = np.flatnonzero(is_found)
            if len(found) < 4:
                break
            step, _ = cv2.estimateAffinePartial2D(moved[found], self.corners[found], None, cv2.RANSAC, threshold)
            if step is None:
                break
            warp = from_pixels(len(large)) @ np.vstack([step, IDENTITY[2]]) @ to_pixels(len(large)) @ warp
        return warp

    def register(self, frame: np.ndarray, guess: np.ndarray = IDENTITY) -> np.ndarray:
        """The warp that aligns a frame best. It is IDENTITY unless another one is clearly better."""
        best, best_match = IDENTITY, self.compare(frame, IDENTITY)[0] + 0.01
        for start in (guess, *STARTS) if self.has_edges and best_match < 1 else ():
            warp = self.refine(frame, start)
            zoom = np.linalg.norm(warp[0, :2])
            is_plausible = LEAST_MOVE < distance(warp) < MAX_MOVE and abs(zoom - 1) < MAX_ZOOM
            if is_plausible and (match := self.compare(frame, warp)[0]) > best_match:
                best, best_match = warp, match
            if best_match > GOOD_MATCH:
                break
        return best

    def align(self, frame: np.ndarray, warp: np.ndarray, gain: np.ndarray) -> np.ndarray:
        """The frame as the scene's camera would have seen it.

        A frame that is larger than the scene is resized last, which keeps small things sharp and in their colors.
        """
        size = len(self.color)
        seen = warped(frame, warp, cv2.INTER_NEAREST if self.is_exact else cv2.INTER_CUBIC)
        aligned = reduced(ungained(seen, gain), size)
        # Resampling moves the scene's edges a little, and a gain clips its colors. Neither must look like an object.
        clips = self.color >= np.tile((CLIPPED / gain).clip(0, 255).astype(np.uint8), (size, 1))
        is_scene = in_all_channels((aligned >= self.low) & ((aligned <= self.high) | clips))
        if warp is not IDENTITY:  # out of view is the scene, but an arm that crosses the border continues there
            coverage = self.coverage(warp)
            differs = ~is_near(aligned, coverage.border, 2 * OTHER_COLOR)
            is_arm = cv2.morphologyEx(differs.astype(np.uint8), cv2.MORPH_OPEN, NEIGHBORS, iterations=2)  # not an edge
            is_scene |= coverage.is_hidden & (is_arm == 0)
        is_scene &= self.is_still
        if self.is_exact:
            is_scene |= is_near(aligned, self.color, ROUNDING)
        else:  # a camera's noise stays, as it does in unchanged frames
            is_scene &= ~is_near(aligned, self.color, NOISE)
        if not self.in_picture.all():
            is_scene |= ~self.in_picture | (warped(self.in_picture.astype(np.uint8), warp) == 0)
        return cv2.copyTo(self.color, is_scene.astype(np.uint8), aligned)

    def relit(self, frame: np.ndarray, warp: np.ndarray) -> np.ndarray:
        """The frame in the scene's light, but not moved. It stays as it is if it has the colors of another scene."""
        match, gain = self.compare(frame, warp, edges=False)  # a rough warp is enough for the gain
        return ungained(frame, gain) if match >= MIN_MATCH and np.abs(gain - 1).max() >= LEAST_GAIN else frame

    def realigned(self, frame: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        """An aligned frame, filmed under random changes and aligned again: blurred, clipped and cut at its border."""
        turn, zoom, exposure = rng.uniform(-1, 1, 3)
        move = camera_move(SHIFT * rng.uniform(-1, 1, 2), DEGREES * turn, 1 + ZOOM * zoom)
        gain = (1 + GAIN * rng.uniform(-1, 1, 3)) * (1 + DRIFT * exposure)
        filmed = looked_up(warped(frame, move, cv2.INTER_CUBIC), LEVELS * gain)
        warp = camera_move(rng.normal(0, WARP_ERROR, 2), 0, 1) @ np.linalg.inv(move)
        return self.align(filmed, warp, gain * rng.normal(1, GAIN_ERROR, 3))

    def is_unchanged(self, frame: np.ndarray, warp: np.ndarray, gain: np.ndarray) -> bool:
        if warp is not IDENTITY:
            return False
        if self.is_exact:
            return bool(in_all_channels(frame == self.color)[self.is_still].mean() > 0.6)
        return bool(np.abs(gain - 1).max() < LEAST_GAIN)


class Tracker:
    """Aligns consecutive frames. It fits the gain to each, and the warp whenever the match has changed."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.warp = IDENTITY
        self.match = np.nan  # of the last frame
        self.has_changed = False  # whether the last frame needed aligning
        self._registered_match = np.nan

    def reset(self) -> None:
        """Has the next frame registered anew."""
        self.has_changed = False
        self._registered_match = np.nan

    def __call__(self, frame: np.ndarray) -> np.ndarray:
        """A square frame, aligned and at the scene's size. It may be larger, unless the scene is exact."""
        small = frame if len(frame) == len(self.scene.color) else cv2.resize(frame, self.scene.color.shape[1::-1])
        self.match, gain = self.scene.compare(small, self.warp)
        if not abs(self.match - self._registered_match) < 0.05:
            self.warp = self.scene.register(small, self.warp)
            self.match, gain = self.scene.compare(small, self.warp)
            self._registered_match = self.match
        self.has_changed = self.match >= MIN_MATCH and not self.scene.is_unchanged(frame, self.warp, gain)
        if self.has_changed:
            return self.scene.align(frame, self.warp, gain)
        return reduced(frame, len(self.scene.color))
