"""Reads run folders into a table with a row per run, and labels the rows."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pandas as pd

from common.cli import UserError, read_json
from common.installation import python_command
from common.run import dead_stages, read_metrics
from common.run.code import code_of, flags_of, parse
from lamtools.experiments.overnight import BUDGETS, NOW_DEFAULT, TUNED, suite_of
from lamtools.experiments.paper import ABLATIONS, METHODS, SUITES

METRICS = {  # name in result.json: in tables
    "nmse": "NMSE",
    "normalised_paper": "score (paper's expert: 1)",
    "normalised_data": "score (data's expert: 1)",
    "background_share": "background share",
    "agent_share": "agent share",
}
SWEEPS = ["latent-dim", "occlusion", "mask-dilation"]
RECIPE = {"laptop", "no-idm-mask"}  # notes that the points of a sweep may have
DISTILLED = "mask-source=distilled SAM"  # mask names have no spaces, so no flag gives this setting
MASK_FREE = ("lapo", "laom_labels", "lapo_slots")  # masks reach only their policies and metrics
# By stage, the settings that came with a change of a preset, and their values in runs that are too old to have them.
ADDED_TO_PRESETS: dict[str, dict[str, Any]] = {
    "lam": {"lam_weight_decay": None},
    "policy": {"level_frames": False, "action_gain": 1.0},
    "idm": {"idm_shift": 0, "idm_censored_loss": False},
}
BY_TASK = ("max-offset", "level-frames", "action-gain")  # defaults of --laptop that differ between a suite's tasks


def settings_of(command: str) -> tuple[str, frozenset[str]]:
    """Script and settings of a command such as masklam.py --max-offset 1, as a run's folder has them: max-offset=1."""
    script, *settings = command.removesuffix(" --policy-scale 32").split(" --")
    return script.removesuffix(".py"), frozenset(setting.replace(" ", "=") for setting in settings)


NAMES = {settings_of(command): name for name, command in (ABLATIONS | METHODS).items()}
NAMES["masklam", frozenset({DISTILLED})] = "MaskLAM@SAM-distilled"
NAMES["linear_lam", frozenset()] = "LinearLAM@GT"
NAMES["linear_lam", frozenset({"mask-source=sam"})] = "LinearLAM@SAM"
NAMES["linear_lam", frozenset({DISTILLED})] = "LinearLAM@SAM-distilled"
NAMES["bc", frozenset()] = "BC"
NAMES["idm", frozenset()] = "IDM"
NAMES["bc", frozenset({DISTILLED})] = "BC@SAM-distilled"
NAMES["idm", frozenset({DISTILLED})] = "IDM@SAM-distilled"
ORDER = [*METHODS, "BC", "IDM", *ABLATIONS]
KNOWN = {one.partition("=")[0] for _, settings in NAMES for one in settings} | set(SWEEPS)  # others are notes


def split_difference(difference: str, names: Iterable[str]) -> list[str]:
    """Splits quick_mask-source=my_masks_augment into its settings. names: the script's arguments."""
    flags = "|".join(re.escape(name.replace("_", "-")) for name in names)
    return re.split(f"_(?=no-|input-|latent-tanh|[^_]+=|(?:{flags})(?:_|$))", difference)


def defaults_of(saved: dict[str, Any], difference: list[str]) -> dict[str, Any]:
    """The settings of an args.json that the run's name leaves out, by flag: its script's defaults, and paths."""
    named = {setting.partition("=")[0] for setting in difference} | {"env", "seed", "distractors"}
    flags = {name.replace("_", "-"): value for name, value in saved.items() if not name.startswith("data.")}
    return {flag: value for flag, value in flags.items() if named.isdisjoint({flag, f"no-{flag}"})}


def describe_code(folder: Path) -> str:
    """A hash of what a run's recorded code does, apart from its flags."""
    code = "".join(code_of(path, flags_of(parse(path))) for path in sorted(folder.rglob("*.py")))
    return hashlib.sha256(code.encode()).hexdigest()


