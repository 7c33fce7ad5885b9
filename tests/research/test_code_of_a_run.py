"""A run is its code: its script, and the user's modules that this imports."""

import shutil
import sys
from pathlib import Path

import numpy as np
import pytest
from common.run.saved_script import modules_of
from research import FAST, edit, python
from written_runs import labels

from common.cli import UserError

pytestmark = pytest.mark.slow

RUN = Path("runs/mine/d/a/seed1")


def exported():
    sys.modules.pop("my_layers", None)
    python(f"export_latents.py {RUN}")
    return np.load(RUN / "latents/d/test.npz")["z"]


def test_seeds_of_other_code(case):
    case("seeds_of_other_code")
    python(f"mine.py {FAST} --seed 1")
    edit("mine.py", "import math", "import math  # a comment is no other code")
    python(f"mine.py {FAST} --seed 2")
    shutil.copy("edited/mine.py", ".")
    python(f"mine.py {FAST} --seed 3")
    first, second, third = labels(Path("runs"))
    assert first == second != third


def test_own_module_edited(case):
    case("own_module_edited")
    python(f"mine.py {FAST} --variant a")
    z = exported()
    assert z.min() < 0
    shutil.copy("edited/my_layers.py", ".")
    with pytest.raises(UserError, match=r"my_layers\.py was edited"):
        python(f"mine.py {FAST} --variant a")
    np.testing.assert_array_equal(exported(), z)
    python(f"mine.py {FAST} --variant a --seed 2")
    assert len(set(labels(Path("runs")))) == 2
    Path("my_layers.py").unlink()
    np.testing.assert_array_equal(exported(), z)


def test_a_module_with_a_file_beside_it_and_a_run_without_its_copy(case, capsys):
    case("own_module_edited")
    Path("my_layers.txt").touch()
    edit("my_layers.py", "def", "open(__file__[:-2] + 'txt').close()\ndef")
    python(f"mine.py {FAST} --variant a")
    z = exported()
    (RUN / "my_layers.py").unlink()
    python(f"mine.py {FAST} --variant a")
    assert "is finished" in capsys.readouterr().out and not (RUN / "my_layers.py").exists()
    np.testing.assert_array_equal(exported(), z)


def test_an_edited_module_that_a_function_imports_is_named(case):
    case("own_module_edited")
    edit("mine.py", "return squash(z)", "import my_layers; return my_layers.squash(z)")
    python(f"mine.py {FAST} --variant a")
    shutil.copy("edited/my_layers.py", ".")
    with pytest.raises(UserError, match=r"my_layers\.py was edited .* restore runs/mine"):
        exported()


def test_packages_and_relative_imports_count_but_libraries_do_not(tmp_path, monkeypatch):
    used = {"nets/__init__.py": "from . import a", "nets/a.py": "from .deep.b import x", "nets/c.py": "import nets.a"}
    used |= {"nets/deep/b.py": "from ..c import y"}
    others = {"mine.py": "import nets, json, torch, common.data, not_installed", "nets/unused.py": ""}
    (tmp_path / "nets/deep").mkdir(parents=True)
    for name, text in (used | others).items():
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    assert modules_of(tmp_path / "mine.py").keys() == used.keys()
    (tmp_path / "nets-1.0.dist-info").mkdir()
    assert not modules_of(tmp_path / "mine.py")


def test_variant_with_slash(case):
    case("first_day")
    for flags in ("--variant base", "--variant ablate/two", "--variant apart --runs-dir runs/other"):
        python(f"masklam.py {FAST} {flags}")
    python("make_figures.py")
    page = Path("figures/quick/index.md").read_text()
    assert "(base)" in page and "(ablate/two)" in page and "apart" not in page
