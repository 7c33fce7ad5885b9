"""make_masks.py --distill, --student and --show-boxes, on a planted square."""

import copy
import json
import re
import shlex
import shutil
import threading
from dataclasses import replace

import numpy as np
import planted
import pytest
import torch
from PIL import Image

import make_masks
from common.cli import UserError, write_arrays, write_json
from common.data import Dataset, normalise, open_arrays
from lamtools.segmentation import augment, distill, labelling, quality, sam, teacher, weights
from lamtools.segmentation.student import BATCH_PIXELS, Student, save_student
from lamtools.segmentation.threads import threaded_map

pytestmark = pytest.mark.slow

CPU = torch.device("cpu")


def squares(count, seed):
    """Frames (count, 32, 32, 3) of a square on different textures, and its masks."""
    episodes = [planted.episode(np.random.default_rng([seed, i]), 1, 32, plain=True) for i in range(count)]
    frames, masks = (np.stack([each[f"video/{name}"][1] for each in episodes]) for name in ("observation", "mask"))
    return torch.from_numpy(frames), torch.from_numpy(np.unpackbits(masks, axis=1).reshape(-1, 32, 32) > 0)


@pytest.fixture(scope="module")
def taught():
    """A student and its labels: 0 to 3 are misplaced, 4 and 5 wrongly empty, and in 6 to 15 the agent has left."""
    frames, masks = squares(48, seed=0)
    masks[:4] = masks[:4].roll((16, 16), (1, 2))
    masks[4:16] = False
    frames[6:16] = torch.from_numpy(np.stack([planted.texture(np.random.default_rng(i), 32) for i in range(10)]))
    labels = teacher.Labels(frames, masks, torch.arange(48) >= 40)
    return distill.train_student(labels, 400, 1, CPU), labels


def test_wrong_labels_are_dropped_and_those_of_an_absent_agent_stay(taught):
    student, _ = taught
    assert set(student.dropped) >= set(range(6))
    assert len(student.dropped) <= 9
    frames, masks = squares(20, seed=1)
    assert distill.agreement(student.segment(frames), masks).mean() > 0.9


def test_folded_batch_norm_gives_the_same_logits(taught):
    student, labels = taught
    inputs = normalise(labels.frames)
    torch.testing.assert_close(student.frozen()(inputs), student(inputs), atol=1e-3, rtol=1e-3)


def test_held_out_labels_measure_but_do_not_teach(taught, capsys):
    student, labels = taught
    assert quality.report_agreement(student, labels, "video")["median_iou"] > 0.9
    assert "Warning" not in capsys.readouterr().out
    inverted = replace(labels, masks=labels.masks ^ labels.held_out[:, None, None])
    assert quality.report_agreement(student, inverted, "video")["median_iou"] < 0.1
    assert re.search("Warning: .*--show-boxes.*--label-episodes", capsys.readouterr().out)
    one, other = (distill.train_student(each, 5, 1, CPU).state_dict() for each in (labels, inverted))
    torch.testing.assert_close(one, other, atol=0, rtol=0)


def test_the_parts_of_a_batch_add_up_to_the_gradient_of_its_loss(monkeypatch):
    frames, masks = squares(8, seed=0)
    inputs, targets = distill.augmented_batch(frames, masks, CPU)
    monkeypatch.setattr(distill, "augmented_batch", lambda *_: (inputs, targets))
    student = Student(32)
    reference, start = copy.deepcopy(student), copy.deepcopy(student)
    distill.fit(student, frames, masks, 1, "student", ignored=3)
    logits = torch.cat([reference(part) for part in inputs.chunk(distill.CPU_PARTS)])
    distill.segmentation_loss(logits, targets, 3).backward()
    for weight, expected in zip(student.parameters(), reference.parameters(), strict=True):
        torch.testing.assert_close(weight.grad, expected.grad, atol=1e-5, rtol=1e-4)
    start(inputs)
    torch.testing.assert_close(student.stem.norm.running_mean, start.stem.norm.running_mean)


