"""Makes the archive of one stored format with the code of a clean checkout. README.md describes its content.

PYTHONPATH="$PWD:$PWD/tests/helpers" python tests/stored/make_fixture.py CHECKOUT
"""

import contextlib
import importlib
import importlib.util
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zlib
from pathlib import Path
from unittest import mock

import numpy as np
from PIL import Image

LEGACY = ("89433e0", "9e298c7")
ORDER = (*LEGACY, "b38537d", "a532457", "6f4c371", "83420d9", "a304826", "49c9b9c", "09d9169", "1b134ac", "db17e84")
SIZE = 16
DATASET = f"make_dataset --quick --image-size {SIZE} --episode-length 6 --train-transitions 18 --test-transitions 12"
SHORT = "--data-dir data --device cpu --no-compile --eval-episodes 1 --eval-steps 6 --log-every 1 --policy-updates 2"
BASELINE = f"{SHORT} --batch-size 4 --latent-dim 8 --num-labels 12 --policy-scale 1"
METHOD = f"{BASELINE} --lam-updates 3 --decoder-updates 2"
METHODS = {
    "lapo": "--no-distractors",
    "masklam": "--mask-source mine",
    "laom_labels": "--head-dim 8 --lam-labels 12",
    "laof": "--world-model-width 2 --raft-iterations 1 --raft-checkpoint raft.pth",
    "lapo_slots": "--slots-updates 2 --slot-dim 8 --renderer-dim 8 --lam-dim 8 --lam-labels 12 --offset 2 "
    "--pca-components 4 --dino-model test_vit --dino-weights random --dino-image-size 32",
}
PATTERN = np.random.default_rng(0).integers(-127, 128, 1021) / 64
UNFINISHED = f"masklam --quick {METHOD} --probe-size 4 --mask-source mine --variant unfinished --checkpoint-minutes 0"
SCORING = """import sys

from common.data import Dataset
from trained.scoring import Scorer

scorer = Scorer("own", Dataset("data", "robot", "train"), seed=int(sys.argv[1]), runs_dir="scores", settings={"lr": 1})
scorer.score_latents(lambda batch: batch["frames"][:, 2:].float().mean((2, 4)).diff(dim=1)[:, 0, ::STRIDE])
scorer.score_policy(lambda frames: frames.float().mean((1, 2, 3))[:, :2] / 255, num_labels=8)
"""

LEGACY_METHODS = {
    "lapo": "--decoder-dim 8 --no-distractors",
    "masklam": "--mask-source mine",
    "laom_labels": "--head-dim 8",
    "laof": METHODS["laof"],
    "lapo_slots": "--slot-updates 2 --slot-dim 8 --renderer-dim 8 --lam-dim 8 --offset 2 --dino-model test_vit "
    "--dino-image-size 32 --dino-weights pretrained --dino-checkpoint dino.pth",
}
IMPORTS = json.loads(Path(__file__).with_name("imports.json").read_text())


def save(path, array):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Image.fromarray(array).save(path) if path.endswith(".png") else np.save(path, array)


def write_inputs():
    """Masks for the simulated dataset, and recordings of a square that moves toward a goal."""
    import planted

    rng = np.random.default_rng(0)
    for split, episodes in (("train", 3), ("test", 2)):
        for episode, render in np.ndindex(episodes, 2):
            masks = rng.random((7, SIZE, SIZE)) < 0.3
            save(f"mine/{split}/{('clean', 'distractor')[render]}/{episode:05d}.npy", masks)
    for clip in range(10):
        with mock.patch.object(planted, "texture", lambda _, size: np.full((size, size, 3), 90, np.uint8)):
            episode = planted.reaching_episode(rng, 32, 6)
        for number, frame in enumerate(episode["video/observation"]):
            save(f"clips/{clip}/{number}.png", frame)
        save(f"actions/{clip}.npy", np.nan_to_num(episode["action"]) * (2, 30) + (5, 0))
        save(f"masks/{clip}.npy", np.unpackbits(episode["video/mask"]).reshape(-1, 32, 32) > 0)


