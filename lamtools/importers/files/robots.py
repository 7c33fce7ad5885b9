"""What the readers of robot datasets share: the choice of camera and actions, and encoded frames."""

from __future__ import annotations

import contextlib
import io
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np
from PIL import Image

from common import media
from common.cli import UserError
from lamtools.importers.actions.choice import ChoiceError
from lamtools.importers.files import left_out


def choose_camera(source: str | Path, cameras: Sequence[str], wanted: str | None) -> str:
    if not cameras:
        raise UserError(f"{source} holds no camera images")
    if wanted in cameras:
        return str(wanted)
    matching = [camera for camera in cameras if wanted is None or camera.endswith((f".{wanted}", f"/{wanted}"))]
    matching = matching or [camera for camera in cameras if wanted in camera.split("/")]  # head in head/rgb
    if len(matching) != 1:
        raise UserError(f"{source}: --camera is one of {list(cameras)}")
    return matching[0]


def choose_actions(source: str | Path, features: Sequence[str], wanted: str) -> list[str]:
    """The features to concatenate. `wanted` lists them with commas; action also stands for action.arm, action.hand."""
    if wanted == "none":
        return []
    chosen = []
    for name in map(str.strip, wanted.split(",")):
        exact = [each for each in (name, f"{name}s") if each in features]
        parts = [each for each in features if each.startswith((f"{name}.", f"{name}s.", f"{name}/", f"{name}s/"))]
        if not exact and not parts:
            raise UserError(f"{source} has no {name}; --action is none, or some of {list(features)} joined by commas")
        chosen += exact[:1] or parts
    unused = [name for name in features if "action" in name and name not in chosen]
    print(f"actions: {', '.join(chosen)}" + (f"; --action can add {', '.join(unused)}" if unused else ""))
    return chosen


def decode_image(data: bytes, deep: bool = False) -> np.ndarray:
    with Image.open(io.BytesIO(data)) as image:
        return media.as_rgb(image, deep)


@contextlib.contextmanager
def skipping(path: Path, name: str = "") -> Iterator[None]:
    """Lists a file or an episode as left out if reading it fails in any way."""
    try:
        with media.naming(path):
            yield
    except ChoiceError:
        raise
    except UserError as error:
        left_out.report([(name or str(path), str(error))])
