"""Films runs together, as a GIF or an MP4 file: each policy plays its first evaluation episodes below its title.

python -m benchmarks.animation RUN --others RUN --titles LAPO MaskLAM
"""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass
from pathlib import Path

import gymnasium
import numpy as np
import tyro
from PIL import Image, ImageDraw, ImageFont

from common.arguments import parse_flags
from common.cli import UserError, atomic_path, read_json
from common.evaluation import episode_seed
from common.sim.envs import make_test_env
from common.video import write_video
from trained.control import Controller
from trained.loading import find_run

WIDTH = 256  # of an episode, in pixels
STRIDE = 4  # simulator steps per frame of a GIF
HEADER = 40  # pixels above each row


@dataclass
class Args:
    run: tyro.conf.Positional[Path]
    episodes: int = 3
    steps: int = 112
    output: Path = Path("docs/rollouts.gif")
    others: tuple[Path, ...] = ()
    """runs for further rows"""
    titles: tuple[str, ...] = ()
    """one for each row; none: the runs' folders"""
    side_by_side: bool = False
    """the runs beside each other, with the return so far of their first episode in the title"""
    milliseconds: int = 120
    """for each frame of a GIF"""
    typical: bool = False
    """not the first evaluation episodes, but those whose recorded returns are closest to each run's median"""
    returns: bool = False
    """the title above each episode, with its return so far"""


def play(run: Controller, env: gymnasium.Env, render: str, seed: int, steps: int) -> tuple[np.ndarray, np.ndarray]:
    """The frames of an episode, uint8 (steps, H, W, 3), and the return up to each.

    One that succeeds repeats its last frame, with a green border.
    """
    rewards = np.zeros(steps)
    observation, _ = env.reset(seed=seed)
    run.reset()
    frames = [observation[f"{render}/observation"]]
    while len(frames) < steps:
        observation, rewards[len(frames)], success, _, _ = env.step(run(frames[-1]))
        frames.append(observation[f"{render}/observation"])
        if success:
            last = np.full_like(frames[-1], (0, 190, 60))
            last[3:-3, 3:-3] = frames[-1][3:-3, 3:-3]
            frames += [last] * (steps - len(frames))
    return np.stack(frames), rewards.cumsum()


def chosen_episodes(args: Args) -> list[int]:
    """The numbers of the evaluation episodes that all runs play."""
    if not args.typical:
        return list(range(args.episodes))
    distances = []
    for folder in (args.run, *args.others):
        result = read_json(find_run(folder) / "result.json")
        policies = [name for name in result if name.startswith("policy-") and result[name].get("returns")]
        returns = result[max(policies, key=lambda name: (len(name), name))]["returns"] if policies else []
        if len(returns) < args.episodes:
            raise UserError(f"--typical: {folder} has the returns of {len(returns)} episodes, not {args.episodes}")
        distances.append(np.abs(returns - np.median(returns)))
    return np.argsort([sum(episode) for episode in zip(*distances)], kind="stable")[: args.episodes].tolist()


def stride_of(output: Path) -> int:
    return STRIDE if output.suffix == ".gif" else 2


def draw_row(folder: Path, title: str, args: Args) -> np.ndarray:
    """A run's episodes side by side below a title, uint8 (T, H, W, 3)."""
    stride = stride_of(args.output)
    controller = Controller(folder)
    run_args = read_json(find_run(folder) / "result.json")["args"]
    render = "distractor" if run_args["distractors"] else "clean"
    seeds = [episode_seed(episode, run_args.get("eval_seed", 0)) for episode in chosen_episodes(args)]
    with contextlib.closing(make_test_env(controller.meta, render, None, args.steps)) as env:
        episodes, returns = zip(*(play(controller, env, render, seed, args.steps) for seed in seeds))
    row = np.concatenate(episodes, axis=2)[::stride]
    zoom = max(1, WIDTH // row.shape[1])
    row = row.repeat(zoom, axis=1).repeat(zoom, axis=2)
    titled = returns if args.returns else returns[:1]
    counts = args.side_by_side or args.returns
    headers = []
    for totals in titled:
        titles = [f"{title}: return {total:.0f}" if counts else title for total in totals[::stride]]
        headers.append(np.stack([draw_header(each, row.shape[2] // len(titled)) for each in titles]))
    return np.concatenate([np.concatenate(headers, axis=2), row], axis=1)


def draw_header(title: str, width: int, size: int = 24) -> np.ndarray:
    header = Image.new("RGB", (width, HEADER), "white")
    ImageDraw.Draw(header).text((6, HEADER / 2), title, "black", ImageFont.load_default(size), anchor="lm")
    return np.asarray(header)


def save(frames: np.ndarray, output: Path, milliseconds: int) -> None:
    """Writes uint8 (T, H, W, 3) as a GIF with so long a time for each frame, or else as an MP4 file."""
    if output.suffix != ".gif":
        write_video(output, [list(frames)])
        return
    images = [Image.fromarray(pixels).quantize(96, Image.Quantize.FASTOCTREE) for pixels in frames]
    with atomic_path(output) as path:
        images[0].save(path, save_all=True, append_images=images[1:], duration=milliseconds, loop=0)


def main(args: Args) -> None:
    folders = [args.run, *args.others]
    titles = args.titles or [str(folder) for folder in folders]
    if len(titles) != len(folders):
        raise UserError(f"--titles has {len(titles)} titles for {len(folders)} runs")
    rows = [draw_row(folder, title, args) for folder, title in zip(folders, titles)]
    save(np.concatenate(rows, axis=2 if args.side_by_side else 1), args.output, args.milliseconds)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
