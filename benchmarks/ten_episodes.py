"""Keypoint policies from ten labelled episodes on the paper's Meta-World tasks: data, masks, labels, runs and tables.

    python -m benchmarks.ten_episodes
    python -m benchmarks.ten_episodes --tasks push --seeds 1 --labels learned alone true
    python -m benchmarks.ten_episodes --labels play --seeds 1 --hard-seeds 2 3   # from a minute of random play

Rerun the same command to resume. Every run has one thread, and a log in <runs-dir>/logs.
"""

from __future__ import annotations

import itertools
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import pandas as pd

from benchmarks.few_labels import cell, run_logged
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.installation import ROOT
from common.system import cpu_count
from common.tasks import is_meta_world
from lamtools.experiments.paper import DMW, NUMBERS
from lamtools.segmentation.weights import download

# The recipe was tuned on datasets with seeds 0 and 1, and on other rollouts.
DATA = (
    "make_dataset.py --quick --seed 2 --image-size 128 --renders distractor --quality draft --episode-length 200 "
    "--train-transitions 16000 --test-transitions 1000 --shard-transitions 2000"
)
PLAY_TASK = "reach"
PLAY = "--expert play --train-transitions 4800"  # a minute, at 80 steps a second
SEGMENTER = ROOT / "pretrained" / "metaworld-segmenter.pt"
LABEL = "-m robots.label_actions"
POLICY = "-m robots.keypoint_policy --mask-source sam --eval-episodes 50 --eval-steps 200 --eval-envs 1 --capture-video"
EVAL_SEED = 10  # plus the run's seed
HARD_TASKS = ["reach", "push", "pick-place", "peg-insert-side"]

# MaskLAM is trained once per task, whatever the seed, and has these flags in the record.
MASKLAM = (
    "masklam.py --laptop --stages lam --mask-source sam --idm-mask --latent-dim 512 --probe-size 1000 "
    "--lam-updates 2000 --lam-lr 0.003 --lam-weight-decay None"
)
LABELS = ["MaskLAM-laptop", "learned", "play", "alone", "true"]


@dataclass
class Args:
    tasks: tuple[str, ...] = tuple(DMW)
    """Meta-World tasks"""
    labels: tuple[str, ...] = ("learned",)
    """what the policies clone. learned: the actions of label_actions.py; MaskLAM-laptop: those that it decodes from
    MaskLAM's z; play: label_actions.py with the labels of random play, and none of the task's; alone: only the labelled
    episodes; true: all true actions"""
    episodes: tuple[int, ...] = (10,)
    """numbers of labelled episodes"""
    seeds: tuple[int, ...] = (1, 2, 3)
    """of the weights, the choice of labelled episodes and the rollouts"""
    distill: bool = False
    """distill each task's masks from SAM 2.1, instead of using the segmenter in pretrained/"""
    backgrounds: str = "davis"
    """davis, synthetic (no download), or a folder of clips"""
    davis_dir: Path = Path("data/DAVIS")
    """downloaded (0.8 GB) if it is missing"""
    data_dir: Path = Path("data/ten-episodes")
    runs_dir: Path = Path("runs/ten-episodes")
    jobs: int = min(cpu_count(), 4)
    """runs at a time"""
    record: Path | None = None
    """a JSON file to add the results to; the tables then show all that it holds"""
    hard_seeds: tuple[int, ...] = ()
    """further seeds for reach, push, pick-place and peg-insert-side"""


def seeds_and_tasks(args: Args) -> list[tuple[int, str]]:
    hard = [task for task in args.tasks if task in HARD_TASKS]
    return list(dict.fromkeys([*itertools.product(args.seeds, args.tasks), *itertools.product(args.hard_seeds, hard)]))


def execute(args: Args, task: str, name: str, command: str, *flags: object) -> None:
    """Runs a script on a task's dataset, with its output in a log. UserError with its last line if it fails."""
    log = args.runs_dir / "logs" / f"{task}_{name}.log"
    print(f"running: {log}", flush=True)
    run_logged(log, command, "--env", task, "--data-dir", args.data_dir, *flags)


def train(args: Args, task: str, variant: str, seed: int, command: str) -> Path:
    """Runs a training script to its end, and returns the run's folder."""
    flags = ["--runs-dir", args.runs_dir, "--variant", variant, "--seed", seed]
    execute(args, task, f"{variant}_seed{seed}", command, *flags)
    (folder,) = args.runs_dir.glob(f"*/{task}/{variant}/seed{seed}")
    return folder


def render(args: Args, task: str, flags: str = "") -> None:
    """Makes a task's dataset, on all cores."""
    execute(args, task, "data", f"{DATA} {flags}", "--backgrounds", args.backgrounds, "--davis-dir", args.davis_dir)


def prepare(args: Args, task: str) -> Path | None:
    """Makes a dataset's masks. If the labels need MaskLAM, it trains that too, and returns its folder."""
    execute(args, task, "masks", "make_masks.py", *(["--distill"] if args.distill else ["--student", SEGMENTER]))
    return train(args, task, "lam-MaskLAM-laptop", 1, MASKLAM) if "MaskLAM-laptop" in args.labels else None


def record_play(args: Args) -> None:
    """Makes the dataset of random play that all tasks share, and its masks."""
    args = replace(args, data_dir=args.data_dir / "play", runs_dir=args.runs_dir / "play", labels=())
    render(args, PLAY_TASK, PLAY)
    prepare(args, PLAY_TASK)


