"""Tables keep runs of different code apart, and find runs whose variant has a slash."""

import shutil
from pathlib import Path

import pytest
from research import FAST, edit, python
from written_runs import labels

pytestmark = pytest.mark.slow


def test_seeds_of_other_code(case):
    case("seeds_of_other_code")
    python(f"mine.py {FAST} --seed 1")
    edit("mine.py", "import math", "import math  # a comment is no other code")
    python(f"mine.py {FAST} --seed 2")
    shutil.copy("edited/mine.py", ".")
    python(f"mine.py {FAST} --seed 3")
    first, second, third = labels(Path("runs"))
    assert first == second != third


def test_variant_with_slash(case):
    case("first_day")
    for flags in ("--variant base", "--variant ablate/two", "--variant apart --runs-dir runs/other"):
        python(f"masklam.py {FAST} {flags}")
    python("make_figures.py")
    page = Path("figures/quick/index.md").read_text()
    assert "(base)" in page and "(ablate/two)" in page and "apart" not in page