def test_jobs_run_side_by_side_with_their_share_of_the_threads():
    torch.set_num_threads(8)
    together = threading.Barrier(4, timeout=120)

    def job(number):
        together.wait()
        return number, torch.get_num_threads()

    with threaded_map(CPU) as each:
        assert list(each(job, range(8))) == [(number, 2) for number in range(8)]
    assert torch.get_num_threads() == 8


@pytest.mark.parametrize("size", [24, 64, 128])
def test_crops_of_frames_and_masks_stay_aligned(size):
    frames = torch.randn(8, 3, size, size)
    crops, masks = augment.random_crop(frames, (frames[:, :1] > 0).float())
    assert masks.shape == (8, 1, min(size, 64), min(size, 64))
    assert torch.equal(crops[:, :1] > 0, masks > 0)


@pytest.mark.parametrize(("frames", "expected"), [(1, 1), (4, 4), (100, 26)])
def test_labelled_frames_begin_with_the_first_and_stay_in_their_episode(data_dir, frames, expected):
    chosen = teacher.choose_frames(Dataset(data_dir, "planted", "train"), 28, frames)
    assert list(chosen) == list(range(12))
    for episode, t in chosen.items():
        assert len(t) == expected and t[0] == 26 * episode and t[-1] < 26 * (episode + 1)


def test_a_saved_student_labels_another_dataset(taught, tmp_path):
    planted.write(tmp_path, train=2, test=2, length=5, plain=True)
    args = make_masks.Args("planted", data_dir=tmp_path, student=tmp_path / "student.pt")
    args.student.write_text("no weights")
    with pytest.raises(UserError, match=r"student.pt is damaged, or no student"):
        make_masks.main(args)
    save_student(Student(64), args.student)
    with pytest.raises(UserError, match=r"learned from frames of 64 pixels; .* has 32"):
        make_masks.main(args)
    save_student(taught[0], args.student)
    make_masks.main(args)
    dataset = Dataset(tmp_path, "planted", "test", mask_source="sam")
    assert dataset.meta["sam masks"]["distilled"] and quality.report(dataset)["iou"] > 0.9
    save_student(Student(32), args.student)
    with pytest.raises(UserError, match="student_sha256 was"):
        make_masks.main(args)


def test_two_starts_with_different_settings_do_not_mix_their_masks(tmp_path):
    args = make_masks.Args("planted", data_dir=planted.write(tmp_path, train=2, test=2, length=2))
    files = labelling.mask_files(make_masks.open_splits(args, "video"), "sam")

    def make_while_another_starts(dataset, number, render):
        make_masks.begin(args, ["video"], {"resolution": 512})
        return dataset.shards[number]["video/mask"]

    check = make_masks.begin(args, ["video"], {"resolution": 1024})
    with pytest.raises(UserError, match="Another process has taken the name sam"):
        labelling.write_masks(files, ["video"], make_while_another_starts, check)
    assert not list(tmp_path.rglob("*.sam.h5"))


def test_the_report_counts_empty_and_full_masks(tmp_path, capsys):
    planted.write(tmp_path, train=1, test=1, length=9, shards=1)
    masks = Dataset(tmp_path, "planted", "train").load("video/mask")
    masks[:2] = 0
    masks[2] = 255
    write_arrays(tmp_path / "planted/train/00000.mine.h5", {"video/mask": masks})
    write_json(tmp_path / "planted/mine.json", {})
    metrics = quality.report(Dataset(tmp_path, "planted", "train", mask_source="mine"))
    assert metrics == pytest.approx({"empty": 0.2, "nearly_full": 0.1, "iou": (7 + 100 / 1024) / 10})
    assert "Warning" in capsys.readouterr().out


@pytest.fixture(scope="module")
def real_weights():
    try:
        return weights.download()
    except UserError as error:
        pytest.skip(str(error))


