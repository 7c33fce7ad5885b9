"""Make a data set: play the expert and render every state clean and with distractors, with the agent's mask in each.

    python make_dataset.py --env cheetah-run --laptop

Writes data/<env>/train and data/<env>/test, one process per core, and a picture of episodes. Rerun the same command to
go on after a stop; several machines that share a disk may run it at the same time. Paper scale (the default without
a preset) takes about 260 GB for a task of the Control Suite, 117 GB for one of Meta-World. There, masks of
what can be moved are stored too: --mask-source gt+object.
"""

from __future__ import annotations

import contextlib
import functools
import json
import math
import random
import shutil
import sys
import time
import zlib
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Annotated, Any, Literal

import gymnasium
import numpy as np
import tyro

from common.arguments import PRESETS, given_fields, validate_args, warn_of_unapplied_preset
from common.cli import UserError, describe_changes, in_processes, in_worker, keep_settings, read_json, write_arrays
from common.installation import python_command
from common.sim.distractors import DistractorConfig, check_clips, davis_clips
from common.sim.envs import make_env
from common.sim.experts import Expert, ExpertName, RandomPlay, load_expert
from common.sim.rendering import describe_renderer, is_software
from common.system import cpu_count
from common.tasks import get_task, is_meta_world

SPLITS = ("train", "test")
Render = Literal["clean", "distractor", "both"]
TIMED_STEPS = 5
DATA_PRESETS = (*PRESETS, "starter")
NEVER_KEPT = ("env", "seed", "renders")  # a command that resumes a dataset must repeat these
# Train and test transitions of --starter. The method scripts label 128,000.
STARTER = {"dcs": (450_000, 50_000), "dmw": (150_000, 15_000)}
SOFTWARE_QUALITY = {"dcs": "smooth", "dmw": "draft"}  # of --starter, if no GPU renders
# Pushes show how the expert recovers from a tilt, which its clone needs. Action noise helps the cheetah less.
LAPTOP_NOISE: dict[str, Any] = {"action_noise": 0.0, "noise_correlation": 0.0, "pushes": 0.0}
CHEETAH_NOISE: dict[str, Any] = LAPTOP_NOISE | {"pushes": 2.0}
# The other tasks begin by getting up, and short episodes put more of that among the labels.
LAPTOP_BY_TASK: dict[str, dict[str, Any]] = {
    "walker-run": {"episode_length": 100},
    "hopper-hop": {"episode_length": 150, "pushes": 1.0},
    "humanoid-walk": {"episode_length": 100},
}
CONTROL_SUITE_TRANSITIONS = 90_000
# Meta-World renders three times as slowly, and its objects need the paper's 128 pixels.
LAPTOP_DMW: dict[str, Any] = {"train_transitions": 24_000, "test_transitions": 4000, "shard_transitions": 2000}
LAPTOP_DMW |= {"episode_length": 200, "quality": "draft", "image_size": 128, "camera_scale": 0.0, "color_scale": 0.0}


@dataclass(frozen=True)
class Args:
    env: str = "cheetah-run"
    """task: cheetah-run, walker-run, hopper-hop, humanoid-walk, or one of Meta-World's 50 by its name without -v3"""
    train_transitions: int = 9_000_000
    """transitions of the train split, at least: no episode is cut short to meet the number"""
    test_transitions: int = 1_000_000
    """transitions of the test split: other seeds, and backgrounds that the train split never shows"""
    shard_transitions: int = 10_000
    """transitions of a file, about; a process holds them in memory (250 MB)"""
    episode_length: int = 1000
    """steps after which an episode is cut (on Meta-World it also ends on success)"""
    expert: ExpertName = "laom"
    """laom: the paper's (Control Suite), downloaded; student: small copies in experts/; scripted: Meta-World's own;
    play: random motions on Meta-World, as labels for other tasks (label_actions.py --labels-from)"""
    expert_dir: Path | None = None
    """folder of the expert's files; None: the usual place"""
    renders: Annotated[tuple[Render, ...], tyro.conf.arg(aliases=["--render"])] = ("clean", "distractor")
    """which renders to store"""
    quality: Literal["full", "smooth", "fast", "draft"] = "full"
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
    """folder of the data sets"""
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
    check: bool = field(default=False, kw_only=True)
    """make nothing; only refuse a folder that was begun with other settings"""
    starter: bool = field(default=False, kw_only=True)
    """the paper's distractors in under 10 GB; a method script without a preset makes it on a machine with a GPU"""
    pushes: float = field(default=0.0, kw_only=True)
    """Control Suite: standard deviation, in rad/s, of random pushes that tilt the body in one of 50 steps"""

    def __post_init__(self) -> None:
        if self.starter and (self.quick or self.laptop):
            raise UserError("--starter, --quick and --laptop are presets; give one of them")
        if self.seed < 0:
            raise UserError(f"--seed {self.seed} is negative; give 0 or more")
        if not 0 <= self.action_noise < math.inf:
            raise UserError(f"--action-noise {self.action_noise} is not a standard deviation; give 0 or more")
        if not 0 <= self.noise_correlation < 1:
            raise UserError(f"--noise-correlation {self.noise_correlation}: give at least 0 and less than 1")
        if not 0 <= self.pushes < math.inf:
            raise UserError(f"--pushes {self.pushes} is not a standard deviation; give 0 or more")
        if self.pushes and is_meta_world(self.env):
            raise UserError(f"--pushes is for the Control Suite, and {self.env} is a task of Meta-World")
        if "both" in self.renders:
            object.__setattr__(self, "renders", ("clean", "distractor"))


