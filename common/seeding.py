"""The random numbers of training follow from the seed and the update, so no checkpoint holds them."""

from __future__ import annotations

import numpy as np
import torch


def seed_update(seed: int, step: int) -> None:
    """Seeds torch for one update. The two numbers are hashed, since the CPU generator keeps only 32 bits of a seed."""
    hashed = int(np.random.SeedSequence([seed, step]).generate_state(1, np.uint64)[0])
    if torch.accelerator.is_available():
        torch.manual_seed(hashed)
    else:  # torch.manual_seed formats a stack trace for each absent backend, a tenth of a small network's update
        torch.default_generator.manual_seed(hashed)
