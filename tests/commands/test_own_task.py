"""docs/tasks.md: from a user's expert and environment to a score. All sizes are tiny."""

import gc
import re
import sys
from pathlib import Path
from types import SimpleNamespace

import gymnasium
import numpy as np
import own_tasks
import pytest
import research
from checkout import ROOT

import make_dataset
import make_masks
from common import evaluation, missing_data
from common.cli import UserError, read_json
from common.data import Dataset
from common.evaluation import normalised
from common.run.closing import closing_lines
from common.sim.envs import make_env
from common.sim.experts import expert_for
from lamtools.segmentation.student import Student, save_student
from make_dataset import play
from trained.control import Controller
from trained.scoring import Scorer

PAGE = (ROOT / "docs/tasks.md").read_text()
POLICY, BASELINES = re.findall(r"```py\w*\n(.*?)```", PAGE, re.DOTALL)
MAKE, TRAIN, FETCH = re.findall(r"^python (.*)", PAGE, re.MULTILINE)
SMALL = "--num-videos 1 --image-size 32 --episode-length 10 --train-transitions 60 --test-transitions 20 "
SMALL += "--shard-transitions 30 --workers 1"
TINY = "--decoder-updates 1 --lam-updates 1 --policy-updates 1 --batch-size 4 --latent-dim 4 --probe-size 5 "
TINY += "--eval-episodes 2 --eval-envs 2 --num-labels 20"
MY_ENV = """
import gymnasium
from gymnasium.envs.mujoco.inverted_pendulum_v5 import InvertedPendulumEnv

open("imported", "w").close()


class Pole(InvertedPendulumEnv):
    def step(self, action):
        *outcome, _ = super().step(action)
        return *outcome, {"is_success": self.data.qpos[0] > 0.02}


gymnasium.register("lab/Pole-v0", "my_env:Pole", max_episode_steps=30)
"""


def python(command):
    gc.collect()  # a refused run's lock
    make_dataset.make_player.cache_clear()  # as in a new process
    research.python(command)


def make(flags):
    python(f"make_dataset.py --laptop {SMALL} {flags}")


