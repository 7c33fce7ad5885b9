"""Our benchmark of latent actions, and the grid that tunes its methods: what reproduce.py runs for them."""

from __future__ import annotations

import itertools
import re
import shlex
from pathlib import Path

from common.cli import UserError, read_json
from common.installation import python_command
from common.tasks import is_meta_world
from lamtools.experiments import overnight
from lamtools.experiments.flags import CONTROLS, by_field, declared, value_of
from lamtools.experiments.paper import DCS, DMW
from laptop_recipe.presets import SUITES, WARP_TASKS

EXPERIMENTS = ("benchmark", "grid")
RECORD = Path(__file__).with_name("protocol_runs.json")
TASKS = ["cheetah-run", "hopper-hop", "pick-place", "door-open"]  # on the paper's others, only MaskLAM runs, once
GRID = list(itertools.product((0.003, 0.01), (0.1, 1.0)))  # learning rate and weight decay
BEYOND = {0.003: 0.001, 0.01: 0.03, 0.1: 0.03, 1.0: 3.0}  # each of these values, one step further out
ALL_POINTS = GRID + [(BEYOND[lr], BEYOND[decay]) for lr, decay in GRID]
GRID_DATA = {  # changes to the benchmark's datasets
    "walker-run": "--train-transitions 24000 --test-transitions 4000 --shard-transitions 4000 --episode-length 500",
    "push": "--train-transitions 8000 --test-transitions 2000",
}

MASKS = "--mask-source sam-distilled"
STAGE_1 = "--stages lam --latent-dim 128"
PROBE_SIZES = {"benchmark": 300, "grid": 150}
PART_MOTION = "--part-motion --fdm-scale 2 --batch-size 32 --lam-updates 800"
ROWS = {
    "silhouettes": f"{CONTROLS} --features silhouettes",
    "mask-motion": f"{CONTROLS} --features mask-motion",
    "DINOv2": f"{CONTROLS} --features DINOv2",
    "LAPO": "lapo.py",
    "LAOM-Labels": "laom_labels.py",
    "LAOF": "laof.py",
    "LAPO-Slots": "lapo_slots.py",
    "MaskLAM": "masklam.py",
    "LAPO-part-motion": f"lapo.py {PART_MOTION}",
    "MaskLAM-part-motion": f"masklam.py {PART_MOTION} --no-idm-mask",
    "MaskLAM-masked-input": f"masklam.py {PART_MOTION} --idm-mask",
}
ON_REQUEST = ("LAPO-part-motion", "MaskLAM-masked-input")
# Up to 0.33.0 these rows had the plain names, which their runs' folders keep. The presets' folders end in PRESET.
FOLDERS = {"LAPO-part-motion": "LAPO", "MaskLAM-part-motion": "MaskLAM"}
PRESET = "-preset"
DCS_LAM_LABELS = {"LAOM-Labels": 20_000, "LAPO-Slots": 5000}  # more than the decoder has on the Control Suite
RECORDED_FLAGS = {  # where the benchmark and the grid differ from the presets
    "LAOM-Labels": "--max-offset 1",
    "LAOF": "--raft-size 128 --raft-iterations 2",
    "LAPO-Slots": "--slots-starts 1 --slots-updates 1500 --latent-gelu",
}
TUNED = ["LAPO", "LAOM-Labels", "LAOF", "LAPO-Slots", "MaskLAM"]  # their best points are their presets
OPTIMIZER = re.compile(r" --variant \S+( --lam-lr \S+ --(lam-)?weight-decay \S+)?")  # as the plan adds it to a command


def recipe(row: str) -> tuple[str, str]:
    """A row's script with its flags, and the row whose grid counts. A copy of masklam.py or lapo.py has theirs."""
    if row in ROWS:
        return ROWS[row], row.replace("-masked-input", "-part-motion")
    script = f"{row}.py"
    if not Path(script).exists():
        raise UserError(f"--methods: there is no {script}; the built-in rows are {', '.join(ROWS)}")
    if "part_motion" not in declared(script):
        return script, row
    return script, "MaskLAM" if "idm_mask" in declared(script) else "LAPO"


def usual_rows(experiment: str) -> list[str]:
    return TUNED if experiment == "grid" else [row for row in ROWS if row not in ON_REQUEST]


def scripts(experiment: str, rows: list[str]) -> list[str]:
    return sorted({recipe(row)[0].split()[0] for row in rows or usual_rows(experiment)})


def variant_of(experiment: str, row: str) -> str:
    """The name of a row's runs, which the grid follows with a point."""
    is_preset = recipe(row)[1] in (TUNED if experiment == "grid" else FOLDERS.values())
    return FOLDERS.get(row, Path(row).name + PRESET * is_preset)


def row_of(variant: str) -> str:
    """The built-in row that has runs of this name, if there is one."""
    name = variant.partition("_")[0]
    return {folder: row for row, folder in FOLDERS.items()}.get(name, name.removesuffix(PRESET))


def grid_errors(row: str, env: str) -> dict[tuple[float, float], float]:
    """The product of both probes' errors at each recorded point on the suite of `env`, if all of GRID has run."""
    errors = {
        (run["lr"], run["weight_decay"]): run["nmse"] * run["counterfactual_k4"]
        for run in read_json(RECORD)["grid"]
        if run["row"] == row and is_meta_world(run["env"]) == is_meta_world(env)
    }
    return errors if errors.keys() >= set(GRID) else {}


