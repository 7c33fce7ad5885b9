"""The commands that reproduce.py plans, and what it refuses before any work."""

import importlib
import re
import shlex
import shutil
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tyro
from checkout import ROOT

import reproduce
from common.cli import UserError, read_json, write_arrays, write_json
from common.run.settings import difference
from lamtools.experiments import label_budget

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


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(MINE)


def plan(words: str) -> list[str]:
    """The commands of a command line, each beginning with its module."""
    commands = reproduce.make_plan(*reproduce.parse(shlex.split(words))).commands()
    return [re.sub(r"^python (-m )?(\S*/)?([\w.]+?)(\.py)? ", r"\3 ", command) for command in commands]


def write_dataset(folder, masks=(), **meta):
    meta = {
        "renders": ["clean", "distractor"],
        "image_size": 8,
        "action_dim": 0,
        "shards": {"train": 1, "test": 1},
    } | meta
    write_json(Path(folder, "meta.json"), meta)
    frames = {f"{render}/observation": np.zeros((2, 8, 8, 3), np.uint8) for render in meta["renders"]}
    for split in meta["shards"]:
        write_arrays(Path(folder, split, "00000.h5"), frames | {"episode_start": np.array([0, 2])})
        for name in masks:
            write_arrays(Path(folder, split, f"00000.{name}.h5"), {"distractor/mask": np.zeros((2, 8), np.uint8)})


@pytest.mark.parametrize(
    "experiments", ["all", "all --laptop", "defaults suites claims --laptop", "benchmark --laptop", "grid --laptop"]
)
def test_the_scripts_accept_every_command_and_each_has_a_folder_of_its_own(experiments):
    folders = []
    for command in plan(f"{experiments} --env push --seeds 1"):
        name, *words = shlex.split(command.partition(" && ")[0])
        if not name.startswith(("make_", "trained.")):
            module = importlib.import_module(name)
            default = module.defaults("push", False, "--laptop" in words)
            args = tyro.cli(module.Args, default=default, args=words)
            folders.append((name, args.variant or difference(args, default)))
    assert len(folders) == len(set(folders)) > 5


def test_the_papers_table_1_and_its_cost(capsys):
    reproduce.main(*reproduce.parse(["main-table", "clean"]))
    out, err = capsys.readouterr()
    assert out.count("--seed") == 504 and out.count("--no-distractors") == 252
    assert re.match(r"Runs: 504\. .* 6,454 A100-hours .* 443 for SAM's masks.* 2,210.0 GB", err.splitlines()[-1])


def test_a_shared_run_goes_as_far_as_any_experiment_needs():
    (lapo,) = [each for each in plan("all --env push --seeds 1") if re.match("lapo (?!.*no-distr)", each)]
    assert "--num-labels 2000 4000" in lapo and "--stages" not in lapo
    commands = plan("defaults claims --laptop --env push --seeds 1")
    assert "masklam --env push --seed 1 --mask-source sam --num-labels 750 2000 --laptop" in commands
    assert "laof --env push --seed 1 --mask-source sam --laptop" in commands


def test_our_main_table_has_the_commands_that_a_user_would_type():
    assert plan("defaults --laptop --env push --seeds 1 --methods mine 'w/o all masking' BC") == [
        "make_dataset --env push --laptop --backgrounds synthetic",
        "make_masks --env push --distill --render distractor",
        "mine --env push --seed 1 --mask-source sam --laptop",
        "masklam --env push --seed 1 --mask-source sam --no-loss-mask --no-mask-channel --laptop",
        "baselines.bc --env push --seed 1 --mask-source sam --laptop",
    ]


def test_the_nmse_on_the_papers_episodes_is_that_of_the_plain_commands_stage_1():
    *data, command = plan("paper-nmse --laptop --env walker-run --methods LAPO")
    assert data == plan("suites --laptop --env walker-run")[:2]
    train, probe = command.split(" && ")
    assert train == "lapo --env walker-run --seed 1 --mask-source sam --variant probed --stages lam --laptop"
    assert "evaluate.py runs/lapo/walker-run/probed/seed1 --probes" in probe

    probes = Path("runs/lapo/walker-run/probed/seed1/evaluations/probes_branches=2000_x.json")
    write_json(probes, {"command": "python evaluate.py --probes --paper-episodes 0"})
    commands = plan("paper-nmse --laptop --env walker-run --methods LAPO 'LAPO --latent-dim 64' 'mine --variant v2'")
    assert re.findall(r"walker-run/(\S+)/seed1 --probes", str(commands)) == ["probed", "probed_latent-dim_64", "v2"]


