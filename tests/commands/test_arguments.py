"""A run does what a sweep or a notebook tells it, or ends in one line."""

import os
import re
import resource
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from checkout import ROOT
from research import FAST, parsed, python, result

import export_latents
import make_dataset
import masklam
from common.cli import UserError, atomic_path, write_arrays

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("script", "spelled", "plain"),
    [
        ("masklam.py", "--loss_mask=False --laptop=True --quick=False", "--no-loss-mask --laptop"),
        ("masklam.py", "--loss-mask false --quick True --variant=False", "--no-loss-mask --quick --variant False"),
        ("lapo.py", "--laptop --laptop=0", "--no-laptop"),
        ("robots/keypoint_policy.py", "--actions=true --align=False", "--actions true --no-align"),
        ("make_masks.py", "--distill=True", "--distill"),
        ("import_data.py videos a --name b", "--add=True", "--add"),
    ],
)
def test_both_spellings_of_a_switch(script, spelled, plain):
    assert vars(parsed(f"{script} {spelled}")) == vars(parsed(f"{script} {plain}"))


def test_the_manuals_sweep():
    from wandb.sdk.launch.sweeps.utils import create_sweep_command_args

    sweep = yaml.safe_load(re.search(r"```yaml\n(.*?)```", (ROOT / "docs/runs.md").read_text(), re.DOTALL)[1])
    for index in (0, -1):
        point = {name: each.get("values", [each.get("value")])[index] for name, each in sweep["parameters"].items()}
        macros = create_sweep_command_args({"args": {name: {"value": value} for name, value in point.items()}})
        words = [word for part in sweep["command"][3:] for word in macros.get(part.strip("${}"), [part])]
        args = parsed(" ".join([sweep["program"], *words]))
        assert vars(args) == vars(masklam.defaults(args.env, False, True)) | point | {"track": True}


def process(*words, **variables):
    environment = os.environ | {"PYTHONPATH": str(ROOT)} | variables
    return subprocess.run([sys.executable, *words], env=environment, capture_output=True, text=True)


def test_a_program_may_give_paths_as_strings_and_is_warned_of_a_preset_that_it_only_names(case, capsys):
    case("notebook")
    short = {"stages": "lam", "lam_updates": 1, "batch_size": 2, "probe_size": 2, "variant": "a"}
    masklam.main(masklam.Args(env="d", quick=True, data_dir="data", runs_dir="runs", **short))
    assert "warning: Args(quick=True) does not apply the preset" in capsys.readouterr().out
    assert "trained" in result("a") and result("a")["args"]["idm_scale"] == masklam.Args.idm_scale
    make_dataset.main(make_dataset.Args(laptop=True, check=True))
    assert "does not apply the preset" in capsys.readouterr().out


def test_an_interrupt_after_a_run_leaves_ipython_alive(case, tmp_path):
    case("notebook")
    cells = ["import signal; signal.signal(2, signal.default_int_handler)", f"%run mine.py {FAST} --variant a"]
    cells += ["try: signal.raise_signal(2)", "except KeyboardInterrupt: print('still' + ' here')"]
    assert "still here" in process("-m", "IPython", "-c", "\n".join(cells), IPYTHONDIR=str(tmp_path)).stdout
    assert "trained" in result("a", "mine")


def test_batch_of_one(case):
    case("first_day")
    with pytest.raises(UserError, match=r"--batch-size 1: .* at least 2"):
        python("masklam.py --env d --laptop --lam-updates 4 --decoder-updates 10 --policy-updates 4 --batch-size 1")
    assert not Path("runs").exists()


def save_with_torch(path, arrays):
    with atomic_path(path) as temporary, open(temporary, "wb") as file:
        torch.save({name: torch.tensor(array) for name, array in arrays.items()}, file)


@pytest.mark.parametrize("write", [write_arrays, save_with_torch])
def test_a_file_that_does_not_fit_is_named_and_left_out(write, tmp_path):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
    try:
        with pytest.raises(UserError, match=r"a\.h5 cannot be written \(File too large\)"):
            write(tmp_path / "a.h5", {"x": np.ones(1 << 20)})
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not list(tmp_path.iterdir())


def test_a_run_of_one_latent_dimension_is_exported_only_where_its_data_is_found(case, monkeypatch):
    case("other_working_directory")
    python(f"masklam.py {FAST} --latent-dim 1 --variant a")
    Path("runs/masklam/d/a/seed1").rename("elsewhere/best")
    monkeypatch.chdir("elsewhere")
    for command in ("export_latents.py best", f"masklam.py {FAST}", "robots/label_actions.py --env d"):
        with pytest.raises(UserError, match=r"elsewhere/data/d .*--data-dir"):
            python(command)
    export_latents.main(export_latents.Args("best", data_dir="../data"))
    assert np.load("best/latents/d/test.npz")["z"].shape == (49, 1)


def test_script_in_subfolder(case):
    if Path(sys.prefix).resolve() != ROOT / ".venv":
        pytest.skip("needs the environment of `make install`")
    case("script_in_subfolder")
    assert "--loss-mask" in process("ideas/mine.py", "--help", PYTHONPATH="").stdout
