"""Runs from before 0.43.0 store no outputs, by which other code would show. So neither side may have been edited."""

from __future__ import annotations

import contextlib
import io
import shutil
import subprocess
from functools import partial
from pathlib import Path
from typing import Any

import torch

from common.installation import ROOT
from common.run import code, outputs
from common.run.settings import stored_values
from laptop_recipe.signatures import LATENT, SIZE, fix_weights, noise

COMMITS = Path(__file__).with_name("early_commits.txt")
NARROW: dict[str, Any] = {"device": "cpu", "latent_dim": LATENT, "idm_scale": 1, "fdm_scale": 1, "policy_scale": 1}
NARROW |= {"head_dim": 8, "world_model_width": 2, "slot_dim": 8, "renderer_dim": 8, "lam_dim": 8}
NARROW |= {"dino_model": "test_vit", "dino_weights": "random", "dino_image_size": 32}
ACTIONS = [0.02164, 0.5157, -0.1742]  # all methods have the same policy and decoder
SIGNATURES = {
    "lapo": [[0.1413, -0.6937, -0.202], [1.003, 0.6863, 1.348], ACTIONS],
    "masklam": [[0.2974, -0.8024, -0.2805], [1.009, 0.6943, 1.354], ACTIONS],
    "laom_labels": [[0.05514, -0.2925, 0.1413], ACTIONS],
    "laof": [[0.03748, -0.6696, -0.2395], ACTIONS],
    "lapo_slots": [[0.5557, -1.169, 0.4776], ACTIONS],
}


def signature(script: Any) -> list[list[float]]:
    """For each fixed clip, a sum of the latent actions, any predicted frame and the actions of narrow networks."""
    args, cpu = script.Args(**stored_values(script.Args, NARROW)), torch.device("cpu")
    with torch.random.fork_rng(devices=[]), contextlib.redirect_stdout(io.StringIO()):
        model = script.LatentActionModel(args, SIZE, 2)
        policy, decoder = script.policy_and_decoder(args, SIZE, 2)
    for network in (model, policy, decoder, *([model.dino.vit] if hasattr(model, "dino") else [])):
        network.eval().apply(fix_weights)
    encode, inputs = partial(script.encode, model, args=args), partial(script.model_inputs, args=args)
    functions = outputs.of_lam(model, encode, inputs, SIZE, cpu)
    functions |= outputs.of_policy("policy", lambda each: decoder(script.predict_latents(policy, each)), 3, SIZE, cpu)
    values = (outputs.some_values(function, seed=0) for function in functions.values())
    return [(each * noise(each.shape)).sum(1).tolist() for each in values]


def computes_as_released(name: str, script: Any) -> bool:
    """Whether a method's script gives its signature, within the rounding that later runs allow for."""
    found, released = torch.tensor(signature(script)), torch.tensor(SIGNATURES[name])
    return found.shape == released.shape and all((found - released).norm(dim=1) <= outputs.ROUNDING * found.norm(dim=1))


def has_local_edits(paths: list[Path]) -> bool:
    """Whether these files of the project have uncommitted changes, or commits that none of a clone's remotes has.

    Without git, nothing is known of any.
    """
    if not ((ROOT / ".git").exists() and shutil.which("git")):
        return False

    def git(*words: str) -> bytes:
        return subprocess.run(["git", "-C", str(ROOT), *words], capture_output=True).stdout

    files = ["--", *(str(path.resolve()) for path in paths)]
    if git("status", "--porcelain", *files):
        return True
    return bool(git("branch", "--remotes") and git("rev-list", "-1", "HEAD", "--not", "--remotes", "--tags", *files))


def reason_to_doubt(folder: Path, result: dict[str, Any], script: Any) -> str | None:
    """Why the project's script, a module, may not be the code of a run. None for a run that stores its outputs."""
    if (folder / outputs.FILE).exists():
        return None
    commits = [stage.get("commit", "") for stage in result.get("stages", {}).values()]
    if any(not commit or commit.endswith("-dirty") for commit in commits):
        return "it was trained with uncommitted changes, or outside a checkout"
    known = COMMITS.read_text().partition("\n")[2].split()
    if unknown := [commit for commit in commits if commit[:7] not in known]:
        return f"it stores no outputs to compare, and was trained at {unknown[0]}, which may have edits"
    name, files = result["script"], code.files_of(Path(script.__file__))
    if has_local_edits([*files.values()]) or (name in SIGNATURES and not computes_as_released(name, script)):
        return "the project has local edits"
    return None
