"""What surrounds a user's environment or expert: seeded global generators, and errors of one line."""

from __future__ import annotations

import contextlib
import os
import random
import re
import sys
import traceback
from collections.abc import Callable, Iterator
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Any, NamedTuple

from numpy.random import MT19937, mtrand

from common.cli import UserError


class Generator(NamedTuple):
    seed: Callable[[int], Any]
    get_state: Callable[[], Any]
    set_state: Callable[[Any], Any]


def seed_numpy(seed: int) -> None:
    """Gives NumPy's global generator a new bit generator. Exchanging those is far faster than copying their states."""
    mtrand.set_bit_generator(MT19937(seed))


def global_generators() -> list[Generator]:
    """Python's and NumPy's, and torch's for the CPU if torch has been imported."""
    generators = [
        Generator(random.seed, random.getstate, random.setstate),
        Generator(seed_numpy, mtrand.get_bit_generator, mtrand.set_bit_generator),
    ]
    if torch := sys.modules.get("torch"):
        cpu = torch.default_generator
        generators.append(Generator(cpu.manual_seed, cpu.get_state, cpu.set_state))
    return generators


class SeededGenerators:
    """Inside its `with` blocks, the global generators give a seeded stream that continues from block to block.

    An environment and an expert each have their own, so that the environment can be replayed without the expert.
    """

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.states: dict[int, Any] = {}

    def __enter__(self) -> None:
        self.outside = [(generator, generator.get_state()) for generator in global_generators()]
        for number, (generator, _) in enumerate(self.outside):
            if number in self.states:
                generator.set_state(self.states[number])
            else:
                generator.seed(self.seed)

    def __exit__(self, *error: object) -> None:
        for number, (generator, state) in enumerate(self.outside):
            self.states[number] = generator.get_state()
            generator.set_state(state)


def describe_clash(error: BaseException) -> str:
    """Advice if an error names a module that is hidden by an imported one of the same name. Otherwise it is empty."""
    for name in re.findall(r"'(\w+)", str(error)):
        if imported := getattr(sys.modules.get(name), "__file__", None):
            specs = filter(None, (PathFinder.find_spec(name, [folder]) for folder in sys.path))
            places = {
                os.path.realpath(spec.origin or next(iter(spec.submodule_search_locations or ()))) for spec in specs
            }
            if hidden := " and ".join(sorted(places - {os.path.realpath(imported)})):
                return f"; {imported} hides {hidden} of the same name, so rename your `{name}`"
    return ""


@contextlib.contextmanager
def blaming(culprit: str) -> Iterator[None]:
    """Within it, an error becomes a UserError with the file and line of the user's code that it came from."""
    try:
        yield
    except UserError:
        raise
    except (Exception, SystemExit) as error:  # a module that parses the command line exits
        libraries = (sys.prefix, sys.base_prefix, "<frozen", str(Path(__file__).parents[1]))
        frames = [each for each in traceback.extract_tb(error.__traceback__) if not each.filename.startswith(libraries)]
        place = f" in {frames[-1].filename}, line {frames[-1].lineno}" if frames else ""
        cause = " ".join(str(error).split())[:300]
        clash = describe_clash(error) if isinstance(error, ImportError | AttributeError) else ""
        raise UserError(f"{culprit}{place} ({type(error).__name__}{': ' * bool(cause)}{cause}){clash}") from error
