"""The paper's runs as commands, on this machine and on a real Slurm cluster of one node."""

import importlib
import os
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import slurm
import torch
import tyro
from slurm import wait_for

import reproduce
from common.cli import UserError, read_json, write_arrays, write_json
from common.run import difference
from reproduce import Args

SMALL = ["gpus-per-node=0", "cpus-per-task=1", "mem=500M", "time=5"]


def test_every_run_has_a_folder_of_its_own():
    """Two commands of one run would write into the same folder at a time. Their scripts accept all of them."""
    args, folders = Args("all", env=["cheetah-run", "push"], seeds=1), []
    for env, commands in reproduce.run_commands(args, further=[]).items():
        for command in commands.values():
            _, script, *flags = shlex.split(command)
            module = importlib.import_module(script.removesuffix(".py"))
            default = module.defaults(env, quick=False)
            parsed = tyro.cli(module.Args, default=default, args=flags)
            folders.append((script, env, difference(parsed, default)))
            if script == "lapo.py" and parsed.distractors:
                assert parsed.num_labels[0] == 2000 and parsed.stages == "all"  # the experiment that wants most
    assert len(folders) == len(set(folders)) == 2 * 40


def test_missing_data_come_first(tmp_path, data_dir, capsys):
    args = Args("main-table", env=["cheetah-run"], methods=["LAPO", "MaskLAM@SAM"], seeds=1, quick=True)
    args.data_dir, args.backgrounds = tmp_path, "synthetic"
    reproduce.main(args, ["--lam-updates", "10"])
    folder = f"--data-dir {tmp_path}"
    assert capsys.readouterr().out.splitlines() == [
        f"python make_dataset.py --env cheetah-run --quick --backgrounds synthetic {folder}"
        f" && python make_masks.py --env cheetah-run --render distractor {folder}",
        f"python lapo.py --env cheetah-run --seed 1 --lam-updates 10 --quick {folder}",
        f"python masklam.py --env cheetah-run --seed 1 --mask-source sam --lam-updates 10 --quick {folder}",
    ]
    args.data_dir, args.env, args.methods = data_dir, ["planted"], ["LAPO"]
    reproduce.main(args, [])
    assert capsys.readouterr().out == f"python lapo.py --env planted --seed 1 --quick --data-dir {data_dir}\n"
    args.env = ["cheetah-rum"]
    with pytest.raises(UserError, match="did you mean cheetah-run"):
        reproduce.main(args, [])


@pytest.mark.parametrize(
    ("existing", "to_make", "sources"),
    [
        ({}, ["", " --distill --name sam-distilled"], ["sam", "sam-distilled"]),
        ({"sam": {}}, [" --distill --name sam-distilled"], ["sam", "sam-distilled"]),
        ({"sam": {"distilled": True}}, [" --name sam-tracked"], ["sam-tracked", "sam"]),
        ({"sam": {"distilled": True}, "sam-tracked": {}}, [], ["sam-tracked", "sam"]),
    ],
)
def test_tracked_and_distilled_masks_are_never_exchanged(existing, to_make, sources, data_dir, tmp_path, capsys):
    dataset = shutil.copytree(data_dir / "planted", tmp_path / "push")
    for name, settings in existing.items():
        write_json(dataset / f"{name}.json", settings)
        for shard in dataset.glob("*/?????.h5"):
            shutil.copy(shard, shard.with_suffix(f".{name}.h5"))
    methods = ["MaskLAM@SAM", "MaskLAM@SAM-distilled"]
    reproduce.main(Args("main-table", ["push"], methods, seeds=1, data_dir=tmp_path, jobs=1, dry_run=True), [])
    output = capsys.readouterr().out
    assert re.findall(r"make_masks\.py --env push(.*?) --render distractor --data-dir", output) == to_make
    assert output.count("make_masks") == len(to_make)
    assert re.findall(r"--mask-source (\S+)", output) == sources


