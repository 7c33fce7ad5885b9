"""The datasets that the paper's authors published."""

from __future__ import annotations

import functools
import io
import itertools
import math
import os
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Any, Literal

import fsspec
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import tyro
from PIL import Image

from common import media
from common.cli import UserError, in_processes, refuse_pointer, require_room, write_arrays, write_json
from common.sim.distractors import DistractorConfig
from common.system import cpu_count
from common.tasks import get_task


@dataclass(frozen=True, kw_only=True)
class Authors:
    """A task's data as the paper's authors published it on the Hugging Face hub."""

    name: tyro.conf.Positional[str]
    """task; the data set gets its name"""
    distractor: Literal["none", "low", "hard"] = "low"
    """which of the Control Suite's sets; on Meta-World each has both renders"""
    renders: tuple[Literal["clean", "distractor"], ...] = ("clean", "distractor")
    """which of Meta-World's renders to store"""
    max_transitions: int | None = None
    """end after about so many for training, and a tenth of it for testing: whole files, of 500 MB each"""
    strength: float | None = None
    """difficulty of camera and colours in rollouts (Control Suite); None: found from the agent's colours in the data"""
    from_dir: Annotated[Path | None, tyro.conf.arg(name="from")] = None
    """a copy of the hub's repository, instead of a download"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    workers: int = cpu_count()
    """processes; they have no influence on what is written"""


def published_columns(args: Authors) -> dict[str, tuple[str, str, str]]:
    """By render: the columns of its frames, of the simulator's masks, and of SAM's."""
    plain = ("observation", "mask", "pred_mask")
    if get_task(args.name).suite == "dcs":
        return {"clean" if args.distractor == "none" else "distractor": plain}
    both = {"clean": plain, "distractor": ("observation_distracted", "mask", "pred_mask_distracted")}
    return {render: both[render] for render in args.renders}


def episode_ends(rows: pa.Table) -> np.ndarray:
    """The places behind the last row of each episode."""
    return np.flatnonzero(rows["terminated"].to_numpy() | rows["truncated"].to_numpy()) + 1


def unfinished_episode(file: str, columns: list[str]) -> list[pa.Table]:
    """The rows behind the last episode that ends in a file. Only the end of a file on the hub is read."""
    rows: list[pa.Table] = []
    with fsspec.open(file) as source:
        table = pq.ParquetFile(source)
        for group in reversed(range(table.num_row_groups)):
            rows.insert(0, table.read_row_group(group, columns))
            if len(ends := episode_ends(rows[0])):
                break
    return [rows[0][ends[-1] :], *rows[1:]]


def convert(before: str | None, file: str, shards: list[Path], columns: dict[str, tuple[str, str, str]]) -> None:
    """Writes the episodes that end in a parquet file; the first one may begin in the file before it."""
    names = ["state", "action", "reward", "terminated", "truncated", *itertools.chain(*columns.values())]
    rest = unfinished_episode(before, names) if before else []
    system, path = fsspec.core.url_to_fs(file)
    copy = shards[0].with_suffix(".parquet")
    system.get_file(path, str(copy))
    with pq.ParquetFile(copy) as table:
        copy.unlink()  # it takes its place on the disk until it is closed, but not after a kill
        parts = table.iter_batches(math.ceil(table.metadata.num_rows / len(shards)), columns=names)
        for shard, part in zip(shards, parts, strict=True):
            rows = pa.concat_tables([*rest, pa.Table.from_batches([part])])
            ends = episode_ends(rows)
            write_published(shard, rows[: ends[-1]], ends, columns)
            rest = [rows[ends[-1] :]]


def write_published(shard: Path, rows: pa.Table, ends: np.ndarray, columns: dict[str, tuple[str, str, str]]) -> None:
    """Writes whole episodes, which end at `ends`; SAM's masks, if there are any, into a file beside them."""

    def pictures(column: str) -> Iterator[np.ndarray]:
        return (np.asarray(Image.open(io.BytesIO(picture["bytes"].as_py()))) for picture in rows[column])

    @functools.cache  # both renders of Meta-World have the same masks
    def masks(column: str) -> np.ndarray:
        return np.stack([np.packbits(picture > 0) for picture in pictures(column)])

    arrays, sam = {}, {}
    for render, (observation, mask, predicted) in columns.items():
        arrays[f"{render}/observation"] = np.stack([*pictures(observation)])
        arrays[f"{render}/mask"] = masks(mask)
        if predicted in rows.column_names:
            sam[f"{render}/mask"] = masks(predicted)
    steps = rows.select(["state", "action", "reward", "terminated"]).to_pandas()
    arrays |= {name: np.stack(steps[name]).astype(np.float32) for name in ("state", "action")}
    # Reward and success stand beside the frame that they led to; here they belong to the action before it.
    arrays["reward"] = np.roll(steps["reward"].to_numpy(np.float32), -1)
    arrays["success"] = np.roll(steps["terminated"], -1)
    for name, filler in {"action": np.nan, "reward": 0, "success": False}.items():
        arrays[name][ends - 1] = filler
    if sam:
        write_arrays(shard.with_suffix(".sam.h5"), sam)
    write_arrays(shard, arrays | {"episode_start": np.append(0, ends)})


