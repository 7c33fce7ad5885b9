"""What earlier releases stored opens, and gives the outputs that they computed. No saved script is executed."""

import functools
import json
import re
import shutil
import tarfile
from pathlib import Path

import h5py
import numpy as np
import pytest
from checkout import ROOT
from stored_formats import FORMATS, MARKER, command, expected, unpack

from common.cli import UserError, read_json
from common.data import Dataset
from lamtools.experiments.records import read_runs
from lamtools.experiments.rows import name_rows
from trained.control import Controller
from trained.inference import TrainedRun

TOLERANCE = {"rtol": 1e-4, "atol": 1e-4}  # processors differ by about 1e-6
MASKLAM = Path("runs/masklam/cheetah-run/paper/seed1")
UNFINISHED = Path("runs/masklam/cheetah-run/unfinished/seed1")


@functools.cache
def finished_runs(commit: str) -> list[Path]:
    with tarfile.open(ROOT / f"tests/stored/{commit}.tar.xz") as archive:
        results = [Path(name) for name in archive.getnames() if re.fullmatch("runs/.*/result.json", name)]
    runs = [path.parent for path in results if path.parent != UNFINISHED]
    return [run for run in runs if commit != "a532457" or run.parts[1] not in ("bc", "idm")]  # it could load neither


def name_of(value: object) -> str:
    return "-".join(value.parts[1:4]) if isinstance(value, Path) else str(value)


EACH_FORMAT = pytest.mark.parametrize("stored", FORMATS, indirect=True)
OLDER_ONES_SLOW = pytest.mark.parametrize(
    "stored", [*(pytest.param(commit, marks=pytest.mark.slow) for commit in FORMATS[:-1]), FORMATS[-1]], indirect=True
)
RUNS = [(commit, run) for commit in FORMATS for run in finished_runs(commit)]


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    return functools.cache(lambda commit: unpack(commit, tmp_path_factory.mktemp(commit)))


@pytest.fixture
def stored(request, unpacked, monkeypatch):
    """Works in the folder of a format, and fails if a saved script was executed."""
    monkeypatch.chdir(unpacked(request.param))
    MARKER.unlink(missing_ok=True)
    yield request.param
    assert not MARKER.exists()


def copy_of(run: Path, runs_dir: Path) -> Path:
    return shutil.copytree(run, runs_dir / run.relative_to("runs"))


def command_of(run: Path) -> str:
    """The command that made a run, without `python -m`."""
    return next(iter(read_json(run / "result.json")["stages"].values()))["command"].removeprefix("python -m ")


@EACH_FORMAT
def test_datasets_and_masks(stored):
    for split in ("train", "test"):
        for env in ("cheetah-run", "robot"):
            dataset, arrays = Dataset(Path("data"), env, split), expected(f"data/{env}/{split}")
            np.testing.assert_array_equal(dataset.episode_start, arrays.pop("episode_start"))
            assert "action" in arrays
            for name, array in arrays.items():
                np.testing.assert_array_equal(dataset.load(name), array, name, strict=True)
        for render in ("clean", "distractor"):
            dataset = Dataset(Path("data"), "cheetah-run", split, render=render, mask_source="mine")
            masks = [np.load(path) for path in sorted(Path("mine", split, render).iterdir())]
            packed = dataset.read("masks", np.arange(dataset.episode_start[-1])[:, None]).numpy()
            np.testing.assert_array_equal(np.unpackbits(packed), np.ravel(masks))


@pytest.mark.slow
@EACH_FORMAT
def test_the_commands_of_datasets_and_masks_make_only_what_is_missing(stored, tmp_path):
    data_dir = shutil.copytree("data", tmp_path / "data")
    masks = data_dir / "cheetah-run/test/00000.mine.h5"
    before = {path: path.read_bytes() for path in data_dir.rglob("*.*") if path.suffix in (".h5", ".json")}
    masks.unlink()
    sizes = "--image-size 16 --episode-length 6 --train-transitions 18 --test-transitions 12"
    command(f"make_dataset --quick {sizes} --workers 1 --backgrounds synthetic --data-dir {data_dir}")
    command(f"make_masks --import mine --name mine --data-dir {data_dir}")
    for path, content in before.items():
        assert path.name.endswith(".quality.json") or path.read_bytes() == content, path


@pytest.mark.parametrize(
    ("stored", "flags"),
    [("6f4c371", ""), *((commit, "--code-updates 2") for commit in FORMATS[3:]), ("09d9169", "--name pose")],
    indirect=["stored"],
)
def test_inferred_actions_are_read_and_exported(stored, flags, tmp_path):
    """Those of 6f4c371, and those by the name of pose, come from the pose code alone."""
    name = "pose" if "pose" in flags else "inferred"
    train_set = Dataset(Path("data"), "robot", "train")
    actions, labelled = train_set.inferred_actions(name)
    with h5py.File(f"data/robot/train/00000.actions-{name}.h5") as file:
        np.testing.assert_array_equal(actions, file["action"])
    np.testing.assert_array_equal(actions[labelled], train_set.rows["action"][labelled])
    assert len(labelled) == 24

    data_dir = shutil.copytree("data", tmp_path / "data")
    line = f"label_actions --env robot --num-episodes 4 {flags} --data-dir {data_dir}"
    command(f"{line} --export {tmp_path / 'exported'}")
    assert len([*tmp_path.glob("exported/*.csv")]) == 10
    np.testing.assert_array_equal(Dataset(data_dir, "robot", "train").inferred_actions(name)[0], actions)
    if "--code-updates" not in flags:
        (data_dir / f"robot/test/00000.actions-{name}.h5").unlink()
        with pytest.raises(UserError, match=r"code was None, is learned.* another --name"):
            command(line)


