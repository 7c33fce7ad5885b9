"""Make a dataset: play the expert and render every state clean and with distractors, with the agent's mask in each.

    python make_dataset.py --env cheetah-run --laptop
    python make_dataset.py --env cartpole-swingup --expert my_policy.py --laptop

Writes data/<env>/train and data/<env>/test, one process per core, and a figure of episodes. Rerun the same command to
resume; several machines that share a disk may run it at the same time. Paper scale (the default without a preset)
takes about 260 GB for a task of the Control Suite, and 117 GB for one of Meta-World. If a task has movable
objects, their masks are stored too: --mask-source gt+object.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import math
import random
import sys
import time
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Literal

import numpy as np

from common import advice
from common.arguments import DATA_PRESETS, given_fields, validate_args, value_of, warn_of_unapplied_preset
from common.cli import (
    UserError,
    describe_changes,
    in_processes,
    in_worker,
    keep_settings,
    read_json,
    require_room,
    write_arrays,
    write_json,
)
from common.sim.base import VERSION
from common.sim.distractors import DistractorConfig, check_clips, davis_clips
from common.sim.envs import DistractingEnv, make_env, register
from common.sim.episodes import SPLITS, baseline_scores, episode_seed, play
from common.sim.experts import Expert, expert_for
from common.sim.preview import preview
from common.sim.rendering import Quality
from common.sim.replay import check_resume
from common.starter import starter_settings
from common.system import cpu_count
from common.tasks import TASKS, get_task, has_own_expert, is_meta_world

TIMED_STEPS = 5
MAX_SHARDS = 100_000  # of a split, since a shard's number has five digits
SHARD_NAME = "[0-9]" * 5 + ".h5"
NEVER_KEPT = ("env", "seed", "renders")  # a command that resumes a dataset must repeat these
CODE = ("expert", "env_module")  # they may name code, which runs only if the command itself names it
OMITTED_IF_OFF = ("action_noise", "noise_correlation", "pushes", "seed", "laptop", "starter")  # from meta.json
OMITTED_IF_OFF += ("env_module", "camera", "agent", "action_repeat")
# What meta.json records when a dataset is begun, and keeps from then on. Only earlier releases wrote the digests.
RECORDED_ONCE = ("simulator_version", "baselines", "expert_sha256", "env_module_sha256")

# What each preset changes, on Meta-World (dmw), and on the Control Suite (dcs) and all other tasks.
SIZES = ("train_transitions", "test_transitions", "shard_transitions")
PAPER_SIZES = {"dcs": (9_000_000, 1_000_000, 10_000), "dmw": (1_000_000, 100_000, 2500)}
STARTER_SIZES = {"dcs": (450_000, 50_000, 10_000), "dmw": (150_000, 15_000, 2500)}  # the methods label 128,000
LAPTOP_SIZES = {"dcs": (90_000, 5000, 5000), "dmw": (24_000, 4000, 2000)}
QUICK_SIZES = {"dcs": (15_000, 3000, 1000), "dmw": (6000, 1500, 500)}
# A few minutes of training do not suffice under a moving camera.
QUICK = {"episode_length": 250, "quality": "fast", "image_size": 64, "camera_scale": 0.0, "color_scale": 0.0}
LAPTOP = {"renders": ("distractor",), "backgrounds": "synthetic", "num_videos": 32}
LAPTOP_BY_SUITE = {
    # Short episodes show more starts, and smooth edges tell the joint angles to less than a pixel.
    "dcs": {"episode_length": 250, "quality": "smooth"},
    "dmw": {"episode_length": 200, "quality": "draft", "camera_scale": 0.0, "color_scale": 0.0},
}
# Pushes show how the expert recovers from a tilt, which its clone needs. All but the cheetah begin by getting up, and
# shorter episodes put more of that among the labels.
LAPTOP_BY_TASK = {
    "cheetah-run": {"pushes": 2.0},
    "walker-run": {"episode_length": 100},
    "hopper-hop": {"episode_length": 150, "pushes": 1.0},
    "humanoid-walk": {"episode_length": 100},
}


@dataclass(frozen=True)
class Args:
    env: str = "cheetah-run"
    """task: one of the Control Suite, one of Meta-World's 50 without -v3, or a Gymnasium id such as Hopper-v5"""
    train_transitions: int = 9_000_000
    """transitions of the train split, at least: no episode is cut short to meet the number"""
    test_transitions: int = 1_000_000
    """transitions of the test split: other seeds, and backgrounds that the train split never shows"""
    shard_transitions: int = 10_000
    """transitions of a file, about; a process holds them in memory (250 MB)"""
    episode_length: int = 1000
    """steps after which an episode is cut (on Meta-World it also ends on success)"""
    expert: str = "laom"
    """laom: the paper's (Control Suite), downloaded; student: small copies in experts/; scripted: Meta-World's own;
    play: random motions on Meta-World, as labels for other tasks (label_actions.py --labels-from);
    on any task, FILE.py with a function act(state), or random"""
    expert_dir: Path | None = None
    """folder of the expert's files; None: the usual place"""
    renders: tuple[Literal["clean", "distractor"], ...] = ("clean", "distractor")
    """which renders to store"""
    quality: Quality = "full"
    """fast: no shadows, reflections and multisampling; 7 (Meta-World) to 15 times as fast without a GPU.
    smooth: fast, but antialiased. draft: fast, with simplified meshes of Meta-World's robot, for 64 pixels"""
    image_size: int = 64
    """height and width of a frame in pixels, a multiple of 8"""
    backgrounds: str = "davis"
    """davis, synthetic (no download), or a folder of clips (videos, or folders of images)"""
    davis_dir: Path = Path("data/DAVIS")
    """DAVIS 2017 at 480p as published; downloaded (0.8 GB) if it is missing"""
    num_videos: int | None = None
    """clips per split; 0: all; None: 4 on the Control Suite, all on Meta-World"""
    camera_scale: float = 0.1
    """difficulty of the moving camera (Control Suite only); 0 switches it off"""
    color_scale: float = 0.1
    """difficulty of the changing colours (Control Suite only); 0 switches them off"""
    quick: bool = False
    """a small set for two cores: short episodes, rendered fast, in front of moving backgrounds only"""
    data_dir: Path = Path("data")
    """folder of the datasets"""
    workers: int = cpu_count()
    """processes; they have no influence on what is written"""
    action_noise: float = 0.0
    """standard deviation of Gaussian noise on the expert's actions; the executed action is stored"""
    seed: int = 0
    """another seed gives other episodes; the clips of each split stay the same"""
    laptop: bool = False
    """the data of the method scripts' --laptop: the paper's distractors with synthetic backgrounds"""
    noise_correlation: float = 0.0
    """correlation of --action-noise between consecutive steps, from 0 to below 1"""
    check: bool = False
    """make nothing; only refuse a folder that was begun with other settings"""
    starter: bool = False
    """data for the paper's networks in under 10 GB; a method script without a preset makes it on a large GPU"""
    pushes: float = 0.0
    """Control Suite: standard deviation, in rad/s, of random pushes that tilt the body in one of 50 steps"""
    env_module: str | None = None
    """FILE.py or module that registers your own Gymnasium environment"""
    camera: tuple[str, ...] = ()
    """name or number of a camera; beyond the Control Suite also X Y Z DISTANCE AZIMUTH ELEVATION, or a BODY to follow
    in place of X Y Z; empty: the task's"""
    agent: tuple[str, ...] = ()
    """bodies of the agent, with all that they carry; empty: those that actuators move, and what they are mounted on"""
    action_repeat: int = 1
    """steps of the task for which each action is held, also in rollouts; together they are one transition"""

    def __post_init__(self) -> None:
        if self.quick + self.laptop + self.starter > 1:
            raise UserError("--starter, --quick and --laptop are presets; give one of them")
        if self.pushes and self.env.partition("-")[0] not in ("cheetah", "walker", "hopper", "humanoid"):
            raise UserError(f"--pushes is for the Control Suite's cheetah, walker, hopper and humanoid, not {self.env}")

    @property
    def folder(self) -> Path:
        return self.data_dir / self.env


