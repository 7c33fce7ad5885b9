"""A figure of true and inferred actions over time, in the source's units."""

from __future__ import annotations

from pathlib import Path

import numpy as np
from matplotlib import pyplot as plt

from common import action_columns, pictures
from common.data import Dataset


def draw_actions(
    path: Path, train_set: Dataset, t: np.ndarray, predicted: np.ndarray, titles: dict[str, str] | None = None
) -> None:
    """Draws the first three episodes among the transitions t of any split. titles: in place of the columns' names."""
    episode = train_set.episode_of(t)
    shown = episode <= np.unique(episode)[:3].max()
    columns = action_columns.from_meta(train_set.meta)
    true, inferred = (action_columns.decode(columns, each[shown]) for each in (train_set.rows["action"][t], predicted))
    wide = 1 + (len(columns) - 1) // 8
    high = -(-len(columns) // wide)
    size = (8 + 2 * wide, 1.1 + 1.3 * high)
    figure, axes = plt.subplots(high, wide, figsize=size, squeeze=False, layout="constrained")
    for axis in axes.flat[len(columns) :]:
        axis.set_visible(False)
    for axis, name in zip(axes.flat, true):
        axis.plot(true[name], color="black", label="true")
        axis.plot(inferred[name], color="tab:orange", label="inferred")
        for start in np.flatnonzero(np.diff(episode[shown])):
            axis.axvline(start + 0.5, color="gray", linestyle=":")
        axis.set_title((titles or {}).get(name, name), fontsize="small", parse_math=False)
    figure.legend(*axes[0, 0].get_legend_handles_labels(), loc="outside upper right", ncols=2, frameon=False)
    figure.supxlabel(
        "labelled transitions that the fit did not see" + "; dotted: a new episode" * (len(set(episode)) > 1)
    )
    pictures.save(figure, path)
