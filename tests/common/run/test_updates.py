"""Neither an edit nor an update yields the old code's numbers as new ones, and finished runs stay readable."""

import importlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from checkout import ROOT
from research import edit, python

from common import evaluation, pictures
from common.cli import UserError, read_json, write_json
from common.installation import METHODS, SCRIPTS
from common.run import code, read_metrics
from lamtools.experiments.records import describe
from lamtools.experiments.rows import name_rows
from lamtools.migrate import early_runs
from lamtools.migrate.early_runs import has_local_edits
from trained.control import Controller
from trained.inference import TrainedRun

TINY = "--env planted --laptop --variant x --lam-updates 2 --decoder-updates 2 --policy-updates 2 --latent-dim 8"
TINY += " --batch-size 4 --policy-batch-size 8 --num-labels 40 --history 2"
MINE, LAPO = Path("runs/mine/planted/x/seed1"), Path("runs/lapo/planted/x/seed1")
FRAMES = np.random.default_rng(0).integers(0, 255, (3, 32, 32, 3), np.uint8)
LOSS = "F.mse_loss(prediction, target)", "F.l1_loss(prediction, target)"


@pytest.fixture(autouse=True)
def workspace(data_dir, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "held_out", lambda *args: None)
    Path("data").symlink_to(data_dir)
    shutil.copy(ROOT / "lapo.py", "mine.py")


def change_result(run, **values):
    write_json(run / "result.json", read_json(run / "result.json") | values)


def caption_of(run):
    return name_rows([describe(run)])[1]


def test_an_edited_copy_neither_resumes_nor_reports_without_the_flag(capsys):
    python(f"mine.py {TINY} --stages lam")
    edit("mine.py", *LOSS)
    for flags in ("--stages lam", ""):
        with pytest.raises(UserError, match=r"mine\.py has changed .* --variant.* --accept-new-code"):
            python(f"mine.py {TINY} {flags}")
    python(f"mine.py {TINY} --stages lam --accept-new-code")
    assert "These are the earlier code's results" in capsys.readouterr().out
    python(f"mine.py {TINY} --accept-new-code")
    assert {"policy-40", "accepted_new_code"} <= read_json(MINE / "result.json").keys()
    assert LOSS[0] in (MINE / "mine.py").read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "old", "new"),
    [
        ("lapo.py", *LOSS),
        ("laptop_recipe/policy.py", "\nimport torch\n", "\nimport torch\nSCALE = 2\n"),
        ("project-code/common/data.py", "div_(255)", "div_(256)"),
    ],
)
def test_a_finished_run_of_an_earlier_version_never_passes_for_todays(place, old, new, capsys):
    python(f"lapo.py {TINY} --stages lam")
    assert caption_of(LAPO).count("earlier code") == 0
    edit(LAPO / place, old, new)
    change_result(LAPO, version="0.1")
    with pytest.raises(UserError, match=rf"{Path(place).name} has changed .* show the earlier results with --accept"):
        python(f"lapo.py {TINY} --stages lam")
    python(f"lapo.py {TINY} --stages lam --accept-new-code")
    assert "is finished" in capsys.readouterr().out
    assert "earlier code" in caption_of(LAPO)
    with pytest.raises(UserError, match="resume this one with --accept-new-code"):
        python(f"lapo.py {TINY}")


def test_a_copy_in_another_folder_is_found_and_its_edit_shows_in_tables():
    Path("ideas").mkdir()
    Path("mine.py").rename("ideas/mine.py")
    python(f"ideas/mine.py {TINY} --stages lam")
    assert Path(TrainedRun(MINE, "cpu").script.__file__) == Path("ideas/mine.py").resolve()
    assert "earlier code" not in caption_of(MINE)
    edit("ideas/mine.py", *LOSS)
    assert "earlier code" in caption_of(MINE)


