"""reproduce.py benchmark and grid: their plans, and the tables of their results."""

import importlib
import shlex
import shutil
from collections import Counter
from pathlib import Path

import pytest
import tyro
import written_runs
from checkout import ROOT

import reproduce
from benchmarks import protocol as recording
from common.cli import UserError, read_json, write_json
from lamtools.experiments import protocol, protocol_results
from lamtools.experiments.flags import value_of
from lamtools.experiments.paper import DCS

PROBES = {f"counterfactual_{name}": 0.5 for name in ("k1", "k4", "pose_k1", "pose_k4")} | {"ridge_nmse": 0.2}


@pytest.fixture(autouse=True)
def record(tmp_path, monkeypatch):
    """A grid that is whole only for MaskLAM's rows on Meta-World, where its second point wins."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(protocol, "RECORD", tmp_path / "record.json")
    grid = [
        {"row": "MaskLAM", "env": "push", "lr": lr, "weight_decay": decay, "nmse": nmse, "counterfactual_k4": k4}
        for (lr, decay), nmse, k4 in zip(protocol.GRID, (0.1, 0.2, 0.4, 0.4), (1, 0.4, 0.3, 1))
    ]
    grid += [run | {"row": "MaskLAM-part-motion"} for run in grid]
    write_json(protocol.RECORD, {"grid": [*grid, grid[0] | {"row": "LAPO"}], "benchmark": []})


@pytest.fixture
def plan(capsys):
    def commands(*arguments, further="", **options):
        capsys.readouterr()
        reproduce.main(reproduce.Args(*arguments, laptop=True, dry_run=True, **options), further.split())
        return capsys.readouterr().out.replace("python -m ", "python ").splitlines()

    return commands


def parsed(command):
    _, script, *words = shlex.split(command.partition(" && ")[0])
    module = importlib.import_module(Path(script).stem)
    return tyro.cli(module.Args, default=module.defaults(words[1], False, True), args=words)


def finish(command, nmse, probes="python evaluate.py"):
    """Writes what a command of the plan would."""
    command, _, evaluation = command.partition(" && ")
    words = shlex.split(command)
    script = Path(words[1])
    env, variant, seed = (value_of(words, name, "") for name in ("env", "variant", "seed"))
    run = written_runs.write_run(Path("runs/benchmark"), script.stem, env, variant, int(seed), nmse)
    assert str(run) in evaluation.split()
    shutil.copy(script if script.suffix else ROOT / f"{script}.py", run)
    result = read_json(run / "result.json")
    result["args"] |= {"variant": variant, "lam_lr": 0.1, "weight_decay": 0.1}
    result |= {"core_minutes": 1, "stages": {"lam": {"command": command, "commit": "", "machine": ""}}}
    write_json(run / "result.json", result)
    write_json(run / "evaluations/probes_branches=2000_masks=gt.json", PROBES | {"command": probes})


def test_each_task_has_its_own_segmenter_and_four_have_all_rows(plan):
    commands = plan("benchmark")
    assert all(" --distill " in command for command in commands[:14])
    counts = Counter(value_of(command.split(), "env", "") for command in commands[14:])
    assert {counts.pop(env) for env in protocol.TASKS} == {3 * (len(protocol.ROWS) - len(protocol.ON_REQUEST))}
    assert list(counts.values()) == [1] * 10


@pytest.mark.parametrize("env", ["cheetah-run", "pick-place"])
def test_methods_have_one_width_and_probe_and_only_named_rows_our_additions(plan, env):
    _, *commands = plan("benchmark", [env], list(protocol.ROWS), seeds=1)
    runs = [parsed(command) for command in commands if protocol.CONTROLS not in command]
    assert {(args.latent_dim, args.probe_size, args.mask_source) for args in runs} == {(128, 300, "sam-distilled")}
    assert [args.variant for args in runs if getattr(args, "idm_mask", False)] == ["MaskLAM-masked-input"]
    with_part_motion = [protocol.row_of(args.variant) for args in runs if getattr(args, "part_motion", False)]
    assert with_part_motion == ["LAPO-part-motion", "MaskLAM-part-motion", "MaskLAM-masked-input"]


def test_the_grid_reaches_each_optimizer_and_has_other_episodes(plan):
    data, *runs = map(parsed, plan("grid", ["push"]))
    points = [(args.lam_lr, args.lam_weight_decay) for args in runs]
    assert points == [*protocol.GRID * 5, (0.001, 3)]  # beyond the winner of the only whole grid
    assert len({args.variant for args in runs}) == 21
    assert data.seed != parsed(plan("benchmark", ["push"])[0]).seed


def test_only_a_whole_grid_of_the_same_suite_chooses(plan):
    args = parsed(plan("benchmark", ["door-open"], ["MaskLAM-masked-input"])[1])
    assert (args.lam_lr, args.lam_weight_decay) == protocol.GRID[1]
    assert protocol.best_point("LAPO", "door-open") is protocol.best_point("MaskLAM", "hopper-hop") is None


def test_a_copy_of_masklam_runs_as_its_row_and_gets_its_own(plan):
    shutil.copy(ROOT / "masklam.py", "my_copy.py")
    _, original, copy = plan("benchmark", ["reach"], ["MaskLAM", "my_copy"])
    assert copy.partition("--env")[2] == original.partition("--env")[2].replace("MaskLAM", "my_copy").replace(
        "/masklam/reach", "/my_copy/reach"
    )
    finish(copy, 0.25)
    assert [run["row"] for run in protocol_results.read("benchmark", Path("runs/benchmark"))] == ["my_copy"]
    assert "evaluate" not in plan("benchmark", ["reach"], ["my_copy"])[1]


def test_only_runs_of_the_protocol_share_a_row(plan, tmp_path):
    _, first, second, _, fourth, lapo, *_ = plan("benchmark", ["pick-place"], ["MaskLAM", "LAPO"], seeds=4)
    finish(first, 0.1)
    finish(second, 0.3)
    finish(plan("benchmark", ["pick-place"], ["MaskLAM"], further="--latent-dim 512 --device cpu")[3], 0.05)
    finish(fourth, 0.9, probes="python evaluate.py --branch-masks gt")
    finish(lapo, 0.7)
    for _ in range(2):
        recording.main(recording.Args("benchmark", figure=tmp_path / "figure.png"))
    lines = protocol_results.table("benchmark", read_json(protocol.RECORD)["benchmark"]).splitlines()[2:]
    assert [[line.split("|")[column].strip() for column in (2, 3, 4, 7)] for line in lines] == [
        ["LAPO, no grid", "1", "0.700", "0.547"],
        ["MaskLAM", "2", "0.200 ± 0.141", "0.132"],
        ["MaskLAM, --latent-dim 512", "1", "0.050", ""],
        ["the simulator's pose", "", "", ""],
    ]
    assert (tmp_path / "figure.png").exists()


def test_a_run_from_before_its_grid_resumes_with_its_preset_and_keeps_its_own_row(plan):
    _, untuned = plan("benchmark", ["reach"], ["LAPO"])
    finish(untuned, 0.7)
    record = read_json(protocol.RECORD)
    write_json(protocol.RECORD, record | {"grid": [run | {"row": "LAPO"} for run in record["grid"][:4]]})
    finish(plan("benchmark", ["reach"], ["LAPO"], seeds=2)[2], 0.5)

    _, first, second = plan("benchmark", ["reach"], ["LAPO"], seeds=2)
    assert first == untuned.partition(" && ")[0]
    assert (parsed(second).lam_lr, parsed(second).lam_weight_decay) == protocol.GRID[1]
    rows = {run["row"]: run["nmse"] for run in protocol_results.read("benchmark", Path("runs/benchmark"))}
    assert rows == {"LAPO, no grid": 0.7, "LAPO": 0.5}


def test_a_run_of_0_33_resumes_as_a_row_of_part_motion_even_if_the_grid_has_another_winner(plan):
    released = (
        "python masklam --env reach --seed 1 --mask-source sam-distilled --part-motion --fdm-scale 2 "
        "--batch-size 32 --lam-updates 800 --no-idm-mask --probe-size 300 --stages lam --latent-dim 128 "
        "--variant MaskLAM --lam-lr 0.01 --weight-decay 1.0 "
        "--laptop --runs-dir runs/benchmark --data-dir data/benchmark"
    )
    finish(f"{released} && runs/benchmark/masklam/reach/MaskLAM/seed1", 0.3)
    _, resumed, preset = plan("benchmark", ["reach"], ["MaskLAM-part-motion", "MaskLAM"])
    assert resumed == released
    finish(preset, 0.4)
    rows = {run["row"]: run["nmse"] for run in protocol_results.read("benchmark", Path("runs/benchmark"))}
    assert rows == {"MaskLAM-part-motion, --lam-lr 0.01": 0.3, "MaskLAM": 0.4}


def test_a_point_beyond_the_grid_joins_its_row_before_the_record_asks_for_it():
    (run,) = protocol.row_runs("grid", "LAPO", "push", [(0.03, 3.0)])
    finish(
        f"python {run.replace('.py', '')} --env push --seed 1 && runs/benchmark/lapo/push/LAPO-preset_0.03_3.0/seed1",
        0.3,
    )
    assert [run["row"] for run in protocol_results.read("grid", Path("runs/benchmark"))] == ["LAPO"]


def test_the_record_names_no_folder(plan, tmp_path):
    finish(plan("benchmark", ["pick-place"], ["LAPO-Slots"], further="--shared-cache-dir features")[1], 0.3)
    recording.main(recording.Args("benchmark", figure=tmp_path / "figure.png"))
    (run,) = read_json(protocol.RECORD)["benchmark"]
    assert "-dir" not in run["command"]


def test_a_rerun_keeps_both_results(plan, tmp_path):
    command = plan("benchmark", ["pick-place"], ["LAPO"])[1]
    for nmse in (0.3, 0.4, 0.4):
        shutil.rmtree("runs", ignore_errors=True)
        finish(command, nmse)
        recording.main(recording.Args("benchmark", figure=tmp_path / "figure.png"))
    (run,) = read_json(protocol.RECORD)["benchmark"]
    assert [each["nmse"] for each in (run, *run["other_runs"])] == [0.4, 0.3]


def test_mistakes_show_before_any_work(plan):
    with pytest.raises(UserError, match="add --laptop"):
        reproduce.main(reproduce.Args("benchmark"), [])
    with pytest.raises(UserError, match=r"there is no nothing\.py"):
        plan("benchmark", methods=["nothing"])
    with pytest.raises(UserError, match="has no grid"):
        plan("grid", methods=["DINOv2"])


def test_only_a_further_task_counts_without_branches(plan):
    for env in ("reach", "pick-place"):
        finish(plan("benchmark", [env], ["MaskLAM"])[1], 0.25)
        (path,) = Path("runs").glob(f"**/{env}/**/probes_*.json")
        write_json(path.with_name("probes.json"), {"ridge_nmse": 0.2})
        path.unlink()
    _, _, row = protocol_results.summary("benchmark", Path("runs/benchmark"), []).splitlines()
    assert row.replace(" ", "").startswith("|reach|0.250|")


def test_a_suites_mean_weighs_tasks_alike_and_needs_all_of_them():
    runs = [{"row": "MaskLAM", "env": env, "nmse": 0.2} for env in (*DCS, "push")]
    runs += [runs[0] | {"nmse": 1.0}, runs[0] | {"row": "MaskLAM, --latent-dim 512", "nmse": 9}]
    *_, mean, last = protocol_results.beside_paper(runs).replace(" ", "").splitlines()
    assert mean.startswith("|**ControlSuite**|0.300|0.233|") and last.startswith("|push|")