def best_slot(ranking: Any) -> float | None:
    """The lowest NMSE in a ranking of LAPO-Slots. A user's script may have something else under that name."""
    scores = ranking.get("nmse") if isinstance(ranking, dict) else None
    return min(scores, default=None) if isinstance(scores, list) else None


def action_nmse(result: dict[str, Any], labels: int) -> float | None:
    """The test NMSE of the decoder or supervised IDM that gave a policy its actions, before any relabelling."""
    return result.get(f"decoder-{labels}", result.get(f"idm-{labels}", {})).get("nmse")


def has_former_preset(args: dict[str, Any], difference: list[str]) -> bool:
    """Whether a run began with the --laptop of 0.29.1 or before, whose defaults were a wide z and a masked input."""
    defaults = defaults_of(args, difference)
    has_them = defaults.get("latent-dim") in (512, 1024) or defaults.get("idm-mask")
    overrules_them = {"latent-dim=128", "no-idm-mask"}.intersection(difference)
    return bool(args.get("laptop") and (has_them or overrules_them))


def read_run(folder: Path) -> dict[str, Any]:
    """A run as a row of a table. UserError if it has neither a latent action model nor a policy yet."""
    path = folder / "result.json"
    result = read_json(path) if path.exists() else {}
    if not any(name == "trained" or name.startswith("policy-") for name in result):
        raise UserError(f"{folder} has no finished latent action model or policy; run its command again")
    args = result["args"]
    difference = split_difference(result["difference"], args)
    settings = {args["variant"], *difference} - {"", "default", "quick", "no-distractors"}
    if "input-mask" in settings:  # which implies these
        settings -= {"no-loss-mask", "no-mask-channel"}
    known = frozenset(setting for setting in settings if setting.partition("=")[0] in KNOWN)
    if settings - known - RECIPE:  # with flags of its own it is a row of the tables, not a point of a sweep
        known = frozenset(setting for setting in known if setting.partition("=")[0] not in SWEEPS)
    own, metrics = read_json(folder / "args.json"), read_metrics(folder)
    for stage, absent in ADDED_TO_PRESETS.items():
        own = absent | own if f"{stage}_lr" in own else own
    policies = {int(name.removeprefix("policy-")): value for name, value in result.items() if "policy-" in name}
    usual = 5000 if args["quick"] else 128_000
    if args.get("laptop"):
        usual = BUDGETS[suite_of(args["env"])][-1]
    labels = usual if usual in policies else max(policies, default=usual)
    masks = {name: value for name, value in own.items() if name.startswith("data.") and name.endswith(" masks")}
    data = {name: value for name, value in own.items() if name.startswith("data.") and name not in masks}
    data.pop("data.renders", None)  # a render's frames are the same with or without the other one
    notes = ["--quick"] if args["quick"] else []
    notes += [f"{own['data.backgrounds']} backgrounds"] if own.get("data.backgrounds", "davis") != "davis" else []
    notes += [f"labels={labels}"] if labels != usual else []
    notes += [f"converted from {result['converted_from']}"] if "converted_from" in result else []
    notes += sorted(settings - known)
    dead = list(dead_stages(metrics).values())
    notes += ["dead"] if dead else ["collapsed"] if result.get("trained", {}).get("collapsed") else []
    mask_source = args.get("mask_source", "gt")
    distilled = any(recipe.get("distilled") for recipe in masks.values())
    if mask_source == ("sam-distilled" if distilled else "sam-tracked"):  # reproduce.py's names for the two kinds
        known -= {f"mask-source={mask_source}"}
        known |= {"mask-source=sam"}
        mask_source = "sam"
    if distilled:
        known = frozenset(setting for setting in known if not setting.startswith("mask-source=")) | {DISTILLED}
        notes += [f"mask-source={mask_source}"] if mask_source not in ("gt", "sam") else []
    elif result["script"] in ("masklam", "linear_lam") and mask_source != "gt":  # not @GT, even as an edited default
        known |= {f"mask-source={mask_source}"}
    return {
        "folder": folder,
        "script": result["script"],
        "suite": next((suite for suite, envs in SUITES.items() if args["env"] in envs), "other data"),
        "env": args["env"],
        "render": "distractors" if args["distractors"] else "clean",
        "seed": args["seed"],
        "quick": args["quick"],
        "laptop": args.get("laptop", False),
        "former_preset": has_former_preset(args, difference),
        "has_task_settings": "level_frames" in args,
        "variant": args["variant"],
        "code": describe_code(folder),
        "dead": dead,
        "settings": known,
        "notes": notes,
        "defaults": defaults_of(own, difference),
        "data": json.dumps(data, sort_keys=True),
        "masks": json.dumps([masks[name] for name in sorted(masks)], sort_keys=True),
        "mask_source": mask_source,
        "distilled": distilled,
        "has_lam": "trained" in result,
        "lam_labels": args.get("lam_labels", 0),
        "core_minutes": result.get("core_minutes"),
        "idm_nmse": result.get(f"idm-{labels}", {}).get("nmse"),
        "idm_nmse_reason": result.get(f"idm-{labels}", {}).get("nmse_reason"),
        "slot_nmse": best_slot(result.get("slots")),
        "slot_nmse untrained": best_slot(result.get("untrained_slots")),
        "policies": [
            {"labels": count, "action_nmse": action_nmse(result, count), **policy} for count, policy in policies.items()
        ],
        "curve": [line | {"samples": line["step"] * args["batch_size"]} for line in metrics if "nmse" in line],
        **{name: args.get(name.replace("-", "_")) for name in SWEEPS},
        **dict.fromkeys([*METRICS, "labels", "samples", "warning"]),
        **policies.get(labels, {}),
        **result.get("trained", {}),
        **{f"{name} untrained": value for name, value in result.get("untrained", {}).items()},
    }


