"""Converts the datasets, masks and finished runs of commits 9e298c7 and 89433e0; see README.md beside this file.

Their shards hold today's arrays, with the settings of a split (its "plan") in HDF5 attributes instead of meta.json.
Their runs hold today's networks and metrics under other names. The source is only read.

torch is imported where it is used: import_data.py's worker processes import this module, and do not need it.
"""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import json
import math
import os
import pickle
import re
import shutil
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np
import pandas as pd
import tyro
from tqdm import tqdm

from common.cli import UserError, atomic_path, read_json, write_arrays, write_json
from common.limits import check_name

SPLITS = ("train", "test")
COMMITS = {1: "89433e0", 2: "9e298c7"}  # by the format version of their shards
CACHES = {"raft", "dino"}  # files beside a shard that training now computes on the fly
SCRIPTS = {"lapo", "masklam", "laom_labels", "laof", "lapo_slots"}
RENAMED_ARGS = {f"slot_{name}": f"slots_{name}" for name in ("updates", "lr", "warmup", "clip")}
REMOVED_DEFAULTS = {"decoder_dim": 256, "probe_weight": 0.01}  # other values are named in tables
RUNTIME_ARGS = {"data_on_gpu", "compile_mode", "probe_at", "checkpoint_every", "wandb_project", "dino_cache"}
RENAMED_SCORES = {"return_mean": "return", "normalised_dataset": "normalised_data", "open_loop_policy": "open_loop"}

Json = dict[str, Any]


@dataclass
class Legacy:
    """Datasets, masks and finished runs of the earlier versions 9e298c7 and 89433e0."""

    folder: tyro.conf.Positional[Path]
    """searched for old datasets and runs: a checkout, its data or runs folder, one dataset or one run"""
    data_dir: Path = Path("data")
    """folder for the converted datasets; not the one that holds the old ones"""
    runs_dir: Path = Path("runs")
    """folder for the converted runs"""


@contextlib.contextmanager
def reading(path: Path) -> Iterator[None]:
    """Turns what the libraries raise on a damaged file into one line that names it."""
    try:
        yield
    except (OSError, ValueError, KeyError, TypeError, RuntimeError, EOFError, pickle.UnpicklingError) as error:
        cause = str(error).partition("\n")[0]
        raise UserError(f"{path}: cannot be read ({type(error).__name__}: {cause})") from error


@contextlib.contextmanager
def listing_failure(failures: list[str]) -> Iterator[None]:
    """Records why something was not converted, so that the rest still is."""
    try:
        yield
    except UserError as error:
        failures.append(str(error))


def copy_file(source: Path, target: Path) -> None:
    with atomic_path(target) as temporary:
        shutil.copyfile(source, temporary)


def sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def claim(path: Path, settings: Json, flag: str) -> None:
    """Writes the settings of a conversion's target, unless it resumes. UserError if they are of another source."""
    if not path.exists():
        write_json(path, settings)
    elif read_json(path).get("source_hash") != settings["source_hash"]:
        raise UserError(f"{path}: exists, and was not converted from the same source; choose another {flag}")


# --- datasets ---


@dataclass
class Shard:
    """The header of an old shard."""

    path: Path
    commit: str
    content_hash: str
    plan: Json
    episodes: dict[str, list[Any]]  # a value for each episode: background, or source and start_seconds
    lengths: list[int]  # frames of each episode


def read_shard(path: Path) -> Shard:
    with reading(path), h5py.File(path, locking=False) as file:
        commit = COMMITS[file.attrs["format_version"]]
        if commit == "9e298c7":
            header = json.loads(file.attrs["attributes"])
        else:
            header = {
                "number": file.attrs["shard"],
                "plan": json.loads(file.attrs["plan"]),
                "episodes": {"background": [name.decode() for name in file.attrs["background"]]},
            }
        if (header["plan"]["split"], header["number"]) != (path.parent.name, int(path.stem)):
            raise UserError(f"{path}: is shard {header['number']} of {header['plan']['split']} under another name")
        lengths = np.diff(file["episode_start"][:]).tolist()
        return Shard(path, commit, file.attrs["content_hash"], header["plan"], header["episodes"], lengths)