def suite_of(env: str) -> str:
    """The suite whose presets a task takes."""
    return "dmw" if is_meta_world(env) else "dcs"


def defaults(env: str, quick: bool, laptop: bool = False, starter: bool = False, argv: Sequence[str] = ()) -> Args:
    """The defaults for a task and a preset. The other flags of the command line, `argv`, override them."""
    register(env, value_of(argv, "env_module", None))
    task = get_task(env)
    sizes, changes = PAPER_SIZES, {"expert": "laom"}
    if starter:
        sizes, changes = STARTER_SIZES, starter_settings(env) | {"renders": ("distractor",), "starter": True}
    elif laptop:
        changes = LAPTOP | LAPTOP_BY_SUITE[suite_of(env)] | LAPTOP_BY_TASK.get(env, {}) | {"laptop": True}
        sizes = LAPTOP_SIZES
    elif quick:
        sizes, changes = QUICK_SIZES, QUICK | {"quick": True}
    settings = {"episode_length": task.max_steps, "image_size": task.image_size, "expert": "student"} | changes
    if task.suite == "dmw":
        settings["expert"] = "scripted"
    if env not in TASKS:  # a shorter episode might end before the task is done
        settings |= {"expert": "", "episode_length": task.max_steps}
    return Args(env=env, **dict(zip(SIZES, sizes[suite_of(env)])), **settings)


