"""--track with the real Weights & Biases client, offline."""

import json
from collections.abc import Iterator

import numpy as np
import planted
import pytest
import wandb
from tiny_runs import run

import keypoint_policy
from common.video import write_video


@pytest.fixture
def finished(tmp_path, monkeypatch) -> Iterator[list[dict]]:
    """What the client held of each run when it was finished."""
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    monkeypatch.setenv("WANDB_PROJECT", "from-environment")
    for name in ("CACHE", "CONFIG", "DATA"):
        monkeypatch.setenv(f"WANDB_{name}_DIR", str(tmp_path))
    runs = []
    finish = wandb.sdk.wandb_run.Run.finish

    def note_and_finish(self, *args, **kwargs):
        names = {name: getattr(self, name) for name in ("id", "name", "project", "entity")}
        runs.append(names | {"config": dict(self.config), "summary": dict(self.summary)})
        finish(self, *args, **kwargs)

    monkeypatch.setattr(wandb.sdk.wandb_run.Run, "finish", note_and_finish)
    yield runs
    wandb.teardown()


@pytest.mark.usefixtures("real_figures")
@pytest.mark.slow
def test_results_and_figures_arrive(finished, data_dir, tmp_path):
    variant = "lr:1,2" + "x" * 130
    flags = f"--env planted --data-dir {data_dir} --track --variant {variant}".split()
    flags += "--lam-updates 2 --policy-updates 1 --decoder-updates 1".split()
    run("lapo", tmp_path, *flags)
    folder = tmp_path / "runs/lapo/planted" / variant / "seed1"
    write_video(folder / "policy-100.mp4", [np.zeros((2, 8, 8, 3), np.uint8)])  # planted data have no simulator
    run("lapo", tmp_path, *flags, "--wandb-project-name", "from-flag", "--wandb-entity", "team")

    first, second = finished
    assert (first["project"], second["project"], second["entity"]) == ("from-environment", "from-flag", "team")
    assert first["id"] == second["id"] and len(first["id"]) <= 16
    assert first["name"].startswith("lapo/planted/lr:1,2") and first["name"].endswith("/seed1")
    assert first["config"]["script"] == "lapo"
    result = json.loads((folder / "result.json").read_text())
    assert first["summary"]["lam/step"] == 2
    for tracked in finished:
        assert tracked["summary"]["trained/nmse"] == result["trained"]["nmse"]
        assert tracked["summary"]["policy-100/open_loop"] == result["policy-100"]["open_loop"]
    sent = {path.name.split("_")[0] for path in folder.glob("wandb/offline-*/files/media/*/*")}
    assert sent == {"curves", "world", "policy-100"}


@pytest.mark.usefixtures("real_figures")
@pytest.mark.slow
def test_a_keypoint_policy_sends_both_stages_and_its_keypoints(finished, tmp_path):
    data_dir = planted.write_reaching(tmp_path / "data")
    sizes = {"keypoints_count": 4, "keypoints_pixels": 16, "keypoints_updates": 3, "policy_updates": 2}
    folders = {"data_dir": data_dir, "runs_dir": tmp_path / "runs", "variant": "tracked"}
    keypoint_policy.main(keypoint_policy.Args("reaching", actions="true", track=True, log_every=1, **sizes, **folders))

    (tracked,) = finished
    folder = tmp_path / "runs/keypoint_policy/reaching/tracked/seed1"
    result = json.loads((folder / "result.json").read_text())
    assert (tracked["summary"]["keypoints/step"], tracked["summary"]["policy/step"]) == (3, 2)
    assert tracked["summary"]["policy-1000/open_loop"] == result["policy-1000"]["open_loop"]
    sent = {path.name.split("_")[0] for path in folder.glob("wandb/offline-*/files/media/*/*")}
    assert sent == {"curves", "keypoints"}
