"""SAM and the student see recordings in one light. Both are replaced by a segmenter that knows one color."""

import shutil
from dataclasses import replace

import desk
import numpy as np
import pytest
import tiny_runs
import torch
from changes import KINDS, Change

import make_masks
from common.cli import UserError, read_json
from common.data import Dataset
from common.masks import iou
from lamtools.recordings import aligned
from lamtools.segmentation import sam, teacher
from lamtools.segmentation.student import Student, save_student
from trained.inference import TrainedRun


def by_color(frames):
    return torch.from_numpy(np.abs(np.asarray(frames).astype(int) - (175, 30, 20)).max(3) < 25)


def recording(seed, changed=False, **options):
    rng = np.random.default_rng(seed)
    change = Change(KINDS, rng)
    change.gain = np.array([0.65, 0.9, 1.3])
    return desk.episode(desk.wander(rng, 6), rng, change if changed else None, **options)


@pytest.fixture
def args(tmp_path, monkeypatch):
    def track(predictor, episodes, *_):
        return np.packbits(by_color(np.concatenate(episodes)).flatten(1).numpy(), axis=1)

    monkeypatch.setattr(Student, "segment", lambda self, frames: by_color(frames))
    monkeypatch.setattr(sam, "segment", track)
    monkeypatch.setattr(teacher, "load_predictor", lambda *_: Student(desk.SIZE))
    monkeypatch.setattr(make_masks, "draw_doubtful", lambda *_: None)
    monkeypatch.setattr(make_masks.pictures, "frame_rows", lambda *_: None)
    save_student(Student(desk.SIZE), tmp_path / "student.pt")
    desk.write(tmp_path, [recording(seed, seed == 4) for seed in range(5)], [recording(5), recording(6, True)])
    return make_masks.Args("desk", data_dir=tmp_path, device="cpu")


def held_out_iou(args):
    make_masks.main(args)
    return read_json(args.folder / f"{args.name}.quality.json")["test/video"]["iou"]


@pytest.mark.parametrize("way", ["student", "tracking"])
def test_the_agent_is_found_in_another_light(args, way):
    flags = {"student": args.data_dir / "student.pt"} if way == "student" else {"box": (20, 28, 44, 52), "carry": "no"}
    assert held_out_iou(replace(args, **flags)) > 0.75
    assert held_out_iou(replace(args, **flags, name="stored", align=False)) < 0.5
    with pytest.raises(UserError, match="relit was True, is False"):
        make_masks.main(replace(args, **flags, align=False))


@pytest.mark.slow
def test_a_loaded_run_makes_the_stored_masks_in_another_light(args):
    make_masks.main(replace(args, student=args.data_dir / "student.pt"))
    flags = "--env desk --mask-source sam --stages lam --lam-updates 1 --encoder patch --variant x"
    tiny_runs.run("masklam", args.data_dir, *flags.split(), "--data-dir", str(args.data_dir))
    folder = args.data_dir / "runs/masklam/desk/x/seed1"
    test_set = Dataset(args.data_dir, "desk", "test", mask_source="sam")
    frames, packed = (test_set.read(name, np.arange(6, 12)[None])[0].numpy() for name in ("frames", "masks"))
    stored = np.unpackbits(packed).reshape(frames.shape[:3]) > 0
    assert iou(by_color(frames).numpy(), stored).mean() < 0.5
    for segmenter in (None, args.data_dir / "student.pt"):
        assert iou(TrainedRun(folder, "cpu", segmenter=segmenter).masks(frames), stored).min() > 0.97
    shutil.rmtree(args.folder / "train")
    with pytest.warns(UserWarning, match="not relit"):
        TrainedRun(folder, "cpu").masks(frames)


def test_a_student_is_taught_in_one_light(args, monkeypatch):
    def train(labels, *_):
        assert labels.masks.any((1, 2)).all() and labels.masks.equal(by_color(labels.frames))
        return Student(desk.SIZE).eval()

    monkeypatch.setattr(make_masks, "train_student", train)
    assert held_out_iou(replace(args, distill=True, box=(20, 28, 44, 52), carry="no")) > 0.75


def test_masks_that_were_begun_on_the_stored_frames_are_finished_on_them(args):
    args = replace(args, student=args.data_dir / "student.pt")
    begun = held_out_iou(replace(args, align=False))
    assert "relit" not in read_json(args.folder / "sam.json")  # as in earlier releases
    (args.folder / "test/00000.sam.h5").unlink()
    assert held_out_iou(args) == begun


def test_unchanged_frames_and_other_scenes_stay_as_they_are(tmp_path):
    desk.write(tmp_path, [recording(seed) for seed in range(5)], [recording(5), recording(6, desk=1)])
    train_set, test_set = (Dataset(tmp_path, "desk", split) for split in ("train", "test"))
    index = np.arange(12)[None]
    relit = aligned.Relit(test_set, aligned.fit_scene(train_set))
    assert relit.read("frames", index).equal(test_set.read("frames", index))