def read_split(folder: Path) -> list[Shard]:
    """The shards of a split. UserError if it is incomplete or mixed."""
    shards = [read_shard(path) for path in sorted(folder.glob("?????.h5"))]
    for shard in shards:
        if shard.plan != shards[0].plan:
            raise UserError(f"{shard.path}: was made with other settings than {shards[0].path.name}")
    transitions = sum(length - 1 for shard in shards for length in shard.lengths)
    if not shards or int(shards[-1].path.stem) >= len(shards) or transitions < shards[0].plan["num_transitions"]:
        raise UserError(f"{folder}: shards are missing; finish the dataset with the version that began it")
    return shards


def clip_names(plan: Json) -> list[str]:
    return list((plan["distractors"] or {}).get("clips") or [])


def dataset_meta(plans: dict[str, Json], hashes: list[str], commit: str) -> Json:
    """meta.json, apart from the shard counts, from the plan and the hash of each split. Old runs recorded both."""
    plan = plans["test"]  # rollouts are rendered like this split
    meta = {name: plan[name] for name in ("env", "renders", "image_size", "action_dim", "seed")}
    meta |= {f"{split}_transitions": plans[split]["num_transitions"] for split in SPLITS}
    meta |= {"converted_from": commit, "source_hash": sha256("".join(hashes))}
    meta |= {name: plan[name] for name in ("source", "fps") if name in plan}
    if plan["renders"] == ["video"]:
        return meta | {f"action_{name}": value for name, value in (plan["action_scale"] or {}).items()}
    meta |= {name: plan[name] for name in ("episode_length", "quality", "expert")}
    meta |= plan["distractors"] or {"backgrounds": "davis", "camera_scale": 0.0, "color_scale": 0.0}
    return meta | {
        "clips": {split: clip_names(plans[split]) for split in SPLITS},
        "num_videos": len(clip_names(plan)),  # 0, which means all, for the authors' data
        "fit": "squash" if plan["expert"] == "authors" else "crop",
        "davis_dir": "data/DAVIS",
    }


def shard_arrays(shard: Shard) -> dict[str, np.ndarray]:
    """The arrays of today's shard: the old ones without their checksums, and each episode's background clip."""
    names = ["episode_start", "state", "action", "reward", "success"]
    names += [f"{render}/{kind}" for render in shard.plan["renders"] for kind in ("observation", "mask")]
    with reading(shard.path), h5py.File(shard.path, locking=False) as file:
        arrays = {name: file[name][:] for name in names if name in file}
        if clips := clip_names(shard.plan):
            arrays["background"] = np.array([clips.index(name) for name in shard.episodes["background"]])
    return arrays


def write_episodes(path: Path, splits: dict[str, list[Shard]]) -> None:
    """Writes which recording each episode of an imported dataset comes from."""
    rows = []
    for split, shards in splits.items():
        episodes: list[tuple[str, float, int]] = []
        for shard in shards:
            episodes += zip(shard.episodes["source"], shard.episodes["start_seconds"], shard.lengths)
        rows += [(split, number, *episode) for number, episode in enumerate(episodes)]
    table = pd.DataFrame(rows, columns=["split", "episode", "recording", "start_seconds", "frames"])
    with atomic_path(path) as temporary:
        table.to_csv(temporary, index=False)


def target_of(path: Path, dataset: Path) -> Path:
    """Where a file of a split goes in the converted dataset."""
    return dataset / path.parent.name / path.name


