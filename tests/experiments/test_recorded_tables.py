"""The manual's tables are those of our records, which today's commands give."""

import importlib
import json
import shlex

import tyro
from checkout import ROOT

import reproduce
from benchmarks import main_table
from common.arguments import value_of
from lamtools.experiments.records import RESULTS, read_record

# The cells of the first two tables that docs/results.md names as having another protocol.
WITH_20_EPISODES = {
    *((script, "cheetah-run") for script in ("masklam", "laom_labels", "laof", "lapo_slots", "idm")),
    *((script, "hopper-hop") for script in ("masklam", "laom_labels", "laof", "lapo_slots", "idm", "bc")),
    ("bc", "humanoid-walk"),
}


def settings_of(command):
    """The script of a --laptop command, and the arguments that it has today."""
    name, *words = shlex.split(command.replace(" -m ", " "))[1:]
    name = name.removeprefix(f"{ROOT}/").removesuffix(".py")
    module = importlib.import_module(name)
    args = tyro.cli(module.Args, default=module.defaults(value_of(words, "env", ""), False, True), args=words)
    return name.rpartition(".")[2], json.loads(json.dumps(vars(args), default=str))


def changed(recorded, today):
    return {name for name, value in recorded.items() if today.get(name, value) != value}


def test_the_manual_has_the_tables_of_our_records():
    for page, shown in main_table.manual_tables().items():
        assert all(main_table.markdown(table) in (ROOT / page).read_text() for table in shown), page
    assert main_table.PAGE.read_text() == main_table.page()


def test_the_readme_has_the_recorded_returns_of_the_quick_start():
    lines = [line for line in read_record(ROOT / "benchmarks/results/readme.jsonl") if line["env"] == "cheetah-run"]
    returns = {line["script"]: line["policy-500"]["return"] for line in lines}
    assert f"return of {returns['masklam']:.0f}, LAPO {returns['lapo']:.0f}," in (ROOT / "README.md").read_text()


def test_the_recorded_commands_give_the_recorded_settings_today():
    names = ("defaults", "claims", "paper_nmse", "label_budget")
    lines = [line for name in names for line in read_record(RESULTS / f"{name}.jsonl")]
    for line in (line for line in lines if line["seed"] == 1):
        _, today = settings_of(line["command"])
        assert changed(line["args"], today) <= {"eval_episodes"}, line["command"]  # the manual gives their number


def test_the_named_experiments_give_each_cell_of_the_first_two_tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    plan = reproduce.make_plan(*reproduce.parse(["defaults", "suites", "--laptop"]))
    planned = [settings_of(command) for command in plan.commands() if "make_masks.py" not in command]
    datasets = {args["env"]: args for script, args in planned if script == "make_dataset"}
    record, with_other_episodes = read_record(RESULTS / "defaults.jsonl"), set()
    for script, args in (each for each in planned if each[0] != "make_dataset"):
        lines = [line for line in record if line["script"] == script]
        (line,) = [line for line in lines if changed(line["args"], args) <= {"eval_episodes"}]
        assert not changed(line["data"], datasets[line["env"]]), line["command"]
        if changed(line["args"], args):
            with_other_episodes.add((script, line["env"]))
    assert with_other_episodes == WITH_20_EPISODES
