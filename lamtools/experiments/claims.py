"""The paper's claims as comparisons of rows, and their verdicts. See docs/results.md."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pandas as pd
import scipy  # it loads scipy.stats, which takes a second, only when that is used

from lamtools.experiments.paper import suite_of

TASKS = ["cheetah-run", "push"]  # one of each suite
LABELS = {"dcs": {"fewer": 1000, "all": 4000}, "dmw": {"fewer": 750, "all": 2000}}
# Of the verdicts on a claim's comparisons, the one that comes first here wins.
VERDICTS = ("not tested", "not reproduced at this scale", "undecided", "within 20%", "reproduced")
MATCHES = 1.2  # an NMSE matches another one up to this ratio
SCORE_MARGIN = 0.05  # and a score up to this difference
LEGEND = f"""Ours is a ratio of NMSE or a difference of scores, with Welch's 95% interval over seeds. A claim is
reproduced if all its intervals meet their bounds, not reproduced at this scale if one lies beyond, not tested if a
comparison has no runs, and otherwise undecided, as with a single seed. A match has the bound {MATCHES}, and is only
within 20% if its interval lies between 1 and that bound."""


class Interval(NamedTuple):
    low: float
    mean: float
    high: float


@dataclass(frozen=True)
class Comparison:
    """That the NMSE of the row `ours` over that of `other` is below `bound`.

    With `labels`, which names each side's budget in LABELS, the difference of their scores is above `bound`.
    """

    text: str
    ours: str
    other: str
    bound: float = 1.0
    suites: tuple[str, ...] = ("dcs", "dmw")
    labels: tuple[str, str] | None = None


@dataclass(frozen=True)
class Claim:
    text: str
    paper: str
    comparisons: list[Comparison]


GT, SAM, LAPO = "MaskLAM@GT", "MaskLAM@SAM-distilled", "LAPO@SAM-distilled"
RIVALS = {name: f"{name}@SAM-distilled" for name in ("LAPO", "LAOF", "LAPO-Slots")}
NO_LOSS_MASK, NO_CHANNEL = f"{GT} --no-loss-mask", f"{GT} --no-mask-channel"
ONE_STEP, INPUT_MASK = f"{GT} --max-offset 1", f"{GT} --input-mask"
BOTH_CLEAN = f"{GT} --no-distractors", "LAPO@GT --no-distractors"
WIDTHS = f"{GT} --latent-dim 64", f"{GT} --latent-dim 256 --no-loss-mask"
OCCLUDED = f"{GT} --occlusion 0.75", f"{GT} --no-loss-mask --occlusion 0.75"
DCS, DMW = ("dcs",), ("dmw",)
CLAIMS = [
    Claim(
        "MaskLAM has the lowest NMSE of the label-free methods",
        "0.23 against 0.51 to 0.66 on the Control Suite, 0.09 against 0.25 to 0.45 on Meta-World",
        [Comparison(f"{SAM} / {name}", SAM, rival) for name, rival in RIVALS.items()],
    ),
    Claim(
        "MaskLAM matches LAOM-Labels",
        "0.23 against 0.22, and 0.09 against 0.14",
        [Comparison(f"{SAM} / LAOM-Labels", SAM, "LAOM-Labels@SAM-distilled", MATCHES)],
    ),
    Claim(
        "SAM's masks are as good as the simulator's",
        "0.233 against 0.206, and 0.090 against 0.088",
        [Comparison("distilled for the task / GT", SAM, GT, MATCHES)],
    ),
    Claim(
        "Without distractors, masking helps on the Control Suite, and costs nothing on Meta-World",
        "0.205 against LAPO's 0.297, and 0.082 against 0.074",
        [Comparison("MaskLAM / LAPO", *BOTH_CLEAN, 1, DCS), Comparison("MaskLAM / LAPO", *BOTH_CLEAN, MATCHES, DMW)],
    ),
    Claim(
        "Better latent actions give better policies, from fewer labels",
        "with the simulator's masks, scores of 0.38 against LAPO's 0.08, and 0.84 against 0.64; "
        "near its peak from 2,000 labels on Meta-World",
        [
            Comparison("MaskLAM - LAPO, with equal labels", SAM, LAPO, 0, labels=("all", "all")),
            Comparison("MaskLAM with fewer labels - LAPO", SAM, LAPO, -SCORE_MARGIN, labels=("fewer", "all")),
        ],
    ),
    Claim(
        "64 dimensions with the masked loss match 256 without it",
        "about equal",
        [Comparison("64 with loss mask / 256 without", *WIDTHS, MATCHES, DCS)],
    ),
    Claim(
        "The masked loss keeps the error flat up to 75% occlusion",
        "nearly flat; without it the error more than doubles",
        [
            Comparison(f"{share:.0%} occluded / none", f"{GT} --occlusion {share}", GT, MATCHES, DCS)
            for share in (0.25, 0.5, 0.75)
        ]
        + [Comparison("with / without it at 75%", *OCCLUDED, suites=DCS)],
    ),
    Claim(
        "Masks that are 3 pixels too large or small still beat the baselines",
        "below all three from -3 to 3 pixels",
        [
            Comparison(f"{pixels:+} pixels / {name}", f"{GT} --mask-dilation {pixels}", rival, suites=DMW)
            for pixels in (-3, 3)
            for name, rival in RIVALS.items()
        ],
    ),
    Claim(
        "The loss mask matters most",
        "without it the error more than doubles",
        [
            Comparison("all parts / no loss mask", GT, NO_LOSS_MASK),
            Comparison("no mask channel / no loss mask", NO_CHANNEL, NO_LOSS_MASK),
            Comparison("k = 1 / no loss mask", ONE_STEP, NO_LOSS_MASK),
        ],
    ),
    Claim(
        "The mask channel helps on the Control Suite, and slightly hurts on Meta-World",
        "smaller effects",
        [Comparison("with / without", GT, NO_CHANNEL, 1, DCS), Comparison("without / with", NO_CHANNEL, GT, 1, DMW)],
    ),
    Claim(
        "The mask channel helps only with the masked loss",
        "no meaningful difference without that loss",
        # Only on the Control Suite is LAPO's preset MaskLAM's networks without the channel.
        [Comparison("LAPO / no loss mask", LAPO, NO_LOSS_MASK, MATCHES, DCS)],
    ),
    Claim("A multi-step IDM helps", "a smaller gain", [Comparison("multi-step / single-step", GT, ONE_STEP)]),
    Claim(
        "Input masking ties with loss masking",
        "indistinguishable",
        [Comparison("input / loss", INPUT_MASK, GT, MATCHES), Comparison("loss / input", GT, INPUT_MASK, MATCHES)],
    ),
]


def needed_rows(env: str) -> list[str]:
    """The rows that the claims compare on a task, with the flags that train them far enough."""
    budgets: dict[str, set[int]] = {}
    for each in (each for claim in CLAIMS for each in claim.comparisons if suite_of(env) in each.suites):
        for side, row in enumerate((each.ours, each.other)):
            budgets.setdefault(row, set()).update([LABELS[suite_of(env)][each.labels[side]]] if each.labels else [])
    return [
        f"{row} --num-labels {' '.join(map(str, sorted(labels)))}" if labels else f"{row} --stages lam"
        for row, labels in budgets.items()
    ]


def seeds_of(runs: pd.DataFrame, row: str, env: str, budget: str | None) -> list[float]:
    """Each seed's log NMSE, or its score with a label budget. A run with a note, such as other code, does not count."""
    runs = runs[(runs.row == row) & (runs.env == env) & (runs.notes.map(len) == 0)]
    if budget is None:
        return np.log(runs.get("nmse", pd.Series()).dropna().astype(float)).tolist()
    scores = [policies.get(LABELS[suite_of(env)][budget], {}).get("score") for policies in runs.policies]
    return [score for score in scores if score is not None]


