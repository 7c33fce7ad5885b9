"""reproduce.py defaults: the scripts' plain commands, and their table."""

import sys
from pathlib import Path

import pytest

import reproduce
from common.cli import UserError, write_json
from common.tasks import TASKS


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def printed(capsys, **flags):
    reproduce.main(reproduce.Args("defaults", laptop=True, **flags), [])
    return capsys.readouterr().out.splitlines()


def write_run(script, seed, results, env="push", more="", backgrounds="synthetic"):
    args = {"env": env, "seed": seed, "quick": False, "laptop": True, "distractors": True, "variant": ""}
    args |= {"mask_source": "sam", "lam_lr": 1}
    difference = f"laptop_mask-source=sam{more}"
    folder = Path("runs", script, env, difference, f"seed{seed}")
    write_json(folder / "result.json", {"script": script, "difference": difference, "args": args} | results)
    write_json(folder / "args.json", {"data.backgrounds": backgrounds, "data.sam masks": {"distilled": True}})
    (folder / "metrics.jsonl").touch()


def test_no_command_has_a_flag_that_a_user_would_not_type(capsys):
    lines = printed(capsys, dry_run=True)
    assert len(set(lines)) == 4 + 7 * 4 * 3
    data, masks = lines[2].split(" && ")
    assert data.endswith(" --env push --laptop --backgrounds synthetic")
    assert masks.endswith(" --env push --distill --render distractor")
    assert {line.partition(" --env ")[2] for line in lines[4:]} == {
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
    rows = [line.split("|")[1:-1] for line in printed(capsys, table=True) if line.startswith("| ")]
    assert [[cell.strip() for cell in row] for row in rows[1:]] == [
        ["hopper-hop", "BC", "4,000", "1", "", "0.25"],
        ["", "IDM", "4,000", "1", "0.700", "0.25"],
        ["push", "MaskLAM", "2,000", "3", "0.200 ± 0.248", "0.40 ± 0.50"],
        ["", "MaskLAM (lam-lr=1)", "2,000", "1", "0.300", "0.60"],
        ["", "mine", "2,000", "1", "0.300", "0.60"],
    ]
    with pytest.raises(UserError, match="no finished runs of the defaults"):
        printed(capsys, table=True, env=["reach"])
