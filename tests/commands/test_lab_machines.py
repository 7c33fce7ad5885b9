"""Situations on a lab's machines: each gives the right result, or one line with its cause."""

import contextlib
import ctypes.util
import importlib.util
import multiprocessing
import os
import shutil
import subprocess
import sys
import tracemalloc
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from checkout import ROOT

import evaluate
import make_dataset
import masklam
from common import evaluation, media
from common.arguments import given_fields, parse_flags, with_home
from common.cli import UserError
from common.command import parse_command
from common.data import Dataset
from common.sim import distractors
from common.tasks import TASKS
from common.video import write_h264

DATA = "--laptop --episode-length 10 --train-transitions 60 --test-transitions 20 --workers 1"
TRAIN = (
    "--laptop --latent-dim 8 --probe-size 10 --num-labels 30 --batch-size 8 --lam-updates 2 --decoder-updates 2 "
    "--policy-updates 2 --eval-episodes 1 --eval-steps 3 --eval-envs 1 --variant tiny"
)
ROLLOUTS = SimpleNamespace(eval_episodes=2, eval_envs=2, eval_steps=50, clips_dir=None)
NAMELESS = ("unshare", "--user", "--map-user=54321", "--map-group=54321")  # and without privileges
needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


def make_data(flags=""):
    words = f"{DATA} {flags}".split()
    make_dataset.make_player.cache_clear()
    distractors.load_clips.cache_clear()
    make_dataset.main(parse_command(make_dataset.defaults, words, None)[0], given_fields(words))


def train(flags=""):
    masklam.main(*parse_command(masklam.defaults, f"{TRAIN} {flags}".split(), None))


def write_clips(*names, frames=2):
    for name in names:
        noise = np.random.default_rng(0).integers(256, size=(frames, 32, 32, 3), dtype=np.uint8)
        write_h264(Path(f"clips/{name}.mp4"), noise, fps=30)


def rollout_clips(test_set):
    distractors.load_clips.cache_clear()
    with contextlib.closing(evaluation.env_maker(test_set, ROLLOUTS)()) as env:
        return [clip.name for clip in env.clips]


def nameless():
    """What runs a command under a user id that has no name."""
    if not shutil.which("unshare") or subprocess.run([*NAMELESS, "true"], capture_output=True).returncode:
        pytest.skip("needs unshare and user namespaces")
    return NAMELESS


def python(*words, prefix=(), **variables):
    """Runs Python in a new process. A variable that is None is unset."""
    variables = os.environ | {"PYTHONPATH": str(ROOT)} | variables
    variables = {name: value for name, value in variables.items() if value is not None}
    return subprocess.run([*prefix, sys.executable, *map(str, words)], env=variables, capture_output=True, text=True)


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@needs_linux
@pytest.mark.slow
def test_a_process_that_trains_loads_no_opengl_driver():
    Path("program.py").write_text(f"""
import runpy, sys

if __name__ == "__main__":
    import make_dataset, tyro

    default = make_dataset.defaults("push", quick=False, laptop=True)
    make_dataset.main(tyro.cli(make_dataset.Args, default=default, args="{DATA} --num-videos 1".split()))
    sys.argv = ["masklam.py", *"{TRAIN} --env push --capture-video".split()]
    runpy.run_path("{ROOT}/masklam.py", run_name="__main__")
    open("maps.txt", "w").write(open("/proc/self/maps").read())
""")
    ended = python("program.py")
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.count("Rollouts render with ") == 1 and any(Path("runs").rglob("policy-30.mp4"))
    maps = Path("maps.txt").read_text()
    drivers = ("libEGL_", "libGLX_", "libOSMesa", "libgallium", "_dri.so", "libLLVM")
    assert "libtorch" in maps and not [name for name in drivers if name in maps]


