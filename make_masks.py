"""Make masks of the agent with SAM 2.1, or take masks that you made elsewhere.

    python make_masks.py --env cheetah-run --distill
    python masklam.py --env cheetah-run --mask-source sam

SAM's video predictor gets a box around the agent in an episode's first frame; --show-boxes helps to find it. With
--distill SAM labels about 100 frames, and a small network learns from them and labels the rest: minutes on a CPU.
Without it SAM tracks every frame, as in the paper, which needs a GPU; to share that work, start the command once for
each (CUDA_VISIBLE_DEVICES=0, 1 ...). Rerun the same command to resume.

Your own masks, for --mask-source mine:

    python make_masks.py --env cheetah-run --name mine --import DIR

DIR/train/distractor/00000.npy, or a folder 00000 of images, holds the masks of the first episode. The same for test,
and for clean; for recorded videos the folders are DIR/train/video and DIR/test/video. docs/videos.md lists the formats.
"""

from __future__ import annotations

import argparse
import hashlib
import re
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal

import numpy as np
import tyro

from common import pictures, sam
from common.cli import UserError, keep_settings, read_json, write_json
from common.data import Dataset
from common.run import get_device
from importers.boxes import read_boxes
from importers.mask_import import from_folder as from_folder
from importers.mask_import import import_masks
from segmentation.distill import train_student
from segmentation.labelling import TrackingProgress, mask_files, missing_frames, with_sam, with_student, write_masks
from segmentation.preview import show_boxes
from segmentation.prompts import Prompts, default_boxes, parse_boxes, prompt_settings
from segmentation.prompts import usual_box as usual_box
from segmentation.quality import draw_doubtful, report, report_agreement
from segmentation.student import load_student, save_student
from segmentation.teacher import Teacher, choose_frames

SPLITS = ("train", "test")
DISTILL_SETTINGS = ("label_episodes", "label_frames", "student_updates", "seed")


@dataclass(frozen=True)
class Args:
    env: str = "cheetah-run"
    """task, or name of a data set that import_data.py made"""
    name: str = "sam"
    """name of the masks, for --mask-source"""
    box: tuple[float, ...] | None = None
    """x0 y0 x1 y1 in pixels, around the agent in all first frames; repeat it for more parts; None: the simulator's"""
    boxes: Path | None = None
    """table or JSON file with boxes for each episode: {"train": [[x0, y0, x1, y1], ...], "test": [...]}"""
    checkpoint: Path | None = None
    """SAM's weights, model.safetensors or sam2.1_hiera_tiny.pt; None: downloaded from the Hugging Face hub"""
    resolution: Annotated[int, tyro.conf.arg(aliases=["--image-size"])] = 1024
    """size at which SAM sees a frame, a multiple of 32; the default is 512 with --distill or --show-boxes"""
    import_dir: Annotated[Path | None, tyro.conf.arg(name="import")] = None
    """folder of your own masks"""
    data_dir: Path = Path("data")
    """folder of the data sets"""
    device: str = "auto"
    """cuda or cpu; auto takes the GPU if there is one"""
    render: Literal["both", "clean", "distractor"] = "both"
    """which renders get masks; both: all that the dataset has"""
    show_boxes: bool = False
    """make no masks: draw first frames with axes, and with a prompt its boxes and SAM's masks"""
    distill: bool = False
    """SAM labels a few train frames, and a small student network labels all; not the paper's MaskLAM@SAM"""
    label_episodes: int = 28
    """--distill: train episodes that SAM labels; every seventh is held out to measure the student"""
    label_frames: int | None = None
    """--distill: labelled frames per episode; None: 4, or up to 24 if there are few episodes"""
    student_updates: int = 2000
    """--distill: training updates of the student"""
    seed: int = 1
    """--distill: seed of the student's training"""
    student: Path | None = None
    """label with this saved student, such as data/cheetah-run/sam.distractor.pt; needs neither SAM nor a box"""
    mask_labels: tuple[str, ...] | None = None
    """--import: labels (3), or colors (255,0,0), that are the agent; None: everything but the background"""

    @property
    def folder(self) -> Path:
        return self.data_dir / self.env


