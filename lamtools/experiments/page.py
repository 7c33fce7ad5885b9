"""The output folder, and the formatting of its tables as Markdown and LaTeX."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import numpy as np
import pandas as pd

from common.cli import atomic_path
from lamtools.experiments.paper import SEEDS, SUITES
from lamtools.experiments.runs import in_order

LATEX_ESCAPES = {
    **{character: "\\" + character for character in "&%$#_{}"},
    **{character: "{" + character + "}" for character in "[]*"},  # the \\ of the previous row would consume them
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "±": r"$\pm$",
}


def as_text(row: pd.Series, seeds: int = SEEDS) -> str:
    """0.117 ± 0.001; with the number of seeds or tasks if they are fewer than the paper's."""
    notes = [f"{row['count']} seed{'s' * (row['count'] > 1)}"] if row["count"] < seeds else []
    if row.env.endswith(" mean") and row.tasks < len(SUITES[row.suite]):
        notes.append(f"{row.tasks}/{len(SUITES[row.suite])} tasks")
    deviation = "" if np.isnan(row["std"]) else f" ± {row['std']:.3f}"
    return f"{row['mean']:.3f}{deviation}" + (f" ({', '.join(notes)})" if notes else "")


def escape_markdown(text: str) -> str:
    """Text that Markdown shows literally, also in a table. An underscore inside a word needs no escape."""
    return re.sub(r"[\\`*\[\]<>|&$~]|(?<![^\W_])_|_(?![^\W_])", r"\\\g<0>", text)


def escape_latex(text: str) -> str:
    """Text that LaTeX shows literally. pandas leaves out captions, and < > |, which print as other characters."""
    return text.translate(str.maketrans(LATEX_ESCAPES)).replace("--", "-{}-")


def escape_table(table: pd.DataFrame, escape: Callable[[str], str]) -> pd.DataFrame:
    """Escapes the text in cells, row names and column names."""

    def escape_text(value: Any) -> Any:
        return escape(value) if isinstance(value, str) else value

    return table.map(escape_text).rename(index=escape_text, columns=escape_text)


class Page:
    """A folder with index.md; its tables are there as LaTeX too, and its figures as PNG."""

    def __init__(self, folder: Path, about: str, seeds: int = SEEDS) -> None:
        """about: the end of each title. seeds: cells with fewer say so."""
        self.folder, self.about, self.sections = folder, about, list[str]()
        self.seeds = seeds

    def write(self, name: str, text: str) -> None:
        with atomic_path(self.folder / name) as path:
            path.write_text(text)

    def table(self, name: str, title: str, stats: pd.DataFrame, columns: str = "env") -> None:
        """Adds a table with a row for each method."""
        cells = stats.apply(as_text, axis=1, seeds=self.seeds)
        rows = stats.assign(text=cells).pivot(index="method", columns=columns, values="text")
        rows = rows.loc[in_order(rows.index)].fillna("-").rename_axis(index=None, columns=None)
        title += self.about
        latex = escape_table(rows, escape_latex).to_latex(
            escape=False, caption=escape_latex(title), column_format="l" + "c" * len(rows.columns)
        )
        self.write(f"{name}.tex", latex)
        markdown = escape_table(rows, escape_markdown).to_markdown(floatfmt=".3f")
        self.sections.append(f"## {escape_markdown(title)}\n\n{markdown}\n")

    def picture(self, name: str) -> Path:
        """Adds a picture, which the caller draws at the path that it gets."""
        self.sections.append(f"![{escape_markdown(name)}]({quote(name)}.png)\n")
        return self.folder / f"{name}.png"