def convert_masks(name: str, shards: list[Shard], target: Path) -> None:
    """Converts one set of masks, in the renders that all shards have. UserError if that leaves any out."""
    paths = [shard.path.with_suffix(f".{name}.h5") for shard in shards]
    if name in ("object", "meta"):
        raise UserError(f"{paths[0]}: the mask name {name} is now reserved; rename these files")
    settings = {}
    hashes = []
    renders = []
    for shard, path in zip(shards, paths):
        if not path.exists():
            raise UserError(f"{path}: is missing; finish the masks {name} with the version that began them")
        with reading(path), h5py.File(path, locking=False) as file:
            if shard.commit == "9e298c7":
                header = json.loads(file.attrs["attributes"])
            else:
                header = {"shard_hash": file.attrs["shard_hash"], "settings": json.loads(file.attrs["settings"])}
            if header["shard_hash"] != shard.content_hash:
                raise UserError(f"{path}: was made from another version of {shard.path.name}")
            settings[path.parent.name] = header["settings"]
            hashes.append(file.attrs["content_hash"])
            renders.append({render for render in shard.plan["renders"] if f"{render}/mask" in file})
    complete = set.intersection(*renders)
    if complete:
        origin = {"converted_from": shards[0].commit, "source_hash": sha256("".join(hashes))}
        claim(target / f"{name}.json", origin | settings, "--data-dir")
        for path in paths:
            if not target_of(path, target).exists():
                with reading(path), h5py.File(path, locking=False) as file:
                    arrays = {f"{render}/mask": file[f"{render}/mask"][:] for render in sorted(complete)}
                write_arrays(target_of(path, target), arrays)
        print(f"{target}: masks {name} ({', '.join(sorted(complete))})")
    if partial := set.union(*renders) - complete:
        raise UserError(f"{paths[0].parents[1]}: only some shards have masks {name} for {', '.join(sorted(partial))}")


def check_space(folder: Path, sources: list[Path]) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    needed = sum(path.stat().st_size for path in sources) / 1e9
    free = shutil.disk_usage(folder).free / 1e9
    if needed > free:
        raise UserError(f"{folder}: {needed:.2f} GB to write, {free:.2f} GB free; choose another --data-dir")


def convert_dataset(source: Path, data_dir: Path, failures: list[str]) -> None:
    """Converts a dataset and its masks. Files that an earlier call wrote are skipped."""
    splits = {split: read_split(source / split) for split in SPLITS}
    shards = splits["train"] + splits["test"]
    plans = {split: splits[split][0].plan for split in SPLITS}
    for name in ("env", "renders", "image_size", "action_dim"):
        if plans["train"][name] != plans["test"][name]:
            raise UserError(f"{source}: {name} is {plans['train'][name]} in train, but {plans['test'][name]} in test")
    hashes = [sha256("".join(shard.content_hash for shard in splits[split])) for split in SPLITS]
    meta = dataset_meta(plans, hashes, shards[0].commit)
    meta["shards"] = {split: len(splits[split]) for split in SPLITS}

    check_name(f"{source}: env", meta["env"])
    target = data_dir / meta["env"]
    if not (target / "meta.json").exists() and any(target.glob("*/*.h5")):
        raise UserError(f"{target}: holds an old dataset, which is never overwritten; choose another --data-dir")
    derived = {path: path.name.split(".")[1] for split in SPLITS for path in (source / split).glob("[0-9]*.*.h5")}
    files = [shard.path for shard in shards] + [path for path, name in derived.items() if name not in CACHES]
    check_space(target, [path for path in files if not target_of(path, target).exists()])
    claim(target / "meta.json", meta, "--data-dir")
    for shard in tqdm(shards, meta["env"], unit="file", disable=None):
        if not target_of(shard.path, target).exists():
            write_arrays(target_of(shard.path, target), shard_arrays(shard))
    if "source" in shards[0].episodes:
        write_episodes(target / "episodes.csv", splits)
    print(f"{target}: {len(shards)} shards, converted from {source}")
    if meta.get("backgrounds") == "folder":
        print(f"{target}: the folder of its background clips was not recorded; train with --clips-dir DIR")
    if meta.get("expert") == "authors" and len(meta["renders"]) == 2 and "sam" in derived.values():
        print(f"{target}: the old importer used the authors' SAM masks of the clean frames for both renders")
    for name in sorted(set(derived.values())):
        if name in CACHES:
            print(f"{source}: skipped the cache *.{name}.h5, which training no longer uses")
            continue
        with listing_failure(failures):
            convert_masks(name, shards, target)


# --- runs ---


def commit_of(old: Json) -> str:
    """The version that wrote a result."""
    return "9e298c7" if "decoders" in old else "89433e0"