def test_the_label_budgets_share_stage_1_and_two_rows_repeat_one_budget():
    data, _, *commands = plan("label-budget --laptop --env walker-run")
    assert "--train-transitions 270000" in data and "--backgrounds synthetic" in data
    budgets = {}
    for command in commands:
        name, *words = shlex.split(command)
        module = importlib.import_module(name)
        args = tyro.cli(module.Args, default=module.defaults("walker-run", False, True), args=words)
        budgets[name, args.seed] = args.num_labels
        assert args.policy_updates == label_budget.UPDATES["policy_updates"] and args.data_dir == Path("data/labels")
    first = {(name, 1): (4000, 32000, 128000) for name in ("masklam", "lapo", "baselines.bc", "baselines.idm")}
    assert budgets == first | {(name, seed): (32000,) for name in ("masklam", "baselines.bc") for seed in (2, 3)}

    *_, own = plan("label-budget --laptop --env walker-run --seeds 2 --methods 'mine --policy-updates 5'")
    assert "--seed 2 " in own and "--lam-updates 3200" in own and "--policy-updates 5 " in own and "128000" in own


def test_a_users_script_gets_the_masks_of_the_rows_beside_it():
    def sources(methods):
        commands = plan(f"main-table --env push --seeds 1 --methods {methods}")
        return [re.search(r"--mask-source (\S+)", each)[1] for each in commands if each.startswith("mine")]

    assert sources("mine MaskLAM@SAM") == sources("mine@SAM MaskLAM@GT") == sources("mine --mask-source sam") == ["sam"]
    assert sources("mine MaskLAM@GT MaskLAM@SAM") == ["gt", "sam"]


@pytest.mark.parametrize(
    ("existing", "to_make", "sources"),
    [
        ({}, ["", " --distill --name sam-distilled"], ["sam", "sam-distilled"]),
        ({"sam": {}}, [" --distill --name sam-distilled"], ["sam", "sam-distilled"]),
        ({"sam": {"distilled": True}}, [" --name sam-tracked"], ["sam-tracked", "sam"]),
        ({"sam": {"distilled": True}, "sam-tracked": {}}, [], ["sam-tracked", "sam"]),
    ],
)
def test_tracked_and_distilled_masks_are_never_exchanged(existing, to_make, sources):
    write_dataset("d/push", masks=existing)
    for name, settings in existing.items():
        write_json(Path(f"d/push/{name}.json"), settings | {"render": "distractor"})
    planned = reproduce.make_plan(
        *reproduce.parse(
            "main-table --env push --seeds 1 --data-dir d --methods MaskLAM@SAM MaskLAM@SAM-distilled".split()
        )
    )
    text = "\n".join(planned.commands())
    assert re.findall(r"make_masks\S* --env push(.*?) --render distractor", text) == to_make
    by_row = {name.split("_")[0]: command for group in planned.groups for name, command in group.commands.items()}
    given = [re.search(r"--mask-source (\S+)", by_row[f"masklam.py@{kind}"])[1] for kind in ("SAM", "SAM-distilled")]
    assert given == sources


@pytest.mark.parametrize(
    ("begun", "finished", "experiments", "to_make"),
    [
        (None, False, "main-table clean", [" --render distractor", " --render clean"]),
        ({}, False, "main-table clean", [""]),
        ({"render": "distractor"}, True, "main-table", []),
        ({"render": "distractor"}, True, "main-table clean", [" --render clean"]),
    ],
)
def test_masks_are_made_for_the_renders_that_runs_need(begun, finished, experiments, to_make):
    write_dataset("d/push", masks=["sam"] * finished)
    if begun is not None:
        write_json(Path("d/push/sam.json"), begun)
    text = "\n".join(plan(f"{experiments} --env push --data-dir d"))
    assert re.findall(r"make_masks --env push(.*?) --data-dir", text) == to_make


@pytest.mark.parametrize(
    ("flag", "takers"),
    [
        ("--weight=1", "mine"),
        ("--action-noise 0.7", "mine"),
        ("--no-loss-mask", "mine masklam"),
        ("--num-labels 1 2", "mine masklam baselines.bc"),
        ("--davis-dir clips", "make_dataset"),
        ("--checkpoint sam.pt", "make_masks"),
        ("--device cpu", "make_masks mine masklam baselines.bc"),
        ("--runs-dir elsewhere", "mine masklam baselines.bc"),
    ],
)
def test_a_flag_reaches_the_steps_that_take_it(flag, takers):
    commands = plan(f"main-table --env push --seeds 1 --laptop --methods mine MaskLAM@SAM-distilled BC {flag}")
    assert [command.split()[0] for command in commands if flag in command] == takers.split()


