"""Our own runs of reproduce.py --laptop, which ship with the code so that a new method has rows to stand beside."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pandas as pd

from common.cli import UserError, read_json, write_json
from common.data import Dataset
from lamtools.experiments.runs import METRICS

RECORD = Path(__file__).with_name("recorded_runs.json")
COLUMNS = ["script", "suite", "env", "render", "seed", "settings", "notes", "core_minutes", "policies", "idm_nmse"]
COLUMNS += [*METRICS, "nmse untrained", "nmse_without_future", "return", "success_rate"]
COLUMNS += ["slot_nmse", "slot_nmse untrained", "frames"]  # a run has `frames` if they are not its task's first ones
COLUMNS += ["former_preset"]


def fingerprint(data_dir: Path, env: str) -> str:
    """A hash of a task's test frames. Equal settings do not make equal frames: clips and renderers differ too."""
    digest = hashlib.sha256()
    for shard in Dataset(data_dir, env, "test", actions=False).shards:
        digest.update(shard["distractor/observation"].data)
    return digest.hexdigest()[:16]


def origin(folder: Path) -> dict[str, Any]:
    """The commit and processor of a run's last stage."""
    *_, last = read_json(folder / "result.json")["stages"].values()
    return {"commit": last["commit"], "machine": last["machine"]}


def setup(notes: list[str]) -> list[str]:
    """The notes on how stage 1 was set up: not those on how it ended, or on the labels of a later policy."""
    return [note for note in notes if note not in ("dead", "collapsed") and not note.startswith("labels=")]


def identity(run: dict[str, Any]) -> str:
    """What a recorded run shares only with its repetition."""
    return str([run["script"], run["env"], run["render"], setup(run["notes"]), run["settings"], run["seed"]])


def budgets(run: dict[str, Any]) -> set[int]:
    return {policy["labels"] for policy in run.get("policies", [])}


def outcome(run: dict[str, Any]) -> set[Any]:
    """What a recorded run has measured. Resuming the run only adds to it."""
    scores = {(each["labels"], each.get("return"), each.get("success_rate")) for each in run.get("policies", [])}
    return {run.get("nmse"), *scores}


def keep_both(
    shown: dict[str, Any], other: dict[str, Any] | None, measured: Callable[[dict[str, Any]], set[Any]] = outcome
) -> dict[str, Any]:
    """The run that tables show, with the other runs of its command and seed under `other_runs`.

    A run is not listed if another has all that it `measured`: it is then the same run, recorded again or resumed.
    """
    runs = [run for each in (shown, other) if each for run in (each, *each.get("other_runs", []))]
    kept: list[dict[str, Any]] = []
    for run in runs:
        if not any(measured(run) <= measured(each) for each in kept):
            kept.append({name: value for name, value in run.items() if name != "other_runs"})
    return kept[0] | ({"other_runs": kept[1:]} if kept[1:] else {})


def write(
    runs: pd.DataFrame, data_dir: Path, path: Path = RECORD, allow_other_frames: bool = False, more: Sequence[str] = ()
) -> None:
    """Adds rows of `read_runs` to the record, so that the plan can run in parts.

    A repeated run takes the row, unless it lacks one of that row's policies. The row keeps the other run too.
    more: columns to keep beside COLUMNS.
    """
    record = read_json(path) if path.exists() else {"frames": {}, "runs": []}
    other = {}
    for env in sorted(set(runs.env)):
        frames = fingerprint(data_dir, env)
        if record["frames"].setdefault(env, frames) != frames:
            other[env] = frames
        if env in other and not allow_other_frames:
            raise UserError(
                f"{data_dir / env} has other frames than the runs in {path}; take another --record, "
                "or add --allow-other-frames if only the processor that rendered them differs"
            )
    runs = runs.assign(settings=runs.settings.map(sorted), frames=runs.env.map(other))
    rows = json.loads(runs.reindex(columns=[*COLUMNS, *more]).to_json(orient="records"))
    known = [{name: value for name, value in row.items() if value is not None} for row in rows]
    added = [row | origin(folder) for row, folder in zip(known, runs.folder)]
    merged: dict[str, dict[str, Any]] = {}
    for run in record["runs"] + added:
        earlier = merged.get(identity(run), run)
        is_shown = budgets(run) >= budgets(earlier)
        merged[identity(run)] = keep_both(run, earlier) if is_shown else keep_both(earlier, run)
    write_json(path, record | {"runs": [merged[name] for name in sorted(merged)]})


def read(path: Path = RECORD) -> pd.DataFrame:
    """The recorded runs, as far as tables need the rows of `read_runs`."""
    runs = pd.DataFrame(read_json(path)["runs"]).reindex(columns=COLUMNS)
    former_preset = runs.former_preset.ne(False)  # rows without this column are older than it
    return runs.assign(settings=runs.settings.map(frozenset), former_preset=former_preset, quick=False)


def beside(runs: pd.DataFrame, path: Path = RECORD) -> pd.DataFrame:
    """The recorded rows of the main table for the tasks and renders of these runs, each with the note `recorded`."""
    ours = read(path).merge(runs[["env", "render"]].drop_duplicates())
    ours = ours.loc[[all(setting.startswith("mask-source=") for setting in each) for each in ours.settings]]
    ours = ours.loc[[setup(notes) == ["laptop"] for notes in ours.notes]]
    return ours.assign(notes=[[*notes, "recorded"] for notes in ours.notes])


def other_frames(data_dir: Path, envs: list[str], path: Path = RECORD) -> list[str]:
    """A line for each task whose dataset is not that of the recorded runs."""
    record = read_json(path)
    known = {(run["env"], run.get("frames", record["frames"][run["env"]])) for run in record["runs"]}
    lines = []
    for env in envs:
        if not (data_dir / env / "meta.json").exists():
            lines.append(f"{data_dir / env} is missing, so its frames were not compared with the recorded runs'.")
        elif (env, fingerprint(data_dir, env)) not in known:
            lines.append(
                f"{data_dir / env} has other frames than the recorded runs: their DAVIS is reduced, and processors "
                "round differently. For equal data, run those rows too, such as --methods LAPO MaskLAM@SAM-distilled."
            )
    return lines
