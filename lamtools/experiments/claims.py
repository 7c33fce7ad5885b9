"""The paper's claims as comparisons of the runs of reproduce.py --laptop, and their verdicts. See docs/results.md."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple, get_args

import numpy as np
import pandas as pd
from scipy import stats

from common.intervals import mean_interval
from common.tasks import TASKS
from lamtools.experiments.overnight import (
    BUDGETS,
    CLEAN,
    NOW_DEFAULT,
    ONE_PER_SUITE,
    SWEPT,
    TUNED,
    UNMASKED_IDM,
    suite_of,
)
from lamtools.experiments.page import escape_markdown, escape_table
from lamtools.experiments.paper import DCS, DMW
from lamtools.experiments.runs import DISTILLED, RECIPE, settings_of

# Of the verdicts on a claim's comparisons, the one that comes first here wins.
Verdict = Literal["not tested", "not reproduced at this scale", "undecided", "within 20%", "reproduced"]
MATCHES = 1.2  # an NMSE matches another one up to this ratio
SCORE_MARGIN = 0.05  # and a score up to this difference, relative to the expert
MIN_TASKS = 3  # for an interval over tasks
OWN_SEGMENTER = [*DCS, "push"]  # the plan's other tasks reuse that of push, which does not test SAM on them
LEGEND = f"""Ours is the geometric mean over tasks of a ratio of NMSE, or the mean of a difference of scores. Each 95%
interval says what it covers, and is Welch's if that is seeds. A claim is reproduced if all its intervals meet their
bounds, not reproduced at this scale if one lies beyond, not tested if a comparison has no runs, and otherwise
undecided. A match has the bound {MATCHES}, and is only within 20% if its interval lies between 1 and that bound.
"""


class Estimate(NamedTuple):
    value: float
    margin: float  # half the width of its 95% interval


@dataclass(frozen=True)
class Runs:
    """The runs of one command, or of a name in TUNED.

    budget: the place of a label budget in BUDGETS; None: the NMSE counts, not a score.
    labels: another number of labels for that budget.
    """

    command: str
    render: str = "distractors"
    budget: int | None = None
    labels: int | None = None


@dataclass(frozen=True)
class Comparison:
    """That the NMSE of `ours` over that of `other` is below `bound`; or that the scores' difference is above it."""

    text: str
    ours: Runs
    other: Runs
    envs: list[str]
    bound: float = 1.0


@dataclass(frozen=True)
class Claim:
    text: str
    paper: str
    comparisons: list[Comparison]


GT, SAM, LAPO = Runs("masklam.py"), Runs("masklam.py --mask-source sam-distilled"), Runs("lapo.py")
RIVALS = {"LAPO": LAPO, "LAOF": Runs("laof.py"), "LAPO-Slots": Runs("lapo_slots.py")}


def ablation(flags: str = "") -> Runs:
    return Runs(f"masklam.py {UNMASKED_IDM} {flags}".strip())


def policies(text: str, ours: int, other: int, bound: float, pair: tuple[Runs, Runs] = (GT, LAPO)) -> Comparison:
    return Comparison(text, replace(pair[0], budget=ours), replace(pair[1], budget=other), ONE_PER_SUITE, bound)