def laptop_defaults(env: str) -> Args:
    """Those of --laptop, without LAPTOP_DMW."""
    shared = replace(
        defaults(env, quick=True),
        train_transitions=CONTROL_SUITE_TRANSITIONS,
        test_transitions=5000,
        shard_transitions=5000,
        episode_length=250,  # short episodes show more starts
        renders=("distractor",),
        quality="smooth",  # edges tell the joint angles to less than a pixel
        backgrounds="synthetic",
        num_videos=32,
        camera_scale=Args.camera_scale,
        color_scale=Args.color_scale,
        quick=False,
        laptop=True,
        **(CHEETAH_NOISE if env == "cheetah-run" else LAPTOP_NOISE),
    )
    return replace(shared, **LAPTOP_BY_TASK.get(env, {}))


def defaults(env: str, quick: bool, laptop: bool = False, starter: bool = False) -> Args:
    """The defaults for a task; the other arguments on the command line override them."""
    task = get_task(env)
    dmw = task.suite == "dmw"
    if starter:
        train, test = STARTER[task.suite]
        smaller = replace(defaults(env, quick=False), train_transitions=train, test_transitions=test)
        return replace(smaller, expert="scripted" if dmw else "student", renders=("distractor",), starter=True)
    if laptop:
        return replace(laptop_defaults(env), **(LAPTOP_DMW if dmw else {}))
    if quick:
        return Args(
            env=env,
            train_transitions=6000 if dmw else 15_000,
            test_transitions=1500 if dmw else 3000,
            shard_transitions=500 if dmw else 1000,
            episode_length=250,
            expert="scripted" if dmw else "student",
            quality="fast",
            camera_scale=0.0,  # a few minutes of training do not suffice under a moving camera
            color_scale=0.0,
            quick=True,
        )
    return Args(
        env=env,
        train_transitions=1_000_000 if dmw else 9_000_000,
        test_transitions=100_000 if dmw else 1_000_000,
        shard_transitions=2500 if dmw else 10_000,
        episode_length=task.max_steps,
        expert="scripted" if dmw else "laom",
        image_size=task.image_size,
    )


def is_default(args: Args, name: str) -> bool:
    """Whether a setting was left to the preset."""
    preset = defaults(args.env, args.quick, args.laptop, args.starter)
    return getattr(args, name) == getattr(preset, name) and name not in given_fields(sys.argv)


def keep_begun(args: Args) -> Args:
    """The arguments; but a dataset that the same preset has begun keeps the settings that they leave out."""
    meta = args.data_dir / args.env / "meta.json"
    begun = {"action_noise": 0.0, "noise_correlation": 0.0, "pushes": 0.0} | (read_json(meta) if meta.exists() else {})
    if "train_transitions" not in begun or any(begun.get(name, False) != getattr(args, name) for name in DATA_PRESETS):
        return args
    differing = [name for name, value in settings_of(args).items() if begun.get(name, value) != value]
    kept = {name: begun[name] for name in differing if name not in NEVER_KEPT and is_default(args, name)}
    if kept:
        print(f"{meta.parent} keeps its {' '.join(as_flags(kept))}; for the preset's, take another --data-dir")
    args = replace(args, **kept)
    validate_args(args)
    return args


def as_flags(settings: dict[str, Any]) -> list[str]:
    words = []
    for name, value in settings.items():
        words += [f"--{name.replace('_', '-')}", *map(str, np.atleast_1d(value))]
    return words


