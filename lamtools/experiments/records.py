"""A run as one line of JSON, and the records in which we keep ours. Nothing in a run's folder is executed."""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from common.cli import UserError, atomic_path, describe_changes, read_json
from common.installation import SCRIPTS
from common.run import read_metrics
from common.run.code import changed_files, code_of, flag_names
from trained.loading import candidates, output_folder
from trained.score_folder import SETTING

Line = dict[str, Any]
RESULTS = Path(__file__).with_name("results")
ORIGIN = ("command", "commit", "machine", "torch")
MEASURED = re.compile(r"(policy|idm|decoder|relabelled)-\d+.*|(un)?trained.*|(untrained_)?slots|slot_overlap|dead")
EVALUATIONS = {"probes": "probes*.json", "rollouts": "policy-*.json"}


def without_folders(values: Line) -> Line:
    """The same values, with a command that lacks the paths of the machine on which it ran."""
    return values | {"command": re.sub(r" --[\w-]+-(dir|checkpoint)[ =]\S+", "", values["command"])}


def changed_flags(difference: str, names: Iterable[str]) -> list[str]:
    """The flags in a run's name, such as quick_latent-dim=64. `names` are the arguments of its script."""
    switches = "|".join(re.escape(name.replace("_", "-")) for name in names)
    settings = re.split(f"_(?=no-|[^_]+=|(?:{switches})(?:_|$))", difference)
    return [f"--{setting.replace('=', ' ', 1)}" for setting in settings if setting != "default"]


def code_hash(folder: Path) -> str:
    """A hash of what a run's saved code does, apart from its comments and the declarations of its flags."""
    digest = hashlib.sha256()
    for path in sorted(folder.rglob("*.py")):
        digest.update(code_of(path, flag_names(path)).encode())
    return digest.hexdigest()[:12]


def describe(folder: Path) -> Line:
    """The line of a run. UserError if it has neither a latent action model nor a policy yet."""
    result = read_json(folder / "result.json") if (folder / "result.json").exists() else {}
    if not isinstance(result, dict) or (result and not {"script", "difference", "args"} <= result.keys()):
        raise UserError(f"{folder / 'result.json'} is not the result of a run of this project")
    if not any(name == "trained" or re.fullmatch(r"policy-\d+", name) for name in result):
        raise UserError(f"{folder} has no finished latent action model or policy; run its command again")
    args, stored, stages = result["args"], read_json(folder / "args.json"), result.get("stages", {})
    data = {name.removeprefix("data."): value for name, value in stored.items() if name.startswith("data.")}
    masks = {name.removesuffix(" masks"): data.pop(name) for name in list(data) if name.endswith(" masks")}
    line = {"script": result["script"], "env": args["env"], "seed": args["seed"], "variant": args["variant"]}
    if stages:
        *_, last = stages.values()
        line |= without_folders({name: last.get(name, "") for name in ORIGIN})
    line["flags"] = changed_flags(result["difference"], args)
    line["args"] = {name: value for name, value in stored.items() if not name.startswith("data.")}
    line |= {"data": data, "masks": masks, "code": code_hash(folder)}
    if result.get("external"):  # it keeps no copy of its code
        programs = [without_folders(stage) for stage in stages.values() if stage.get("code")]
        line["code"] = " ".join(sorted({stage["code"] for stage in programs}))
        line["commands"] = sorted({stage["command"] for stage in programs})
    line["commits"] = {name: stage.get("commit") for name, stage in stages.items()}
    line["minutes"] = {name: stage.get("minutes") for name, stage in stages.items()}
    line |= {
        name: result[name]
        for name in ("core_minutes", "converted_from", "external", "accepted_new_code", "unused_edits", "digests")
        if name in result
    }
    line |= {"lam_from": True} if "lam_from" in result else {}  # a record holds no paths
    line |= {name: value for name, value in result.items() if MEASURED.fullmatch(name)}
    for name, pattern in EVALUATIONS.items():
        if paths := sorted((output_folder(folder, for_writing=False) / "evaluations").glob(pattern)):
            line[name] = [without_folders(read_json(path)) for path in paths]
    probed = [step for step in read_metrics(folder) if step["stage"] == "lam" and "nmse" in step]
    line["curve"] = [{"samples": step["step"] * args["batch_size"], "nmse": step["nmse"]} for step in probed]
    return line | {"folder": str(folder), "is_outdated": is_outdated(folder, result)}


