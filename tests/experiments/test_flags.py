"""Each flag of reproduce.py reaches the steps that take it, and no others."""

import re
from pathlib import Path

import pytest

import reproduce
from common.cli import UserError

MINE = """
from __future__ import annotations
from dataclasses import dataclass
from typing import Annotated
import masklam, tyro

@dataclass
class Args(masklam.Args):
    beta: Annotated[float, tyro.conf.arg(aliases=["--weight"])] = 0.0
    action_noise: float = 0.0

if __name__ == "__main__":
    raise SystemExit("the plan must not run it")
"""


@pytest.fixture
def plan(tmp_path, monkeypatch, capsys):
    """Gives a plan's command for each script."""
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(MINE)

    def commands(flags: str) -> dict[str, str]:
        words = f"main-table --env push --seeds 1 --dry-run {flags}".split()
        reproduce.main(*reproduce.parse(words))
        return dict(re.findall(r"python (?:-m )?(\w+)([^&\n]*)", capsys.readouterr().out))

    return commands


@pytest.mark.parametrize(
    ("flag", "takers"),
    [
        ("--beta 1", "mine"),
        ("--weight=1", "mine"),
        ("--action-noise 0.7", "mine"),
        ("--seed 9", "mine masklam"),
        ("--compile", "mine masklam"),
        ("--davis-dir clips", "make_dataset"),
        ("--image-size 96", "make_dataset"),
        ("--checkpoint sam.pt", "make_masks"),
        ("--device cpu", "make_masks mine masklam"),
    ],
)
def test_a_flag_reaches_the_steps_that_take_it(flag, takers, plan):
    commands = plan(f"--laptop --methods mine MaskLAM@SAM-distilled {flag}")
    assert [script for script, command in commands.items() if flag in command] == takers.split()


def test_masks_are_made_for_the_source_that_a_run_ends_up_with(plan):
    assert "--student" in plan("--laptop --methods mine --mask-source sam")["make_masks"]
    assert "--distill" in plan("--quick --methods mine --mask_source=gt+sam")["make_masks"]
    assert "push --compile --render" in plan("--methods mine --mask-source sam --compile")["make_masks"]
    assert "make_masks" not in plan("--methods MaskLAM@SAM --mask-source gt")


@pytest.mark.parametrize("flag", ["--betta", "--distill"])
def test_a_flag_that_no_step_takes_is_refused(flag, plan):
    with pytest.raises(UserError, match=f"{flag} is no flag of mine.py"):
        plan(f"--methods mine {flag}")


def test_a_script_without_the_preset_does_not_run_at_full_size(plan):
    Path("mine.py").write_text(MINE.replace("(masklam.Args)", ""))
    with pytest.raises(UserError, match=r"--laptop is no flag of mine\.py"):
        plan("--laptop --methods mine LAPO")


def test_a_flag_for_data_that_exists_is_reported(data_dir, capsys):
    reproduce.main(reproduce.Args("main-table", ["planted"], ["LAPO"], data_dir=data_dir), ["--num-videos", "9"])
    assert "--num-videos 9 has no effect" in capsys.readouterr().err


@pytest.mark.parametrize("typed", ["--seeds 2 3", "--seeds=2 3", "--jobs 1 2", "--runs-dir my runs"])
def test_a_second_value_does_not_become_a_label_budget(typed, plan):
    with pytest.raises(UserError, match=f"^{typed}: this flag takes one value"):
        plan(f"--methods LAPO --num-labels 500 {typed}")


def test_the_experiment_and_the_scripts_lists_may_follow_a_single_value():
    args, further = reproduce.parse(["--seeds", "2", "clean", "--jobs=1", "--num-labels", "500", "1000"])
    assert (args.experiment, args.seeds, args.jobs, further) == ("clean", 2, 1, ["--num-labels", "500", "1000"])
