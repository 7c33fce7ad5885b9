"""Recordings are read as one camera's, and those that cannot be are named."""

import dataclasses

import cv2
import desk
import numpy as np
import pytest
import tyro
from changes import KINDS, Change
from checkout import SHARED, first_existing
from pose_code import pose_code_only

import import_data
from common.cli import UserError, read_json
from common.data import Dataset
from lamtools.recordings import aligned
from robots import keypoint_policy, label_actions


def episodes(seeds, length=20, **options):
    return [desk.episode(desk.wander(rng := np.random.default_rng(seed), length), rng, **options) for seed in seeds]


def splits(data_dir, name="desk"):
    return [Dataset(data_dir, name, split) for split in ("train", "test")]


def panned(episode, pixels):
    """The camera pans by so many pixels in each frame."""
    frames = [np.roll(frame, round(pixels * t), 1) for t, frame in enumerate(episode["video/observation"])]
    return episode | {"video/observation": np.stack(frames)}


@pytest.mark.parametrize("seed", [0, 1])
def test_half_of_the_episodes_are_moved_onto_the_others(tmp_path, seed):
    rng = np.random.default_rng(seed)
    changed = [episodes([number], change=Change(KINDS, rng) if number % 2 == 0 else None)[0] for number in range(8)]
    train_set, test_set = aligned.align(*splits(desk.write(tmp_path / "changed", changed, changed[:1])))
    plain = splits(desk.write(tmp_path / "plain", episodes(range(8)), episodes([0])))[0]
    index = np.arange(160).reshape(8, 20)
    frames, expected = (one.read("frames", index).numpy().astype(int) for one in (train_set, plain))
    np.testing.assert_array_equal(frames[1::2], expected[1::2])
    assert np.quantile(np.abs(frames - expected)[:, :, 28:52, 12:52], 0.75, axis=(2, 3, 4)).max() <= 5
    masks, true = (np.unpackbits(one.read("masks", index).numpy()) for one in (train_set, plain))
    assert (masks & true).sum() > 0.9 * (masks | true).sum()
    (note,) = aligned.describe([train_set, test_set])
    assert note.startswith("Moved 5 of 9 episodes")


def test_the_still_scene_of_the_saliency_comes_from_unmoved_episodes(tmp_path):
    rng = np.random.default_rng(0)
    train = [episodes([number], change=Change(KINDS, rng) if number % 2 == 0 else None)[0] for number in range(8)]
    train_set, _ = aligned.align(*splits(desk.write(tmp_path, train, train[:1])))
    color = keypoint_policy.Saliency(desk.SIZE).fit(train_set).still_color.numpy()
    filmed = np.concatenate([each["video/observation"] for each in train[1::2]])
    assert (filmed == color).all(3).any(0).all()
    train_set.cameras[1:6] = [train_set.cameras[0]] * 5  # too few are left
    assert aligned.is_sharp(train_set, train_set.transitions).all()


def test_lossless_recordings_are_not_taken_for_exact_renders(tmp_path):
    train = episodes(range(4))
    for each in train:
        agent = np.unpackbits(each["video/mask"]).reshape(-1, desk.SIZE, desk.SIZE, 1)
        each["video/observation"] = np.where(agent, np.uint8([175, 30, 20]), desk.surface())
    stored = splits(desk.write(tmp_path, train, train[:1]))
    assert keypoint_policy.Saliency(desk.SIZE).fit(stored[0]).noise == 0
    assert keypoint_policy.Saliency(desk.SIZE).fit(aligned.align(*stored)[0]).noise == 16


def test_a_moving_camera_and_another_scene_are_named(tmp_path):
    slow, fast = (panned(*episodes([9]), pixels) for pixels in (0.2, 2))
    desk.write(tmp_path, [*episodes(range(5)), slow, *episodes([7], desk=1)], [fast])
    moving, other = (note for note in aligned.describe(aligned.align(*splits(tmp_path))) if "warning" in note)
    assert moving.startswith("warning: in train/00005, test/00000, the camera moves")
    assert other.startswith("warning: in train/00006, the scene differs")


def test_a_wrist_camera_is_named_and_its_frames_stay(tmp_path):
    wrist = [panned(*episodes([seed], desk=seed), 2) for seed in range(5)]
    stored = splits(desk.write(tmp_path, wrist[:4], wrist[4:]))
    train_set, test_set = aligned.align(*stored)
    (note,) = aligned.describe([train_set, test_set])
    assert "train/00000, train/00001, train/00002, train/00003, test/00000" in note and "wrist camera" in note
    index = np.arange(80)[None]
    assert train_set.read("frames", index).equal(stored[0].read("frames", index))


@pose_code_only()
def test_actions_are_inferred_as_well_after_a_bump_and_a_cloud(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(label_actions, "BLURS", (1 / 8,))
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    desk.write(tmp_path, episodes(range(6)), episodes([10, 11], change=Change(KINDS, np.random.default_rng(0))))

    def error(name, **options):
        label_actions.main(label_actions.Args("desk", name, data_dir=tmp_path, **options))
        return read_json(tmp_path / f"desk/actions-{name}.quality.json")["test_nmse"]

    assert error("aligned") < 0.08 < 0.5 < error("stored", align=False)
    capsys.readouterr()
    error("aligned")
    assert "Moved 2 of 8 episodes" in capsys.readouterr().out  # a rerun says it again
    with pytest.raises(UserError, match="align was None, is False"):
        error("aligned", align=False)


@pose_code_only()
def test_borrowed_labels_are_aligned_too_and_refused_from_another_desk(tmp_path, monkeypatch):
    monkeypatch.setattr(label_actions, "BLURS", (1 / 8,))
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    desk.write(tmp_path, episodes(range(3)), episodes([10, 11]))
    desk.write(tmp_path / "moved", episodes(range(3, 9), change=Change(KINDS, np.random.default_rng(0))), episodes([9]))
    desk.write(tmp_path / "other", episodes([3, 4], desk=1), episodes([9]))
    args = label_actions.Args("desk", "moved", num_episodes=0, data_dir=tmp_path)
    label_actions.main(dataclasses.replace(args, labels_from=(tmp_path / "moved/desk",)))
    assert read_json(tmp_path / "desk/actions-moved.quality.json")["test_nmse"] < 0.2
    with pytest.raises(UserError, match="other/desk: most of its recordings show another scene"):
        label_actions.main(dataclasses.replace(args, name="other", labels_from=(tmp_path / "other/desk",)))


@pytest.mark.slow
def test_a_real_head_camera_is_named_where_a_box_on_the_table_moves_in_the_frame(tmp_path):
    source = first_existing(SHARED / "lerobot/g1-three", otherwise="needs the recordings of a Unitree G1")
    flags = f"lerobot {source} --name g1 --size 128 --fps 15 --workers 1 --data-dir {tmp_path}"
    import_data.main(tyro.cli(import_data.Source, args=flags.split()))
    sways = {}
    for dataset in aligned.align(*splits(tmp_path, "g1")):
        for episode, camera in enumerate(dataset.cameras):
            frames = aligned.probes(dataset, episode)[0]
            green = [cv2.inRange(frame[:24], (0, 120, 0), (90, 255, 125)) for frame in frames]
            sways[camera.problem] = [*sways.get(camera.problem, []), np.ptp([cv2.boundingRect(x)[0] for x in green])]
    assert sways.keys() == {None, aligned.MOVING}
    assert max(sways[None]) <= 2 < min(sways[aligned.MOVING])  # pixels
