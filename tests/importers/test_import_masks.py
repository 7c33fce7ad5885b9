"""Masks in every common form give the same pixels, through `--masks` and through `make_masks.py --import`."""

import random
import shutil
from pathlib import Path

import matplotlib
import numpy as np
import pytest
from import_inputs import ALL, FRAMES, MASKS, T, new, run, write_videos
from PIL import Image
from scipy import ndimage

import make_masks
from common.cli import UserError
from common.data import Dataset
from lamtools.importers.mask_import import import_masks
from lamtools.importers.masks import open_masks

WHITE = MASKS * np.uint8(255)
CUBE = np.zeros_like(MASKS)
CUBE[:, 8:20, 20:40] = True
LABELS = np.uint8(MASKS + 2 * CUBE)
BLURRED = ndimage.gaussian_filter(MASKS.astype(float), (0, 0.5, 0.5))


def colored(*colors: tuple[int, ...]) -> np.ndarray:
    return np.uint8(colors)[LABELS if len(colors) > 2 else np.uint8(MASKS)]


def write(path: Path, masks: np.ndarray, suffix: str = ".png", palette: list[int] | None = None) -> Path:
    if suffix in (".npy", ".npz"):
        (np.save if suffix == ".npy" else np.savez)(new(path), masks)
        return path.with_suffix(suffix)
    for t, mask in enumerate(masks):
        image = Image.fromarray(mask)
        if palette:
            image.putpalette(palette)
        image.save(new(path / f"{t}{suffix}"))
    return path


def read(path: Path, *labels: str) -> np.ndarray:
    return np.stack([*open_masks(path, T, labels).read(ALL)])


def added_later(data_dir: Path, *labels: str) -> np.ndarray:
    """Imports data_dir/import, and returns the masks of the test split."""
    datasets = [Dataset(data_dir, "own", split) for split in ("train", "test")]
    import_masks(data_dir / "import", datasets, ["video"], "mine", labels)
    dataset = Dataset(data_dir, "own", "test")
    return np.unpackbits(dataset.open_files(".mine")[0]["video/mask"]).reshape(T, dataset.image_size, -1)


def write_for_both(folder: Path, *form: object) -> None:
    for name in ("masks/take0", "masks/take1", "import/train/video/00000", "import/test/video/00000"):
        write(folder / name, *form)


FORMS = {
    "jpeg": (WHITE, ".jpg"),
    "color map": (colored((68, 1, 84, 255), (253, 231, 36, 255)),),
    "palette background": (np.uint8(MASKS), ".png", [120, 70, 20, 128, 0, 0]),
    "cut-out": (np.concatenate([FRAMES, WHITE[..., None]], axis=3),),
    "object axis": (MASKS[:, None], ".npy"),
    "minus one": (np.where(MASKS, 3, np.where(np.arange(64)[:, None] < 32, -1, 0)), ".npy"),
}
MORE_FORMS = {
    "one bit": (MASKS,),
    "zero and one": (np.uint8(MASKS),),
    "one and two": (np.uint8(MASKS + 1),),
    "16 bits": (MASKS * np.uint16(300),),
    "float tiff": (np.float32(BLURRED), ".tif"),
    "webp": (WHITE, ".webp"),
    "antialiased": (np.uint8(255 * BLURRED),),
    "probabilities": (np.uint8(3 + 250 * BLURRED),),
    "gray with alpha": (colored((0, 255), (255, 255)),),
    "translucent": (colored((0, 0, 0, 0), (30, 144, 255, 100)),),
    "black on transparent": (colored((0, 0, 0, 0), (0, 0, 0, 255)),),
    "red on white": (colored((255, 255, 255), (255, 0, 0)),),
    "black on green": (colored((0, 255, 0), (0, 0, 0)),),
    "white first in the palette": (np.uint8(~MASKS), ".png", [255, 255, 255, 0, 0, 0]),
    "jpeg color map": (colored((68, 1, 84), (253, 231, 36)), ".jpg"),
    "color-mapped probabilities": (matplotlib.colormaps["viridis"](BLURRED, bytes=True),),
    "texture on black": (np.random.default_rng(0).integers(1, 256, FRAMES.shape, np.uint8) * MASKS[..., None],),
    "color array": (colored((68, 1, 84), (253, 231, 36)), ".npy"),
    "float color array": (colored((68, 1, 84, 255), (253, 231, 36, 255)) / 255, ".npy"),
    "mujoco": (np.stack([4 * MASKS, 5 + 0 * MASKS], axis=3), ".npy"),
}


