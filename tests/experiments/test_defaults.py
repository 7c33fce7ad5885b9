"""reproduce.py defaults: the scripts' plain commands, and their table."""

import importlib
import json
import re
import sys
from pathlib import Path

import pandas as pd
import pytest
from checkout import ROOT

import make_dataset
import reproduce
from benchmarks import main_table
from common.cli import UserError, read_json, write_json
from common.run import fixed_settings
from common.tasks import TASKS
from lamtools.experiments import defaults, overnight, recorded, suites
from lamtools.experiments.paper import DCS, DMW
from lamtools.experiments.runs import read_runs


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def printed(capsys, experiment="defaults", **flags):
    reproduce.main(reproduce.Args(experiment, laptop=True, **flags), [])
    return capsys.readouterr().out.splitlines()


def cells(lines):
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line.startswith("| ")]


def write_run(script, seed, results, env="push", more="", backgrounds="synthetic"):
    args = {"env": env, "seed": seed, "quick": False, "laptop": True, "distractors": True, "variant": ""}
    args |= {"mask_source": "sam", "lam_lr": 1}
    difference = f"laptop_mask-source=sam{more}"
    folder = Path("runs", script, env, difference, f"seed{seed}")
    stages = {"lam": {"commit": "abc", "machine": "cpu"}}
    result = {"script": script, "difference": difference, "args": args, "stages": stages}
    write_json(folder / "result.json", result | results)
    write_json(folder / "args.json", {"data.backgrounds": backgrounds, "data.sam masks": {"distilled": True}})
    (folder / "metrics.jsonl").touch()


def test_no_command_has_a_flag_that_a_user_would_not_type(capsys):
    lines = printed(capsys, dry_run=True)
    assert len(set(lines)) == 4 + 8 * 4 * 3
    data, masks = lines[2].split(" && ")
    assert data.endswith(" --env push --laptop --backgrounds synthetic")
    assert masks.endswith(" --env push --distill --render distractor")
    unmasked = " --no-loss-mask --no-mask-channel"
    assert [line.split()[2] for line in lines if unmasked in line] == ["masklam"] * 4 * 3
    assert {line.replace(unmasked, "").partition(" --env ")[2] for line in lines[4:]} == {
        f"{env} --seed {seed} --mask-source sam --laptop"
        for env in ("cheetah-run", "hopper-hop", "push", "pick-place")
        for seed in (1, 2, 3)
    }


def test_a_users_script_gets_the_same_command(capsys):
    with pytest.raises(UserError, match=r"there is no mine\.py"):
        printed(capsys, dry_run=True, methods=["mine"])
    Path("mine.py").touch()
    _, run = printed(capsys, dry_run=True, methods=["mine"], env=["push"], seeds=1)
    assert run == "python mine.py --env push --seed 1 --mask-source sam --laptop"


def test_other_backgrounds_are_refused_and_not_ignored(capsys, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["reproduce.py", "defaults", "--backgrounds", "davis"])
    with pytest.raises(UserError, match="--backgrounds davis"):
        printed(capsys, dry_run=True)


def test_the_table_averages_all_seeds_of_a_command_and_nothing_else(capsys):
    for seed in (1, 2, 3):
        results = {"trained": {"nmse": seed / 10, "collapsed": seed == 3}, "policy-2000": {"success_rate": seed / 5}}
        write_run("masklam", seed, results)
    write_run("masklam", 1, results, more="_lam-lr=1")
    write_run("masklam", 4, results, backgrounds="davis")
    write_run("mine", 1, results)
    write_run("lapo", 1, {"trained": {"nmse": 0.5}})
    policy = {"policy-4000": {"return": TASKS["hopper-hop"].expert_score / 4}}
    write_run("bc", 1, policy, "hopper-hop")
    write_run("idm", 1, policy | {"idm-4000": {"nmse": 0.7}}, "hopper-hop")
    assert cells(printed(capsys, table=True))[1:6] == [
        ["hopper-hop", "BC", "4,000", "1", "", "", "0.25"],
        ["", "IDM", "4,000", "1", "", "0.700", "0.25"],
        ["push", "MaskLAM", "2,000", "3", "0.200 ± 0.248", "", "0.40 ± 0.50"],
        ["", "MaskLAM (lam-lr=1)", "2,000", "1", "0.300", "", "0.60"],
        ["", "mine", "2,000", "1", "0.300", "", "0.60"],
    ]
    with pytest.raises(UserError, match="no finished runs of the defaults"):
        printed(capsys, table=True, env=["reach"])