FULL, NO_LOSS_MASK, INPUT_MASK = ablation(), ablation("--no-loss-mask"), ablation("--input-mask")
NO_CHANNEL, ONE_STEP = ablation("--no-mask-channel"), ablation("--max-offset 1")
OCCLUDED = ablation("--occlusion 0.75"), ablation("--occlusion 0.75 --no-loss-mask")
BOTH_CLEAN = replace(GT, render="clean"), replace(LAPO, render="clean")
BOTH_TUNED = Runs("tuned MaskLAM"), Runs("tuned LAPO")
CLAIMS = [
    Claim(
        "MaskLAM has the lowest NMSE of the label-free methods",
        "0.23 against 0.51 to 0.66 on the Control Suite, 0.09 against 0.25 to 0.45 on Meta-World",
        [Comparison(f"MaskLAM@SAM-distilled / {name}", SAM, rival, DCS + DMW) for name, rival in RIVALS.items()],
    ),
    Claim(
        "MaskLAM matches LAOM-Labels",
        "0.23 against 0.22, and 0.09 against 0.14",
        [Comparison("MaskLAM@SAM-distilled / LAOM-Labels", SAM, Runs("laom_labels.py"), DCS + DMW, MATCHES)],
    ),
    Claim(
        "SAM's masks are as good as the simulator's",
        "0.233 against 0.206, and 0.090 against 0.088",
        [Comparison("distilled for the task / GT", SAM, GT, OWN_SEGMENTER, MATCHES)],
    ),
    Claim(
        "Without distractors, masking helps on the Control Suite, and costs nothing on Meta-World",
        "0.205 against LAPO's 0.297, and 0.082 against 0.074",
        [
            Comparison("MaskLAM / LAPO", *BOTH_CLEAN, [env for env in CLEAN if env in DCS]),
            Comparison("MaskLAM / LAPO", *BOTH_CLEAN, [env for env in CLEAN if env in DMW], MATCHES),
        ],
    ),
    Claim(
        "Better latent actions give better policies, from fewer labels",
        "with the simulator's masks, scores of 0.38 against LAPO's 0.08, and 0.84 against 0.64; "
        "near its peak from 2,000 labels on Meta-World",
        [
            policies("MaskLAM - LAPO, with equal labels", 2, 2, 0, BOTH_TUNED),
            policies("MaskLAM with fewer labels - LAPO", 1, 2, -SCORE_MARGIN, BOTH_TUNED),
        ],
    ),
    Claim(
        "64 dimensions with the masked loss match 256 without it",
        "about equal",
        [
            Comparison(
                "64 with loss mask / 256 without",
                ablation("--latent-dim 64"),
                ablation("--latent-dim 256 --no-loss-mask"),
                SWEPT["dcs"],
                MATCHES,
            )
        ],
    ),
    Claim(
        "The masked loss keeps the error flat up to 75% occlusion",
        "nearly flat; without it the error more than doubles",
        [
            Comparison(
                f"{share:.0%} occluded / none", Runs(f"masklam.py --occlusion {share}"), GT, SWEPT["dcs"], MATCHES
            )
            for share in (0.25, 0.5, 0.75)
        ]
        + [Comparison("with / without it at 75%", *OCCLUDED, SWEPT["dcs"])],
    ),
    Claim(
        "Masks that are 3 pixels too large or small still beat the baselines",
        "below all three from -3 to 3 pixels",
        [
            Comparison(f"{pixels:+} pixels / {name}", Runs(f"masklam.py --mask-dilation {pixels}"), rival, SWEPT["dmw"])
            for pixels in (-3, 3)
            for name, rival in RIVALS.items()
        ],
    ),
    Claim(
        "The loss mask matters most",
        "without it the error more than doubles",
        [
            Comparison("all parts / no loss mask", FULL, NO_LOSS_MASK, ONE_PER_SUITE),
            Comparison("no mask channel / no loss mask", NO_CHANNEL, NO_LOSS_MASK, ONE_PER_SUITE),
            Comparison("k = 1 / no loss mask", ONE_STEP, NO_LOSS_MASK, ONE_PER_SUITE),
        ],
    ),
    Claim(
        "The mask channel helps on the Control Suite, and slightly hurts on Meta-World",
        "smaller effects",
        [
            Comparison("with / without", FULL, NO_CHANNEL, [env for env in ONE_PER_SUITE if env in DCS]),
            Comparison("without / with", NO_CHANNEL, FULL, [env for env in ONE_PER_SUITE if env in DMW]),
        ],
    ),
    Claim(
        "The mask channel helps only with the masked loss",
        "no meaningful difference without that loss",
        # Only on the Control Suite is LAPO's preset MaskLAM's networks without the channel.
        [Comparison("LAPO / no loss mask", LAPO, NO_LOSS_MASK, [env for env in ONE_PER_SUITE if env in DCS], MATCHES)],
    ),
    Claim(
        "A multi-step IDM helps",
        "a smaller gain",
        [Comparison("multi-step / single-step", FULL, ONE_STEP, ONE_PER_SUITE)],
    ),
    Claim(
        "Input masking ties with loss masking",
        "indistinguishable",
        [
            Comparison("input / loss", INPUT_MASK, FULL, ONE_PER_SUITE, MATCHES),
            Comparison("loss / input", FULL, INPUT_MASK, ONE_PER_SUITE, MATCHES),
        ],
    ),
]