def chosen_settings(args: Args, given: Collection[str]) -> set[str]:
    """The settings that were not left to the preset. given: those that the command line names."""
    preset = defaults(args.env, args.quick, args.laptop, args.starter)
    return {*given, *(name for name, value in vars(args).items() if value != getattr(preset, name))}


def with_begun_settings(args: Args, chosen: Collection[str]) -> Args:
    """The arguments with the settings that they leave out taken from the dataset, if the same preset has begun it."""
    begun = {name: settings_of(Args())[name] for name in OMITTED_IF_OFF} | read_json(args.folder / "meta.json")
    if "train_transitions" not in begun or any(begun.get(name, False) != getattr(args, name) for name in DATA_PRESETS):
        return args
    differing = [name for name, value in settings_of(args).items() if begun.get(name, value) != value]
    named = {*NEVER_KEPT, *chosen, "env_module"}
    named |= {"expert"} if str(begun.get("expert")).endswith(".py") else set()
    kept = {name: begun[name] for name in differing if name not in named}
    if kept:
        print(f"{args.folder} keeps its {' '.join(as_flags(kept))}; for the preset's, take another --data-dir")
    args = replace(args, **{name: tuple(each) if isinstance(each, list) else each for name, each in kept.items()})
    validate_args(args)
    return args


def as_flags(settings: dict[str, Any]) -> list[str]:
    words = []
    for name, value in settings.items():
        words += [f"--{name.replace('_', '-')}", *map(str, np.atleast_1d(value))]
    return words


def settings_of(args: Args) -> dict[str, Any]:
    """The arguments on which a dataset depends, as meta.json holds them."""
    settings = {name: value for name, value in asdict(args).items() if name not in ("data_dir", "workers", "check")}
    if not args.action_noise:
        settings["noise_correlation"] = 0.0
    for name in CODE:  # a file may lie anywhere; a replay tells whether it is still the same
        if (path := Path(settings[name] or "")).suffix == ".py":
            if not path.is_file():
                raise UserError(f"--{name.replace('_', '-')} {path}: there is no such file")
            settings[name] = path.name
    return json.loads(json.dumps(settings, default=str))


def require_same_flags(args: Args) -> None:
    """UserError, with the command that began it, if the dataset's folder has other settings."""
    folder, new = args.folder, settings_of(args)
    meta = read_json(folder / "meta.json")
    way_out = f"another --data-dir, or delete {folder}"
    if "train_transitions" not in meta:
        raise UserError(f"{folder} holds an imported or converted dataset; take {way_out}")
    old = {name: meta.get(name, value) for name, value in settings_of(defaults(args.env, args.quick)).items()}
    if old == new:
        return
    flags = [f"--{name}" for name in DATA_PRESETS if old[name]]
    if all(old[name] == new[name] for name in DATA_PRESETS):
        cause = "other settings: " + describe_changes(old, new)
    else:
        cause = f"another preset ({flags[0] if flags else 'none'})"
    preset = settings_of(defaults(args.env, old["quick"], old["laptop"], old["starter"]))
    flags += as_flags({name: old[name] for name, value in preset.items() if old[name] != value})
    resume = advice.command("make_dataset.py", folder, *flags)
    raise UserError(f"{folder} was begun with {cause}. Resume it with `{resume}`, take {way_out}")


