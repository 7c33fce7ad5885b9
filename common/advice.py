"""What to run when a dataset or its masks are missing: the whole command and its cost, the suitable way first."""

from __future__ import annotations

from pathlib import Path

import torch

from common.installation import python_command
from common.tasks import get_task

# Rough rates, see docs/masks.md.
TRACKING_CPU = 1 / 19  # frames/s of one core, SAM at 1024 pixels
TRACKING_A100 = 91.5  # frames/s, as Meta reports it
STUDENT_CPU = 1000 * 64**2  # pixels/s of one core
DISTILL_SECONDS = 400  # on one core: SAM's labels and the student's training


def duration(seconds: float) -> str:
    for unit, length in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:,.0f} {unit}"
    return f"{seconds:.0f} seconds"


def command(script: str, folder: Path, *flags: str) -> str:
    """The command that runs a script on the dataset in `folder`."""
    return python_command(script, "--env", folder.name, "--data-dir", str(folder.parent), *flags)


def no_dataset(folder: Path, quick: bool) -> str:
    """The message for a folder without meta.json. UserError if it holds nothing and its name is no task."""
    convert = f"`{python_command('import_data.py', 'legacy', str(folder.parent))} --data-dir NEW`"
    if any(folder.glob("*/*.h5")):
        return f"{folder} has shards but no meta.json; if an earlier version made it, convert it with {convert}"
    gigabytes = 117 if get_task(folder.name).suite == "dmw" else 260
    small = f"`{command('make_dataset.py', folder, '--quick', '--backgrounds', 'synthetic')}` (minutes, 0.5 GB)"
    full = f"`{command('make_dataset.py', folder)}` (the paper's size: {gigabytes} GB, days on a few cores)"
    ways = f"{full} or {small}" if torch.cuda.is_available() and not quick else f"{small} or {full}"
    return f"{folder}: no dataset. Make it with {ways}; train on a small one with --quick. {convert} converts old ones"


def make_masks(folder: Path, name: str, render: str, frames: int, image_size: int, needs_box: bool) -> str:
    """The two ways to SAM's masks for so many frames of a render."""
    flags = [] if name == "sam" else ["--name", name]
    flags += [] if render == "video" else ["--render", render]
    flags += ["--box", "X0", "Y0", "X1", "Y1"] if needs_box else []
    distilling = duration(DISTILL_SECONDS + frames * image_size**2 / STUDENT_CPU)
    distill = f"`{command('make_masks.py', folder, *flags, '--distill')}` (about {distilling} on one core)"
    track = f"`{command('make_masks.py', folder, *flags)}` (SAM on every frame, as in the paper: about"
    if torch.cuda.is_available():
        ways = f"{track} {duration(frames / TRACKING_A100)} on an A100) or {distill}"
    else:
        ways = f"{distill} or {track} {duration(frames / TRACKING_CPU)} on one core)"
    return f"make them with {ways}" + ("; --show-boxes helps to find the box" if needs_box else "")