@pytest.mark.parametrize(("stored", "run"), RUNS, indirect=["stored"], ids=name_of)
def test_a_run_gives_the_outputs_of_its_release(stored, run):
    outputs = expected(run)
    frames, masks = outputs["frames"], outputs["masks"]
    assert "z" in outputs or "controls" in outputs
    if "z" in outputs:
        trained = TrainedRun(run, "cpu")
        np.testing.assert_allclose(trained.latent_actions(frames, masks), outputs["z"], **TOLERANCE)
        np.testing.assert_allclose(trained.actions(frames), outputs["actions"], **TOLERANCE)
    if "next_frames" in outputs:
        difference = trained.next_frames(frames, outputs["z"], masks).astype(int) - outputs["next_frames"]
        assert np.abs(difference).max() <= 1 and difference.astype(bool).mean() < 0.01  # rounding to uint8
    if "controls" in outputs:
        controller = Controller(run, "cpu")
        np.testing.assert_allclose([*map(controller, frames)], outputs["controls"], rtol=1e-4, atol=1e-3)


@pytest.mark.slow
@OLDER_ONES_SLOW
def test_the_tools_read_a_run(stored, tmp_path, capsys):
    run = copy_of(MASKLAM, tmp_path / "runs")
    result = read_json(run / "result.json")

    command(f"export_latents {run} --device cpu --mask-source gt")
    z = np.load(run / "latents/cheetah-run/test.npz")["z"]
    np.testing.assert_allclose(z[:6], expected(MASKLAM)["z"], **TOLERANCE)

    command(f"evaluate {run} --device cpu")
    command(f"evaluate {run} --device cpu --probes --branches 0")
    assert len([*run.glob("evaluations/*.json")]) == 2

    command(f"make_figures --runs-dir {tmp_path / 'runs'} --out {tmp_path / 'figures'} --quick --env cheetah-run")
    assert [*tmp_path.glob("figures/**/*.png")]
    capsys.readouterr()
    command(f"make_figures --compare {run}")
    assert f"{result['trained']['nmse']:.3f}" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "run"),
    [(commit, run) for commit, run in RUNS if commit == FORMATS[-1] or run.parts[1] in ("masklam", "keypoint_policy")],
    indirect=["stored"],
    ids=name_of,
)
def test_the_command_of_a_finished_run_leaves_it_alone(stored, run, tmp_path, capsys):
    run = copy_of(run, tmp_path)
    before = {path: path.read_bytes() for path in [run / "result.json", *run.glob("*.pt")]}
    command(f"{command_of(run)} --runs-dir {tmp_path} --accept-new-code")
    assert "is finished" in capsys.readouterr().out
    assert {path: path.read_bytes() for path in before} == before


@OLDER_ONES_SLOW
def test_an_unfinished_run_resumes_with_the_flag_that_its_refusal_names(stored, tmp_path):
    run = copy_of(UNFINISHED, tmp_path)
    line = f"{command_of(run)} --runs-dir {tmp_path}"
    with pytest.raises(UserError, match="--accept-new-code"):
        command(line)
    command(f"{line} --accept-new-code")
    inputs = expected(MASKLAM)
    z = TrainedRun(run, "cpu").latent_actions(inputs["frames"], inputs["masks"])
    np.testing.assert_allclose(z, expected(UNFINISHED)["z"], atol=1e-3)
    assert not np.allclose(z, inputs["z"], atol=1e-2)  # which the weights at the checkpoint give


@pytest.mark.parametrize("stored", ["1b134ac", "db17e84"], indirect=True)
def test_the_score_of_an_outside_model_is_read_and_reproduced(stored, tmp_path, capsys):
    (folder,) = shutil.copytree("scores", tmp_path / "scores").glob("outside/robot/*/seed1")
    nmse = read_json(folder / "result.json")["trained"]["nmse"]
    command(f"make_figures --compare {folder}")
    assert f"{nmse:.3f}" in capsys.readouterr().out
    command(f"evaluate runs/masklam/robot/paper/seed1/latents/robot --name outside --runs-dir {tmp_path / 'scores'}")
    assert read_json(folder / "result.json")["trained"]["nmse"] == pytest.approx(nmse, rel=1e-3)


@pytest.mark.parametrize("stored", ["db17e84"], indirect=True)
def test_the_scores_of_an_edited_program_stay_apart(stored):
    runs, _ = name_rows([line for line in read_runs(Path("scores")) if line["script"] == "own"])
    assert dict(zip(runs.seed, runs.label)) == {1: "own", 2: "own", 3: "own (code 2)"}
    assert runs.nmse.gt(0).all() and runs.open_loop.gt(0).all()


@pytest.mark.parametrize("stored", ["09d9169"], indirect=True)
def test_a_run_of_a_dirty_commit_needs_its_script_named(stored, tmp_path):
    run = copy_of(MASKLAM, tmp_path)
    result = read_json(run / "result.json")
    result["stages"]["lam"]["commit"] += "-dirty"
    (run / "result.json").write_text(json.dumps(result))
    with pytest.raises(UserError, match="--script FILE"):
        TrainedRun(run, "cpu")
    outputs = expected(MASKLAM)
    z = TrainedRun(run, "cpu", script=ROOT / "masklam.py").latent_actions(outputs["frames"], outputs["masks"])
    np.testing.assert_allclose(z, outputs["z"], **TOLERANCE)


@pytest.mark.parametrize("stored", ["09d9169"], indirect=True)
def test_the_marker_fires_if_a_saved_script_is_named(stored):
    with pytest.raises(UserError):  # the script is that of an earlier release
        TrainedRun(MASKLAM, "cpu", script=MASKLAM / "masklam.py")
    MARKER.unlink()