def translate_args(old: Json) -> Json:
    """The arguments in an old result, under today's names and in today's units."""
    values = {RENAMED_ARGS.get(name, name): value for name, value in old["args"].items() if name not in RUNTIME_ARGS}
    train = old["dataset"]["train"]
    values["num_labels"] = np.atleast_1d(values["num_labels"]).tolist()
    values |= {name: math.inf for name, value in values.items() if name.endswith("_clip") and value is None}
    values.pop("lam_from", None)  # such a run has its own copy of the weights
    if old["script"] in ("laom_labels", "lapo_slots"):
        values["lam_labels"] = old["lam_from"]["num_labels"] if "lam_from" in old else max(values["num_labels"])
    if old["script"] == "lapo_slots":
        values["dino_antialias"] = True  # its slots were trained on timm's resized position embeddings
        values["slots_batch_size"] = None  # and on batches of --batch-size, also with --quick
        values["gelu_mlp"] = False
    if old["script"] == "laof":
        values["gaussian_idm"] = False
    if values.get("input_mask") and commit_of(old) == "89433e0":  # not today's ablation, which masks the target too
        values["input_only_mask"] = values.pop("input_mask")
    if seconds := values.pop("max_offset_seconds", None):
        values["max_offset"] = max(1, round(seconds * train["plan"]["fps"]))
    if "lam_warmup_epochs" in values:
        per_epoch = train["transitions"] // values["batch_size"]
        epochs = values["lam_updates"] / per_epoch if values["lam_updates"] else values["lam_epochs"]
        values["lam_warmup"] = min(values.pop("lam_warmup_epochs") / epochs, 0.5)
    return {name: value for name, value in values.items() if (name, value) not in REMOVED_DEFAULTS.items()}


def translate_scores(old: Json) -> Json:
    """The linear-probe errors, and the scores of each label budget, as result.json has them today."""
    metrics = {name.removeprefix("eval/"): value for name, value in old["metrics"].items()}
    scores: Json = {"untrained": {}, "trained": {}}
    if "nmse" in metrics:
        scores["untrained"] = {"nmse": metrics.pop("nmse_untrained")}
        scores["trained"] = {"nmse": metrics.pop("nmse"), "nmse_per_dimension": old["nmse_per_dimension"]}
    if "decoders" in old:
        decoders = old["decoders"]
    else:
        decoders = [{"num_labels": old["args"]["num_labels"], **old["rollout"], **metrics}]
    for decoder in map(dict, decoders):
        decoder |= {f"open_loop_{name}": error for name, error in decoder.pop("errors", {}).items()}
        labels = decoder.pop("num_labels")
        scores[f"policy-{labels}"] = {RENAMED_SCORES.get(name, name): value for name, value in decoder.items()}
    return scores


def stage_name(stage: str, old: Json) -> str:
    """Today's name of a stage. The decoder of the largest label budget had no number."""
    if stage == "decoder":
        return f"decoder-{np.max(old['args']['num_labels'])}"
    return "policy" if stage == "bc" else stage


def trained_stages(old: Json) -> Json:
    return {stage: cost for stage, cost in old["stages"].items() if "updates" in cost}


def translate_metrics(source: Path, old: Json) -> str:
    """metrics.jsonl with today's names. The old lines have no time; the final evaluation is in result.json."""
    from common.run import read_metrics

    lines = []
    for line in read_metrics(source):
        if line["stage"] != "eval":
            values = {name.rpartition("/")[2]: value for name, value in line.items()}
            lines.append(json.dumps(values | {"stage": stage_name(line["stage"], old), "time": None}) + "\n")
    return "".join(lines)


def read_stage(path: Path, seconds: float) -> Json:
    """A finished stage as it is saved today. The trunk and head of an encoder became layers 0 and 3."""
    import torch

    with reading(path):
        state = torch.load(path, map_location="cpu", weights_only=True)
        weights = {}
        for name, tensor in state["model"].items():
            name = re.sub(r"^(idm\.|)trunk\.", r"\g<1>0.", name)
            name = re.sub(r"^(idm\.|)head\.", r"\g<1>3.", name)
            weights[name] = tensor
        return {"model": weights, "step": state["step"], "seconds": seconds}


def save_weights(path: Path, state: Json) -> None:
    import torch

    with atomic_path(path) as temporary, open(temporary, "wb") as file:
        torch.save(state, file)


