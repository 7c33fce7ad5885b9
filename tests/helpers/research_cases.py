"""The files of cases on a researcher's path. Each case writes them into the folder that it is given."""

import numpy as np
from checkout import ROOT
from drawn_arm import JOINTS, WALL, draw, wander, write_table, write_video
from PIL import Image

LATENT = "return self.idm(window)"


def film(poses):
    return np.array([draw(pose)[0] for pose in poses])


def made(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def write_script(path, *changes):
    """A copy of masklam.py, with these (old, new) replacements."""
    text = (ROOT / "masklam.py").read_text()
    for old, new in changes:
        assert old in text, f"masklam.py no longer has: {old}"
        text = text.replace(old, new, 1)
    made(path).write_text(text)


def record(out, folder, name, poses, labelled=True, zero=(0, 0)):
    """Writes folder/name.mp4, its masks, and its actions. zero: what the calibration adds to each joint."""
    frames, masks = map(np.array, zip(*map(draw, poses)))
    write_video(out / folder / f"{name}.mp4", frames)
    np.savez_compressed(made(out / f"{folder}-masks" / f"{name}.npz"), masks)
    targets = np.vstack([poses[1:], poses[-1:]]) + zero
    for kind in ("truth", "actions")[: 1 + labelled]:
        write_table(out / f"{folder}-{kind}" / f"{name}.csv", dict(zip(JOINTS, targets.T)))


def first_day(out, labelled=range(8)):
    for number in range(8):
        record(out, "day1", f"take{number}", wander(number, 50), number in labelled)


def seeds_of_other_code(out):
    """The loss is edited between two seeds."""
    first_day(out)
    line = "target, mask = window[:, -1 if args.predict_later else NEXT].split([3, 1], dim=1)"
    write_script(out / "mine.py")
    write_script(out / "edited/mine.py", (line, f"{line}\n    mask = 1 - mask"))


def own_module_edited(out):
    """A copied script imports the researcher's own module, which is edited after the run."""
    first_day(out)
    imports = "from common import evaluation, pictures"
    write_script(
        out / "mine.py",
        (imports, f"{imports}\nfrom my_layers import squash"),
        (LATENT, "return squash(self.idm(window))"),
    )
    (out / "my_layers.py").write_text("def squash(z):\n    return z.tanh()\n")
    made(out / "edited/my_layers.py").write_text("def squash(z):\n    return z.relu()\n")


def presses_and_releases(out):
    """A game's log has a row when a key goes down or up. w is held from 0 to 3.5 s, and a is tapped meanwhile."""
    holds = [("w", 0, 3.5), ("a", 1, 1.2), ("d", 2.5, 2.7), ("a", 4, 4.2), ("w", 5.2, 5.9), ("d", 5.4, 5.6)]
    events = sorted((time, key, word) for key, *times in holds for time, word in zip(times, ("press", "release")))
    middle = np.arange(60) / 10 + 0.05
    held = {key: sum((down < middle) & (middle < up) for one, down, up in holds if one == key) for key in "adw"}
    for number in range(4):
        write_video(out / f"game/take{number}.mp4", film(wander(number, 60)))
        write_table(out / f"game-actions/take{number}.csv", dict(zip(["timestamp", "key", "action"], zip(*events))))
        write_table(out / f"game-truth/take{number}.csv", held)


def second_camera_stalls(out):
    """The side camera freezes after five frames in take1, and gives a new picture every 2.5 s in take2."""
    count = np.arange(60)
    for number, shown in enumerate([count, count.clip(max=4), count // 25 * 25, count]):
        frames = film(wander(number, 60))
        write_video(out / f"takes/take{number}/front.mp4", frames)
        write_video(out / f"takes/take{number}/side.mp4", frames[shown, :, ::-1])


def agent_enters_late(out):
    """In a the arm leaves and returns. In b it enters in the third frame. In c a twin stands beside it."""
    size = (72, 72)
    places = {"a": [12, 24, 50, 50, 24, 12], "b": [50, 50, 30, 20, 12], "c": [12, 24, 50, 50, 50, 24, 12]}
    for name, shifts in places.items():
        frames, masks = [], []
        for t, shift in enumerate(shifts):
            frame = np.array(Image.fromarray(WALL).resize(size, Image.BILINEAR))
            if name == "c":
                twin, mask = draw([92 - 2 * t, -10], -20, size=size)
                frame[mask] = twin[mask]
            arm, mask = (np.roll(each, shift, 1) for each in draw([80 + 2 * t, 25], size=size))
            mask[:, :shift] = False
            frame[mask] = arm[mask]
            frames.append(frame)
            masks.append(mask)
        write_video(out / f"takes/{name}.mp4", frames)
        np.save(made(out / f"takes-truth/{name}.npy"), masks)


def notebook(out):
    """Recordings, and an unchanged copy of a script."""
    first_day(out)
    write_script(out / "mine.py")


def play_after_recalibration(out):
    """The shoulder's zero moved by 20 degrees between the demonstrations and the play."""
    first_day(out, labelled=(0, 1, 2, 7))
    for number in range(8):
        record(out, "play", f"play{number}", wander(100 + number, 80), zero=(20, 0))


def mouse_at_rest(out):
    """A mouse's log has rows only while it moves. It rests in the third and the fifth second."""
    time = np.r_[0:200, 300:400, 500:600] / 100
    for number in range(4):
        random = np.random.default_rng(number)
        moves = {"timestamp": time, "dx": random.integers(1, 6, 400), "dy": random.integers(-5, 6, 400)}
        write_video(out / f"game/take{number}.mp4", film(wander(number, 60)))
        write_table(out / f"game-actions/take{number}.csv", moves)


def other_working_directory(out):
    """Recordings, and an empty folder to work in."""
    first_day(out)
    (out / "elsewhere").mkdir(exist_ok=True)


def script_in_subfolder(out):
    """A copy of a script outside the top folder."""
    write_script(out / "ideas/mine.py")