def select(runs: pd.DataFrame, wanted: Runs, env: str) -> pd.DataFrame:
    """The seeds of a command on a task."""
    script, settings = settings_of(TUNED.get((wanted.command, suite_of(env)), wanted.command))
    settings = frozenset(DISTILLED if setting == "mask-source=sam-distilled" else setting for setting in settings)
    if "former_preset" in runs and not runs.former_preset.any():
        settings -= NOW_DEFAULT
    is_wanted = (runs.script == script) & runs.flags_given.map(settings.__eq__)
    return runs[is_wanted & (runs.env == env) & (runs.render == wanted.render)]


def pooled_margin(cells: Sequence[Sequence[float]]) -> float:
    """Half the 95% interval of one run's value, pooled over the cells that have several seeds; NaN if none has."""
    repeated = [cell for cell in cells if len(cell) > 1]
    if not repeated:
        return math.nan
    freedom = sum(len(cell) - 1 for cell in repeated)
    return stats.t.ppf(0.975, freedom) * math.sqrt(sum(len(cell) * np.var(cell) for cell in repeated) / freedom)


def seed_margin(runs: pd.DataFrame) -> float:
    """The `pooled_margin` of the log NMSE."""
    cells = np.log(runs.nmse).groupby([runs.script, runs.flags_given.map(sorted).map(str), runs.env, runs.render])
    return pooled_margin([cell.dropna().tolist() for _, cell in cells])


def welch_margins(cells: Sequence[Sequence[float]]) -> list[float]:
    """Half the 95% interval of one run's value in each cell; NaN unless all cells have several seeds.

    Each cell has its own variance. The degrees of freedom are Welch's, for a sum or difference of the cells' means.
    """
    counts = np.array([len(cell) for cell in cells])
    if counts.min() < 2:
        return [math.nan] * len(cells)
    variances = np.array([np.var(cell, ddof=1) for cell in cells])
    of_means = variances / counts
    freedom = of_means.sum() ** 2 / (of_means**2 / (counts - 1)).sum() if variances.any() else 1
    return list(stats.t.ppf(0.975, freedom) * np.sqrt(variances))


def scores(runs: pd.DataFrame, wanted: Runs, env: str) -> list[Estimate]:
    """Each seed's score relative to the expert, with its interval over episodes. It is empty if the NMSE counts."""
    if wanted.budget is None:
        return []
    labels = wanted.labels or BUDGETS[suite_of(env)][wanted.budget]
    score, expert = "success_rate" if env in DMW else "return", TASKS[env].expert_score
    return [
        Estimate(policy[score] / expert, np.ptp(policy.get(f"{score}_ci95") or [math.nan]) / 2 / expert)
        for policies in select(runs, wanted, env).policies
        for policy in policies
        if policy["labels"] == labels
    ]


def measure(runs: pd.DataFrame, wanted: Runs, env: str) -> Estimate | None:
    """The log NMSE, or the score relative to the expert, as a mean over seeds; None without a run."""
    if wanted.budget is None:
        probed = select(runs, wanted, env).dropna(subset="nmse")
        seeds = list(map(Estimate, np.log(probed.nmse), probed.seed_margin))
    else:
        seeds = scores(runs, wanted, env)
        if "score_margin" in runs:  # a few seeds can agree by chance, so it never narrows an interval over episodes
            seeds = [Estimate(seed.value, np.fmax(seed.margin, runs.score_margin.max())) for seed in seeds]
    if not seeds:
        return None
    values, margins = zip(*seeds)
    return Estimate(np.mean(values), math.hypot(*margins) / len(values))


def judge(runs: pd.DataFrame, comparison: Comparison) -> tuple[str, Verdict]:
    """A comparison's figure, and its verdict.

    The interval is over the comparison's own seeds if all its runs are repeated. Otherwise that of a score is over
    episodes, and that of NMSE is over the tasks, if there are enough.
    """
    sides = [(side, env) for env in comparison.envs for side in (comparison.ours, comparison.other)]
    if is_score := comparison.ours.budget is not None:
        cells = [[seed.value for seed in scores(runs, *side)] for side in sides]
    else:
        cells = [np.log(select(runs, *side).nmse.dropna()).tolist() for side in sides]
    is_repeated = all(len(cell) > 1 for cell in cells)
    estimates = [
        measure(runs.assign(seed_margin=spread, score_margin=spread), *side)
        for side, spread in zip(sides, welch_margins(cells))
    ]
    pairs = list(zip(estimates[::2], estimates[1::2]))
    found = [(ours, other) for ours, other in pairs if ours and other]
    if not found:
        return "not run", "not tested"
    differences = [ours.value - other.value for ours, other in found]
    mean = np.mean(differences)
    margin = math.hypot(*(side.margin for pair in found for side in pair)) / len(found)
    covered = "episodes" if is_score and not is_repeated else "seeds"
    if math.isnan(margin) and len(found) >= MIN_TASKS:
        margin, covered = np.ptp(mean_interval(differences) or []) / 2, "tasks"
    interval = np.array([mean - margin, mean, mean + margin])
    low, middle, high = interval if is_score else np.exp(interval)
    figure = f"{middle:.2f}" + ("" if math.isnan(margin) else f" ({low:.2f} to {high:.2f} over {covered})")
    if len(found) < len(pairs):
        return f"{figure} on {len(found)} of {len(pairs)} tasks", "undecided"
    if not is_score and low > 1 and high < comparison.bound:
        return figure, "within 20%"
    if high < comparison.bound or low > comparison.bound:
        return figure, "reproduced" if (low > comparison.bound) == is_score else "not reproduced at this scale"
    return figure, "undecided"


