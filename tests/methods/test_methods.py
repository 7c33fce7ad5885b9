"""What a user sees of the method scripts: whole runs, kills, edits and mistakes."""

import contextlib
import functools
import json
import sys
from pathlib import Path

import av
import pytest
import shortcuts
import tiny_runs
import torch
import tyro
from kills import kill_while_writing
from tiny_runs import SCRIPTS, TINY, module_name

import make_dataset
from common import evaluation
from common.cli import UserError
from common.run import read_metrics

ROOT = Path(__file__).parents[2]
SMALLER = {"laof": ["--batch-size", "4"]}  # RAFT enlarges every frame
# The runs on cheetah-run show that training works. Those on push show the rest on Meta-World.
SHORTER = {"push": "--lam-updates 2 --policy-updates 2 --decoder-updates 2 --eval-steps 4".split()}
IN_FULL = ("lapo", "cheetah-run")  # this run takes no shortcuts


def run(script: str, folder: Path, *flags: str) -> None:
    tiny_runs.run(script, folder, *SMALLER.get(script, []), *flags)


@pytest.fixture(scope="module")
def simulated(folder) -> Path:
    """Holds small simulated data sets too."""
    sizes = "--train-transitions 120 --test-transitions 120 --shard-transitions 60 --episode-length 20".split()
    sizes += ["--image-size", "16", "--renders", "distractor"]
    for env in ("cheetah-run", "push"):
        words = ["--backgrounds", "synthetic", "--workers", "1", "--data-dir", str(folder / "data"), *sizes]
        make_dataset.main(tyro.cli(make_dataset.Args, args=words, default=make_dataset.defaults(env, quick=True)))
    return folder


def weights(run_dir: Path) -> dict[str, torch.Tensor]:
    stages = {path.stem: torch.load(path)["model"] for path in run_dir.glob("[!.]*.pt")}
    return {f"{stage}.{name}": tensor for stage, model in stages.items() for name, tensor in model.items()}


@pytest.fixture(scope="module")
def whole_run(simulated):
    """Runs all stages of a script on a task, once for all tests: its folder."""

    @functools.cache
    def run_once(script: str, env: str) -> Path:
        with contextlib.ExitStack() as stack:
            if (script, env) == IN_FULL:
                stack.enter_context(shortcuts.real_figures())
                stack.enter_context(shortcuts.real_processes())
            run(script, simulated, "--env", env, "--variant", "whole", *SHORTER.get(env, []))
        return simulated / "runs" / script / env / "whole" / "seed1"

    return run_once


OTHERS_SLOW = [script if script == "masklam" else pytest.param(script, marks=pytest.mark.slow) for script in SCRIPTS]


@pytest.mark.parametrize("script", OTHERS_SLOW)
@pytest.mark.parametrize("env", ["cheetah-run", pytest.param("push", marks=pytest.mark.slow)])
def test_whole_run(script, env, whole_run):
    run_dir = whole_run(script, env)
    result = json.loads((run_dir / "result.json").read_text())
    policy = result["policy-100"]
    assert len(policy["returns"]) == 1 and ("success_rate" in policy) == ("success_rate_ci95" in policy) == (
        env == "push"
    )
    for state in ("untrained", "trained"):
        assert result[state]["nmse"] > 0
        assert 0 < result[state]["nmse_without_future"] != result[state]["nmse"]
    before, after = (result[state]["background_share"] for state in ("untrained", "trained"))
    if script == "linear_lam":  # sees only what is inside the mask
        assert max(before, after) < 1e-6
    else:  # the background fills most of each frame, and a few updates do not teach a model to ignore it
        assert 0.5 < before != after > 0.2
        assert before > result["untrained"]["agent_share"]
    for picture in ("world_model.png", "curves.png"):
        assert (run_dir / picture).stat().st_size > 10_000 or (script, env) != IN_FULL  # else it is there, but empty


@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS)
def test_the_loss_of_each_stage_falls(script, whole_run):
    metrics = read_metrics(whole_run(script, "cheetah-run"))
    for stage in ("lam", "policy", "decoder-100"):
        losses = [line["loss"] for line in metrics if line["stage"] == stage and "loss" in line]
        assert losses[-1] < losses[0], stage