@pytest.mark.parametrize(
    ("begun", "finished", "experiment", "to_make"),
    [
        (None, False, "clean", [" --render clean"]),
        (None, False, "all", [" --render distractor", " --render clean"]),
        ({}, False, "all", [""]),
        ({"render": "distractor"}, False, "main-table", [" --render distractor"]),
        ({"render": "distractor"}, True, "main-table", []),
        ({"render": "distractor"}, True, "all", [" --render clean"]),
    ],
)
def test_masks_are_made_for_the_renders_that_runs_need(begun, finished, experiment, to_make, tmp_path, capsys):
    folder = tmp_path / "push"
    meta = {"renders": ["clean", "distractor"], "image_size": 8, "action_dim": 0, "shards": {"train": 1, "test": 1}}
    write_json(folder / "meta.json", meta)
    frames = {f"{render}/observation": np.zeros((2, 8, 8, 3), np.uint8) for render in meta["renders"]}
    for split in meta["shards"]:
        write_arrays(folder / split / "00000.h5", frames | {"episode_start": np.array([0, 2])})
        if finished:
            write_arrays(folder / split / "00000.sam.h5", {"distractor/mask": np.zeros((2, 8), np.uint8)})
    if begun is not None:
        write_json(folder / "sam.json", begun)
    reproduce.main(Args(experiment, ["push"], data_dir=tmp_path), [])
    assert re.findall(r"make_masks\.py --env push(.*?) --data-dir", capsys.readouterr().out) == to_make


def test_the_disk_must_hold_all_datasets(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=2e12))
    with pytest.raises(UserError, match=r"need 2,210.0 GB, 2,000.0 GB are free"):
        reproduce.main(Args("main-table", data_dir=tmp_path / "data", runs_dir=tmp_path / "runs", slurm=[]), [])
    assert not list(tmp_path.iterdir())


def test_a_flag_that_no_row_has_is_refused(folder):
    args = Args("main-table", ["push"], ["LAPO", "LAPO-Slots"], seeds=1)
    with pytest.raises(UserError, match=r"--lam-update is no flag of lapo.py or .*; did you mean --lam-updates"):
        reproduce.main(args, ["--lam-update=3"])
    with pytest.raises(UserError, match="--no-loss-mask is no flag"):
        reproduce.main(args, ["--no-loss-mask"])
    commands = reproduce.run_commands(args, "--slot-lr 1 --wandb-project-name x --no-compile".split())["push"].values()
    assert [command.partition("--seed 1 ")[2] for command in commands] == [
        "--wandb-project-name x --no-compile --data-dir data/paper",
        "--slot-lr 1 --wandb-project-name x --no-compile --data-dir data/paper",
    ]


@pytest.fixture
def folder(tmp_path, monkeypatch) -> Path:
    """The current folder, with a method of one's own. The second seed begins anew once, the third one fails."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "own.py").write_text("""
import os, pathlib, sys, time
seed = int(sys.argv[sys.argv.index("--seed") + 1])
print("GPU", os.environ.get("CUDA_VISIBLE_DEVICES"), "data", pathlib.Path("made").exists(), flush=True)
start = pathlib.Path(f"start{seed}")
if seed == 2 and "--slow" in sys.argv and not start.exists():
    start.touch()
    time.sleep(600)
sys.exit(seed == 3)
""")
    return tmp_path


def test_jobs_side_by_side(folder, data_dir, monkeypatch, capsys):
    """One per GPU; the others go on when one fails."""
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,6")
    args = Args("main-table", env=["planted"], methods=["own"], seeds=4, data_dir=data_dir, jobs=2)
    with pytest.raises(UserError, match="1 commands failed"):
        reproduce.main(args, [])
    assert sorted(re.findall("(done|FAILED).*seed=(.)", capsys.readouterr().out)) == [
        ("FAILED", "3"),
        ("done", "1"),
        ("done", "2"),
        ("done", "4"),
    ]
    logs = [path.read_text().split()[1] for path in (folder / "runs/logs").iterdir()]
    assert {*logs} == {"4", "6"}


@pytest.fixture
def stand_ins(folder) -> Path:
    """Scripts that note their arguments and GPU. The dataset of push fails; tracking waits for a file `go`."""
    for name in ("make_dataset", "make_masks", "masklam"):
        (folder / f"{name}.py").write_text(f"""
