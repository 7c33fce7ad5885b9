"""The prompt of one frame of a dataset: its boxes and clicks, and the objects that they describe to SAM."""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from common.cli import UserError
from common.data import Dataset
from lamtools.segmentation.prompts import parse_boxes

FIRST_FRAME = "train:0:0"
NEGATIVE, POSITIVE, FIRST_CORNER, SECOND_CORNER = range(4)  # SAM's labels of points


class FrameId(NamedTuple):
    """A frame of a dataset. Episodes are counted within their split, so added shards do not move it."""

    split: str
    episode: int
    frame: int

    def __str__(self) -> str:
        return f"{self.split}:{self.episode}:{self.frame}"

    def read(self, datasets: dict[str, Dataset]) -> np.ndarray:
        """The frame, uint8 (H, W, 3)."""
        dataset = datasets[self.split]
        t = dataset.episode_start[self.episode] + self.frame
        return dataset.read("frames", np.array([[t]]))[0, 0].numpy()


@dataclass(frozen=True)
class PromptArgs:
    """A --frame and the numbers of the flags that follow it, not yet checked."""

    frame: str = FIRST_FRAME
    box: tuple[float, ...] | None = None
    click: tuple[float, ...] | None = None
    negative_click: tuple[float, ...] | None = None
    empty: bool = False


@dataclass(frozen=True)
class FramePrompt:
    """The prompt of one frame, in its pixels."""

    frame_id: FrameId
    boxes: np.ndarray  # float64 (K, 4)
    clicks: np.ndarray  # float64 (N, 2), on the agent
    negative_clicks: np.ndarray  # float64 (M, 2)
    empty: bool = False  # the frame does not show the agent

    def objects(self) -> list[np.ndarray]:
        """The points of each object, as rows of x, y and SAM's label.

        Each box is an object, with the clicks that are nearest to it; without boxes, the clicks are one object.
        Negative clicks hold for all objects.
        """
        negative = [(x, y, NEGATIVE) for x, y in self.negative_clicks]
        objects = [[(x0, y0, FIRST_CORNER), (x1, y1, SECOND_CORNER)] for x0, y0, x1, y1 in self.boxes] or [[]]
        low, high = self.boxes[:, :2], self.boxes[:, 2:]
        for click in self.clicks:
            distances = np.linalg.norm(click - click.clip(low, high), axis=1)
            nearest = np.lexsort(((high - low).prod(1), distances))  # of the boxes that hold it, the smallest
            objects[nearest[0] if len(nearest) else 0].append((click[0], click[1], POSITIVE))
        return [np.array(points + negative) for points in objects if points]

    def settings(self) -> dict[str, Any]:
        """The prompt as NAME.json holds it."""
        given = {"box": self.boxes, "click": self.clicks, "negative_click": self.negative_clicks}
        points = {name: rows.ravel().tolist() for name, rows in given.items() if len(rows)}
        return {"frame": str(self.frame_id), **({"empty": True} if self.empty else points)}

    def flags(self) -> str:
        """The prompt as a command line gives it."""
        given = {"--box": self.boxes, "--click": self.clicks, "--negative-click": self.negative_clicks}
        words = [" ".join([flag, *(f"{x:g}" for x in row)]) for flag, rows in given.items() for row in rows]
        return " ".join([f"--frame {self.frame_id}", *(["--empty"] if self.empty else words)])


def as_numbers(flag: str, words: list[str] | None) -> tuple[float, ...] | None:
    if words is None or words == ["None"]:  # as tyro spells it
        return None
    try:
        return tuple(map(float, words))
    except ValueError as error:
        raise UserError(f"{flag} {' '.join(words)}: expected numbers, separated by spaces") from error


