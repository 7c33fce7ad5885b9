"""Makes the README's animation: the policies of LAPO and MaskLAM, the pixels in each loss, and where each IDM looks.

python -m benchmarks.front_page --lapo runs/lapo/cheetah-run/laptop_mask-source=sam/seed2 \\
    --masklam runs/masklam/cheetah-run/laptop_mask-source=sam/seed2

These are runs of reproduce.py defaults, and the default flags.
"""

from __future__ import annotations

import contextlib
import sys
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from matplotlib import pyplot as plt

from benchmarks import animation
from common.arguments import parse_flags
from common.cli import UserError
from common.evaluation import episode_seed
from common.sim.envs import make_test_env
from lamtools.experiments.model_figures import eigen_cam
from trained.control import Controller
from trained.inference import TrainedRun

ZOOM = 3
GAP = 6  # pixels between panels


@dataclass
class Args:
    lapo: Path = Path("runs/lapo/cheetah-run/laptop_mask-source=sam/seed2")
    masklam: Path = Path("runs/masklam/cheetah-run/laptop_mask-source=sam/seed2")
    output: Path = Path("docs/cheetahs.gif")
    """a GIF, or an MP4 file"""
    steps: int = 160
    """of each of the first two evaluation episodes"""


@torch.no_grad()
def loss_and_saliency(run: TrainedRun, frames: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """The pixels that the run's loss counts, and the Eigen-CAM of its IDM on the frames: each uint8 (T, H, W, 3)."""
    masks = run.masks(frames) if run.needs_masks else np.ones(frames.shape[:3], bool)
    windows = (np.arange(len(frames))[:, None] + np.arange(-2, 2)).clip(0, len(frames) - 1)
    packed = np.packbits(masks.reshape(len(masks), -1), axis=1)
    batch = {"frames": torch.from_numpy(frames[windows]), "masks": torch.from_numpy(packed[windows])}
    saliency = eigen_cam(run.model, run.script.model_inputs(batch, run.args))
    colors = plt.get_cmap("inferno")(saliency.numpy(), bytes=True)[..., :3]
    gray = frames.mean(-1, keepdims=True)
    return np.where(masks[..., None], frames, 255), (0.35 * gray + 0.65 * colors).astype(np.uint8)


def panel(frames: np.ndarray, titles: list[str]) -> np.ndarray:
    """Enlarged frames, each below its title."""
    large = frames.repeat(ZOOM, axis=1).repeat(ZOOM, axis=2)
    headers = np.stack([animation.draw_header(title, large.shape[2], size=16) for title in titles])
    return np.pad(np.concatenate([headers, large], axis=1), [(0, 0), (0, 0), (0, GAP), (0, 0)], constant_values=255)


def draw_row(method: str, folder: Path, args: Args) -> np.ndarray:
    """A method's row, uint8 (T, H, W, 3). The loss and the saliency are those of the episode beside them."""
    controller = Controller(folder, "cpu")
    with contextlib.closing(make_test_env(controller.meta, "distractor", None, args.steps)) as env:
        episodes = [animation.play(controller, env, "distractor", episode_seed(n, 0), args.steps) for n in range(2)]
    shown = slice(None, None, animation.stride_of(args.output))
    views = loss_and_saliency(TrainedRun(folder, "cpu"), episodes[0][0])
    titles = f"{method}'s loss counts", f"{method} looks at"
    panels = [panel(view[shown], [title] * len(view[shown])) for view, title in zip(views, titles)]
    for number, (frames, returns) in enumerate(episodes, start=1):
        panels.append(panel(frames[shown], [f"episode {number}: return {total:.0f}" for total in returns[shown]]))
    return np.concatenate(panels, axis=2)


def main(args: Args) -> None:
    if not 2 <= args.steps <= 1000:
        raise UserError(f"--steps {args.steps}: give 2 to 1000")
    rows = [draw_row("LAPO", args.lapo, args), draw_row("MaskLAM", args.masklam, args)]
    animation.save(np.concatenate(rows, axis=1), args.output, milliseconds=80)
    print(f"Watch {args.output}")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
