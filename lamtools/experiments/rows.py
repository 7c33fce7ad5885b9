"""The names of rows, and a frame with the name and the metrics of each run.

A row is named METHOD@MASKS FLAGS, such as `MaskLAM@GT --latent-dim 64`, in plans, tables and claims alike.
Notes in parentheses keep apart the runs that differ in something else, so that they are never averaged.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import pandas as pd

from common.arguments import field_name
from common.cli import UserError
from common.starter import is_other_starter
from common.tasks import TASKS, TRIVIAL_POLICIES, has_paper_episodes, is_meta_world
from lamtools.experiments.paper import DCS, DMW, paper_value, suite_of
from lamtools.experiments.records import Line, dataset_settings, with_commands_in_code
from trained.score_folder import SETTING

SCRIPTS = {"LAPO": "lapo.py", "LAOM-Labels": "laom_labels.py", "LAOF": "laof.py", "LAPO-Slots": "lapo_slots.py"}
SCRIPTS |= {"MaskLAM": "masklam.py", "LinearLAM": "robots.linear_lam", "BC": "baselines.bc", "IDM": "baselines.idm"}
METHODS = {script.removesuffix(".py").rpartition(".")[2]: method for method, script in SCRIPTS.items()}
BASELINES = ("LAPO", "LAOM-Labels", "LAOF", "LAPO-Slots", "BC", "IDM")
SWEEPS = ("latent_dim", "occlusion", "mask_dilation")
ABLATED = (*SWEEPS, "loss_mask", "mask_channel", "input_mask", "max_offset")  # what the paper's experiments vary
BY_TASK = ("env", "max_offset", "level_frames", "action_gain")  # a preset may set these for each task of a suite
CLEAN = "--no-distractors"
EARLIER_CODE, CHANGED_CODE = "earlier code", "code changed during the run"


def masks_of(line: Line) -> str:
    """GT, SAM, SAM-distilled, or the name of other masks. It is empty for a model from outside."""
    given = [flag.partition(" ")[2] for flag in line["flags"] if field_name(flag.split()[0]) == "mask_source"]
    source = line.get("args", {}).get("mask_source", given[0] if given else "gt")
    recipes = line.get("masks", {}).values()
    if source in ("sam", "sam-tracked", "sam-distilled") and not any("import" in recipe for recipe in recipes):
        is_distilled = any(recipe.get("distilled") for recipe in recipes) if recipes else source == "sam-distilled"
        source = "SAM-distilled" if is_distilled else "SAM"
    return "" if line.get("external") else "GT" if source == "gt" else source


def score_of(env: str, policy: dict[str, Any]) -> float | None:
    """The paper's score, for which a return needs episodes of the paper's length. On a user's task it is the data's."""
    if env not in TASKS:
        return policy.get("normalised_data")
    has_score = "success_rate" in policy if is_meta_world(env) else policy.get("normalised_paper") is not None
    return TASKS[env].paper_score(policy) if has_score else None


def trivial_scores(env: str, policy: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """The metrics of zero and of random actions that stand among a policy's, by the names of their rows."""
    scores = {}
    for name in TRIVIAL_POLICIES:
        if metrics := {key.removeprefix(f"{name}_"): policy[key] for key in policy if key.startswith(f"{name}_")}:
            scores[name.replace("_", " ")] = metrics | {"score": score_of(env, metrics)}
    return scores


def policies_of(line: Line) -> dict[int, dict[str, Any]]:
    """The metrics of each label budget."""
    policies = {}
    for name, policy in line.items():
        if name.startswith("policy-") and (labels := name.removeprefix("policy-")).isdigit():
            scores = {"score": score_of(line["env"], policy), "trivial": trivial_scores(line["env"], policy)}
            actions = line.get(f"decoder-{labels}") or line.get(f"idm-{labels}", {})
            errors = {f"action_{key}": value for key, value in actions.items() if key in ("nmse", "nmse_reason")}
            policies[int(labels)] = policy | errors | scores | {"labels": int(labels)}
    return policies


def probes_of(line: Line) -> dict[str, Any]:
    """The metrics of evaluate.py --probes with the run's own masks: with the usual branches, and the most episodes."""
    probes = [each for each in line.get("probes", []) if "--branch-masks" not in each.get("command", "")] or [{}]
    branched = max(probes, key=lambda each: (each.get("branches") == 2000, "branches" in each))
    longest = max(probes, key=lambda each: each.get("paper_episodes", 0))
    return branched | {name: value for name, value in longest.items() if name.startswith("nmse_paper_episodes")}


