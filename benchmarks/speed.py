"""The CPU time, wall time and peak memory of all that users call, on a small input and on one ten times as large.

    python -m benchmarks.speed                          # the whole table, in about ten core-minutes
    python -m benchmarks.speed --rows 'import-*' export_latents
    python -m benchmarks.speed --checkout ../other --out other.json
    python -m benchmarks.speed --before other.json      # beside another commit
    python -m benchmarks.speed --env cheetah-run --methods lapo masklam

Each row is a whole command, with its start. Its rate leaves that out: it is the further items of the large input over
their further CPU time. Memory is that of all the command's processes together, without mapped files.

--methods measures the samples/s of stage 1 on your dataset instead, by default at the paper's size. Flags that are not
listed here then go to the scripts, such as --batch-size 256.
"""

from __future__ import annotations

import contextlib
import fnmatch
import os
import re
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pandas as pd
import psutil

from benchmarks import speed_inputs as inputs
from benchmarks.records import origin
from common.arguments import parse_flags
from common.cli import UserError, read_json, write_json
from common.device import machine
from common.installation import ROOT, code_version
from common.run import read_metrics
from common.system import cpu_count

SCALES = (1, 10)
POLL_SECONDS = 0.05
Record = dict[str, Any]


@dataclass
class Args:
    rows: tuple[str, ...] = ("*",)
    """names of rows, with wildcards; the rows that make their inputs run too"""
    checkout: Path = ROOT
    """the code to time; a row that fails in another checkout stays empty"""
    before: Path | None = None
    """a record to show beside this one"""
    out: Path | None = None
    """also write the record to this file"""
    methods: tuple[str, ...] = ()
    """instead of the table: scripts whose stage 1 to measure, without .py"""
    env: str = "cheetah-run"
    """--methods: the dataset to train on"""
    updates: int = 300
    """--methods: updates of each; the first third is warm-up"""


@dataclass(frozen=True)
class Row:
    """A command that runs in a folder of the row's name. A number such as 30x is 30, and 300 on the large input."""

    command: str  # the words after `python`
    items: int  # of the small input
    unit: str = "frames"
    needs: str = ""  # the row whose folder it reads
    prepare: Callable[[Path, int], None] | None = None  # writes so many items into the folder; it is not timed


def render(env: str, episodes: int, steps: int) -> Row:
    """So many train episodes, and two for testing."""
    sizes = f"--train-transitions {episodes * steps}x --test-transitions {2 * steps}x --episode-length {steps}x"
    return Row(f"make_dataset.py --env {env} --laptop {sizes} --shard-transitions {5 * steps}x", (episodes + 2) * steps)


def on_dataset(command: str, frames: int, prepare: Callable[[Path, int], None] = inputs.repeated) -> Row:
    """A command on a dataset of its own, which is made of the rendered one."""
    return Row(command, frames, needs="render-cheetah", prepare=prepare)


def loader(batches: str, options: str = "") -> Row:
    """options: further arguments of the dataset."""
    imports = "import itertools, torch; from common.data import Dataset, shuffled"
    dataset = f"dataset = Dataset('../render-cheetah/data', 'cheetah-run', 'train', {options})"
    epochs = f"itertools.chain.from_iterable({batches} for _ in itertools.count())"
    program = f"{imports}; {dataset}; all(itertools.islice({epochs}, 50x))"
    return Row(f'-c "{program}"', 50 * 128, "samples", "render-cheetah")


def method(script: str, flags: str = "", prepare: Callable[[Path, int], None] | None = None) -> Row:
    """All stages of --laptop, and a short rollout."""
    training = "--lam-updates 2x --decoder-updates 5x --policy-updates 5x --num-labels 20x"
    evaluation = "--probe-size 2x --eval-episodes 1 --eval-steps 2x"
    command = f"{script}.py --laptop {RENDERED} {training} {evaluation} {flags}"
    return Row(command, 200, needs="render-cheetah", prepare=prepare)


def api(imports: str, call: str, frames: int) -> Row:
    """A call on so many of the rendered frames."""
    shard = "h5py.File('../render-cheetah/data/cheetah-run/train/00000.h5')"
    read = f"frames = numpy.resize({shard}['distractor/observation'], ({frames}x, 64, 64, 3))"
    return Row(f'-c "import h5py, numpy; {imports}; {read}; {call}"', frames, needs="render-cheetah")


def trained_run(name: str, frames: int) -> Row:
    return api("from trained.inference import TrainedRun", f"TrainedRun('masklam-cheetah').{name}(frames)", frames)


def importer(flags: str, prepare: Callable[[Path, int], None]) -> Row:
    return Row(f"import_data.py {flags}", 1000, prepare=prepare)


