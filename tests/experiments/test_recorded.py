"""The records of our runs of reproduce.py --laptop: the manual's table of claims, and rows beside a user's."""

import json
import re
import shutil
from collections import Counter

import h5py
import pandas as pd
import planted
import pytest
from checkout import ROOT

import reproduce
from benchmarks import main_table
from benchmarks.overnight import label_budgets, suite_means
from common.cli import UserError, read_json, write_json
from lamtools.experiments import claims, default_claims, defaults, protocol, protocol_results, recorded
from lamtools.experiments.paper import DCS
from lamtools.experiments.runs import read_runs, settings_of
from lamtools.experiments.summary import summary

DEFAULT_CLAIMS = default_claims.claims_on(default_claims.ENVS)


def cells(markdown):
    rows = [line for line in markdown.splitlines() if line.startswith("|") and re.search(r"\w", line)]
    return [[cell.strip() for cell in row.split("|")] for row in rows]


def write_run(runs_dir, script, nmse, renders=("distractor",)):
    args = {"env": "push", "seed": 1, "quick": False, "laptop": True, "distractors": True, "variant": ""}
    folder, stages = runs_dir / script / "push/laptop/seed1", {"lam": {"commit": "abc", "machine": "cpu"}}
    result = {"script": script, "difference": "laptop", "args": args, "stages": stages, "trained": {"nmse": nmse}}
    write_json(folder / "result.json", result)
    write_json(folder / "args.json", {"data.renders": renders})
    (folder / "metrics.jsonl").touch()


def test_the_manuals_claims_are_the_records():
    expected = cells(
        claims.markdown(
            main_table.with_one_preset(recorded.read(defaults.RECORD)), is_short=True, claims=DEFAULT_CLAIMS
        )
    )
    rows = cells((ROOT / "docs/results.md").read_text())
    assert rows[rows.index(expected[0]) :][: len(expected)] == expected


def test_a_suites_mean_weighs_tasks_alike_and_needs_all_of_them(tmp_path):
    usual = {"render": "distractors", "settings": [], "notes": ["laptop"], "nmse untrained": 1, "suite": "DCS"}
    runs = [usual | {"script": "laof", "env": env, "nmse": 0.2} for env in DCS]
    runs += [runs[0] | {"nmse": 1.0, "seed": 2}, runs[0] | {"nmse": 9, "render": "clean"}]
    runs += [runs[0] | {"script": "lapo"}, runs[0] | {"env": "push", "suite": "DMW"}]
    write_json(tmp_path / "record.json", {"runs": runs})
    _, row = cells(suite_means(recorded.read(tmp_path / "record.json")))
    assert row[1:7] == ["LAOF", "0.300", "1.000", "0.506", "", ""]


def test_the_readmes_verdicts_are_the_records():
    counts = Counter(
        claims.table(main_table.with_one_preset(recorded.read(defaults.RECORD)), claims=DEFAULT_CLAIMS).verdict
    )
    for verdict in counts:
        assert re.search(rf"\b{counts[verdict]} {verdict}", (ROOT / "README.md").read_text())


def test_a_new_method_stands_beside_the_main_table_alone(tmp_path):
    write_run(tmp_path, "mine", 0.4321)
    runs = read_runs(tmp_path)
    names = [row[1] for row in cells(summary(runs, recorded.beside(runs)))[1:]]
    assert {"mine", "LAPO (recorded)", "MaskLAM@SAM-distilled (recorded)"} <= set(names)
    assert not any("w/" in name or "idm-mask" in name for name in names)


def test_recorded_rows_stand_only_beside_runs_of_their_preset(tmp_path, monkeypatch, capsys):
    write_run(tmp_path, "mine", 0.4321)
    args = reproduce.Args("main-table", methods=["mine"], data_dir=tmp_path, runs_dir=tmp_path, laptop=True)
    reproduce.print_table(args)
    printed = capsys.readouterr().out
    assert "0.432" in printed and "(recorded)" not in printed and "no record of this setup" in printed

    monkeypatch.setattr("lamtools.experiments.runs.has_former_preset", lambda *_: True)
    reproduce.print_table(args)
    printed = capsys.readouterr().out
    assert "LAPO (recorded)" in printed and "push is missing" in printed and "no record" not in printed


@pytest.mark.parametrize("note", ["dead", "collapsed", "labels=250"])
def test_a_recorded_row_stands_beside_a_new_method_however_it_ended(tmp_path, note):
    write_run(tmp_path, "mine", 0.4321)
    lapo = {"script": "lapo", "env": "push", "render": "distractors", "settings": [], "notes": ["laptop", note]}
    write_json(tmp_path / "record.json", {"runs": [lapo]})
    ours = recorded.beside(read_runs(tmp_path), tmp_path / "record.json")
    assert ours.notes.tolist() == [["laptop", note, "recorded"]]


