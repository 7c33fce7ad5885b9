"""Prompts that SAM carries to other episodes, masks that stand still, and datasets that grow."""

import json
import shutil
from dataclasses import replace

import import_inputs
import numpy as np
import planted
import pytest
import torch
from PIL import Image, ImageDraw

import make_masks
from common.cli import UserError, read_json, write_arrays, write_json
from common.data import Dataset
from lamtools.segmentation import motion, quality, teacher, weights
from lamtools.segmentation.carry import Carrier
from lamtools.segmentation.frame_prompts import PromptArgs, parse_prompts
from lamtools.segmentation.prompts import usual_box
from lamtools.segmentation.strategy import from_own_masks
from lamtools.segmentation.student import Student, save_student

SIZE = 64
RESOLUTION = 256
BOX = "--box 6 25 34 53"  # fits the arm at an angle of 2.6; at the others it holds the crate
BALL = (44, 4, 58, 18)
CPU = torch.device("cpu")


def draw(angle):
    """A frame with a crate and a ball, and an arm at that angle (None: absent); and the arm's mask."""
    texture = Image.fromarray(np.random.default_rng(0).integers(70, 130, (8, 8, 3), dtype=np.uint8))
    frame = texture.resize((SIZE, SIZE), Image.Resampling.BICUBIC)
    mask = Image.new("1", (SIZE, SIZE))
    ImageDraw.Draw(frame).rectangle((9, 29, 29, 49), (150, 150, 170), (40, 40, 50))
    ImageDraw.Draw(frame).ellipse(BALL, (20, 40, 230))
    if angle is not None:
        elbow = np.array([32, 50]) + 19 * np.array([np.cos(angle), -np.sin(angle)])
        arm = [(32, 50), tuple(elbow), tuple(elbow + np.array([7 * np.cos(angle), -13]))]
        ImageDraw.Draw(frame).line(arm, (240, 170, 20), 6, "curve")
        ImageDraw.Draw(mask).line(arm, 1, 6, "curve")
    return np.array(frame), np.packbits(mask)


def add_shard(data_dir, split, episodes, with_masks=False):
    """Appends a shard to the dataset arm; episodes: the arm's angle in each frame of each."""
    path = data_dir / "arm/meta.json"
    meta = {"renders": ["video"], "image_size": SIZE, "action_dim": 0, "shards": {"train": 0, "test": 0}}
    meta = read_json(path) if path.exists() else meta
    frames, masks = map(np.stack, zip(*(draw(angle) for episode in episodes for angle in episode)))
    arrays = {"video/observation": frames, "episode_start": np.cumsum([0, *map(len, episodes)])}
    if with_masks:
        arrays["video/mask"] = masks
    write_arrays(data_dir / "arm" / split / f"{meta['shards'][split]:05d}.h5", arrays)
    meta["shards"][split] += 1
    write_json(path, meta)


@pytest.fixture
def arm(tmp_path):
    add_shard(tmp_path, "train", [[2.6, 2.8], [0.3, 0.7]])
    add_shard(tmp_path, "test", [[0.9, 1.2]])
    return tmp_path


@pytest.fixture(scope="module")
def predictor():
    pytest.importorskip("sam2", reason="sam2 is not installed")
    try:
        weights.download()
    except UserError as error:
        pytest.skip(str(error))
    return weights.load_predictor(None, RESOLUTION, CPU)


def arguments(data_dir, flags):
    return make_masks.parse_args(
        f"--env arm --data-dir {data_dir} --device cpu --resolution {RESOLUTION} {flags}".split()
    )


def strategy_of(args):
    datasets = make_masks.open_splits(args, "distractor")
    return make_masks.choose_strategy(args, datasets, [datasets["train"].render])


def carrier_of(data_dir, flags):
    args = arguments(data_dir, flags)
    return Carrier(strategy_of(args).prompts, make_masks.open_splits(args, "video"))


