"""Draws the comparisons of methods and of label budgets of releases up to 0.17.0, from benchmarks/results/retired.

python -m benchmarks.figures
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path

import pandas as pd

from common.arguments import parse_flags
from common.cli import read_json
from common.pictures import plt, save

RECORDS = Path(__file__).with_name("results")
# A run belongs to the last of these that its command contains.
METHODS = {
    "lapo.py": "LAPO",
    "laof.py": "LAOF",
    "lapo_slots.py": "LAPO-Slots",
    "laom_labels.py": "LAOM-Labels",
    "masklam.py": "MaskLAM@GT",
    "--mask-source sam": "MaskLAM@SAM-distilled",
    "baselines.bc": "BC",
    "baselines.idm": "IDM",
}
COLORS = {"MaskLAM@GT": "tab:red", "MaskLAM@SAM-distilled": "tab:red", "BC": "tab:blue", "IDM": "tab:blue"}
PANELS = [  # task, column, title, format of a mean
    ("cheetah-run", "nmse", "NMSE (lower is better)", ".2f"),
    ("cheetah-run", "return", "return", ".0f"),
    ("door-open", "nmse", "NMSE (lower is better)", ".2f"),
    ("door-open", "success", "success (%)", ".0f"),
]

LINES = {  # by script: the name and color in the figure of label budgets
    "masklam.py": ("MaskLAM", "tab:red"),
    "baselines.idm": ("supervised IDM, masked", "tab:blue"),
    "lapo.py": ("LAPO", "0.25"),
    "baselines.bc": ("behavior cloning", "0.65"),
}


@dataclass
class Args:
    out: Path = Path("docs")
    """folder to write methods.png and budgets.png to"""


def method_runs() -> pd.DataFrame:
    """A row for each run of the comparison of all methods."""
    rows = []
    for run in read_json(RECORDS / "retired/methods_cpu.json")["runs"]:
        policy = run["policy-5000"]
        rows.append(
            {
                "method": [name for words, name in METHODS.items() if words in run["command"]][-1],
                "env": run["data"]["env"],
                "nmse": run.get("trained", run.get("idm-5000", {})).get("nmse"),
                "return": policy["return"],
                "success": 100 * policy["success_rate"] if "success_rate" in policy else None,
            }
        )
    return pd.DataFrame(rows)


def draw_methods(path: Path) -> None:
    """Each method's mean as a bar, and its seeds as dots."""
    runs = method_runs()
    names = list(METHODS.values())
    figure, axes = plt.subplots(1, len(PANELS), figsize=(10, 3.4), sharey=True, layout="constrained")
    for axis, (env, column, title, digits) in zip(axes, PANELS):
        for method, seeds in runs[runs.env == env].dropna(subset=column).groupby("method")[column]:
            row = names.index(method)
            axis.barh(row, seeds.mean(), color=COLORS.get(method, "0.65"))
            axis.plot(seeds, [row] * len(seeds), "k.", markersize=3)
            axis.text(seeds.max(), row, f"  {seeds.mean():{digits}}", va="center")
        axis.margins(x=0.25)
        axis.set_xticks([])
        axis.set_title(f"{env}\n{title}", loc="left", fontsize=11)
        axis.spines[["top", "right", "bottom"]].set_visible(False)
    axes[0].set_yticks(range(len(names)), names)
    axes[0].invert_yaxis()
    save(figure, path)


def draw_budgets(path: Path) -> None:
    """Each method's return against the number of labels, with 95% intervals over the episodes."""
    runs = read_json(RECORDS / "retired/budgets_cpu.json")["runs"]
    figure, axis = plt.subplots(figsize=(6.4, 3.8), layout="constrained")
    for number, (script, (name, color)) in enumerate(LINES.items()):
        results = {
            int(stage.removeprefix("policy-")): result
            for run in runs
            for stage, result in run.items()
            if script in run["command"] and stage.startswith("policy-")
        }
        budgets = sorted(results)
        places = [budget * 1.03 ** (number - 1.5) for budget in budgets]  # side by side, so that all intervals show
        axis.plot(places, [results[budget]["return"] for budget in budgets], "o-", color=color, label=name)
        axis.vlines(places, *zip(*(results[budget]["return_ci95"] for budget in budgets)), color=color, alpha=0.4)
    axis.set_xscale("log")
    axis.set_xticks(budgets, [f"{budget:,}" for budget in budgets])
    axis.minorticks_off()
    axis.set(xlabel="action labels", ylabel="return on cheetah-run", ylim=(0, None))
    axis.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="outside right center", frameon=False)
    save(figure, path)


def main(args: Args) -> None:
    for name, draw in {"methods.png": draw_methods, "budgets.png": draw_budgets}.items():
        draw(args.out / name)
        print(args.out / name)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