def paper_values(run: dict) -> dict[str, float | None]:
    """The paper's score and NMSE. The latter stands only beside an NMSE that was measured on such episodes."""
    if run["env"] not in DCS + DMW:
        return {}
    nmse = "nmse" if has_paper_episodes(run["env"], run["line"].get("data", {})) else "nmse_paper_episodes"
    row = run["method"], run["masks"], run["env"], run["render"]
    return {"paper_score": paper_value("score", *row), f"paper_{nmse}": paper_value("nmse", *row)}


def start_row(line: Line) -> dict[str, Any]:
    """What a run's name and metrics are without regard to the other runs."""
    args, data = line.get("args", {}), line.get("data", {})
    flags = {flag for flag in line["flags"] if field_name(flag.split()[0]) not in ("mask_source", "distractors")}
    if "--input-mask" in flags:  # it implies these
        flags -= {"--no-loss-mask", "--no-mask-channel"}
    notes = [line["variant"]] if line["variant"] else []
    notes += [f"{data['backgrounds']} backgrounds"] if data.get("backgrounds", "davis") != "davis" else []
    notes += ["other starter"] if is_other_starter(line["env"], data) else []
    notes += [f"converted from {line['converted_from']}"] if "converted_from" in line else []
    notes += [EARLIER_CODE] if line.get("is_outdated") else []
    notes += [CHANGED_CODE] if line.get("accepted_new_code") else []
    notes += [f"does not use the edit of {', '.join(line['unused_edits'])}"] if line.get("unused_edits") else []
    trained = line.get("trained", {})
    return {
        **probes_of(line),
        **trained,
        "untrained": line.get("untrained", {}).get("nmse"),
        "core_minutes": None if "lam_from" in line else line.get("core_minutes"),  # it would lack stage 1
        "line": line,
        "method": line.get("method") or METHODS.get(line["script"], line["script"]),
        "masks": masks_of(line),
        "flags": sorted(flags),
        "notes": notes,
        "failure": "dead" if line.get("dead") else "collapsed" if trained.get("collapsed") else "",
        "env": line["env"],
        "render": "distractor" if args.get("distractors", CLEAN not in line["flags"]) else "clean",
        "seed": line["seed"],
        "policies": policies_of(line),
    }


def groups(runs: list[dict], key: Callable[[dict], Any]) -> list[list[dict]]:
    by_key: dict[str, list[dict]] = {}
    for run in runs:
        by_key.setdefault(str(key(run)), []).append(run)
    return list(by_key.values())


def note_versions(runs: list[dict], title: str, value: Callable[[dict], Any], key: Callable[[dict], Any]) -> None:
    """Numbers the values within each group of runs. All but the most common one get a note, such as `code 2`."""
    for group in groups(runs, key):
        values = [json.dumps(value(run), sort_keys=True) for run in group]
        ranking = [each for each, _ in Counter(values).most_common()]
        for run, each in zip(group, values):
            run["notes"] += [f"{title} {1 + ranking.index(each)}"] if each != ranking[0] else []


def suite_or_task(run: dict) -> str:
    """The tasks over which a table may average: the run's suite, or its own task if the paper does not have it."""
    return suite_of(run["env"]) if run["env"] in DCS + DMW else run["env"]


def name_of(run: dict) -> tuple:
    return run["method"], run["masks"], run["flags"], run["notes"], run["render"]


def note_defaults(runs: list[dict]) -> None:
    """Notes the stored arguments that differ between runs of one name, whose script must have had other defaults."""
    for group in groups(runs, lambda run: (name_of(run), suite_or_task(run))):
        names = {name for run in group for name in run["line"].get("args", {})} - {"seed", "mask_source"}
        for name in sorted(name for name in names if name.startswith(SETTING) or not name.endswith("_checkpoint")):
            # A script's new flag is off by default, but nothing is known of a setting that Scorer was not given.
            known = [run for run in group if name in run["line"].get("args", {}) or name.startswith(SETTING)]
            for part in groups(known, lambda run: run["env"]) if name in BY_TASK else [known]:
                values = [run["line"]["args"].get(name) for run in part]
                for run, value in zip(part, values) if any(value != values[0] for value in values) else ():
                    run["notes"].append(f"{name.removeprefix(SETTING).replace('_', '-')}={value}")


