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

from benchmarks.few_labels import cell, count_labels, run_logged
from benchmarks.records import with_former_preset
from common import pictures
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.data import Dataset
from common.installation import ROOT
from common.system import cpu_count
from common.tasks import is_meta_world
from lamtools.experiments.paper import DMW, PAPER
from lamtools.segmentation.weights import download

# The recipe was tuned on datasets with seeds 0 and 1, and on other rollouts.
DATA = (
    "make_dataset.py --quick --seed 2 --image-size 128 --renders distractor --quality draft --episode-length 200 "
    "--train-transitions 16000 --test-transitions 1000 --shard-transitions 2000"
)
# The same train split with a larger test split, from benchmarks.nmse. It serves where --data-dir holds it.
NMSE_DATA = "make_dataset.py --laptop --seed 2 --num-videos 0 --train-transitions 16000 --test-transitions 6400"
PLAY_TASK = "reach"
PLAY = "--expert play --train-transitions 4800"  # a minute, at 80 steps a second
SEGMENTER = ROOT / "pretrained" / "metaworld-segmenter.pt"
POLICY = "keypoint_policy.py --mask-source sam --eval-episodes 50 --eval-steps 200 --eval-envs 1 --capture-video"
EVAL_SEED = 10  # plus the run's seed
HARD_TASKS = ["reach", "push", "pick-place", "peg-insert-side"]

# Where a policy's actions come from. Latent action models are trained once per task, whatever the seed.
STAGE_1 = "--quick --stages lam --probe-size 100 --batch-size 8"
LATENTS = {
    "LAPO": f"lapo.py {STAGE_1} --lam-updates 1000",
    "MaskLAM": f"masklam.py {STAGE_1} --lam-updates 1000 --mask-source sam",
    "MaskLAM-flags": f"masklam.py {STAGE_1} --lam-updates 1600 --mask-source sam "
    "--predict-mask 1 --latent-tanh --latent-dim 512 --fdm-reduction 2",
    "MaskLAM-patch": "masklam.py --laptop --stages lam --probe-size 100 --batch-size 16 --lam-updates 1500 "
    "--mask-source sam",
    "MaskLAM-laptop": "masklam.py --laptop --stages lam --mask-source sam",
}
IDM = (
    "-m baselines.idm --quick --encoder strided --swap-backgrounds --mask-source sam --idm-updates 1500 --idm-lr 2e-3 "
    "--probe-size 100 --policy-updates 1 --eval-episodes 1 --eval-steps 1"  # only its labels are used
)
MASKED_IDMS = {"IDM-masked": "-m baselines.masked_idm", "IDM-laptop": "-m benchmarks.laptop_idm"}
LABELS = [*LATENTS, "pose", "learned", "play", "IDM", *MASKED_IDMS, "alone", "true"]


@dataclass
class Args:
    tasks: tuple[str, ...] = tuple(DMW)
    """Meta-World tasks"""
    labels: tuple[str, ...] = ("learned",)
    """what the policies clone. learned, pose: actions inferred from that code; LAPO, MaskLAM, MaskLAM-flags,
    MaskLAM-patch, MaskLAM-laptop: from their z; IDM: by a supervised inverse dynamics model; IDM-masked: by one that
    gets masks and several offsets, as the codes do; IDM-laptop: by one with MaskLAM-laptop's encoder and masks; play:
    from the learned code with the labels of random play, and none of the task's; alone: only the labelled episodes;
    true: all true actions"""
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
    figure: Path | None = None
    """an image file for success against the number of labelled episodes"""

    def __post_init__(self) -> None:
        if self.hard_seeds is None or isinstance(self.hard_seeds, Path):  # releases have had either in this position
            self.figure, self.hard_seeds = self.hard_seeds, ()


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
    execute(args, task, f"{variant}_seed{seed}", with_former_preset(command, task), *flags)
    (folder,) = args.runs_dir.glob(f"*/{task}/{variant}/seed{seed}")
    return folder


def data_command(args: Args, task: str) -> str:
    meta = args.data_dir / task / "meta.json"
    return NMSE_DATA if meta.exists() and read_json(meta).get("laptop") else DATA


