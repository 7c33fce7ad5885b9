"""Saving figures."""

import numpy as np
import pytest
import torch
from matplotlib import pyplot as plt
from shortcuts import FIGURES

from common import pictures
from common.cli import UserError
from common.masks import iou


@pytest.mark.parametrize("name", ["figure.foo", "figure"])
def test_a_name_without_an_image_format_is_refused_in_one_line(tmp_path, name):
    with pytest.raises(UserError, match=f"{name}: a figure's name must end in an image format"):
        FIGURES["save"](plt.figure(), tmp_path / name)
    assert not list(tmp_path.iterdir())


def test_the_suffix_chooses_the_format_in_either_case(tmp_path):
    FIGURES["save"](plt.figure(), tmp_path / "figure.PDF")
    assert (tmp_path / "figure.PDF").read_bytes().startswith(b"%PDF")


def test_numbered_stages_share_the_panels_of_their_curves(monkeypatch):
    figures = []
    monkeypatch.setattr(pictures, "save", lambda figure, _: figures.append(figure))
    stages = ["slots-1", "slots-2", "slots", "decoder-500"]
    metrics = [{"stage": stage, "step": step, "time": 0, "loss": len(stage)} for stage in stages for step in (1, 2)]
    FIGURES["curves"]("curves.png", [*metrics, {"stage": "slots", "step": 2, "time": 0, "logged_once": 1}])
    assert {axis.get_title(): [line.get_label() for line in axis.lines] for axis in figures[0].axes if axis.lines} == {
        "slots-N loss": ["slots-1", "slots-2"],
        "slots loss": ["slots"],
        "decoder-500 loss": ["decoder-500"],
    }


def test_flow_has_the_hue_of_its_direction_and_is_white_at_rest():
    flow = torch.tensor([[2, -1, 0, torch.nan], [0, 0, 0, torch.inf]])[None, :, None]  # right, left, and no motion
    colors = pictures.flow_colors(flow)[0, :, 0].T + 0.5
    torch.testing.assert_close(colors, torch.tensor([[1, 0, 0], [0.5, 1, 1], [1, 1, 1], [1, 1, 1]]))
    assert pictures.flow_colors(torch.zeros(1, 2, 2, 2)).eq(0.5).all()


def test_iou_of_packed_and_bool_masks():
    masks, others = np.zeros((2, 3, 4, 4), bool)
    masks[:2, :2] = others[0, 1:] = True
    assert iou(masks, others).tolist() == [4 / 16, 0, 1]
    assert iou(*(np.packbits(each.reshape(3, -1), axis=1) for each in (masks, others))).tolist() == [4 / 16, 0, 1]
    assert iou(masks, others, slack=2).tolist() == [6 / 18, 2 / 10, 1]