def write_sources(commit):
    """The inputs of IMPORTS."""
    import h5py
    import import_inputs as inputs
    from import_inputs import ACTIONS, FRAMES, T

    rng = np.random.default_rng(0)
    if commit == "a532457":
        inputs.write_videos(Path("videos"), 3)
        for take in range(3):
            save(f"floats/take{take}.npy", np.float32(rng.normal(3, (0.1, 20), (T, 2))))
            save(f"ids/take{take}.npy", np.array([2, 7, 5, 2] * 3))  # --stride 2 never takes the 5
            save(f"buttons/take{take}.npy", rng.integers(0, 2, (T, 3)))
            save(f"idle/take{take}.npy", np.c_[ACTIONS, rng.normal(0, 1e-17, T)])
            with h5py.File(inputs.new(Path(f"aloha/episode_{take}.hdf5")), "w") as file:
                jpegs = np.array([inputs.encoded(frame, "jpeg") for frame in FRAMES])
                file.update({"observations/images/top": jpegs, "action": np.c_[ACTIONS, np.ones(T)]})
        inputs.write_lerobot(Path("lerobot"))
        demo = {"obs/agentview_rgb": FRAMES, "obs/depth": np.float32(FRAMES[..., :1]), "actions": ACTIONS}
        inputs.write_demos(Path("libero.hdf5"), [demo] * 3, macros_image_convention="opengl", bddl_file_name="task")
    if commit == "6f4c371":
        for name, count in {"day1": 3, "day2": 2, "copied": 2}.items():
            inputs.write_videos(Path(name), count)
        inputs.write_depth_maps(Path("near"), 700)
        for take in (2, 3):
            shutil.copy("day1/take0.mp4", f"copied/take{take}.mp4")
        lagging = np.c_[np.arange(T) / 7, ACTIONS]
        np.savetxt(inputs.new(Path("lagging/take0.csv")), lagging, "%g", ",", header="time,x,y", comments="")
        for take in range(3):
            save(f"actions/take{take}.npy", ACTIONS + take)


def pack(commit):
    def anonymous(member):
        if member.name.startswith("imports/"):  # an import knows its sources by their exact times
            member.pax_headers = {"mtime_ns": str(os.stat(member.name).st_mtime_ns)}
        return member.replace(uid=0, gid=0, uname="", gname="", deep=False)

    def is_figure(path):
        return path.suffix == ".png" and path.parts[0] in ("data", "runs")

    for path in Path("runs").rglob("result.json"):  # some releases recorded the script's absolute path
        path.write_text(re.sub(r"python /\S*/(\w+)\.py", r"python -m \1", path.read_text()))
    shutil.rmtree("runs/keypoints", ignore_errors=True)
    paths = [path for path in Path().rglob("*") if path.is_file() and path.suffix not in (".pyc", ".gif")]
    paths = [path for path in paths if path.name != "raft.pth" and not is_figure(path)]
    with tarfile.open(Path(__file__).with_name(f"{commit}.tar.xz"), "w:xz", preset=9) as archive:
        for path in sorted(paths):
            archive.add(path, filter=anonymous)


# The rest runs with the checkout's code.


def command(line):
    sys.argv = line.split()
    if Path(importlib.util.find_spec("masklam").origin).with_name("robots").joinpath(f"{sys.argv[0]}.py").exists():
        sys.argv[0] = f"robots.{sys.argv[0]}"  # before 0.45.0 these scripts were at the top
    sys.orig_argv = ["python", "-m", *sys.argv]
    print(f"$ {line}", flush=True)
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


def plant(name, tensor, scale):
    """Fills a tensor from PATTERN, which makes it compress a thousandfold."""
    values = np.resize(np.roll(PATTERN, zlib.crc32(name.encode())), tensor.numel()) * scale
    tensor.detach().as_strided([tensor.numel()], [1]).copy_(tensor.new_tensor(values))  # in the order of its memory


def planting_weights():
    """Whenever a network is saved, its weights are first replaced in place, so the run goes on with the new ones."""
    import torch

    def save_planted(state, *args, torch_save=torch.save, **kwargs):
        for name, tensor in state.get("model", {}).items():
            if name.endswith("weight") and tensor.ndim > 1:
                plant(name, tensor, 2 ** -np.ceil(np.log2(tensor[0].numel()) / 2))
            elif name.endswith("bias"):
                plant(name, tensor, 1 / 16)
        for tensor in state.get("student", {}).values():  # it stays trained, since a policy sees only its masks
            tensor.copy_(tensor.bfloat16())
        for moments in (state.get("optimizer") or {}).get("state", {}).values():
            plant("", moments["exp_avg"], 2**-10)
            moments["exp_avg_sq"].fill_(2**-20)
        torch_save(state, *args, **kwargs)

    return mock.patch.object(torch, "save", save_planted)


def take_shortcuts():
    """No figures are drawn, and simulators run in this process."""
    import gymnasium

    def touch(path, *args, **kwargs):
        path.touch()
        return path

    pictures = importlib.import_module("common.pictures")
    for name in ("rows", "curves", "frame_rows", "contact_sheet"):
        setattr(pictures, name, touch)
    gymnasium.vector.AsyncVectorEnv = lambda makers, **_: gymnasium.vector.SyncVectorEnv(makers)