def test_a_second_render_makes_no_other_dataset(tmp_path):
    write_run(tmp_path, "lapo", 0.5)
    write_run(tmp_path, "masklam", 0.1, renders=("clean", "distractor"))
    assert read_runs(tmp_path).notes.tolist() == [["laptop"]] * 2


@pytest.fixture
def data_dir(tmp_path):
    data_dir = tmp_path / "data"
    planted.write(data_dir, train=2, test=2)
    shutil.move(data_dir / "planted", data_dir / "push")
    write_json(data_dir / "push/meta.json", read_json(data_dir / "push/meta.json") | {"renders": ["distractor"]})
    for shard in data_dir.glob("push/*/*.h5"):
        with h5py.File(shard, "r+") as file:
            file.move("video", "distractor")
    return data_dir


def other_runs(path):
    return [[other["nmse"] for other in run.get("other_runs", [])] for run in read_json(path)["runs"]]


def test_a_record_grows_in_parts_shows_the_latest_repetition_and_keeps_each_once(tmp_path, data_dir):
    path = tmp_path / "record.json"
    parts = [("lapo", 0.5), ("masklam", 0.3), ("masklam", 0.2), ("masklam", 0.1)]
    for part, (script, nmse) in enumerate(parts * 2):
        write_run(tmp_path / f"runs{part}", script, nmse)
        recorded.write(read_runs(tmp_path / f"runs{part}"), data_dir, path)
    assert recorded.read(path)[["script", "nmse"]].values.tolist() == [["lapo", 0.5], ["masklam", 0.1]]
    assert other_runs(path) == [[], [0.2, 0.3]]


def test_a_resumed_run_is_no_repetition_but_another_score_is(tmp_path, data_dir):
    path = tmp_path / "record.json"
    write_run(tmp_path / "runs", "lapo", 0.5)
    (result,) = tmp_path.glob("runs/**/result.json")
    for labels, success, others in [(750, 0.1, []), (2000, 0.2, []), (2000, 0.3, [0.5])]:
        write_json(result, read_json(result) | {f"policy-{labels}": {"success_rate": success}})
        recorded.write(read_runs(tmp_path / "runs"), data_dir, path)
        assert other_runs(path) == [others]


def test_a_repetition_that_stopped_earlier_leaves_the_recorded_policies(tmp_path, data_dir):
    path = tmp_path / "record.json"
    for part, (budgets, kept) in enumerate([([2000], 0), ([750], 0), ([], 0), ([750, 2000], 3)]):
        write_run(tmp_path / f"runs{part}", "lapo", part)
        (result,) = tmp_path.glob(f"runs{part}/**/result.json")
        write_json(result, read_json(result) | {f"policy-{labels}": {"success_rate": 1} for labels in budgets})
        recorded.write(read_runs(tmp_path / f"runs{part}"), data_dir, path)
        assert recorded.read(path).nmse.tolist() == [kept]
    assert other_runs(path) == [[0, 1, 2]]


def test_a_record_keeps_its_runs_and_tells_other_frames(tmp_path, data_dir):
    path = tmp_path / "record.json"
    write_run(tmp_path / "runs", "lapo", 0.5)
    runs = read_runs(tmp_path / "runs")
    recorded.write(runs, data_dir, path)
    columns = ["script", "env", "seed", "settings", "notes", "nmse"]
    pd.testing.assert_frame_equal(recorded.read(path)[columns], runs[columns])
    assert recorded.other_frames(data_dir, ["push"], path) == []

    with h5py.File(data_dir / "push/test/00000.h5", "r+") as file:
        file["distractor/observation"][-1, 0, 0, 0] ^= 1
    assert "has other frames" in recorded.other_frames(data_dir, ["push"], path)[0]
    assert "is missing" in recorded.other_frames(tmp_path, ["push"], path)[0]
    before = path.read_text()
    with pytest.raises(UserError, match="other frames than the runs in"):
        recorded.write(runs, data_dir, path)
    assert path.read_text() == before

    write_run(tmp_path / "later", "masklam", 0.1)
    recorded.write(read_runs(tmp_path / "later"), data_dir, path, allow_other_frames=True)
    assert [run.get("frames") for run in read_json(path)["runs"]] == [None, recorded.fingerprint(data_dir, "push")]
    assert read_json(path)["frames"] == json.loads(before)["frames"]
    assert recorded.other_frames(data_dir, ["push"], path) == []


