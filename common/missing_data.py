"""With a preset, a method script makes what it lacks of a task's data, by running make_dataset.py and make_masks.py.

The backgrounds are synthetic, so that only SAM is downloaded. A dataset of other settings is never added to.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any, BinaryIO

from common import advice
from common.arguments import PRESETS, convert_paths
from common.cli import UserError, read_json
from common.installation import ROOT, require_extra
from common.locks import lock
from common.tasks import TASKS


def preset_of(folder: Path) -> str | None:
    """The preset of make_dataset.py that began a dataset: quick, laptop or starter. None for any other, or none."""
    meta = read_json(path) if (path := folder / "meta.json").exists() else {}
    return next((preset for preset in (*PRESETS, "starter") if meta.get(preset)), None)


def lacks_files(folder: Path, kind: str = "") -> bool:
    """Whether a dataset lacks any shard (kind "") or any file beside them, such as ".sam"."""
    if not (folder / "meta.json").exists():
        return True
    counts = read_json(folder / "meta.json")["shards"]
    return not all((folder / split / f"{n:05d}{kind}.h5").exists() for split in counts for n in range(counts[split]))


def lacks_distilled_masks(folder: Path, render: str) -> bool:
    """Whether a render lacks masks named sam. False if they were begun in another way than by --distill."""
    begun = read_json(path) if (path := folder / "sam.json").exists() else {}
    if begun and (not begun.get("distilled") or "student_sha256" in begun):
        return False
    return lacks_files(folder, ".sam" if begun.get("render", render) == render else f".sam@{render}")


def call(script: str, folder: Path, *flags: str, is_quiet: bool = False) -> bool:
    """Runs a script on a dataset, and returns whether it succeeded."""
    words = [sys.executable, str(ROOT / script), "--env", folder.name, "--data-dir", str(folder.parent), *flags]
    return subprocess.run(words, capture_output=is_quiet).returncode == 0


def make(cost: str, script: str, folder: Path, *flags: str) -> None:
    print(f"{cost}: {advice.command(script, folder, *flags)}", flush=True)
    if not call(script, folder, *flags):
        raise UserError(f"{folder}: {script} failed, as it says above; afterwards, the same command resumes")


def turn(folder: Path) -> BinaryIO:
    """A lock, so that of runs that start together one makes the data."""
    path = folder.with_name(f".{folder.name}.lock")
    try:
        return lock(path, wait=False)
    except BlockingIOError:
        print(f"Waiting for another run, which is making {folder}", flush=True)
        return lock(path, wait=True)


def make_missing_data(args: Any, script: str) -> None:
    """Makes or finishes the dataset and the sam masks that a method script's arguments ask for, if they have a preset.

    script: its file, for the advice if there is neither a preset nor a dataset.
    """
    convert_paths(args)
    folder, render = args.data_dir / args.env, "distractor" if args.distractors else "clean"
    flags = [f"--{preset}" for preset in PRESETS if getattr(args, preset)]
    is_begun = (folder / "meta.json").exists()
    if args.env not in TASKS or (not is_begun and advice.has_old_data(folder)):
        return
    if not flags:
        if not is_begun:
            raise UserError(advice.no_dataset(folder, quick=False, script=Path(script)))
        return
    has_sam = "sam" in args.mask_source.split("+")
    if not (lacks_files(folder) or (has_sam and lacks_distilled_masks(folder, render))):
        return

    flags += ["--backgrounds", "synthetic"] + ([] if args.distractors else ["--renders", "both"])
    if is_begun and not call("make_dataset.py", folder, *flags, "--check", is_quiet=True):
        return  # opening it says what is missing, and how to make that
    if has_sam:
        require_extra("sam", "sam2")
    with turn(folder):
        if not is_begun or lacks_files(folder):  # it refuses what another run has made meanwhile with another preset
            make("Making the dataset first, at the cost below", "make_dataset.py", folder, *flags)
        if has_sam and lacks_distilled_masks(folder, render):
            meta = read_json(folder / "meta.json")
            time = advice.distill_duration(meta["train_transitions"] + meta["test_transitions"], meta["image_size"])
            cost = f"Making masks first, in about {time} on one core, with SAM 2.1 (a download of 160 MB)"
            make(cost, "make_masks.py", folder, "--distill", "--render", render, "--device", args.device)