def suit_renderer(args: Args) -> Args:
    """The arguments of a new starter dataset, with a cheaper quality if OpenGL renders in software."""
    with contextlib.closing(make_env(args.env, renders=("clean",), masks=False, quality="fast")) as env:
        env.reset(seed=0)
        if not is_software(describe_renderer()):
            return args
    quality = SOFTWARE_QUALITY[get_task(args.env).suite]
    cause = "OpenGL renders in software, where shadows and reflections (--quality full) would take hours"
    print(f"{cause}, so this takes --quality {quality}", flush=True)
    return replace(args, quality=quality)


def settings_of(args: Args) -> dict[str, Any]:
    """The arguments on which a dataset depends, as meta.json holds them."""
    settings = {name: value for name, value in asdict(args).items() if name not in ("data_dir", "workers", "check")}
    if not args.action_noise:
        settings["noise_correlation"] = 0.0
    return json.loads(json.dumps(settings, default=str))


def require_same_flags(args: Args) -> None:
    """UserError, with the command that began it, if the dataset's folder has other settings."""
    folder = args.data_dir / args.env
    meta, new = read_json(folder / "meta.json"), settings_of(args)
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
    resume = python_command("make_dataset.py", "--env", args.env, "--data-dir", str(args.data_dir), *flags)
    raise UserError(f"{folder} was begun with {cause}. Resume it with `{resume}`, take {way_out}")


def ar1_noise(seed: int, deviation: float, correlation: float, size: int) -> Iterator[np.ndarray]:
    """An endless Gaussian AR(1) process: every step has the standard deviation `deviation`."""
    generator = np.random.default_rng([seed, 0xAC7])  # apart from the environment's random numbers
    noise = generator.normal(0, deviation, size)
    while True:
        yield noise
        noise = correlation * noise + math.sqrt(1 - correlation**2) * generator.normal(0, deviation, size)


@functools.cache
def make_player(args: Args, split: str) -> tuple[gymnasium.Env, Expert]:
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
        split=split,
        renders=args.renders,
        quality=args.quality,
        distractors=distractors,
        image_size=args.image_size,
        max_steps=args.episode_length,
        at_most=is_default(args, "num_videos"),
    )
    env.pushes = args.pushes
    return env, load_expert(args.env, args.expert, args.expert_dir)


def play(
    env: gymnasium.Env, expert: Expert, seed: int, action_noise: float = 0.0, noise_correlation: float = 0.0
) -> dict[str, np.ndarray]:
    """An episode of L steps as arrays (L + 1, ...): a row is a frame and the step from it, the last one has none.

    And the number of the clip behind it, `background` (1,); -1 without a distractor render.
    """
    observation, info = env.reset(seed=seed)
    if isinstance(expert, RandomPlay):
        expert.reset(seed)
    noise = ar1_noise(seed, action_noise, noise_correlation, env.action_space.shape[0])
    rows: list[dict[str, Any]] = []
    ended = False
    while not ended:
        action = expert(observation["state"])
        if action_noise:  # clipped first too, or an action far beyond its limit would hide the noise
            action = (action.clip(-1, 1) + next(noise)).clip(-1, 1).astype(np.float32)
        following, reward, terminated, truncated, _ = env.step(action)
        rows.append(observation | {"action": action, "reward": np.float32(reward), "success": terminated})
        observation, ended = following, terminated or truncated
    rows.append(observation | {"action": np.full_like(action, np.nan), "reward": np.float32(0), "success": False})
    arrays = {name: np.stack([row[name] for row in rows]) for name in rows[0]}
    for name in arrays:
        if name.endswith(("/mask", "/object")):
            arrays[name] = np.packbits(arrays[name].reshape(len(rows), -1), axis=1)
    return arrays | {"background": np.array([info.get("background", -1)])}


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


def seconds_per_step(env: gymnasium.Env, expert: Expert) -> float:
    """The median time of the first few steps of an episode, with their rendering."""
    observation, _ = env.reset(seed=0)
    seconds = []
    for _ in range(TIMED_STEPS):
        start = time.perf_counter()
        observation, _, terminated, truncated, _ = env.step(expert(observation["state"]))
        seconds.append(time.perf_counter() - start)
        if terminated or truncated:
            break
    return float(np.median(seconds))


def try_players(args: Args) -> tuple[float, str, dict[str, list[str]]]:
    """The time of a step, the renderer, and each split's clips. What is missing shows here, or is downloaded once."""
    clips = {}
    for split in SPLITS:
        env, expert = make_player(args, split)
        with contextlib.closing(env):
            check_clips(env.clips)
            step_seconds = seconds_per_step(env, expert)
            renderer = describe_renderer() if args.renders else "nothing"
        clips[split] = [clip.name for clip in env.clips]
        if 0 < len(env.clips) < (args.num_videos or 0):
            print(f"The {split} split gets all its {len(env.clips)} clips; the preset takes up to {args.num_videos}")
    return step_seconds, renderer, clips


