"""One command: with a preset, a method script makes the data that it lacks, and leaves other datasets alone."""

import re
import shlex
from pathlib import Path

import pytest
import tiny_runs

import make_dataset
import make_masks
from common import missing_data
from common.arguments import given_fields
from common.cli import UserError, read_json, write_json
from common.command import parse_command
from lamtools.segmentation.student import Student, save_student
from lamtools.segmentation.weights import download

pytestmark = pytest.mark.slow

DATA = Path("data/cheetah-run")
SMALL = (
    "--num-videos 2 --image-size 32 --episode-length 10 --train-transitions 40 --test-transitions 10 "
    "--shard-transitions 20 --workers 1"
).split()


def render(*words):
    words = [*words, *SMALL]
    make_dataset.main(parse_command(make_dataset.defaults, words, None)[0], given_fields(words))


def train(*flags):
    short = "--lam-updates 2 --stages lam --batch-size 4 --no-compile --device cpu".split()
    tiny_runs.run("masklam", Path(), *short, *flags)


def files():
    return {path: path.read_bytes() for path in DATA.rglob("*.*")}


@pytest.fixture
def calls(tmp_path, monkeypatch):
    """The scripts that a run starts. They run in this process and small, with a random student in place of SAM."""
    monkeypatch.chdir(tmp_path)
    save_student(Student(32), Path("student.pt"))
    started = []

    def call(script, folder, *flags, is_quiet=False):
        assert folder == DATA
        if "--check" not in flags:
            started.append(" ".join([script, *flags]))
        try:
            if script == "make_dataset.py":
                render(*flags)
            else:
                make_masks.main(make_masks.parse_args([*flags, "--student", "student.pt"]))
        except UserError:
            return False
        return True

    monkeypatch.setattr(missing_data, "run_script", call)
    return started


def test_data_and_masks_are_made_once_and_their_cost_is_printed(calls, capsys):
    train("--mask-source", "sam")
    assert calls == [
        "make_dataset.py --quick --backgrounds synthetic",
        "make_masks.py --distill --render distractor --device cpu",
    ]
    assert re.search(r"GB to write.*so about \d+ \w+.*masks first, in about \d+ minutes", capsys.readouterr().out, re.S)
    assert "trained" in read_json(next(Path("runs").rglob("result.json")))
    train("--mask-source", "sam", "--seed", "2")
    assert len(calls) == 2


def test_an_interrupted_dataset_is_finished(calls):
    render("--quick", "--backgrounds", "synthetic")
    before = files()
    (DATA / "train/00001.h5").unlink()
    train()
    assert calls == ["make_dataset.py --quick --renders clean distractor --backgrounds synthetic"]
    assert files() == before


@pytest.mark.parametrize(("lost", "advice"), [(None, "has no sam masks; make them with"), ("00001.h5", "to resume")])
def test_a_dataset_of_other_settings_gets_neither_shards_nor_masks(calls, lost, advice):
    render("--quick", "--backgrounds", "synthetic", "--seed", "3")
    if lost:
        (DATA / "train" / lost).unlink()
    before = files()
    with pytest.raises(UserError, match=advice):
        train("--mask-source", "sam")
    assert not calls and files() == before


def test_masks_that_sam_began_to_track_are_not_replaced(calls):
    render("--quick", "--backgrounds", "synthetic")
    write_json(DATA / "sam.json", {"resolution": 1024})
    with pytest.raises(UserError, match="has no sam masks"):
        train("--mask-source", "sam")
    assert not calls


def test_distilled_masks_are_missing_until_each_shard_has_those_of_the_render(calls):
    train("--mask-source", "sam")
    write_json(DATA / "sam.json", {"distilled": True, "render": "distractor"})
    assert not missing_data.lacks_distilled_masks(DATA, "distractor")
    assert missing_data.lacks_distilled_masks(DATA, "clean")
    (DATA / "test/00000.sam.h5").unlink()
    assert missing_data.lacks_distilled_masks(DATA, "distractor")


@pytest.mark.parametrize(
    ("flags", "cause"),
    [("--laptop", r"another preset \(--quick\)\."), ("--quick", "renders was .*; seed was 3")],
)
def test_a_refusal_is_short_and_its_command_resumes_the_dataset(tmp_path, monkeypatch, flags, cause):
    monkeypatch.chdir(tmp_path)
    render("--quick", "--backgrounds", "synthetic", "--seed", "3", "--renders", "distractor", "clean")
    with pytest.raises(UserError, match=cause) as error:
        render(flags, "--data-dir", "data")
    assert len(str(error.value)) < 600
    words = shlex.split(re.search(r"`.*?(--env .*)`", str(error.value))[1])
    make_dataset.main(parse_command(make_dataset.defaults, [*words, "--check"], None)[0], given_fields(words))


def test_the_real_scripts_and_sam(tmp_path, monkeypatch):
    try:
        download("no test")
    except UserError as error:
        pytest.skip(str(error))
    monkeypatch.chdir(tmp_path)
    smaller = {
        "make_dataset.py": SMALL,
        "make_masks.py": "--label-episodes 2 --label-frames 1 --student-updates 20".split(),
    }
    call = missing_data.run_script
    monkeypatch.setattr(
        missing_data, "run_script", lambda script, *rest, **more: call(script, *rest, *smaller[script], **more)
    )
    train("--mask-source", "sam")
    assert read_json(next(Path("runs").rglob("result.json")))["distilled"]