@pytest.mark.slow
@pytest.mark.skipif(not importlib.util.find_spec("triton"), reason="this build of torch has no triton")
def test_a_program_that_renders_itself_can_train_afterwards():
    ended = python(
        "-c",
        "import sys, torch; from common.sim.envs import make_env; "
        "make_env('cheetah-run', renders=('clean',)).reset(); assert 'triton' in sys.modules; "
        "torch.optim.AdamW(torch.nn.Linear(1, 1).parameters())",
    )
    assert ended.returncode == 0, ended.stderr


# --- clips ---


@pytest.mark.slow
def test_the_presets_number_of_clips_is_a_limit_and_a_given_one_a_demand(capsys):
    write_clips(*(f"video{number}" for number in range(45)))
    make_data("--backgrounds clips")
    assert "The test split gets all its 9 clips" in capsys.readouterr().out
    test_set = Dataset("data", "cheetah-run", "test")
    assert len(test_set.meta["clips"]["train"]) == 32 and len(rollout_clips(test_set)) == 9
    with pytest.raises(UserError, match="has 9 clips for the test split"):
        make_data("--backgrounds clips --num-videos 32 --data-dir other")


@pytest.mark.slow
def test_rollouts_keep_to_the_held_out_clips_when_their_folder_changes():
    write_clips(*(f"video{number}" for number in range(10)))
    make_data("--backgrounds clips --num-videos 1")

    def clips_with(**flags):
        test_set = Dataset("data", "cheetah-run", "test")
        evaluate.rollout_args(evaluate.Args(Path("run"), **flags), vars(ROLLOUTS), test_set)
        return rollout_clips(test_set)

    assert clips_with(num_videos=0) == ["video8.mp4", "video9.mp4"]
    write_clips(*(f"added{number}" for number in range(40)))
    assert clips_with() == ["video8.mp4"]
    with pytest.raises(UserError, match=r"video0\.mp4 is a train clip"):
        clips_with(num_videos=0)
    Path("clips/video8.mp4").unlink()
    with pytest.raises(UserError, match=r"clips/video8\.mp4, one of the dataset's clips, is missing"):
        clips_with()


@pytest.mark.slow
def test_a_damaged_clip_is_named_before_rendering_and_before_training():
    write_clips(*(f"video{number}" for number in range(20)))
    make_data("--backgrounds clips --num-videos 0")
    test_set = Dataset("data", "cheetah-run", "test")
    assert 3 not in test_set.load("background")  # no episode draws it
    os.truncate("clips/video19.mp4", 600)
    with pytest.raises(UserError, match=r"^clips/video19\.mp4 cannot be read"):
        make_data("--backgrounds clips --num-videos 0 --data-dir other")
    with pytest.raises(UserError, match=r"^clips/video19\.mp4 cannot be read"):
        train()
    assert not Path("other").exists() and not any(Path("runs").rglob("*.pt"))


@pytest.mark.parametrize(("limit", "is_mapped"), [(1_000_000, True), (20_000_000, False)])
def test_long_clips_are_kept_on_disk_with_the_same_pixels(limit, is_mapped, monkeypatch):
    write_clips("a", "b", frames=100)
    monkeypatch.setattr(distractors, "CLIP_MEMORY", limit)
    config = distractors.DistractorConfig(str(Path("clips").resolve()))
    (clip,) = distractors.load_clips(config, TASKS["cheetah-run"], "train", 64)
    expected = np.stack([media.as_square(frame, 160, "crop") for frame in media.frames(clip.path)])[:, :, ::-1]
    tracemalloc.start()
    frames = clip.frames
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert (peak < frames.nbytes / 2) == is_mapped
    assert np.array_equal(frames, expected) and frames.flags.c_contiguous


# --- paths and files ---


@pytest.mark.slow
def test_a_tilde_is_the_home_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    args = parse_flags(evaluate.Args, ["--backgrounds=~/clips", "~/run"], None)
    assert (args.backgrounds, args.run) == (f"{tmp_path}/home/clips", tmp_path / "home/run")
    make_data("--num-videos 1 --data-dir=~/data")
    assert Dataset("~/data", "cheetah-run", "test").folder.is_relative_to(tmp_path / "home") and not Path("~").exists()
    Path("~/data").mkdir(parents=True)  # earlier releases stored datasets there
    assert with_home("--data-dir=~/data") == "--data-dir=~/data"


