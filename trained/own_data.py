"""Whether a dataset is still the one on which a run was trained. Another one's test split may hold its train data."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from common.cli import UserError, read_json
from common.data import Dataset
from common.run import inputs
from trained.loading import dataset_meta

ACTIONS = ("action_dim", "action_mapping")  # an addition may bring the first ones
GROWING = ("shards", "added", "labelled_episodes")  # what `import_data.py --add` changes


def fixed_settings(meta: dict[str, Any], has_digests: bool) -> list[str]:
    """The names in a run's copy of meta.json that must not have changed. Recordings may have moved or grown."""
    if meta["renders"] != ["video"]:
        return [*meta]
    names = [name for name in meta if name in inputs.FORM or name.endswith(" masks") or not has_digests]
    return [name for name in names if name not in GROWING and (meta["action_dim"] or name not in ACTIONS)]


def require_own_data(run: Path, split: Dataset, advice: str = "Give the --data-dir that has them.") -> None:
    """UserError, which ends in `advice`, unless a split's dataset is the run's. It may have further shards."""
    meta, result, folder = dataset_meta(run), read_json(run / "result.json"), split.folder.parent
    names = fixed_settings(meta, "digests" in result)
    if changed := [name for name in names if split.meta.get(name, meta[name]) != meta[name]]:
        raise UserError(f"{folder} is not the dataset of {run}: {', '.join(changed)} differ. {advice}")
    if any(split.meta["shards"].get(name, 0) < count for name, count in meta.get("shards", {}).items()):
        raise UserError(f"{folder} is not the dataset of {run}: it has fewer shards. {advice}")
    if "digests" in result:
        inputs.require_same(result, inputs.data_digests(split, meta["shards"]), run, advice)
