"""--track with the real Weights & Biases client, offline or with a mock server."""

import gzip
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import planted
import pytest
import wandb
from tiny_runs import run

from common.cli import UserError, read_json
from common.run.tracking import Tracker
from common.video import write_video
from robots import keypoint_policy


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
    assert sent == {"actions", "curves", "world", "policy-100"}


@pytest.mark.usefixtures("real_figures")
@pytest.mark.slow
def test_a_keypoint_policy_sends_both_stages_and_its_keypoints(finished, tmp_path):
    data_dir = planted.write_reaching(tmp_path / "data")
    sizes = {"keypoints_count": 4, "keypoints_pixels": 16, "keypoints_updates": 3, "policy_updates": 2}
    folders = {"data_dir": data_dir, "runs_dir": tmp_path / "runs", "variant": "tracked"}
    keypoint_policy.main(
        keypoint_policy.Args(env="reaching", actions="true", track=True, log_every=1, **sizes, **folders)
    )

    (tracked,) = finished
    folder = tmp_path / "runs/keypoint_policy/reaching/tracked/seed1"
    result = json.loads((folder / "result.json").read_text())
    assert (tracked["summary"]["keypoints/step"], tracked["summary"]["policy/step"]) == (3, 2)
    assert tracked["summary"]["policy-1000/open_loop"] == result["policy-1000"]["open_loop"]
    sent = {path.name.split("_")[0] for path in folder.glob("wandb/offline-*/files/media/*/*")}
    assert sent == {"curves", "keypoints"}


def track(folder: Path, **settings) -> Tracker:
    args = SimpleNamespace(env="push", wandb_project_name=None, wandb_entity=None, **settings)
    return Tracker(folder, "first", args, {"script": "lapo"})


@pytest.fixture
def sweep(finished, tmp_path, monkeypatch):
    """Sets the process up as a sweep's agent does for these values."""

    def begin(**values) -> None:
        (tmp_path / "point.yaml").write_text(json.dumps({name: {"value": value} for name, value in values.items()}))
        for name, value in {"SWEEP_ID": "s", "RUN_ID": "swept", "SWEEP_PARAM_PATH": tmp_path / "point.yaml"}.items():
            monkeypatch.setenv(f"WANDB_{name}", str(value))

    return begin


@pytest.mark.parametrize(("swept", "value"), [(500, (100,)), ([5, 6], (5,)), (5, None), ("1e-3", 1), ("a", Path("b"))])
def test_a_swept_value_that_was_not_applied_is_refused(swept, value, sweep, tmp_path):
    sweep(setting=swept)
    with pytest.raises(UserError, match="the sweep sets setting to"):
        track(tmp_path, setting=value)


@pytest.mark.usefixtures("real_figures")
@pytest.mark.slow
def test_a_swept_run_records_the_id_that_the_sweep_gave_it(sweep, data_dir, tmp_path):
    sweep(num_labels=100, lam_lr="1e-3", data_dir=f"{data_dir}/", track="true", note="not a flag")
    flags = f"--env planted --data-dir {data_dir} --track --variant x --stages lam --lam-updates 1 --lam-lr 1e-3"
    run("lapo", tmp_path, *flags.split())
    assert read_json(tmp_path / "runs/lapo/planted/x/seed1/result.json")["wandb_id"] == "swept"


def test_each_stage_is_charted_against_its_own_step(finished, tmp_path):
    tracker = track(tmp_path)
    with mock.patch.object(tracker.run, "define_metric", wraps=tracker.run.define_metric) as define:
        for stage in ("lam", "lam", "policy"):
            tracker.log(stage, 100, {"loss": 1})
    assert define.call_args_list == [mock.call(f"{each}/*", step_metric=f"{each}/step") for each in ("lam", "policy")]


class ServerWithADeletedRun(BaseHTTPRequestHandler):
    """Refuses the id `first` with the status and message that W&B's users report, and accepts any other."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        request = json.loads(gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body)
        status, answer = 200, {"data": {"viewer": {"id": "1", "entity": "me", "username": "me"}}}
        answer["data"]["createRunFiles"] = {"runID": "1", "uploadHeaders": [], "files": []}
        if "upsertBucket" in request.get("query", ""):
            name = request["variables"].get("name")
            bucket = {"id": "1", "name": name, "project": {"name": "p", "entity": {"name": "me"}}}
            answer = {"data": {"upsertBucket": {"bucket": bucket}}}
            if name == "first":
                status = 409
                answer = {"errors": [{"message": "run first was previously created and deleted; try a new run id"}]}
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())


@pytest.mark.slow
def test_a_deleted_run_is_replaced(finished, tmp_path, monkeypatch, capsys):
    with ThreadingHTTPServer(("127.0.0.1", 0), ServerWithADeletedRun) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        variables = {"MODE": "online", "BASE_URL": f"http://127.0.0.1:{server.server_port}", "API_KEY": "0" * 40}
        for name, value in (variables | {"INIT_TIMEOUT": "15"}).items():
            monkeypatch.setenv(f"WANDB_{name}", value)
        wandb.setup(wandb.Settings(x_disable_stats=True, x_disable_meta=True, x_disable_machine_info=True))
        try:
            assert track(tmp_path).run.id != "first"
        finally:
            wandb.teardown()
            server.shutdown()
    assert "the W&B run first was deleted" in capsys.readouterr().out


def test_a_tag_that_is_too_long_ends_in_one_line(finished, tmp_path, monkeypatch):
    monkeypatch.setenv("WANDB_TAGS", "short," + "x" * 65)
    args = SimpleNamespace(env="push", wandb_project_name=None, wandb_entity=None)
    with pytest.raises(UserError, match=r"^--track: .*WANDB_TAGS.* 64 characters[^\n]*$"):
        Tracker(tmp_path, "id", args, {"script": "lapo"})
