"""From experiments to commands: the runs, and the steps that make the datasets and masks which they lack."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from common.arguments import has_switch
from common.cli import UserError, read_json
from common.data import Dataset
from common.installation import ROOT, python_command
from common.missing_data import is_custom_dataset, preset_of, resolve_data_dir
from common.tasks import TASKS, get_task, is_meta_world
from lamtools.experiments import benchmark
from lamtools.experiments.experiments import ALIASES, OVERNIGHT, STARTER, Experiment, Setup
from lamtools.experiments.flags import CONTROLS, Flags, by_field, declared, distribute, flag_value, words_of
from lamtools.experiments.jobs import Step
from lamtools.experiments.rows import SCRIPTS

SEGMENTER = ROOT / "pretrained" / "metaworld-segmenter.pt"
DATA_DIR = Path("data")


@dataclass
class Run:
    script: str
    env: str
    seed: int
    masks: str  # GT, SAM, SAM-distilled, or a --mask-source
    flags: Flags

    @property
    def render(self) -> str:
        return "distractor" if has_switch(["--distractors", *words_of(self.flags)], "distractors") else "clean"

    def reach(self) -> tuple[bool, int]:
        """How far the run goes: whether it trains policies, and for how many label budgets."""
        return flag_value(self.flags, "stages") != "lam", len(self.flags.get("num_labels", []))


def script_of(method: str) -> tuple[str, list[str]]:
    """The script of a built-in method or of the user's, and the flags that make it that method."""
    if method in benchmark.CONTROLS:
        return CONTROLS, ["--features", method]
    script = SCRIPTS.get(method, f"{method.removesuffix('.py')}.py")
    if script not in SCRIPTS.values() and not Path(script).exists():
        raise UserError(f"--methods: there is no {script}; the built-in methods are {', '.join(SCRIPTS)}")
    return script, []


def with_shared_masks(rows: list[str]) -> list[str]:
    """A user's script without an @ runs with each kind of masks that the rows beside it name."""
    kinds = dict.fromkeys(row.split()[0].partition("@")[2] for row in rows if "@" in row.split()[0])
    shared = []
    for row in rows:
        method, space, flags = row.partition(" ")
        is_own = "@" not in method and Path(f"{method}.py").exists() and f"{method}.py" not in SCRIPTS.values()
        shared += [f"{method}@{kind}{space}{flags}" for kind in kinds] if is_own and kinds else [row]
    return shared


def run_of(text: str, env: str, seed: int, source: str, usual_masks: str) -> Run:
    """The run of a row with its flags. `source` is a --mask-source."""
    name, *words = text.split()
    method, _, masks = name.partition("@")
    if masks and source:
        raise UserError(f"--mask-source {source}: the row {name} has its own masks; name them as in mine@SAM")
    script, own = script_of(method)
    flags = by_field([*own, *words])
    if lacking := [flags[field][0] for field in flags if declared(script) and field not in declared(script)]:
        raise UserError(f"--methods {method}: this experiment needs {lacking[0]}, which {script} does not have")
    if masks == "GT" and script not in SCRIPTS.values():
        masks = "gt"  # which the command then names, since the user's script may have another default
    return Run(script, env, seed, masks or source or usual_masks, flags)


def runs_of(experiment: Experiment, envs: list[str], methods: list[str], seeds: int | None, source: str) -> list[Run]:
    """The runs of an experiment, on other tasks, rows or seeds if these are given. `source` is a --mask-source."""
    rows = with_shared_masks([ALIASES.get(method, method) for method in methods]) or experiment.rows
    repeats = experiment.repeats if experiment.repeats and not seeds else experiment.runs
    runs = []
    further = [] if envs or methods else experiment.further_tasks
    for env in [*(envs or experiment.tasks), *further]:
        for row in ["MaskLAM"] if env in further else rows:
            for seed in range(1, 1 + (seeds or experiment.seeds(env))):
                texts = experiment.runs(row, env) if seed == 1 else repeats(row, env)
                runs += [run_of(text, env, seed, source, experiment.setup.masks) for text in texts]
    return runs


def check_variants(runs: Iterable[Run]) -> None:
    """UserError if a --variant would put different runs into one folder."""
    folders = Counter((flag_value(run.flags, "variant"), run.script, run.env, run.seed) for run in runs)
    for (variant, script, env, _), count in folders.items():
        if variant and count > 1:
            cause = f"{count} different runs of {script} on {env} would share its folder"
            raise UserError(f"--variant {variant}: {cause}; take a new --runs-dir instead")


