"""95% confidence intervals over evaluation episodes, as [low, high]."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import scipy  # it loads scipy.stats, which takes a second, only when that is used


def mean_interval(values: Sequence[float]) -> list[float] | None:
    """Student's t interval of the mean; None for a single value."""
    if len(values) < 2:
        return None
    margin = scipy.stats.t.ppf(0.975, len(values) - 1) * scipy.stats.sem(values)
    return [float(np.mean(values) - margin), float(np.mean(values) + margin)]


def rate_interval(successes: Sequence[bool]) -> list[float]:
    """Wilson's interval of a success rate, which keeps a width when all episodes succeed or fail."""
    low, high = scipy.stats.binomtest(sum(successes), len(successes)).proportion_ci(method="wilson")
    return [float(low), float(high)]
