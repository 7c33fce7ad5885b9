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
import hashlib
import json
import math
import random
import sys
import time
import zlib
from collections.abc import Collection, Iterator, Sequence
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
)
from common.sim.distractors import DistractorConfig, check_clips, davis_clips
from common.sim.envs import DistractingEnv, make_env, register, stack_rows
from common.sim.experts import Expert, expert_for
from common.sim.rendering import Quality
from common.starter import starter_settings
from common.system import cpu_count
from common.tasks import TASKS, get_task, is_meta_world

SPLITS = ("train", "test")
TIMED_STEPS = 5
MAX_SHARDS = 100_000  # of a split, since a shard's number has five digits
NEVER_KEPT = ("env", "seed", "renders")  # a command that resumes a dataset must repeat these
CODE = ("expert", "env_module")  # they may name code, which runs only if the command itself names it
OMITTED_IF_OFF = ("action_noise", "noise_correlation", "pushes", "seed", "laptop", "starter")  # from meta.json
OMITTED_IF_OFF += ("env_module", "camera", "agent")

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
    """name or number of a camera; beyond the Control Suite also X Y Z DISTANCE AZIMUTH ELEVATION; empty: the task's"""
    agent: tuple[str, ...] = ()
    """bodies of the agent, with all that they carry; empty: those that actuators move, and what they are mounted on"""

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
    named = {*NEVER_KEPT, *chosen, "env_module", *(f"{name}_sha256" for name in CODE)}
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
    for name in CODE:  # a file is known by its content, wherever it lies
        if (path := Path(settings[name] or "")).suffix == ".py":
            if not path.is_file():
                raise UserError(f"--{name.replace('_', '-')} {path}: there is no such file")
            settings |= {name: path.name, f"{name}_sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
    return json.loads(json.dumps(settings, default=str))


def require_same_flags(args: Args) -> None:
    """UserError, with the command that began it, if the dataset's folder has other settings."""
    folder, new = args.folder, settings_of(args)
    meta = read_json(folder / "meta.json")
    way_out = f"another --data-dir, or delete {folder}"
    if "train_transitions" not in meta:
        raise UserError(f"{folder} holds an imported or converted dataset; take {way_out}")
    old = {name: meta.get(name, value) for name, value in settings_of(defaults(args.env, args.quick)).items()}
    old |= {f"{name}_sha256": meta[f"{name}_sha256"] for name in CODE if f"{name}_sha256" in meta}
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


def ar1_noise(seed: int, deviation: float, correlation: float, size: int) -> Iterator[np.ndarray]:
    """An endless Gaussian AR(1) process: every step has the standard deviation `deviation`."""
    generator = np.random.default_rng([seed, 0xAC7])  # apart from the environment's random numbers
    noise = generator.normal(0, deviation, size)
    while True:
        yield noise
        noise = correlation * noise + math.sqrt(1 - correlation**2) * generator.normal(0, deviation, size)


@functools.cache
def make_player(args: Args, split: str) -> tuple[DistractingEnv, Expert]:
    """The environment and the expert; a worker keeps them from one file to the next."""
    distractors = DistractorConfig(
        backgrounds=args.backgrounds,
        davis_dir=args.davis_dir,
        num_videos=args.num_videos,
        camera_scale=args.camera_scale,
        color_scale=args.color_scale,
    )
    env = make_env(
        args.env,
        args.env_module,
        split=split,
        renders=args.renders,
        quality=args.quality,
        distractors=distractors,
        image_size=args.image_size,
        max_steps=args.episode_length,
        pushes=args.pushes,
        camera=args.camera,
        agent=args.agent,
        at_most=True,  # `main` refuses a --num-videos of the user's that is not met
    )
    return env, expert_for(env, args.expert, args.expert_dir)


def play(
    env: DistractingEnv, expert: Expert, seed: int, action_noise: float = 0.0, noise_correlation: float = 0.0
) -> dict[str, np.ndarray]:
    """An episode of L steps as arrays (L + 1, ...): a row is a frame and the step from it, the last one has none.

    `success` is true on the last step of an episode that ends solved.
    And the number of the clip behind it, `background` (1,); -1 without a distractor render.
    """
    observation, info = env.reset(seed=seed)
    if hasattr(expert, "reset"):
        expert.reset(seed)
    noise = ar1_noise(seed, action_noise, noise_correlation, env.action_space.shape[0])
    rows: list[dict[str, Any]] = []
    ended = False
    while not ended:
        action = expert(observation["state"])
        if action_noise:  # clipped first too, or an action far beyond its limit would hide the noise
            action = (action.clip(-1, 1) + next(noise)).clip(-1, 1).astype(np.float32)
        following, reward, terminated, truncated, outcome = env.step(action)
        ended = terminated or truncated
        success = ended and outcome.get("success", False)
        rows.append(observation | {"action": action, "reward": np.float32(reward), "success": success})
        observation = following
    rows.append(observation | {"action": np.full_like(action, np.nan), "reward": np.float32(0), "success": False})
    return stack_rows(rows) | {"background": np.array([info.get("background", -1)])}


def make_shard(args: Args, split: str, path: Path, wanted: int) -> None:
    """Plays and writes whole episodes of at least `wanted` transitions. The file's number decides what they are."""
    if path.exists():  # another machine has made it meanwhile
        return
    env, expert = make_player(args, split)
    episodes: list[dict[str, np.ndarray]] = []
    starts = [0]
    while starts[-1] - len(episodes) < wanted:  # an episode has one frame more than transitions
        key = [zlib.crc32(args.env.encode()), SPLITS.index(split), int(path.stem), len(episodes)]
        key += [args.seed] if args.seed else []  # seed 0 gives the episodes of datasets that record no seed
        # 64 bits: with 32, one set in a hundred would have an episode twice.
        seed = int(np.random.SeedSequence(key).generate_state(1, np.uint64)[0])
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


def try_players(args: Args) -> tuple[float, str, dict[str, Any]]:
    """The time of a step, the renderer, and what meta.json says of actions and clips. Prints the agent and the camera.

    What is missing shows here, or is downloaded once.
    """
    clips = {}
    for split in SPLITS:
        env, expert = make_player(args, split)
        with contextlib.closing(env):
            check_clips(env.clips)
            step_seconds = seconds_per_step(env, expert)
            renderer = env.renderer
        clips[split] = [clip.name for clip in env.clips]
    print(env.describe(), flush=True)
    low, high = env.action_range.tolist()
    actions = {"action_dim": len(low)} | ({"action_low": low, "action_high": high} if env.is_scaled else {})
    return step_seconds, renderer, actions | {"clips": clips}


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
    made = {split: len([*(args.folder / split).glob("[0-9]" * 5 + ".h5")]) for split in SPLITS}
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
    from common.pictures import contact_sheet

    arrays = Dataset(args.data_dir, args.env, "test", render=args.renders[0]).shards[0]
    masks = "gt+object" if f"{args.renders[0]}/object" in arrays else "gt"
    datasets = [
        Dataset(args.data_dir, args.env, split, render=render, mask_source=masks)
        for split in SPLITS
        for render in args.renders
    ]
    contact_sheet(args.folder / "episodes.png", *datasets)
    for dataset in datasets[:: len(args.renders)]:
        returns = np.add.reduceat(dataset.load("reward"), dataset.episode_start[:-1])
        outcome = f"return {returns.mean():.1f} +- {returns.std():.1f}"
        if is_meta_world(args.env) or dataset.load("success").any():
            outcome += f", success rate {dataset.load('success').sum() / len(returns):.2f}"
        print(f"{dataset.folder}: {len(dataset.transitions):,} transitions in {len(returns):,} episodes, {outcome}")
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
    settings = {name: value for name, value in settings_of(args).items() if value or name not in OMITTED_IF_OFF}
    shards, jobs = plan_shards(args)
    if args.starter:
        begin_starter(args)

    step_seconds, renderer, described = in_worker(try_players, args, flag="--workers")
    for split, names in described["clips"].items():
        if 0 < len(names) < (args.num_videos or 0):
            if "num_videos" in chosen:
                cause = f"{args.backgrounds} has {len(names)} clips for the {split} split"
                raise UserError(f"--num-videos {args.num_videos}: {cause}")
            print(f"The {split} split gets all its {len(names)} clips; the preset takes up to {args.num_videos}")
    settings |= described | {"shards": shards}
    remedy = f"Repeat them to resume, take another --data-dir, or delete {args.folder}."
    keep_settings(args.folder / "meta.json", settings, remedy, settings_of(defaults(args.env, args.quick)))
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
