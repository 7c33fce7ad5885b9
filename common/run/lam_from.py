"""--lam-from RUN: a new run takes stage 1 from a finished one, so that a sweep over the policy trains it once."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

from common.cli import UserError, atomic_path, describe_changes, read_json, write_json
from common.run import outputs
from common.run.code import changed_files, is_update
from common.run.metrics import append_line, read_metrics
from common.run.settings import FREE, stored_values

# The names of the flags, stages and results that come after stage 1 begin with one of these words.
LATER = ("policy", "decoder", "eval", "region", "relabelled")
LATER_CODE = ["ActionDecoder", "policy_and_decoder", "predict_latents", "policy_error", "policy_loss", "decoder_loss"]
LATER_CODE += ["decode_policy", "HistoryPolicy", "DecodeFirst"]
ABOUT_THE_RUN = ("script", "difference", "args", "version", "is_copy", "core_minutes", "wandb_id", "no_actions")
FILES = ("lam.pt", "slots*.pt", "slots.png", "actions.png")


def of_stage_one(values: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if not name.startswith(LATER)}


def check_source(args: Any, script: Path, settings: dict[str, Any], result: dict[str, Any]) -> None:
    """UserError if the source had other data, or other settings or code of stage 1."""
    source, stored = args.lam_from, read_json(args.lam_from / "args.json")
    ignored = {*FREE, *args.later_flags}
    sides = json.loads(json.dumps([stored | stored_values(type(args), stored), settings], default=str))
    theirs, ours = (of_stage_one({name: side[name] for name in side if name not in ignored}) for side in sides)
    if changes := describe_changes(theirs, ours):
        raise UserError(f"--lam-from {source} has other data or other settings of stage 1: {changes}")
    later_flags = [name for name in vars(args) if name.startswith(LATER)]
    changed = changed_files(script, source, result["script"], without=[*LATER_CODE, *later_flags])
    is_updated = result["script"] == script.stem and is_update(script, changed, result.get("version"))
    if changed and not (is_updated or args.accept_new_code):
        cause = f"{changed[0]} differs from its code in more than the policy and the decoder"
        raise UserError(f"--lam-from {source}: {cause}. If stage 1 is still the same, add --accept-new-code.")


def take_stage_one(args: Any, script: Path, settings: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Copies stage 1 from `args.lam_from` into a run's folder. Returns what belongs in its result.json."""
    source = args.lam_from
    result = read_json(source / "result.json") if (source / "result.json").exists() else {}
    if "trained" not in result or not (source / "lam.pt").exists():
        raise UserError(f"--lam-from {source} is no run with a finished latent action model")
    check_source(args, script, settings, result)

    for line in read_metrics(source):
        if not line["stage"].startswith(LATER):
            append_line(folder / "metrics.jsonl", line)
    if (source / outputs.FILE).exists():
        stored = read_json(source / outputs.FILE).items()
        write_json(folder / outputs.FILE, {name: value for name, value in stored if "policy" not in name})
    for path in (path for pattern in FILES for path in source.glob(pattern)):
        with atomic_path(folder / path.name) as copy:
            shutil.copyfile(path, copy)
    print(f"Stage 1 is that of {source}", flush=True)
    taken = of_stage_one({name: value for name, value in result.items() if name not in ABOUT_THE_RUN})
    by_stage = {name: of_stage_one(result[name]) for name in ("stages", "dead") if name in result}
    return taken | by_stage | {"lam_from": str(source)}
