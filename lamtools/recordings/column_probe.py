"""A ridge probe of each named action column and, where that is a position, of its change."""

from __future__ import annotations

import copy
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pandas as pd
import torch

from common import action_columns
from common.data import Batch, Dataset
from common.evaluation import MIN_VARIANCE, outputs, without_future
from lamtools.recordings.action_figure import draw_actions
from lamtools.recordings.ridge import ridge_predictions

USELESS = 0.9  # an error of this share of the mean action's is no better than it
MAX_SAMPLES = 4000  # of each split
MAX_WIDTH = 1024  # dimensions of z that are read; the fit's cost is cubic in them
MAX_SHOWN = 600  # transitions of the drawn episode
MIN_IN_VIEW = 10  # transitions of each split
SMOOTH = 0.25  # a position's mean squared step is below this share of its variance; white noise has 2

Errors = dict[str, dict[str, float]]  # by target and column, without those that cannot be measured


def changes(dataset: Dataset, t: np.ndarray, steps: int) -> tuple[np.ndarray, np.ndarray]:
    """Those of the transitions t whose episode has the actions at t - 1 and t + steps - 1, and their differences."""
    t = t[~np.isin(t, dataset.episode_start) & (dataset.frames_left(t) >= steps)]
    return t, dataset.rows["action"][t + steps - 1] - dataset.rows["action"][t - 1]


def with_agent(dataset: Dataset, t: np.ndarray) -> np.ndarray:
    """Those of the transitions t whose two frames both have a mask that is not empty."""
    return t[dataset.read("masks", t[:, None] + np.arange(2)).bool().any(2).all(1).numpy()]


@dataclass
class ColumnProbe:
    """Both splits need labelled episodes. Errors are squared, and relative to that of the train split's mean."""

    encode: Callable[[Batch], torch.Tensor]
    fields: list[str]
    train_set: Dataset
    test_set: Dataset
    device: torch.device
    max_samples: int = MAX_SAMPLES

    def __post_init__(self) -> None:
        self.columns = action_columns.from_meta(self.train_set.meta)
        self.fitted = self.train_set.some(min(self.max_samples, MAX_SAMPLES), labelled=True)
        self.tested = self.test_set.some(min(self.max_samples, MAX_SAMPLES), labelled=True)
        first = self.test_set.labelled_transitions[:MAX_SHOWN]
        self.shown = first[self.test_set.episode_of(first) == self.test_set.labelled_episodes[0]]

    def without_future(self) -> ColumnProbe:
        return replace(self, encode=lambda batch: self.encode(without_future(batch)))

    def in_view(self) -> ColumnProbe | None:
        """The probe of the transitions that show the agent. None without masks, or if nearly all or hardly any do."""
        if not (self.train_set.has_masks and self.test_set.has_masks):
            return None
        probe = copy.copy(self)
        probe.fitted, probe.tested = with_agent(self.train_set, self.fitted), with_agent(self.test_set, self.tested)
        has_enough = min(len(probe.fitted), len(probe.tested)) >= MIN_IN_VIEW
        return probe if has_enough and len(probe.tested) < 0.95 * len(self.tested) else None

    def predict(self, t: np.ndarray, y: np.ndarray, t_test: np.ndarray, offset: int) -> np.ndarray:
        """Fits y (N, A) on the train transitions t, and predicts it for test transitions, from z at k = offset."""

        def latents(dataset: Dataset, t: np.ndarray) -> np.ndarray:
            dataset = copy.copy(dataset)
            dataset.offset = offset
            return outputs(self.encode, dataset, self.fields, t, self.device)[:, :MAX_WIDTH].numpy()

        x, x_test = latents(self.train_set, t), latents(self.test_set, t_test)
        return ridge_predictions(x, y, self.train_set.episode_of(t), x_test, shared_penalty=False)

    def relative(self, errors: np.ndarray, baseline: np.ndarray) -> dict[str, float]:
        """The ratio of their mean squares in each column that has one; both are (N, A)."""
        ratios = {}
        for column, place in zip(self.columns, action_columns.dimensions(self.columns)):
            error, scale = (np.square(each[:, place]).mean() for each in (errors, baseline))
            if np.isfinite(error) and scale > MIN_VARIANCE:
                ratios[column.name] = float(error / scale)
        return ratios

    def positions(self) -> list[str]:
        """The columns that change slowly, unless they are discrete or were imported as increments."""
        t, step = changes(self.train_set, self.fitted, 1)
        actions = self.train_set.rows["action"][t]
        roughness = self.relative(step, actions - actions.mean(0)) if len(t) else {}
        names = [each.name for each in self.columns if each.kind in ("continuous", "angle") and each.merge != "sum"]
        return [name for name in names if roughness.get(name, np.inf) < SMOOTH]

    def measure(self, steps: int, figure: Path | None = None) -> Errors:
        """The errors of the actions, and of their changes over `steps`. figure: of the first labelled test episode."""
        y, y_test = self.train_set.rows["action"][self.fitted], self.test_set.rows["action"][self.tested]
        both = np.union1d(self.tested, self.shown)
        predicted = self.predict(self.fitted, y, both, self.test_set.offset)
        errors = {"action": self.relative(predicted[np.isin(both, self.tested)] - y_test, y.mean(0, float) - y_test)}
        if not errors["action"]:
            return {}
        if figure:
            titles = {name: f"{name}: error {error:.2f}" for name, error in errors["action"].items()}
            draw_actions(figure, self.test_set, self.shown, predicted[np.isin(both, self.shown)], titles)

        t, y = changes(self.train_set, self.fitted, steps)
        t_test, y_test = changes(self.test_set, self.tested, steps)
        if len(t) and len(t_test) and (positions := self.positions()):
            ratios = self.relative(self.predict(t, y, t_test, steps) - y_test, y.mean(0, float) - y_test)
            errors[f"{steps}-step change"] = {name: ratios[name] for name in positions if name in ratios}
        return errors