def with_commands_in_code(lines: Sequence[Line]) -> list[Line]:
    """Without `settings`, only its commands tell a user's models apart. They then count as a part of its `code`.

    Two commands are the same if all that differs between them is one number, which in each is the seed.
    """

    def patterns(command: str, seed: int) -> list[str]:
        arguments = re.sub(r"^python( -\S+)* \S+", "", command)  # `code` has the program itself
        places = re.finditer(rf"(?<![\d.]){seed}(?![\d.])", arguments)
        return [arguments, *(f"{arguments[: place.start()]}SEED{arguments[place.end() :]}" for place in places)]

    def patterns_of(line: Line) -> list[list[str]]:
        has_settings = any(name.startswith(SETTING) for name in line.get("args", {}))
        return [] if has_settings else [patterns(command, line["seed"]) for command in line.get("commands", [])]

    counts = Counter((line["script"], pattern) for line in lines for each in patterns_of(line) for pattern in each)
    chosen = [{max(each, key=lambda one: counts[line["script"], one]) for each in patterns_of(line)} for line in lines]
    return [line | {"code": repr([line["code"], *sorted(own)])} if own else line for line, own in zip(lines, chosen)]


def describe_control(path: Path) -> Line:
    """The line of a result of trained.controls, which has no folder of its own."""
    result = without_folders(read_json(path))
    line = {"script": result.pop("row"), "env": result.pop("env"), "seed": result.pop("seed"), "variant": ""}
    line |= {name: result.pop(name) for name in ORIGIN} | {"digests": result.pop("digests", {})}
    flags = re.findall(r"--(?:mask-source|probe-size|laptop)(?: [^-]\S*)?", line["command"])
    return line | {"flags": flags, "is_control": True, "trained": result}


def is_outdated(folder: Path, result: dict[str, Any]) -> bool:
    """Whether a run's code has changed since, by an edit or an update. Of a script that is gone, only ours can have."""
    name = result["script"]
    if not (record := folder / f"{name}.py").is_file():
        return False
    if name in SCRIPTS and not result.get("is_copy"):
        return bool(changed_files(SCRIPTS[name], folder))
    scripts = candidates(folder, result) or [record]
    return all(changed_files(script, folder) for script in scripts)


def run_folders(runs_dir: Path) -> list[Path]:
    """The runs that have a result. A variant may have slashes, but another --runs-dir inside this one is left out."""
    paths = set(runs_dir.glob("*/*/*/seed*/result.json"))
    for path in runs_dir.glob("*/*/*/*/**/seed*/result.json"):
        script, env, *_ = path.relative_to(runs_dir).parts
        if path.with_name(f"{script}.py").exists() and env != script:
            paths.add(path)
    return [path.parent for path in sorted(paths)]


def read_runs(runs_dir: Path) -> list[Line]:
    """The lines of all finished runs and controls in a folder."""
    lines = [describe_control(path) for path in sorted(runs_dir.glob("controls/*/*.json"))]
    for folder in run_folders(runs_dir):
        try:
            lines.append(describe(folder))
        except UserError as error:
            print(f"left out: {error}")
    return lines


def read_record(path: Path, with_superseded: bool = False) -> list[Line]:
    """The lines of a record. A superseded line is an earlier result of a run that was repeated."""
    lines = map(json.loads, path.read_text().splitlines())
    return [line for line in lines if with_superseded or not line.get("superseded")]


def dataset_settings(line: Line) -> dict[str, Any]:
    """The settings that decide a run's frames, without its paths and lists of clips."""
    ignored = ("_dir", "clips", "renders")  # a render's frames are the same with or without the other one
    return {name: value for name, value in line.get("data", {}).items() if not name.endswith(ignored)}


def outcome(line: Line) -> set[tuple[str, float | None]]:
    """What a run has measured. Resuming the run only adds to it."""
    parts = [name for name in line if name == "trained" or name.startswith("policy-")]
    return {(name, line[name].get("nmse", line[name].get("return"))) for name in parts}


def add_to_record(path: Path, new_lines: Iterable[Line]) -> None:
    """Adds runs to a record. A repetition takes the earlier run's place in the tables, and both stay recorded."""
    lines = read_record(path, with_superseded=True) if path.exists() else []
    for new in new_lines:
        line = {name: value for name, value in new.items() if name not in ("folder", "is_outdated")}
        line["data"] = dataset_settings(new)
        line["args"] = {name: value for name, value in new.get("args", {}).items() if not name.endswith("_checkpoint")}
        identity = ("script", "env", "seed", "variant")
        same = [old for old in lines if all(old.get(name) == line[name] for name in identity)]
        same = [old for old in same if sorted(old.get("flags", [])) == sorted(line["flags"])]
        if any(outcome(line) <= outcome(old) for old in same):
            continue
        for old in same:
            if old.get("data") and (changes := describe_changes(old["data"], line["data"])):
                raise UserError(f"{new.get('folder')} has another dataset than its run in {path}: {changes}")
            if outcome(old) <= outcome(line):
                lines.remove(old)
            elif dict(outcome(old)).keys() <= dict(outcome(line)).keys():
                old["superseded"] = True
            elif not old.get("superseded"):  # the repetition stopped earlier
                line["superseded"] = True
        lines.append(line)
    with atomic_path(path) as temporary:
        temporary.write_text("".join(json.dumps(line) + "\n" for line in lines))
