"""import_data.py authors: its files equal the published ones, also after a kill, and rollouts look like them."""

import http.server
import io
import json
import os
import re
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import authors_format
import numpy as np
import pyarrow.parquet as pq
import pytest
import tyro
from authors_format import SUBSETS
from checkout import ROOT, SHARED, first_existing
from PIL import Image

import import_data
from common.cli import UserError
from common.data import Dataset
from common.sim.envs import make_test_env


def run(data_dir: Path, task: str, *words: Any) -> None:
    words = ("authors", task, "--workers", 1, "--data-dir", data_dir, *words)
    import_data.main(tyro.cli(import_data.Videos | import_data.Lerobot | import_data.Authors, args=[*map(str, words)]))


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return authors_format.write(tmp_path_factory.mktemp("published"))


@pytest.fixture(scope="module", params=["generated", pytest.param("recorded", marks=pytest.mark.slow)])
def published(request: pytest.FixtureRequest, generated: Path) -> Path:
    """Holds copies of the hub's repositories: generated here, or written by the authors' own recorder."""
    if request.param == "generated":
        return generated
    reason = "samples from the authors' recorder are not distributed; this test also runs on generated ones"
    return first_existing(SHARED / "authors", otherwise=reason)


@pytest.fixture(scope="module")
def imported(published: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    data_dir = tmp_path_factory.mktemp("imported")
    for task, subset in SUBSETS.items():
        run(data_dir, task, "--from", (published / subset).parent)
    return data_dir


@pytest.mark.parametrize("split", ["train", "test"])
@pytest.mark.parametrize(("task", "render"), [("push", "clean"), ("push", "distractor"), ("cheetah-run", "distractor")])
def test_every_row_is_as_published(published: Path, imported: Path, task: str, render: str, split: str) -> None:
    files = sorted((published / SUBSETS[task]).glob(f"{split}-*"))
    rows = [row for file in files for row in pq.read_table(file).to_pylist()]
    ends = [number + 1 for number, row in enumerate(rows) if row["terminated"] or row["truncated"]]
    data = Dataset(imported, task, split, render=render, mask_source="sam" if task == "push" else "gt")
    assert data.episode_start.tolist() == [0, *ends]  # the last one of push is cut off

    def pictures(column: str) -> np.ndarray:
        return np.stack([np.asarray(Image.open(io.BytesIO(row[column]["bytes"]))) for row in rows[: ends[-1]]])

    def masks(column: str) -> np.ndarray:
        return np.packbits(pictures(column).reshape(ends[-1], -1) > 0, axis=1)

    distracted = "_distracted" if (task, render) == ("push", "distractor") else ""
    assert np.array_equal(data.load(f"{render}/observation"), pictures(f"observation{distracted}"))
    assert np.array_equal(data.load(f"{render}/mask"), masks("mask"))
    if task == "push":  # whose predicted masks are shifted on the distractor render
        predicted = np.concatenate([file[f"{render}/mask"] for file in data.open_files(".sam")])
        assert np.array_equal(predicted, masks(f"pred_mask{distracted}"))

    steps = [data.load(name) for name in ("state", "action", "reward", "success")]
    for t, (state, action, reward, success) in enumerate(zip(*steps)):
        assert np.array_equal(state, np.float32(rows[t]["state"]))
        if t + 1 in ends:
            assert np.isnan(action).all() and not reward and not success
        else:  # reward and success stand beside the observation that they led to
            assert np.array_equal(action, np.float32(rows[t]["action"]))
            assert (reward, success) == (np.float32(rows[t + 1]["reward"]), rows[t + 1]["terminated"])


@pytest.mark.slow
@pytest.mark.parametrize("task", SUBSETS)
def test_rollouts_look_like_the_data(published: Path, imported: Path, task: str, tmp_path: Path) -> None:
    """All held-out clips, squashed; the samples' camera and colours are fixed, but a flag can say otherwise."""
    davis = authors_format.write_davis(tmp_path)
    env = make_test_env(Dataset(imported, task, "test").meta, "distractor", davis, None)
    env.reset(seed=0)
    env.close()
    assert [clip.name for clip in env.clips] == sorted((davis / "ImageSets/2017/val.txt").read_text().split())
    shown = env.clips[0].frames[0]
    with Image.open(davis / "JPEGImages/480p" / env.clips[0].name / "00000.jpg") as image:
        expected = np.asarray(image.resize(shown.shape[:2], Image.Resampling.BICUBIC))
    assert np.array_equal(shown, expected)  # the authors do not mirror the skybox's texture
    assert env.distractors.camera_scale == env.distractors.color_scale == 0
    run(imported, task, "--from", (published / SUBSETS[task]).parent, "--strength", 0.1)
    assert Dataset(imported, task, "test").meta["color_scale"] == 0.1


class Hub(http.server.BaseHTTPRequestHandler):
    """Answers what huggingface_hub asks the Hugging Face hub; stops in the midst of one file, once."""

    revision = "a" * 40  # the newest one
    most_files = 0  # parquet files that were on the importing machine's disk at once
    published: Path  # what it serves
    folder: Path  # where it writes
    stopped, go_on = threading.Event(), threading.Event()

    def log_message(self, *_: Any) -> None:
        pass

    def do_GET(self) -> None:
        # /api/datasets/USER/NAME, with /tree/REVISION/FOLDER behind it; or /datasets/USER/NAME/resolve/REVISION/FILE
        name, kind, *place = (self.path.partition("?")[0].partition("/EpicPinkPenguin/")[2] + "/").split("/")
        path = self.published.joinpath(name, *place[1:])
        if kind == "tree":
            entries = [
                {
                    "type": "directory" if entry.is_dir() else "file",
                    "path": str(entry.relative_to(self.published / name)),
                    "size": entry.stat().st_size,
                    "oid": "",
                }
                for entry in path.iterdir()
            ]
            self.answer(json.dumps(entries).encode())
        elif kind != "resolve":
            self.answer(json.dumps({"id": name, "sha": self.revision}).encode())
        elif found := re.match(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
            self.answer(path.read_bytes()[int(found[1]) : int(found[2]) + 1], status=206)
        else:
            assert place[0] == "a" * 40, "an import stays with its revision"
            Hub.most_files = max(self.most_files, len([*self.folder.rglob("*.parquet")]))
            self.answer(path.read_bytes(), stop="train-00001" in path.name and not self.stopped.is_set())

    def answer(self, content: bytes, status: int = 200, stop: bool = False) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content[: len(content) // 2])
        if stop:
            self.stopped.set()
            self.go_on.wait()
        else:
            self.wfile.write(content[len(content) // 2 :])


@pytest.mark.slow
def test_killed_in_a_download(generated: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next try gives the same bytes as without, and after it no network is needed."""
    monkeypatch.setattr(import_data, "SHARD_BYTES", 1.5e6)  # two shards of each file
    run(tmp_path / "alone", "push", "--from", (generated / SUBSETS["push"]).parent)
    made = {path.relative_to(tmp_path / "alone"): path.read_bytes() for path in (tmp_path / "alone").rglob("*.h5")}
    assert len(made) == 12  # half of them masks

    Hub.published = generated
    Hub.folder = tmp_path / "hub"
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Hub)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    environment = os.environ | {"HF_ENDPOINT": f"http://127.0.0.1:{server.server_port}", "NO_PROXY": "127.0.0.1"}
    environment |= {"HF_HUB_DOWNLOAD_TIMEOUT": "100", "HF_HUB_ETAG_TIMEOUT": "100"}  # whatever the shell sets
    program = f"""
import import_data, tyro
import_data.SHARD_BYTES = 1.5e6
import_data.summarise = lambda *_: None  # it would import torch
import_data.main(tyro.cli(import_data.Authors, args="push --workers 1 --data-dir {Hub.folder}".split()))
"""
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, cwd=ROOT, env=environment) as killed:
        assert Hub.stopped.wait(100)
        killed.kill()
    Hub.go_on.set()
    assert 0 < len([*Hub.folder.rglob("0*.h5")]) < 12
    Hub.revision = "b" * 40
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    server.shutdown()
    assert all((Hub.folder / path).read_bytes() == content for path, content in made.items())
    assert Hub.most_files == 1 and not [*Hub.folder.rglob("*.parquet")]

    monkeypatch.setattr("socket.socket.connect", None)
    run(Hub.folder, "push")
    with pytest.raises(UserError, match="begun with other settings: renders was"):
        run(Hub.folder, "push", "--renders", "distractor")
