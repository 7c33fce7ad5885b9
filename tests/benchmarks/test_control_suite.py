"""The Control Suite's score from 4,000 labels."""

import pytest
from checkout import ROOT

from benchmarks import control_suite, front_page
from common.cli import UserError, read_json
from common.tasks import TASKS

RECORD = ROOT / "benchmarks/results/control_suite_cpu.json"


def run_of(task, score):
    low, mean, high = (TASKS[task].expert_score * (score + offset) for offset in (-0.1, 0, 0.1))
    return {"policy-4000": {"return": mean, "return_ci95": [low, high]}}


def test_the_mean_needs_all_tasks_and_has_a_narrower_interval():
    record = {task: {"BC": run_of(task, score)} for task, score in zip(control_suite.SETUPS, (0.1, 0.2, 0.3, 0.6))}
    assert control_suite.scores(record, "BC")["mean"] == pytest.approx((0.3, 0.05))
    del record["hopper-hop"]
    assert "mean" not in control_suite.scores(record, "BC")


def test_a_record_grows_in_parts_and_only_the_cheetah_has_all_rows(tmp_path, monkeypatch):
    figures = []
    monkeypatch.setattr(control_suite, "make_data", lambda args, task: None)
    monkeypatch.setattr(control_suite, "measure", lambda args, task, row: run_of(task, 0.5 if row == "BC" else 0.2))
    monkeypatch.setattr(control_suite.pictures, "save", lambda figure, path: figures.append(figure))
    for task in control_suite.SETUPS:
        control_suite.main(control_suite.Args((task,), record=tmp_path / "record"))
    control_suite.main(control_suite.Args((), record=tmp_path / "record", figure=tmp_path / "figure.png"))
    made = {task: list(runs) for task, runs in read_json(tmp_path / "record").items()}
    assert made.pop("cheetah-run") == list(control_suite.ROWS)
    assert list(made.values()) == [["MaskLAM", "BC", "true-actions"]] * 3
    assert [bar.get_width() for bar in figures[0].axes[-1].patches] == pytest.approx([0.2, 0.5, 0.2])


def test_a_rerun_keeps_both_results(tmp_path, monkeypatch):
    scores = iter((0.2, 0.3, 0.3))
    monkeypatch.setattr(control_suite, "make_data", lambda args, task: None)
    monkeypatch.setattr(control_suite, "measure", lambda args, task, row: run_of(task, next(scores)))
    for _ in range(3):
        control_suite.main(control_suite.Args(("hopper-hop",), ("BC",), record=tmp_path / "record"))
    both = run_of("hopper-hop", 0.3) | {"other_runs": [run_of("hopper-hop", 0.2)]}
    assert read_json(tmp_path / "record") == {"hopper-hop": {"BC": both}}


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"tasks": ("push",)}, "--tasks push"),
        ({"rows": ("LAOF",)}, "--rows LAOF"),
        ({"jobs": 0}, "--jobs 0"),
        ({"tasks": ()}, "nothing to show"),
    ],
)
def test_bad_flags_are_refused(flags, message):
    with pytest.raises(UserError, match=message):
        control_suite.main(control_suite.Args(**flags))


def test_the_record_has_all_controls_with_todays_commands_and_sizes():
    assert read_json(RECORD)["cheetah-run"].keys() == control_suite.ROWS.keys()
    for task, runs in read_json(RECORD).items():
        for row, run in runs.items():
            assert run["command"] == f"python {control_suite.command(task, row)} --env {task} --variant {row}"
            assert (run["data"]["train_transitions"], run["data"]["episode_length"]) == control_suite.SETUPS[task][:2]


def test_the_front_pages_loss_panel_shows_lapo_the_frame_and_masklam_the_agent(tmp_path, monkeypatch):
    saved = []
    monkeypatch.setattr(front_page.animation, "save", lambda frames, *_, **__: saved.append(frames))
    front_page.main(front_page.Args("lapo-quickstart", "masklam-quickstart", tmp_path / "a.gif", steps=3))
    size, header = 64 * front_page.ZOOM, front_page.animation.HEADER
    lapo, masklam = saved[0][0].reshape(2, header + size, 4, -1, 3)[:, header:, :, :size]
    assert (lapo[:, 0] == lapo[:, 2]).all()
    assert 0.01 < (masklam[:, 0] == masklam[:, 2]).all(-1).mean() < 0.15