def remove_masks(data_dir):
    for path in data_dir.glob("planted/*/*.h5"):
        write_arrays(path, {name: array for name, array in open_arrays(path).items() if name != "video/mask"})


def test_distillation_resumes_and_uses_neither_true_masks_nor_the_test_split(real_weights, tmp_path):
    one = planted.write(tmp_path / "one", train=3, test=2, length=3, plain=True)
    other = planted.write(tmp_path / "other", train=3, test=4, length=3, plain=True)
    remove_masks(other)
    checkpoint = tmp_path / "model.safetensors"
    checkpoint.symlink_to(real_weights)
    flags = "--env planted --distill --box 10 10 22 22 --resolution 256 --label-frames 2 --student-updates 20"
    args = replace(make_masks.parse_args(flags.split()), data_dir=one, checkpoint=checkpoint, device="cpu")
    make_masks.main(args)
    assert json.loads((one / "planted/sam.json").read_text())["distilled"] is True
    assert (one / "planted/sam.video.doubtful.png").exists()

    shutil.copytree(one / "planted/sam-labels", other / "planted/sam-labels")
    min((other / "planted/sam-labels").iterdir()).unlink()  # as if SAM had been interrupted
    make_masks.main(replace(args, data_dir=other))
    checkpoint.unlink()  # SAM is not needed again
    (one / "planted/train/00001.sam.h5").unlink()
    trained = (one / "planted/sam.video.pt").stat().st_mtime_ns
    make_masks.main(args)
    assert (one / "planted/sam.video.pt").stat().st_mtime_ns == trained
    for name in ("sam.video.pt", "train/00000.sam.h5", "train/00001.sam.h5"):
        assert (one / "planted" / name).read_bytes() == (other / "planted" / name).read_bytes()

    with pytest.raises(UserError, match="distilled was True, is False"):
        make_masks.main(make_masks.Args("planted", data_dir=one))
    with pytest.raises(UserError, match="no such file"):  # the labels of another box are not reused
        make_masks.main(replace(args, name="moved", box=(9, 9, 22, 22)))
    for path in one.glob("planted/*/*.sam.h5"):
        path.unlink()
    with pytest.raises(UserError, match=r"seed was 1, is 2.*delete \S+sam.\*.pt"):  # nor is another seed's student
        make_masks.main(replace(args, seed=2))


@pytest.mark.parametrize("carry", ["no", "yes"])
def test_two_threads_make_the_files_of_one(real_weights, tmp_path, carry, monkeypatch):
    monkeypatch.setitem(BATCH_PIXELS, "cpu", 32**2)  # several jobs in a shard
    flags = f"--env planted --distill --box 10 10 22 22 --carry {carry} --resolution 128 --label-frames 2"
    args = make_masks.parse_args(f"{flags} --student-updates 20 --device cpu".split())
    files = []
    for threads in (1, 2):
        torch.set_num_threads(threads)
        data_dir = planted.write(tmp_path / str(threads), train=4, test=2, length=3, plain=True)
        make_masks.main(replace(args, data_dir=data_dir))
        files.append({path.relative_to(data_dir): path.read_bytes() for path in data_dir.rglob("*.*")})
    assert files[0] == files[1]


def test_several_boxes_give_the_union_of_their_masks(real_weights):
    predictor = weights.load_predictor(None, 256, CPU)
    frames = torch.full((2, 32, 32, 3), 60, dtype=torch.uint8)
    truth = torch.zeros(2, 32, 32, dtype=torch.bool)
    boxes = np.array([[[2, 2, 12, 12], [18, 18, 30, 30]], [[18, 2, 30, 12], [2, 18, 12, 30]]])
    for video, pair in enumerate(boxes):
        for color, (x0, y0, x1, y1) in enumerate(pair):
            frames[video, y0:y1, x0:x1, color] = 255
            truth[video, y0:y1, x0:x1] = True
    assert distill.agreement(sam.Tracker(predictor, boxes, 32, 1).step(frames) > 0, truth).min() > 0.8