def import_published(args: Authors, folder: Path, settings: dict[str, Any], shard_bytes: float) -> None:
    """Plans all files, and converts the parquet files whose shards are missing."""
    task, columns, source = get_task(args.name), published_columns(args), str(args.from_dir)
    repository, subset = "EpicPinkPenguin/visual_distracting_metaworld", f"{task.name}-v3"
    if task.suite == "dcs":
        repository = "EpicPinkPenguin/visual_distracting_control_suite"
        subset = f"{task.name.replace('-', '_')}_distractor_{args.distractor}".removesuffix("_distractor_none")
    if not args.from_dir:  # an import keeps the revision with which it began
        from huggingface_hub import HfApi  # only here: it takes a while

        with media.naming(Path(repository)):
            settings.setdefault("revision", HfApi().dataset_info(repository).sha)
        source = f"hf://datasets/{repository}@{settings['revision']}"
    system, root = fsspec.core.url_to_fs(f"{source}/{subset}")

    jobs, gigabytes, settings["shards"] = [], 0.0, {}
    for split, most in (("train", args.max_transitions), ("test", args.max_transitions and args.max_transitions / 10)):
        files = [system.unstrip_protocol(path) for path in sorted(system.glob(f"{root}/{split}-*.parquet"))]
        if not files:
            raise UserError(f"{source} has no {subset}/{split}-*.parquet")
        refuse_pointer(files[0].removeprefix("file://"))
        with fsspec.open(files[0]) as file:
            table = pq.ParquetFile(file)
            rows = table.metadata.num_rows  # the others have as many
            action_dim = len(table.read_row_group(0, ["action"])["action"][0])
        size = rows * len(columns) * task.image_size**2 * (3 + 2 / 8)  # bytes of colours and two masks
        parts = math.ceil(size / shard_bytes)
        files = files[: math.ceil(most / rows)] if most else files
        settings["shards"][split] = len(files) * parts
        for number, (before, file) in enumerate(itertools.pairwise([None, *files])):
            shards = [folder / split / f"{number * parts + part:05d}.h5" for part in range(parts)]
            if not all(shard.exists() for shard in shards):
                jobs.append((before, file, shards, columns))
                gigabytes += size / 1e9
        (folder / split).mkdir(parents=True, exist_ok=True)
    print(f"{folder}: {gigabytes:.2f} GB to write")
    require_room(folder, gigabytes * 1e9, "take another --data-dir, or add --max-transitions or --renders distractor")

    # What make_dataset.py keeps too, so that rollouts look as the data do: in front of all clips, squashed.
    settings |= asdict(DistractorConfig(num_videos=0, fit="squash")) | {"camera_scale": None, "color_scale": None}
    settings |= {"env": task.name, "image_size": task.image_size, "action_dim": action_dim}
    write_json(folder / "meta.json", settings | {"episode_length": task.max_steps, "quality": "full"})
    write_json(folder / "sam.json", {"source": f"{source}/{subset}", "columns": columns})
    os.environ["HF_HUB_DISABLE_PROGRESS_BARS"] = "1"  # each process would draw its own
    in_processes(convert, jobs, args.workers, args.name)


def keep_strength(strength: float | None, dataset: Any) -> None:
    """Adds to meta.json how far camera and colours move in rollouts: both as far as the agent's colours in the data."""
    if strength is None and dataset.meta["color_scale"] is None:
        batch = dataset.batch(dataset.episode_start[:-1][:200], None, ["frames", "masks"])
        frames = batch["frames"][:, 2].numpy()  # the first ones of episodes
        masks = np.unpackbits(batch["masks"][:, 2].numpy(), axis=1).reshape(*frames.shape[:3], 1)
        change = ((frames * masks).sum((1, 2)) / masks.sum((1, 2))).std(axis=0).mean()
        # In this project's simulators, on all four tasks: 4 to 7 with fixed colours, 15 to 16 at 0.1, 40 to 43 at 0.3.
        strength = float(np.select([change < 10, change < 25], [0, 0.1], 0.3))
        print(f"--strength {strength:g}: the agent's colour varies by {change:.1f} of 255 between episodes")
    if strength is not None:
        dataset.meta |= {"camera_scale": strength, "color_scale": strength}
        write_json(dataset.folder.parent / "meta.json", dataset.meta)
