"""Draws the README's comparison of all methods from its record in benchmarks/results.

python -m benchmarks.figures
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import pandas as pd
import tyro

from common.cli import read_json, start_script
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


@dataclass
class Args:
    out: Path = Path("docs")
    """folder to write methods.png to"""


def method_runs() -> pd.DataFrame:
    """A row for each run of the comparison of all methods."""
    rows = []
    for run in read_json(RECORDS / "methods_cpu.json")["runs"]:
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


def main(args: Args) -> None:
    path = args.out / "methods.png"
    draw_methods(path)
    print(path)


if __name__ == "__main__":
    start_script()
    main(tyro.cli(Args, description=__doc__))
