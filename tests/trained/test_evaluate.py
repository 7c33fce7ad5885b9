"""evaluate.py plays a finished policy again, as the run did or otherwise."""

import contextlib
import shutil
from pathlib import Path

import av
import numpy as np
import pytest
import small_datasets
import tiny_runs
import tyro
from checkout import ROOT
from PIL import Image

import evaluate
import export_latents
from common.cli import UserError, read_json, write_json
from common.sim.envs import make_env

pytestmark = pytest.mark.slow

RUN = Path("runs/bc/walker-run/x/seed1")
TINY = ["--env", "walker-run", "--variant", "x", "--policy-updates", "2"]


def main(run: Path, flags: str = "") -> dict:
    return evaluate.main(tyro.cli(evaluate.Args, args=[str(run), *flags.split()]))


@pytest.fixture(scope="module")
def simulated(tmp_path_factory) -> Path:
    """Holds a dataset and a finished run."""
    folder = tmp_path_factory.mktemp("evaluate")
    with contextlib.chdir(folder):
        sizes = "--image-size 16 --episode-length 10 --train-transitions 20 --test-transitions 10"
        small_datasets.render(f"--env walker-run {sizes}")
        tiny_runs.run("baselines.bc", folder, *TINY, "--num-labels", "20")
    return folder


@pytest.fixture(autouse=True)
def workspace(simulated, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(simulated, tmp_path / "copy"))


def test_more_episodes_begin_with_the_runs_and_another_seed_plays_others():
    result = read_json(RUN / "result.json")
    first, second = main(RUN, "--episodes 2 --envs 1")["returns"]
    assert [first] == pytest.approx(result["policy-20"]["returns"])
    (other,) = main(RUN, "--seed 1")["returns"]
    assert len({first, second, other}) == 3
    assert read_json(RUN / "result.json") == result
    records = [read_json(path) for path in sorted(RUN.glob("evaluations/*.json"))]
    assert [(each["seed"], each["returns"]) for each in records] == [(1, [other]), (0, [first, second])]


def test_other_backgrounds_show_in_the_video():
    for clip, frame in np.ndindex(2, 2):
        Path(f"green/{clip}").mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (16, 16), (0, 255, 0)).save(f"green/{clip}/{frame}.png")
    for backgrounds, is_green in {"green": True, "none": False}.items():
        main(RUN, f"--backgrounds {backgrounds} --steps 3 --capture-video")
        (path,) = RUN.glob(f"evaluations/*backgrounds={backgrounds}*.mp4")
        with av.open(path) as video:
            frames = [frame.to_ndarray(format="rgb24") for frame in video.decode(video=0)]
        assert len(frames) == 3
        assert (np.abs(frames[0] - np.array([0, 255, 0])).max(-1) < 30).any() == is_green


def test_the_authors_rollouts_have_the_train_clips_and_no_other_distractor(monkeypatch):
    meta = Path("data/walker-run/meta.json")
    write_json(meta, read_json(meta) | {"camera_scale": 0.1, "color_scale": 0.1})
    monkeypatch.setattr(evaluate, "dataset_meta", lambda run: read_json(meta))

    def rollout(act, test_set, options, device, video):
        with contextlib.closing(evaluate.evaluation.env_maker(test_set, options)()) as env:
            return {"seen": [env.clips[0].name, env.distractors.camera_scale, env.distractors.color_scale]}

    monkeypatch.setattr(evaluate.evaluation, "rollout", rollout)
    assert main(RUN, "--as-authors")["seen"] == ["synthetic-train-00", 0, 0]
    assert main(RUN)["seen"] == ["synthetic-test-00", 0.1, 0.1]
    records = map(read_json, RUN.glob("evaluations/*.json"))
    assert {(each.get("rollout_clips"), each["seen"][1]) for each in records} == {(None, 0.1), ("train", 0)}


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--name mine", "--name: it is for latent actions"),
        ("--num-labels 7", r"no policy for 7 labels, only for \[20\]"),
        ("--backgrounds nowhere", "--backgrounds nowhere is neither"),
        ("--backgrounds none --as-authors", "--as-authors: the clean render has no clips"),
        ("--data-dir nowhere", "nowhere/walker-run, the dataset of .* is missing"),
        ("--data-dir other", "is not the dataset of .*camera_scale"),
    ],
)
def test_mistakes_show_before_the_rollouts(flags, message):
    meta = Path(shutil.copytree("data", "other"), "walker-run/meta.json")
    write_json(meta, read_json(meta) | {"camera_scale": 0.5})
    with pytest.raises(UserError, match=message):
        main(RUN, flags)
    assert not (RUN / "evaluations").exists()


@pytest.mark.parametrize("script", ["masklam", "linear_lam", "baselines.idm"])
def test_recordings_get_their_open_loop_error_again(script, data_dir):
    stages = ["idm"] if script == "baselines.idm" else ["lam", "decoder"]
    updates = [f"--{stage}-updates=2" for stage in stages]
    flags = ["--env", "planted", "--data-dir", str(data_dir), "--num-labels", "30", "100"]
    tiny_runs.run(script, Path(), *TINY, *updates, *flags)
    (run,) = Path("runs").glob("*/planted/x/seed1")
    result = read_json(run / "result.json")
    assert main(run) == pytest.approx(result["policy-100"])
    assert main(run, "--num-labels 30") == pytest.approx(result["policy-30"])
    with pytest.raises(UserError, match=r"--seed: .* has no simulator"):
        main(run, "--seed 0")


def test_a_copys_run_takes_the_named_script_and_never_its_saved_one(data_dir, monkeypatch):
    Path("elsewhere").mkdir()
    shutil.copy(ROOT / "lapo.py", "elsewhere/mine.py")
    with monkeypatch.context() as patch:
        patch.syspath_prepend(Path("elsewhere").resolve())
        updates = ["--lam-updates=2", "--decoder-updates=2"]
        tiny_runs.run("mine", Path(), *TINY, *updates, "--env=planted", f"--data-dir={data_dir}")
    run = Path("runs/mine/planted/x/seed1")
    result = read_json(run / "result.json")
    (run / "mine.py").write_text("raise AssertionError('the saved script was executed')")
    tools = {
        "policy": lambda script: evaluate.main(evaluate.Args(run, script=script)),
        "probes": lambda script: evaluate.main(evaluate.Args(run, probes=True, script=script)),
        "export": lambda script: export_latents.main(export_latents.Args(run, script=script)),
    }
    for tool in tools.values():
        with pytest.raises(UserError, match="--script FILE"):
            tool(None)
    metrics = {name: tool(Path("elsewhere/mine.py")) for name, tool in tools.items()}
    assert metrics["policy"] == pytest.approx(result["policy-100"])
    assert 0 < metrics["probes"]["ridge_nmse"] < 1.5 and "counterfactual_k1" not in metrics["probes"]
    assert metrics["probes"]["nmse"] == pytest.approx(result["trained"]["nmse"], rel=0.02)
    assert np.load(run / "latents/planted/test.npz")["z"].shape == (100, 16)


def test_meta_world_plays_more_than_500_steps():
    env = make_env("push", renders=(), max_steps=502)
    env.reset(seed=0)
    assert [env.step(np.zeros(4))[3] for _ in range(502)] == [False] * 501 + [True]