@pytest.mark.parametrize("experiment", ["defaults", "suites"])
def test_a_dataset_of_an_earlier_preset_gets_a_warning_beside_our_record(experiment, capsys):
    def warnings(**settings):
        write_run("masklam", 1, {"trained": {"nmse": 0.3}, "policy-4000": {"return": 50}}, "hopper-hop")
        (path,) = Path("runs").glob("**/args.json")
        write_json(path, read_json(path) | {f"data.{name}": value for name, value in settings.items()})
        return [line for line in printed(capsys, experiment, table=True) if line.startswith("warning")]

    assert warnings(episode_length=150, pushes=1.0, davis_dir="elsewhere") == []
    (line,) = warnings(episode_length=250)
    assert "hopper-hop has --episode-length 250, so its rows do not compare with our record" in line


def test_the_record_takes_only_plain_commands_and_stands_beside_a_users_row(capsys, monkeypatch):
    monkeypatch.setattr(recorded, "fingerprint", lambda data_dir, env: "frames")
    monkeypatch.setattr(defaults, "RECORD", Path("record.json"))
    results = {"trained": {"nmse": 0.3}, "decoder-2000": {"nmse": 0.1}, "policy-2000": {"success_rate": 0.5}}
    write_run("mine", 1, results)
    write_run("masklam", 1, results, more="_lam-lr=1")
    write_run("lapo", 1, {"trained": {"nmse": 0.5}}, "hopper-hop")
    with pytest.raises(UserError, match="no finished run"):
        main_table.main(main_table.Args(record=defaults.RECORD))
    write_run("masklam", 2, results)
    main_table.main(main_table.Args(record=defaults.RECORD))
    assert [(run["script"], run["seed"]) for run in read_json(defaults.RECORD)["runs"]] == [("masklam", 2)]
    lines = printed(capsys, table=True)
    ours = cells(lines[lines.index("Our record:") :])
    assert ours[1:] == [["push", "MaskLAM", "2,000", "1", "0.300", "0.100", "0.50"]]


def test_the_recorded_runs_have_todays_preset():
    for run in read_json(defaults.RECORD)["runs"]:
        module = importlib.import_module(
            f"baselines.{run['script']}" if run["script"] in ("bc", "idm") else run["script"]
        )
        args = module.defaults(run["env"], False, True)
        today = json.loads(json.dumps(vars(args), default=str))
        finite = {
            flag: value
            for flag, value in run["defaults"].items()
            if today[flag.replace("-", "_")] != float("inf") and flag != "raft-checkpoint"
        }
        assert "policy-updates" in finite and finite == {flag: today[flag.replace("-", "_")] for flag in finite}
        flags = [*run["defaults"], *(setting.partition("=")[0] for setting in run["settings"])]  # of an ablation too
        given = {"env", "seed", "laptop", "mask_source"} | {flag.replace("-", "_") for flag in flags}
        preset, bare = fixed_settings(args), vars(module.Args())
        assert all(value == bare[name] for name, value in preset.items() if name not in given)  # added since the run
        data = make_dataset.settings_of(make_dataset.defaults(run["env"], False, True))
        stored = {name.removeprefix("data."): value for name, value in json.loads(run["data"]).items()}
        assert stored["train_transitions"] and all(data[name] == stored[name] for name in data.keys() & stored.keys())


def test_the_row_of_laom_labels_names_the_labels_of_its_stage_1():
    (labels,) = {importlib.import_module("laom_labels").defaults(env, False, True).lam_labels for env in defaults.ENVS}
    table = main_table.table(main_table.cells_of(recorded.read(defaults.RECORD)))
    assert f"| LAOM-Labels ({labels:,} labels in stage 1) |" in table


@pytest.mark.parametrize(
    ("page", "metric"), [("README.md", "score"), *(("docs/results.md", metric) for metric in defaults.TITLES)]
)
def test_the_manual_has_the_recorded_table(page, metric):
    expected = main_table.table(main_table.cells_of(recorded.read(defaults.RECORD)), [metric])
    assert f"\n\n{expected}\n\n" in (ROOT / page).read_text()


