"""What a user sees of the method scripts: whole runs, kills, edits and mistakes."""

import functools
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from tiny_runs import SCRIPTS, TINY, run

from common.cli import UserError
from common.run import read_metrics

ROOT = Path(__file__).parents[1]


@pytest.fixture(scope="module")
def simulated(folder) -> Path:
    """Holds small simulated data sets too."""
    sizes = "--train-transitions 160 --test-transitions 160 --shard-transitions 80 --episode-length 40".split()
    for env in ("cheetah-run", "push"):
        command = ["make_dataset.py", "--env", env, "--quick", "--backgrounds", "synthetic", "--workers", "1", *sizes]
        subprocess.run([sys.executable, ROOT / command[0], *command[1:]], cwd=folder, check=True)
    return folder


def start(script: str, folder: Path, *flags: str) -> subprocess.Popen:
    path = folder / f"{script}.py" if (folder / f"{script}.py").exists() else ROOT / f"{script}.py"
    command = [sys.executable, path, *f"{TINY} {SCRIPTS.get(script, '')}".split(), *flags]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.Popen(
        command, cwd=folder, env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )


def weights(run_dir: Path) -> dict[str, torch.Tensor]:
    stages = {path.stem: torch.load(path)["model"] for path in run_dir.glob("*.pt")}
    return {f"{stage}.{name}": tensor for stage, model in stages.items() for name, tensor in model.items()}


@pytest.fixture(scope="module")
def whole_run(simulated):
    """Runs all stages of a script on a task, once for all tests: its folder."""

    @functools.cache
    def run_once(script: str, env: str) -> Path:
        run(script, simulated, "--env", env, "--variant", "whole")
        return simulated / "runs" / script / env / "whole" / "seed1"

    return run_once


@pytest.mark.parametrize("script", SCRIPTS)
@pytest.mark.parametrize("env", ["cheetah-run", "push"])
def test_whole_run(script, env, whole_run):
    run_dir = whole_run(script, env)
    result = json.loads((run_dir / "result.json").read_text())
    policy = result["policy-100"]
    assert len(policy["returns"]) == 1 and ("success_rate" in policy) == (env == "push")
    for state in ("untrained", "trained"):
        assert result[state]["nmse"] > 0 and result[state]["background_share"] >= 0
    for picture in ("world_model.png", "curves.png"):
        assert (run_dir / picture).stat().st_size > 10_000
    for stage in ("lam", "policy", "decoder-100"):
        losses = [line["loss"] for line in read_metrics(run_dir) if line["stage"] == stage and "loss" in line]
        assert losses[-1] < losses[0], stage


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_killed_run_ends_with_the_same_bits(script, simulated, whole_run):
    """lapo.py is killed in every stage, the others in those that are their own."""
    moments = {"lapo": ["lam 10", "policy 10", "decoder-100 10"], "lapo_slots": ["slots 5", "lam 10"]}
    stages = "all" if script == "lapo" else "lam"
    flags = ("--env", "cheetah-run", "--variant", "killed", "--stages", stages)
    for moment in moments.get(script, ["lam 10"]):
        process = start(script, simulated, *flags)
        for line in process.stdout:
            if line.startswith(moment):
                process.send_signal(signal.SIGKILL)
                break
        assert process.wait() == -signal.SIGKILL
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


def refusal(script: str, folder: Path, *flags: str) -> str:
    """The line in which a script says what is wrong, before it trains."""
    sys.modules.pop(script, None)  # it may have been edited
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
    for text, labels in (source, "100"), (source.replace("# Stage 1:", "# The first stage:"), "50"):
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
    assert "mine.py was edited" in message and "--variant" in message
    old_script = re.search(r"\S+seed1/mine.py", message)[0]
    assert "mse_loss(prediction" in (simulated / old_script).read_text()


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--num-labels 5000", "not 5,000 to label"),
        ("--mask-source sam", "make_masks.py --env cheetah-run --data-dir data --name sam"),
        ("--env walker-run", "make_dataset.py --env walker-run --data-dir data --quick --backgrounds synthetic"),
    ],
)
def test_mistakes_show_before_training(flags, message, simulated):
    assert message in refusal("masklam", simulated, "--env", "cheetah-run", *flags.split())
