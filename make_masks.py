"""Make masks of the agent with SAM 2.1, or take masks that you made elsewhere.

    python make_masks.py --env cheetah-run --distill
    python masklam.py --env cheetah-run --mask-source sam

SAM's video predictor gets a box around the agent, or clicks on it; --show-boxes helps to find them. In recordings
they are for one frame, and SAM carries the agent to the other episodes. To correct it, prompt further frames:

    python make_masks.py --env robot --distill --box 13 51 68 106 --frame train:3:40 --click 90 60

Any frame that shows the agent will do. --frame train:3:0 --empty marks one that does not.

With --distill SAM labels about 100 frames, and a small network learns from them and labels the rest: minutes on a CPU.
Without it SAM tracks every frame, as in the paper, which needs a GPU; to share that work, start the command once for
each (CUDA_VISIBLE_DEVICES=0, 1 ...). Rerun the same command to resume, or to make the masks of added episodes.
--render distractor halves the work, and is all that a run needs without --no-distractors; --render clean adds the rest.

Your own masks, for --mask-source mine:

    python make_masks.py --env cheetah-run --name mine --import DIR

DIR/train/distractor/00000.npy, or a folder 00000 of images, holds the masks of the first episode. The same for test,
and for clean; for recorded videos the folders are DIR/train/video and DIR/test/video. docs/formats.md has the formats.
"""

from __future__ import annotations

import hashlib
import re
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal, cast

import tyro

from common import pictures
from common.advice import mask_kind
from common.arguments import given_fields, has_switch, parse_flags, validate_args
from common.cli import UserError, keep_settings, read_json, write_json
from common.data import Dataset
from common.device import get_device
from lamtools.importers.mask_import import import_masks
from lamtools.recordings import aligned
from lamtools.segmentation import sam
from lamtools.segmentation.carry import Carrier
from lamtools.segmentation.distill import train_student
from lamtools.segmentation.frame_prompts import FIRST_FRAME, PromptArgs, parse_frame_id, parse_prompts, split_flags
from lamtools.segmentation.labelling import (
    TrackingProgress,
    mask_files,
    missing_frames,
    with_sam,
    with_student,
    write_masks,
)
from lamtools.segmentation.preview import show_boxes
from lamtools.segmentation.quality import (
    draw_doubtful,
    report,
    report_agreement,
    report_first_shard,
    report_motion,
    report_oversized,
)
from lamtools.segmentation.strategy import PromptStrategy, from_file, from_own_masks, from_prompts, keep_added_boxes
from lamtools.segmentation.student import load_student, save_student
from lamtools.segmentation.teacher import Teacher, choose_frames
from lamtools.segmentation.weights import MODEL, checkpoint_digest

SPLITS = ("train", "test")
DISTILL_SETTINGS = ("label_episodes", "label_frames", "student_updates", "seed")
LONG_TRACKING = 50_000  # frames from which compiling SAM saves more minutes than it takes
Render = Literal["both", "clean", "distractor"]


