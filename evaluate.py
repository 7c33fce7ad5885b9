"""Roll out the policy of a finished run again: for more episodes, other ones, or with other backgrounds.

    python evaluate.py runs/masklam/push/default/seed1 --episodes 200 --seed 1 --capture-video
    python evaluate.py runs/masklam/push/default/seed1 --backgrounds synthetic

Each evaluation gets a file in evaluations/ of the run's folder, or of runs/shipped/NAME; result.json stays as it is.
What is not given is as in the run. Recordings have no simulator: they get the open-loop error on the test split.

This executes the script that is saved in the run's folder, so evaluate only runs that you trust.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import tyro

from common import evaluation
from common.arguments import convert_paths
from common.cli import UserError, read_json, start_script, write_json
from common.data import Dataset
from common.device import describe, get_device
from common.run import format_metrics, origin, without_nan
from common.tasks import get_task
from extras.aligned import Aligned
from trained.control import dataset_meta, finished_budget, load_policy, scene_of
from trained.loading import find_run
from trained.outputs import output_folder


@dataclass
class Args:
    run: tyro.conf.Positional[Path]
    """folder of the run, such as runs/masklam/push/default/seed1; or masklam-cheetah or lapo-cheetah"""
    episodes: int | None = None
    """episodes to play"""
    seed: int | None = None
    """seed of the episodes; runs play those of 0, unless they have another --eval-seed"""
    steps: int | None = None
    """steps per episode; they may exceed the task's"""
    backgrounds: str | None = None
    """davis, synthetic or a folder of clips, of which the held-out ones are used; none: the clean render"""
    num_videos: int | None = None
    """how many of the held-out clips; 0: all"""
    num_labels: int | None = None
    """label budget of the policy; None: the largest finished one"""
    capture_video: bool = False
    """save the first episodes as a video"""
    envs: int | None = None
    """environments that run side by side, a process each"""
    data_dir: Path | None = None
    """folder of the datasets; only meta.json and the test split are read"""
    clips_dir: Path | None = None
    """folder of DAVIS, or of the clips that made the dataset, if they are elsewhere now"""
    device: str = "auto"
    """cuda, cuda:N or cpu; auto takes the GPU if there is one"""

    def __post_init__(self) -> None:
        for name, least in {"episodes": 1, "steps": 1, "envs": 1, "seed": 0, "num_videos": 0}.items():
            if (value := getattr(self, name)) is not None and value < least:
                raise UserError(f"--{name.replace('_', '-')} {value}: must be at least {least}")


def open_test_set(args: Args, run_args: dict[str, Any]) -> Dataset:
    """The test split. UserError if it is not of the run's dataset; recordings may have been added to that."""
    folder = (args.data_dir or Path(run_args["data_dir"])) / run_args["env"]
    if not (folder / "meta.json").exists():
        raise UserError(f"{folder}, the dataset of {args.run}, is missing; give the --data-dir that has it")
    render = "distractor" if run_args["distractors"] else "clean"
    test_set = Dataset(folder.parent, run_args["env"], "test", render=render)
    meta = dataset_meta(args.run)
    if not test_set.meta["action_dim"]:  # the run's actions have another dataset's columns
        test_set.meta |= {name: meta[name] for name in ("action_dim", "action_mapping") if name in meta}
    fixed = ("renders", "image_size", "action_dim", "action_mapping") if test_set.render == "video" else meta
    if changed := [name for name in fixed if name in meta and test_set.meta.get(name, meta[name]) != meta[name]]:
        raise UserError(f"{folder} is not the dataset of {args.run}: {', '.join(changed)} differ; give its --data-dir")
    return test_set


def find_test_set(args: Args, run_args: dict[str, Any]) -> Dataset:
    """`open_test_set`. A simulator needs only the dataset's settings, so without it they stand in, with no shards."""
    try:
        return open_test_set(args, run_args)
    except UserError as error:
        meta = dataset_meta(args.run)
        if args.data_dir or meta["renders"] == ["video"]:
            raise
        print(f"Leaving out the metrics that need the dataset: {error}")
        render = "distractor" if run_args["distractors"] else "clean"
        return cast(Dataset, SimpleNamespace(env=run_args["env"], meta=meta, render=render, shards=[]))


