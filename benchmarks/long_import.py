"""Processor time and peak memory of importing hours of video, under a memory cap.

    python -m benchmarks.long_import --out benchmarks/results/long_import_cpu.json

Each input is a single H.264 video with an action table. The video repeats the packets of a short clip, so nothing long
is encoded. Ten hours need 14 GB in the temporary folder.
"""

from __future__ import annotations

import os
import re
import resource
import shlex
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict, dataclass
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import h5py
import numpy as np

from common.arguments import parse_flags
from common.cli import UserError, write_json

ROOT = Path(__file__).parents[1]
FPS = 30
SIZE = 64
CLIP_FRAMES = 240


@dataclass
class Args:
    hours: tuple[float, ...] = (1, 10)
    """lengths of the video"""
    cap_gb: float = 1.5
    """limit on the importer's data segment (RLIMIT_DATA)"""
    clip_seconds: float = 0
    """passed to the importer; 0 keeps the video as one episode, the worst case for memory"""
    out: Path | None = None
    """JSON file for the record"""


def write_clip(path: Path) -> None:
    """Frame t shows the bits of t as stripes."""
    with av.open(path, "w") as file:
        stream = file.add_stream("libx264", FPS, {"bf": "0"})
        stream.width = stream.height = SIZE
        for t in range(CLIP_FRAMES):
            stripes = 255 * np.unpackbits(np.array([t], np.uint8)).repeat(SIZE // 8)
            file.mux(stream.encode(av.VideoFrame.from_ndarray(np.tile(stripes, (SIZE, 1)), format="gray")))
        file.mux(stream.encode())


def write_recording(folder: Path, split: str, repeats: int) -> None:
    for kind in ("videos", "actions"):
        (folder / kind / split).mkdir(parents=True)
    with av.open(folder / "clip.mp4") as clip, av.open(folder / f"videos/{split}/take.mp4", "w") as file:
        stream = file.add_stream_from_template(clip.streams.video[0])
        packets = [packet for packet in clip.demux() if packet.size]
        for t in range(repeats * CLIP_FRAMES):
            packet = packets[t % CLIP_FRAMES]
            packet.stream = stream
            packet.time_base = Fraction(1, FPS)
            packet.pts = packet.dts = t
            packet.duration = 1
            file.mux(packet)
    rows = np.random.default_rng(0).normal(size=(CLIP_FRAMES, 7)).round(4)
    text = "".join(",".join(map(str, row)) + "\n" for row in rows)
    (folder / f"actions/{split}/take.csv").write_text(text * repeats)


def count_frames(split: Path) -> int:
    """Also checks that every 997th frame shows its number."""
    total = 0
    for path in sorted(split.glob("*.h5")):
        with h5py.File(path) as file:
            frames = file["video/observation"]
            shown = np.packbits(frames[::997][:, 0, 4::8, 0] > 127)
            np.testing.assert_array_equal(shown, (total + np.arange(0, len(frames), 997)) % CLIP_FRAMES)
            total += len(frames)
    return total


def measure(hours: float, args: Args, folder: Path) -> dict[str, Any]:
    write_clip(folder / "clip.mp4")
    write_recording(folder, "train", round(hours * 3600 * FPS / CLIP_FRAMES))
    write_recording(folder, "test", 1)
    # With one worker, a single process plans, decodes and writes.
    flags = f"videos videos --actions actions --name long --fps {FPS} --clip-seconds {args.clip_seconds} --workers 1"
    cap = int(args.cap_gb * 1e9)
    start = time.perf_counter()
    process = subprocess.Popen(
        [sys.executable, ROOT / "import_data.py", *flags.split()],
        cwd=folder,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (cap, cap)),
    )
    _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise UserError(f"the import of {hours:g} hours failed")
    return {
        "hours": hours,
        "wall_seconds": round(time.perf_counter() - start, 1),
        "processor_seconds": round(usage.ru_utime + usage.ru_stime, 1),
        "peak_rss_gb": round(usage.ru_maxrss * 1024 / 1e9, 3),
        "frames": count_frames(folder / "data/long/train"),
    }


def main(args: Args) -> None:
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    record: dict[str, Any] = {
        "command": shlex.join(["python", "-m", "benchmarks.long_import", *sys.argv[1:]]),
        "commit": subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, text=True).stdout.strip(),
        "machine": {"cpu": processor and processor[1], "cores": os.cpu_count(), "load": round(os.getloadavg()[0], 1)},
        "versions": {module.__name__: module.__version__ for module in (av, h5py, np)},
        "args": asdict(args),
        "results": [],
    }
    for hours in args.hours:
        with tempfile.TemporaryDirectory() as folder:
            record["results"].append(measure(hours, args, Path(folder)))
        print(record["results"][-1], flush=True)
    if args.out:
        write_json(args.out, record)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
