"""--lam-from RUN: a new run takes stage 1 from a finished one, so that a sweep over the policy trains it once."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

from common.cli import UserError, atomic_path, describe_changes, read_json, write_json
from common.run import inputs, outputs
from common.run.code import changed_files
from common.run.metrics import append_line, read_metrics
from common.run.settings import FREE, stored_values

# The names of the stages and results that come after stage 1 begin with one of these words.
LATER = ("policy", "decoder", "region", "relabelled")
LATER_FLAGS = ("decoder_updates", "decoder_lr", "decoder_clip", "eval_episodes", "eval_steps")  # and each policy_*
LATER_CODE = ["ActionDecoder", "policy_and_decoder", "predict_latents", "policy_error", "policy_loss", "decoder_loss"]
LATER_CODE += ["decode_policy", "HistoryPolicy", "DecodeFirst"]
ABOUT_THE_RUN: tuple[str, ...] = (
    "script",
    "difference",
    "args",
    "version",
    "is_copy",
    "core_minutes",
    "wandb_id",
    "no_actions",
)
ABOUT_THE_RUN += ("digests", "script_folder", "unused_edits")
FILES = ("lam.pt", "slots*.pt", "slots.png", "actions.png")


def of_stage_one(values: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if not name.startswith(LATER)}


def check_source(args: Any, script: Path, settings: dict[str, Any], result: dict[str, Any]) -> bool:
    """UserError if the source had other data or settings of stage 1. Returns whether other code was accepted."""
    source, stored = args.lam_from, read_json(args.lam_from / "args.json")
    later = {*FREE, *LATER_FLAGS, *args.later_flags}
    later |= {name for name in (*settings, *stored) if name.startswith("policy_")}
    sides = json.loads(json.dumps([stored | stored_values(type(args), stored), settings], default=str))
    theirs, ours = ({name: side[name] for name in side if name not in later} for side in sides)
    if changes := describe_changes(theirs, ours):
        raise UserError(f"--lam-from {source} has other data or other settings of stage 1: {changes}")
    changed = changed_files(script, source, result["script"], without=[*LATER_CODE, *later])
    if changed and not args.accept_new_code:
        cause = f"{changed[0]} differs from its code in more than the policy and the decoder"
        raise UserError(f"--lam-from {source}: {cause}. If stage 1 is still the same, add --accept-new-code.")
    return bool(changed)


def take_stage_one(
    args: Any, script: Path, settings: dict[str, Any], digests: inputs.Digests, folder: Path
) -> dict[str, Any]:
    """Copies stage 1 from `args.lam_from` into a run's folder. Returns what belongs in its result.json."""
    source = args.lam_from
    result = read_json(source / "result.json") if (source / "result.json").exists() else {}
    if "trained" not in result or not (source / "lam.pt").exists():
        raise UserError(f"--lam-from {source} is no run with a finished latent action model")
    settings = inputs.with_origins_of(source, settings, digests)
    accepted = {"accepted_new_code": True} if check_source(args, script, settings, result) else {}
    inputs.require_same(result, digests, f"--lam-from {source}", "Leave out --lam-from, or go back to them.")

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
    return taken | by_stage | accepted | {"lam_from": str(source)}