RENDERED = "--data-dir ../render-cheetah/data"
DISTILL = "--distill --label-episodes 7 --label-frames 1 --student-updates 10x"
SLOTS = "--dino-weights random --dino-image-size 56 --slots-starts 1 --slots-updates 4x --lam-labels 60x"
# A row comes after the one that it needs.
ROWS = {
    "start": Row("masklam.py --help", 0),
    "reproduce-dry-run": Row("reproduce.py defaults --laptop --dry-run", 0),
    "render-cheetah": render("cheetah-run", 10, 20),
    "render-push": render("push", 2, 10),
    "masks-tracked": on_dataset("make_masks.py --resolution 256", 4, inputs.shortened),
    "masks-distilled": on_dataset(f"make_masks.py --resolution 256 {DISTILL}", 200),
    "import-videos": importer("videos source --name mine --actions actions", inputs.videos),
    "import-lerobot": importer("lerobot source --name mine", inputs.lerobot),
    "import-arrays": importer("arrays source.npz --name mine --episode-ends ids", inputs.arrays),
    "import-authors": importer("authors cheetah-run --from source", inputs.authors),
    "loader-shuffled": loader(
        "shuffled(dataset, ['frames', 'masks'], batch_size=128, seed=1, device=torch.device('cpu'), max_offset=10)"
    ),
    "loader-torch": loader(
        "torch.utils.data.DataLoader(dataset, 128, shuffle=True, drop_last=True)", "fields=['masks'], max_offset=10"
    ),
    "masklam": method("masklam"),
    "lapo": method("lapo"),
    "laom_labels": method("laom_labels", "--lam-labels 60x"),
    "laof": method("laof", "--raft-checkpoint raft.pth --flow-transitions 2x", inputs.raft),
    "lapo_slots": method("lapo_slots", SLOTS),
    "label_actions": on_dataset("-m robots.label_actions --env cheetah-run --num-labels 100x --code-updates 10x", 200),
    "TrainedRun.masks": trained_run("masks", 300),
    "TrainedRun.latent_actions": trained_run("latent_actions", 300),
    "TrainedRun.actions": trained_run("actions", 100),
    "Controller": api("from trained.control import Controller", "[*map(Controller('masklam-cheetah'), frames)]", 50),
    "evaluate": Row("evaluate.py masklam-cheetah --episodes 1 --steps 50x", 50, "steps"),
    "export_latents": on_dataset("export_latents.py masklam-cheetah --data-dir data --mask-source gt", 2000),
    "make_figures": Row("make_figures.py --runs-dir ../masklam/runs", 40, needs="masklam"),
}


def chosen_rows(patterns: tuple[str, ...]) -> list[str]:
    """The rows that match, and those that they need."""
    if unknown := [pattern for pattern in patterns if not fnmatch.filter(ROWS, pattern)]:
        raise UserError(f"--rows {unknown[0]}: the rows are {', '.join(ROWS)}")
    names = {name for pattern in patterns for name in fnmatch.filter(ROWS, pattern)}
    for name in reversed(ROWS):
        if name in names:
            names.add(ROWS[name].needs)
    return [name for name in ROWS if name in names]


def measure(words: list[str], folder: Path, checkout: Path) -> Record | None:
    """The costs of a Python command with all its processes. None if it fails, after printing the end of its output.

    It samples them, since the system's account leaves out workers that nobody waits for, and adds up no memory.
    """
    seconds: dict[int, float] = {}
    peak = 0
    start = time.perf_counter()
    with open(folder / "log", "w") as log:
        environment = os.environ | {"PYTHONPATH": str(checkout)}
        process = psutil.Popen([sys.executable, *words], cwd=folder, env=environment, stdout=log, stderr=log)
    while process.poll() is None:
        time.sleep(POLL_SECONDS)
        memory = 0
        for each in (process, *process.children(recursive=True)):
            with contextlib.suppress(psutil.NoSuchProcess):
                times, pages = each.cpu_times(), each.memory_info()
                seconds[each.pid] = times.user + times.system
                memory += pages.rss - pages.shared
        peak = max(peak, memory)
    if process.returncode:
        print(f"{folder.name} failed:", *(folder / "log").read_text().splitlines()[-3:], sep="\n  ", flush=True)
        return None
    costs = {"cpu_s": sum(seconds.values()), "wall_s": time.perf_counter() - start, "peak_gb": peak / 1e9}
    return {name: round(value, 2) for name, value in costs.items()}


def run_row(name: str, scale: int, folder: Path, checkout: Path) -> Record | None:
    """A row's costs at one size. If it makes a run, they include the wall time of each stage's updates."""
    row = ROWS[name]
    folder.mkdir(parents=True)
    if row.prepare:
        row.prepare(folder, scale * row.items)
    command = re.sub(r"\b(\d+)x\b", lambda match: str(scale * int(match[1])), row.command)
    program, *words = shlex.split(command)
    if not (
        costs := measure([program if program in ("-c", "-m") else str(checkout / program), *words], folder, checkout)
    ):
        return None
    for path in folder.glob("runs/*/*/*/seed1/result.json"):
        costs["stages_s"] = {stage: round(60 * each["minutes"], 2) for stage, each in read_json(path)["stages"].items()}
    return {"command": f"python {command}", "items": scale * row.items} | costs