def join_code(runs: list[dict], method: str) -> str:
    """Makes the runs of a method count as having the same code. Returns what the caption says, if they have not."""
    chosen = [run for run in runs if method in (run["method"], run["line"]["script"])]
    if not chosen:
        methods = ", ".join(dict.fromkeys(run["method"] for run in runs))
        raise UserError(f"--join: {method!r} has no runs here; take one of {methods}")
    for group in groups(chosen, lambda run: run["line"]["variant"]):
        dropped = (
            [CHANGED_CODE] if all(run["line"].get("is_outdated") for run in group) else [CHANGED_CODE, EARLIER_CODE]
        )
        for run in group:
            run["notes"] = [note for note in run["notes"] if note not in dropped]
    versions = {(run["line"].get("code"), run["line"].get("accepted_new_code")) for run in chosen}
    is_mixed = len(versions) > 1 or any(is_changed for _, is_changed in versions)
    for run in chosen:
        run["line"] = run["line"] | {"code": "joined"}
    return f"{method} joins runs of different code" if is_mixed else ""


def digests_of(line: Line, pattern: str) -> list[str]:
    return [digest for name, digest in sorted(line.get("digests", {}).items()) if re.fullmatch(pattern, name)]


def with_digests(runs: list[dict], pattern: str, settings: Callable[[dict], Any]) -> Callable[[dict], tuple]:
    """A function from a run to its settings, and to its digests whose names match.

    A run from before digests counts as having the most common ones of those settings.
    """
    usual = {}
    for group in groups(runs, settings):
        known = Counter(tuple(digests) for run in group if (digests := digests_of(run["line"], pattern)))
        usual[str(settings(group[0]))] = [*max(known, key=known.__getitem__, default=())]
    return lambda run: (settings(run), digests_of(run["line"], pattern) or usual[str(settings(run))])


def note_differences(runs: list[dict]) -> None:
    """Adds notes, so that runs with other code, defaults, data, masks or pretrained weights never share a row.

    Nor do two runs with one seed, which would count as two seeds.
    """

    def frames(run: dict) -> tuple:
        return run["env"], run["render"], [flag for flag in run["flags"] if flag in ("--quick", "--laptop")]

    def lineage(run: dict) -> tuple:  # today's code gets no number, however many runs the earlier code has
        return run["method"], run["line"]["variant"], EARLIER_CODE in run["notes"]

    def dataset_recipe(run: dict) -> tuple:
        return frames(run), dataset_settings(run["line"]), run["line"]["data"].get("clips")

    def dataset(run: dict) -> tuple:  # the same recordings may have been imported again, or from another folder
        recipe, digests = recipe_and_digests(run)
        return frames(run) if digests and run["line"]["data"].get("renders") == ["video"] else recipe, digests

    def weights(run: dict) -> Any:
        paths = {name: path for name, path in run["line"].get("args", {}).items() if name.endswith("_checkpoint")}
        return digests_of(run["line"], "--.*") or {name: path for name, path in paths.items() if path}

    controls = [run for run in runs if run["line"].get("is_control")]
    note_versions(controls, "version", lambda run: run["line"].get("digests"), lambda run: (name_of(run), run["env"]))
    runs = [run for run in runs if not run["line"].get("is_control")]
    recipe_and_digests = with_digests(runs, ".* (frames|actions)", dataset_recipe)
    masks = with_digests(runs, ".* masks", lambda run: (dataset(run), run["masks"], run["line"]["masks"]))
    note_defaults(runs)
    note_versions(runs, "code", lambda run: run["line"].get("code"), lineage)
    note_versions(runs, "dataset", dataset, lambda run: (frames(run), run["line"]["data"].get("backgrounds")))
    note_versions(runs, "masks", masks, lambda run: (dataset(run), run["masks"]))
    note_versions(runs, "weights", weights, name_of)
    note_versions(
        runs, "run", lambda run: run["line"].get("folder"), lambda run: (name_of(run), run["env"], run["seed"])
    )


def choose_policies(runs: list[dict]) -> None:
    """Gives each run the metrics of its suite's most common label budget, or else those of its own largest one."""
    for group in groups(runs, lambda run: (suite_or_task(run), run["render"])):
        counts = Counter(labels for run in group for labels in run["policies"])
        usual = max(counts, key=lambda labels: (counts[labels], labels), default=0)
        for run in group:
            labels = usual if usual in run["policies"] else max(run["policies"], default=usual)
            run |= run["policies"].get(labels, {})
            run["budget"] = f"{labels:,} labels" if labels != usual else ""


