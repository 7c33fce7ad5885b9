"""Small inputs with the faults of public datasets. The scene is a striped ball, whose actions are its steps."""

import json
from pathlib import Path

import av
import h5py
import numpy as np
import pandas as pd
from PIL import Image

SIDE, WIDE, RADIUS = 64, 114, 8  # pixels
EPISODES, STEPS = 6, 30


def wall(width, seed=0):
    colors = np.random.default_rng(seed).integers(30, 180, (9, width // 7, 3), np.uint8)
    return np.asarray(Image.fromarray(colors).resize((width, SIDE), Image.BILINEAR))


def film(places, background=None):
    """Frames and masks of a ball whose center is at these (x, y)."""
    background = wall(SIDE) if background is None else background
    y, x = np.mgrid[:SIDE, : background.shape[-2]][:, None] - places.T[::-1, :, None, None]
    cover = np.clip(RADIUS + 0.5 - np.hypot(x, y), 0, 1)[..., None]
    ball = np.stack([220 + 30 * np.sin(x / 1.5), 130 + 70 * np.sin(y / 1.5), 40 + 0 * x], axis=-1)
    return (cover * ball + (1 - cover) * background).astype(np.uint8), cover[..., 0] > 0.5


def roll(seed, center=(32, 32), reach=14):
    """Places and actions of an episode, each (STEPS, 2)."""
    random = np.random.default_rng(seed)
    angles = np.arange(STEPS + 1)[:, None] * random.uniform(0.05, 0.1, 2) + random.uniform(0, 6.3, 2)
    places = center + reach * np.sin(angles)
    return places[:-1], np.diff(places, axis=0)


def made(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def save_take(folder, number, frames, masks=None):
    for t, frame in enumerate(frames):
        Image.fromarray(frame).save(made(folder / f"take{number}/{t:03d}.png"))
    if masks is not None:
        np.save(made(Path(f"{folder}-masks/take{number}.npy")), masks)


def straight_takes(out, speed, frames):
    for number in range(4):
        save_take(out / "takes", number, *film(np.c_[9 + speed * np.arange(frames), np.full(frames, 20 + 6 * number)]))


def crop_with_distractors(out):
    """The ball stays right of the middle square, before a fixed camera. A film plays on the wall or a screen."""
    for number in range(EPISODES):
        moving = np.stack([wall(400, number + 1)[:, 3 * t : 3 * t + WIDE] for t in range(STEPS)])
        screen = np.repeat(wall(WIDE)[None], STEPS, axis=0)
        screen[:, 4:40, 31:83] = moving[:, 4:40, 31:83]
        for name, background in {"still": wall(WIDE), "wall": moving, "screen": screen}.items():
            save_take(out / name, number, film(roll(number, (102, 32), 6)[0], background)[0])


def keypoint_eigen_cam(out):
    """The ball crosses the frame from left to right."""
    straight_takes(out, speed=4, frames=12)


def libero_masks(out):
    """A file in LIBERO's layout, and the simulator's masks. Both are upside down, as robosuite renders them."""
    with h5py.File(out / "demos.hdf5", "w") as file:
        file.create_group("data").attrs.update(bddl_file_name="task.bddl", macros_image_convention="opengl")
        for number in range(4):
            places, actions = roll(number, (32, 15), 7)
            frames, masks = film(places)
            file[f"data/demo_{number}/obs/agentview_rgb"] = frames[:, ::-1]
            file[f"data/demo_{number}/actions"] = actions
            split = "train" if number < 3 else "test"
            np.save(made(out / f"masks/{split}/video/{number % 3:05d}.npy"), masks[:, ::-1])


def part_motion_long_offset(out):
    """The ball moves one pixel a step, half of what the manual allows for --part-motion."""
    straight_takes(out, speed=1, frames=STEPS)


def dark_frames(out):
    """In `start`, the camera's exposure settles over each take's first frames. In `drop`, single frames are black."""
    for number in range(EPISODES):
        for name, gains in {"start": {0: 0, 1: 0.5}, "drop": {9: 0, 20: 0}}.items():
            frames = film(roll(number)[0])[0]
            save_take(out / name, number, [np.uint8(frame * gains.get(t, 1)) for t, frame in enumerate(frames)])


def last_frame_as_end(out):
    """A converter wrote LeRobot v3.0 with the last frame's time as `to_timestamp`, not the time at which it ends."""
    root, index = out / "converted", "chunk-{chunk_index:03d}/file-{file_index:03d}"
    features = {"action": {"dtype": "float32", "shape": [2]}, "front": {"dtype": "video", "shape": [SIDE, SIDE, 3]}}
    info = {"codebase_version": "v3.0", "fps": 10, "total_episodes": 3, "features": features}
    info |= {"data_path": f"data/{index}.parquet", "video_path": f"videos/{{video_key}}/{index}.mp4"}
    made(root / "meta/info.json").write_text(json.dumps(info))
    episodes = []
    for number in range(3):
        places, actions = roll(number)
        rows = {"action": list(actions), "timestamp": np.arange(STEPS) / 10, "frame_index": range(STEPS)}
        pd.DataFrame(rows | {"episode_index": number}).to_parquet(
            made(root / f"data/chunk-000/file-{number:03d}.parquet")
        )
        with av.open(str(made(root / f"videos/front/chunk-000/file-{number:03d}.mp4")), "w") as file:
            stream = file.add_stream("libx264", 10, width=SIDE, height=SIDE)
            for frame in film(places)[0]:
                file.mux(stream.encode(av.VideoFrame.from_ndarray(frame, "rgb24")))
            file.mux(stream.encode())
        video = {"chunk_index": 0, "file_index": number, "from_timestamp": 0.0, "to_timestamp": (STEPS - 1) / 10}
        entry = {"episode_index": number, "length": STEPS, "data/chunk_index": 0, "data/file_index": number}
        episodes.append(entry | {f"videos/front/{name}": value for name, value in video.items()})
    pd.DataFrame(episodes).to_parquet(made(root / "meta/episodes/chunk-000/file-000.parquet"))


def lfs_pointers(out):
    """A LeRobot dataset was cloned without Git LFS, so its tables and videos are three lines of text."""
    features = {"action": {"dtype": "float32", "shape": [2]}, "front": {"dtype": "video", "shape": [SIDE, SIDE, 3]}}
    paths = {"data_path": "data/chunk-000/episode_{episode_index:06d}.parquet"}
    paths["video_path"] = "videos/chunk-000/{video_key}/episode_{episode_index:06d}.mp4"
    info = {"codebase_version": "v2.1", "fps": 10, "chunks_size": 1000, "total_episodes": 3, "features": features}
    made(out / "clone/meta/info.json").write_text(json.dumps(info | paths))
    rows = [json.dumps({"episode_index": number, "tasks": ["roll"], "length": STEPS}) for number in range(3)]
    (out / "clone/meta/episodes.jsonl").write_text("\n".join(rows))
    for number in range(3):
        for path in paths.values():
            pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{number:064x}\nsize 50000\n"
            made(out / "clone" / path.format(episode_index=number, video_key="front")).write_text(pointer)


def stale_first_frame(out):
    """Each episode begins with the last frame of the one before, as when a simulator renders late after a reset."""
    with h5py.File(out / "demos.hdf5", "w") as file:
        for number in range(EPISODES):
            places, actions = roll(number + 1)
            places[0] = roll(number)[0][-1]
            file[f"data/demo_{number}/obs/table_cam"] = film(places)[0]
            file[f"data/demo_{number}/actions"] = actions


def ros_bags(out):
    """Only the first bytes of a ROS 1 bag and of an MCAP file; whole ones get the same answers."""
    made(out / "bags/take.bag").write_bytes(b"#ROSBAG V2.0\n" + bytes(4096))
    made(out / "bags/take/take_0.mcap").write_bytes(b"\x89MCAP0\r\n" + bytes(4096))