def test_given_folders_are_used_even_if_they_are_the_usual_ones():
    *_, command = plan("main-table --laptop --env push --methods LAPO --runs-dir runs --data-dir data")
    assert "overnight" not in command and command.endswith("--data-dir data")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("main-table --methods LAPO --lam-update=3", "--lam-update is no flag of lapo.py; did you mean --lam-updates"),
        ("main-table --methods mine --distill", "--distill is no flag of mine.py"),
        ("main-table --methods MaskLAM@GT --mask-source sam", "MaskLAM@GT has its own masks"),
        ("main-table --methods other", "there is no other.py"),
        ("main-table --env cheetah-rum", "did you mean cheetah-run"),
        ("ablations --methods LAPO", "needs --no-loss-mask, which lapo.py does not have"),
        ("defaults", "add --laptop"),
        ("paper-nmse --laptop --methods BC", "no latent actions"),
        ("defaults --laptop --backgrounds davis", "has its preset.s, synthetic"),
        ("defaults benchmark --laptop", "different datasets"),
        ("claims --laptop --env reach", "tested on cheetah-run and push"),
        ("grid --laptop --methods DINOv2", "has no grid"),
    ],
)
def test_mistakes_show_before_any_work(words, message):
    with pytest.raises(UserError, match=message):
        plan(words)


def test_a_second_value_does_not_become_a_label_budget():
    with pytest.raises(SystemExit):
        plan("main-table --methods LAPO --num-labels 500 --seeds 2 3")


def test_a_script_without_the_preset_does_not_run_at_full_size():
    Path("mine.py").write_text(MINE.replace("(masklam.Args)", ""))
    with pytest.raises(UserError, match=r"--laptop is no flag of mine\.py"):
        plan("defaults --laptop --methods mine LAPO")


def test_nothing_is_rendered_beside_the_authors_data():
    write_dataset("theirs/push", distractor="low")
    assert not [each for each in plan("main-table --env push --methods LAPO --data-dir theirs") if "make_" in each]
    for folder in ("theirs", "data/authors"):
        with pytest.raises(UserError, match=f"import_data.* authors reach --data-dir {folder}"):
            plan(f"main-table --env reach --data-dir {folder}")


def test_other_data_than_the_plans_is_named(capsys):
    write_dataset("d/push", renders=["distractor"], quick=True)
    plan("ablations --env push --data-dir d --num-videos 9")
    assert re.search(r"d/push, a --quick dataset.*\n.*--num-videos 9 has no effect", capsys.readouterr().err)
    with pytest.raises(UserError, match="d/push has no clean frames"):
        plan("clean --quick --env push --data-dir d")
    write_json(Path("d/push/meta.json"), read_json(Path("d/push/meta.json")) | {"quick": False, "laptop": True})
    with pytest.raises(UserError, match="runs on it take that preset"):
        plan("ablations --env push --data-dir d")


def test_the_disk_must_hold_all_datasets(monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=2e12))
    with pytest.raises(UserError, match=r"need 2,210.0 GB, 2,000.0 GB are free"):
        reproduce.main(*reproduce.parse(["main-table", "--slurm"]))
    assert not Path("runs").exists()


def test_a_copy_of_a_method_gets_its_point_of_the_grid_and_probes_until_it_has_them():
    shutil.copy(ROOT / "lapo.py", "other.py")
    words = "benchmark --laptop --env hopper-hop --seeds 1 --methods mine MaskLAM other LAPO"
    mine, masklam, other, lapo = (re.sub(r"^\S+|--variant \S+| && .*", "", each) for each in plan(words)[-4:])
    assert mine == masklam != other == lapo and "--lam-lr 0.001 --lam-weight-decay 0.03" in mine
    run = re.search(r"evaluate\S* (\S+) --probes", plan(words)[-1])[1]
    write_json(Path(run, "evaluations/probes_branches=2000_x.json"), {"command": "python evaluate.py --probes"})
    assert "&&" not in plan(words)[-1]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["main-table", "--seed", "4"], "--seeds N"),
        (["main-table", "--methods", ""], "a row is empty"),
        (["main-table", "--variant", "v"], "2 different runs of masklam.py"),
        (["latent-dim", "--variant", "v"], "12 different runs of masklam.py"),
    ],
)
def test_a_plan_whose_runs_would_collide_or_have_no_script_is_refused(words, message):
    with pytest.raises(UserError, match=message):
        reproduce.make_plan(*reproduce.parse([*words, "--env", "cheetah-run"]))