def stored(data_dir, split, name="sam"):
    return np.concatenate(list(quality.stored_masks(Dataset(data_dir, "arm", split, mask_source=name)).values()))


def scores(masks, angles):
    return quality.iou(masks, np.stack([draw(angle)[1] for angle in angles]))


def modified(data_dir):
    patterns = ("*/*.sam.h5", "sam-labels/*", "sam.*.pt", "sam.json")
    return {path: path.stat().st_mtime_ns for pattern in patterns for path in (data_dir / "arm").glob(pattern)}


@pytest.mark.slow
def test_tracking_carries_the_arm_also_to_added_episodes(predictor, arm, capsys):
    args = arguments(arm, BOX)
    make_masks.main(args)
    assert scores(stored(arm, "train"), [2.6, 2.8, 0.3, 0.7]).min() > 0.8
    output = capsys.readouterr().out
    assert "carried the agent to 2" in output and "Warning" not in output
    assert output.index("first shard's masks") < output.index("carried the agent")
    assert (arm / "arm/sam.video.first-shard.png").exists()

    before = modified(arm)
    add_shard(arm, "test", [[0.5]])
    make_masks.main(args)
    assert scores(stored(arm, "test"), [0.9, 1.2, 0.5]).min() > 0.8
    assert before.items() < modified(arm).items()
    with pytest.raises(UserError, match="carried was True, is False"):
        make_masks.main(replace(args, carry="no"))


@pytest.mark.slow
def test_masks_begun_with_a_box_on_every_episode_resume_and_get_the_warning(predictor, arm, capsys):
    settings = {"model": weights.MODEL, "checkpoint": None, "resolution": RESOLUTION, "box": [6.0, 25.0, 34.0, 53.0]}
    write_json(arm / "arm/sam.json", settings)
    truth = np.stack([draw(angle)[1] for angle in (2.6, 2.8, 0.3, 0.7)])
    write_arrays(arm / "arm/train/00000.sam.h5", {"video/mask": truth})
    make_masks.main(arguments(arm, BOX))
    assert read_json(arm / "arm/sam.json") == settings
    assert scores(stored(arm, "test"), [0.9, 1.2]).max() < 0.1  # the crate
    assert "in 1 of 3 episodes looked at, the masks stand still" in capsys.readouterr().out
    assert (arm / "arm/sam.video.still.png").exists()


@pytest.mark.slow
def test_the_box_is_the_fallback_unless_it_holds_scenery(predictor, arm):
    other = np.full((SIZE, SIZE, 3), 230, np.uint8)  # a scene in which nothing looks like the arm
    other[28:50, 9:31] = (10, 60, 10)
    carrier = carrier_of(arm, BOX)
    masks = carrier.segment(predictor, [other[None], draw(None)[0][None], draw(0.5)[0][None]], 1)
    assert carrier.starts == ["box", "not found", "carried"]
    assert quality.iou(masks[:1], np.packbits(other[..., 0] == 10)[None]) > 0.8
    assert not masks[1].any()


@pytest.mark.slow
def test_videos_side_by_side_get_the_masks_that_they_get_alone(predictor, arm):
    """With two objects, which differ in their number of points; one of the videos shows the prompted frame."""
    carrier = carrier_of(arm, f"{BOX} --box 43 3 60 20 --click 51 11")
    frames = torch.from_numpy(np.stack([draw(0.5)[0], draw(2.6)[0]]))
    together = carrier.tracker(predictor, 2, 1).step(frames) > 0
    assert carrier.starts == ["carried", "prompted"]
    alone = torch.cat([carrier.tracker(predictor, 1, 1).step(frame[None]) > 0 for frame in frames])
    assert (together != alone).sum() <= 2  # rounding
    assert together[:, 11, 51].all() and together[0, 41, 48] and not together[0, 35, 20]


