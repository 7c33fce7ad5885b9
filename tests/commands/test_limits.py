"""Numbers out of range, names that leave their folder and oversized input are refused before any work."""

import dataclasses
import importlib
import math
import shutil
import tomllib
import typing
from pathlib import Path
from types import SimpleNamespace

import pytest
from checkout import ROOT

import make_dataset
import masklam
from common.arguments import dataclasses_of, parse_flags, validate_args
from common.cli import MAX_JSON_DEPTH, UserError, read_json
from common.command import parse_command
from common.limits import limits_of
from common.tasks import TASKS

SCRIPTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["py-modules"]
SCRIPTS += ["baselines.bc", "baselines.idm", "robots.label_actions", "robots.keypoint_policy", "robots.linear_lam"]


@pytest.fixture(autouse=True)
def nothing_is_written(tmp_path_factory, monkeypatch):
    monkeypatch.chdir(tmp_path_factory.mktemp("empty"))
    yield
    assert not list(Path().iterdir())


def is_numeric(hint):
    return hint in (int, float) or any(map(is_numeric, typing.get_args(hint)))


def numeric_flags(script):
    """Each class of a script's arguments with each of its numeric flags."""
    module = importlib.import_module(script)
    for flags in dataclasses_of(getattr(module, "Args", None) or module.Source):
        hints = typing.get_type_hints(flags)
        names = (field.name for field in dataclasses.fields(flags) if "Suppress" not in str(field.type))
        yield from ((flags, name) for name in names if is_numeric(hints[name]))


@pytest.mark.parametrize("script", SCRIPTS)
def test_every_numeric_flag_has_a_range_which_main_checks_first(script):
    main = importlib.import_module(script).main
    for flags, name in numeric_flags(script):
        assert name in limits_of(flags)[0], f"{name} needs a range in common/limits.py"
        fields = dataclasses.fields(flags)
        required = [each.name for each in fields if each.default is each.default_factory is dataclasses.MISSING]
        for value in (math.nan, -(10**40)):
            args = flags(**dict.fromkeys(required, "x"))
            object.__setattr__(args, name, value)
            with pytest.raises(UserError, match=f"^--{name.replace('_', '-')} {value}: must be"):
                main(args, []) if script == "reproduce" else main(args)


@pytest.mark.parametrize("script", ["lapo", "masklam", "laom_labels", "laof", "lapo_slots", "make_dataset"])
def test_all_presets_are_within_the_ranges(script):
    for env in TASKS:
        for quick, laptop in ((False, False), (True, False), (False, True)):
            args = importlib.import_module(script).defaults(env, quick, laptop)
            for name, allowed in limits_of(args)[0].items():
                value = getattr(args, name, None)
                assert not isinstance(value, int | float) or not allowed.unmet(value), name


@pytest.mark.parametrize(
    ("script", "words", "message"),
    [
        (masklam, ["--latent-dim", "100000000"], "must be at most 16,384$"),
        (masklam, ["--num-labels", "5", "-1"], "--num-labels -1: must be at least 1$"),
        (masklam, ["--lam-epochs", "0"], "must be above 0$"),
        (make_dataset, ["--image-size", "60"], "must be a multiple of 8$"),
        (make_dataset, ["--noise-correlation", "1"], "must be below 1$"),
        (masklam, ["--env", ""], "the name is empty"),
        (masklam, ["--env", "."], "the name is empty"),
        (masklam, ["--env", "../up"], "must stay inside its folder"),
        (masklam, ["--env", "x" * 300], "at most 200 bytes"),
        (masklam, ["--variant", "a/../../out"], "must stay inside its folder"),
        (masklam, ["--variant", "/out"], "must stay inside its folder"),
        (masklam, ["--variant", "one\ntwo"], r"^--variant 'one\\ntwo': .* control characters"),
        (masklam, ["--mask-source", "gt+../sam"], "must stay inside its folder"),
    ],
)
def test_a_command_line_is_refused_in_one_line(script, words, message):
    with pytest.raises(UserError, match=message):
        parse_command(script.defaults, ["--quick", *words], None)


def test_a_count_from_python_must_be_whole():
    with pytest.raises(UserError, match=r"--lam-updates 10000\.0: must be a whole number"):
        validate_args(masklam.Args(lam_updates=1e4))


def test_a_copys_own_flags_and_ordinary_names_pass():
    @dataclasses.dataclass
    class Args(masklam.Args):
        codebook_updates: int = 1
        size: int = 8  # as in import_data.py
        num_slots: int = 0  # as in lapo_slots.py

    args = parse_flags(Args, ["--codebook-updates", "-3", "--size", "5", "--variant", "sweep/größe 1..2"], None)
    assert (args.codebook_updates, args.size, args.num_slots, args.variant) == (-3, 5, 0, "sweep/größe 1..2")


@pytest.mark.parametrize("depth", [MAX_JSON_DEPTH, MAX_JSON_DEPTH + 1, 100_000])
def test_the_nesting_of_json_is_limited(depth, tmp_path):
    path = tmp_path / "meta.json"
    path.write_text('{"a": ' + "[" * (depth - 1) + "]" * (depth - 1) + "}")
    if depth == MAX_JSON_DEPTH:
        assert list(read_json(path)) == ["a"]
    else:
        with pytest.raises(UserError, match=r"meta\.json has lists or objects nested more than 100 deep"):
            read_json(path)


@pytest.mark.parametrize(("free", "message"), [(1e9, "GB to write, 1.00 GB free"), (1e20, "at most 100,000 shards")])
def test_an_absurd_dataset_is_refused_before_its_shards_are_listed(free, message, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=free))
    args = dataclasses.replace(make_dataset.defaults("push", quick=True), train_transitions=10**8)
    monkeypatch.setattr(make_dataset, "in_worker", None)
    with pytest.raises(UserError, match=message):
        make_dataset.main(args)
