"""Recordings of a drawn arm, whose actions are two joint targets in degrees. X-truth has those of the videos in X."""

from fractions import Fraction

import av
import numpy as np
import pandas as pd
from PIL import Image, ImageDraw

WIDTH, HEIGHT, FINE = 96, 72, 3  # the camera's pixels, and the oversampling of the drawing
JOINTS = ["shoulder", "elbow"]
REST = np.array([55.0, 70.0])
WALL = np.random.default_rng(0).integers(70, 150, (9, 16, 3), np.uint8)
BIG_WALL = Image.fromarray(WALL).resize((160 * FINE, 90 * FINE), Image.BILINEAR)


def joints_of(pose):
    """Base, elbow and tip of a two-link arm, in pixels from the middle of the picture."""
    first, second = np.radians([pose[0], pose[0] + pose[1]])
    base = np.array([0.0, 28.0])
    elbow = base + 24 * np.array([np.cos(first), -np.sin(first)])
    return base, elbow, elbow + 20 * np.array([np.cos(second), -np.sin(second)])


def draw(pose, shift=0, gain=1.0, goal=None, zoom=1.0, size=(WIDTH, HEIGHT)):
    """A frame and its mask. shift: pixels by which the whole scene lies further right."""
    big = (size[0] * FINE, size[1] * FINE)
    left, top = (BIG_WALL.width - big[0] / zoom) / 2 - shift * FINE, (BIG_WALL.height - big[1] / zoom) / 2
    frame = BIG_WALL.resize(big, Image.BILINEAR, (left, top, left + big[0] / zoom, top + big[1] / zoom))
    mask = Image.new("L", big)

    def place(point):
        return ((point + np.array([shift, 0])) * zoom + np.array(size) / 2) * FINE

    if goal is not None:
        middle = place(joints_of(goal)[2])
        ImageDraw.Draw(frame).ellipse([*(middle - 4 * FINE), *(middle + 4 * FINE)], (20, 230, 40))
    points = [tuple(place(point)) for point in joints_of(pose)]
    for link, color in ((points[:2], (240, 130, 20)), (points[1:], (240, 235, 225))):
        ImageDraw.Draw(frame).line(link, color, round(6 * FINE * zoom))
        ImageDraw.Draw(mask).line(link, 255, round(6 * FINE * zoom))
    pixels = (np.asarray(frame.reduce(FINE)) * np.asarray(gain)).clip(0, 255).astype(np.uint8)
    return pixels, np.asarray(mask.reduce(FINE)) > 127


def wander(seed, frames, fps=10):
    """Smooth joint angles in degrees, (frames, 2)."""
    random = np.random.default_rng(seed)
    time = np.arange(frames)[:, None, None] / fps
    waves = np.sin(2 * np.pi * (random.uniform(0.1, 0.45, (2, 2)) * time + random.random((2, 2))))
    return np.array([85, 0]) + waves.sum(2) * [16, 28]


def write_video(path, frames, fps=10):
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as file:
        stream = file.add_stream("libx264", Fraction(fps), {"crf": "14", "preset": "veryfast", "threads": "1"})
        stream.height, stream.width = frames[0].shape[:2]
        for frame in frames:
            file.mux(stream.encode(av.VideoFrame.from_ndarray(np.ascontiguousarray(frame), "rgb24")))
        file.mux(stream.encode())


def write_table(path, columns):
    path.parent.mkdir(parents=True, exist_ok=True)
    pd.DataFrame(columns).to_csv(path, index=False, float_format="%.4f")


def targets(poses):
    """Row t is the pose that the arm has in frame t + 1."""
    return dict(zip(JOINTS, np.vstack([poses[1:], poses[-1:]]).T))


def record(out, folder, name, poses, labelled=False, fps=10, **view):
    """Writes folder/name.mp4, its masks in folder-masks, and its true actions in folder-truth (and folder-actions)."""
    frames, masks = map(np.array, zip(*(draw(pose, **view) for pose in poses)))
    write_video(out / folder / f"{name}.mp4", frames, fps)
    (out / f"{folder}-masks" / name).parent.mkdir(parents=True, exist_ok=True)
    np.savez_compressed(out / f"{folder}-masks" / f"{name}.npz", masks)
    for kind in ("truth", "actions")[: 1 + labelled]:
        write_table(out / f"{folder}-{kind}" / f"{name}.csv", targets(poses))


def reach(seed, idle):
    """A goal pose, and the way to it from REST in 20 steps, with `idle` still frames before and 5 after."""
    goal = np.random.default_rng(seed).uniform([85, -10], [115, 30])
    share = np.r_[np.zeros(idle), np.linspace(0, 1, 21), np.ones(5)]
    return goal, REST + share[:, None] * (goal - REST)


def first_day(out, **view):
    for number in range(8):
        record(out, "day1", f"take{number}", wander(number, 50), labelled=True, **view)


def second_day(out, **view):
    for number in range(4):
        record(out, "day2", f"later{number}", wander(100 + number, 50), **view)


def reaches(out, idle):
    for number in range(30):
        goal, poses = reach(number, idle)
        record(out, "day1", f"take{number}", poses, labelled=number < 10, goal=goal)


def reached(run, steps=100):
    """In how many of ten new scenes a run's Controller brings the tip within 4 pixels of the goal."""
    from trained.control import Controller

    controller = Controller(run)
    count = 0
    for seed in range(1000, 1010):
        goal, pose = reach(seed, 0)[0], REST
        controller.reset()
        for _ in range(steps):
            pose = controller(draw(pose, goal=goal)[0])
        count += int(np.linalg.norm(joints_of(pose)[2] - joints_of(goal)[2]) < 4)
    return count


def idle_start(out):
    """Each demonstration waits for one second before it moves."""
    reaches(out, 10)


def action_is_state(out):
    """Row t is the pose in frame t, as in a log of joint states."""
    reaches(out, 0)
    for number in range(10):
        write_table(out / f"day1-actions/take{number}.csv", dict(zip(JOINTS, reach(number, 0)[1].T)))


def camera_bumped(out):
    """On the second day the scene lies 5 of 96 pixels further right."""
    first_day(out)
    second_day(out, shift=5)


def other_aspect_ratio(out):
    """The second day is in the camera's 16:9 mode, which cuts off the top and bottom of its 4:3 picture."""
    first_day(out)
    second_day(out, size=(96, 54))


def darker_day(out):
    """The second day has three quarters of the brightness."""
    first_day(out)
    second_day(out, gain=0.75)