@pytest.mark.slow
def test_clicks_decide_what_a_box_means(predictor, arm):
    """The box of the crate with the arm before it: either of them, as the clicks say."""
    frame, truth = draw(2.6)
    on_arm, on_crate = "16 40", "24 34"
    for click, negative, is_arm in ((on_arm, on_crate, True), (on_crate, on_arm, False)):
        carrier = carrier_of(arm, f"--box 6 25 34 53 --click {click} --negative-click {negative}")
        mask = carrier.segment(predictor, [frame[None]], 1)
        assert (quality.iou(mask, truth[None]) > 0.7) == is_arm
        assert np.unpackbits(mask).reshape(SIZE, SIZE)[34, 24] != is_arm


@pytest.mark.slow
def test_a_further_prompt_holds_in_its_frame_and_teaches_the_student(predictor, arm):
    carrier = carrier_of(arm, f"{BOX} --frame train:1:1 --click 51 11")  # no arm at all, so that it shows
    train = Dataset(arm, "arm", "train")
    chosen = teacher.choose_frames(train, 2, 1, carrier=carrier)
    assert {episode: t.tolist() for episode, t in chosen.items()} == {0: [0], 1: [2, 3]}
    labels = teacher.Teacher(None, RESOLUTION, CPU, arm / "labels").label(train, carrier, chosen)
    assert not labels.held_out.any()
    assert labels.masks[[0, 2], 11, 51].tolist() == [False, True]


@pytest.mark.slow
def test_a_saved_student_labels_added_episodes_without_sam(predictor, arm):
    checkpoint = arm / "model.safetensors"
    checkpoint.symlink_to(weights.download())
    flags = f"{BOX} --distill --label-frames 1 --student-updates 5 --checkpoint {checkpoint}"
    make_masks.main(arguments(arm, flags))
    agreement = read_json(arm / "arm/sam.quality.json")["agreement/video"]
    before = modified(arm)
    for shards in (2, 3):
        add_shard(arm, "train", [[1.0, 1.1], [0.2, 0.3]])
        make_masks.main(arguments(arm, flags))
        assert len(stored(arm, "train")) == 4 * shards
        assert read_json(arm / "arm/sam.quality.json")["agreement/video"] == agreement
        checkpoint.unlink(missing_ok=True)
    assert before.items() < modified(arm).items() and len(modified(arm)) == len(before) + 2
    checkpoint.write_text("other weights")
    with pytest.raises(UserError, match="checkpoint_sha256 was"):
        make_masks.main(arguments(arm, flags))


def test_masks_follow_a_second_import(tmp_path):
    """The shards that `import_data.py --add` writes get masks from the same command, and the others keep theirs."""
    import_inputs.run(tmp_path, "videos", import_inputs.write_videos(tmp_path / "first"), name="arm")
    args = arguments(tmp_path, f"{BOX} --distill")
    settings = {"distilled": True} | {name: getattr(args, name) for name in make_masks.DISTILL_SETTINGS}
    make_masks.begin(args, ["video"], settings | make_masks.sam_settings(args, strategy_of(args)))
    torch.manual_seed(0)
    student = Student(SIZE).eval()
    student.episodes = 1
    student.head.bias.data -= student(torch.rand(1, 3, SIZE, SIZE) - 0.5).median()  # so that its masks show something
    save_student(student, args.folder / "sam.video.pt")
    make_masks.main(args)
    before = modified(tmp_path)

    import_inputs.run(tmp_path, "videos", import_inputs.write_videos(tmp_path / "more"), "--add", name="arm")
    with pytest.raises(UserError, match=r"00001\.sam\.h5 .* missing"):
        stored(tmp_path, "train")
    make_masks.main(args)
    assert before.items() < modified(tmp_path).items()
    for split in ("train", "test"):
        first, added = np.split(stored(tmp_path, split), [import_inputs.T])
        np.testing.assert_array_equal(added[:, :64], first[:, :64])  # the takes differ only in a mark at the bottom
        assert (first != first[0]).any()


