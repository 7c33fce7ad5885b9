"""Lets earlier commits write tiny datasets and runs with their own code, in one process for each commit."""

import contextlib
import importlib
import io
import json
import os
import subprocess
import sys
import tarfile
import warnings
from pathlib import Path
from types import ModuleType
from typing import Any, get_args, get_type_hints
from unittest import mock

import numpy as np
import pytest
import tyro
from checkout import ROOT, require_git
from PIL import Image

SIZE = 16
RELEASES = ("b38537d", "a532457", "42e2794", "98e156b", "6f4c371", "cf8e721", "346e592", "b94c1fb", "3d8059c")
RELEASES += ("6ae332b", "8cb6b29", "f02d3ba", "83420d9", "a2f1290", "003751e", "766c266", "30a7073", "40e382c")
RELEASES += ("16d6407", "b020399", "ba11074", "a304826", "20eec54", "d052d40", "a14264c", "01d50ab", "6c7bc32")
RELEASES += ("8064487", "c964704", "1efd0e5", "c7f2a19", "49c9b9c", "348f0d9", "43779bb", "d0384c1", "5ad4e50")
RELEASES += ("283c5ff", "bd034ec", "edd13b6", "12b2e3c", "279f6d5", "a9f73c5", "2b0861e", "742a9c4", "3c6bdeb")
RELEASES += ("b5cffba",)
FORMATS = ("b38537d", "a532457", "6f4c371", "83420d9", "a304826", "49c9b9c", RELEASES[-1])  # and the last release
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
RELEASE_ACTIONS = "--env cheetah-run --mask-source mine --num-episodes 2"
SHORT = "--env cheetah-run --quick --device cpu --eval-episodes 1 --eval-steps 6 --log-every 1 --checkpoint-minutes 0"
RELEASE_RUNS = {  # each release makes those whose script it has
    "masklam": f"{RELEASE_RUN} --stages all",
    "baselines.bc": f"{SHORT} --no-compile --policy-updates 3 --batch-size 4 --num-labels 12",
    "keypoint_policy": f"{SHORT} --mask-source mine --keypoints-updates 3 --policy-updates 2 --keypoints-pixels 16",
}


def export(commit: str, folder: Path) -> Path:
    """Unpacks a commit. Skips the test in a checkout without that history."""
    require_git(f"commit {commit}")
    git = ["git", "-C", ROOT]
    if subprocess.run([*git, "cat-file", "-e", commit], capture_output=True).returncode:
        is_shallow = subprocess.check_output([*git, "rev-parse", "--is-shallow-repository"], text=True) == "true\n"
        cause = "this clone is shallow: git fetch --unshallow" if is_shallow else "this repository's history lacks it"
        pytest.skip(f"needs commit {commit}, and {cause}")
    archive = subprocess.run([*git, "archive", commit], stdout=subprocess.PIPE, check=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder)
    return folder


def write(commit: str, folder: Path, *methods: str) -> Path:
    """Returns a checkout of the commit, with data/ and runs/ that it wrote. methods: of a legacy commit, only these."""
    export(commit, folder)
    (folder / "benchmarks/__init__.py").touch()  # else today's package would go before it
    environment = os.environ | {"PYTHONPATH": str(folder)}
    subprocess.run([sys.executable, __file__, commit, *methods], cwd=folder, env=environment, check=True)
    return folder


def has_script(checkout: Path, script: str) -> bool:
    return (checkout / f"{script.replace('.', '/')}.py").exists()


def action_flags(checkout: Path) -> str:
    """For the release's label_actions.py, with its default code."""
    return RELEASE_ACTIONS + " --code-updates 2" * ("code_updates" in (checkout / "label_actions.py").read_text())


def run_main(module: ModuleType, flags: str) -> None:
    """Runs a script of the release, or of today, in this process."""
    default = module.defaults("cheetah-run", True) if hasattr(module, "defaults") else module.Args()
    module.main(tyro.cli(module.Args, default=default, args=flags.split()))


@contextlib.contextmanager
def played_actions():
    """Lists the actions that rollouts play. The returns of tiny runs are often 0, and would tell nothing."""
    from gymnasium.vector import AsyncVectorEnv

    actions, step = [], AsyncVectorEnv.step

    def record(envs, action):
        actions.append(action)
        return step(envs, action)

    with mock.patch.object(AsyncVectorEnv, "step", record):
        yield actions


def flags_of(arguments: type) -> list[str]:
    """The flags of a command line, aliases and choices included."""
    flags = []
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        for action in tyro.extras.get_parser(arguments)._actions:
            for flag in action.option_strings or ["positional"]:
                flags += [flag, *(f"{flag} {choice}" for choice in action.choices or [])]
    return flags


def flags_by_command(checkout: Path) -> dict[str, list[str]]:
    """The flags of each script and subcommand of the checkout that this process imports from."""
    flags = {}
    for path in [*checkout.glob("*.py"), *checkout.glob("baselines/*.py"), *checkout.glob("benchmarks/*.py")]:
        name = ".".join(path.relative_to(checkout).with_suffix("").parts)
        if name == "import_data":
            sources = get_args(get_type_hints(importlib.import_module(name).main)["args"])
            flags |= {f"{name} {source.__name__}": flags_of(source) for source in sources}
        elif "tyro.cli(" in path.read_text() or "main(parse_args(" in path.read_text():
            flags[name] = flags_of(importlib.import_module(name).Args)
    return flags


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


def write_legacy(commit: str, *methods: str) -> None:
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
    for script in methods or METHODS:
        command(f"{script} {TINY} {METHODS[script]}")
    if methods:
        return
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
    """A simulated dataset with masks and inferred actions; finished runs, and the same up to their first checkpoint."""
    run_main(importlib.import_module("make_dataset"), RELEASE_DATASET)
    save_masks("mine")
    run_main(importlib.import_module("make_masks"), RELEASE_MASKS)
    if has_script(Path(), "label_actions"):
        run_main(importlib.import_module("label_actions"), action_flags(Path()))
    run_class = importlib.import_module("common.run").Run
    save_checkpoint = run_class.save

    def save_and_stop(*args: Any) -> None:
        save_checkpoint(*args)
        raise KeyboardInterrupt

    for script, flags in RELEASE_RUNS.items():
        if has_script(Path(), script):
            module = importlib.import_module(script)
            with mock.patch.object(run_class, "save", save_and_stop), contextlib.suppress(KeyboardInterrupt):
                run_main(module, f"{flags} --variant unfinished")  # first: it must not find keypoints to share
            with played_actions() as actions:
                run_main(module, f"{flags} --variant finished")
            np.save(f"{script}.npy", actions)


if __name__ == "__main__":
    skip_drawing()
    if sys.argv[1] in RELEASES:
        write_release()
        Path("flags.json").write_text(json.dumps(flags_by_command(Path())))
    else:
        write_legacy(*sys.argv[1:])
