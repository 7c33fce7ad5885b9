"""What README and docs tell to type is understood, and what they link to is there."""

import fnmatch
import importlib
import itertools
import re
import shlex
import subprocess
import tomllib
from pathlib import Path

import pytest
import tyro

from common.arguments import has_switch, value_of
from common.run.settings import difference
from lamtools.experiments.records import RESULTS

ROOT = Path(__file__).parents[2]
READMES = [ROOT / folder / "README.md" for folder in ("", "benchmarks", "lamtools/migrate", "pretrained", "robots")]
PAGES = [*READMES, ROOT / "CHANGELOG.md", RESULTS / "tables.md", *(ROOT / "docs").glob("*.md")]
# A copy of masklam.py is named mine.py there.
COMMANDS = {
    line.replace("mine.py", "masklam.py")
    for page in PAGES
    for line in re.findall(
        r"^(?:\w+=\S+ )*python ((?:\w+\.py|-m ).*)", page.read_text().replace("\\\n", ""), re.MULTILINE
    )
}


def defaults(module, words):
    env, quick, laptop = (
        value_of(words, "env", module.Args.env),
        has_switch(words, "quick"),
        has_switch(words, "laptop"),
    )
    return module.defaults(env, quick, laptop) if laptop else module.defaults(env, quick)


def parse(command: str) -> None:
    """Exits if the script does not accept the command."""
    script, *words = shlex.split(command, comments=True)
    name = words.pop(0) if script == "-m" else script.removesuffix(".py")
    if name in ("pip", "venv", "pytest"):
        return
    words = list(itertools.takewhile(lambda word: word not in (">", "|", "&", "&&"), words))
    module = importlib.import_module(name)
    if script == "import_data.py":
        tyro.cli(module.Source, args=words)
    elif script == "reproduce.py":  # flags that it does not know go to the method scripts
        words = ["masklam" if word == "mine" else word for word in words]
        words = [word.replace("data/authors", "data/paper") for word in words]  # it refuses to render the authors'
        plan = module.make_plan(*module.parse(words))
        runs = [run.removeprefix("python ") for group in plan.groups for run in group.commands.values()]
        for run in {run.partition(" --")[0]: run for run in runs}.values():  # one of each script
            parse(run)
    elif hasattr(module, "defaults"):
        tyro.cli(module.Args, args=words, default=defaults(module, words))
    elif hasattr(module, "Args"):
        tyro.cli(module.Args, args=words)
    else:
        assert not words, f"{name} has no Args"


@pytest.mark.parametrize("command", sorted(COMMANDS))
def test_command_is_understood(command):
    parse(command)


@pytest.mark.parametrize("flags", ["--job 4", "--methods mine --probe-sise 4", "--probe-size many"])
def test_a_mistake_in_a_command_of_reproduce_is_found(flags):
    with pytest.raises(SystemExit):
        parse(f"reproduce.py main-table --env push {flags}")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page):
    for link in re.findall(r"\]\((?!http)([^)#]+)", page.read_text()):
        assert (page.parent / link).exists(), link
    for record in re.findall(r"\w+_cpu\.json", page.read_text()):
        assert (ROOT / "benchmarks/results" / record).exists(), record


def test_every_page_and_figure_is_referenced():
    text = "".join(page.read_text() for page in PAGES)
    assert not [file.name for file in (ROOT / "docs").rglob("[!.]*.*") if file.name not in text]


def test_the_readme_compares_runs_that_its_earlier_commands_wrote(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # away from the data and runs of a checkout that is in use
    written, compared = set(), []
    for line in re.findall(r"^python (\w+\.py .*)", (ROOT / "README.md").read_text(), re.MULTILINE):
        script, *words = shlex.split(line, comments=True)
        name = script.removesuffix(".py")
        if name in ("masklam", "mine", "lapo"):
            module = importlib.import_module("masklam" if name == "mine" else name)
            default = defaults(module, words)
            args = tyro.cli(module.Args, args=words, default=default)
            written.add(f"runs/{name}/{args.env}/{args.variant or difference(args, default)}/seed{args.seed}")
        elif "--compare" in words:
            compared = subprocess.check_output(["bash", "-c", f"echo {' '.join(words[1:])}"], text=True).split()
            assert all(fnmatch.filter(written, pattern) for pattern in compared)  # * is laptop_ or starter_
    assert compared


def test_the_pages_that_the_code_names_exist():
    packages = [path.parent for path in ROOT.glob("*/__init__.py")]
    for path in itertools.chain(ROOT.glob("*.py"), *(package.rglob("*.py") for package in packages)):
        assert all((ROOT / page).exists() for page in re.findall(r"\bdocs/\w+\.md", path.read_text())), path


def test_the_version_is_the_same_everywhere():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert f"\nversion: {version}\n" in (ROOT / "CITATION.cff").read_text()
    assert re.findall(r"^## (.+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0] == version


def anchors(page: Path) -> set[str]:
    """Those that GitHub gives to the headings of a page."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+)", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_anchors_name_a_heading(page):
    links = re.findall(r"\]\((?!http)([^)#]*\.md)?#([^)]+)\)", page.read_text())
    assert not [f"{file}#{name}" for file, name in links if name not in anchors(page.parent / (file or page.name))]


def test_no_record_names_an_absolute_path():
    for record in (*ROOT.glob("benchmarks/results/*.json*"), *RESULTS.glob("*.jsonl")):
        assert not re.findall(r'[ "=]/\w+/[^\s"]*', record.read_text()), record.name