@dataclass(frozen=True)
class Args:
    env: str = "cheetah-run"
    """task, or name of a dataset that import_data.py made"""
    name: str = "sam"
    """name of the masks, for --mask-source"""
    box: tuple[float, ...] | None = None
    """x0 y0 x1 y1 in pixels, around the agent in --frame; repeat it for more parts; None: the simulator's"""
    boxes: Path | None = None
    """table or JSON file with boxes for each episode: {"train": [[x0, y0, x1, y1], ...], "test": [...]}"""
    checkpoint: Path | None = None
    """SAM's weights, model.safetensors or sam2.1_hiera_tiny.pt; None: downloaded from the Hugging Face hub"""
    resolution: int = 1024
    """size at which SAM sees a frame, a multiple of 32; the default is 512 with --distill or --show-boxes"""
    import_dir: Annotated[Path | None, tyro.conf.arg(name="import")] = None
    """folder of your own masks"""
    data_dir: Path = Path("data")
    """folder of the datasets"""
    device: str = "auto"
    """cuda or cpu; auto takes the GPU if there is one"""
    render: Render = "both"
    """which renders get masks; both: all that the dataset has; the other one can be added later"""
    show_boxes: bool = False
    """make no masks: draw some frames with axes, and with a prompt its boxes and SAM's masks"""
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
    click: tuple[float, ...] | None = None
    """x y in pixels, a point on the agent; it refines the nearest --box; repeat it for more points"""
    negative_click: tuple[float, ...] | None = None
    """x y in pixels, a point that is not the agent, such as its pedestal; repeat it for more points"""
    frame: str = FIRST_FRAME
    """SPLIT:EPISODE or SPLIT:EPISODE:FRAME that the boxes and clicks after it are for; repeat it for more frames"""
    carry: Literal["auto", "yes", "no"] = "auto"
    """carry the prompt to other episodes; no: box each first frame; auto: for recordings, --distill if starts vary"""
    further_frames: tyro.conf.Suppress[tuple[PromptArgs, ...]] = ()
    """the second and later --frame, each with its boxes and clicks"""
    compile: bool = False
    """torch.compile SAM for tracking every frame, which may change single pixels; long jobs on a GPU do so unasked"""
    align: bool = True
    """recordings: undo changes of the light before SAM and the student see a frame"""
    empty: bool = False
    """recordings: the --frame before it does not show the agent, so all in it is scenery"""
    drop_scenery: bool = True
    """recordings: drop the parts of SAM's masks that look like the prompted frames' scenery, and not like the agent"""
    compile_long_jobs: tyro.conf.Suppress[bool] = True
    """--no-compile switches it off"""

    @property
    def prompt_flags(self) -> list[PromptArgs]:
        """The flags of each frame that the user has named or prompted."""
        first = PromptArgs(self.frame, self.box, self.click, self.negative_click, self.empty)
        return [*([] if first == PromptArgs() else [first]), *self.further_frames]

    @property
    def folder(self) -> Path:
        return self.data_dir / self.env


def parse_args(argv: list[str]) -> Args:
    """As tyro, but the default resolution depends on the job, and boxes and clicks add up for the last --frame."""
    (first, *further), rest = split_flags(argv)
    default = Args(resolution=512) if has_switch(rest, "distill") or has_switch(rest, "show_boxes") else Args()
    args = parse_flags(default, rest, __doc__)
    may_compile = "compile" not in given_fields(rest)
    return replace(args, **vars(first), further_frames=tuple(further), compile_long_jobs=may_compile)


def check_args(args: Args) -> None:
    if not re.fullmatch(r"[\w-]+", args.name) or args.name in ("gt", "object", "meta"):
        raise UserError(f"--name {args.name}: take letters and digits, but not gt, object or meta")
    if args.import_dir and (args.distill or args.student or args.show_boxes):
        raise UserError("--import takes finished masks; leave out --distill, --student and --show-boxes")
    if args.compile and (args.import_dir or args.distill or args.student or args.show_boxes):
        raise UserError("--compile is for tracking every frame; leave out --import, --distill, --student, --show-boxes")
    if args.mask_labels and not args.import_dir:
        raise UserError("--mask-labels selects from your own masks: it needs --import")
    if args.student and (args.prompt_flags or args.boxes or args.show_boxes or args.carry != "auto"):
        raise UserError("--student needs no prompt; leave out boxes, clicks, --frame, --carry and --show-boxes")
    # --show-boxes only draws a frame without boxes and clicks.
    marked = [flags for flags in args.prompt_flags if not (args.show_boxes and flags == PromptArgs(flags.frame))]
    needs_carrying = args.carry == "yes" or any(flags != PromptArgs(box=flags.box) for flags in marked)
    if needs_carrying and (args.import_dir or args.boxes):
        raise UserError(f"{args.import_dir or args.boxes} covers every episode; leave out clicks, --frame and --carry")
    for name in DISTILL_SETTINGS:
        if getattr(args, name) != getattr(Args, name) and (args.student or not args.distill):
            flag = f"--{name.replace('_', '-')}"
            raise UserError(f"{flag} is for training a student: it needs --distill, without --student")


