"""The paper's runs as commands, on this machine and on a real Slurm cluster of one node."""

import importlib
import os
import re
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import tyro

import reproduce
from common.cli import UserError, write_json
from common.run import difference
from reproduce import Args

SLURM = Path(__file__).parents[2] / "shared/tools/one_node_slurm.sh"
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
        f" && python make_masks.py --env cheetah-run {folder}",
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
    assert re.findall(r"make_masks\.py --env push(.*?) --data-dir", output) == to_make
    assert re.findall(r"--mask-source (\S+)", output) == sources


def test_masks_of_one_render_resume_with_it_and_do_not_serve_the_other(data_dir, tmp_path, capsys):
    dataset = shutil.copytree(data_dir / "planted", tmp_path / "push")
    write_json(dataset / "sam.json", {"distilled": True, "render": "distractor"})
    reproduce.main(Args("main-table", ["push"], ["MaskLAM@SAM-distilled"], data_dir=tmp_path), [])
    assert "make_masks.py --env push --distill --render distractor" in capsys.readouterr().out
    with pytest.raises(UserError, match="only the distractor render"):
        reproduce.main(Args("clean", ["push"], ["MaskLAM@SAM-distilled"], data_dir=tmp_path), [])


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


def test_a_changed_script_is_reported_and_its_saved_copy_runs(folder, data_dir, monkeypatch, capsys):
    monkeypatch.setenv("PYTHONPATH", str(Path(reproduce.__file__).parent))
    (folder / "saved.py").write_text("open('resumed', 'w')")
    (folder / "own.py").write_text("""
from pathlib import Path
from common.saved_script import require_same_code
require_same_code(Path(__file__), Path("saved.py"))
""")
    reproduce.main(Args("main-table", env=["planted"], methods=["own"], seeds=1, data_dir=data_dir, jobs=1), [])
    assert "Using the saved script saved.py" in capsys.readouterr().out
    assert (folder / "resumed").exists()


@pytest.fixture(scope="module")
def cluster() -> Iterator[None]:
    if shutil.which("slurmctld") is None or not SLURM.exists():
        pytest.skip("Slurm is not installed")
    folder = Path(tempfile.mkdtemp())  # pytest's own are closed to the user that the cluster's database runs as
    try:
        subprocess.run([SLURM, "start", folder], check=True)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("SLURM_CONF", str(folder / "slurm.conf"))
            yield
    finally:
        subprocess.run([SLURM, "stop", folder])
        shutil.rmtree(folder, ignore_errors=True)


def wait_for(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.2)


def test_slurm(folder, cluster, capsys):
    """Runs wait for the data. One that reaches its time limit is queued again, alone."""
    (folder / "make_dataset.py").write_text("import pathlib, time; time.sleep(2); pathlib.Path('made').touch()")
    args = Args("main-table", env=["cheetah-run"], methods=["own"], seeds=2, slurm=SMALL)
    reproduce.main(args, ["--slow"])
    data, runs = re.findall(r"array (\d+)", capsys.readouterr().out)
    wait_for((folder / "start2").exists)

    def state() -> str:
        squeue = ["squeue", "--noheader", "--array", "--format=%i %T"]
        return subprocess.run(squeue, check=True, capture_output=True, text=True).stdout.strip()

    subprocess.run(["scancel", "--batch", "--signal=USR1", f"{runs}_1"], check=True)  # as Slurm does before the limit
    wait_for(lambda: state() == f"{runs}_1 PENDING")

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


def test_slurm_starts_no_run_without_its_data(folder, cluster, capsys):
    (folder / "make_dataset.py").write_text("raise SystemExit(1)")
    reproduce.main(Args("main-table", env=["cheetah-run"], methods=["own"], seeds=1, slurm=SMALL), [])
    data, runs = re.findall(r"array (\d+)", capsys.readouterr().out)
    wait_for(lambda: not queued(runs, "%i"))
    assert os.listdir(folder / "runs/logs") == [f"slurm-{data}_0.log"]


def test_slurm_arrays_take_turns_under_a_limit(folder, cluster, data_dir, capsys):
    args = Args("main-table", ["planted"], ["own"], seeds=1001, data_dir=data_dir, jobs=2, slurm=[*SMALL, "hold"])
    reproduce.main(args, [])
    first, second = re.findall(r"array (\d+)", capsys.readouterr().out)
    assert "%2" in queued(first, "%i")
    assert f"afterany:{first}" in queued(second, "%E")


def test_flags_go_to_the_rows_that_have_them(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").touch()
    further = "--mask-dilation -1 --no-loss-mask --probe_size=7 --num-labels 1 2 --typo 3"
    args = Args("main-table", env=["push"], methods=["MaskLAM@GT", "IDM", "BC", "mine"], seeds=1)
    commands = reproduce.run_commands(args, further.split())["push"].values()
    assert [command.partition("--seed 1 ")[2] for command in commands] == [
        further,
        "--probe_size=7 --num-labels 1 2 --typo 3",
        "--num-labels 1 2 --typo 3",
        further,
    ]
    assert "baselines.idm runs without --mask-dilation, --no-loss-mask, which" in capsys.readouterr().err
