"""Kills every script at random moments and repeats its command: it must leave what an undisturbed one leaves.

By hand; all scripts take about an hour on two cores:

    PYTHONPATH=. python tests/helpers/campaign.py --kills 10
    PYTHONPATH=. python tests/helpers/campaign.py --kills 10 --scripts lapo
"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import h5py
import numpy as np
import torch
import tyro
from checkout import ROOT
from PIL import Image
from tiny_runs import BASELINES, SCRIPTS, TINY, module_name
from torchvision.models.optical_flow import raft_small

DISTILL = "--distill --render distractor --resolution 256 --label-episodes 7 --label-frames 2 --student-updates 60"
SIZES = "--train-transitions 400 --test-transitions 80 --shard-transitions 80 --episode-length 40"
COMMANDS = {  # what follows python -m
    "make_dataset": f"make_dataset --quick --backgrounds synthetic --action-noise 0.1 {SIZES}",
    "make_masks": "make_masks --name mine --import masks",
    "distill": f"make_masks {DISTILL}",
    "import_data": "import_data videos videos --name own --size 32 --clip-seconds 8",
    **{script: f"{module_name(script)} --variant x {TINY} {flags}" for script, flags in SCRIPTS.items()},
    **{script: f"{script} --variant x {flags}" for script, flags in BASELINES.items()},
}


@dataclass
class Args:
    kills: int = 10
    """of each script, before it may end"""
    scripts: tuple[str, ...] = tuple(COMMANDS)
    """without .py; distill is make_masks.py --distill, which downloads SAM's weights"""
    seed: int = 1
    """of the moments"""


def prepare(folder: Path) -> None:
    """What the scripts read: random weights of RAFT, a small data set, masks of it, and recordings."""
    torch.manual_seed(0)
    torch.save(raft_small().state_dict(), folder / "raft.pth")
    start("make_dataset", folder).wait()
    for split in ("train", "test"):
        for render in ("clean", "distractor"):
            arrays = [h5py.File(path) for path in sorted((folder / "data" / "cheetah-run" / split).glob("*.h5"))]
            episodes = [
                part for file in arrays for part in np.split(file[f"{render}/mask"][:], file["episode_start"][1:-1])
            ]
            for number, masks in enumerate(episodes):
                path = folder / "masks" / split / render / f"{number:05d}.npy"
                path.parent.mkdir(parents=True, exist_ok=True)
                np.save(path, np.unpackbits(masks, axis=1).reshape(len(masks), 64, 64))
    for number in range(12):
        frames = np.random.default_rng(number).integers(0, 256, (40, 32, 32, 3), np.uint8)
        recording = folder / "videos" / f"{number}"
        recording.mkdir(parents=True)
        for t, frame in enumerate(frames):
            Image.fromarray(frame).save(recording / f"{t:03d}.png")


def fresh(source: Path, folder: Path, script: str) -> None:
    """Makes `folder` what a script begins with."""
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(source, folder, ignore=shutil.ignore_patterns("data") if script == "make_dataset" else None)


def start(script: str, folder: Path) -> subprocess.Popen:
    command = [sys.executable, "-m", *COMMANDS[script].split()]
    environment = os.environ | {"OMP_NUM_THREADS": "1", "PYTHONPATH": str(ROOT)}
    with open(folder / "log", "a") as log:
        return subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)


def content(folder: Path) -> dict[str, object]:
    """What must be the same, by file: the bytes of data, the weights and metrics of runs.

    A process that is killed leaves the file that it was writing, for an hour, under a name with a dot.
    """
    found: dict[str, object] = {}
    for path in sorted(path for path in folder.rglob("[!.]*") if path.is_file() and path.name != "log"):
        name = str(path.relative_to(folder))
        if path.suffix == ".pt" and name.startswith("runs/"):
            found |= {f"{name} {key}": tensor.numpy().tobytes() for key, tensor in torch.load(path)["model"].items()}
        elif path.name == "result.json":
            result = json.loads(path.read_text())
            found[name] = {key: value for key, value in result.items() if key not in ("stages", "core_minutes")}
        elif path.name not in ("metrics.jsonl", "curves.png"):  # which have times, and some lines twice
            found[name] = path.read_bytes()
    return found


def disturb(script: str, source: Path, folder: Path, kills: int, chance: random.Random) -> set[str]:
    """Kills a script so often, and returns what differs from an undisturbed run whenever it reaches its end."""
    fresh(source, folder, script)
    begin = time.monotonic()
    assert start(script, folder).wait() == 0, (folder / "log").read_text()
    seconds = time.monotonic() - begin
    expected = content(folder)
    different: set[str] = set()
    kills_left = kills
    while kills_left:
        fresh(source, folder, script)
        while True:
            process = start(script, folder)
            try:
                process.wait(chance.uniform(0, seconds) if kills_left else None)
                break
            except subprocess.TimeoutExpired:
                process.send_signal(signal.SIGKILL)
                process.wait()
                kills_left -= 1
        assert process.returncode == 0, (folder / "log").read_text()
        actual = content(folder)
        different |= {name for name in expected | actual if expected.get(name) != actual.get(name)}
    print(f"{script}: {kills} kills, {len(expected)} files and tensors, different: {sorted(different)}", flush=True)
    return different


def main(args: Args) -> None:
    chance = random.Random(args.seed)
    with tempfile.TemporaryDirectory() as temporary:
        source = Path(temporary, "source")
        source.mkdir()
        prepare(source)
        differences = [disturb(script, source, Path(temporary, "work"), args.kills, chance) for script in args.scripts]
    sys.exit(any(differences))


if __name__ == "__main__":
    main(tyro.cli(Args, description=__doc__))
