"""A GPU that torch cannot use is named. What the driver would report is mocked."""

from unittest import mock

import pytest
import torch

from common.cli import UserError
from common.device import choose_device, on_cpu

PINNED = "sm_75 sm_80 sm_86 sm_90 sm_100 sm_120"


def gpu(capability: tuple[int, int], kernels: str):
    return mock.patch.multiple(
        torch.cuda,
        is_available=lambda: True,
        get_arch_list=kernels.split,
        get_device_capability=lambda device: capability,
        get_device_name=lambda device: "Card",
    )


@pytest.mark.parametrize(
    ("capability", "kernels", "message"),
    [
        ((7, 0), PINNED, r"Card \(sm_70\).*CUDA 12\.6"),
        ((6, 1), f"{PINNED} compute_120", r"sm_61.*CUDA 12\.6"),
        ((12, 0), "sm_50 sm_90", r"sm_120.*CUDA (13\.0|12\.8)"),
    ],
)
def test_a_card_without_kernels_is_named(capability, kernels, message):
    with gpu(capability, kernels), pytest.raises(UserError, match=f"{message}.*make install TORCH_INDEX="):
        choose_device("cuda")


@pytest.mark.parametrize(
    ("capability", "kernels"), [((7, 5), PINNED), ((8, 9), PINNED), ((12, 0), "sm_90a compute_90"), ((9, 4), "gfx942")]
)
def test_a_card_with_kernels_is_taken(capability, kernels):
    with gpu(capability, kernels):
        assert choose_device("cuda").type == "cuda"


def test_an_old_driver_is_named(monkeypatch):
    error = RuntimeError("The NVIDIA driver on your system is too old (found version 12020). Please update it.")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(torch.cuda, "init", mock.Mock(side_effect=error))
    monkeypatch.setenv("PATH", "")  # without this machine's nvidia-smi
    with pytest.raises(UserError, match=r"version 12020\)\. Install.*TORCH_INDEX=\S+/cu126`.*pip install .*/cu126`"):
        choose_device("cuda")


@pytest.mark.parametrize("visible", ["", "-1", "-1,0", "none"])
def test_hidden_gpus_choose_the_cpu_even_if_slurm_granted_one(visible, monkeypatch):
    monkeypatch.setenv("SLURM_GPUS_ON_NODE", "1")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    assert choose_device("auto").type == "cpu"


def test_results_leave_a_gpu_in_few_copies(monkeypatch):
    monkeypatch.setattr("common.device.COPY_BYTES", 100)
    monkeypatch.setattr(torch.Tensor, "is_cpu", False)
    parts = list(on_cpu(torch.arange(60.0).split(8)))
    assert [len(part) for part in parts] == [32, 28] and torch.cat(parts).equal(torch.arange(60.0))