def random_dino(source: Path, old: Json) -> Json:
    """The weights that --dino-weights random drew. Today's network has a head, so the same seed gives others."""
    import timm
    import torch

    name = old["args"]["dino_model"]
    size = old["args"]["dino_image_size"]
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        weights = timm.create_model(name, img_size=size, num_classes=0).state_dict()
        with_head = timm.create_model(name, img_size=size).state_dict()
    digest = hashlib.sha256()
    for key, tensor in sorted(weights.items()):
        digest.update(key.encode() + tensor.numpy().tobytes())
    if digest.hexdigest() != old["slots"]["dino_hash"]:
        raise UserError(f"{source}: its random DINO weights cannot be drawn again with this processor, torch and timm")
    return with_head | weights


def convert_weights(source: Path, target: Path, old: Json, values: Json) -> Json:
    """Writes the weights. Returns the arguments with which today's script loads them."""
    import torch

    script = old["script"]
    if script not in SCRIPTS:
        raise UserError(f"{source}: {script}.py is not one of the five methods")
    if script == "lapo_slots" and commit_of(old) == "89433e0":
        raise UserError(f"{source}: its slots were tracked through whole episodes, today's come from single frames")
    module = importlib.import_module(script)
    values = {name: value for name, value in values.items() if name not in REMOVED_DEFAULTS}
    if values.pop("input_only_mask", False):
        if values["mask_channel"]:
            raise UserError(f"{source}: --input-mask no longer combines with the mask channel")
        values["input_mask"] = True
    if unknown := values.keys() - vars(module.Args()).keys():
        raise UserError(f"{source}: made by an edited {script}.py, with the arguments {', '.join(sorted(unknown))}")
    stages = {name: read_stage(source / f"{name}.pt", cost["seconds"]) for name, cost in trained_stages(old).items()}
    if script == "lapo_slots":  # today the slots are part of the model, the selected one first
        slots = stages["slots"]["model"]
        slots["initial"] = slots["initial"].roll(1 - old["slots"]["selected"], dims=0)
        stages["lam"]["model"] |= {f"slots.{name}": tensor for name, tensor in slots.items()}
        if values["dino_weights"] == "random":
            values["dino_checkpoint"] = target.absolute() / "dino.pth"
            save_weights(values["dino_checkpoint"], random_dino(source, old))
    else:  # the same check would download DINOv2 for LAPO-Slots
        plan = old["dataset"]["train"]["plan"]
        with torch.device("meta"):
            model = module.LatentActionModel(module.Args(**values), plan["image_size"], plan["action_dim"])
        shapes = {name: tensor.shape for name, tensor in stages["lam"]["model"].items()}
        if shapes != {name: tensor.shape for name, tensor in model.state_dict().items()}:
            raise UserError(f"{source / 'lam.pt'}: does not fit the networks of {script}.py")
    for name, state in stages.items():
        save_weights(target / f"{stage_name(name, old)}.pt", state)
    return values


def with_defaults(old: Json, values: Json) -> tuple[Json, str]:
    """The arguments with those that were added since, and how they differ from today's defaults."""
    from common.run import difference

    if old["script"] not in SCRIPTS:
        return values, old["variant"]
    default = importlib.import_module(old["script"]).defaults(values["env"], values["quick"])
    known = {name: value for name, value in values.items() if name in vars(default)}
    known |= {name: Path(value) for name, value in known.items() if value and name.endswith("_checkpoint")}
    parts = [difference(replace(default, **known), default)]
    parts += [f"{name.replace('_', '-')}={value}" for name, value in values.items() if name not in known]
    return asdict(default) | values, "_".join(parts)


def run_settings(old: Json, values: Json, commit: str) -> Json:
    """args.json: the settings, data and masks by which tables tell runs apart."""
    from common.run import FREE

    splits = [old["dataset"][split] for split in SPLITS]
    plans = {name: split["plan"] for name, split in zip(SPLITS, splits)}
    meta = dataset_meta(plans, [split["hash"] for split in splits], commit)
    if values.get("mask_source", "gt") != "gt":
        meta[f"{values['mask_source']} masks"] = {"hashes": [split["mask_hash"] for split in splits]}
    settings = {name: value for name, value in values.items() if name not in FREE}
    return settings | {f"data.{name}": value for name, value in meta.items()}