def split_flags(argv: list[str]) -> tuple[list[PromptArgs], list[str]]:
    """The boxes and clicks of a command line by the --frame before them (at least one entry), and its other words."""
    groups: list[list[str]] = [[]]
    for word in argv:
        if word.partition("=")[0] == "--frame":
            groups.append([])
        groups[-1].append(word)
    parser = argparse.ArgumentParser(usage=argparse.SUPPRESS, add_help=False, allow_abbrev=False)
    parser.add_argument("--frame", default=FIRST_FRAME)
    parser.add_argument("--empty", action="store_true")
    for names in (["--box"], ["--click"], ["--negative-click", "--negative_click"]):
        parser.add_argument(*names, nargs="*", action="extend")
    frames, rest = [], []
    for words in groups:
        given, others = parser.parse_known_args(words)
        box = as_numbers("--box", given.box)
        click = as_numbers("--click", given.click)
        negative_click = as_numbers("--negative-click", given.negative_click)
        frames.append(PromptArgs(given.frame, box, click, negative_click, given.empty))
        rest += others
    return frames[1:] if len(frames) > 1 and frames[0] == PromptArgs() else frames, rest


def parse_frame_id(text: str, datasets: dict[str, Dataset]) -> FrameId:
    match = re.fullmatch(r"(\w+):([0-9]+)(?::([0-9]+))?", text)
    if not match or match[1] not in datasets:
        raise UserError(f"--frame {text}: expected SPLIT:EPISODE or SPLIT:EPISODE:FRAME, such as train:3 or test:0:40")
    frame_id = FrameId(match[1], int(match[2]), int(match[3] or 0))
    dataset = datasets[frame_id.split]
    lengths = np.diff(dataset.episode_start)
    if frame_id.episode >= len(lengths):
        raise UserError(f"--frame {text}: {dataset.folder} has episodes 0 to {len(lengths) - 1}")
    if frame_id.frame >= lengths[frame_id.episode]:
        raise UserError(
            f"--frame {text}: this episode of {dataset.folder} has frames 0 to {lengths[frame_id.episode] - 1}"
        )
    return frame_id


def parse_clicks(flag: str, numbers: Sequence[float] | None, size: int) -> np.ndarray:
    if numbers is None:
        return np.empty((0, 2))
    if not len(numbers) or len(numbers) % 2:
        raise UserError(f"{flag} takes two numbers X Y for each click, not {len(numbers)}")
    clicks = np.array(numbers, np.float64).reshape(-1, 2)
    for x, y in clicks:
        if not (0 <= x <= size and 0 <= y <= size):
            raise UserError(f"{flag} {x:g} {y:g} is outside frames of {size} pixels; --show-boxes draws them with axes")
    return clicks


def parse_prompts(
    given: Sequence[PromptArgs], datasets: dict[str, Dataset], allow_bare: bool = False
) -> list[FramePrompt]:
    """The checked prompt of each frame. allow_bare: accept frames without one, which are only to be drawn."""
    size = datasets["train"].image_size
    frames: list[FramePrompt] = []
    for flags in given:
        prompt = FramePrompt(
            parse_frame_id(flags.frame, datasets),
            np.empty((0, 4)) if flags.box is None else parse_boxes(flags.box, size),
            parse_clicks("--click", flags.click, size),
            parse_clicks("--negative-click", flags.negative_click, size),
            flags.empty,
        )
        if any(other.frame_id == prompt.frame_id for other in frames):
            raise UserError(f"--frame {flags.frame} is given twice; a prompt before any --frame is for {FIRST_FRAME}")
        if prompt.empty and prompt.objects():
            raise UserError(
                f"frame {prompt.frame_id} is --empty, but has a --box or --click; give each its own --frame"
            )
        if not (prompt.empty or prompt.objects()) and (len(prompt.negative_clicks) or not allow_bare):
            raise UserError(
                f"frame {prompt.frame_id} has no --box or --click; they come after the --frame they are for. "
                "If it does not show the agent, add --empty"
            )
        frames.append(prompt)

    counts = {str(prompt.frame_id): len(prompt.objects()) for prompt in frames if prompt.objects()}
    if not counts and any(prompt.empty for prompt in frames):
        raise UserError("--empty needs another --frame that shows the agent, with a --box or --click")
    if len(set(counts.values())) > 1:
        listed = ", ".join(f"{frame_id} has {count}" for frame_id, count in counts.items())
        raise UserError(f"every --frame needs the same objects, with their boxes in the same order: {listed}")
    return frames