def first_shard(folder: Path) -> Path | None:
    return min(folder.glob(f"*/{SHARD_NAME}"), default=None)


def env_of(args: Args, **options: Any) -> DistractingEnv:
    """The dataset's environment. options: further fields of `DistractingEnv`, or other values."""
    distractors = DistractorConfig(
        backgrounds=args.backgrounds,
        davis_dir=args.davis_dir,
        num_videos=args.num_videos,
        camera_scale=args.camera_scale,
        color_scale=args.color_scale,
    )
    meta = args.folder / "meta.json"
    is_bound = meta.exists() and first_shard(args.folder)
    names = ("renders", "quality", "image_size", "pushes", "camera", "agent", "action_repeat")
    own = {name: getattr(args, name) for name in names} | {
        "distractors": distractors,
        "max_steps": args.episode_length,
        "version": read_json(meta).get("simulator_version", 1) if is_bound else VERSION,
        "at_most": True,  # `main` refuses a --num-videos of the user's that is not met
    }
    return make_env(args.env, args.env_module, **own | options)


@functools.cache
def make_player(args: Args, split: str) -> tuple[DistractingEnv, Expert]:
    """The environment and the expert; a worker keeps them from one file to the next."""
    env = env_of(args, split=split)
    return env, expert_for(env, args.expert, args.expert_dir)


def make_shard(args: Args, split: str, path: Path, wanted: int) -> None:
    """Plays and writes whole episodes of at least `wanted` transitions. The file's number decides what they are."""
    if path.exists():  # another machine has made it meanwhile
        return
    env, expert = make_player(args, split)
    episodes: list[dict[str, np.ndarray]] = []
    starts = [0]
    while starts[-1] - len(episodes) < wanted:  # an episode has one frame more than transitions
        seed = episode_seed(args.env, split, int(path.stem), len(episodes), args.seed)
        episodes.append(play(env, expert, seed, args.action_noise, args.noise_correlation))
        starts.append(starts[-1] + len(episodes[-1]["action"]))
    # `pop` frees each episode's part as soon as it is copied.
    arrays = {name: np.concatenate([episode.pop(name) for episode in episodes]) for name in sorted(episodes[0])}
    write_arrays(path, arrays | {"episode_start": np.array(starts)})


def seconds_per_step(env: DistractingEnv, expert: Expert) -> float:
    """The median time of the first few steps of an episode, with their rendering."""
    observation, _ = env.reset(seed=0)
    if hasattr(expert, "reset"):
        expert.reset(0)
    seconds = []
    for _ in range(TIMED_STEPS):
        start = time.perf_counter()
        observation, _, terminated, truncated, _ = env.step(expert(observation["state"]))
        seconds.append(time.perf_counter() - start)
        if terminated or truncated:
            break
    return float(np.median(seconds))


def preview_task(args: Args) -> list[str]:
    """The warnings on a few of the dataset's episodes, which are drawn quickly. UserError for what is worse."""
    clip = DistractorConfig("synthetic", num_videos=1, camera_scale=args.camera_scale, color_scale=args.color_scale)
    quality = "draft" if args.quality == "draft" else "fast"
    seeds = (episode_seed(args.env, split, 0, number, args.seed) for number in itertools.count() for split in SPLITS)
    make_expert = functools.partial(expert_for, name=args.expert, expert_dir=args.expert_dir)
    noise = args.action_noise, args.noise_correlation
    with (
        env_of(args, renders=()) as physics,
        env_of(args, renders=("clean", "distractor"), distractors=clip, quality=quality) as drawn,
    ):
        return preview(physics, drawn, make_expert, seeds, noise, needs_distractor="distractor" in args.renders)


def check_task(args: Args, has_work: bool) -> dict[str, Any]:
    """Refuses a task that has changed since its first shard, or that would give a useless dataset.

    Returns what a new meta.json records once. The built-in tasks with their own experts and cameras need no preview.
    """
    shard, is_own = first_shard(args.folder), args.env not in TASKS or has_own_expert(vars(args))
    is_changed = is_own or bool(args.camera or args.agent)
    if shard:
        check_resume(shard, args.env_module, args.expert, args.expert_dir)
    try:
        for warning in preview_task(args) if is_changed and has_work else ():
            print(f"warning: {warning}", flush=True)
    except UserError as error:
        if not shard:
            raise
        anew = "begin anew in another --data-dir, where this release may also draw it better"
        raise UserError(f"{error}. {args.folder} keeps the way in which it was begun, so {anew}") from error
    recorded: dict[str, Any] = {"simulator_version": VERSION} if is_changed and not shard else {}
    if is_own and not shard:
        with env_of(args, renders=(), pushes=0.0) as env:
            recorded["baselines"] = baseline_scores(env, args.seed)
    return recorded


