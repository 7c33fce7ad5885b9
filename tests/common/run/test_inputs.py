"""A result belongs to the content of its data: whatever reuses or scores it refuses other data with equal settings."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import h5py
import import_inputs
import numpy as np
import pytest
import torch
from checkout import ROOT
from research import edit, python
from written_runs import labels

from common import cli, evaluation, pictures
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset, open_arrays
from common.digests import LARGE, array_digest, stored_digest
from common.run import inputs
from trained.inference import TrainedRun
from trained.scoring import Scorer

TINY = "--env planted --quick --variant x --lam-updates 1 --latent-dim 8 --batch-size 4 --stages lam --mask-source mine"
RUN = Path("runs/masklam/planted/x/seed1")
DATA = Path("data/planted")
CHANGES = {
    "train frames": ("train/00000.h5", "video/observation"),
    "test frames": ("test/00000.h5", "video/observation"),
    "test actions": ("test/00000.h5", "action"),
    "train mine masks": ("train/00000.mine.h5", "video/mask"),
    "test mine masks": ("test/00000.mine.h5", "video/mask"),
}


@pytest.fixture(autouse=True)
def workspace(data_dir, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "held_out", lambda *args: None)
    shutil.copytree(data_dir / "planted", DATA)
    write_json(DATA / "mine.json", {"distilled": True})
    for shard in DATA.glob("*/?????.h5"):
        write_arrays(shard.with_suffix(".mine.h5"), {"video/mask": open_arrays(shard)["video/mask"]})


def change(part):
    """Writes a file anew, with one row of one array changed."""
    place, name = CHANGES[part]
    arrays = {key: array.copy() for key, array in open_arrays(DATA / place).items()}
    arrays[name][3] = arrays[name][9]
    write_arrays(DATA / place, arrays)


@pytest.mark.slow
@pytest.mark.parametrize("part", CHANGES)
def test_other_content_is_refused_by_all_that_reuse_a_result(part):
    def scorer():
        return Scorer("outside", Dataset("data", "planted", "train", mask_source="mine"))

    python(f"masklam.py {TINY}")
    scorer().score_policy(lambda frames: torch.zeros(len(frames), 2), 0)
    change(part)
    commands = [f"masklam.py {TINY}", f"masklam.py {TINY} --variant y --lam-from {RUN}", f"export_latents.py {RUN}"]
    for command in commands + [f"evaluate.py {RUN}"] * ("masks" not in part):
        with pytest.raises(UserError, match=f"made with other {part} than"):
            python(command)
    with pytest.raises(UserError, match=f"made with other {part} than"):
        scorer()
    if "masks" in part:
        python(f"evaluate.py {RUN}")
        metrics = read_json(RUN / "evaluations/probes.json")
        assert metrics["nmse"] is None and part in metrics["nmse_reason"]


def test_a_dataset_that_has_moved_and_grown_is_still_the_runs():
    python(f"masklam.py {TINY}")
    moved = Path(shutil.move("data", "moved"), "planted")
    python(f"masklam.py {TINY} --data-dir moved")
    meta = read_json(moved / "meta.json")
    for kind in ("", ".mine"):
        shutil.copy(moved / f"train/00000{kind}.h5", moved / f"test/{meta['shards']['test']:05d}{kind}.h5")
    write_json(moved / "meta.json", meta | {"shards": meta["shards"] | {"test": meta["shards"]["test"] + 1}})
    python(f"evaluate.py {RUN} --data-dir moved")
    assert read_json(RUN / "evaluations/probes.json")["nmse"] > 0


def test_a_run_without_digests_is_refused_on_an_import_with_other_settings():
    write_json(DATA / "meta.json", read_json(DATA / "meta.json") | {"test": 0.1})
    python(f"masklam.py {TINY}")
    result = read_json(RUN / "result.json")
    del result["digests"]
    write_json(RUN / "result.json", result)
    python(f"evaluate.py {RUN}")
    write_json(DATA / "meta.json", read_json(DATA / "meta.json") | {"test": 0.5})
    with pytest.raises(UserError, match=r"is not the dataset of .*: test differ"):
        python(f"evaluate.py {RUN}")


def test_a_replaced_segmenter_is_refused():
    (DATA / "mine.video.pt").write_bytes(b"first")
    python(f"masklam.py {TINY}")
    (DATA / "mine.video.pt").write_bytes(b"second")
    with pytest.raises(UserError, match="made with other mine segmenter"):
        TrainedRun(RUN, "cpu").masks(np.zeros((1, 32, 32, 3), np.uint8))


def test_inferred_actions_count_once_they_are_read():
    write_json(DATA / "actions-ten.json", {})
    digests = []
    for value in (0, 1):
        dataset = Dataset("data", "planted", "train")
        for number, shard in enumerate(dataset.shards):
            arrays = {"action": np.full_like(shard["action"], value), "labelled": np.zeros(len(shard["action"]), bool)}
            write_arrays(DATA / f"train/{number:05d}.actions-ten.h5", arrays)
        dataset.inferred_actions("ten")
        digests.append(inputs.data_digests(dataset))
    assert [name for name in digests[0] if digests[0][name] != digests[1][name]] == ["train ten actions"]


def test_weights_are_known_by_their_content_and_may_be_deleted():
    dataset, settings = Dataset("data", "planted", "train"), {"raft_checkpoint": Path("raft.pth"), "seed": 1}
    Path("raft.pth").write_bytes(b"first")
    result = {"digests": inputs.run_digests(dataset, settings)}
    Path("raft.pth").write_bytes(b"second")
    with pytest.raises(UserError, match="made with other --raft-checkpoint"):
        inputs.require_same(result, inputs.run_digests(dataset, settings), RUN, "")
    Path("raft.pth").unlink()
    inputs.require_same(result, inputs.run_digests(dataset, settings), RUN, "")


@pytest.fixture
def hashed(monkeypatch):
    """The sizes of the arrays that are read for their digests."""
    sizes = []
    monkeypatch.setattr(inputs, "array_digest", lambda array: sizes.append(array.nbytes) or array_digest(array))
    return sizes


def test_a_large_array_is_hashed_when_it_is_written_or_else_once(hashed, monkeypatch):
    array = np.random.default_rng(0).integers(0, 255, (LARGE // 100 + 1, 100), np.uint8)
    write_arrays(Path("new.h5"), {"x": array})
    with h5py.File("old.h5", "w") as file:
        file["x"] = array
    digests = [inputs.digest_in_file(open_arrays(Path(name)), "x") for name in ("new.h5", "old.h5", "old.h5")]
    assert digests == [array_digest(array)] * 3 and hashed == [array.nbytes]

    monkeypatch.setenv("MASKLAM_CACHE", "old.h5")  # in which nothing can be kept
    assert inputs.digest_in_file(open_arrays(Path("old.h5")), "x") == digests[0]


def test_a_stored_digest_counts_until_its_file_is_written_to(hashed):
    def digest(name):
        return inputs.digest_in_file(open_arrays(Path(name)), "x")

    array = np.zeros(LARGE + 1, np.uint8)
    write_arrays(Path("first.h5"), {"x": array})
    shutil.copy2("first.h5", "kept.h5")
    shutil.copy("first.h5", "copy.h5")
    os.rename("first.h5", "moved.h5")
    assert digest("moved.h5") == digest("kept.h5") == array_digest(array) and not hashed
    assert digest("copy.h5") == digest("copy.h5") == array_digest(array) and len(hashed) == 1
    with h5py.File("moved.h5", "r+") as file:
        file["x"][5] = array[5] = 1
    assert digest("moved.h5") == array_digest(array) != digest("kept.h5")


def test_an_edit_of_a_file_without_digests_shows():
    digests = set()
    for value in (0, 1):
        with h5py.File("old.h5", "a") as file:
            file.require_dataset("x", (LARGE + 1,), np.uint8)[-1] = value
        os.utime("old.h5", (value, value))  # the clock may not have ticked
        digests.add(inputs.digest_in_file(open_arrays(Path("old.h5")), "x"))
    assert len(digests) == 2


def test_an_import_stores_the_digest_of_its_frames():
    Path("takes").mkdir()
    for number in range(2):
        frames = np.random.default_rng(number).integers(0, 255, (24, 128, 128, 3), np.uint8)
        np.savez(f"takes/{number}.npz", frames=frames)
    python("import_data.py arrays takes --name takes --size 128 --workers 1 --action none")
    shard = Path("data/takes/train/00000.h5")
    assert stored_digest(shard, "video/observation") == array_digest(open_arrays(shard)["video/observation"])


def test_the_same_recordings_are_the_same_data_when_they_are_imported_again(capsys):
    def import_and_train(folder, flags=""):
        shutil.rmtree("data/own", ignore_errors=True)
        import_inputs.run(Path("data"), "videos", folder, "--size", 16)
        python(f"lapo.py {TINY} --env own --mask-source gt {flags}")

    videos = import_inputs.write_videos(Path("videos"))
    import_and_train(videos)
    copied = shutil.copytree(videos, Path("copied"), copy_function=shutil.copy)
    import_and_train(copied)
    assert "is finished" in capsys.readouterr().out
    import_and_train(copied, "--seed 2")
    import_and_train(copied, "--variant y --lam-from runs/lapo/own/x/seed1")
    shutil.rmtree("runs/lapo/own/y")
    assert labels(Path("runs")) == ["LAPO --latent-dim 8"] * 2
    import_inputs.write_video(copied / "take0.mp4", range(50, 62))
    with pytest.raises(UserError, match="made with other train frames"):
        import_and_train(copied)


def test_a_file_of_weights_may_move(capsys):
    script = Path(shutil.copy(ROOT / "masklam.py", "mine.py"))
    edit(script, "    seed: int = 1\n", "    head: Path | None = None\n    seed: int = 1\n")
    edit(script, "import sys\n", "import sys\nfrom pathlib import Path\n")
    Path("first.pt").write_bytes(b"weights")
    python(f"mine.py {TINY} --head first.pt")
    os.rename("first.pt", "moved.pt")
    python(f"mine.py {TINY} --head moved.pt")
    assert "is finished" in capsys.readouterr().out
    assert read_json(Path("runs/mine/planted/x/seed1/result.json"))["args"]["head"] == "moved.pt"  # which loading reads
    Path("other.pt").write_bytes(b"others")
    for path, cause in {"other.pt": "other --head", "missing.pt": "head was first.pt", None: "is None"}.items():
        with pytest.raises(UserError, match=cause):
            python(f"mine.py {TINY} --head {path}")


@pytest.mark.slow
def test_an_export_refuses_a_simulated_dataset_that_was_made_anew(monkeypatch):
    monkeypatch.setattr(pictures, "save", lambda *args: None)
    write_json(DATA / "meta.json", read_json(DATA / "meta.json") | {"renders": ["distractor"]})
    for shard in DATA.glob("*/?????.h5"):
        with h5py.File(shard, "r+") as file:
            file.move("video", "distractor")
    python(f"masklam.py {TINY} --mask-source gt")
    python(f"export_latents.py {RUN}")
    with h5py.File(DATA / "test/00000.h5", "r+") as file:
        file["distractor/observation"][3] = 0
    with pytest.raises(UserError, match=r"other test frames.* --env planted"):
        python(f"export_latents.py {RUN}")
    python(f"export_latents.py {RUN} --env planted")


def test_the_targets_that_a_kill_has_left_go_when_their_run_ends():
    (RUN / "cached-targets").mkdir(parents=True)
    (RUN / "cached-targets/lam.flow.float32").touch()
    python(f"masklam.py {TINY}")
    assert not (RUN / "cached-targets").exists()


def test_a_killed_writers_temporary_file_is_removed_and_a_live_ones_is_not():
    dead = int(subprocess.check_output([sys.executable, "-S", "-c", "import os; print(os.getpid())"]))
    left, elsewhere = Path(f".{cli.HOST}-{dead}-0.a[1].json"), Path(f".0-{dead}-0.a[1].json")
    left.touch()
    elsewhere.touch()
    with cli.atomic_path(Path("a[1].json")) as live:
        write_json(Path("a[1].json"), 1)
        assert live.exists() and elsewhere.exists() and not left.exists()
        live.write_text("2")
    assert json.loads(Path("a[1].json").read_text()) == 2
