"""The speed of a GPU on the paper's program: matrix products, each method's update, the loader, rendering and SAM.

    python -m benchmarks.gpu --out gpu.json
    python -m benchmarks.gpu --env push --rows masklam laof
    python -m benchmarks.gpu --tiny --device cpu

Each row runs in a process of its own, on a small dataset that is rendered first, and a failed row does not stop the
others. A method's row times its own script with the default flags, with the loader and the optimizer. Its operations
are counted in an eager update. LAPO-Slots is timed in its costly stage, which trains the slots. LAOF reads a flow that
was computed before, as on the starter dataset. RAFT and DINOv2 have random weights.
"""

from __future__ import annotations

import contextlib
import importlib
import itertools
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook
from torch.utils.flop_counter import FlopCounterMode

from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import UserError, in_worker, write_json
from common.command import parse_command
from common.data import Dataset, shuffled
from common.device import autocast, get_device, machine
from common.installation import METHODS
from common.missing_data import run_script
from common.system import cpu_count
from lamtools.segmentation import sam
from lamtools.segmentation.weights import load_predictor

Record = dict[str, Any]
FURTHER_FLAGS = {
    "laom_labels": "--lam-labels 1000",
    "laof": "--raft-checkpoint {folder}/raft.pth",
    "lapo_slots": "--lam-labels 1000 --dino-weights random --cache-gb 0",
}
TINY_FLAGS = {
    "laom_labels": "--lam-labels 30",
    "laof": "--raft small --raft-iterations 1 --raft-size 128",
    "lapo_slots": "--lam-labels 30 --dino-model test_vit --dino-image-size 48",
}


@dataclass
class Args:
    env: str = "cheetah-run"
    """task whose frames and default flags to take"""
    rows: tuple[str, ...] = ()
    """the rows to measure; empty: all"""
    device: str = "cuda"
    """cuda, cuda:N or cpu"""
    tiny: bool = False
    """small networks and few repetitions, without compiling: it only shows that the rows run"""
    out: Path = Path("runs/gpu.json")
    """the record, which is written after each row"""


class Measured(Exception):
    """Ends a script's training once its updates are timed."""


def clock(device: torch.device) -> float:
    """The time in seconds when the device has finished its work."""
    if device.type == "cuda":
        torch.cuda.synchronize(device)
    return time.perf_counter()


def seconds_per_call(function: Callable[[], object], device: torch.device, warm_up: int, timed: int) -> float:
    for _ in range(warm_up):
        function()
    start = clock(device)
    for _ in range(timed):
        function()
    return (clock(device) - start) / timed


def matrix_products(args: Args, folder: Path) -> Record:
    device, size = get_device(args.device), 256 if args.tiny else 8192
    matrix = torch.randn(size, size, device=device)
    with autocast(device):
        matrix = matrix @ matrix / size**0.5  # now it has the precision of training
    return {"tflop_per_s": 2 * size**3 / seconds_per_call(lambda: matrix @ matrix, device, 10, 100) / 1e12}


def rendering(args: Args, folder: Path) -> Record:
    """Frames with distractors and masks in one process, at the paper's quality."""
    from common.sim.distractors import DistractorConfig  # only here: the other rows need no simulator
    from common.sim.envs import make_env

    get_device(args.device)
    env = make_env(args.env, renders=("distractor",), distractors=DistractorConfig("synthetic"))
    with contextlib.closing(env):
        env.reset(seed=0)
        steps = 2 if args.tiny else 200
        seconds = seconds_per_call(lambda: env.step(env.action_space.sample()), torch.device("cpu"), 2, steps)
        return {"frames_per_s": 1 / seconds, "renderer": env.renderer}


def loader(args: Args, folder: Path) -> Record:
    """MaskLAM's windows from the page cache to the device."""
    device, batch_size = get_device(args.device), 8 if args.tiny else 512
    dataset = Dataset(folder, args.env, "train")
    batches = shuffled(dataset, ["frames", "masks"], batch_size=batch_size, seed=1, device=device, max_offset=10)
    return {"samples_per_s": batch_size / seconds_per_call(lambda: next(batches), device, 50, 200)}