def rollout_args(args: Args, run_args: dict[str, Any], test_set: Dataset) -> SimpleNamespace:
    """The arguments that `evaluation.rollout` reads. It takes the backgrounds from `test_set`, so they go there."""
    clips_dir = args.clips_dir or (run_args.get("clips_dir") and Path(run_args["clips_dir"]))
    if args.backgrounds:
        test_set.render = "clean" if args.backgrounds == "none" else "distractor"
    if args.backgrounds not in (None, "none", test_set.meta["backgrounds"]):
        test_set.meta |= {"backgrounds": args.backgrounds, "num_videos": None}
        clips_dir = args.clips_dir if args.backgrounds == "davis" else None
    if args.num_videos is not None:
        if test_set.render == "clean":
            raise UserError("--num-videos: the clean render has no clips; add --backgrounds")
        test_set.meta["num_videos"] = args.num_videos
    return SimpleNamespace(
        eval_episodes=args.episodes or run_args["eval_episodes"],
        eval_seed=run_args.get("eval_seed", 0) if args.seed is None else args.seed,
        eval_steps=args.steps or run_args["eval_steps"] or get_task(test_set.env).max_steps,
        eval_envs=args.envs or run_args["eval_envs"],
        clips_dir=clips_dir,
    )


def rollout_settings(options: SimpleNamespace, test_set: Dataset) -> dict[str, Any]:
    """All that decides which episodes are played."""
    settings = {"episodes": options.eval_episodes, "seed": options.eval_seed, "steps": options.eval_steps}
    if test_set.render == "clean":
        return settings | {"backgrounds": "none"}
    backgrounds = test_set.meta["backgrounds"]
    if backgrounds not in ("davis", "synthetic"):
        backgrounds = Path(options.clips_dir or backgrounds).resolve()
    return settings | {"backgrounds": backgrounds, "num_videos": test_set.meta["num_videos"]}


def file_name(count: int, settings: dict[str, Any]) -> str:
    """Such as policy-5000_episodes=200_seed=1_steps=500_backgrounds=davis; a folder stands as its name and a hash."""
    parts = [f"policy-{count}"]
    for name, value in settings.items():
        if isinstance(value, Path):
            value = f"{value.name[:40]}-{hashlib.sha256(bytes(value)).hexdigest()[:6]}"
        if value is not None:
            parts.append(f"{name.replace('_', '-')}={value}")
    return "_".join(parts)


def main(args: Args) -> dict[str, Any]:
    convert_paths(args)
    args = replace(args, run=find_run(args.run))
    device = get_device(args.device)
    count = finished_budget(args.run, args.num_labels)
    run_args = read_json(args.run / "result.json")["args"]
    test_set = find_test_set(args, run_args)
    act = load_policy(args.run, test_set.meta, device, count)

    if test_set.render == "video":
        for name in ("episodes", "seed", "steps", "backgrounds", "num_videos", "capture_video"):
            if getattr(args, name) is not getattr(Args, name):
                flag = f"--{name.replace('_', '-')}"
                raise UserError(f"{flag}: {test_set.folder.parent} holds recordings, and has no simulator to roll out")
        if run_args.get("align") and (scene := scene_of(act)):
            test_set = Aligned(test_set, scene)
        options = SimpleNamespace()
        settings = {"test_episodes": len(test_set.labelled_episodes)}
    else:
        options = rollout_args(args, run_args, test_set)
        settings = rollout_settings(options, test_set)
        evaluation.check_rollouts(test_set, options)

    path = output_folder(args.run) / "evaluations" / f"{file_name(count, settings)}.json"
    print(f"{path}: evaluating on {describe(device)}", flush=True)
    video = path.with_suffix(".mp4") if args.capture_video else None
    metrics = without_nan(evaluation.rollout(act, test_set, options, device, video))
    write_json(path, {"num_labels": count} | settings | origin(Path(__file__), device) | metrics)
    print(f"policy-{count}: {format_metrics(metrics)}")
    return metrics


if __name__ == "__main__":
    start_script()
    main(tyro.cli(Args, description=__doc__))