def mask_names(env: str) -> list[str]:
    return ["gt", "object"] if is_meta_world(env) else ["gt"]


def gigabytes_of(args: Args, transitions: int) -> float:
    """The size of the colors and masks of so many frames."""
    return transitions * len(args.renders) * args.image_size**2 * (3 + len(mask_names(args.env)) / 8) / 1e9


def begin_starter(args: Args) -> None:
    """Prints what a starter dataset costs and gets DAVIS, with advice that also suits a method script's user."""
    from common import advice  # only here: it imports torch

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
                f"{args.davis_dir}, or run `{advice.command('make_dataset.py', args.data_dir / args.env, *flags)}`"
            ) from error


def main(args: Args) -> None:
    from common.advice import duration  # only here: they import torch, which no worker needs
    from common.data import Dataset
    from common.pictures import contact_sheet

    validate_args(args)
    args, folder = keep_begun(args), args.data_dir / args.env
    if args.noise_correlation and not args.action_noise:
        print("warning: --noise-correlation has no effect without --action-noise")
    if not (folder / "meta.json").exists() and any(folder.glob("*/*.h5")):
        raise UserError(
            f"{folder} holds files of an earlier version; take another --data-dir, or convert them: "
            f"{python_command('import_data.py')} legacy {args.data_dir} --data-dir NEW"
        )
    if (folder / "meta.json").exists():
        require_same_flags(args)
    else:
        warn_of_unapplied_preset(args, defaults(args.env, args.quick, args.laptop))
    if args.check:
        return
    if args.starter:
        begin_starter(args)
        if is_default(args, "quality") and not (folder / "meta.json").exists():
            args = suit_renderer(args)
    step_seconds, renderer, clips = in_worker(try_players, args, flag="--workers")

    jobs, shards, needed = [], {}, 0
    for split, transitions in (("train", args.train_transitions), ("test", args.test_transitions)):
        shards[split] = math.ceil(transitions / args.shard_transitions)
        wanted = math.ceil(transitions / shards[split])
        for shard in range(shards[split]):
            path = folder / split / f"{shard:05d}.h5"
            if not path.exists():
                jobs.append((args, split, path, wanted))
                needed += wanted
    random.shuffle(jobs)  # so that machines which share the work seldom make the same file

    gigabytes = gigabytes_of(args, needed)
    args.data_dir.mkdir(parents=True, exist_ok=True)
    free = shutil.disk_usage(args.data_dir).free / 1e9
    sizes = f"{folder}: {gigabytes:.2f} GB to write, {free:.2f} GB free"
    if gigabytes > free:
        raise UserError(f"{sizes}; make room, take another --data-dir, or lower --train-transitions")
    print(sizes)

    settings = settings_of(args) | {"action_dim": get_task(args.env).action_dim, "shards": shards, "clips": clips}
    for name in ("action_noise", "noise_correlation", "pushes", "seed", "laptop", "starter"):
        if not settings[name]:  # runs and tables compare meta.json, also with datasets from before these flags
            del settings[name]
    advice = f"Repeat them to go on, take another --data-dir, or delete {folder}."
    keep_settings(folder / "meta.json", settings, advice, settings_of(defaults(args.env, args.quick)))
    if jobs:
        workers = min(args.workers, cpu_count(), len(jobs))
        print(
            f"Rendering with {renderer}: {1000 * step_seconds:.0f} ms a step, so about "
            f"{duration(needed * step_seconds / workers)} with --workers {workers}; "
            f"the first file after {duration(jobs[0][-1] * step_seconds)}",
            flush=True,
        )
    in_processes(make_shard, jobs, args.workers, args.env)

    datasets = [
        Dataset(args.data_dir, args.env, split, render=render, mask_source="+".join(mask_names(args.env)))
        for split in SPLITS
        for render in args.renders
    ]
    contact_sheet(folder / "episodes.png", *datasets)
    for dataset in datasets[:: len(args.renders)]:
        returns = np.add.reduceat(dataset.load("reward"), dataset.episode_start[:-1])
        outcome = f"return {returns.mean():.1f} +- {returns.std():.1f}"
        if is_meta_world(args.env):
            outcome += f", success rate {dataset.load('success').sum() / len(returns):.2f}"
        print(f"{dataset.folder}: {len(dataset.transitions):,} transitions in {len(returns):,} episodes, {outcome}")
    print(f"Look at {folder / 'episodes.png'}")


if __name__ == "__main__":
    from common.command import parse_command  # only here: it imports torch, which no worker needs

    main(parse_command(defaults, sys.argv[1:], __doc__)[0])
