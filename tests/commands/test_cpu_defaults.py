"""A machine with a GPU compiles by default, which would slow down a run on its CPU."""

import pytest

import lapo
from common.command import parse_command


@pytest.mark.parametrize(
    ("flags", "compiles"), [("--device cpu", False), ("--device=cpu --compile", True), ("--device cuda", True)]
)
def test_a_cpu_compiles_only_when_asked(flags, compiles, monkeypatch):
    def defaults(env, quick):
        return lapo.Args(compile=True)

    monkeypatch.setattr(lapo.Args, "compile", True)
    assert parse_command(defaults, flags.split(), None)[0].compile == compiles