def test_labels_depend_on_the_checkpoints_content_and_on_the_prompted_frames(arm):
    def path(checkpoint, prompt=BOX):
        return teacher.Teacher(checkpoint, RESOLUTION, CPU, arm).path(draw(0.5)[0], carrier_of(arm, prompt))

    one = arm / "one.pt"
    one.write_text("weights")
    first = path(one)
    assert path(shutil.copy(one, arm / "copy.pt")) == first
    assert path(one, f"--frame train:1 {BOX}") != first
    one.write_text("other weights")
    assert path(one) != first


def pretend_made(args):
    """Records the settings of a run, and saves a student as if it had been taught."""
    make_masks.begin(args, ["video"], make_masks.sam_settings(args, strategy_of(args)))
    save_student(Student(SIZE), args.folder / "sam.video.pt")


def test_the_default_box_stays_when_the_dataset_grows(tmp_path):
    for split in ("train", "test"):
        add_shard(tmp_path, split, [[2.6]], with_masks=True)
    args = arguments(tmp_path, "--distill")
    pretend_made(args)
    settings = strategy_of(args).settings
    add_shard(tmp_path, "train", [[0.3], [0.4]], with_masks=True)
    add_shard(tmp_path, "train", [[0.3]])
    assert strategy_of(args).settings == settings != strategy_of(replace(args, name="new")).settings


def test_a_box_file_needs_added_episodes_only_for_tracking(arm):
    path = arm / "boxes.json"
    boxes = {"train": [[1, 2, 30, 40]] * 2, "test": [[5, 6, 30, 40]]}
    path.write_text(json.dumps(boxes))
    args = arguments(arm, f"--boxes {path}")
    pretend_made(args)
    add_shard(arm, "test", [[0.5]])
    assert strategy_of(replace(args, distill=True)).settings.items() < read_json(arm / "arm/sam.json").items()
    with pytest.raises(UserError, match="has 1 boxes for the 2 episodes of test"):
        make_masks.main(args)

    for dataset, number, file in make_masks.mask_files(make_masks.open_splits(args, "video"), "sam"):
        frames = len(dataset.shards[number]["video/observation"])
        write_arrays(file, {"video/mask": np.tile(draw(0.5)[1], (frames, 1))})
    path.write_text(json.dumps(boxes | {"test": [*boxes["test"], [7, 8, 30, 40]]}))
    before = modified(arm)
    make_masks.main(args)
    assert modified(arm) == before
    path.write_text(json.dumps(boxes | {"test": [*boxes["test"], [9, 8, 30, 40]]}))
    with pytest.raises(UserError, match=r"00001.sam.h5: box test/00001 was \[7.0"):
        make_masks.main(args)


def default_strategy(data_dir, carry="auto", made=None, begun=None):
    datasets = make_masks.open_splits(arguments(data_dir, ""), "video")
    return from_own_masks(datasets, ["video"], carry, made or {}, begun or made, distill=True)


def test_distillation_keeps_the_box_on_every_episode_where_it_fits(tmp_path, capsys):
    for split in ("train", "test"):
        add_shard(tmp_path, split, [[2.6], [2.65], [2.55], [0.3]], with_masks=True)
    box = usual_box(Dataset(tmp_path, "arm", "train"), ["video"])
    strategy = default_strategy(tmp_path)
    assert not strategy.prompts and strategy.settings == {"box": box.tolist()} and not capsys.readouterr().out
    np.testing.assert_array_equal(strategy.boxes["train"], [[box]] * 4)

    made = default_strategy(tmp_path, "yes").settings
    assert made["carried"] and default_strategy(tmp_path, made=made).settings == made