def convert_run(source: Path, args: Legacy) -> None:
    """Converts a finished run. If only its weights cannot be converted, writes the rest and raises UserError."""
    if not (source / "result.json").exists():
        raise UserError(f"{source}: is unfinished; finish it with the version that began it")
    old = read_json(source / "result.json")
    commit = commit_of(old)
    with reading(source / "result.json"):
        values, difference = with_defaults(old, translate_args(old))
        values |= {"data_dir": args.data_dir, "runs_dir": args.runs_dir}
        settings = run_settings(old, values, commit)
        result = {"script": old["script"], "difference": difference, "args": values, "converted_from": commit}
        result |= translate_scores(old)
        origin = {"commit": old["commit"], "machine": old["machine"]["gpu"] or old["machine"]["cpu"]}
        result["stages"] = {
            stage_name(stage, old): origin | {"minutes": cost["seconds"] / 60}
            for stage, cost in trained_stages(old).items()
        }
        # With the commit in its name, the folder is neither the source nor that of a new run.
        target = args.runs_dir / old["script"] / old["env"] / f"{old['variant']}_{commit}" / f"seed{old['seed']}"
    if ".." in target.parts[len(args.runs_dir.parts) :] or not target.is_relative_to(args.runs_dir):
        raise UserError(f"{source}: its script, env or variant names a folder outside --runs-dir")
    metrics = translate_metrics(source, old)

    original = target / "original_result.json"
    if not original.exists() and any(target.glob("[!.]*")):
        raise UserError(f"{target}: holds another run; choose another --runs-dir")
    claim(original, old | {"source_hash": sha256(json.dumps(old))}, "--runs-dir")
    if (target / "result.json").exists() and "no_weights" not in read_json(target / "result.json"):
        print(f"{target}: already converted")
        return
    write_json(target / "args.json", settings)
    with atomic_path(target / "metrics.jsonl") as temporary:
        temporary.write_text(metrics)
    for path in sorted(source.rglob("[!.]*")):
        if path.suffix in (".png", ".gif", ".npz"):
            copy_file(path, target / path.relative_to(source))
    try:
        result["args"] = convert_weights(source, target, old, values)
    except UserError as error:
        write_json(target / "result.json", result | {"no_weights": str(error)})
        raise UserError(f"{error}; its results were converted for tables, but not its weights") from error
    write_json(target / "result.json", result)  # last: it marks the run as converted
    print(f"{target}: converted")


# --- a whole folder ---


def find_sources(root: Path, failures: list[str]) -> tuple[list[Path], list[Path]]:
    """The old datasets and the old runs in a folder, at any depth."""
    datasets = []
    runs = []
    visited = set()  # data folders are often symbolic links
    for name, children, files in os.walk(root, onerror=lambda error: failures.append(str(error)), followlinks=True):
        folder = Path(name)
        if folder.resolve() in visited:
            children.clear()
            continue
        visited.add(folder.resolve())
        children[:] = sorted(child for child in children if not child.startswith("."))
        has_shards = any(path for split in SPLITS for path in folder.glob(f"{split}/[0-9]*.h5"))
        if "meta.json" not in files and (has_shards or "plan.h5" in files):
            datasets.append(folder)
        elif "args.json" in files:
            with listing_failure(failures):
                if "train_hash" in read_json(folder / "args.json"):
                    runs.append(folder)
    return datasets, runs


def convert(args: Legacy) -> None:
    """Converts everything that it can. Ends with a UserError that lists the rest, if there is any."""
    if not args.folder.is_dir():
        raise UserError(f"{args.folder}: no such folder")
    failures: list[str] = []
    datasets, runs = find_sources(args.folder, failures)
    if not (datasets or runs or failures):
        raise UserError(f"{args.folder}: holds no dataset or run of 9e298c7 or 89433e0")
    for source in datasets + runs:
        for flag, target in (("--data-dir", args.data_dir / source.name), ("--runs-dir", args.runs_dir)):
            if target.resolve().is_relative_to(source.resolve()):
                raise UserError(f"{source}: is a source, and is never written to; choose another {flag}")
    for source in datasets:
        with listing_failure(failures):
            convert_dataset(source, args.data_dir, failures)
    for source in runs:
        with listing_failure(failures):
            convert_run(source, args)
    if failures:
        raise UserError("\n".join(f"not converted: {failure}" for failure in failures))