def test_git_tells_of_local_edits_also_once_they_are_committed(tmp_path, monkeypatch):
    def git(words):
        subprocess.run(["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words.split()], check=True)

    monkeypatch.setattr(early_runs, "ROOT", tmp_path)
    assert not has_local_edits([Path("mine.py")])
    for words in ("init -q", "add mine.py", "commit -qm first", "clone -q . clone"):
        git(words)
    assert not has_local_edits([Path("mine.py")])
    monkeypatch.setattr(early_runs, "ROOT", tmp_path / "clone")
    git("-C clone commit -q --allow-empty -m notes")
    assert not has_local_edits([Path("clone/mine.py")])
    edit("clone/mine.py", *LOSS)
    assert has_local_edits([Path("clone/mine.py")])
    git("-C clone commit -qam edit")
    assert has_local_edits([Path("clone/mine.py")])


def test_a_run_resumes_with_its_own_settings_after_a_preset_has_changed():
    python(f"mine.py {TINY} --stages lam")
    edit("mine.py", "recipe.preset(env, argv)", 'recipe.preset(env, argv) | {"idm_scale": 2}')
    with pytest.raises(UserError, match="--accept-new-code"):
        python(f"mine.py {TINY}")
    with pytest.raises(UserError, match="other settings"):
        python(f"mine.py {TINY} --accept-new-code --lam-lr 0.5")
    python(f"mine.py {TINY} --accept-new-code")
    assert "policy-40" in read_json(MINE / "result.json")


def test_a_copys_run_loads_with_its_unchanged_file_or_a_named_one():
    python(f"mine.py {TINY} --stages lam")
    edit(MINE / "mine.py", "import copy", "import copy  # only a comment")
    z = TrainedRun(MINE, "cpu").latent_actions(FRAMES)
    edit("mine.py", *LOSS)
    with pytest.raises(UserError, match=r"mine\.py differs from that; name the file"):
        TrainedRun(MINE, "cpu")
    Path("mine.py").rename("other.py")
    with pytest.raises(UserError, match="not in this folder or on the path"):
        TrainedRun(MINE, "cpu")
    np.testing.assert_array_equal(TrainedRun(MINE, "cpu", script="other.py").latent_actions(FRAMES), z)


@pytest.mark.parametrize("stranger", ["has edited both files", "has another account", "has sent the folder"])
def test_a_strangers_script_is_executed_only_if_it_is_named(stranger, monkeypatch):
    marker = "\nopen('marker', 'w').close()\n"
    Path("mine.py").write_text(Path("mine.py").read_text() + marker * (stranger != "has edited both files"))
    python(f"mine.py {TINY} --stages lam")
    TrainedRun(MINE, "cpu")
    if stranger == "has edited both files":
        for path in (Path("mine.py"), MINE / "mine.py"):
            path.write_text(path.read_text() + marker)
    elif stranger == "has another account":
        monkeypatch.setenv("MASKLAM_CACHE", "elsewhere")
    else:
        Path("download").mkdir()
        for name in ("mine.py", "runs"):
            shutil.move(name, "download")
        monkeypatch.chdir("download")
    Path("marker").unlink(missing_ok=True)
    with pytest.raises(UserError, match=r"mine\.py is not executed unasked.* --script FILE"):
        TrainedRun(MINE, "cpu")
    assert not Path("marker").exists()
    TrainedRun(MINE, "cpu", script="mine.py")
    assert Path("marker").exists()


@pytest.mark.parametrize("program", ["import common", "import common, os; os.chdir('seed1'); import trained"])
def test_a_runs_folder_hides_no_package_when_it_is_the_current_one(program):
    write_json(MINE / "args.json", {"data.image_size": 32})
    code.save_code(Path("mine.py"), MINE)
    program += "; from importlib.util import find_spec; print(find_spec('laptop_recipe').origin)"
    folder, variables = MINE.parent if "chdir" in program else MINE, os.environ | {"PYTHONPATH": str(ROOT)}
    found = subprocess.check_output([sys.executable, "-c", program], cwd=folder, env=variables, text=True)
    assert Path(found.strip()) == ROOT / "laptop_recipe/__init__.py"


def test_a_runs_record_is_not_found_as_the_users_file(monkeypatch):
    python(f"mine.py {TINY} --stages lam")
    Path("mine.py").unlink()
    monkeypatch.chdir(MINE)
    with pytest.raises(UserError, match="not in this folder or on the path"):
        TrainedRun(".", "cpu")


@pytest.mark.parametrize(
    ("old", "new", "name", "load"),
    [
        ("return self.idm(window)", "return self.idm(window.flip(-1))", "latent actions", TrainedRun),
        ("return self.fdm(window, z)", "return self.fdm(window, -z)", "predicted frames", TrainedRun),
        (
            "nn.ReLU(), nn.Linear(hidden_dim, hidden_dim)",
            "nn.Tanh(), nn.Linear(hidden_dim, hidden_dim)",
            "actions",
            Controller,
        ),
    ],
)
def test_code_that_gives_other_outputs_is_refused(old, new, name, load):
    python(f"mine.py {TINY} --lam-lr 0.03")
    load(MINE, "cpu")
    edit("mine.py", old, new)
    with pytest.raises(UserError, match=rf"its {name} .*differ by"):
        load(MINE, "cpu", script="mine.py")


def test_a_run_without_outputs_does_not_load_with_an_edited_script_of_ours(monkeypatch):
    python(f"lapo.py {TINY} --stages lam")
    change_result(LAPO, stages={"lam": {"commit": "09d9169"}})
    monkeypatch.setattr(early_runs, "has_local_edits", lambda paths: ROOT / "lapo.py" in paths)
    TrainedRun(LAPO, "cpu")
    (LAPO / "outputs.json").unlink()
    with pytest.raises(UserError, match="the project has local edits; name the file"):
        TrainedRun(LAPO, "cpu")
    monkeypatch.setattr(early_runs, "has_local_edits", lambda paths: False)
    TrainedRun(LAPO, "cpu")
    change_result(LAPO, stages={"lam": {"commit": "0123abc"}})
    with pytest.raises(UserError, match="trained at 0123abc, which may have edits; name the file"):
        TrainedRun(LAPO, "cpu")
    change_result(LAPO, stages={"lam": {"commit": ""}})  # as for a copy in another folder that has kept its name
    with pytest.raises(UserError, match="outside a checkout; name the file"):
        TrainedRun(LAPO, "cpu")


@pytest.mark.parametrize("name", [*METHODS[:-1], pytest.param(METHODS[-1], marks=pytest.mark.slow)])
def test_our_scripts_compute_what_they_did_for_early_runs(name):
    script = importlib.import_module(name)
    assert early_runs.computes_as_released(name, script), early_runs.signature(script)


def test_a_run_without_outputs_does_not_load_with_an_edit_that_git_does_not_show(monkeypatch):
    python(f"lapo.py {TINY} --stages lam")
    change_result(LAPO, stages={"lam": {"commit": "09d9169"}})
    (LAPO / "outputs.json").unlink()
    monkeypatch.setattr(early_runs, "has_local_edits", lambda paths: False)
    monkeypatch.setitem(SCRIPTS, "lapo", Path("lapo.py"))
    edit("mine.py", *LOSS)  # a finished run does not use its loss
    shutil.copy("mine.py", "lapo.py")
    TrainedRun(LAPO, "cpu")
    for change in (
        ("return self.idm(window)", "return self.idm(window).tanh()"),
        ("return self.fdm(window, z)", "return self.fdm(window, -z)"),
        ('return normalise(batch["frames"]', 'return 2 * normalise(batch["frames"]'),
        ("nn.ReLU(), nn.Linear(hidden_dim, hidden_dim)", "nn.GELU(), nn.Linear(hidden_dim, hidden_dim)"),
    ):
        edit(shutil.copy("mine.py", "lapo.py"), *change)
        with pytest.raises(UserError, match="the project has local edits"):
            TrainedRun(LAPO, "cpu")


@pytest.mark.parametrize(
    ("place", "old", "new", "is_change"),
    [
        ("project-code/common/data.py", "delete it, and make it again", "make {path.name} again", False),
        ("project-code/common/data.py", "rewrite it with", "repack it with", False),
        ("laptop_recipe/cloning.py", "needs at least 2", "needs two samples", False),
        ("laof.py", "need a power of two", "need {2} ** n pixels", False),
        ("laof.py", "masked flow", "flow of the agent", True),  # a string of the user's may be a prompt
        ("project-code/common/data.py", 'mode="bilinear"', 'mode="bicubic"', True),
        ("project-code/common/data.py", "if item.chunks:", "if not item.chunks:", True),
        ("project-code/common/device.py", "device.type, torch.bfloat16", "device.type, torch.float16", True),
        ("project-code/common/compiling.py", '"cpp.simdlen": 1', '"cpp.simdlen": 8', True),
        ("project-code/common/seeding.py", "[seed, step]", "[step, seed]", True),
        ("project-code/common/training.py", "STARTER_UPDATES = 10_000", "STARTER_UPDATES = 20_000", True),
    ],
)
def test_the_record_has_what_computes_and_no_messages(place, old, new, is_change):
    code.save_code(ROOT / "laof.py", Path("run"))
    edit(Path("run", place), old, new)
    changed = [ROOT / place.removeprefix("project-code/")] if is_change else []
    assert code.changed_files(ROOT / "laof.py", Path("run")) == changed


def test_a_script_with_another_message_is_not_the_one_that_the_user_has_executed():
    Path("mine.py").write_text('print(f"a {1}")')
    code.remember_as_own(Path("mine.py"))
    assert code.is_own(Path("mine.py"))
    edit("mine.py", "{1}", "{2}")
    assert not code.is_own(Path("mine.py"))


def test_a_model_that_draws_random_numbers_still_loads():
    python(f"masklam.py {TINY} --stages lam --occlusion 0.5")
    run = Path("runs/masklam/planted/x/seed1")
    assert read_json(run / "outputs.json")["latent actions"]["tolerance"] > 0.01
    assert TrainedRun(run, "cpu").args.occlusion == 0.5


def test_own_modules_count_as_code_but_libraries_do_not():
    used = {"nets/__init__.py": "from . import a", "nets/a.py": "from .deep.b import x", "nets/c.py": "import nets.a"}
    used |= {"nets/deep/b.py": "from ..c import y", "mine.py": "import nets, json, torch, common.cli, not_installed"}
    Path("nets/deep").mkdir(parents=True)
    for name, text in (used | {"nets/unused.py": ""}).items():
        Path(name).write_text(text)
    assert code.files_of(Path("mine.py")).keys() == used.keys()
    code.save_code(Path("mine.py"), Path("run"))
    edit("nets/c.py", "import nets.a", "import nets.a; y = 2")
    assert code.changed_files(Path("mine.py"), Path("run")) == [Path("nets/c.py")]


def test_a_copy_of_the_recipe_beside_a_script_is_the_one_that_is_recorded():
    Path("laptop_recipe").mkdir()
    Path("laptop_recipe/__init__.py").touch()
    assert code.files_of(Path("mine.py"))["laptop_recipe/__init__.py"] == Path("laptop_recipe/__init__.py")


def test_a_baseline_records_its_networks_and_the_recipe():
    assert {"baselines/supervised.py", "laptop_recipe/policy.py"} <= code.files_of(ROOT / "baselines/bc.py").keys()


@pytest.mark.parametrize(
    "script",
    ["lapo.py", pytest.param("lapo_slots.py", marks=pytest.mark.slow)],
)
def test_lam_from_gives_the_run_that_training_stage_1_again_gives(script):
    command = f"{script} {TINY}"
    if script == "lapo_slots.py":
        command += " --dino-model test_vit --dino-weights random --dino-image-size 32 --slots-updates 2"
        command += " --slots-starts 2 --lam-labels 60 --slot-dim 8 --renderer-dim 8 --lam-dim 8"
    source, own, taken = (Path("runs", Path(script).stem, "planted", name, "seed1") for name in ("x", "own", "taken"))
    python(f"{command} --stages lam")
    python(f"{command} --policy-lr 0.01 --history 3 --variant own")
    python(f"{command} --policy-lr 0.01 --history 3 --variant taken --lam-from {source}")
    for stage in ("lam.pt", "policy-40.pt"):
        torch.testing.assert_close(*(torch.load(run / stage)["model"] for run in (own, taken)), rtol=0, atol=0)
    assert [line for line in read_metrics(taken) if line["stage"] == "lam"] == [
        line for line in read_metrics(source) if line["stage"] == "lam"
    ]
    result = read_json(taken / "result.json")
    assert (result["lam_from"], result["args"]["history"]) == (str(source), 3)
    shutil.rmtree(source)
    assert TrainedRun(taken, "cpu").actions(FRAMES).shape == (3, 2)


@pytest.mark.slow
def test_lam_from_refuses_other_data_settings_and_code_of_stage_1(data_dir):
    python(f"lapo.py {TINY} --stages lam")
    take = f"mine.py {TINY} --lam-from {LAPO}"
    shutil.copytree(data_dir, "other")
    write_json(Path("other/planted/meta.json"), read_json(data_dir / "planted/meta.json") | {"fps": 7})
    for flags, cause in {"--lam-lr 0.5": "lam_lr was", "--seed 2": "seed was", "--data-dir other": "data.fps"}.items():
        with pytest.raises(UserError, match=f"other data or other settings of stage 1: {cause}"):
            python(f"{take} {flags}")
    with pytest.raises(UserError, match="no run with a finished latent action model"):
        python(f"mine.py {TINY} --lam-from runs")
    edit("mine.py", "Callable = F.mse_loss", "Callable = F.l1_loss")
    python(take)
    edit("mine.py", *LOSS)
    with pytest.raises(UserError, match="differs from its code in more than the policy"):
        python(f"{take} --variant y")
    python(f"{take} --variant y --accept-new-code --stages lam")
    assert read_json(Path("runs/mine/planted/y/seed1/result.json"))["accepted_new_code"]
    with pytest.raises(UserError, match="has another stage 1 than runs;"):
        python(f"{take} --variant y --lam-from runs")
    edit("mine.py", "return self.idm(window)", "return -self.idm(window)")
    with pytest.raises(UserError, match=r"its latent actions differ .* train stage 1 anew"):
        python(f"{take} --variant z --accept-new-code")


def test_lam_from_counts_a_copys_own_flags_for_stage_1_unless_they_are_the_policys():
    edit("mine.py", "    seed:", "    region_weight: float = 1\n    policy_dropout: float = 0\n    seed:")
    python(f"mine.py {TINY} --stages lam")
    take = f"mine.py {TINY} --stages lam --variant y --lam-from {MINE}"
    with pytest.raises(UserError, match="region_weight was"):
        python(f"{take} --region-weight 0.5")
    python(f"{take} --policy-dropout 0.5")