def note_defaults(runs: pd.DataFrame) -> None:
    """Notes the defaults that differ between runs which could share a row, a suite's mean or a sweep.

    A setting that a run lacks was added to the script later, and counts as its default. What the preset sets by task
    may differ between tasks, unless some of the runs are older than that.
    """
    scope = runs.suite.where(runs.suite.isin(SUITES), runs.env)
    varied = {"labels", *SWEEPS}  # plots drop these notes from their labels
    label = runs.notes.map(lambda notes: str([note for note in notes if note.partition("=")[0] not in varied]))
    for _, group in runs.groupby([runs.script, scope, label]):
        by_task = BY_TASK if "has_task_settings" in group and group.has_task_settings.all() else ()
        for flag in sorted(set().union(*group.defaults)):
            for _, part in group.groupby("env" if flag in by_task else "script"):
                values = [(run.notes, run.defaults[flag]) for run in part.itertuples() if flag in run.defaults]
                if any(value != values[0][1] for _, value in values):
                    for notes, value in values:
                        notes.append(f"{flag}={value}")


def note_versions(runs: pd.DataFrame, column: str, name: str, by: list[str]) -> None:
    """Numbers the values of a column within each group; all but the most common get a note, such as `masks 2`."""
    for _, group in runs.groupby(by):
        for number, value in enumerate(group[column].value_counts().index[1:], start=2):
            for notes in group.notes[group[column] == value]:
                notes.append(f"{name} {number}")


def with_distinct_notes(runs: pd.DataFrame) -> pd.DataFrame:
    """Adds notes so that runs with different code, defaults, masks or data never have the same label."""
    runs = runs.assign(notes=runs.notes.map(list))
    note_defaults(runs)
    note_versions(runs, "code", "code", by=["script", "quick", "variant"])
    note_versions(runs, "masks", "masks", by=["env", "quick", "render", "data", "mask_source", "distilled"])
    note_versions(runs, "data", "data set", by=["env", "quick", "render"])  # clean frames alone list no clips
    return runs


