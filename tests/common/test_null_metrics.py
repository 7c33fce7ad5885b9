"""A metric that cannot be measured is null, with the reason, in a run's output, its result and the reports."""

import json

import numpy as np
import pytest
import torch
import tyro
from import_inputs import FRAMES, run
from tiny_runs import TINY
from written_runs import compare

import lapo
from common import evaluation
from common.data import Dataset
from common.run import without_nan

CPU = torch.device("cpu")


def import_pairs(folder, actions: np.ndarray) -> Dataset:
    """Episodes of two frames, half of them held out."""
    frames = np.resize(FRAMES, (2 * len(actions), 64, 64, 3))
    np.savez(folder / "pairs.npz", rgb=frames, action=actions.repeat(2, axis=0))
    run(folder, "arrays", folder / "pairs.npz", "--episode-ends", 2, "--size", 16, "--test", 0.5, "--copies", "keep")
    return Dataset(folder, "own", "test")


def test_the_open_loop_error_of_pairs_takes_all_transitions(tmp_path):
    test_set = import_pairs(tmp_path, np.array([[-1.0], [1], [1], [-1], [1], [1], [1], [-1]]))
    metrics = evaluation.open_loop(lambda frames: torch.ones(len(frames), 1), test_set, CPU)
    assert metrics == {
        "open_loop": pytest.approx(1 / 0.75),
        "open_loop_previous_action": None,
        "open_loop_previous_action_reason": "no test episode has more than one transition",
    }
    broken = evaluation.open_loop(lambda frames: torch.full((len(frames), 1), np.nan), test_set, CPU)
    assert (broken["open_loop"], broken["open_loop_reason"]) == (None, "the model's outputs are not finite")


@pytest.mark.slow
def test_a_run_on_pairs_with_constant_actions(tmp_path, real_figures, capsys):
    import_pairs(tmp_path, np.full((10, 2), 0.3))
    updates = "--lam-updates 2 --policy-updates 2 --decoder-updates 2 --batch-size 4 --num-labels 4 --no-compile"
    flags = f"{TINY} {updates} --env own --data-dir {tmp_path} --runs-dir {tmp_path}/runs --variant pairs"
    lapo.main(tyro.cli(lapo.Args, default=lapo.defaults("own", True), args=flags.split()))
    assert "nmse not measured (the actions of the train split do not vary)" in capsys.readouterr().out
    folder = tmp_path / "runs/lapo/own/pairs/seed1"
    result = json.loads((folder / "result.json").read_text())
    json.dumps([result["untrained"], result["trained"], result["policy-4"]], allow_nan=False)
    assert [result["trained"]["nmse"], result["trained"]["nmse_without_future"]] == [None, None]
    assert result["policy-4"]["open_loop"] is None
    assert without_nan({"a": [0.5, np.inf]}) == {"a": None, "a_reason": "it is not finite"}
    assert "was not measured: the actions of the test split do not vary" in compare([folder])
