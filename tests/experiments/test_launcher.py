"""The planned commands on this machine, and on a real Slurm cluster of one node."""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import slurm
from checkout import ROOT
from slurm import wait_for

import make_figures
import reproduce
from common.cli import UserError
from lamtools.experiments import jobs
from lamtools.experiments import slurm as submission
from reproduce import Args

SMALL = ["gpus-per-node=0", "cpus-per-task=1", "mem=500M", "time=5"]
TINY = "--stages lam --lam-updates 2 --batch-size 4 --probe-size 4 --device cpu".split()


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
    args = Args(["main-table"], env=["planted"], methods=["own"], seeds=4, data_dir=data_dir, jobs=2)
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
    return Args(["main-table"], ["push", "reach"], ["MaskLAM@GT", "MaskLAM@SAM"], seeds=1, quick=True, **options)


def test_each_gpu_gets_a_tracker_and_only_runs_with_data_start(stand_ins, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,6")
    Path("go").touch()
    with pytest.raises(UserError, match="1 commands failed and 2 runs lack their data"):
        reproduce.main(two_tasks(jobs=3), [])
    lines = stand_ins.read_text().splitlines()
    assert sorted(lines[1:3]) == ["make_masks reach False 4", "make_masks reach False 6"]
    assert [line.split()[:2] for line in lines[3:]] == [["masklam", "reach"]] * 2


@pytest.fixture(scope="module")
def cluster() -> Iterator[None]:
    with slurm.cluster():
        yield


@pytest.mark.slow
def test_slurm(folder, cluster, capsys):
    """Runs wait for the data. One that reaches its time limit is queued again, alone."""
    (folder / "make_dataset.py").write_text("import pathlib, time; time.sleep(2); pathlib.Path('made').touch()")
    args = Args(["main-table"], env=["cheetah-run"], methods=["own"], seeds=2, quick=True, slurm=SMALL)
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
    args = Args(
        ["main-table"],
        ["planted"],
        ["own", "own --other"],
        seeds=501,
        data_dir=data_dir,
        jobs=2,
        slurm=[*SMALL, "hold"],
    )
    reproduce.main(args, [])
    first, second = re.findall(r"array (\d+)", capsys.readouterr().out)
    assert "%2" in queued(first, "%i")
    assert f"afterany:{first}" in queued(second, "%E")


def test_an_unusable_gpu_is_named_before_any_data_is_made(stand_ins):
    Path("go").touch()
    with pytest.raises(UserError, match="a GPU is expected"):
        reproduce.main(two_tasks(jobs=1), ["--device", "cuda"])
    assert not stand_ins.read_text()


@pytest.mark.slow
def test_a_slurm_job_checks_its_gpu_before_rendering(stand_ins, cluster, capsys):
    args = Args(["main-table"], ["reach"], ["MaskLAM@GT"], seeds=1, quick=True, slurm=SMALL)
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
    array = submission.submit(["true"], Args(["all"], slurm=["partition=gpu", "hold", options]), folder)
    job = re.sub(r"gres.gpu:", "", slurm.output("scontrol", "show", "job", array))
    assert re.findall(r"(?:CPUs/Task|MinMemory|TresPerNode|TresPerJob)\S+", job) == resources.split()


@pytest.mark.parametrize(("options", "visible"), [([], ""), (["gres=none"], "0,1")])
def test_a_laptop_job_leaves_alone_the_gpus_that_it_was_not_granted(options, visible, folder, cluster, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    monkeypatch.delenv("SLURM_GPUS_ON_NODE")
    args = Args(["defaults"], laptop=True, slurm=["cpus-per-task=1", "mem=100M", *options])
    array = submission.submit(['echo "sees $CUDA_VISIBLE_DEVICES."'], args, folder)
    wait_for(lambda: not queued(array, "%i"))
    assert (folder / f"slurm-{array}_0.log").read_text().splitlines()[-1] == f"sees {visible}."


def test_a_submission_that_is_refused_halfway_leaves_nothing_queued(folder, cluster, capsys, monkeypatch):
    monkeypatch.setattr(submission, "MAX_ARRAY_SIZE", 2000)  # more than the cluster allows
    with pytest.raises(UserError, match="refused"):
        reproduce.main(
            Args(["main-table"], ["push"], ["own", "own --other"], seeds=550, quick=True, slurm=[*SMALL, "hold"]), []
        )
    (dataset,) = re.findall(r"array (\d+)", capsys.readouterr().out)
    assert not queued(dataset, "%i")


@pytest.mark.parametrize(("gigabytes", "methods", "limit"), [(100, "LAPO", 8), (8, "LAPO", 3), (11, "LAPO-Slots", 1)])
def test_laptop_jobs_fit_the_free_memory(gigabytes, methods, limit, folder, monkeypatch):
    monkeypatch.setattr(jobs, "free_gigabytes", lambda: gigabytes)
    monkeypatch.setattr(reproduce, "cpu_count", lambda: 8)
    plan = reproduce.make_plan(Args(["defaults"], methods=[methods], laptop=True), [])
    assert reproduce.fitting_jobs(plan, "cpu") == limit


@pytest.mark.slow
def test_a_copy_goes_to_a_table_and_its_edit_never_gets_the_old_numbers(folder, data_dir, cluster, monkeypatch, capsys):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    shutil.copy(ROOT / "lapo.py", "mine.py")
    args = Args(["main-table"], ["planted"], ["mine"], seeds=1, quick=True, data_dir=data_dir, jobs=1)
    reproduce.main(args, TINY)
    assert re.search(r"\| mine +\| 1 +\| \d", capsys.readouterr().out)

    make_figures.main(make_figures.Args(env=["planted"]))
    assert all(Path(f"figures/quick/{name}-planted.png").exists() for name in ("umap", "world-models", "eigen-cam"))
    assert "(eigen-cam-planted.png)\n\nEigen-CAM of each IDM, planted." in Path("figures/quick/index.md").read_text()

    Path("mine.py").write_text(Path("mine.py").read_text().replace("\nFIELDS =", "\nEDITED = True\nFIELDS ="))
    with pytest.raises(UserError, match="1 commands failed"):
        reproduce.main(args, TINY)
    assert "mine.py has changed" in capsys.readouterr().out
    args.slurm = SMALL
    reproduce.main(args, TINY)
    (array,) = re.findall(r"array (\d+)", capsys.readouterr().out)
    wait_for(lambda: not queued(array, "%i"))
    assert "mine.py has changed" in Path(f"runs/logs/slurm-{array}_0.log").read_text()
    make_figures.main(make_figures.Args(model_figures=False))
    assert "earlier code" in Path("figures/quick/main-table.tex").read_text()