def test_distillation_carries_the_default_prompt_where_start_poses_vary(tmp_path, capsys):
    add_shard(tmp_path, "test", [[0.5]], with_masks=True)
    add_shard(tmp_path, "train", [[0.2], [2.6]], with_masks=True)
    add_shard(tmp_path, "train", [[0.3], [0.4]])
    add_shard(tmp_path, "train", [[2.9], [1.0], [0.1]], with_masks=True)
    carried = default_strategy(tmp_path).settings
    assert carried["prompts"][0]["frame"] == "train:5:0" and "--carry no" in capsys.readouterr().out
    boxed = default_strategy(tmp_path, "no").settings
    assert boxed == {"box": carried["prompts"][0]["box"]}

    # What was begun with the box on every episode resumes so, unless that was tracking and it made nothing.
    assert default_strategy(tmp_path, begun=boxed | {"distilled": True}).settings == boxed
    assert default_strategy(tmp_path, begun=boxed).settings == carried
    add_shard(tmp_path, "train", [[1.2], [2.2], [2.4], [2.5]], with_masks=True)
    for made in (boxed, carried):
        assert default_strategy(tmp_path, made=made).settings == made != default_strategy(tmp_path).settings


@pytest.mark.parametrize(
    ("render", "flags", "frame"),
    [
        ("video", BOX, "train:0:0"),
        ("video", f"{BOX} --carry no", None),
        ("distractor", "", None),
        ("distractor", BOX, None),
        ("distractor", "--click 16 40", "train:0:0"),
        ("distractor", "--carry yes", "train:2:0"),  # the one that the median box fits
        ("distractor", "--distill", "train:2:0"),
        ("distractor", "--distill --carry no", None),
        ("distractor", f"--distill {BOX}", None),
    ],
)
def test_which_prompts_are_carried(tmp_path, render, flags, frame):
    frames, masks = map(np.stack, zip(*map(draw, (0.2, 2.6, 0.9))))
    arrays = {f"{render}/observation": frames, f"{render}/mask": masks, "episode_start": np.arange(4)}
    for split in ("train", "test"):
        write_arrays(tmp_path / "arm" / split / "00000.h5", arrays)
    meta = {"renders": [render], "image_size": SIZE, "action_dim": 0, "shards": {"train": 1, "test": 1}}
    write_json(tmp_path / "arm/meta.json", meta)
    strategy = strategy_of(arguments(tmp_path, flags))
    assert [str(prompt.frame_id) for prompt in strategy.prompts] == ([frame] if frame else [])
    if render == "distractor" and not frame:
        assert list(strategy.settings) == ["box"]


def test_boxes_and_clicks_belong_to_the_frame_before_them(arm):
    flags = (
        "--box 0 0 40 40 --click 12 12 --box 10 10 20 20 --click 50 5 --negative-click 1 2 --frame=test:0:1 --seed 1"
    )
    args = arguments(arm, f"{flags} --box 1 1 2 2 3 3 4 4")
    assert args.further_frames == (PromptArgs("test:0:1", (1, 1, 2, 2, 3, 3, 4, 4)),)
    first, _ = parse_prompts(args.prompt_flags, make_masks.open_splits(args, "video"))
    large, small = (points[2:].tolist() for points in first.objects())
    assert large == [[50, 5, 1], [1, 2, 0]] and small == [[12, 12, 1], [1, 2, 0]]


def test_only_masks_that_stand_still_beside_motion_get_the_warning(tmp_path, capsys):
    episode = planted.episode(np.random.default_rng(0), 7, 32, plain=True)  # its background moves
    frames = torch.from_numpy(episode["video/observation"])
    masks = torch.from_numpy(np.unpackbits(episode["video/mask"], axis=1).reshape(-1, 32, 32) > 0)
    good = motion.Clip("train:0", frames, masks)
    stuck = motion.Clip("train:1", frames, masks[:1].expand_as(masks))
    resting = motion.Clip("train:2", frames[:1].expand_as(frames), stuck.masks)
    path = tmp_path / "still.png"
    assert motion.report_still(path, [good, stuck, resting]) == 1 / 3
    assert "--frame train:1" in capsys.readouterr().out and path.exists()
    assert motion.report_still(path, [good] * 19 + [stuck]) == 1 / 20
    assert not capsys.readouterr().out and not path.exists()
