"""What a benchmark record says about its own origin."""

from __future__ import annotations

import shlex
import sys
from importlib.metadata import version
from pathlib import Path
from typing import Any

import torch

from common.device import machine
from common.installation import code_version


def origin(*packages: str) -> dict[str, Any]:
    """The command, commit and processor of this process, and the versions of `packages`."""
    return {
        "command": shlex.join(["python", *sys.orig_argv[1:]]),
        "commit": code_version(Path(__file__)),
        "machine": machine(torch.device("cpu")),
        "versions": {package: version(package) for package in packages},
    }
