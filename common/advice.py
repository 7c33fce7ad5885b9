"""What to run when a dataset or its masks are missing: the whole command and its cost, the suitable way first."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from common.cli import UserError, read_json
from common.installation import python_command
from common.tasks import TASKS, get_task, is_meta_world

# Rough rates, see docs/masks.md.
TRACKING_CPU = 1 / 19  # frames/s of one core, SAM at 1024 pixels
TRACKING_A100 = 91.5  # frames/s, as Meta reports it for a compiled model
META_WORLD_BOXES = 4  # of the default prompt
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


def dataset_gigabytes(env: str, quick: bool) -> float:
    """The size of a task's dataset with the defaults of make_dataset.py."""
    suite = get_task(env).suite
    return 0.5 if quick else 117 if suite == "dmw" else 260


def mask_kind(settings: dict[str, Any]) -> str:
    """How masks with this NAME.json were made: imported, distilled or tracked."""
    if "import" in settings:
        return "imported"
    return "distilled" if settings.get("distilled") else "tracked"


def distill_duration(frames: int, image_size: int) -> str:
    """The time that make_masks.py --distill takes on one core."""
    return duration(DISTILL_SECONDS + frames * image_size**2 / STUDENT_CPU)


def has_old_data(folder: Path) -> bool:
    """Whether a folder without meta.json holds shards, as those of releases before 0.3.0 do."""
    return any(folder.rglob("*.h5"))


def no_dataset(folder: Path) -> str:
    """The message for a folder without meta.json. UserError if it is empty and no task's."""
    if has_old_data(folder):
        convert = f"`{python_command('import_data.py', 'legacy', str(folder.parent))} --data-dir NEW`"
        return f"{folder} has shards but no meta.json; if an earlier version made it, convert it with {convert}"
    try:
        gigabytes = dataset_gigabytes(folder.name, quick=False)
    except UserError as error:
        raise UserError(
            f"{folder.absolute()} has no meta.json; if it is elsewhere, give --data-dir. {error}"
        ) from error
    if folder.name not in TASKS:
        make = command("make_dataset.py", folder, "--expert", "FILE.py", "--laptop")
        return f"{folder}: no dataset. Make it with `{make}`, as docs/tasks.md shows"
    ways = {
        "for a trial": command("make_dataset.py", folder, "--quick", "--backgrounds", "synthetic"),
        "on a laptop": command("make_dataset.py", folder, "--laptop"),
        f"the paper's size, {gigabytes} GB": command("make_dataset.py", folder),
    }
    if get_task(folder.name).expert_score:  # one of the paper's tasks
        authors = python_command("import_data.py", "authors", folder.name, "--data-dir", str(folder.parent))
        ways["the authors' data"] = authors
    return f"{folder}: no dataset. Choose one:" + "".join(f"\n  {name}: {way}" for name, way in ways.items())


def make_masks(folder: Path, name: str, render: str, frames: int, image_size: int, needs_box: bool) -> str:
    """The two ways to SAM's masks for so many frames of a render; one, if the other render has masks of this name."""
    import torch  # only here: the workers of make_dataset.py import this module

    flags = [] if name == "sam" else ["--name", name]
    flags += [] if render == "video" else ["--render", render]
    flags += ["--box", "X0", "Y0", "X1", "Y1"] if needs_box else []
    distilling = distill_duration(frames, image_size)
    distill = f"`{command('make_masks.py', folder, *flags, '--distill')}` (about {distilling} on one core)"
    boxes = META_WORLD_BOXES if is_meta_world(folder.name) and render != "video" else 1
    work = frames * (1 + 2 * boxes) / 3  # four boxes take three times as long as one
    has_gpu = torch.cuda.is_available()
    if has_gpu:
        tracking = f"{duration(work / TRACKING_A100)} on an A100"
    else:
        tracking = f"{duration(work / TRACKING_CPU)} on one core"
    track = f"`{command('make_masks.py', folder, *flags)}` (SAM on every frame, as in the paper: about {tracking})"
    ways = f"{track} or {distill}" if has_gpu else f"{distill} or {track}"
    begun = read_json(path) if (path := folder / f"{name}.json").exists() else {}
    if begun.get("render", render) != render:
        imported = f"`{command('make_masks.py', folder, *flags, '--import', 'DIR')}`"
        ways = {"imported": imported, "distilled": distill, "tracked": track}[mask_kind(begun)]
    return f"make them with {ways}" + ("; --show-boxes helps to find the box" if needs_box else "")