def infer_actions(args: Args, task: str, source: str, episodes: int, seed: int, latents: Path | None) -> str:
    """Stores the actions from one source beside the dataset, and returns their name."""
    name = f"{source}-{episodes}-seed{seed}"
    flags = ["--num-episodes", episodes, "--seed", seed, "--name", name]
    flags += ["--latents", latents] if source == "MaskLAM-laptop" else []
    flags += ["--labels-from", args.data_dir / "play" / PLAY_TASK] if source == "play" else []
    execute(args, task, f"labels-{name}", f"{LABEL} --mask-source sam", *flags)
    return name


def measure(args: Args, task: str, labels: str, episodes: int, seed: int, latents: Path | None) -> dict[str, Any]:
    """Trains and evaluates one policy. Returns its row of the record."""
    actions, quality = "true", None
    if labels != "true":
        actions = infer_actions(args, task, "learned" if labels == "alone" else labels, episodes, seed, latents)
    if labels not in ("true", "alone"):
        quality = read_json(args.data_dir / task / f"actions-{actions}.quality.json")
    command = f"{POLICY} --eval-seed {EVAL_SEED + seed} --actions {actions}" + (
        " --labelled-only" if labels == "alone" else ""
    )
    folder = train(args, task, "true" if labels == "true" else f"{labels}-{episodes}", seed, command)

    result = read_json(folder / "result.json")
    name = f"policy-{result['args']['num_labels'][0]}"
    print(f"success rate {result[name]['success_rate']:.2f}: {folder / name}.mp4", flush=True)
    return {
        "task": task,
        "labels": labels,
        "episodes": episodes,
        "seed": seed,
        "backgrounds": args.backgrounds,
        "segmenter": "distilled on the task" if args.distill else SEGMENTER.name,
        "command": f"python {command} --env {task} --seed {seed}",
        **{key: result["stages"]["policy"][key] for key in ("commit", "machine", "torch")},
        **{key: result[name][key] for key in ("success_rate", "success_rate_ci95")},
        "label_quality": quality,
        "mask_quality": read_json(args.data_dir / task / "sam.quality.json")["test/distractor"],
        "keypoint_probe": result["keypoints"],
        "core_minutes": result["core_minutes"],
    }


def table(runs: pd.DataFrame) -> str:
    """A row for each task and a column for each source of labels, beside the paper's MaskLAM@SAM.

    A mean over tasks takes only the seeds that all of them have.
    """
    paper = NUMBERS["return"]["dmw"]["distractor"]["MaskLAM@SAM"]
    rates = runs.pivot(index="task", columns=["labels", "seed"], values="success_rate").sort_index(axis=1)
    groups = {task: [task] for task in dict.fromkeys([*DMW, *rates.index])}
    groups |= {"mean of the four hard tasks": HARD_TASKS, "mean of all ten": DMW}
    rows = []
    for name, tasks in groups.items():
        if set(tasks) <= set(rates.index):
            means = rates.loc[tasks].mean(skipna=False).dropna()
            row = {"task": name} | {labels: cell(seeds) for labels, seeds in means.groupby(level="labels")}
            if set(tasks) <= set(paper):
                row["paper"] = f"{100 * sum(paper[task][0] for task in tasks) / len(tasks):.0f}"
            rows.append(row)
    cells = pd.DataFrame(rows)
    columns = dict.fromkeys(("task", *LABELS, *runs["labels"], "paper"))  # a record may hold further sources
    return cells[[name for name in columns if name in cells]].fillna("").to_markdown(index=False)


def key(row: dict[str, Any]) -> tuple[Any, ...]:
    return row["task"], row["labels"], row["episodes"], row["seed"]


def main(args: Args) -> None:
    if unknown := [name for name in args.labels if name not in LABELS]:
        raise UserError(f"--labels {unknown[0]}: take one of {', '.join(LABELS)}")
    if unknown := [task for task in args.tasks if not is_meta_world(task)]:
        raise UserError(f"--tasks {unknown[0]} is not a Meta-World task; common/tasks.py lists them")
    if not (args.tasks and args.labels and args.episodes and args.seeds) or args.jobs < 1:
        raise UserError("--tasks, --labels, --episodes, --seeds and --jobs each need at least one")
    if args.distill:
        download("the masks need them; connect and run the same command again")
    rows = {key(row): row for row in read_json(args.record)["runs"]} if args.record and args.record.exists() else {}
    commands = {"data": f"python {DATA}", "play": f"python {DATA} {PLAY} --env {PLAY_TASK}"}
    tasks = list(dict.fromkeys(args.tasks))
    for task in tasks:
        render(args, task)
    if "play" in args.labels:
        record_play(args)
    with ThreadPoolExecutor(args.jobs) as pool:
        latents = dict(zip(tasks, pool.map(partial(prepare, args), tasks)))

    def measure_seed(seed: int, task: str) -> list[dict[str, Any]]:
        """One after the other, since they share keypoints and labels."""
        settings = [
            (labels, count) for labels in args.labels for count in ((0,) if labels == "play" else args.episodes)
        ]
        return [measure(args, task, labels, episodes, seed, latents[task]) for labels, episodes in settings]

    with ThreadPoolExecutor(args.jobs) as pool:
        for new_rows in pool.map(lambda job: measure_seed(*job), seeds_and_tasks(args)):
            rows |= {key(row): row for row in new_rows}
            if args.record:
                write_json(args.record, commands | {"runs": sorted(rows.values(), key=key)})
    runs = pd.DataFrame(rows.values())
    for episodes, group in runs.groupby("episodes"):
        print(f"\nSuccess in percent from {episodes} labelled episodes, with held-out backgrounds:\n\n{table(group)}")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