def parse_args(argv: list[str]) -> Args:
    """As tyro, but the default resolution depends on the job, and a repeated --box adds to the earlier ones."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--box", nargs="*", action="extend")
    given, rest = parser.parse_known_args(argv)
    rest += [] if given.box is None else ["--box", *given.box]
    default = Args(resolution=512) if {"--distill", "--show-boxes", "--show_boxes"} & set(rest) else Args()
    return tyro.cli(Args, args=rest, default=default, description=__doc__)


def check_args(args: Args) -> None:
    if not re.fullmatch(r"[\w-]+", args.name) or args.name in ("gt", "object", "meta"):
        raise UserError(f"--name {args.name}: take letters and digits, but not gt, object or meta")
    if args.import_dir and (args.distill or args.student or args.show_boxes):
        raise UserError("--import takes finished masks; leave out --distill, --student and --show-boxes")
    if args.mask_labels and not args.import_dir:
        raise UserError("--mask-labels selects from your own masks: it needs --import")
    if args.student and (args.box or args.boxes or args.show_boxes):
        raise UserError("--student needs no prompt; leave out --box, --boxes and --show-boxes")
    for name in DISTILL_SETTINGS:
        value = getattr(args, name)
        flag = f"--{name.replace('_', '-')}"
        if value != getattr(Args, name) and (args.student or not args.distill):
            raise UserError(f"{flag} is for training a student: it needs --distill, without --student")
        if name != "seed" and value is not None and value < 1:
            raise UserError(f"{flag} {value}: must be at least 1")


def open_splits(args: Args, render: str, masks: str = "gt") -> dict[str, Dataset]:
    return {
        split: Dataset(args.data_dir, args.env, split, render=render, mask_source=masks, actions=False)
        for split in SPLITS
    }


def find_prompts(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> Prompts:
    """The boxes of each episode: those of --boxes, of --box, or from the simulator's masks."""
    episodes = {split: len(dataset.episode_start) - 1 for split, dataset in datasets.items()}
    size = datasets["train"].image_size
    if args.boxes:
        if args.box is not None:
            print(f"Warning: --box is ignored, since {args.boxes} has boxes for every episode")
        return read_boxes(args.boxes, episodes, size)
    if args.box is not None:
        boxes = parse_boxes(args.box, size)
    else:
        boxes = default_boxes(datasets["train"], renders)
        begun = any(path.exists() for _, _, path in mask_files(datasets, args.name))
        settings = args.folder / f"{args.name}.json"
        if begun and settings.exists() and read_json(settings).get("box") == boxes[0].tolist():
            boxes = boxes[:1]  # Meta-World masks that were begun without the fingers' boxes resume without them
    return {split: [boxes] * count for split, count in episodes.items()}