import os, sys, time
if "{name}" == "make_dataset" and "push" in sys.argv:
    sys.exit(1)
while "{name}" == "make_masks" and not os.path.exists("go"):
    time.sleep(0.2)
with open("done", "a") as file:
    print("{name}", sys.argv[2], "sam" in sys.argv, os.environ.get("CUDA_VISIBLE_DEVICES"), file=file)
""")
    (folder / "done").touch()
    return folder / "done"


def two_tasks(**options) -> Args:
    return Args("main-table", ["push", "reach"], ["MaskLAM@GT", "MaskLAM@SAM"], seeds=1, quick=True, **options)


def test_each_gpu_gets_a_tracker_and_only_runs_with_data_start(stand_ins, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,6")
    Path("go").touch()
    with pytest.raises(UserError, match="1 commands failed and 2 runs lack their data"):
        reproduce.main(two_tasks(jobs=3), [])
    lines = stand_ins.read_text().splitlines()
    assert sorted(lines[1:3]) == ["make_masks reach False 4", "make_masks reach False 6"]
    assert [line.split()[:2] for line in lines[3:]] == [["masklam", "reach"]] * 2


def test_a_changed_script_is_reported_and_its_saved_copy_runs(folder, data_dir, monkeypatch, capsys):
    monkeypatch.setenv("PYTHONPATH", str(Path(reproduce.__file__).parent))
    (folder / "saved.py").write_text("open('resumed', 'w')")
    (folder / "own.py").write_text("""