def run_folders(runs_dir: Path) -> list[Path]:
    """Those with a result. A variant may have slashes, but another --runs-dir inside this one does not count."""
    paths = set(runs_dir.glob("*/*/*/seed*/result.json"))
    for path in runs_dir.glob("*/*/*/*/**/seed*/result.json"):
        script, env, *_ = path.relative_to(runs_dir).parts
        if path.with_name(f"{script}.py").exists() and env != script:
            paths.add(path)
    return [path.parent for path in sorted(paths)]


def read_runs(folder: Path) -> pd.DataFrame:
    """All runs with a result, with notes on what sets them apart."""
    rows = []
    for run in run_folders(folder):
        try:
            rows.append(read_run(run))
        except UserError as error:
            print(f"left out: {error}")
    if not rows:
        command = python_command("reproduce.py", "main-table", "--env", "cheetah-run")
        raise UserError(f"{folder} has no finished runs; begin with: {command}")
    return with_distinct_notes(pd.DataFrame(rows).astype(dict.fromkeys(METRICS, float)))


def with_labels(runs: pd.DataFrame, varied: str = "") -> pd.DataFrame:
    """Adds `method`: the paper's name of a run, or its script and settings but the varied one; notes in brackets."""

    def label(run: pd.Series) -> str:
        settings = frozenset(setting for setting in run.settings if setting.partition("=")[0] != varied)
        notes = [note for note in run.notes if note.partition("=")[0] != varied]
        for (_, suite), command in TUNED.items():
            script, flags = settings_of(command.removeprefix("baselines."))
            if (run.script, suite_of(run.env)) == (script, suite) and (flags - NOW_DEFAULT).issubset(notes):
                notes = ["tuned", *(note for note in notes if note not in flags)]
        if run.script in MASK_FREE:  # their masks are named only where they tell rows apart
            masks = {setting for setting in settings if setting.startswith("mask-source=")}
            settings -= masks
            notes += masks - frozenset.intersection(*runs.settings[runs.script == run.script])
        name = NAMES.get((run.script, settings)) or " ".join([run.script, *sorted(settings)])
        return name + (f" ({', '.join(notes)})" if notes else "")

    return runs.assign(method=[label(run) for _, run in runs.iterrows()])


def with_lam_labels(runs: pd.DataFrame) -> pd.DataFrame:
    """Notes the labels that a latent action model has seen, whatever the budget of its action decoder."""
    seen = [[f"{count:,} labels in stage 1"] if count else [] for count in runs.lam_labels]
    return runs.assign(notes=[notes + more for notes, more in zip(runs.notes, seen)])


def with_settings(runs: pd.DataFrame, *names: str) -> pd.DataFrame:
    """Those that have no other settings than these."""
    return runs.loc[[{setting.partition("=")[0] for setting in settings} <= {*names} for settings in runs.settings]]


def without_shared(runs: pd.DataFrame) -> tuple[pd.DataFrame, str]:
    """What all runs have stands in the titles, not in each row: notes, and values of a sweep that is none."""
    shared = [note for note in runs.notes.iloc[0] if all(note in notes for notes in runs.notes)]
    shared += [one for one in frozenset.intersection(*runs.settings) if one.partition("=")[0] in SWEEPS]
    notes = [[note for note in notes if note not in shared] for notes in runs.notes]
    settings = [settings.difference(shared) for settings in runs.settings]
    return runs.assign(notes=notes, settings=settings), f" ({', '.join(shared)})" if shared else ""


def in_order(names: Iterable[str]) -> list[str]:
    """Names of rows: the paper's in its order, each with what stands beside it, then all others."""

    def place(name: str) -> tuple[int, str]:
        known = [one for one in ORDER if name.startswith(one)]
        return ORDER.index(max(known, key=len)) if known else len(ORDER), name

    return sorted(set(names), key=place)


def unfold(runs: pd.DataFrame, column: str) -> pd.DataFrame:
    """A row for each point that runs have in a column, such as their label budgets."""
    runs = runs.explode(column).dropna(subset=[column]).reset_index(drop=True)
    points = pd.DataFrame(runs[column].tolist())
    return runs.drop(columns=points.columns, errors="ignore").join(points)