def find_boxes(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> dict[str, np.ndarray]:
    """The first box of each episode's prompt, by split: float64 (episodes, 4)."""
    prompts = find_prompts(args, datasets, renders)
    return {split: np.stack([boxes[0] for boxes in prompts[split]]) for split in prompts}


def get_teacher(args: Args) -> Teacher:
    return Teacher(args.checkpoint, args.resolution, get_device(args.device), args.folder / "sam-labels")


def sam_settings(args: Args, prompts: Prompts) -> dict[str, Any]:
    settings = {"model": sam.MODEL, "checkpoint": args.checkpoint, "resolution": args.resolution}
    return settings | prompt_settings(prompts, per_episode=bool(args.boxes))


def begin(args: Args, renders: Sequence[str], settings: dict[str, Any]) -> Callable[[], None]:
    """Records how the masks are made. UserError if masks or a student of this name were made in another way.

    Returns a check to call before writing: until a first file exists, a second start may take the name over.
    """
    path = args.folder / f"{args.name}.json"
    patterns = (f"*/[0-9]*.{args.name}.h5", f"{args.name}.*.pt")
    made = [str(args.folder / pattern) for pattern in patterns if any(args.folder.glob(pattern))]
    if not made:  # an earlier try with other settings made nothing
        path.unlink(missing_ok=True)
    if len(renders) < len(read_json(args.folder / "meta.json")["renders"]):
        settings = settings | {"render": args.render}
    advice = f"Repeat them to resume, take another --name, or delete {' and '.join(made)}."
    keep_settings(path, settings, advice, defaults={"render": "both", "distilled": False})
    return partial(keep_settings, path, read_json(path), f"Another process has taken the name {args.name} meanwhile.")


def preview(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> None:
    has_prompt = args.box is not None or args.boxes or datasets["train"].has_masks
    prompts = find_prompts(args, datasets, renders) if has_prompt else None
    path = args.folder / f"{args.name}.boxes.png"
    show_boxes(path, datasets, prompts, get_teacher(args))
    if prompts:
        flags = " ".join("--box {:g} {:g} {:g} {:g}".format(*box) for box in prompts["train"][0])
        print(f"{path} shows SAM's masks for {args.boxes or flags}")
    else:
        print(f"{path} shows first frames. Read a box from the axes, and try it by adding --box X0 Y0 X1 Y1")


def track(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> None:
    """SAM follows the agent through every frame."""
    prompts = find_prompts(args, datasets, renders)
    check = begin(args, renders, sam_settings(args, prompts))
    files = mask_files(datasets, args.name)
    if frames := missing_frames(files):  # else the weights are not needed
        predictor = get_teacher(args).predictor
        progress = TrackingProgress(frames * len(renders))
        with progress.bar:
            write_masks(files, renders, partial(with_sam, predictor, prompts, advance=progress.advance), check)


def distill(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> dict[str, Any]:
    """SAM teaches a student for each render, which labels every frame. Returns how well they agree."""
    prompts = find_prompts(args, datasets, renders)
    settings = {name: getattr(args, name) for name in DISTILL_SETTINGS}
    check = begin(args, renders, {"distilled": True} | settings | sam_settings(args, prompts))
    teacher = get_teacher(args)
    chosen = choose_frames(datasets["train"], args.label_episodes, args.label_frames)
    students, metrics = {}, {}
    for render in renders:  # a shared student would let the distractor's masks profit from clean frames
        splits = open_splits(args, render)
        labels = teacher.label(splits["train"], prompts["train"], chosen)
        path = args.folder / f"{args.name}.{render}.pt"
        if not path.exists():
            student = train_student(labels, args.student_updates, args.seed, teacher.device)
            check()
            save_student(student, path)
        students[render] = load_student(path, teacher.device).frozen()
        metrics[f"agreement/{render}"] = report_agreement(students[render], labels, render)
        draw_doubtful(path.with_suffix(".doubtful.png"), students[render], list(splits.values()), labels)
    write_masks(mask_files(datasets, args.name), renders, partial(with_student, students), check, allow_blank=True)
    return metrics


def apply_student(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> None:
    """A saved student labels every frame."""
    student = load_student(args.student, get_device(args.device)).frozen()
    if student.image_size != (size := datasets["train"].image_size):
        raise UserError(f"{args.student} learned from frames of {student.image_size} pixels; {args.folder} has {size}")
    digest = hashlib.sha256(args.student.read_bytes()).hexdigest()
    check = begin(args, renders, {"distilled": True, "student_sha256": digest})
    for render in renders:
        path = args.folder / f"{args.name}.{render}.pt"
        if not path.exists():
            save_student(load_student(args.student), path)  # a dataset keeps the student that made its masks
        draw_doubtful(path.with_suffix(".doubtful.png"), student, list(open_splits(args, render).values()), None)
    students = dict.fromkeys(renders, student)
    write_masks(mask_files(datasets, args.name), renders, partial(with_student, students), check, allow_blank=True)


def main(args: Args) -> None:
    check_args(args)
    meta = args.folder / "meta.json"
    renders = read_json(meta)["renders"] if meta.exists() else ["distractor"]  # Dataset tells what to do
    if args.render != "both" and renders != ["video"]:
        renders = [args.render]
    datasets = open_splits(args, renders[-1])
    if args.show_boxes:
        preview(args, datasets, renders)
        return

    metrics = {}
    if args.import_dir:
        import_masks(args.import_dir, datasets.values(), renders, args.name, args.mask_labels or ())
    elif args.student:
        apply_student(args, datasets, renders)
    elif args.distill:
        metrics = distill(args, datasets, renders)
    else:
        track(args, datasets, renders)

    finished = [dataset for render in renders for dataset in open_splits(args, render, args.name).values()]
    metrics |= {f"{dataset.split}/{dataset.render}": report(dataset) for dataset in finished}
    write_json(args.folder / f"{args.name}.quality.json", metrics)
    pictures.contact_sheet(args.folder / f"{args.name}.png", *finished)
    print(f"{args.folder / args.name}.png shows some of the masks")


if __name__ == "__main__":
    main(parse_args(sys.argv[1:]))