def try_players(args: Args, has_work: bool) -> tuple[float, str, dict[str, Any]]:
    """The time of a step, the renderer, and what meta.json says beside the flags. Prints the agent and the camera.

    What is missing or wrong shows here, or is downloaded once.
    """
    print(make_player(args, "train")[0].describe(), flush=True)
    recorded = check_task(args, has_work)
    clips = {}
    for split in SPLITS:
        env, expert = make_player(args, split)
        with contextlib.closing(env):
            check_clips(env.clips)
            step_seconds = seconds_per_step(env, expert)
            renderer = env.renderer
        clips[split] = [clip.name for clip in env.clips]
    low, high = env.action_range.tolist()
    actions = {"action_dim": len(low)} | ({"action_low": low, "action_high": high} if env.is_scaled else {})
    return step_seconds, renderer, actions | {"clips": clips} | recorded


def gigabytes_of(args: Args, transitions: int) -> float:
    """The size of the colors and masks of so many frames."""
    return transitions * len(args.renders) * args.image_size**2 * (3 + (1 + is_meta_world(args.env)) / 8) / 1e9


def begin_starter(args: Args) -> None:
    """Prints what a starter dataset costs and gets DAVIS, with advice that also suits a method script's user."""
    frames, paper = args.train_transitions + args.test_transitions, defaults(args.env, quick=False)
    print(
        f"A starter dataset of {args.train_transitions:,} train transitions takes {gigabytes_of(args, frames):.1f} GB, "
        f"and distilled masks about {advice.distill_duration(frames, args.image_size)} on one core.\n"
        f"For the paper's {paper.train_transitions:,} ({advice.dataset_gigabytes(args.env, quick=False)} GB), run "
        f"`{advice.command('make_dataset.py', args.data_dir / 'paper' / args.env)}` and train with that --data-dir.",
        flush=True,
    )
    if args.backgrounds == "davis" and "distractor" in args.renders and not args.davis_dir.exists():
        try:
            davis_clips(args.davis_dir, "train")
        except UserError as error:
            flags = ["--starter", "--backgrounds", "synthetic", "--renders", *args.renders]
            raise UserError(
                f"DAVIS cannot be downloaded ({error.__cause__ or error}). Put the archive's folder at "
                f"{args.davis_dir}, or run `{advice.command('make_dataset.py', args.folder, *flags)}`"
            ) from error


def plan_shards(args: Args) -> tuple[dict[str, int], list[tuple[Args, str, Path, int]]]:
    """The number of shards in each split, and a job for each missing one. UserError if they do not fit on the disk."""
    totals = {"train": args.train_transitions, "test": args.test_transitions}
    counts = {split: math.ceil(totals[split] / args.shard_transitions) for split in SPLITS}
    lengths = {split: math.ceil(totals[split] / counts[split]) for split in SPLITS}
    made = {split: len([*(args.folder / split).glob(SHARD_NAME)]) for split in SPLITS}
    gigabytes = gigabytes_of(args, sum(max(counts[split] - made[split], 0) * lengths[split] for split in SPLITS))
    require_room(args.folder, gigabytes * 1e9, "make room, take another --data-dir, or lower --train-transitions")
    if max(counts.values()) > MAX_SHARDS:
        raise UserError(f"--shard-transitions {args.shard_transitions}: a split has at most {MAX_SHARDS:,} shards")
    print(f"{args.folder}: {gigabytes:.2f} GB to write")
    shards = ((split, args.folder / split / f"{number:05d}.h5") for split in SPLITS for number in range(counts[split]))
    jobs = [(args, split, path, lengths[split]) for split, path in shards if not path.exists()]
    random.shuffle(jobs)  # so that machines which share the work seldom make the same file
    return counts, jobs


