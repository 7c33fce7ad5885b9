"""Progress bars are drawn in terminals only."""

import ast

import numpy as np
from checkout import ROOT
from import_inputs import MASKS, new, run, write_lerobot, write_videos

import make_masks
from common.cli import in_processes


def test_a_redirected_log_gets_no_progress_bars(tmp_path, capsys):
    for take in range(2):
        np.save(new(tmp_path / f"masks/take{take}.npy"), MASKS)
    run(tmp_path, "videos", write_videos(tmp_path / "in"), "--masks", tmp_path / "masks", "--size", 16)
    run(tmp_path, "lerobot", write_lerobot(tmp_path / "robot", images=True), name="robot")
    for split in ("train", "test"):
        np.save(new(tmp_path / f"later/{split}/video/00000.npy"), MASKS)
    make_masks.main(make_masks.Args(env="own", data_dir=tmp_path, import_dir=tmp_path / "later", name="later"))
    in_processes(abs, [(-1,)], 1, "work")
    assert capsys.readouterr().err == ""


def test_the_bars_that_need_sams_weights_are_built_alike():
    paths = [ROOT / "make_masks.py", *ROOT.glob("segmentation/*.py"), *ROOT.glob("importers/**/*.py")]
    calls = [node for path in paths for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)]
    bars = [ast.unparse(call) for call in calls if ast.unparse(call.func) in ("tqdm", "trange")]
    assert bars and [bar for bar in bars if not ("disable=" in bar and "None" in bar.partition("disable=")[2])] == []
