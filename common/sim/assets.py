"""Textures, meshes and height fields that a task changes. OpenGL draws a copy of each, which must be renewed."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np

from common.cli import UserError
from common.sim.rendering import mujoco

UPLOADS = {"hfield": mujoco.mjr_uploadHField, "mesh": mujoco.mjr_uploadMesh, "texture": mujoco.mjr_uploadTexture}
STEP_BYTES = 4_000_000  # of the smallest assets, which are compared at every frame in about half a millisecond


class Asset(NamedTuple):
    kind: str  # its element in MuJoCo's XML
    number: int
    values: np.ndarray  # a view into the model
    uploaded: np.ndarray

    def has_changed(self) -> bool:
        return not np.array_equal(self.values, self.uploaded)


def assets_of(model: Any, kinds: Collection[str]) -> Iterator[Asset]:
    layouts = {
        "hfield": (model.hfield_data, model.hfield_adr, model.hfield_nrow * model.hfield_ncol),
        "mesh": (model.mesh_vert, model.mesh_vertadr, model.mesh_vertnum),
        "texture": (model.tex_data, model.tex_adr, model.tex_height * model.tex_width * model.tex_nchannel),
    }
    for kind in kinds:
        array, starts, lengths = layouts[kind]
        for number, (start, length) in enumerate(zip(starts, lengths)):
            values = array[start : start + length].view(np.uint8)
            yield Asset(kind, number, values, values.copy())


class Assets:
    """The assets of some kinds in the rendering contexts of a model. Uploads must run in the contexts' thread."""

    def __init__(self, model: Any, contexts: Iterable[Any], kinds: Collection[str]) -> None:
        self.model, self.contexts = model, list(contexts)
        assets = sorted(assets_of(model, kinds), key=lambda asset: asset.values.nbytes)
        count = int((np.cumsum([asset.values.nbytes for asset in assets]) <= STEP_BYTES).sum())
        self.small, self.large = assets[:count], assets[count:]

    def upload(self, assets: Iterable[Asset]) -> None:
        for asset in filter(Asset.has_changed, assets):
            asset.uploaded[:] = asset.values
            for context in self.contexts:
                UPLOADS[asset.kind](self.model, context, asset.number)

    def require_large_unchanged(self) -> None:
        """UserError if an episode has changed an asset that is uploaded only at a reset."""
        for asset in filter(Asset.has_changed, self.large):
            name = getattr(self.model, asset.kind)(asset.number).name or asset.number
            raise UserError(
                f"The {asset.kind} {name} changes during an episode, which is drawn only for the smallest "
                f"{STEP_BYTES / 1e6:.0f} MB of a model's textures, meshes and height fields; make it smaller, or "
                "change it only in reset"
            )