from pathlib import Path
from common.run.saved_script import require_same_code
require_same_code(Path(__file__), Path("saved.py"))
""")
    reproduce.main(Args("main-table", env=["planted"], methods=["own"], seeds=1, data_dir=data_dir, jobs=1), [])
    assert "Using the saved script saved.py" in capsys.readouterr().out
    assert (folder / "resumed").exists()


@pytest.fixture(scope="module")
def cluster() -> Iterator[None]:
    with slurm.cluster():
        yield


@pytest.mark.slow
def test_slurm(folder, cluster, capsys):
    """Runs wait for the data. One that reaches its time limit is queued again, alone."""
    (folder / "make_dataset.py").write_text("import pathlib, time; time.sleep(2); pathlib.Path('made').touch()")
    args = Args("main-table", env=["cheetah-run"], methods=["own"], seeds=2, quick=True, slurm=SMALL)
    reproduce.main(args, ["--slow"])
    data, runs = re.findall(r"array (\d+)", capsys.readouterr().out)
    wait_for((folder / "start2").exists)

    def state() -> str:
        squeue = ["squeue", "--noheader", "--array", "--format=%i %T"]
        return subprocess.run(squeue, check=True, capture_output=True, text=True).stdout.strip()

    subprocess.run(["scancel", "--batch", "--signal=USR1", f"{runs}_1"], check=True)  # as Slurm does before the limit
    wait_for(lambda: state() == f"{runs}_1 PENDING")
    time.sleep(2)  # Slurm refuses to start a job again within the second in which it stopped it

    def logs() -> list[str]:
        return [(folder / f"runs/logs/slurm-{runs}_{task}.log").read_text() for task in range(2)]

    def second_one_began_twice() -> bool:
        # It would begin again in two minutes, and Slurm may set that time after it says that the job is pending.
        subprocess.run(["scontrol", "update", f"job={runs}_1", "StartTime=now"], capture_output=True)
        return [log.count("data True") for log in logs()] == [1, 2]

    wait_for(second_one_began_twice)
    assert "data False" not in "".join(logs())
    assert f"slurm-{data}_0.log" in os.listdir(folder / "runs/logs")
    args.slurm = ["partition=none"]
    with pytest.raises(UserError, match="refused: sbatch"):
        reproduce.main(args, [])


def queued(array: str, field: str) -> str:
    return subprocess.check_output(["squeue", "--noheader", f"--jobs={array}", f"--format={field}"], text=True)


@pytest.mark.slow
def test_slurm_runs_wait_only_for_what_they_need(stand_ins, cluster, capsys):
    """The failed dataset of one task cancels its own masks and runs. Simulator masks do not wait for tracking."""
    reproduce.main(two_tasks(slurm=SMALL), [])
    arrays = ",".join(re.findall(r"array (\d+)", capsys.readouterr().out))
    wait_for(lambda: "masklam reach False" in stand_ins.read_text())
    Path("go").touch()
    wait_for(lambda: not queued(arrays, "%i"))
    assert [line.rpartition(" ")[0] for line in stand_ins.read_text().splitlines()] == [
        "make_dataset reach False",
        "masklam reach False",
        "make_masks reach False",
        "masklam reach True",
    ]
    assert len(os.listdir("runs/logs")) == 5  # with that of the failed job


def test_slurm_limit_covers_datasets_trackers_and_runs(stand_ins, cluster, capsys):
    reproduce.main(two_tasks(jobs=2, trackers=2, slurm=[*SMALL, "hold"]), [])
    sizes, arrays = zip(*re.findall(r"(\d+) tasks of array (\d+)", capsys.readouterr().out))
    assert sizes == ("1", "1", "1", "1", "2", "2", "1", "1")  # datasets, runs, trackers, runs; each for both tasks
    waits_for = [{*re.findall(r"after\w+:(\d+)", queued(array, "%E"))} for array in arrays]
    assert waits_for == [set(arrays[:count]) for count in (0, 0, 2, 2, 4, 5, 6, 6)]


def test_slurm_arrays_take_turns_under_a_limit(folder, cluster, data_dir, capsys):
    args = Args("main-table", ["planted"], ["own"], seeds=1001, data_dir=data_dir, jobs=2, slurm=[*SMALL, "hold"])
    reproduce.main(args, [])
    first, second = re.findall(r"array (\d+)", capsys.readouterr().out)
    assert "%2" in queued(first, "%i")
    assert f"afterany:{first}" in queued(second, "%E")


def test_flags_go_to_the_rows_that_have_them(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").touch()
    further = "--mask-dilation -1 --no-loss-mask --probe_size=7 --num-labels 1 2 --own 3"
    args = Args("main-table", env=["push"], methods=["MaskLAM@GT", "IDM", "BC", "mine"], seeds=1)
    commands = reproduce.run_commands(args, further.split())["push"].values()
    assert [command.partition("--seed 1 ")[2].removesuffix(" --data-dir data/paper") for command in commands] == [
        further.removesuffix(" --own 3"),
        "--probe_size=7 --num-labels 1 2",
        "--num-labels 1 2",
        further,
    ]
    assert "baselines.idm runs without --mask-dilation, --no-loss-mask, --own, which" in capsys.readouterr().err


@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without a GPU")
def test_an_unusable_gpu_is_named_before_any_data_is_made(stand_ins):
    Path("go").touch()
    with pytest.raises(UserError, match="a GPU is expected"):
        reproduce.main(two_tasks(jobs=1), ["--device", "cuda"])
    assert not stand_ins.read_text()


@pytest.mark.slow
def test_a_slurm_job_checks_its_gpu_before_rendering(stand_ins, cluster, capsys):
    args = Args("main-table", ["reach"], ["MaskLAM@GT"], seeds=1, quick=True, slurm=SMALL)
    reproduce.main(args, ["--device", "cuda:99"])
    data, runs = re.findall(r"array (\d+)", capsys.readouterr().out)
    wait_for(lambda: not queued(f"{data},{runs}", "%i"))
    assert "GPU" in Path(f"runs/logs/slurm-{data}_0.log").read_text() and not stand_ins.read_text()


@pytest.mark.parametrize(
    ("options", "resources"),
    [
        ("gres=gpu:2", "CPUs/Task=16 MinMemoryNode=64G TresPerNode=2"),
        ("gpus=2", "CPUs/Task=16 MinMemoryNode=64G TresPerJob=2"),
        ("mem-per-cpu=1G", "CPUs/Task=16 MinMemoryCPU=1G TresPerNode=1"),
        ("mem-per-gpu=3G", "CPUs/Task=16 MinMemoryNode=0 TresPerNode=1"),
        ("cpus-per-gpu=4", "CPUs/Task=1 MinMemoryNode=64G TresPerNode=1"),
    ],
)
def test_slurm_options_replace_our_defaults(options, resources, folder, cluster):
    array = reproduce.submit(["true"], Args("all", slurm=["partition=gpu", "hold", options]), folder)
    job = re.sub(r"gres.gpu:", "", slurm.output("scontrol", "show", "job", array))
    assert re.findall(r"(?:CPUs/Task|MinMemory|TresPerNode|TresPerJob)\S+", job) == resources.split()


def test_a_submission_that_is_refused_halfway_leaves_nothing_queued(folder, cluster, capsys, monkeypatch):
    monkeypatch.setitem(reproduce.submit_plan.__globals__, "MAX_ARRAY_SIZE", 2000)  # more than the cluster allows
    with pytest.raises(UserError, match="refused"):
        reproduce.main(Args("main-table", ["push"], ["own"], seeds=1100, quick=True, slurm=[*SMALL, "hold"]), [])
    (dataset,) = re.findall(r"array (\d+)", capsys.readouterr().out)
    assert not queued(dataset, "%i")


@pytest.mark.parametrize("preset", ["laptop", "quick", "starter"])
def test_another_presets_dataset_is_named_with_a_command_for_the_papers(preset, folder, data_dir, capsys, monkeypatch):
    meta = shutil.copytree(data_dir / "planted", Path("data/cheetah-run")) / "meta.json"
    write_json(meta, read_json(meta) | {preset: True})
    monkeypatch.setattr("sys.argv", "reproduce.py ablations --env cheetah-run --data-dir data".split())
    reproduce.main(tyro.cli(Args), [])
    warning, _, words = capsys.readouterr().err.partition("python -m reproduce")
    assert f"data/cheetah-run, a --{preset} dataset" in warning
    reproduce.main(tyro.cli(Args, args=shlex.split(words)), [])
    out, err = capsys.readouterr()
    assert "make_dataset --env cheetah-run --backgrounds davis --data-dir data/paper" in out and not err


def test_the_defaults_warn_of_a_users_own_dataset(folder, data_dir, capsys):
    shutil.copytree(data_dir / "planted", Path("data/cheetah-run"))
    reproduce.main(Args("defaults", ["cheetah-run"], laptop=True, dry_run=True), [])
    assert re.search("data/cheetah-run, which no preset made; .* --data-dir data/laptop", capsys.readouterr().err)


def test_the_papers_plan_does_not_fall_back_to_the_laptop_recipe(folder, data_dir, monkeypatch):
    dataset = shutil.copytree(data_dir / "planted", Path("data/cheetah-run"))
    write_json(dataset / "meta.json", read_json(dataset / "meta.json") | {"laptop": True})
    (dataset / reproduce.FALLBACK).touch()
    monkeypatch.setattr("sys.argv", "reproduce.py --data-dir data".split())
    with pytest.raises(UserError, match=r"runs on it take that preset.* --data-dir data/paper"):
        reproduce.main(Args("ablations", ["cheetah-run"]), [])