def open_splits(args: Args, render: str, masks: str = "gt") -> dict[str, Dataset]:
    return {
        split: Dataset(args.data_dir, args.env, split, render=render, mask_source=masks, actions=False)
        for split in SPLITS
    }


def is_relit(args: Args, renders: Sequence[str]) -> bool:
    """Whether frames are segmented in one light. Masks that were begun on the stored frames are finished on them."""
    if not args.align or args.import_dir or list(renders) != ["video"]:
        return False
    path = args.folder / f"{args.name}.json"
    return not (path.exists() and made_files(args)) or read_json(path).get("relit", False)


def splits_to_segment(args: Args, render: str) -> dict[str, Dataset]:
    splits = open_splits(args, render)
    if not is_relit(args, [render]):
        return splits
    scene = aligned.fit_scene(splits["train"])
    return {split: aligned.Relit(dataset, scene) for split, dataset in splits.items()}


def made_files(args: Args) -> list[str]:
    """The patterns of the masks and students that exist under this name."""
    patterns = (f"*/[0-9]*.{args.name}.h5", f"{args.name}.*.pt")
    return [str(args.folder / pattern) for pattern in patterns if any(args.folder.glob(pattern))]


def student_path(args: Args, render: str) -> Path:
    return args.folder / f"{args.name}.{render}.pt"


