"""Frames of a bumped camera, in other light and before a moving background, become those of the scene."""

import cv2
import desk
import numpy as np
import pytest
from changes import KINDS, Change
from PIL import Image, ImageOps

from common.media import as_square
from lamtools.recordings.scene import MIN_MATCH, Scene, Tracker, camera_move, distance, is_near, reduced, warped

ON_DESK = desk.ROWS >= desk.HORIZON
RED = np.uint8([175, 30, 20])  # of the disk
INSIDE = np.s_[28:52, 12:52]  # seen by every camera


@pytest.fixture
def tracker():
    return Tracker(Scene(desk.surface(), ON_DESK))


def film(seed, length=6, **options):
    rng = np.random.default_rng(seed)
    return desk.film(desk.wander(rng, 10 * length)[::10], rng, **options)[0]


@pytest.mark.parametrize("kinds", [*((kind,) for kind in KINDS), KINDS], ids="+".join)
@pytest.mark.parametrize("scale", [0.3, 0.6, 1])
def test_changes_within_the_tolerances_are_undone(tracker, kinds, scale):
    for seed in range(3):
        change = Change(kinds, np.random.default_rng([seed, round(10 * scale)]), scale)
        tracker.reset()
        for step, frame in enumerate(film(seed)):
            aligned = tracker(change(frame, 10 * step))
            assert distance(tracker.warp @ change.warp) < 0.01
            assert np.quantile(np.abs(aligned.astype(int) - frame)[INSIDE], 0.75) <= 5
            assert tracker.match > 0.6


def test_realigning_alters_a_frame_but_leaves_the_disk_in_place(tracker):
    rng = np.random.default_rng(0)
    for frame in film(0):
        realigned = tracker.scene.realigned(frame, rng)
        assert 0 < np.abs(realigned.astype(int) - frame)[INSIDE].mean() < 6
        disks = [np.argwhere(ON_DESK & is_near(each, np.full_like(frame, RED), 20)) for each in (frame, realigned)]
        assert np.median(disks[1], axis=0) == pytest.approx(np.median(disks[0], axis=0), abs=1)


def test_a_larger_frame_is_aligned_before_it_is_resized(tracker):
    frame = film(0)[0]
    frame[40:42, 8:10] = (0, 255, 0)
    large = cv2.resize(frame, None, fx=2, fy=2, interpolation=cv2.INTER_NEAREST)
    seen = np.roll(large, (3, 5), (0, 1))
    expected = as_square(large, desk.SIZE, "squash").astype(int)
    early, late = (np.abs(tracker(each) - expected)[39:43, 7:11].mean() for each in (seen, as_square(seen, 64, "crop")))
    assert early < 0.7 * late


def test_unchanged_frames_are_not_touched(tracker):
    for seed in range(10):
        tracker.reset()
        assert all(tracker(frame) is frame for frame in film(seed))


def test_a_bump_within_an_episode_is_followed(tracker):
    change = Change(["shift"], np.random.default_rng(0), 0.5)
    first, second, third = film(0, 3)
    tracker(first)
    tracker(change(second))
    assert distance(tracker.warp @ change.warp) < 0.01
    assert tracker(third) is third


@pytest.mark.parametrize(
    "spoil",
    [
        lambda frame: film(0, desk=1)[0],
        lambda frame: frame[:, ::-1].copy(),
        lambda frame: cv2.resize(frame[8:-8, 8:-8], frame.shape[:2]),
        lambda frame: np.roll(frame, 24, 1),
        lambda frame: frame // 10,
        lambda frame: np.full_like(frame, 255),
    ],
    ids=["other desk", "mirrored", "zoomed", "far aside", "dark", "blinded"],
)
def test_other_frames_do_not_match_and_stay_as_they_are(tracker, spoil):
    frame = spoil(film(0)[0])
    assert tracker(frame) is frame
    assert tracker.match < MIN_MATCH