def test_the_manual_has_the_recorded_plain_commands():
    expected = cells(suites.table(suites.recorded_cells(recorded.read(defaults.RECORD))).splitlines())
    assert cells((ROOT / "docs/results.md").read_text().splitlines())[: len(expected)] == expected
    scores = {row[0]: row[2].replace("(", "").replace(")", "").split() for row in expected[1:]}
    readme = (ROOT / "README.md").read_text()
    assert ") {}, where 1 is the expert's score and the paper has {}.".format(*scores["cheetah-run"]) in readme
    means = suites.table(suites.recorded_cells(recorded.read(defaults.RECORD)), only_means=True)
    assert [row for row in cells(readme.splitlines()) if len(row) == 6] == cells(means.splitlines())


def test_the_manual_has_the_recorded_cheetahs_with_davis():
    runs = read_json(ROOT / "benchmarks/results/davis_cpu.json")["runs"]
    plain = "--env cheetah-run --mask-source sam --laptop"
    scripts = ("masklam.py", "lapo.py", "-m baselines.idm")
    assert [run["command"] for run in runs] == [f"python {script} {plain}" for script in scripts]
    assert {run["data"]["backgrounds"] for run in runs} == {"davis"}

    expert, figures = TASKS["cheetah-run"].expert_score, []
    for policy in (run["policy-4000"] for run in runs):
        margin = policy["return_ci95"][1] - policy["return"]
        figures.append(f"{policy['return'] / expert:.2f} ± {margin / expert:.2f}")
    figures += [f"{run['trained']['nmse']:.3f}" for run in runs[:2]]
    line = (ROOT / "docs/results.md").read_text().partition("**With DAVIS backgrounds**")[2].splitlines()[0]
    assert re.findall(r"\d\.\d+(?: ± \d\.\d+)?", line) == figures


def test_the_manual_has_every_repetition_beside_its_record():
    record = recorded.read(defaults.RECORD)
    ours = pd.concat([main_table.cells_of(record), suites.recorded_cells(record)]).query("seed == 1")
    rows = defaults.ROWS.keys() - {defaults.UNMASKED}  # That row has MaskLAM's script.
    expected = []
    for run in read_json(ROOT / "benchmarks/results/repeats_cpu.json")["runs"]:
        env = run["data"]["env"]
        (row,) = (row for row in rows if f" {defaults.ROWS[row]} --env " in run["command"])
        if "--no-loss-mask" in run["command"]:
            row = defaults.UNMASKED
        first = ours[(ours.env == env) & (ours.method == row)].iloc[0]
        labels = int(first.labels)
        policy = run[f"policy-{labels}"]
        again = {
            "nmse": run.get("trained", {}).get("nmse"),
            "action_nmse": run.get(f"decoder-{labels}", run.get(f"idm-{labels}", {})).get("nmse"),
            "score": policy.get("success_rate", policy["return"]) / TASKS[env].expert_score,
        }
        pairs = [
            "" if again[name] is None else f"{first[name]:.{digits}f}, {again[name]:.{digits}f}"
            for name, digits in defaults.DIGITS.items()
        ]
        expected.append([env, main_table.NAMES.get(row, row), *pairs])
    (table,) = (part for part in (ROOT / "docs/results.md").read_text().split("\n\n") if "| task, seed 1 |" in part)
    assert cells(table.splitlines())[1:] == expected
    assert {method for _, method, *_ in expected} == {main_table.NAMES.get(row, row) for row in defaults.ROWS}


def test_the_main_table_has_the_presets_labels_and_the_papers_values_and_says_when_an_interval_lacks_a_seed():
    for seed in (1, 2, 3):
        policies = {"policy-750": {"success_rate": 0.0}, "policy-2000": {"success_rate": seed / 5}}
        write_run("masklam", seed, {"trained": {"nmse": seed / 10}} | policies)
    for seed in (1, 2):
        write_run("bc", seed, {"policy-2000": {"success_rate": seed / 100}})
    write_run("lapo", 1, {"trained": {"nmse": 0.5}, "policy-4000": {"return": 0}}, "cheetah-run")
    runs = main_table.cells_of(read_runs(Path("runs")))
    assert cells(main_table.table(runs).splitlines()) == [
        ["method", "cheetah-run: NMSE (paper)", "score (paper)", "push: NMSE (paper)", "score (paper)"],
        ["LAPO", "0.500 (0.384)", "0.00 (0.21)", "", ""],
        ["MaskLAM", "", "", "0.200 ± 0.248 (0.137)", "0.40 ± 0.50 (0.91)"],
        ["behavior cloning", "", "", "", "0.01 ± 0.06 over 2 seeds"],
    ]