def only_run(script="masklam"):
    (path,) = Path("runs", script).rglob("result.json")
    return path.parent, read_json(path)


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    """An empty folder with the manual's policy. A random segmenter stands in for distillation."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("my_policy.py").write_text(POLICY)
    save_student(Student(32), Path("student.pt"))

    def distill(script, folder, *flags):
        assert script == "make_masks.py" and "--distill" in flags
        make_masks.main(make_masks.parse_args(["--env", folder.name, "--student", "student.pt", "--device", "cpu"]))
        return True

    monkeypatch.setattr(missing_data, "run_script", distill)
    yield
    for name in ("lab/Pole-v0", "Mine-v0"):
        gymnasium.registry.pop(name, None)


@pytest.mark.slow
def test_the_manuals_two_commands_give_a_score_without_the_expert(capsys):
    python(f"{MAKE} {SMALL}")
    assert "--agent: cart (objects: none); --camera: fixed" in capsys.readouterr().out
    Path("my_policy.py").write_text("raise AssertionError")
    python(f"{TRAIN} {TINY}")
    folder, result = only_run()
    policy, test_set = result["policy-20"], Dataset("data", "cartpole-swingup", "test")
    assert policy["normalised_data"] == pytest.approx(policy["return"] / (test_set.load("reward").sum() / 2))
    assert policy["normalised_paper"] is None and "success_rate" not in policy
    assert re.search(r"of the dataset's expert; zero actions get \d+ \(.*; random actions get", capsys.readouterr().out)
    floor = test_set.meta["baselines"]["random_actions"]["return"] / (test_set.load("reward").sum() / 2)
    assert policy["random_actions_normalised_data"] == pytest.approx(floor)
    assert result["args"]["laptop"] and result["args"]["pretrain_encoder"] and not result["args"]["policy_mask"]

    python(f"evaluate.py {folder} --probes")
    python("make_figures.py")
    rows = {line.split()[1]: line for line in capsys.readouterr().out.splitlines() if line.startswith("| ")}
    assert f" {policy['normalised_data']:.2f} " in rows["MaskLAM"] and f" {floor:.2f} " in rows["random"]


def test_the_manuals_policy_swings_the_pole_up():
    env = make_env("cartpole-swingup", renders=())
    assert play(env, expert_for(env, "my_policy.py"), seed=0)["reward"].sum() > 700


@pytest.mark.slow
def test_a_policy_like_those_of_stable_baselines_gets_the_dict_of_fetch(monkeypatch):
    model = SimpleNamespace(predict=lambda state, deterministic: (np.append(state["achieved_goal"], 0), None))
    monkeypatch.setitem(
        sys.modules, "stable_baselines3", SimpleNamespace(SAC=SimpleNamespace(load=lambda *_, **__: model))
    )
    Path("sac.py").write_text(BASELINES)
    python(f"{FETCH.replace('random', 'sac.py')} {SMALL}")
    item = Dataset(
        "data", "FetchPush-v4", "train", fields=["state", "action", "reward", "masks"], mask_source="object"
    )[3]
    np.testing.assert_array_equal(item["action"][:3], item["state"][:3].clip(-1, 1))
    assert item["reward"] in (0, -1) and item["masks"].any()


@pytest.mark.slow
def test_only_the_same_expert_resumes_and_only_if_the_command_names_it():
    make("--env cartpole-swingup --expert my_policy.py")
    shard = Path("data/cartpole-swingup/train/00001.h5")
    before = shard.read_bytes()
    shard.unlink()
    with pytest.raises(UserError, match=r"Resume it with .*--expert my_policy\.py"):
        make("--env cartpole-swingup")
    Path("elsewhere").mkdir()
    Path("my_policy.py").rename("elsewhere/my_policy.py")
    Path("my_policy.py").write_text(POLICY.replace("0.4 * x", "0.8 * x"))
    causes = {"--expert my_policy.py": r"my_policy\.py no longer gives .* action is", "--expert random": "expert was"}
    for flags, cause in causes.items():
        with pytest.raises(UserError, match=cause):
            make(f"--env cartpole-swingup {flags}")
    with pytest.raises(UserError, match="files are missing"):
        python(f"{TRAIN} {TINY}")
    Path("elsewhere/my_policy.py").write_text(f"# A comment changes nothing.\n{POLICY}")
    make("--env cartpole-swingup --expert elsewhere/my_policy.py")
    assert shard.read_bytes() == before


@pytest.mark.slow
def test_random_actions_and_the_choices_of_a_begun_dataset_are_repeated():
    make("--env Hopper-v5 --expert random --agent leg --camera 0 0 1 3 90 0 --episode-length 50")
    shard = Path("data/Hopper-v5/train/00001.h5")
    before = shard.read_bytes()
    shard.unlink()
    make("--env Hopper-v5 --episode-length 50")
    dataset = Dataset("data", "Hopper-v5", "train")
    assert shard.read_bytes() == before and dataset.rows["action"][dataset.transitions].std() > 0.4
    assert np.diff(dataset.episode_start).min() < 40 and not dataset.load("success").any()  # falling is no success


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (None, "bad.py: there is no such file"),
        ("def policy(state): ...", "bad.py has no function act"),
        ("def act(state): return [0, 0]", r"bad.py: act must return 1 finite numbers, not \[0, 0\]"),
        ("def act(state): return [float('nan')]", "finite numbers"),
        ("def act(state): return [0.0], None", "finite numbers"),
        ("def act(state): pass", "not None"),
        ("def act(state):\n    return gian", r"act fails in \S*bad.py, line 2 \(NameError: name 'gian'"),
        ("def act(state): ...\ndef reset(seed): 1 / 0", r"reset fails in \S*bad.py, line 2 \(ZeroDivisionError"),
        ("import sys; sys.exit(2)", r"cannot be imported in \S*bad.py, line 1 \(SystemExit"),
        ("def act(state:", r"cannot be imported \(SyntaxError: .*bad.py, line 1"),
    ],
)
def test_a_bad_expert_is_named_before_anything_is_written(text, message):
    if text:
        Path("bad.py").write_text(text)
    with pytest.raises(UserError, match=message):
        make("--env cartpole-swingup --expert bad.py")
    assert not Path("data").exists()


def test_a_task_without_an_expert_says_how_to_give_one():
    with pytest.raises(UserError, match=r"--expert random or FILE\.py"):
        make("--env finger-spin")
    with pytest.raises(UserError, match=r"make_dataset\.py --env finger-spin .*--expert FILE\.py"):
        python("masklam.py --env finger-spin")


def test_the_built_in_expert_never_takes_the_place_of_the_users():
    make("--env cheetah-run --expert random")
    assert research.parsed("masklam.py --env cheetah-run --quick").data_dir == Path("data")


def test_an_own_dataset_brings_its_preset_and_recordings_of_that_name_do_not(data_dir):
    make("--env Hopper-v5 --expert random --data-dir sets")
    for script in ("masklam.py", "lapo.py", "baselines/bc.py", "baselines/idm.py"):
        args = research.parsed(f"{script} --env Hopper-v5 --data-dir sets --device meta")
        assert args.laptop and args.num_labels == (4000,) and not args.crop, script
    Path("videos").mkdir()
    Path("videos/Hopper-v5").symlink_to(data_dir / "planted")
    assert research.parsed("masklam.py --env Hopper-v5 --data-dir videos --laptop").num_labels == (20_000,)


@pytest.mark.slow
def test_an_own_environment_is_imported_only_by_a_flag(real_processes):
    Path("my_env.py").write_text(MY_ENV)
    Path("push.py").write_text("def act(state): return 1.5")
    make("--env Pole-v0 --env-module my_env.py --expert push.py")
    dataset = Dataset("data", "Pole-v0", "test")
    assert (dataset.rows["action"][dataset.transitions] == 0.5).all()  # of a range from -3 to 3
    assert dataset.load("success").sum() == len(dataset.episode_start) - 1
    python(f"masklam.py --env Pole-v0 --env-module my_env.py {TINY}")
    folder, result = only_run()
    assert result["policy-20"]["normalised_data"] == result["policy-20"]["success_rate"]
    controller = Controller(folder)
    controller._act = lambda frames: frames.new_ones(1, 1).float()
    assert controller(np.zeros((32, 32, 3), np.uint8)) == [3]

    scorer = Scorer(None, dataset, env_module="my_env.py", eval_episodes=2, eval_envs=1)
    assert scorer.score_policy(lambda frames: [[0.5]], 0)["normalised_data"] == 1
    python(f"evaluate.py {folder} --env-module my_env.py")

    Path("imported").unlink()
    sys.modules.pop("my_env")
    gymnasium.registry.pop("lab/Pole-v0")
    for command in (f"evaluate.py {folder}", f"lapo.py --env Pole-v0 {TINY}", "make_dataset.py --env Pole-v0 --laptop"):
        with pytest.raises(UserError, match="--env-module"):
            python(command)
    assert not Path("imported").exists()


@pytest.mark.slow
def test_a_task_may_be_corrected_until_it_has_a_shard_and_then_not_even_during_training(monkeypatch):
    def train():
        python(f"lapo.py --env Mine-v0 --env-module my_env.py {TINY}")

    def edit(reward):
        own_tasks.write(methods=f"reward = lambda self: {reward}")

    flags = "--env Mine-v0 --env-module my_env.py --expert random --action-repeat 2 --action-noise 0.1"
    for reward in (2, 1):
        for shard in Path("data").rglob("*.h5"):
            shard.unlink()
        edit(reward)
        make(flags)
        test_set = Dataset("data", "Mine-v0", "test")
        assert test_set.meta["baselines"]["zero_actions"]["return"] == 20 * reward == test_set.load("reward").sum() / 2
    edit(3)
    for command in (train, lambda: make(flags)):
        with pytest.raises(UserError, match=r"of my_env\.py no longer gives .* reward is 6 at step 0, and was 2"):
            command()
    assert not [*Path("runs").rglob("*.pt")]
    check = evaluation.check_rollouts
    monkeypatch.setattr(evaluation, "check_rollouts", lambda *args: (check(*args), edit(3)))
    edit(1)
    with pytest.raises(UserError, match="reward is 6"):
        train()
    monkeypatch.setattr(evaluation, "check_rollouts", check)
    edit(1)
    train()
    assert only_run("lapo")[1]["policy-20"]["return"] == 20


def test_an_nmse_above_chance_gets_a_warning():
    for nmse, is_warned in {0.9: False, 1.2: True}.items():
        lines = closing_lines(Path("."), {"trained": {"nmse": nmse}, "untrained": {"nmse": 1.3}})
        assert any(line.startswith("warning: the NMSE is above 1") for line in lines) == is_warned


@pytest.mark.parametrize(
    ("expert", "score", "relative"), [(8, 2, 0.25), (8, -2, -0.25), (-2, -8, 0.25), (-2, 1, None), (0, 1, None)]
)
def test_a_worse_return_never_gets_a_higher_score(expert, score, relative):
    test_set = SimpleNamespace(env="Pusher-v5", shards=[{}], meta={"episode_length": 1}, episode_start=np.array([0, 2]))
    test_set.load = lambda name: np.array([expert, 0])
    assert normalised({"return": score}, test_set, None) == {"normalised_paper": None, "normalised_data": relative}