def weakest(comparisons: list[Comparison], figures: tuple[str, ...], verdicts: tuple[Verdict, ...]) -> int:
    """The index of the comparison that decides a claim: of those with its verdict, the least favorable to the paper."""

    def rank(index: int) -> tuple[int, float]:
        each, verdict = comparisons[index], verdicts[index]
        excess = 0 if verdict == "not tested" else float(figures[index].split()[0]) - each.bound
        return get_args(Verdict).index(verdict), -excess if each.ours.budget is None else excess

    return min(range(len(comparisons)), key=rank)


def suite_row(
    runs: pd.DataFrame, claim: Claim, suite: str, envs: list[str], is_short: bool = False
) -> dict[str, str] | None:
    """A claim on the tasks of one suite; None if it has none of them. A short row shows one comparison."""
    within = [replace(each, envs=[env for env in each.envs if env in envs]) for each in claim.comparisons]
    if not (comparisons := [each for each in within if each.envs]):
        return None
    figures, verdicts = zip(*(judge(runs, comparison) for comparison in comparisons))
    bounds = [f"{'<' if each.ours.budget is None else '>'} {each.bound:g}" for each in comparisons]
    tasks = suite if comparisons[0].envs == envs else ", ".join(comparisons[0].envs)
    index = weakest(comparisons, figures, verdicts)
    if is_short:
        cells = {"tasks": tasks, "comparison": comparisons[index].text, "bound": bounds[index], "ours": figures[index]}
    else:
        ours = "; ".join(f"{each.text} {bound}: {figure}" for each, bound, figure in zip(comparisons, bounds, figures))
        cells = {"the paper": claim.paper, "tasks": tasks, "ours": "not run" if set(figures) == {"not run"} else ours}
    return {"claim": claim.text, **cells, "verdict": verdicts[index]}


def table(runs: pd.DataFrame, is_short: bool = False, claims: Sequence[Claim] = ()) -> pd.DataFrame:
    """A row for each claim and suite, from the rows of `read_runs`. The claims are CLAIMS unless others are given.

    A run matches no comparison if it has a further flag that not all have, or other code, data or preset than most.
    """
    runs = runs.assign(former_preset=runs.get("former_preset", True))
    runs = runs[runs.former_preset == (runs.former_preset[runs.nmse.notna()].mean() > 0.5)]
    shared = set.intersection(*map(set, runs.notes)) - RECIPE
    ignored = shared | {"laptop", "dead", "collapsed"}  # a method that fails is a result
    notes = [{note for note in notes if not note.startswith("labels=")} - ignored for notes in runs.notes]
    runs = runs.assign(flags_given=[settings | more for settings, more in zip(runs.settings, notes)])
    runs = runs[["script", "flags_given", "env", "render", "nmse", "policies", "former_preset"]]
    suites = {"Control Suite": DCS, "Meta-World": DMW}
    rows = (suite_row(runs, claim, *suite, is_short) for claim in claims or CLAIMS for suite in suites.items())
    return pd.DataFrame(filter(None, rows))


def markdown(runs: pd.DataFrame, is_short: bool = False, claims: Sequence[Claim] = ()) -> str:
    """`table` in Markdown."""
    rows = table(runs, is_short, claims)
    rows.loc[rows.claim.duplicated(), rows.columns.intersection(["claim", "the paper"])] = ""
    return escape_table(rows, escape_markdown).to_markdown(index=False)