def test_the_row_without_masks_is_not_averaged_with_masklam():
    for more, score in {"": 0.9, "_no-loss-mask_no-mask-channel": 0.2, "_no-loss-mask": 0.5}.items():
        write_run("masklam", 1, {"trained": {"nmse": 0.3}, "policy-2000": {"success_rate": score}}, more=more)
    runs = read_runs(Path("runs"))
    table = cells(main_table.table(main_table.cells_of(runs), ["score"]).splitlines())
    assert table[1:] == [["MaskLAM", "0.90 (0.91)"], ["MaskLAM without masks", "0.20"]]
    assert list(suites.recorded_cells(runs).score) == [0.9]


def test_a_column_keeps_its_earlier_preset_until_every_row_has_todays(monkeypatch):
    write_run("masklam", 1, {"trained": {"nmse": 0.1}, "policy-2000": {"success_rate": 0.1}})
    write_run("masklam", 2, {"trained": {"nmse": 0.2}, "policy-2000": {"success_rate": 0.2}})
    write_run("masklam", 2, {"trained": {"nmse": 0.3}, "policy-2000": {"success_rate": 0.3}}, "pick-place")
    runs = read_runs(Path("runs"))
    runs.notes[runs.seed == 1].iloc[0].append(defaults.EARLIER)
    shown = main_table.cells_of(runs)
    assert dict(zip(shown.score, shown.env)) == {0.1: "push", 0.3: "pick-place"}
    assert sorted(suites.recorded_cells(runs).score) == [0.2, 0.3]

    monkeypatch.setattr(defaults, "ROWS", {"MaskLAM": "masklam.py"})
    shown = main_table.cells_of(runs)
    assert dict(zip(shown.score, shown.env)) == {0.2: "push", 0.3: "pick-place"}


def test_suites_has_three_methods_on_all_tasks_and_three_seeds_on_those_of_the_main_table(capsys):
    lines = printed(capsys, "suites", dry_run=True)
    assert {line.replace("-m ", "").replace(".py", "") for line in lines[14:]} == {
        f"python {script} --env {env} --seed {seed} --mask-source sam --laptop"
        for script in ("lapo", "masklam", "baselines.bc")
        for env in (*DCS, *DMW)
        for seed in ((1, 2, 3) if env in defaults.ENVS else (1,))
    }
    assert set(printed(capsys, dry_run=True)[:4]) < set(lines[:14])
    assert len(printed(capsys, "suites", dry_run=True, env=["reach"], seeds=2, methods=["IDM"])) == 1 + 2
    with pytest.raises(UserError, match="--env mine: suites has the paper's fourteen tasks"):
        printed(capsys, "suites", dry_run=True, env=["mine"])


def test_a_suites_mean_weighs_its_tasks_equally_and_needs_them_all(capsys):
    def write(script, env, seed, score, **results):
        write_run(script, seed, results | {"policy-4000": {"return": score * TASKS[env].expert_score}}, env)

    for env, score in zip(DCS, (0.1, 0.2, 0.3, 0.4)):
        write("masklam", env, 1, score, trained={"nmse": score})
    write("masklam", "cheetah-run", 2, 0.9, trained={"nmse": 0.5})
    write("bc", "cheetah-run", 1, 0.25)
    write("idm", "cheetah-run", 1, 0.25)
    write_run("masklam", 1, {"trained": {"nmse": 0.1}, "policy-750": {"success_rate": 1}})
    lines = printed(capsys, "suites", table=True)
    assert cells(lines[: lines.index("", 1)]) == [
        ["task", "seeds", "MaskLAM: score", "behavior cloning: score", "MaskLAM: NMSE"],
        ["cheetah-run", "1 to 2", "0.50 (0.74)", "0.25", "0.300 (0.115)"],
        ["walker-run", "1", "0.20 (0.41)", "", "0.200 (0.170)"],
        ["hopper-hop", "1", "0.30 (0.22)", "", "0.300 (0.260)"],
        ["humanoid-walk", "1", "0.40 (0.06)", "", "0.400 (0.385)"],
        ["**Control Suite**", "", "0.35 (0.36)", "", "0.300 (0.233)"],
    ]
    with pytest.raises(UserError, match="no finished runs of LAPO on these tasks"):
        printed(capsys, "suites", table=True, methods=["LAPO"])


