"""The diff of two method scripts is the method."""

import difflib
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
REGION = re.compile(r"( *# --- method: .*? ---\n).*?( *# --- end method ---\n)", re.DOTALL)
# Copies that a user made are looked at too.
METHODS = sorted(path for path in ROOT.glob("*.py") if "# --- method: loss ---" in path.read_text())


@pytest.mark.parametrize("script", METHODS, ids=lambda path: path.name)
def test_common_part_of_method_scripts(script):
    reference, text = ((ROOT / name).read_text() for name in ("lapo.py", script))
    outside = [REGION.sub(r"\1\2", source).splitlines(keepends=True) for source in (reference, text)]
    difference = "".join(difflib.unified_diff(*outside, "lapo.py", script.name))
    assert not difference, f"outside of the marked regions all method scripts are the same:\n{difference}"