@pytest.mark.parametrize("form", FORMS)
def test_both_commands_read_the_same_masks(tmp_path, capsys, form):
    write_for_both(tmp_path, *FORMS[form])
    episodes = run(tmp_path, "videos", write_videos(tmp_path / "in"), "--masks", tmp_path / "masks")
    assert all(np.array_equal(episode.masks, MASKS) for episode in episodes)
    assert np.array_equal(added_later(tmp_path), MASKS)
    assert capsys.readouterr().out.count("4.8% of the pixels") == 2


@pytest.mark.parametrize("form", MORE_FORMS)
def test_forms(tmp_path, form):
    assert (read(write(tmp_path / "masks", *MORE_FORMS[form])) != MASKS).sum() == 0


def test_masks_in_random_forms(tmp_path):
    pairs = {"b": [(0, 1)], "u": [(0, 1), (0, 255), (0, 7), (1, 2)], "i": [(0, 1), (-1, 3), (-1, 1), (0, 100)]}
    pairs["f"] = [(0, 1), (0, 255), (0.1, 0.8), (-7.5, 0.3), (np.nan, 1), (-np.inf, 4), (0, 1 / 255)]
    for seed in range(120):
        rng = random.Random(seed)
        masks = np.roll(MASKS, rng.randrange(64), axis=1)[:, : rng.randint(50, 64)]
        masks[rng.sample(ALL, rng.choice([0, 3, T - 1]))] = False
        if seed % 3:
            dtype = np.dtype(rng.choice(["?", "u1", "u2", "u8", "i1", ">i2", "i4", "i8", "f2", "f4", ">f4", "f8"]))
            background, agent = rng.choice(pairs[dtype.kind])
            array = np.where(masks, agent, background).astype(dtype)
            array = rng.choice([array, array[:, None], array[..., None], array[None], np.moveaxis(array, 0, 2)])
            form = (array, rng.choice([".npy", ".npz"]))
        else:
            colors = rng.sample(range(256), 6)
            rgb = np.uint8(colors).reshape(2, 3)[np.uint8(masks)]
            form = rng.choice([(np.uint8(masks), ".png", colors), (rgb, ".bmp"), (masks * np.uint8(255), ".jpg")])
        assert np.array_equal(read(write(tmp_path / str(seed), *form)), masks), seed


@pytest.mark.parametrize(
    ("form", "label"),
    [
        ((LABELS, ".npy"), "1"),
        ((LABELS, ".png", [0, 0, 0, 128, 0, 0, 0, 128, 0]), "1"),
        ((colored((9, 9, 90), (255, 0, 0), (0, 255, 0)),), "255,0,0"),
        ((np.uint8([0, 255, 110])[LABELS], ".jpg"), "white"),
        ((np.stack([CUBE, MASKS], axis=1), ".npy"), "1"),
        ((np.uint8(np.stack([MASKS, CUBE, CUBE, CUBE], axis=3)), ".npy"), "0"),
    ],
)
def test_labels_select_the_agent(tmp_path, form, label):
    path = write(tmp_path / "masks", *form)
    allowed = 0.01 * CUBE.sum() if ".jpg" in form[1:] else 0  # ringing at the edge of the darker object
    assert (read(path) != MASKS | CUBE).sum() <= allowed
    assert (read(path, label) != MASKS).sum() == 0


