"""baselines.masked_idm with the IDM and inputs of `masklam.py --laptop --idm-mask`: it learns from labels, not video.

    python -m benchmarks.laptop_idm --env push --mask-source sam --num-episodes 10 --name idm

It sees as many frames as MaskLAM's IDM, but further apart, since the decoder of z reads several offsets too.
"""

from __future__ import annotations

import sys

import numpy as np
from torch import Tensor, nn

import masklam
from baselines import masked_idm
from baselines.masked_idm import Args
from common.arguments import parse_flags
from common.data import Dataset
from common.tasks import is_meta_world

OFFSETS = (-4, -2, 0, 2, 4, 8)  # two stacks of three frames, of which the first ends at t
DEFAULTS = Args(name="laptop-idm", updates=600)


class LaptopIDM(nn.Module):
    """MaskLAM's IDM and action decoder, to be trained end to end."""

    def __init__(self, dataset: Dataset, keypoint_flow: bool = False) -> None:
        super().__init__()
        self.args = masklam.defaults(dataset.env, quick=False, laptop=True)
        self.args.idm_mask, self.args.keypoint_flow = True, keypoint_flow
        if is_meta_world(dataset.env):
            self.args.latent_dim = 512  # as in the row MaskLAM-laptop of benchmarks.ten_episodes
        self.model = masklam.LatentActionModel(self.args, dataset.image_size, dataset.meta["action_dim"])
        self.decoder = masklam.ActionDecoder(self.args.latent_dim, dataset.meta["action_dim"])

    def inputs(self, dataset: Dataset, t: np.ndarray) -> Tensor:
        """Frames with masks at OFFSETS from the transitions t: (B, 4 offsets, size, size)."""
        frames, rows = np.unique(dataset.around(t, OFFSETS).ravel(), return_inverse=True)
        seen = masklam.model_inputs({name: dataset.read(name, frames[:, None]) for name in masklam.FIELDS}, self.args)
        return seen[rows, 0].unflatten(0, (len(t), -1)).flatten(1, 2)

    def forward(self, x: Tensor) -> Tensor:
        return self.decoder(self.model.infer(x.unflatten(1, (len(OFFSETS), -1))))


def main(words: list[str]) -> None:
    masked_idm.main(parse_flags(DEFAULTS, words, __doc__), LaptopIDM)


if __name__ == "__main__":
    main(sys.argv[1:])