def shared_settings(runs: list[dict]) -> list[str]:
    """The flags and notes that belong in a table's caption, since all of its runs have them.

    A script that lacks a flag does not count, as long as two others share it. Ablations always stay in the rows.
    """
    shared = []
    for flag in sorted({flag for run in runs for flag in run["flags"]}):
        field = field_name(flag.split()[0])
        having = [run for run in runs if flag in run["flags"]]
        could_have = [run for run in runs if flag in run["flags"] or field in run["line"].get("args", {})]
        is_common = len(having) == len(runs) or len({run["method"] for run in having}) > 1
        shared += [flag] if field not in ABLATED and is_common and len(having) == len(could_have) else []
    with_notes = [run["notes"] for run in runs if not run["line"].get("is_control")] or [[]]
    return shared + [note for note in with_notes[0] if all(note in notes for notes in with_notes)]


def name_rows(
    lines: Sequence[Line], recorded: Sequence[Line] = (), join: Sequence[str] = ()
) -> tuple[pd.DataFrame, str]:
    """A frame of the runs and of recorded ones beside them, and a caption with what they have in common.

    join: the methods whose runs are averaged although their code differs. The caption says so.
    `row` is the name that plans and claims use. `label` is what tables show: it leaves out the caption's masks, and
    has the notes.
    """
    runs, ours = list(map(start_row, with_commands_in_code(lines))), list(map(start_row, recorded))
    joined = [join_code(runs, method) for method in dict.fromkeys(join)]
    note_differences(runs)
    for run in ours if runs else ():
        run["notes"].append("recorded")
    runs += ours
    choose_policies(runs)
    shared = shared_settings(runs)
    kinds = {run["masks"] for run in runs} - {""}
    for run in runs:
        flags = [flag for flag in run["flags"] if flag not in shared]
        is_plain = len(kinds) == 1 or not run["masks"] or (run["masks"] == "GT" and run["method"] in BASELINES)
        run["notes"] = [note for note in run["notes"] if note not in shared]
        notes = ", ".join(filter(None, [*run["notes"], run["budget"], run["failure"]]))
        run["row"] = " ".join([f"{run['method']}@{run['masks']}", *flags, *[CLEAN] * (run["render"] == "clean")])
        run["label"] = " ".join([run["method"] if is_plain else f"{run['method']}@{run['masks']}", *flags])
        run["label"] += f" ({notes})" if notes else ""
        if not any(field_name(flag.split()[0]) in ABLATED for flag in flags):
            run |= paper_values(run)
    methods = [*SCRIPTS]
    runs.sort(key=lambda run: ([*methods, run["method"]].index(run["method"]), run["label"]))
    users = " in this project's scripts" if any(run["line"].get("external") for run in runs) else ""
    caption = [*shared, *(f"{kind} masks{users}" for kind in kinds if len(kinds) == 1), *filter(None, joined)]
    return pd.DataFrame(runs), ", ".join(caption)


def choose_rows(runs: pd.DataFrame, choices: Sequence[str]) -> pd.DataFrame:
    """The runs of the chosen rows, in their order. A choice is a row's label, or LABEL=NAME to rename it."""
    parts = []
    with_masks = [
        label.replace(method, f"{method}@{masks}", 1)
        for label, method, masks in runs[["label", "method", "masks"]].values
    ]
    spellings = [
        runs.label,
        pd.Series(with_masks, runs.index),
        runs.label.str.replace(r"@\S+", "", n=1, regex=True),
        runs.method,
    ]
    for choice in choices:
        readings = [
            (choice, ""),
            *((choice[:at], choice[at + 1 :]) for at, letter in enumerate(choice) if letter == "="),
        ]
        matches = [(runs[spelling == wanted], name) for spelling in spellings for wanted, name in readings]
        part, name = next(((part, name) for part, name in matches if len(part)), (runs[:0], ""))
        if part.label.nunique() != 1:
            cause, candidates = ("means several rows", part) if len(part) else ("is no row", runs)
            raise UserError(
                f"--rows: {choice!r} {cause}; take one of {', '.join(map(repr, candidates.label.unique()))}"
            )
        parts.append(part.assign(label=name or part.label))
    if len({part.label.iloc[0] for part in parts}) < len(parts):
        raise UserError("--rows: two rows have the same name")
    return pd.concat(parts, ignore_index=True)
