"""95% confidence intervals over evaluation episodes, as [low, high]."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from scipy import stats


def mean_interval(values: Sequence[float]) -> list[float] | None:
    """Student's t interval of the mean; None for a single value."""
    if len(values) < 2:
        return None
    margin = stats.t.ppf(0.975, len(values) - 1) * stats.sem(values)
    return [float(np.mean(values) - margin), float(np.mean(values) + margin)]


def rate_interval(successes: Sequence[bool]) -> list[float]:
    """Wilson's interval of a success rate, which keeps a width when all episodes succeed or fail."""
    low, high = stats.binomtest(sum(successes), len(successes)).proportion_ci(method="wilson")
    return [float(low), float(high)]
