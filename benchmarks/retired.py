"""Released definitions that no benchmark calls. compat/names.py leads their old names here."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from benchmarks.figures import RECORDS
from common.cli import read_json
from common.pictures import plt, save
from common.video import write_h264

ZOOM = 2
ADDED = {"--predict-mask": "1", "--latent-dim": "512", "--latent-tanh": "", "--fdm-reduction": "2"}
NOT_SETTINGS = ("--env", "--quick", "--data-dir", "--stages", "--seed", "--variant", "--lam-updates")
EVALUATION, TUNING = "laptop", "60k"  # the record's names of the two datasets
POLICY = "--policy-mask --pretrain-encoder --censored-loss --clip-steps 1 --policy-shift 1"
POLICY += " --policy-batch-size 96 --policy-updates 9000"


def write_video(path: Path, frames: list[np.ndarray]) -> None:
    write_h264(path, frames, fps=30, crf=18)


def select(runs: list[dict[str, Any]], data: str, settings: dict[str, str], lapo: bool = False) -> pd.DataFrame:
    """The runs of MaskLAM, or of LAPO, on a dataset that have exactly these flags, with any seed and updates."""
    rows = []
    for run in runs:
        flags = dict(f"--{part}".partition(" ")[::2] for part in run["command"].split(" --")[1:])
        has_settings = {name: value for name, value in flags.items() if name not in NOT_SETTINGS} == settings
        if run["data"] == data and has_settings and ("lapo.py" in run["command"]) == lapo:
            rows.append(
                {
                    "seed": run["seed"],
                    "updates": int(flags["--lam-updates"]),
                    "nmse": run["trained"]["nmse"],
                    "untrained": run.get("untrained", {}).get("nmse"),
                }
            )
    return pd.DataFrame(rows, columns=["seed", "updates", "nmse", "untrained"])


def draw_curves(axis: Any, runs: list[dict[str, Any]]) -> None:
    """NMSE against the length of a run: lines through the means, and a dot for each seed."""
    lines = [
        ("LAPO", select(runs, EVALUATION, {}, lapo=True), "0.5", "-"),
        ("MaskLAM", select(runs, EVALUATION, {}), "tab:red", "-"),
        ("MaskLAM with the four flags", select(runs, EVALUATION, ADDED), "tab:purple", "-"),
        ("the same on the tuning dataset", select(runs, TUNING, ADDED), "tab:green", "--"),
    ]
    for label, trained, color, style in lines:
        untrained = trained.groupby("seed").untrained.first().dropna()
        points = pd.concat([pd.DataFrame({"updates": 0, "nmse": untrained}), trained[["updates", "nmse"]]])
        axis.plot(points.groupby("updates").nmse.mean(), style, color=color, label=label)
        axis.plot(points.updates, points.nmse, ".", color=color)
    axis.set(xlabel="updates of a run (0: untrained)", ylabel="NMSE", ylim=(0, None), title="Training length")
    axis.legend(frameon=False, loc="center right", bbox_to_anchor=(1, 0.68))


def draw_left_out(axis: Any, runs: list[dict[str, Any]]) -> None:
    """NMSE of seed 1 after 500 updates without each flag; on the tuning dataset if the other has no such run."""
    rows = {"all four flags": ADDED}
    rows |= {f"without {flag}": {name: ADDED[name] for name in ADDED if name != flag} for flag in ADDED}
    for label, settings in rows.items():
        for data, color in ((EVALUATION, "tab:purple"), (TUNING, "tab:green")):
            found = select(runs, data, settings).query("seed == 1 and updates == 500")
            if len(found):
                axis.bar_label(axis.barh(label, found.nmse.item(), color=color), fmt=" %.3f")
                break
    axis.margins(x=0.2)
    axis.invert_yaxis()
    axis.set(xlabel="NMSE after 500 updates", title="One flag left out")


def draw_additions(path: Path) -> None:
    record = read_json(RECORDS / "retired/time_to_quality_cpu.json")
    runs = record["runs"] + record["recipe_on_60k"]
    figure, axes = plt.subplots(1, 2, figsize=(10, 3.4), width_ratios=[3, 2], layout="constrained")
    draw_curves(axes[0], runs)
    draw_left_out(axes[1], runs)
    for axis in axes:
        axis.spines[["top", "right"]].set_visible(False)
    save(figure, path)
