"""Finished runs with chosen results, and their rows, for the tests of tables and figures."""

import json
from pathlib import Path

from common.cli import write_json
from common.installation import SCRIPTS
from lamtools.experiments.records import describe, read_runs
from lamtools.experiments.rows import name_rows
from lamtools.experiments.tables import summary


def write_run(runs_dir, script, env, name, seed, nmse, policies=None, stored=None, code=None, **result) -> Path:
    """A finished run in the form of real ones. policies: the success rate, or a thousandth of the return, by labels.

    name: what differs from the defaults, such as laptop_no-loss-mask. stored: further entries of args.json.
    """
    args = {"env": env, "seed": seed, "variant": "", "batch_size": 32, "mask_source": "gt", "distractors": True}
    args |= {"quick": False, "laptop": False, "loss_mask": True, "latent_dim": 128, "input_mask": False}
    for setting in name.split("_"):
        flag, equals, value = setting.replace("-", "_").partition("=")
        if equals:
            args[flag] = setting.partition("=")[2] if flag == "mask_source" else json.loads(value.replace("_", "-"))
        elif flag != "default":
            args[flag.removeprefix("no_")] = not flag.startswith("no_")
    args |= result.pop("args", {})
    folder = Path(runs_dir, script, env, args["variant"] or name, f"seed{seed}")
    stage = {"command": f"python {script}.py --data-dir /home/me/data --seed {seed}", "commit": "abc", "machine": "cpu"}
    result |= {"script": script, "difference": name, "args": args, "stages": {"lam": stage}}
    result |= {"untrained": {"nmse": 0.9}, "trained": {"nmse": nmse, "background_share": 0.5}}
    for labels, score in (policies or {}).items():
        # A stored run's normalised_paper is divided by the paper's expert on Meta-World too.
        result[f"policy-{labels}"] = {"return": 1000 * score, "normalised_paper": score / 0.917}
        result[f"policy-{labels}"] |= {} if env.endswith(("run", "hop", "walk")) else {"success_rate": score}
    masks = {"data.sam masks": {"distilled": True}} if args["mask_source"] == "sam" else {}
    write_json(folder / "result.json", result)
    write_json(folder / "args.json", args | {"data.backgrounds": "davis"} | masks | (stored or {}))
    if code or script not in SCRIPTS:  # else it would count as an earlier version of our script
        (folder / f"{script}.py").write_text(code or "x = 1")
    lines = [{"stage": "lam", "step": step, "nmse": nmse + 1 / step} for step in (10, 20)]
    (folder / "metrics.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    return folder


def labels(runs_dir: Path) -> list[str]:
    """The row of each run, in the order of their folders."""
    runs, _ = name_rows(read_runs(runs_dir))
    return [label for _, label in sorted(zip([line["folder"] for line in runs.line], runs.label))]


def compare(folders: list[Path]) -> str:
    return summary(*name_rows([describe(folder) for folder in folders]))