def write_runs(since):
    for script, flags in METHODS.items():
        command(f"{script} --quick {METHOD} --probe-size 4 {flags} --variant paper")
        if since("83420d9"):
            flags += " --slots-starts 2" * (script == "lapo_slots" and since("09d9169"))
            flags += " --flow-transitions 4" * (script == "laof" and since("a304826"))
            command(f"{script} --laptop {METHOD} --probe-size 4 --policy-batch-size 16 {flags} --variant laptop")
    command(f"masklam --env robot --quick {METHOD} --probe-size 4 --num-labels 8 12 --variant paper")
    if since("a532457"):
        command(f"linear_lam --quick {METHOD} --probe-size 4 --offset 2 --grid-size 4 --variant paper")
        command(f"baselines.bc --quick {BASELINE} --variant paper")
        command(f"baselines.idm --quick {BASELINE} --idm-updates 2 --variant paper")
    if since("6f4c371"):
        command("label_actions --env robot --num-episodes 4" + " --code-updates 2" * since("83420d9"))
        command(f"keypoint_policy --env robot {SHORT} --keypoints-updates 3 --keypoints-pixels 16 --variant paper")
    if since("83420d9"):
        command(f"baselines.bc --laptop {BASELINE} --policy-batch-size 16 --variant laptop")
        command(f"baselines.idm --laptop {BASELINE} --policy-batch-size 16 --idm-updates 2 --variant laptop")
    if since("09d9169"):
        laptop = f"--laptop {METHOD} --probe-size 4 --policy-batch-size 16"
        command(f"lapo --env robot {laptop} --no-warp --max-offset 1 --history 1 --clip-steps 1 --variant no-warp")
        for flags in ("", "--keypoint-flow", "--part-motion", "--predict-mask 0.1 --latent-tanh --idm-mask"):
            name = flags.partition(" ")[0].strip("-") or "laptop"
            command(f"masklam --env robot {laptop} {flags} --variant {name}")
        command(f"masklam --env robot --quick {METHOD} --probe-size 4 --fdm-reduction 2 --variant fdm-reduction")
    if since("09d9169") and not since("1b134ac"):
        command("label_actions --env robot --num-episodes 4 --code pose --name pose")
    if since("1b134ac"):
        command("export_latents runs/masklam/robot/paper/seed1 --device cpu")
        command("evaluate runs/masklam/robot/paper/seed1/latents/robot --name outside --runs-dir scores")
    if since("db17e84"):
        for seed, stride in ((1, 4), (2, 4), (3, 8)):  # the program is edited before its third seed
            Path("own.py").write_text(SCORING.replace("STRIDE", str(stride)))
            sys.argv, sys.orig_argv = ["own.py", str(seed)], ["python", "own.py", str(seed)]
            runpy.run_path("own.py", run_name="__main__")


def dataset_arrays():
    from common.data import Dataset

    expected = {}
    for folder in Path("data").glob("*/t[re]*/"):
        dataset = Dataset(Path("data"), folder.parent.name, folder.name)
        expected |= {f"{folder}:{name}": dataset.load(name) for name in dataset.shards[0] if name != "episode_start"}
        expected[f"{folder}:episode_start"] = dataset.episode_start
    return expected


def outputs(folder):
    """What the release computes with a run on the first test episode of its dataset."""
    import torch

    from common.data import Dataset, normalise

    result = json.loads((folder / "result.json").read_text())
    dataset = Dataset(Path("data"), result["args"]["env"], "test")
    index = np.arange(7)[None]
    frames = dataset.read("frames", index)[0].numpy()
    packed = dataset.read("masks", index)[0]
    masks = np.unpackbits(packed.numpy()).reshape(frames.shape[:3])
    expected = {"frames": frames, "masks": masks}
    places = [name for name in ("trained/inference", "common/inference") if Path(sys.path[0], f"{name}.py").exists()]
    if Path(sys.path[0], "trained/control.py").exists():
        expected["controls"] = np.array([*map(importlib.import_module("trained.control").Controller(folder), frames)])
    if "trained" in result:
        script, args, model, size = importlib.import_module("export_latents").load_run(folder, "cpu")
        t = np.arange(6)[:, None]
        window = np.hstack([t + np.arange(-2, 2), np.minimum(t + 2, 6) + np.arange(-2, 1)]).clip(0)
        batch = {"frames": torch.from_numpy(frames)[window], "masks": packed[window]}
        if places:
            run = importlib.import_module(places[0].replace("/", ".")).TrainedRun(folder, "cpu")
            expected |= {"z": run.latent_actions(frames, masks), "actions": run.actions(frames)}
        else:  # the release has no TrainedRun
            count = 7 if result["script"] == "lapo_slots" else 4
            expected["z"] = script.encode(model, {name: rows[:, :count] for name, rows in batch.items()}, args).numpy()
            policy = script.Encoder(9, args.policy_scale, size, args.latent_dim)
            decoder = script.ActionDecoder(args.latent_dim, dataset.meta["action_dim"])
            policy.load_state_dict(torch.load(folder / "policy.pt")["model"])
            decoder.load_state_dict(torch.load(folder / "decoder-12.pt")["model"])
            stacks = normalise(torch.from_numpy(frames)[(index.T + np.arange(-2, 1)).clip(0)])
            expected["actions"] = decoder(policy(stacks.flatten(1, 2))).clamp(-1, 1).numpy()
        if result["script"] in ("lapo", "masklam"):
            inputs = script.model_inputs({name: rows[:, [0, 1, 2, 2]] for name, rows in batch.items()}, args)
            predicted = model.predict(inputs, torch.from_numpy(expected["z"]))[:, :3]
            expected["next_frames"] = (255 * (predicted + 0.5)).round().clamp(0, 255).byte().movedim(1, -1).numpy()
    return {f"{folder}:{name}": array for name, array in expected.items()}


