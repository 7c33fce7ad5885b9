"""Rendering takes the GPU that trains. What the driver reports of several GPUs is mocked."""

import os
import subprocess
import sys

import pytest
import torch
from checkout import ROOT
from fake_gpu import cards

from common.device import get_device
from common.sim import egl_device
from common.system import TRAINING_GPU


@pytest.mark.parametrize(
    ("visible", "device", "cuda_numbers", "chosen"),
    [
        ("0,1,2", "cuda", [2, 0, 1, None], "1"),  # EGL has another order, and a software renderer
        ("0,1,2", "cuda:2", [2, 0, 1, None], "0"),
        ("2,3", "cuda", [None, 1, None, 0], "3"),
        ("2,3", "cuda:1", [None, 1, None, 0], "1"),
        ("GPU-5f3c", "cuda", [None, None, 0], "2"),
        ("2,3", "cuda:1", [None] * 4, "3"),  # a driver without CUDA's numbers
        ("GPU-5f3c", "cuda", [None] * 4, None),
        ("-1", "cpu", [None] * 4, None),
    ],
)
def test_the_device_of_egl_follows_that_of_cuda(visible, device, cuda_numbers, chosen, monkeypatch):
    monkeypatch.setattr(os, "environ", os.environ | {"CUDA_VISIBLE_DEVICES": visible})
    monkeypatch.setattr(egl_device, "cuda_numbers", lambda: cuda_numbers)
    monkeypatch.setattr(torch.cuda, "set_device", lambda device: None)
    os.environ.pop(TRAINING_GPU, None)
    with cards(80, count=3):
        get_device(device)
    assert egl_device.training_device() == chosen


def test_mujoco_is_given_that_device():
    program = """
import os, mujoco.egl as egl
from common.sim import egl_device, rendering
assert set(egl_device.cuda_numbers()) == {None}
egl_device.cuda_numbers = lambda: [None, None, 0]
egl.GLContext.__init__ = lambda *_: print(os.environ["MUJOCO_EGL_DEVICE_ID"])
rendering.start_opengl("egl", 8)
"""
    variables = os.environ | {"MUJOCO_GL": "egl"}
    assert subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=variables).split() == [b"2"]
