"""The datasets and runs that earlier releases stored; see tests/stored/README.md."""

import os
import runpy
import shlex
import sys
import tarfile
from pathlib import Path
from unittest import mock

import numpy as np
from checkout import ROOT

from common import arguments

LEGACY = ("89433e0", "9e298c7")  # these need `import_data.py legacy`
FORMATS = ("b38537d", "a532457", "6f4c371", "83420d9", "a304826", "49c9b9c", "09d9169", "1b134ac", "db17e84")
MARKER = Path("a-saved-script-was-executed")


def unpack(name: str, folder: Path) -> Path:
    """Unpacks an archive. Each saved Python file gets a first line that creates MARKER in the folder."""
    with tarfile.open(ROOT / f"tests/stored/{name}.tar.xz") as archive:
        archive.extractall(folder, filter="data")
        for member in archive:
            if nanoseconds := member.pax_headers.get("mtime_ns"):
                os.utime(folder / member.name, ns=(int(nanoseconds),) * 2)
    for path in folder.rglob("*.py"):
        code = path.read_text().replace("from __future__ import annotations\n", "")  # it would have to come first
        path.write_text(f"open({str(folder / MARKER)!r}, 'w').close()\n{code}")
    return folder


def expected(folder: str | Path) -> dict[str, np.ndarray]:
    """What the release read from a split, or computed with a run, in the archive that is the working folder."""
    with np.load("expected.npz") as arrays:
        return {key.partition(":")[2]: arrays[key] for key in arrays if key.partition(":")[0] == str(folder)}


def command(line: str) -> None:
    """Runs `python -m LINE` in this process. A stored command may name a script that is now in robots/."""
    words = shlex.split(line)
    if (ROOT / "robots" / f"{words[0]}.py").exists():
        words[0] = f"robots.{words[0]}"
    with mock.patch.object(sys, "argv", words), mock.patch.object(arguments, "end_on_interrupt"):
        runpy.run_path(str(ROOT / f"{words[0].replace('.', '/')}.py"), run_name="__main__")