def summarize(args: Args) -> None:
    """Draws episodes of the finished dataset, and prints the size and the expert's return of each split."""
    from common.data import Dataset  # only here: they import torch, which no worker needs
    from common.pictures import episode_strips

    arrays = Dataset(args.data_dir, args.env, "test", render=args.renders[0]).shards[0]
    masks = "gt+object" if f"{args.renders[0]}/object" in arrays else "gt"
    datasets = [
        Dataset(args.data_dir, args.env, split, render=render, mask_source=masks)
        for split in SPLITS
        for render in args.renders
    ]
    episode_strips(args.folder / "episodes.png", *datasets)
    for dataset in datasets[:: len(args.renders)]:
        returns = np.add.reduceat(dataset.load("reward"), dataset.episode_start[:-1])
        outcome = f"return {returns.mean():.1f} +- {returns.std():.1f}"
        if is_meta_world(args.env) or dataset.load("success").any():
            outcome += f", success rate {dataset.load('success').sum() / len(returns):.2f}"
        print(f"{dataset.folder}: {len(dataset.transitions):,} transitions in {len(returns):,} episodes, {outcome}")
    for policy, scores in datasets[0].meta.get("baselines", {}).items():
        success = f", success rate {scores['success_rate']:.2f}" if dataset.load("success").any() else ""
        print(f"{policy.replace('_', ' ')}: return {scores['return']:.1f}{success}")
    print(f"Look at {args.folder / 'episodes.png'}")


def main(args: Args, given: Collection[str] = ()) -> None:
    """Makes or finishes a dataset. given: the flags that the command line names, even with the preset's values."""
    validate_args(args)
    register(args.env, args.env_module)
    chosen, is_begun = chosen_settings(args, given), (args.folder / "meta.json").exists()
    if is_begun:
        args = with_begun_settings(args, chosen)
        require_same_flags(args)
    elif any(args.folder.glob("*/*.h5")):
        raise UserError(f"{advice.no_dataset(args.folder)}, or take another --data-dir")
    elif not given:
        warn_of_unapplied_preset(args, defaults(args.env, args.quick, args.laptop))
    if args.noise_correlation and not args.action_noise:
        print("warning: --noise-correlation has no effect without --action-noise")
    if args.check:
        return
    if not is_begun and "episode_length" not in chosen:
        args = replace(args, episode_length=min(args.episode_length, get_task(args.env).steps(args.action_repeat)))
    off = {name: settings_of(Args())[name] for name in OMITTED_IF_OFF}
    settings = {name: value for name, value in settings_of(args).items() if name not in off or value != off[name]}
    shards, jobs = plan_shards(args)
    if args.starter:
        begin_starter(args)

    step_seconds, renderer, described = in_worker(try_players, args, bool(jobs), flag="--workers")
    for split, names in described["clips"].items():
        if 0 < len(names) < (args.num_videos or 0):
            if "num_videos" in chosen:
                cause = f"{args.backgrounds} has {len(names)} clips for the {split} split"
                raise UserError(f"--num-videos {args.num_videos}: {cause}")
            print(f"The {split} split gets all its {len(names)} clips; the preset takes up to {args.num_videos}")
    settings |= described | {"shards": shards}
    remedy = f"Repeat them to resume, take another --data-dir, or delete {args.folder}."
    meta = args.folder / "meta.json"
    if is_begun and not first_shard(args.folder):  # the flags are the same, but the task may have been corrected
        write_json(meta, settings)
    elif meta.exists():  # another machine may have begun it meanwhile
        settings |= {name: value for name, value in read_json(meta).items() if name in RECORDED_ONCE}
    keep_settings(meta, settings, remedy, settings_of(defaults(args.env, args.quick)))
    if jobs:
        workers, seconds = min(args.workers, cpu_count(), len(jobs)), [job[-1] * step_seconds for job in jobs]
        print(
            f"Rendering with {renderer}: {1000 * step_seconds:.0f} ms a step, so about "
            f"{advice.duration(sum(seconds) / workers)} with --workers {workers}; "
            f"the first file after {advice.duration(seconds[0])}",
            flush=True,
        )
    in_processes(make_shard, jobs, args.workers, args.env)
    summarize(args)


if __name__ == "__main__":
    from common.command import parse_command  # only here: it imports torch, which no worker needs

    args, _ = parse_command(defaults, sys.argv[1:], __doc__)
    main(args, given_fields(sys.argv[1:]))
