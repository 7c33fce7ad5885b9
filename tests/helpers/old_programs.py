"""Programs written against a304826. Run this in one folder with that release on PYTHONPATH, and then with today's."""

import sys
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import torch

import lapo
import masklam
from common import cloning

ARGS, BOX = masklam.defaults("cheetah-run", False, True), [0, 0, 64, 64]
if not Path("model.pt").exists():
    torch.save(masklam.LatentActionModel(ARGS, 64, 6), "model.pt")
    torch.save(SimpleNamespace(**asdict(ARGS)), "args.pt")  # the fields of TrainedRun(an earlier run).args


def model_from_earlier_arguments():
    masklam.LatentActionModel(torch.load("args.pt", weights_only=False), 64, 6)


def pickled_model():
    torch.load("model.pt", weights_only=False).infer(torch.zeros(2, 4, 4, 64, 64))


def own_trunk():
    with mock.patch.dict(masklam.TRUNKS, mine=masklam.Patches):
        masklam.HistoryPolicy(replace(ARGS, encoder="mine"), BOX, 6)


def replaced_trunk_in_a_subclass():
    class Mine(masklam.Patches):
        pass

    class Policy(masklam.HistoryPolicy):
        def __init__(self, args, box, action_dim):
            super().__init__(args, box, action_dim, hidden_dim=64)

    with mock.patch.dict(masklam.TRUNKS, patch=Mine):
        assert isinstance(Policy(ARGS, BOX, 6).encoder[0], Mine)


def subclass_of_frame_codes():
    class Wider(masklam.FrameCodes):
        def __init__(self, in_channels, args, size):
            super().__init__(in_channels, args, size, code_dim=64)

    with mock.patch.object(masklam, "FrameCodes", Wider):
        assert isinstance(masklam.LatentActionModel(ARGS, 64, 6).idm, Wider)


def decoder_offsets():
    latents = SimpleNamespace(
        z=torch.zeros(9, 2), dataset=SimpleNamespace(transitions=range(9), around=lambda t, steps: [steps])
    )
    with mock.patch.object(cloning, "OFFSETS", (0,)):
        assert cloning.Latents.around(latents, [0]).shape == (1, 2)


def preset_of_one_script():
    with mock.patch.dict(masklam.LAPTOP, decoder_updates=5):
        assert lapo.defaults("cheetah-run", False, True).decoder_updates != 5


PROGRAMS = [model_from_earlier_arguments, pickled_model, own_trunk, replaced_trunk_in_a_subclass]
PROGRAMS += [subclass_of_frame_codes, decoder_offsets, preset_of_one_script]
failed = 0
for program in PROGRAMS:
    try:
        program()
    except Exception as error:
        failed += 1
        print(f"{program.__name__}: {error!r}")
print(f"{failed} of {len(PROGRAMS)} programs fail")
sys.exit(bool(failed))