def time_rows(names: list[str], checkout: Path) -> dict[str, list[Record]]:
    """The costs of each row at each size; none if it failed. A row without items has only one size."""
    results: dict[str, list[Record]] = {}
    with tempfile.TemporaryDirectory() as root:
        for name in names:
            results[name] = []
            if (needed := ROWS[name].needs) and not results[needed]:
                continue
            scales = SCALES if ROWS[name].items else SCALES[:1]
            sizes = [run_row(name, scale, Path(root, str(scale), name), checkout) for scale in scales]
            if all(sizes):
                results[name] = [*filter(None, sizes)]
                print(f"{name}: {', '.join(str(size['cpu_s']) for size in results[name])} CPU seconds", flush=True)
    return results


def cells(sizes: list[Record], unit: str) -> dict[str, str]:
    """A row's figures, each for the small and the large input."""
    styles = {"CPU s": "{cpu_s:.1f}", "wall s": "{wall_s:.1f}", "peak GB": "{peak_gb:.2f}"}
    row = {title: " / ".join(style.format(**size) for size in sizes) for title, style in styles.items()}
    if len(sizes) > 1 and (seconds := sizes[-1]["cpu_s"] - sizes[0]["cpu_s"]) > 0:
        rate = (sizes[-1]["items"] - sizes[0]["items"]) / seconds
        row["rate"] = f"{rate:,.{int(rate < 10)}f} {unit}/s"
    return row


def table(rows: dict[str, list[Record]], before: dict[str, list[Record]]) -> str:
    lines = {}
    for name, sizes in rows.items():
        row = ROWS[name]
        line = {"input": f"{row.items:,} / {SCALES[-1] * row.items:,} {row.unit}" if row.items else ""}
        if before:
            line |= {f"{title} before": cell for title, cell in cells(before.get(name, []), row.unit).items()}
        lines[name] = line | cells(sizes, row.unit)
    columns = max(lines.values(), key=len)
    return pd.DataFrame([*lines.values()], [*lines], [*columns]).fillna("").to_markdown(disable_numparse=True)


def stage_1(method: str, args: Args, flags: list[str]) -> Record:
    """Samples/s and memory of a method's stage 1 with the loading of its data, as it logs them itself."""
    with tempfile.TemporaryDirectory() as runs_dir:
        words = [args.checkout / f"{method}.py", "--env", args.env, "--stages", "lam", "--lam-updates", args.updates]
        words += ["--probe-size", 100, "--log-every", max(1, args.updates // 15)]
        words += ["--runs-dir", runs_dir, "--variant", "speed", *flags]
        subprocess.run([sys.executable, *map(str, words)], check=True)
        run_dir = Path(runs_dir, method, args.env, "speed", "seed1")
        lines = [line for line in read_metrics(run_dir) if line["stage"] == "lam" and "samples_per_s" in line]
        rates = [line["samples_per_s"] for line in lines if line["step"] > args.updates / 3]
        result = read_json(run_dir / "result.json")
    memory = result["stages"]["lam"]["gpu_gib"]
    return {"samples_per_s": statistics.median(rates), "gpu_gib": memory, "batch_size": result["args"]["batch_size"]}


def main(args: Args, flags: list[str]) -> None:
    checkout = args.checkout.resolve()
    if flags and not args.methods:
        raise UserError(f"{flags[0]} is no flag of the table; with --methods it goes to the scripts")
    if not (checkout / "masklam.py").exists():
        raise UserError(f"--checkout {args.checkout} has no masklam.py")
    before = read_json(args.before)["rows"] if args.before else {}
    record: Record = origin("torch") | {"machine": machine(), "cores": cpu_count()}
    record["threads"] = os.getenv("OMP_NUM_THREADS")
    record["timed_commit"] = code_version(checkout / "masklam.py")
    if args.methods:
        record["training"] = {method: stage_1(method, args, flags) for method in args.methods}
    else:
        record["rows"] = time_rows(chosen_rows(args.rows), checkout)
    if args.out:
        write_json(args.out, record)
    print(pd.DataFrame(record["training"]).T if args.methods else table(record["rows"], before))
    if checkout == ROOT.resolve() and (failed := [name for name, sizes in record.get("rows", {}).items() if not sizes]):
        raise UserError(f"not measured: {', '.join(failed)}")


if __name__ == "__main__":
    main(*parse_flags(Args, sys.argv[1:], __doc__, return_unknown=True))
