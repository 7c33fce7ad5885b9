"""Lets earlier commits write tiny datasets and runs with their own code, in one process for each commit."""

import importlib
import io
import os
import subprocess
import sys
import tarfile
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import pytest
import tyro
from PIL import Image

ROOT = Path(__file__).parents[1]
SIZE = 16
RELEASE = "b38537d"
DATASET = f"--quick --image-size {SIZE} --episode-length 6 --train-transitions 18 --test-transitions 12 --workers 1"
TINY = (
    "--quick --device cpu --no-compile --lam-updates 3 --policy-updates 2 --decoder-updates 2 --batch-size 4 "
    "--latent-dim 4 --num-labels 12 --eval-episodes 1 --eval-steps 6 --log-every 1 --clips-dir clips"
)
METHODS = {
    "lapo": "--decoder-dim 8 --no-distractors",
    "masklam": "--mask-source mine",
    "laom_labels": "--head-dim 8",
    "laof": "--world-model-width 2 --raft-iterations 1 --raft-checkpoint raft.pth",
    "lapo_slots": "--slot-updates 2 --slot-dim 8 --renderer-dim 8 --lam-dim 8 --offset 2 --dino-model test_vit "
    "--dino-image-size 32",
}
RELEASE_DATASET = f"{DATASET} --backgrounds synthetic"
RELEASE_MASKS = "--import mine --name mine"
RELEASE_RUN = f"{TINY} --mask-source mine --stages lam --probe-size 10 --checkpoint-minutes 0"


def export(commit: str, folder: Path) -> Path:
    """Unpacks a commit. Skips the test in a checkout without that history."""
    archive = subprocess.run(["git", "-C", ROOT, "archive", commit], capture_output=True)
    if archive.returncode:
        pytest.skip(f"needs commit {commit}: git fetch --unshallow")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder)
    return folder


def write(commit: str, folder: Path) -> Path:
    """Returns a checkout of the commit, with data/ and runs/ that it wrote."""
    export(commit, folder)
    environment = os.environ | {"PYTHONPATH": str(folder)}
    subprocess.run([sys.executable, __file__, commit], cwd=folder, env=environment, check=True)
    return folder


def run_main(module: ModuleType, flags: str) -> None:
    """Runs a script of the release, or of today, in this process."""
    default = module.defaults("cheetah-run", True) if hasattr(module, "defaults") else module.Args()
    module.main(tyro.cli(module.Args, default=default, args=flags.split()))


# The rest runs inside the old checkout: `common` and the scripts are that commit's.


def command(line: str) -> None:
    """Runs a command line of 9e298c7 or 89433e0 in this process."""
    sys.argv = line.split()
    module = importlib.import_module(sys.argv[0])
    cli = getattr(module, "cli", None) or module.runs.cli
    cli(module.main, getattr(module, "defaults", None) or getattr(module, "default_args", None) or module.Args())


def save(path: str, array: np.ndarray) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    if path.endswith(".png"):
        Image.fromarray(array).save(path)
    else:
        np.save(path, array)


def save_masks(folder: str) -> None:
    """Random masks for each episode of the simulated dataset."""
    rng = np.random.default_rng(0)
    for split, episodes in (("train", 3), ("test", 2)):
        for episode in range(episodes):
            for render in ("clean", "distractor"):
                save(f"{folder}/{split}/{render}/{episode:05d}.npy", rng.random((7, SIZE, SIZE)) < 0.3)


def skip_drawing() -> None:
    """Figures would take most of the time."""

    def touch(path: Path, *args: Any, **kwargs: Any) -> Path:
        path.touch()
        return path

    pictures = importlib.import_module("common.pictures")
    for name in ("rows", "curves", "frame_rows", "contact_sheet"):
        setattr(pictures, name, touch)


def write_legacy(commit: str) -> None:
    """A simulated dataset with masks and a run of each method; imported videos too where there was an importer."""
    import torch  # not at the top: worker processes import this file
    from torchvision.models.optical_flow import raft_small

    torch.manual_seed(0)
    torch.save(raft_small().state_dict(), "raft.pth")
    rng = np.random.default_rng(0)
    for clip, frame in np.ndindex(10, 5):
        save(f"clips/{clip}/{frame}.png", rng.integers(256, size=(SIZE, SIZE, 3), dtype=np.uint8))
    command(f"make_dataset {DATASET} --backgrounds clips --episodes-per-shard 2")
    save_masks("mine/cheetah-run")
    command("make_masks --import mine --name mine")
    for script, flags in METHODS.items():
        command(f"{script} {TINY} {flags}")
    if commit == "9e298c7":
        for clip in range(10):
            save(f"actions/{clip}.npy", rng.normal(size=(5, 2)))
            save(f"masks/{clip}.npy", rng.random((5, SIZE, SIZE)) < 0.3)
        command(f"import_data videos clips --name robot --size {SIZE} --fps 10 --actions actions --masks masks")
        command(f"import_data videos clips --name plain --size {SIZE}")
        command(f"masklam {TINY} --env robot --num-labels 8 12 --max-offset-seconds 0.2 --probe-at 1 2")
        command(f"lapo {TINY} --env plain --stages lam")
    else:
        command(f"masklam {TINY} --input-mask --no-mask-channel --seed 2")


def write_release() -> None:
    """A simulated dataset with masks, a finished run, and the same run ended right after its first checkpoint."""
    run_main(importlib.import_module("make_dataset"), RELEASE_DATASET)
    save_masks("mine")
    run_main(importlib.import_module("make_masks"), RELEASE_MASKS)
    masklam = importlib.import_module("masklam")
    run_main(masklam, f"{RELEASE_RUN} --variant finished")
    save_checkpoint = masklam.Run.save

    def save_and_exit(*args: Any) -> None:
        save_checkpoint(*args)
        sys.exit()

    masklam.Run.save = save_and_exit
    run_main(masklam, f"{RELEASE_RUN} --variant unfinished")


if __name__ == "__main__":
    skip_drawing()
    if sys.argv[1] == RELEASE:
        write_release()
    else:
        write_legacy(sys.argv[1])