def points(errors: dict[tuple[float, float], float]) -> list[tuple[float, float]]:
    """The points of GRID. All lie on its edge, so once their errors are known, the one beyond the best follows."""
    if not errors:
        return GRID
    lr, decay = min(GRID, key=errors.__getitem__)
    return [*GRID, (BEYOND[lr], BEYOND[decay])]


def best_point(row: str, env: str) -> tuple[float, float] | None:
    """The recorded point with the lowest error on the suite of `env`; None unless all of GRID has run."""
    errors = grid_errors(row, env)
    return min(errors, key=errors.__getitem__, default=None)


def optimizer_flags(script: str, point: tuple[float, float] | None) -> str:
    """Those of a point of the grid, to append to a command."""
    decay = "--lam-weight-decay" if "lam_weight_decay" in declared(script) else "--weight-decay"
    return f" --lam-lr {point[0]} {decay} {point[1]}" if point else ""


def row_runs(experiment: str, row: str, env: str, tried: list[tuple[float, float]] | None = None) -> list[str]:
    """The script and flags of a row's run, or of each point of its grid, which has the simulator's masks.

    tried: other points than the `points` of the record.
    """
    command, tuned_as = recipe(row)
    script, *flags = command.split()
    flags += ["--probe-size", str(PROBE_SIZES[experiment])]
    # In the grid and on Meta-World, the recorded LAOM-Labels has only the decoder's labels.
    if row in DCS_LAM_LABELS and env in DCS and (experiment, row) != ("grid", "LAOM-Labels"):
        flags += ["--lam-labels", str(DCS_LAM_LABELS[row])]
    elif row == "LAOM-Labels":
        flags += ["--lam-labels", str(SUITES[overnight.suite_of(env)]["num_labels"][0])]
    flags += RECORDED_FLAGS.get(row, "").split()
    # The probe on branches reads k = 4. A copy of the first edition lacks --level-frames, and has this k already.
    if env in WARP_TASKS and tuned_as in FOLDERS.values() and "level_frames" in declared(script):
        flags += ["--max-offset", "4"]
    command = " ".join([script, *([MASKS] if experiment == "benchmark" else []), *flags])
    if script == CONTROLS:
        if experiment == "grid":
            raise UserError(f"--methods {row}: a control trains nothing, so it has no grid")
        return [command]
    command += f" {STAGE_1} --variant {variant_of(experiment, row)}"
    if experiment == "grid":
        tried = tried or points(grid_errors(tuned_as, env))
        return [f"{command}_{lr}_{decay}{optimizer_flags(script, (lr, decay))}" for lr, decay in tried]
    return [command + optimizer_flags(script, best_point(tuned_as, env))]


def planned_runs(experiment: str, envs: list[str], rows: list[str], seeds: int | None) -> list[tuple[str, str, int]]:
    """The task, script with flags, and seed of each run."""
    is_grid = experiment == "grid"
    planned = []
    for env in envs or (GRID_DATA if is_grid else TASKS if rows else DCS + DMW):
        for row in rows or (usual_rows(experiment) if is_grid or envs or env in TASKS else ["MaskLAM"]):
            usual = 3 if env in TASKS and not is_grid else 1
            for seed in range(1, 1 + (usual if seeds is None else seeds)):
                planned += [(env, run, seed) for run in row_runs(experiment, row, env)]
    return planned


def dataset_flags(experiment: str, env: str) -> list[str]:
    """Of make_dataset.py."""
    flags = by_field(overnight.dataset_flags(env, needs_clean=False))
    flags.pop("renders", None)
    if experiment == "grid":
        flags |= by_field(f"--seed 7 {GRID_DATA.get(env, '')}".split())
    return list(itertools.chain(*flags.values()))


def probes_file(run: Path) -> Path | None:
    """What evaluate.py --probes has written with the usual branches and the run's own masks."""
    files = sorted(run.glob("evaluations/probes_branches=2000_*.json"))
    return next((path for path in files if "branch_masks" not in by_field(read_json(path)["command"].split())), None)


def with_probes(script: str, command: str) -> str:
    """A run's command, followed by that of its probes unless they are there.

    A run that began before its method's grid was recorded or extended keeps its optimizer, or it could not resume.
    """
    words = shlex.split(command)
    runs_dir, env, variant, seed = (value_of(words, name, "") for name in ("runs_dir", "env", "variant", "seed"))
    run = Path(runs_dir, Path(script).stem, env, variant, f"seed{seed}")
    if row_of(variant) in ROWS and (run / "result.json").exists():
        stages = read_json(run / "result.json").get("stages", {})
        if begun := OPTIMIZER.search(" ".join(stage["command"] for stage in stages.values())):
            command = OPTIMIZER.sub(begun[0], command, count=1)
    if script == CONTROLS or probes_file(run):
        return command
    places = [word for name in ("device", "data_dir", "clips_dir") for word in by_field(words).get(name, [])]
    return f"{command} && {python_command('evaluate.py', str(run), '--probes', *places)}"