@pytest.mark.parametrize(
    ("form", "message"),
    [
        ((255 - WHITE,), "either could be the agent; --mask-labels selects the agent from 0 255"),
        ((np.random.default_rng(0).integers(1, 256, FRAMES.shape, np.uint8),), "clearly the background"),
        ((np.stack([~MASKS, MASKS], axis=1), ".npy"), "all masks are full.* from 0 1"),
        ((MASKS - 1, ".npy"), "all masks are empty.* from -1 0"),
        ((MASKS[0], ".npy"), r"take0\.npy .*shape \(64, 64\)"),
        ((MASKS[:, :40], ".npy"), r"masks of \(40, 64\) pixels"),
    ],
)
def test_unclear_masks_are_refused_until_corrected(tmp_path, form, message):
    write_for_both(tmp_path, *form)
    command = (tmp_path, "videos", write_videos(tmp_path / "in"), "--masks", tmp_path / "masks")
    with pytest.raises(UserError, match=message):
        run(*command)
    shutil.rmtree(tmp_path / "masks")
    write_for_both(tmp_path, MASKS, ".npy")
    assert np.array_equal(run(*command)[1].masks, MASKS)


def test_corrected_masks_replace_imported_ones(tmp_path):
    command = (tmp_path, "videos", write_videos(tmp_path / "in"), "--masks", tmp_path / "masks")
    records = []
    for given, labels, expected in [(CUBE, [], CUBE), (LABELS, [], MASKS | CUBE), *[(LABELS, ["1"], MASKS)] * 2]:
        write_for_both(tmp_path, given, ".npy")
        assert np.array_equal(run(*command, *(["--mask-labels", *labels] if labels else []))[1].masks, expected)
        assert np.array_equal(added_later(tmp_path, *labels), expected)
        records.append((tmp_path / "own/mine.json").read_text())
    assert records[0] != records[1] != records[2] == records[3]  # runs see a change, and only a real one
    (tmp_path / "own/mine.json").write_text('{"model": "sam"}')
    with pytest.raises(UserError, match="Take another --name"):
        added_later(tmp_path)


@pytest.mark.parametrize("fit", ["crop", "pad", "squash"])
def test_masks_of_the_source_are_flipped_and_fitted_as_its_frames(tmp_path, fit):
    write_for_both(tmp_path, WHITE[:, :48])
    flags = ("--masks", shutil.copytree(tmp_path / "masks", tmp_path / "copy"), "--flip", "vertical")
    episodes = run(tmp_path, "videos", tmp_path / "masks", "--size", 32, "--fit", fit, *flags)
    assert np.array_equal(episodes[1].masks, episodes[1].frames[..., 0] > 127)
    assert np.array_equal(added_later(tmp_path), episodes[1].frames[..., 0] > 127)
    write_for_both(tmp_path, WHITE[:, :, :48])
    with pytest.raises(UserError, match=r"expected \(32, 32\) or \(48, 64\)"):
        added_later(tmp_path)


def test_a_folder_per_object(tmp_path):
    """As SAM 2 writes them: an object that appears later has no files before that."""
    for take in ("take0", "take1"):
        write(tmp_path / f"masks/{take}/001", np.uint8(MASKS))
        write(tmp_path / f"masks/{take}/002", np.uint8(2 * CUBE))
        for t in range(3):
            (tmp_path / f"masks/{take}/002/{t}.png").unlink()
    episodes = run(tmp_path, "videos", write_videos(tmp_path / "in"), "--masks", tmp_path / "masks")
    cube = CUBE & (np.arange(T) >= 3)[:, None, None]
    np.testing.assert_array_equal(episodes[1].masks, MASKS | cube)
    np.testing.assert_array_equal(read(tmp_path / "masks/take0", "2"), cube)
    with pytest.raises(UserError, match="has the objects 001 002"):
        read(tmp_path / "masks/take0", "3")


def test_a_redirected_log_gets_no_progress_bars(tmp_path, capsys):
    for take in range(2):
        np.save(new(tmp_path / f"masks/take{take}.npy"), MASKS)
    run(tmp_path, "videos", write_videos(tmp_path / "in"), "--masks", tmp_path / "masks", "--size", 16)
    for split in ("train", "test"):
        np.save(new(tmp_path / f"later/{split}/video/00000.npy"), MASKS)
    make_masks.main(make_masks.Args(env="own", data_dir=tmp_path, import_dir=tmp_path / "later", name="later"))
    assert capsys.readouterr().err == ""


def test_masks_in_a_video_are_told_the_formats_that_work(tmp_path):
    with pytest.raises(UserError, match=r"take0\.mp4 .*masks must be a folder of images"):
        run(tmp_path, "videos", write_videos(tmp_path / "in"), "--masks", write_videos(tmp_path / "masks"))
