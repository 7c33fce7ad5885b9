"""The manual's path from a Gymnasium environment to a rollout, with its own text at a tiny size."""

import os
import re
import subprocess
import sys

import numpy as np
import pytest
from checkout import ROOT
from research import python

from common.data import Dataset

RECIPE = (ROOT / "docs/videos.md").read_text().partition("## From a Gymnasium environment")[2]
TINY = "--num-labels 20 --lam-updates 2 --decoder-updates 2 --policy-updates 2 --batch-size 4 --probe-size 4"
DISCRETE = """
def push(action):
    assert env.action_space.contains(action), action  # as CartPole does, which needs pygame to render
    return [0.3 if action else -0.3]

env = gymnasium.wrappers.TransformAction(env, push, gymnasium.spaces.Discrete(2))
"""


def execute(code):
    """In another process, since Gymnasium's OpenGL context would disturb those of later tests."""
    env = {"MUJOCO_GL": "egl"} | os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run([sys.executable, "-c", code], env=env, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.mark.slow
@pytest.mark.parametrize("space", ["Box", "Discrete"])
def test_from_an_environment_to_a_rollout(tmp_path, monkeypatch, space):
    monkeypatch.chdir(tmp_path)
    recipe = RECIPE.replace("64", "128")  # for the shipped segmenter, which stands in for SAM
    record, commands, roll_out = re.findall(r"```\w+\n(.*?)```", recipe, re.DOTALL)
    importing, masking, training = (line.removeprefix("python ") for line in commands.splitlines())
    record = record.replace("range(100)", "range(5)").replace("steps=200", "steps=20")
    if space == "Discrete":
        record = record.replace("frames, actions, episodes =", f"{DISCRETE}frames, actions, episodes =")
        record = re.sub(r"actions.append\(.*", "actions.append(int(state @ [0.5, 10, 1, 1] > 0))", record)
    execute(f"{record}env.close()")
    python(f"{importing} --workers 1")
    splits = [Dataset("data", "pole", split) for split in ("train", "test")]
    assert sorted(np.concatenate([np.diff(split.episode_start) for split in splits])) == [20] * 5

    python(f"{masking.partition('--distill')[0]} --student {ROOT / 'pretrained/metaworld-segmenter.pt'}")
    python(f"{training} {TINY}")
    printed = execute(record.partition("frames, actions")[0] + roll_out)
    assert 1 <= float(printed.split()[-1]) <= 20