def describe(readings: dict[str, Errors], columns: list[action_columns.Column]) -> str:
    """A table of the errors of "trained" and its controls, and what to do about columns that none of them predicts."""
    table = pd.DataFrame(
        {(target, name): errors.get(target, {}) for target in readings["trained"] for name, errors in readings.items()}
    )
    lines = ["Ridge probe by column, on held-out episodes (0 is perfect, 1 is the mean action):"]
    lines.append(table.to_string(float_format="%.2f", na_rep="-"))
    unpredicted = list(table.index[table.min(axis=1) > USELESS**2])
    if len(unpredicted) == len(table):
        lines.append("Nothing predicts any column. Check the masks and the actions' timing, or add data or updates")
    elif unpredicted:
        lines.append(f"Nothing predicts {', '.join(unpredicted)}, which NMSE counts too.")
        words = {column.name for column in columns if any(isinstance(value, str) for value in column.values)}
        if entries := shlex.join(f"{name}=still" for name in unpredicted if name not in words):  # words cannot be still
            lines.append(f"If the task does not need them, import under another --name with --action-kinds {entries}")
    return "\n".join(lines)


def verdict(readings: dict[str, Errors]) -> str:
    """A run's last line: which action columns z predicts, and what to do next."""
    errors = readings.get("in view", readings["trained"])["action"]
    where = "While the agent is in view, z" if "in view" in readings else "z"
    predicted = sorted((name for name in errors if errors[name] <= USELESS**2), key=errors.__getitem__)
    if not predicted:
        return f"{where} predicts no action column. Check the masks and the actions' timing, or add data or updates"
    best = ", ".join(f"{name} {errors[name]:.2f}" for name in predicted[:3])
    advice = "python -m robots.label_actions --latents decodes them for all episodes"
    if len(predicted) < len(errors):
        advice = "NMSE also counts the others; import again with --action-kinds NAME=still for those that are idle"
    return (
        f"{where} predicts {len(predicted)} of {len(errors)} action columns, with a mean error of "
        f"{np.mean([errors[name] for name in predicted]):.2f} (best: {best}). {advice}"
    )