def test_an_exact_scene_comes_back_to_the_bit_and_clipped_objects_stay_white():
    color = desk.surface()
    color[50:56, 8:14] = 230  # clips too
    frame = color.copy()
    frame[30:34, 30:34] = 255
    seen = (np.roll(frame, (1, 2), (0, 1)) * (1.3, 1.2, 0.7)).round().clip(0, 255).astype(np.uint8)
    aligned = Tracker(Scene(color, np.ones_like(ON_DESK), is_exact=True))(seen)
    assert aligned[30:34, 30:34].min() >= 250
    aligned[30:34, 30:34] = 255
    np.testing.assert_array_equal(aligned, frame)


def test_a_letterbox_stays_where_it_is():
    def boxed(frame):
        return frame * ((desk.COLUMNS >= 8) & (desk.COLUMNS < 56))[..., None]

    tracker = Tracker(Scene(boxed(desk.surface()), ON_DESK))
    frame = film(0)[0]
    aligned = tracker(boxed(np.roll(frame, 3, 1)))
    assert not aligned[:, :8].any() and not aligned[:, 56:].any()
    assert np.abs(aligned.astype(int) - frame)[ON_DESK][boxed(frame)[ON_DESK].any(1)].mean() < 4


def test_a_plain_scene_still_gets_its_light_back():
    color = np.full((64, 64, 3), 120, np.uint8)
    tracker = Tracker(Scene(color, ON_DESK))
    np.testing.assert_array_equal(tracker(color // 4 * 3), color)
    assert tracker.match == 1


def test_a_bright_scene_is_found_although_much_of_it_clips_and_gray_objects_stay_gray():
    color = desk.surface()
    color[:, 24:] = np.where(color[:, 24:, :1] > 100, 255, 225)
    frame = color.copy()
    frame[30:38, 6:14] = 205
    seen = (np.roll(frame, (2, 3), (0, 1)) * (1.35, 1.3, 0.8)).round().clip(0, 255).astype(np.uint8)
    tracker = Tracker(Scene(color, np.ones_like(ON_DESK)))
    aligned = tracker(seen)
    assert tracker.match > 0.7
    assert np.abs(aligned[32:36, 8:12].astype(int) - 205).max() <= 3


def test_an_arm_that_crosses_the_border_continues_where_the_camera_no_longer_looks():
    color = desk.surface()
    frame = color.copy()
    frame[:20, 24:36] = (0, 0, 255)
    seen = np.pad(frame, ((0, 3), (0, 0), (0, 0)), "edge")[3:]
    aligned = Tracker(Scene(color, np.ones_like(ON_DESK)))(seen)
    assert np.abs(aligned.astype(int) - frame)[:3].mean() < 8
    assert (aligned[0, 26:34, 2] > 240).all()


@pytest.mark.parametrize("side", [64, 120, 128, 200])
def test_frames_are_reduced_as_an_import_reduces_them(side):
    frame = np.random.default_rng(0).integers(256, size=(side, side, 3), dtype=np.uint8)
    assert np.abs(reduced(frame, 64).astype(int) - as_square(frame, 64, "squash")).max() <= 1


@pytest.mark.parametrize("shape", [(64, 80), (64, 81), (90, 64), (32, 64), (96, 128)])
def test_cropping_gives_pillows_pixels_with_or_without_resampling(shape):
    frame = np.random.default_rng(0).integers(256, size=(*shape, 3), dtype=np.uint8)
    expected = ImageOps.fit(Image.fromarray(frame), (64, 64), Image.Resampling.BICUBIC)
    np.testing.assert_array_equal(as_square(frame, 64, "crop"), expected)


def test_an_earlier_warp_leaves_no_trace_in_the_scene():
    color, gain = desk.surface(), np.ones(3, np.float32)
    used = Scene(color, np.ones_like(ON_DESK))
    for shift in (0.08, -0.08):
        warp = camera_move(np.array([shift, shift]), 0, 1)
        seen = warped(color, np.linalg.inv(warp))
        assert used.compare(seen, warp)[0] == Scene(color, np.ones_like(ON_DESK)).compare(seen, warp)[0]
        assert is_near(used.align(seen, warp, gain), color, 8).mean() > 0.98
