"""The table of `reproduce.py --table`, and the equal budgets of its rows."""

import importlib

import pytest
from written_runs import write_run

import reproduce
from baselines import idm
from common.cli import UserError, read_json, write_json


def amend(folder, changes, without=()):
    result = read_json(folder / "result.json") | changes
    write_json(folder / "result.json", {name: value for name, value in result.items() if name not in without})


def printed_table(capsys, runs_dir, env, **flags):
    reproduce.main(reproduce.Args("main-table", [env], runs_dir=runs_dir, table=True, **flags), [])
    title, _, *lines = capsys.readouterr().out.strip().splitlines()
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    return title, {row[0]: {name: cell for name, cell in zip(header[1:], row[1:]) if cell} for row in rows}


def test_methods_and_baselines_stand_beside_the_paper(tmp_path, capsys):
    def write(script, variant, seed, nmse):
        return write_run(tmp_path, script, "cheetah-run", variant, seed, nmse, scores={5000: nmse})

    for seed, nmse in enumerate([0.3, 0.4, 0.5], start=1):
        folder = write("lapo", "quick_probe-size=200", seed, nmse)
    amend(folder, {"core_minutes": 7.04})
    amend(write("bc", "quick", 1, 0.1), {}, without=["trained", "untrained"])
    amend(write("idm", "quick_probe-size=200", 1, 0.2), {"idm-5000": {"nmse": 0.25}}, without=["trained", "untrained"])
    write("lapo", "default", 1, 0.9)
    write_run(tmp_path, "lapo", "push", "quick", 1, 0.9)

    title, rows = printed_table(capsys, tmp_path, "cheetah-run", quick=True)
    assert title == "cheetah-run, distractors (--quick, probe-size=200):"
    assert rows == {
        "LAPO": {
            "seeds": "3",
            "NMSE": "0.400 ± 0.100",
            "untrained": "0.900",
            "background share": "0.50",
            "return": "400 ± 100",
            "core-minutes": "7.0 (1 of 3)",
            "paper's NMSE": "0.384",
            "paper's score": "0.21",
        },
        "BC": {"seeds": "1", "return": "100"},
        "IDM": {"seeds": "1", "NMSE": "0.250", "return": "200"},
    }


def test_the_table_follows_the_jobs_and_shows_success(tmp_path, capsys, monkeypatch):
    def run_here(*_):
        folder = write_run(tmp_path, "lapo", "door-close", "default", 1, 0.3)
        amend(folder, {"policy-128000": {"return": 9.0, "success_rate": 0.75}})
        return 0

    monkeypatch.setattr("lamtools.experiments.jobs.run_here", run_here)
    monkeypatch.setattr(reproduce, "check_disk", lambda *_: None)  # the dataset would take 117 GB
    _, rows = printed_table(capsys, tmp_path, "door-close", jobs=1)
    assert rows["LAPO"]["success rate"] == "0.75"
    assert not {"return", "paper's NMSE"} & rows["LAPO"].keys()


def test_no_runs_to_show_is_one_line(tmp_path, capsys):
    write_run(tmp_path, "lapo", "push", "quick", 1, 0.9)
    with pytest.raises(UserError, match="no finished runs of these tasks without --quick"):
        printed_table(capsys, tmp_path, "push")
    with pytest.raises(UserError, match="--table does not wait for --slurm"):
        printed_table(capsys, tmp_path, "push", slurm=[])


@pytest.mark.parametrize(("env", "samples"), [("cheetah-run", (20_480, 9600)), ("door-open", (7680, 6400))])
def test_quick_runs_see_equally_many_samples(env, samples):
    for script in ("lapo", "laom_labels", "laof", "lapo_slots", "masklam"):
        args = importlib.import_module(script).defaults(env, quick=True)
        assert (args.lam_updates * args.batch_size, args.policy_updates * args.batch_size) == samples, script
    args = idm.defaults(env, quick=True)
    assert (args.idm_updates * args.batch_size, args.policy_updates * args.batch_size) == samples