def judge(runs: pd.DataFrame, comparison: Comparison, env: str) -> tuple[Interval | None, str]:
    """A comparison's ratio or difference, and its verdict. The interval's ends are NaN if a side has a single seed."""
    budgets = comparison.labels or (None, None)
    ours, other = (
        seeds_of(runs, row, env, budget) for row, budget in zip((comparison.ours, comparison.other), budgets)
    )
    if not (ours and other):
        return None, "not tested"
    low = high = np.nan
    if min(len(ours), len(other)) > 1:
        low, high = scipy.stats.ttest_ind(ours, other, equal_var=False).confidence_interval()
    interval = Interval(low, float(np.mean(ours) - np.mean(other)), high)
    if comparison.labels:
        holds, fails = interval.low > comparison.bound, interval.high < comparison.bound
    else:
        interval = Interval(*np.exp(interval))
        holds, fails = interval.high < comparison.bound, interval.low > comparison.bound
        if holds and interval.low > 1:
            return interval, "within 20%"
    return interval, "reproduced" if holds else "not reproduced at this scale" if fails else "undecided"


def verdicts(runs: pd.DataFrame, envs: Sequence[str], only_deciding: bool = True) -> pd.DataFrame:
    """A table of the comparisons, or of the one that decides each claim on a task: the least favorable to the paper."""
    table = []
    for claim in CLAIMS:
        for env in envs:
            ranked = []
            for each in (each for each in claim.comparisons if suite_of(env) in each.suites):
                interval, verdict = judge(runs, each, env)
                ours, lead = "not run", 0.0
                if interval:
                    ours = f"{interval.mean:.2f}"
                    ours += "" if np.isnan(interval.low) else f" ({interval.low:.2f} to {interval.high:.2f})"
                    lead = interval.mean - each.bound if each.labels else each.bound - interval.mean
                cells = {"claim": claim.text} | ({} if only_deciding else {"the paper": claim.paper})
                cells |= {
                    "task": env,
                    "comparison": each.text,
                    "bound": f"{'>' if each.labels else '<'} {each.bound:g}",
                }
                ranked.append(((VERDICTS.index(verdict), lead), cells | {"ours": ours, "verdict": verdict}))
            ranked.sort(key=lambda pair: pair[0])
            table += [cells for _, cells in (ranked[:1] if only_deciding else ranked)]
    frame = pd.DataFrame(table)
    frame.loc[frame.claim.duplicated(), frame.columns.intersection(["claim", "the paper"])] = ""
    return frame