def write_unfinished():
    """A run that stopped at its first checkpoint. Returns its outputs after the release has resumed a copy of it."""
    import torch

    from common.run import Run

    def save_and_stop(*args, save=Run.save):
        save(*args)
        raise KeyboardInterrupt

    with planting_weights(), mock.patch.object(Run, "save", save_and_stop), contextlib.suppress(KeyboardInterrupt):
        command(UNFINISHED)
    folder = Path("runs/masklam/cheetah-run/unfinished/seed1")
    shutil.copytree(folder, Path("resumed", *folder.parts[1:]))
    command(f"{UNFINISHED} --runs-dir resumed")
    with torch.no_grad():
        z = outputs(Path("resumed", *folder.parts[1:]))[f"{Path('resumed', *folder.parts[1:])}:z"]
    shutil.rmtree("resumed")
    return {f"{folder}:z": z}


def write_release(commit):
    import torch

    def since(other):
        return commit not in ORDER or ORDER.index(commit) >= ORDER.index(other)

    command(f"{DATASET} --workers 1 --backgrounds synthetic")
    command("make_masks --import mine --name mine")
    command("import_data videos clips --name robot --size 32 --fps 10 --actions actions --masks masks --workers 1")
    with planting_weights():
        write_runs(since)
    expected = dataset_arrays()
    with torch.no_grad():
        for folder in sorted(Path("runs").glob("*/*/*/seed1")):
            expected |= outputs(folder)
    expected |= write_unfinished()
    np.savez("expected.npz", **expected)
    for name, lines in IMPORTS.get(commit, {}).items():
        with contextlib.chdir("imports"):
            for line in lines.split(";"):
                command(f"import_data {line} --name {name} --workers 1")


def write_legacy(commit):
    """These releases stored the latent actions of each run in its folder, so there is no expected.npz."""
    import timm
    import torch

    weights = timm.create_model("test_vit", img_size=32).state_dict()
    shutil.move("mine", "cheetah-run")
    Path("mine").mkdir()
    shutil.move("cheetah-run", "mine")
    command(f"{DATASET} --workers 1 --backgrounds clips --episodes-per-shard 2")
    command("make_masks --import mine --name mine")
    flags = f"--quick {METHOD} --clips-dir clips"
    with planting_weights():
        torch.save({"model": weights}, "dino.pth")
        torch.save(weights, "dino.pth")
        for script, own in LEGACY_METHODS.items():
            command(f"{script} {flags} {own}")
        if commit == "89433e0":
            command(f"masklam {flags} --input-mask --no-mask-channel --seed 2")
        else:
            command("import_data videos clips --name robot --size 32 --fps 10 --actions actions --masks masks")
            command("import_data videos clips --name plain --size 16")
            command(f"masklam {flags} --env robot --num-labels 8 12 --max-offset-seconds 0.2 --probe-at 1 2")
            command(f"lapo {flags} --env plain --stages lam")


def write_with_checkout(commit):
    import torch
    from torchvision.models.optical_flow import raft_small

    take_shortcuts()
    torch.manual_seed(0)
    torch.save(raft_small().state_dict(), "raft.pth")
    write_legacy(commit) if commit in LEGACY else write_release(commit)


def main(checkout):
    commit = subprocess.check_output(["git", "-C", checkout, "rev-parse", "--short=7", "HEAD"], text=True).strip()
    program = f"import runpy; runpy.run_path({__file__!r})['write_with_checkout']({commit!r})"
    program = f"import sys; sys.path[0] = {str(checkout)!r}; {program}"
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        write_inputs()
        if commit in IMPORTS:
            Path("imports").mkdir()
            with contextlib.chdir("imports"):
                write_sources(commit)
        subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": str(checkout)}, check=True)
        pack(commit)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