def render(args: Args, task: str, flags: str = "") -> None:
    """Makes a task's dataset, on all cores."""
    meta = args.data_dir / task / "meta.json"
    seed = ["--seed", read_json(meta).get("seed", 0)] if meta.exists() else []  # an earlier release took another
    command = f"{data_command(args, task)} {flags}"
    execute(args, task, "data", command, "--backgrounds", args.backgrounds, "--davis-dir", args.davis_dir, *seed)


def prepare(args: Args, task: str) -> dict[str, Path]:
    """Makes a dataset's masks, and trains its latent action models. Returns their folders."""
    execute(args, task, "masks", "make_masks.py", *(["--distill"] if args.distill else ["--student", SEGMENTER]))
    return {name: train(args, task, f"lam-{name}", 1, LATENTS[name]) for name in args.labels if name in LATENTS}


def record_play(args: Args) -> None:
    """Makes the dataset of random play that all tasks share, and its masks."""
    args = replace(args, data_dir=args.data_dir / "play", runs_dir=args.runs_dir / "play", labels=())
    render(args, PLAY_TASK, PLAY)
    prepare(args, PLAY_TASK)


def infer_actions(args: Args, task: str, source: str, episodes: int, seed: int, latents: dict[str, Path]) -> str:
    """Stores the actions from one source beside the dataset, and returns their name."""
    name = f"{source}-{episodes}-seed{seed}"
    if source == "IDM":
        count = count_labels(Dataset(args.data_dir, task, "train"), episodes, seed)
        folder = train(args, task, f"idm-{episodes}", seed, f"{IDM} --num-labels {count}")
        execute(args, task, f"labels-{name}", "-m benchmarks.idm_labels", "--run", folder, "--name", name)
    else:
        flags = ["--num-episodes", episodes, "--seed", seed, "--name", name]
        flags += ["--latents", latents[source]] if source in latents else []
        flags += ["--code", source] if source in ("pose", "learned") else []
        flags += ["--labels-from", args.data_dir / "play" / PLAY_TASK] if source == "play" else []
        script = MASKED_IDMS.get(source, "label_actions.py")
        execute(args, task, f"labels-{name}", f"{script} --mask-source sam", *flags)
    return name


def measure(args: Args, task: str, labels: str, episodes: int, seed: int, latents: dict[str, Path]) -> dict[str, Any]:
    """Trains and evaluates one policy. Returns its row of the record."""
    actions, quality = "true", None
    if labels != "true":
        actions = infer_actions(args, task, "pose" if labels == "alone" else labels, episodes, seed, latents)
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
        "data": f"python {data_command(args, task)}",
        "data_seed": read_json(args.data_dir / task / "meta.json").get("seed", 0),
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
    paper = read_json(PAPER)["return"]["dmw"]["distractor"]["MaskLAM@SAM"]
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
    return cells[[name for name in ("task", *LABELS, "paper") if name in cells]].fillna("").to_markdown(index=False)


def draw_budgets(path: Path, runs: pd.DataFrame) -> None:
    """Success against labelled episodes, for the tasks and sources that have several budgets."""
    figure, axis = pictures.plt.subplots(figsize=(5.5, 3.5))
    for (task, labels), group in runs.groupby(["task", "labels"]):
        if group.episodes.nunique() > 1:
            (line,) = axis.plot(100 * group.groupby("episodes").success_rate.mean(), label=f"{task}: {labels}")
            axis.scatter(group.episodes, 100 * group.success_rate, s=12, color=line.get_color())
    budgets = sorted(set(runs.episodes))
    axis.set(xscale="log", xlabel="labelled episodes", ylabel="success (%)", ylim=(-3, 103))
    axis.set_xticks(budgets, map(str, budgets))
    axis.minorticks_off()
    axis.grid(alpha=0.3)
    axis.legend(title="mean, and each seed")
    pictures.save(figure, path)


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
    if args.figure:
        draw_budgets(args.figure, runs[runs.episodes > 0])


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
