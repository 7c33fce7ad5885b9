"""Films lapo-cheetah and masklam-cheetah on held-out backgrounds: their policies, and the flows decoded from z.

python -m benchmarks.cheetahs
"""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch

from benchmarks import animation
from common.arguments import parse_flags
from common.cli import UserError
from common.evaluation import episode_seed
from common.pictures import flow_colors
from common.sim.envs import make_test_env
from trained.control import Controller
from trained.inference import TrainedRun
from trained.loading import find_run

RUNS = {"LAPO": "lapo-cheetah", "MaskLAM": "masklam-cheetah"}
ZOOM = 4
FULL_COLOR = 1.5  # pixels of motion, for both methods


@dataclass
class Args:
    output: Path = Path("runs/cheetahs.mp4")
    """an MP4 file, or a GIF"""
    steps: int = 240
    """of the evaluation episode whose recorded returns are closest to both policies' medians"""


@torch.no_grad()
def what_z_holds(run: TrainedRun, frames: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """The pixels that the loss counts, and the motion that z gives all pixels: each uint8 (T - 1, H, W, 3)."""
    masks = run.masks(frames) if run.needs_masks else np.ones(frames.shape[:3], bool)
    z, counted = torch.from_numpy(run.latent_actions(frames, masks)), masks[1:, ..., None]
    flow = run.model.fdm.flow(z, run.image_size) * run.image_size / 2  # type: ignore[union-attr,operator]
    flow /= flow.norm(dim=1, keepdim=True).clamp(min=FULL_COLOR)
    unit = torch.full_like(flow[:1], 0.5**0.5)  # `flow_colors` scales by the fastest pixel that it gets
    colors = (255 * (flow_colors(torch.cat([unit, flow]))[1:] + 0.5)).round().byte().movedim(1, -1).numpy()
    return np.where(counted, frames[1:], 255), colors


def panel(frames: np.ndarray, titles: list[str]) -> np.ndarray:
    """Enlarged frames, each below its title."""
    large = frames.repeat(ZOOM, axis=1).repeat(ZOOM, axis=2)
    headers = {title: animation.draw_header(title, large.shape[2], size=19) for title in set(titles)}
    return np.concatenate([np.stack([headers[title] for title in titles]), large], axis=1)


def film(title: str, name: str, episode: int, args: Args) -> tuple[np.ndarray, float]:
    """A method's row of the video, uint8 (T, H, W, 3), and its return."""
    controller = Controller(name, "cpu")
    with contextlib.closing(make_test_env(controller.meta, "distractor", None, args.steps)) as env:
        frames, returns = animation.play(controller, env, "distractor", episode_seed(episode, 0), args.steps)
    counted, motion = what_z_holds(TrainedRun(name, "cpu"), frames)
    shown = slice(None, None, animation.stride_of(args.output))
    titles = [f"{title}'s policy: {total:.0f}" for total in returns[1:][shown]]
    panels = [
        panel(frames[1:][shown], titles),
        panel(counted[shown], ["pixels in its loss"] * len(titles)),
        panel(motion[shown], ["flow decoded from z"] * len(titles)),
    ]
    return np.concatenate(panels, axis=2), returns[-1]


def main(args: Args) -> None:
    if not 2 <= args.steps <= 1000:
        raise UserError(f"--steps {args.steps}: give 2 to 1000")
    first, *others = map(find_run, RUNS.values())
    (episode,) = animation.chosen_episodes(animation.Args(first, episodes=1, others=tuple(others), typical=True))
    rows, returns = zip(*(film(title, name, episode, args) for title, name in RUNS.items()))
    animation.save(np.concatenate(rows, axis=1), args.output, milliseconds=80)
    scores = " and ".join(f"{title} {total:.0f}" for title, total in zip(RUNS, returns))
    print(f"Returns in {args.steps} steps: {scores}. Watch {args.output}")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
