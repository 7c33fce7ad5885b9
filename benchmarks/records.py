"""What a benchmark record says about its own origin."""

from __future__ import annotations

import shlex
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path
from typing import Any

import torch

from common.device import machine


def origin(*packages: str) -> dict[str, Any]:
    """The command, commit and processor of this process, and the versions of `packages`."""
    git = ["git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty", "--exclude=*"]
    return {
        "command": shlex.join(["python", *sys.orig_argv[1:]]),
        "commit": subprocess.run(git, capture_output=True, text=True).stdout.strip(),
        "machine": machine(torch.device("cpu")),
        "versions": {package: version(package) for package in packages},
    }