def choose_strategy(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> PromptStrategy:
    """How SAM is prompted: by --boxes, by boxes and clicks, or from the simulator's masks."""
    path = args.folder / f"{args.name}.json"
    begun = read_json(path) if path.exists() else {}
    made = begun if made_files(args) else {}
    if args.boxes:
        if args.box is not None:
            print(f"Warning: --box is ignored, since {args.boxes} has boxes for every episode")
        has_students = args.distill and all(student_path(args, render).exists() for render in renders)
        return from_file(args.boxes, datasets, made, has_students and not args.show_boxes)
    given = parse_prompts(args.prompt_flags, datasets, args.show_boxes)
    prompts = [each for each in given if each.objects()] + [each for each in given if each.empty]
    if not prompts:
        return from_own_masks(datasets, renders, args.carry, made, begun, args.distill)
    strategy = from_prompts(prompts, datasets, args.carry, begun)
    began_without = made.get("prompts") == strategy.settings.get("prompts") and "drop_scenery" not in made
    if strategy.prompts and renders == ["video"] and args.drop_scenery and not began_without:
        return replace(strategy, settings=strategy.settings | {"drop_scenery": True})
    if prompts[-1].empty:
        raise UserError("--empty is for recordings, and does not combine with --no-drop-scenery")
    return strategy


def get_teacher(args: Args) -> Teacher:
    return Teacher(args.checkpoint, args.resolution, get_device(args.device), args.folder / "sam-labels")


def get_carriers(args: Args, strategy: PromptStrategy, renders: list[str]) -> dict[str, Carrier]:
    """A carrier for each render, or none if each episode has its own boxes."""
    drops = "drop_scenery" in strategy.settings
    return {
        render: Carrier(strategy.prompts, splits_to_segment(args, render), drops)
        for render in renders
        if strategy.prompts
    }


def sam_settings(args: Args, strategy: PromptStrategy) -> dict[str, Any]:
    settings = {"model": MODEL, "checkpoint": args.checkpoint, "resolution": args.resolution}
    if args.checkpoint and args.checkpoint.is_file():  # finished masks do not need the file any more
        settings["checkpoint_sha256"] = checkpoint_digest(args.checkpoint)
    return settings | strategy.settings


def begin(args: Args, renders: Sequence[str], settings: dict[str, Any]) -> Callable[[], None]:
    """Records how the masks are made. UserError if masks or a student of this name were made in another way.

    Returns a check to call before writing: until a first file exists, a second start may take the name over.
    """
    path = args.folder / f"{args.name}.json"
    made = made_files(args)
    if len(renders) < len(read_json(args.folder / "meta.json")["renders"]):
        settings = settings | {"render": args.render}
    if is_relit(args, renders):
        settings = settings | {"relit": True}
    if not made:  # an earlier try made nothing. Not deleted first: trackers that start together read it meanwhile.
        write_json(path, settings)
        path.with_suffix(".added.json").unlink(missing_ok=True)
    advice = f"Repeat them to resume, take another --name, or delete {' and '.join(made)}."
    # A checkpoint's content is compared only if both sides know it.
    digest = ((read_json(path) if path.exists() else {}) | settings).get("checkpoint_sha256")
    defaults = {"render": "both", "distilled": False, "carried": False, "relit": False, "checkpoint_sha256": digest}
    keep_settings(path, settings, advice, defaults)
    return partial(keep_settings, path, read_json(path), f"Another process has taken the name {args.name} meanwhile.")


def preview(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> None:
    prompts = parse_prompts(args.prompt_flags, datasets, allow_bare=True)
    frame_ids = [each.frame_id for each in prompts]
    path = args.folder / f"{args.name}.boxes.png"
    if not (any(each.objects() for each in prompts) or args.boxes or datasets["train"].has_masks):
        show_boxes(path, datasets, None, get_teacher(args), frame_ids=frame_ids)
        print(f"{path} shows some frames. Choose one with the agent, and add its --frame and a --box X0 Y0 X1 Y1")
        return
    strategy = choose_strategy(args, datasets, renders)
    carrier = get_carriers(args, strategy, renders).get(renders[-1])
    show_boxes(path, datasets, strategy.boxes, get_teacher(args), carrier, frame_ids)
    if carrier:
        flags = " ".join(each.flags() for each in strategy.prompts)
    else:
        flags = " ".join("--box {:g} {:g} {:g} {:g}".format(*box) for box in strategy.boxes["train"][0])
    print(f"{path} shows SAM's masks at --resolution {args.resolution} for {args.boxes or flags}")


def should_compile(args: Args, frames: int, device_type: str) -> bool:
    return args.compile or (args.compile_long_jobs and device_type == "cuda" and frames >= LONG_TRACKING)


def track(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> None:
    """SAM follows the agent through every frame."""
    strategy = choose_strategy(args, datasets, renders)
    check = begin(args, renders, sam_settings(args, strategy))
    files = mask_files(datasets, args.name)
    if args.boxes:
        keep_added_boxes(args.folder / f"{args.name}.added.json", strategy, files)
    if frames := missing_frames(files):  # else the weights are not needed
        predictor = get_teacher(args).predictor
        if should_compile(args, frames * len(renders), get_device(args.device).type):
            sam.compile_predictor(predictor)
        carriers = get_carriers(args, strategy, renders)
        progress = TrackingProgress(frames * len(renders))
        make = partial(with_sam, predictor, strategy.boxes, advance=progress.advance, carriers=carriers)
        with progress.bar:
            write_masks(files, renders, make, check, after_first=partial(report_first_shard, args.name, renders))
        for carrier in carriers.values():
            carrier.print_starts()


def distill(args: Args, datasets: dict[str, Dataset], renders: list[str]) -> dict[str, Any]:
    """SAM teaches a student for each render, which labels every frame. Returns how well they agree."""
    strategy = choose_strategy(args, datasets, renders)
    settings = {name: getattr(args, name) for name in DISTILL_SETTINGS}
    check = begin(args, renders, {"distilled": True} | settings | sam_settings(args, strategy))
    teacher = get_teacher(args)
    carriers = get_carriers(args, strategy, renders)
    quality = args.folder / f"{args.name}.quality.json"
    students, metrics = {}, {}
    for render in renders:  # a shared student would let the distractor's masks profit from clean frames
        splits = splits_to_segment(args, render)
        train = splits["train"]
        carrier = carriers.get(render)
        prompts = carrier or strategy.boxes["train"]
        path = student_path(args, render)
        is_taught = path.exists()
        episodes = load_student(path).episodes if is_taught else len(train.episode_start) - 1
        chosen = choose_frames(train, args.label_episodes, args.label_frames, episodes, carrier)
        # A saved student needs no new labels: they would only measure it.
        can_measure = not is_taught or teacher.has_labels(train, prompts, chosen)
        labels = teacher.label(train, prompts, chosen) if can_measure else None
        if carrier:
            carrier.print_starts()
        if not is_taught:
            student = train_student(labels, args.student_updates, args.seed, teacher.device)
            student.episodes = episodes
            check()
            save_student(student, path)
        students[render] = load_student(path, teacher.device).frozen()
        key = f"agreement/{render}"
        if labels:
            metrics[key] = report_agreement(students[render], labels, render)
        elif quality.exists() and key in read_json(quality):
            metrics[key] = read_json(quality)[key]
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
        path = student_path(args, render)
        if not path.exists():
            save_student(load_student(args.student), path)  # a dataset keeps the student that made its masks
        draw_doubtful(path.with_suffix(".doubtful.png"), student, list(splits_to_segment(args, render).values()), None)
    students = dict.fromkeys(renders, student)
    write_masks(mask_files(datasets, args.name), renders, partial(with_student, students), check, allow_blank=True)


def mask_sets(args: Args, renders: list[str]) -> list[tuple[Args, list[str]]]:
    """What to make, with its renders. If the name was begun with one render, the other is a set NAME@RENDER."""
    path = args.folder / f"{args.name}.json"
    begun = read_json(path) if path.exists() else {}
    first = begun.get("render")
    if first is None or renders == [first]:
        return [(args, renders)]
    kind = "imported" if args.import_dir else mask_kind({"distilled": args.distill or args.student})
    if kind != mask_kind(begun) and made_files(args):
        raise UserError(f"{path}: the {first} masks are {mask_kind(begun)}; {kind} ones need another --name")
    names = {render: args.name if render == first else f"{args.name}@{render}" for render in renders}
    return [(replace(args, name=name, render=cast(Render, render)), [render]) for render, name in names.items()]


def make_set(args: Args, renders: list[str]) -> None:
    """Makes the missing masks of one set, and reports on all of them."""
    datasets = splits_to_segment(args, renders[-1])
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
    for render in renders:
        splits = [dataset for dataset in finished if dataset.render == render]
        metrics[f"motion/{render}"] = {"still": report_motion(args.name, splits)}
        if render == "video" and not args.import_dir:
            prompted = [parse_frame_id(flags.frame, datasets) for flags in args.prompt_flags]
            metrics[f"sizes/{render}"] = {"oversized": report_oversized(splits, prompted)}
    write_json(args.folder / f"{args.name}.quality.json", metrics)
    pictures.contact_sheet(args.folder / f"{args.name}.png", *finished)
    print(f"{args.folder / args.name}.png shows some of the masks")


def main(args: Args) -> None:
    validate_args(args)
    check_args(args)
    meta = args.folder / "meta.json"
    renders = read_json(meta)["renders"] if meta.exists() else ["distractor"]  # Dataset tells what to do
    if args.render != "both" and renders != ["video"]:
        renders = [args.render]
    if args.show_boxes:
        preview(args, splits_to_segment(args, renders[-1]), renders)
        return
    for set_args, set_renders in mask_sets(args, renders):
        make_set(set_args, set_renders)


if __name__ == "__main__":
    main(parse_args(sys.argv[1:]))