@pytest.mark.parametrize("script", OTHERS_SLOW)
def test_a_killed_run_ends_with_the_same_bits(script, simulated, whole_run):
    """lapo.py is killed in every stage, the others in those that are their own."""
    checkpoints = {"lapo": ["lam.pt", "policy.pt", "decoder-100.pt"], "lapo_slots": ["slots.pt", "lam.pt"]}
    stages = "all" if script == "lapo" else "lam"
    flags = ("--env", "cheetah-run", "--variant", "killed", "--stages", stages)
    words = [*f"{TINY} {SCRIPTS[script]}".split(), *SMALLER.get(script, []), *flags]
    for checkpoint in checkpoints.get(script, ["lam.pt"]):
        kill_while_writing(module_name(script).replace(".", "/") + ".py", words, simulated, checkpoint, after=4)
    run(script, simulated, *flags)
    undisturbed = whole_run(script, "cheetah-run")
    killed = undisturbed.parents[1] / "killed" / "seed1"
    expected, found = weights(undisturbed), weights(killed)
    assert found and all(torch.equal(expected[name], found[name]) for name in found)
    expected, found = (json.loads((path / "result.json").read_text()) for path in (undisturbed, killed))
    for name in ["untrained", "trained"] + ["policy-100"] * (stages == "all"):
        assert expected[name] == found[name]

    for path in killed.glob("*.pt"):  # as one does when the disk is full
        path.unlink()
    before = (killed / "result.json").read_bytes()
    run(script, simulated, *flags)
    assert (killed / "result.json").read_bytes() == before


@pytest.mark.slow
def test_a_video_of_a_finished_run(simulated, whole_run):
    run_dir = whole_run("lapo", "push")
    before = (run_dir / "result.json").read_bytes()
    run("lapo", simulated, "--env", "push", "--variant", "whole", *SHORTER["push"], "--capture-video")
    assert (run_dir / "policy-100.mp4").exists()
    assert (run_dir / "result.json").read_bytes() == before


@pytest.mark.slow
def test_a_later_video_plays_only_the_episodes_that_it_shows(simulated, monkeypatch):
    played, rollout = [], evaluation.rollout
    monkeypatch.setattr(evaluation, "VIDEO_EPISODES", 1)
    monkeypatch.setattr(evaluation, "rollout", lambda *args: played.append(rollout(*args)) or played[-1])
    flags = "--variant later --policy-updates 1 --eval-episodes 3 --eval-envs 1".split()
    run("baselines.bc", simulated, *flags)
    run("baselines.bc", simulated, *flags, "--capture-video")
    scored, filmed = (each["returns"] for each in played)
    assert len(scored) == 3 and filmed == scored[:1]


@pytest.mark.usefixtures("real_processes")
@pytest.mark.slow
def test_a_baseline_rolls_out_with_an_interval_and_a_video(simulated):
    flags = "--variant x --policy-updates 1 --eval-episodes 2 --eval-envs 1 --capture-video"
    run("baselines.bc", simulated, *flags.split())
    run_dir = simulated / "runs/bc/cheetah-run/x/seed1"
    policy = json.loads((run_dir / "result.json").read_text())["policy-100"]
    assert policy["return_ci95"][0] <= min(policy["returns"]) <= max(policy["returns"]) <= policy["return_ci95"][1]
    with av.open(run_dir / "policy-100.mp4") as video:
        assert [(frame.width, frame.height) for frame in video.decode(video=0)] == [(2 * 256, 256)] * 10


def refusal(script: str, folder: Path, *flags: str) -> str:
    """The line in which a script says what is wrong, before it trains."""
    sys.modules.pop("mine", None)  # this copy may have been edited; other tests hold the built-in modules
    with pytest.raises(UserError) as error:
        run(script, folder, *flags)
    assert "\n" not in str(error.value)
    return str(error.value)


def test_nothing_goes_on_with_something_else(simulated, monkeypatch):
    """An edited script, other arguments or other data are refused; a changed comment and more labels are not."""
    monkeypatch.syspath_prepend(simulated)
    source = (ROOT / "lapo.py").read_text()
    script, flags = simulated / "mine.py", ("--env", "cheetah-run", "--stages", "lam", "--variant", "x")
    flags += ("--lam-updates", "2")
    for text, labels in (source, "100"), (source.replace("# All networks are", "# They all are"), "50"):
        script.write_text(text)
        run("mine", simulated, *flags, "--num-labels", labels)
    assert "latent_dim was 16, is 8" in refusal("mine", simulated, *flags, "--latent-dim", "8")
    meta = simulated / "data" / "cheetah-run" / "meta.json"
    before = meta.read_text()
    meta.write_text(before.replace('"quality": "fast"', '"quality": "full"'))
    assert "data.quality was fast, is full" in refusal("mine", simulated, *flags)
    meta.write_text(before)
    script.write_text(source.replace("F.mse_loss(prediction", "F.l1_loss(prediction"))
    message = refusal("mine", simulated, *flags)
    assert "mine.py has changed" in message and "--variant" in message


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--num-labels 5000", "not 5,000 to label"),
        ("--mask-source mine", "make_masks.py --env cheetah-run --data-dir data --name mine --render distractor"),
    ],
)
def test_mistakes_show_before_training(flags, message, simulated):
    assert message in refusal("masklam", simulated, "--env", "cheetah-run", *flags.split())
