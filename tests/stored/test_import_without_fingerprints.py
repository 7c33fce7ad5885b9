"""The datasets of 6f4c371 kept no fingerprints. They open, grow by what they lack, and their runs resume."""

import os
import re
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import numpy as np
import old_versions
import pytest
from checkout import ROOT
from import_inputs import (
    ACTIONS,
    by_recording,
    export,
    marked,
    new,
    run,
    stored,
    write_depth_maps,
    write_video,
    write_videos,
)

FIRST = "videos day1 --actions actions --size 16 --fps 5 --clip-seconds 0.6 --flip both"
ADD = "videos day2 --add"
COMMANDS = [
    f"{FIRST} --name own",
    "videos day1 --size 16 --name grown",
    f"{ADD} --name grown",
    "videos near --name depth",
    "videos copied --actions lagging --size 16 --name former",
]
IMPORT = """
import sys, tyro, import_data
import_data.summarise = lambda *_: None  # it would import torch
for command in sys.argv[1:]:
    import_data.main(tyro.cli(import_data.Source, args=[*command.split(), "--workers", "1"]))
"""
TRAIN = """
import sys, tyro, lapo
from common.run import Run
save = Run.save
Run.save = lambda *args: (save(*args), sys.exit())
lapo.main(tyro.cli(lapo.Args, default=lapo.defaults("own", True), args=sys.argv[1:]))
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory) -> Path:
    folder = old_versions.export("6f4c371", tmp_path_factory.mktemp("release"))
    write_videos(folder / "work/day1", 3)
    write_videos(folder / "work/day2")
    write_depth_maps(folder / "work/near", 700)
    shutil.copy(folder / "work/day1/take0.mp4", write_videos(folder / "work/copied") / "take2.mp4")
    shutil.copy(folder / "work/day1/take0.mp4", folder / "work/copied/take3.mp4")
    lagging = np.c_[np.arange(len(ACTIONS)) / 7, ACTIONS]
    np.savetxt(new(folder / "work/lagging/take0.csv"), lagging, "%g", ",", header="time,x,y", comments="")
    for take in range(3):
        np.save(new(folder / f"work/actions/take{take}.npy"), ACTIONS + take)
    python(folder, folder / "work", "-c", IMPORT, *COMMANDS)
    return folder


def python(checkout: Path, folder: Path, *words: str) -> str:
    environment = os.environ | {"PYTHONPATH": str(checkout)}
    return subprocess.check_output([sys.executable, *words], cwd=folder, env=environment, text=True)


@pytest.fixture
def data(release, tmp_path, monkeypatch) -> Path:
    """The test works in a copy of the inputs and datasets."""
    monkeypatch.chdir(shutil.copytree(release / "work", tmp_path / "work"))
    return Path("data")


def test_their_commands_change_nothing(data):
    before = {path: path.read_bytes() for path in data.rglob("[!.]*.*")}
    run(data, *FIRST.split())
    run(data, *ADD.split(), name="grown")
    assert {path: path.read_bytes() for path in data.rglob("[!.]*.*")} == before
    (data / "grown/test/00001.h5").unlink()
    run(data, *ADD.split(), name="grown")
    assert all(path.read_bytes() == before[path] for path in [data / "grown/meta.json", *data.glob("grown/*/*.h5")])


@pytest.mark.parametrize("flags", ["", "--time-column none --copies keep"])
def test_copies_and_logs_are_read_as_they_were(data, flags):
    before = {path: path.read_bytes() for path in [data / "former/meta.json", *data.glob("former/*/*.h5")]}
    (data / "former/train/00000.h5").unlink()
    words = "videos copied --actions lagging --size 16".split()
    run(data, *words, *flags.split(), name="former")
    assert {path: path.read_bytes() for path in before} == before


@pytest.mark.parametrize("has_frame_numbers", [True, False], ids=["6f4c371", "as before 0.5.0"])
def test_they_grow_by_the_recordings_that_they_lack(data, capsys, has_frame_numbers):
    """The folder was renamed; take0 is a new recording that begins as the old one, and take9 a longer one."""
    for path in () if has_frame_numbers else data.glob("own/*/*.source.npz"):
        path.unlink()
    Path("day1").rename("card")
    Path("card/take0.mp4").rename("card/take7.mp4")
    write_video(Path("card/take0.mp4"), [*range(6), *range(6)], draw=partial(marked, "work/day1/0"))
    write_video(Path("card/take9.mp4"), range(24), draw=partial(marked, "work/day1/1"))
    before = by_recording(data / "own")
    run(data, "videos", "card", "--add")
    assert "already holds: take1.mp4, take2.mp4, take7.mp4 (as take0.mp4);" in capsys.readouterr().out
    after = by_recording(data / "own")
    assert after.keys() - before.keys() == {"card/take0.mp4", "card/take9.mp4"}
    assert all(after[name].equals(table) for name, table in before.items())


def test_their_exports_import_again(data):
    exported = export(data / "own", Path("out"))
    again = run(data, *FIRST.replace(" actions", f" {exported}").split(), name="again")
    for one, old in zip(again, stored(data / "own"), strict=True):
        np.testing.assert_allclose(one.actions, old.actions, atol=1e-5)


def test_the_range_of_their_depths_is_asked_for(data):
    far = write_depth_maps(Path("far"), 1500)
    with pytest.raises(SystemExit, match="did not record the range of its depth maps; add the --pixel-range"):
        run(data, "videos", far, "--add", name="depth")
    episodes = run(data, "videos", far, "--add", "--pixel-range", 500, 700, name="depth")
    assert [one.frames[0, 9, 9, 0] for one in episodes] == [128] * 4


@pytest.mark.slow
def test_their_runs_resume(release, data):
    flags = "--env own --quick --device cpu --no-compile --stages lam --lam-updates 3 --batch-size 4 --latent-dim 4"
    words = [*flags.split(), *"--log-every 1 --checkpoint-minutes 0 --variant old".split()]
    python(release, Path(), "-c", TRAIN, *words)
    (data / "own/test/00000.h5").unlink()
    run(data, *FIRST.split())
    assert re.findall(r"lam (\d): loss", python(ROOT, Path(), "-m", "lapo", *words)) == ["2", "3"]
