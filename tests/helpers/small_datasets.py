"""Simulated datasets that render in a second or two."""

import make_dataset
from common.command import parse_command

FLAGS = "--quick --backgrounds synthetic --renders distractor --workers 1 --data-dir data"


def render(flags: str) -> None:
    """Runs make_dataset.py in this process, and in the current folder."""
    make_dataset.main(parse_command(make_dataset.defaults, f"{FLAGS} {flags}".split(), None)[0])
