"""The table of speeds: what it counts of a command, and its rows in this checkout and in another."""

import pytest

from benchmarks import speed
from common.cli import UserError, read_json

# It works for half a second, and holds 0.2 GB until its parent has been sampled a few times.
WORKER = "import time\nkept = b'1' * 200_000_000\nwhile time.process_time() < 0.5: pass\ntime.sleep(1)"


def test_the_costs_of_all_processes_add_up(tmp_path):
    workers = f"[subprocess.Popen([sys.executable, '-c', {WORKER!r}]) for _ in range(2)]"
    costs = speed.measure(["-c", f"import subprocess, sys; [each.wait() for each in {workers}]"], tmp_path, tmp_path)
    assert costs["cpu_s"] > 0.9 and 0.4 <= costs["peak_gb"] < 0.5


def test_a_row_brings_those_that_it_needs():
    assert speed.chosen_rows(("make_fig*",)) == ["render-cheetah", "masklam", "make_figures"]
    with pytest.raises(UserError, match="--rows export: the rows are start, "):
        speed.chosen_rows(("start", "export"))


def test_rows_that_another_checkout_lacks_stay_empty(tmp_path):
    (tmp_path / "masklam.py").touch()
    speed.main(speed.Args(("start", "masklam"), tmp_path, out=tmp_path / "record.json"), [])
    rows = read_json(tmp_path / "record.json")["rows"]
    assert {name: len(sizes) for name, sizes in rows.items()} == {"start": 1, "render-cheetah": 0, "masklam": 0}


@pytest.mark.slow
def test_a_row_runs_at_both_sizes_beside_an_earlier_record(tmp_path):
    speed.main(speed.Args(("import-arrays",), out=tmp_path / "record.json"), [])
    rows = read_json(tmp_path / "record.json")["rows"]
    assert [size["items"] for size in rows["import-arrays"]] == [1000, 10_000]
    before = [size | {"cpu_s": seconds} for size, seconds in zip(rows["import-arrays"], (100, 110))]
    assert "900 frames/s" in speed.table(rows, {"import-arrays": before})