def method(name: str, args: Args, folder: Path) -> Record:
    """Runs a script until it has made enough updates, which a hook of all optimizers counts and times."""
    device, script = get_device(args.device), importlib.import_module(name)
    flags = f"--env {args.env} --device {args.device} --data-dir {folder} --runs-dir {folder} --no-laptop --stages lam"
    flags += f" --lam-updates 10000 --probe-size 10 {FURTHER_FLAGS.get(name, '').format(folder=folder)}"
    if args.tiny:
        flags += f" --quick --no-compile --batch-size 4 {TINY_FLAGS.get(name, '')}"
    settings, default = parse_command(script.defaults, flags.split(), None)
    if name == "laof":
        from torchvision.models import optical_flow  # only here: it takes seconds

        torch.save(getattr(optical_flow, f"raft_{settings.raft}")().state_dict(), settings.raft_checkpoint)

    warnings.filterwarnings("error", "torch.compile failed")  # the script would go on eagerly
    first, last = (3, 5) if args.tiny else (10, 50)
    updates, times, counter = itertools.count(1), [clock(device)], FlopCounterMode(display=False)
    eager = contextlib.ExitStack()

    def after_update(*_: object) -> None:
        update = next(updates)
        if update == 1:
            eager.enter_context(counter)
        elif update == 2:
            eager.close()
        if update in (first, last):
            times.append(clock(device))
        if update == first and device.type == "cuda":
            torch.cuda.reset_peak_memory_stats()  # cuDNN's search takes what is free
        if update == last:
            raise Measured

    register_optimizer_step_post_hook(after_update)
    eager.enter_context(torch.compiler.set_stance("force_eager"))
    with contextlib.suppress(Measured), contextlib.redirect_stdout(sys.stderr):
        script.main(settings, default)
    seconds, tflop = (times[2] - times[1]) / (last - first), counter.get_total_flops() / 1e12
    costs = {"ms": 1000 * seconds, "tflop": tflop, "tflop_per_s": tflop / seconds}
    costs |= {"gib": torch.cuda.max_memory_allocated() / 2**30, "start_s": times[1] - times[0]}
    return costs | {"batch_size": settings.batch_size, "compiled": settings.compile}


def tracking(is_compiled: bool, args: Args, folder: Path) -> Record:
    """SAM with one box in each of eight episodes, once its memory is full."""
    device, dataset = get_device(args.device), Dataset(folder, args.env, "train")
    resolution, episodes, warm_up, timed = (128, 1, 1, 2) if args.tiny else (1024, 8, 20, 20)
    predictor, size = load_predictor(None, resolution, device), dataset.image_size
    if is_compiled and not args.tiny:
        sam.compile_predictor(predictor)
        torch._dynamo.config.suppress_errors = False  # SAM would go on eagerly
    tracker = sam.Tracker(predictor, np.tile([0.2, 0.4, 0.8, 0.8], (episodes, 1)) * size, size, warm_up + timed)
    starts = dataset.episode_start[:episodes, None]

    def step() -> None:
        tracker.step(dataset.read("frames", starts + tracker.frame)[:, 0].to(device)).cpu()

    start = clock(device)
    seconds = seconds_per_call(step, device, warm_up, timed)
    return {"frames_per_s": episodes / seconds, "start_s": clock(device) - start - timed * seconds}


ROWS: dict[str, Callable[[Args, Path], Record]] = {
    "matrix-products": matrix_products,
    "rendering": rendering,
    "loader": loader,
    **{name: partial(method, name) for name in METHODS},
    "sam": partial(tracking, False),
    "sam-compiled": partial(tracking, True),
}


def measure(row: str, args: Args, folder: Path) -> Record:
    return ROWS[row](args, folder)


def make_dataset(args: Args, folder: Path) -> None:
    transitions, length = (40, 10) if args.tiny else (2000, 100)
    flags = f"--starter --backgrounds synthetic --num-videos 2 --quality fast --episode-length {length}"
    flags += f" --train-transitions {transitions} --test-transitions {2 * length} --shard-transitions {5 * length}"
    if not run_script("make_dataset.py", folder / args.env, *flags.split()):
        print("The dataset could not be made, so the rows that read it will fail", flush=True)


def main(args: Args) -> None:
    if unknown := set(args.rows) - ROWS.keys():
        raise UserError(f"--rows {min(unknown)}: the rows are {', '.join(ROWS)}")
    start, rows = time.perf_counter(), {}
    record = origin("torch") | {"device": machine(get_device(args.device)), "cores": cpu_count()}
    with tempfile.TemporaryDirectory() as folder:
        make_dataset(args, Path(folder))
        for row in args.rows or ROWS:
            try:
                rows[row] = in_worker(measure, row, args, Path(folder))
            except (Exception, SystemExit) as error:
                rows[row] = {"error": f"{type(error).__name__}: {error}".partition("\n")[0]}
            cells = (f"{name} {value:{'.4g' * isinstance(value, float)}}" for name, value in rows[row].items())
            print(f"{row}: {', '.join(cells)}", flush=True)
            write_json(args.out, record | {"minutes": (time.perf_counter() - start) / 60, "rows": rows})
    if failed := [row for row, values in rows.items() if "error" in values]:
        raise UserError(f"not measured: {', '.join(failed)}; {args.out} has the causes")


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
