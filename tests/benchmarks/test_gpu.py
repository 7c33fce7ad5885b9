"""The tiny form of the GPU's benchmark, on a CPU."""

import subprocess
import sys

import pytest
from checkout import ROOT

from benchmarks import gpu
from common.cli import UserError, read_json
from lamtools.segmentation.weights import download


def test_a_failed_row_does_not_stop_the_others(tmp_path, monkeypatch):
    monkeypatch.setattr(gpu, "make_dataset", lambda args, folder: None)
    with pytest.raises(UserError, match="not measured: loader;"):
        gpu.main(gpu.Args(rows=("loader", "matrix-products"), device="cpu", tiny=True, out=tmp_path / "gpu.json"))
    rows = read_json(tmp_path / "gpu.json")["rows"]
    assert "no dataset" in rows["loader"]["error"] and rows["matrix-products"]["tflop_per_s"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("needs_hub", [False, True])
def test_all_rows_run(needs_hub, tmp_path):
    if needs_hub:
        try:
            download()
        except UserError as error:
            pytest.skip(str(error))
    names = [name for name in gpu.ROWS if name.startswith("sam") == needs_hub]
    flags = ["--tiny", "--device", "cpu", "--out", tmp_path / "gpu.json", "--rows", *names]
    subprocess.run([sys.executable, "-m", "benchmarks.gpu", *flags], cwd=ROOT, check=True)
    rows = read_json(tmp_path / "gpu.json")["rows"]
    assert list(rows) == names and all(next(iter(row.values())) > 0 for row in rows.values())
    if not needs_hub:  # the mask's channel adds a little to LAPO's operations
        assert 1 < rows["masklam"]["tflop"] / rows["lapo"]["tflop"] < 1.1
