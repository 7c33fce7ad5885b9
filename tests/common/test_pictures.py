"""Saving figures."""

import pytest
from shortcuts import FIGURES

from common import pictures
from common.cli import UserError


@pytest.mark.parametrize("name", ["figure.foo", "figure"])
def test_a_name_without_an_image_format_is_refused_in_one_line(tmp_path, name):
    with pytest.raises(UserError, match=f"{name}: a figure's name must end in an image format"):
        FIGURES["save"](pictures.plt.figure(), tmp_path / name)
    assert not list(tmp_path.iterdir())


def test_the_suffix_chooses_the_format_in_either_case(tmp_path):
    FIGURES["save"](pictures.plt.figure(), tmp_path / "figure.PDF")
    assert (tmp_path / "figure.PDF").read_bytes().startswith(b"%PDF")
