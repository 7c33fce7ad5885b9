"""Where tools write what they compute from a finished run."""

from __future__ import annotations

import os
from pathlib import Path

from common.cli import UserError
from trained.loading import SHIPPED


def output_folder(run: Path, for_writing: bool = True) -> Path:
    """The run's own folder; runs/shipped/NAME for a shipped run, since that belongs to the installation."""
    if run.resolve().parent == SHIPPED.resolve():
        return Path("runs", "shipped", run.resolve().name)
    if for_writing and not os.access(run, os.W_OK):
        raise UserError(f"{run} cannot be written; use a copy of it")
    return run