@pytest.mark.slow
def test_a_folder_that_cannot_be_written_is_named_with_its_flag():
    prefix = nameless() if os.getuid() == 0 else ()
    make_data("--num-videos 1")
    train("--stages lam")
    commands = {
        "evaluate.py runs/masklam/cheetah-run/tiny/seed1 --probes --branches 20": ("data", "--branches-dir"),
        f"make_masks.py --student {ROOT}/pretrained/cheetah-segmenter.pt": ("data/cheetah-run", "--data-dir"),
        f"make_dataset.py {DATA} --num-videos 1 --data-dir data/new": ("data", "--data-dir"),
    }
    subprocess.run(["chmod", "-R", "a-w", "data"], check=True)
    try:
        for command, (folder, flag) in commands.items():
            script, *words = command.split()
            ended = python(ROOT / script, *words, prefix=prefix, TMPDIR=os.getcwd())
            assert ended.returncode == 1 and "Traceback" not in ended.stderr, ended.stderr
            assert f"{folder} cannot be written (Permission denied); take another {flag}," in ended.stderr
    finally:
        subprocess.run(["chmod", "-R", "u+w", "data"], check=True)


# --- processes and libraries ---


def test_a_killed_worker_is_one_line():
    work = "import signal, tqdm; tqdm.tqdm(disable=True); signal.raise_signal(signal.SIGKILL)"
    ended = python("-c", f"from common.cli import in_processes; in_processes(exec, [({work!r},)], 1, 'work')")
    (line,) = ended.stderr.splitlines()
    assert "lack of memory" in line and "fewer --workers to resume" in line


@pytest.mark.slow
@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
def test_a_killed_simulator_is_one_line(real_processes):
    make_data("--num-videos 1")
    others = set(multiprocessing.active_children())

    def act(frames):
        max(set(multiprocessing.active_children()) - others, key=lambda process: process.name).kill()
        return torch.zeros(len(frames), 6)

    with pytest.raises(UserError, match=r"lack of memory.* fewer --eval-envs to resume"):
        evaluation.rollout(act, Dataset("data", "cheetah-run", "test"), ROLLOUTS, torch.device("cpu"))


@pytest.mark.slow
def test_an_account_without_a_name_trains():
    prefix = nameless()
    make_data("--num-videos 1")
    unset = dict.fromkeys(["USER", "LOGNAME", "LNAME", "USERNAME", "TORCHINDUCTOR_CACHE_DIR"])
    for words in ([ROOT / "masklam.py", *TRAIN.split(), "--stages", "lam"], ["-c", "import laof, lapo_slots"]):
        ended = python(*words, prefix=prefix, TMPDIR=os.getcwd(), **unset)
        assert ended.returncode == 0, ended.stderr


@needs_linux
@pytest.mark.slow
def test_an_old_libstdcxx_is_named():
    if not (folder := os.environ.get("OLD_LIBSTDCXX_DIR")):
        pytest.skip("OLD_LIBSTDCXX_DIR must name a folder with an old libstdc++, such as conda-forge's 11.2")
    ended = python(ROOT / "make_dataset.py", *DATA.split(), LD_LIBRARY_PATH=folder)
    assert ended.returncode == 0 or (f"{folder}/libstdc++.so.6 is too old" in ended.stderr), ended.stderr
    assert "apt-get" not in ended.stderr and "Traceback" not in ended.stderr


@pytest.mark.slow
@pytest.mark.skipif(not ctypes.util.find_library("OSMesa"), reason="needs OSMesa: apt-get install libosmesa6")
def test_osmesa_ends_without_a_traceback():
    words = [*DATA.split(), "--num-videos", "1"]
    ended = python(ROOT / "make_dataset.py", *words, MUJOCO_GL="osmesa", PYOPENGL_PLATFORM=None)
    assert ended.returncode == 0 and "Traceback" not in ended.stderr, ended.stderr