@pytest.mark.parametrize("env", DCS)
def test_no_ablation_repeats_the_presets_own_run(env):
    _, runs = overnight.experiments([], env)["ablations"]
    has_one_step = importlib.import_module("masklam").defaults(env, False, True).max_offset == 1
    assert any("--max-offset 1" in run for run in runs) != has_one_step


def test_the_settings_by_task_split_no_row_of_a_suite_unless_a_run_is_older():
    def write(env, settings):
        write_run("masklam", 1, {"trained": {"nmse": 0.3}}, env)
        (folder,) = Path("runs").glob(f"*/{env}/*/seed1")
        result = read_json(folder / "result.json")
        write_json(folder / "result.json", result | {"args": result["args"] | settings})
        write_json(folder / "args.json", read_json(folder / "args.json") | settings)
        return {str(notes) for notes in read_runs(Path("runs")).notes}

    for env in DCS:
        notes = write(env, fixed_settings(importlib.import_module("masklam").defaults(env, False, True)))
    assert len(notes) == 1
    assert len(write("walker-run", {"max_offset": 4})) > 1


def test_without_runs_the_record_is_shown_as_it_is(capsys):
    before = defaults.RECORD.read_bytes()
    main_table.main(main_table.Args())
    assert "| LAPO-Slots |" in capsys.readouterr().out and defaults.RECORD.read_bytes() == before


def test_the_figure_has_each_seed_their_mean_and_with_three_their_interval(monkeypatch):
    for seed in (1, 2, 3):
        write_run("masklam", seed, {"trained": {"nmse": seed / 10}, "policy-2000": {"success_rate": seed / 5}})
    for seed in (1, 2):
        write_run("bc", seed, {"policy-2000": {"success_rate": seed / 10}})
    figures = []
    monkeypatch.setattr(main_table.pictures, "save", lambda figure, _: figures.append(figure))
    main_table.draw(main_table.cells_of(read_runs(Path("runs"))), Path("figure.png"))
    scores, errors = ([bar.get_width() for bar in axis.patches] for axis in figures[0].axes)
    assert scores == pytest.approx([0.4, 0.15]) and errors == pytest.approx([0.2])
    axis = figures[0].axes[0]
    assert [list(dots.get_xdata()) for dots in axis.lines] == [[0.2, 0.4, 0.6], [0.1, 0.2]]
    assert len(set(axis.lines[0].get_ydata())) == 3
    (interval,) = axis.collections
    assert interval.get_segments()[0][:, 0] == pytest.approx([-0.097, 0.897], abs=1e-3)


def test_a_file_of_pretrained_weights_is_no_earlier_preset(capsys):
    write_run("laof", 1, {"trained": {"nmse": 0.3}, "policy-2000": {"success_rate": 0.5}})
    (path,) = Path("runs").glob("**/args.json")
    write_json(path, read_json(path) | {"raft_checkpoint": "raft.pth"})
    assert cells(printed(capsys, table=True))[1][1] == "LAOF"


def test_a_supervised_idm_that_is_older_than_its_shift_has_an_earlier_preset(capsys):
    today = importlib.import_module("baselines.idm").defaults("push", False, True)
    for seed, settings in {1: {}, 2: {"idm_shift": today.idm_shift}}.items():
        write_run("idm", seed, {"policy-2000": {"success_rate": seed / 10}})
        (path,) = Path("runs").glob(f"**/seed{seed}/args.json")
        write_json(path, read_json(path) | {"idm_lr": today.idm_lr} | settings)
    rows = {row[-1]: row[1] for row in cells(printed(capsys, table=True))[1:3]}
    assert "earlier preset" in rows["0.10"] and rows["0.20"] == "IDM"


def test_a_run_with_an_earlier_preset_is_named_and_never_averaged_with_todays(capsys):
    def write(seed, settings):
        write_run("masklam", seed, {"trained": {"nmse": 0.3}, "policy-2000": {"success_rate": 0.5}})
        (path,) = Path("runs").glob(f"**/seed{seed}/args.json")
        write_json(path, read_json(path) | {"lam_lr": today.lam_lr} | settings)

    today = importlib.import_module("masklam").defaults("push", False, True)
    write(1, {})
    assert cells(printed(capsys, table=True))[1][1] == "MaskLAM (earlier preset)"
    write(2, {"lam_weight_decay": today.lam_weight_decay})
    assert len({str(notes) for notes in read_runs(Path("runs")).notes}) == 2
