"""A file of weights that holds code is refused, and the code does not run."""

from pathlib import Path

import pytest
import torch

from benchmarks import demo
from common.cli import UserError
from lamtools.migrate.legacy import read_stage
from lamtools.segmentation.student import load_student
from lamtools.segmentation.weights import load_predictor

READERS = {
    "segmenter": load_student,
    "SAM": lambda path: load_predictor(path, 64, torch.device("cpu")),
    "legacy run": lambda path: read_stage(path, 0.0),
    "keypoint policy": lambda path: demo.main(demo.Args(weights=path)),
}


class TouchesOnLoading:
    def __init__(self, marker: Path) -> None:
        self.marker = marker

    def __reduce__(self):
        return Path.touch, (self.marker,)


@pytest.mark.parametrize("name", READERS)
def test_code_in_a_file_of_weights_does_not_run(name, tmp_path):
    torch.save({"model": TouchesOnLoading(tmp_path / "marker")}, tmp_path / "weights.pt")
    with pytest.raises(UserError, match=r"weights\.pt|sam2 package"):
        READERS[name](tmp_path / "weights.pt")
    assert not (tmp_path / "marker").exists()
