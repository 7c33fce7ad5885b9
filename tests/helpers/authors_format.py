"""Small datasets in the format of those that the paper's authors published, and a folder in that of DAVIS."""

from pathlib import Path

import numpy as np
import planted
import pyarrow as pa
import pyarrow.parquet as pq
from import_inputs import encoded, new
from PIL import Image

from common.tasks import TASKS

SUBSETS = {
    "push": "visual_distracting_metaworld/push-v3",
    "cheetah-run": "visual_distracting_control_suite/cheetah_run_distractor_low",
}
EPISODE_ROWS = 7
FILE_ROWS = {"train": (20, 21), "test": (21,)}  # one episode spans both train files, and the last is cut off


def image(pixels: np.ndarray) -> dict:
    return {"bytes": encoded(pixels), "path": None}


def episode_rows(name: str, rng: np.random.Generator, succeeds: bool) -> list[dict]:
    """On Meta-World, the predicted masks are shifted by a different distance on each render, to tell them apart."""
    task, rows = TASKS[name], []
    episode = planted.episode(rng, EPISODE_ROWS - 1, task.image_size, plain=True)
    for t, frame in enumerate(episode["video/observation"]):
        mask = 255 * np.unpackbits(episode["video/mask"][t]).reshape(frame.shape[:2])
        is_last = t == EPISODE_ROWS - 1
        row = {"observation": image(frame), "mask": image(mask), "reward": rng.random() if t else 0.0}
        row |= {"state": rng.normal(size=5), "action": rng.normal(size=4 if task.suite == "dmw" else 6)}
        row |= {"terminated": is_last and succeeds, "truncated": is_last and not succeeds}
        if task.suite == "dmw":
            row |= {"observation": image(frame * (mask[..., None] > 0)), "observation_distracted": image(frame)}
            row |= {"pred_mask": image(np.roll(mask, 2)), "pred_mask_distracted": image(np.roll(mask, 5))}
        rows.append(row)
    return rows


def with_meta_worlds_types(table: pa.Table) -> pa.Table:
    """Its recorder stores float32 in lists of fixed size; the Control Suite's stores float64 in plain lists."""
    types = {name: pa.list_(pa.float32(), len(table[name][0])) for name in ("state", "action")}
    types["reward"] = pa.float32()
    return table.cast(pa.schema((field.name, types.get(field.name, field.type)) for field in table.schema))


def write(folder: Path) -> Path:
    """Writes a copy of each repository on the hub, with one task."""
    rng = np.random.default_rng(0)
    for name, subset in SUBSETS.items():
        for split, lengths in FILE_ROWS.items():
            episodes = range(-(-sum(lengths) // EPISODE_ROWS))
            rows = [row for n in episodes for row in episode_rows(name, rng, succeeds=name == "push" and n != 1)]
            table = with_meta_worlds_types(pa.Table.from_pylist(rows)) if name == "push" else pa.Table.from_pylist(rows)
            for number, length in enumerate(lengths):
                path = new(folder / subset / f"{split}-{number:05d}-of-{len(lengths):05d}.parquet")
                pq.write_table(table.slice(sum(lengths[:number]), length), path, row_group_size=4)
    return folder


def write_davis(folder: Path) -> Path:
    """Five held-out clips, one more than the Control Suite's default takes, of frames that are wider than high."""
    names = ["e", "a", "d", "b", "c"]
    new(folder / "ImageSets/2017/val.txt").write_text("\n".join(names))
    rng = np.random.default_rng(0)
    for name in names:
        for t in range(2):
            Image.fromarray(planted.texture(rng, 64)[:36]).save(new(folder / f"JPEGImages/480p/{name}/{t:05d}.jpg"))
    return folder