@pytest.mark.usefixtures("real_figures")
def test_show_boxes_draws_masks_only_with_a_prompt(real_weights, tmp_path):
    remove_masks(planted.write(tmp_path, train=1, test=1, length=2, shards=1, plain=True))
    args = make_masks.Args("planted", data_dir=tmp_path, show_boxes=True, resolution=256)
    tinted = []
    for box in (None, (10, 10, 22, 22)):
        make_masks.main(replace(args, box=box))
        pixels = np.asarray(Image.open(tmp_path / "planted/sam.boxes.png").convert("RGB")).astype(int)
        tinted.append((abs(pixels - (255, 115, 198)).max(2) < 3).mean())  # the square's color under the mask's
    assert tinted[0] < 0.002 and tinted[1] > 0.02
    assert not list(tmp_path.rglob("*.sam.h5")) and not (tmp_path / "planted/sam.json").exists()


def test_command_line():
    assert make_masks.parse_args("--box 1 2 3 4 --env a --box 5 6 7 8".split()).box == (1, 2, 3, 4, 5, 6, 7, 8)
    for flags, resolution in {"": 1024, "--distill": 512, "--distill --resolution 1024": 1024}.items():
        assert make_masks.parse_args(flags.split()).resolution == resolution


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--box 1 2 3", "four numbers"),
        ("--box 1 2 3 4 --box 1 2 3 40", "1 2 3 40 is no box"),
        ("--box 1,2,3,4", "expected numbers"),
        ("--click 1 2 3", "two numbers X Y"),
        ("--click 1 2 --negative-click 5 40", "--negative-click 5 40 is outside frames of 32"),
        ("--negative-click 1 2", "train:0:0 has no --box or --click"),
        ("--box 1 2 3 4 --frame train:1", "train:1:0 has no --box or --click; they come after"),
        ("--frame 1 --click 1 2", "expected SPLIT:EPISODE"),
        ("--frame test:2 --click 1 2", "has episodes 0 to 1"),
        ("--frame test:1:3 --click 1 2", "has frames 0 to 2"),
        ("--click 1 2 --frame train:0 --click 3 4", "given twice"),
        ("--box 1 2 3 4 --box 5 6 7 8 --frame train:1 --click 1 2", "train:0:0 has 2, train:1:0 has 1"),
        ("--click 1 2 --carry no", "leave out --frame and the clicks"),
        ("--boxes boxes.csv --click 1 2", "boxes.csv covers every episode"),
        ("--import masks --carry yes", "masks covers every episode"),
        ("--student none.pt --click 1 2", "needs no prompt"),
        ("--label-episodes 5", "needs --distill"),
        ("--distill --student-updates 0", "at least 1"),
        ("--distill --resolution 500", "multiple of 32"),
        ("--student none.pt", "none.pt: no such file"),
    ],
)
def test_bad_flags_end_in_one_line(tmp_path, flags, message):
    planted.write(tmp_path, train=2, test=2, length=2)
    with pytest.raises(UserError, match=message):
        make_masks.main(make_masks.parse_args(f"--env planted --data-dir {tmp_path} {flags}".split()))


@pytest.mark.parametrize("has_gpu", [False, True])
def test_missing_data_and_masks_name_commands_and_costs(data_dir, has_gpu, monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: has_gpu)
    with pytest.raises(UserError) as error:
        Dataset(data_dir, "planted", "train", mask_source="new")
    commands = re.findall(r"`python make_masks.py (.*?)` \(.*?about \d", str(error.value))
    proposed = [make_masks.parse_args(shlex.split(command)) for command in commands]
    assert [args.distill for args in proposed] == [not has_gpu, has_gpu]
    assert {(args.folder, args.name) for args in proposed} == {(data_dir / "planted", "new")}
    with pytest.raises(UserError, match=r"laptop: python make_dataset.py .* --laptop.*\n.*117 GB: python make_data"):
        Dataset(data_dir, "push", "train")