class Plan:
    """`data` has the steps that make what is missing, and `groups` has the runs, grouped by the step that they need.

    preset: quick, laptop or paper. data_dir: the folder that the user chose, if any. further: flags for the scripts.
    """

    def __init__(
        self, runs: list[Run], setup: Setup, preset: str, data_dir: Path | None, runs_dir: Path, further: Flags
    ) -> None:
        self.setup, self.runs_dir = setup, runs_dir
        self.preset = "starter" if setup is STARTER else preset  # of the datasets
        self.data_dir = data_dir or (DATA_DIR / setup.folder if setup.folder else None)
        further = {field: words for field, words in further.items() if field != "mask_source"}
        backgrounds = further.pop("backgrounds")
        further |= {} if preset == "paper" else {preset: [f"--{preset}"]}
        further |= {} if runs_dir == Path("runs") else {"runs_dir": ["--runs-dir", str(runs_dir)]}
        self.further, self.flags = further, distribute(further, sorted({run.script for run in runs}))
        self.dataset_flags = {"backgrounds": backgrounds} | self.flags["make_dataset.py"]
        self.data: dict[str, Step] = {}
        self.new_datasets: list[Path] = []
        self.runs: dict[str, Run] = {}
        for run in runs:
            run.flags = run.flags | self.flags[run.script]
            name = self.name_of(run)
            self.runs[name] = max(self.runs.get(name, run), run, key=Run.reach)  # experiments can share a run
        check_variants(self.runs.values())
        by_dataset: dict[tuple[str, bool], dict[str, Run]] = {}
        for name, run in self.runs.items():
            is_apart = setup.is_plain and run.render == "clean"  # the presets' datasets have no clean render
            by_dataset.setdefault((run.env, is_apart), {})[name] = run
        groups: dict[str, Step] = {}
        for (env, is_apart), of_dataset in by_dataset.items():
            folder = (self.data_dir or DATA_DIR) / "claims" / env if is_apart else self.folder_of(env)
            dataset = self.add_dataset(folder, {run.render for run in of_dataset.values()}, is_apart)
            for name, run in of_dataset.items():
                source, needs = self.add_masks(folder, run, dataset)
                groups.setdefault(needs, Step({}, needs)).commands[name] = self.run_command(run, folder, source)
        self.groups = list(groups.values())
        for script, prefix in (("make_dataset.py", "data_"), ("make_masks.py", "masks_")):
            if self.flags[script] and not any(name.startswith(prefix) for name in self.data):
                flags = shlex.join(words_of(self.flags[script]))
                print(f"warning: no task needs {script}, so {flags} has no effect", file=sys.stderr)

    def name_of(self, run: Run) -> str:
        """The name of a run's log, which tells it from the others of the plan."""
        same_run = {"stages", "num_labels", *self.further}
        own = {field: words for field, words in run.flags.items() if field not in same_run}
        words = own.get("variant") or words_of(own)
        name = f"{run.script}@{run.masks} {' '.join(words)} --env {run.env} --seed {run.seed}"
        return re.sub(r" +--", "_", name).replace(" ", "=")

    def command(self, script: str, folder: Path, *words: str) -> str:
        """The command that runs a script on the dataset in `folder`."""
        is_usual = not self.data_dir and folder.parent == DATA_DIR
        return python_command(
            script, "--env", folder.name, *words, *([] if is_usual else ["--data-dir", str(folder.parent)])
        )

    def folder_of(self, env: str) -> Path:
        """A task's dataset. Without a chosen folder, it lies where the scripts look for this preset's."""
        folder = (self.data_dir or resolve_data_dir(self.preset, DATA_DIR / env, self.runs_dir)) / env
        begun = preset_of(folder)
        if begun not in (None, self.preset) or (self.setup.is_plain and is_custom_dataset(folder)):
            remedy = f"for the {self.preset} dataset, take another --data-dir and --runs-dir"
            if (self.preset, begun) == ("paper", "laptop"):
                raise UserError(f"{folder} is a --laptop dataset, and runs on it take that preset; {remedy}")
            kind = f"a --{begun} dataset" if begun else "which no preset made"
            print(f"warning: the runs will use {folder}, {kind}; {remedy}", file=sys.stderr)
        return folder

    def add_dataset(self, folder: Path, renders: set[str], is_apart: bool) -> str:
        """Adds the step that makes a dataset, and returns its name. It is empty if the dataset is complete."""
        meta = read_json(folder / "meta.json") if (folder / "meta.json").exists() else {}
        if meta and "video" not in meta["renders"] and (lacking := renders - set(meta["renders"])):
            raise UserError(
                f"{folder} has no {min(lacking)} frames, and cannot get them later; take another --data-dir"
            )
        if is_complete(folder, min(renders)):
            return ""
        if folder.parent.name == "authors" or any(map(is_from_authors, folder.parent.glob("*/meta.json"))):
            command = python_command("import_data.py", "authors", folder.name, "--data-dir", str(folder.parent))
            raise UserError(f"{folder.parent} is for the authors' data, and lacks {folder.name}; run `{command}`")
        flags = by_field(self.setup.dataset_flags(get_task(folder.name).name).split())
        if "clean" in renders and self.preset == "laptop":
            flags["renders"] = ["--renders", "clean" if is_apart else "both"]
        name = f"data_{folder.name}" + "_clean" * is_apart
        self.data[name] = Step({name: self.command("make_dataset.py", folder, *words_of(flags | self.dataset_flags))})
        self.new_datasets.append(folder)
        return name

    def mask_source(self, folder: Path, masks: str) -> str:
        """The name under which a dataset has, or will get, a kind of masks. `sam` may be tracked or distilled."""
        if masks not in ("SAM", "SAM-distilled"):
            return "gt" if masks == "GT" else masks
        distilled = masks == "SAM-distilled"
        own_name = "sam-distilled" if distilled else "sam-tracked"
        made = {name: read_json(path) for name in (own_name, "sam") if (path := folder / f"{name}.json").exists()}
        fitting = [name for name, settings in made.items() if bool(settings.get("distilled")) == distilled]
        if own_name in made and own_name not in fitting:
            raise UserError(f"{folder / own_name}.json describes another kind of masks; give them another name")
        if fitting:
            return "sam" if self.setup.is_plain and "sam" in fitting else fitting[0]
        return "sam" if not made and distilled == self.setup.is_plain else own_name

    def add_masks(self, folder: Path, run: Run, dataset: str) -> tuple[str, str]:
        """Adds the step that makes a run's masks. Returns its --mask-source, and the last step that it needs."""
        source, needs = self.mask_source(folder, run.masks), dataset
        for name in (name for name in source.split("+") if name in ("sam", "sam-tracked", "sam-distilled")):
            begun = read_json(path) if (path := folder / f"{name}.json").exists() else None
            render = "both" if begun is not None and "render" not in begun else run.render
            prefix = f"masks_{folder.name}{'_clean' * (self.setup.is_plain and run.render == 'clean')}_{name}_"
            if prefix + render not in self.data:
                if not dataset and is_complete(folder, run.render, name):
                    continue
                # As in the scripts, a plain --mask-source sam is distilled with a preset.
                usual = name == "sam-distilled" or (name == "sam" and run.masks != "SAM" and self.preset != "paper")
                distilled = usual if begun is None else bool(begun.get("distilled"))
                words = ["--distill"] if distilled else self.further.get("compile", [])
                if distilled and self.setup is OVERNIGHT and is_meta_world(folder.name):  # its tasks have one robot
                    words = ["--student", os.path.relpath(SEGMENTER)]
                words = [*words, *(["--name", name] if name != "sam" else []), *self.further.get("device", [])]
                words += words_of(self.flags["make_masks.py"]) + ([] if render == "both" else ["--render", render])
                # Two renders that start at once would both take the name of the masks.
                previous = next((step for step in self.data if step.startswith(prefix)), "")
                commands = {prefix + render: self.command("make_masks.py", folder, *words)}
                self.data[prefix + render] = Step(commands, dataset, previous, is_tracking=not distilled)
            needs = prefix + render
        return source, needs

    def run_command(self, run: Run, folder: Path, source: str) -> str:
        """A run's command, which is followed by that of the setup's evaluation if the run lacks it."""
        masks = [] if run.masks == "GT" else ["--mask-source", source]
        command = self.command(run.script, folder, "--seed", str(run.seed), *masks, *words_of(run.flags))
        name = Path(run.script).stem if run.script.endswith(".py") else run.script.rpartition(".")[2]
        run_dir = self.runs_dir / name / run.env / flag_value(run.flags, "variant") / f"seed{run.seed}"
        if not (evaluation := self.missing_evaluation(run, run_dir)):
            return command
        places = [*run.flags.get("device", []), *run.flags.get("clips_dir", []), "--data-dir", str(folder.parent)]
        return f"{command} && {python_command('evaluate.py', str(run_dir), evaluation, *places)}"

    def missing_evaluation(self, run: Run, run_dir: Path) -> str | None:
        """The flag of evaluate.py that the setup asks for, unless the run has that evaluation."""
        if self.setup.has_probes and run.script != CONTROLS:
            probes = map(read_json, run_dir.glob("evaluations/probes_branches=2000_*.json"))
            if all(re.search("--branch-masks|--paper-episodes", each["command"]) for each in probes):
                return "--probes"
        if self.setup.as_authors and run.reach()[0] and not any(run_dir.glob("evaluations/*rollout-clips=train*.json")):
            return "--as-authors"
        return None

    def commands(self) -> list[str]:
        """All commands, in an order in which they can run."""
        return [command for step in (*self.data.values(), *self.groups) for command in step.commands.values()]


def is_from_authors(meta: Path) -> bool:
    """Whether a meta.json is that of `import_data.py authors`, the only source with a level of distraction."""
    return "distractor" in read_json(meta)


def is_complete(folder: Path, render: str, masks: str = "gt") -> bool:
    """Whether a dataset has all its shards, and these masks of a render."""
    try:
        splits = [
            Dataset(folder.parent, folder.name, split, render=render, mask_source=masks) for split in ("train", "test")
        ]
    except UserError:
        if folder.name not in TASKS:  # nothing here can make it
            raise
        return False
    return masks == "gt" or all(split.has_masks for split in splits)