def test_a_record_has_the_best_slot_before_and_after_training(tmp_path, data_dir):
    write_run(tmp_path / "runs", "lapo_slots", 0.5)
    (path,) = tmp_path.glob("runs/**/result.json")
    write_json(path, read_json(path) | {"slots": {"nmse": [0.6, 0.3]}, "untrained_slots": {"nmse": [0.8, 0.9]}})
    recorded.write(read_runs(tmp_path / "runs"), data_dir, tmp_path / "record.json")
    (run,) = read_json(tmp_path / "record.json")["runs"]
    assert (run["slot_nmse"], run["slot_nmse untrained"]) == (0.3, 0.8)


def test_each_label_budget_has_its_score_and_the_error_of_its_own_actions(tmp_path, data_dir):
    policy = {"return": 99, "success_rate": 0.5, "success_rate_ci95": [0.25, 0.75]}
    errors = {"lapo": {"decoder-250": {"nmse": 0.3}, "decoder-2000": {"nmse": 0.2}}, "idm": {"idm-250": {"nmse": 0.4}}}
    for script, error in errors.items():
        write_run(tmp_path / "runs", script, 0.9)
        (path,) = tmp_path.glob(f"runs/{script}/**/result.json")
        write_json(path, read_json(path) | error | {"policy-2000": policy, "policy-250": policy})
    recorded.write(read_runs(tmp_path / "runs"), data_dir, tmp_path / "record.json")
    assert [row[1:-1] for row in cells(label_budgets(recorded.read(tmp_path / "record.json")))] == [
        ["task", "labels", "LAPO", "IDM"],
        ["push", "250", "0.50 (0.25 to 0.75); 0.300", "0.50 (0.25 to 0.75); 0.400"],
        ["push", "2,000", "0.50 (0.25 to 0.75); 0.200", "0.50 (0.25 to 0.75)"],
    ]


def test_the_benchmarks_tables_are_its_record():
    runs = read_json(protocol.RECORD)["benchmark"]
    compared, _ = map(cells, protocol_results.tables("benchmark", runs))
    rows = [dict(zip(compared[0], row)) for row in compared[1:]]
    assert {row["seeds"] for row in rows} == {"3", ""}  # the manual says that once, above the tables
    assert {row["without future"] for row in rows} == {"1.00", ""}  # and this too, below them
    tasks = [row["task"] for row in rows if row["task"]]

    def by_task(title, column, in_parentheses):
        table = {title: tasks}
        for row in filter(lambda row: row[column], rows):
            second = f" ({row[in_parentheses]})" if row[in_parentheses] else ""
            table.setdefault(row["method"], []).append(row[column] + second)
        return [["", name, *values, ""] for name, values in table.items()]

    shown = ("NMSE (untrained)", "silhouettes", "mask-motion", "DINOv2", "LAPO", "MaskLAM")
    expected = [row for row in by_task("NMSE (untrained)", "NMSE", "untrained") if row[1] in shown]
    expected += by_task("NMSE on branches at k = 4 (k = 1)", "k = 4", "branches, k = 1")
    assert cells((ROOT / "docs/results.md").read_text().partition("## The benchmark")[2])[: len(expected)] == expected


def test_the_record_has_each_run_of_the_plan_once(tmp_path, monkeypatch):
    sam_masks = reproduce.sam_masks  # must not see the masks of a checkout that is in use
    monkeypatch.setattr(reproduce, "sam_masks", lambda folder, distilled: sam_masks(tmp_path, distilled))
    planned = []
    for runs in reproduce.run_commands(reproduce.Args("all", laptop=True), []).values():
        for command in runs.values():
            words = command.removeprefix("python ").removeprefix("-m baselines.").removesuffix(" --stages lam")
            planned.append(settings_of(words))
    runs, found = recorded.read(), []
    for run in runs.itertuples():
        settings = {setting.replace("distilled SAM", "sam-distilled") for setting in run.settings}
        settings |= {f"env={run.env}", f"seed={run.seed}", *recorded.setup(run.notes)} - {"laptop"}
        if run.render == "clean":
            settings.add("no-distractors")
        if budgets := sorted(policy["labels"] for policy in run.policies):
            settings.add("=".join(["num-labels", *map(str, budgets)]))
        found.append((run.script, frozenset(settings)))
    assert len(set(found)) == len(found) and set(planned) <= set(found)
    no_longer_planned = set(found) - set(planned)  # the presets have made them the same as others
    assert all("no-idm-mask" in settings or script == "idm" for script, settings in no_longer_planned)
