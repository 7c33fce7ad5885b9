"""A method script without a preset or a dataset, and one that meets another preset's dataset. All sizes are tiny."""

import gc
import importlib
import os
import re
import shlex
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from unittest import mock

import fake_gpu
import gpu_memory
import pooch
import pytest
import research
import torch
from checkout import ROOT
from PIL import Image

import make_dataset
import make_masks
import masklam
from common import arguments, cli, missing_data, pictures
from common.cli import UserError, read_json
from common.missing_data import run_script
from common.tasks import has_paper_episodes
from lamtools.segmentation.student import Student, save_student
from lamtools.segmentation.weights import download

pytestmark = pytest.mark.slow

DATA = Path("data/cheetah-run")
SMALL = "--num-videos 1 --image-size 32 --episode-length 10 --train-transitions 40 --test-transitions 10 "
SMALL += "--shard-transitions 20 --workers 1 --quality fast"
TINY = "--lam-updates 1 --decoder-updates 1 --policy-updates 1 --batch-size 4 --latent-dim 4 --probe-size 5 "
TINY += "--idm-scale 1 --fdm-scale 1 --policy-scale 1 --eval-episodes 1 --eval-steps 2 --eval-envs 1 --num-labels 30"
CPU = f"python masklam.py {TINY} --device cpu --no-compile"
GPU = f"python masklam.py {TINY} --device meta --compile --mask-source sam"


def run(command, sizes=""):
    """Runs a command line in this process. Datasets are small, with the flags `sizes` too."""
    gc.collect()  # an interrupted run's lock
    research.python(as_script(command) + (f" {SMALL} {sizes}" if "make_dataset.py" in command else ""))


def as_script(command):
    return re.sub(r"^-m (\w+)", r"\1.py", command.removeprefix("python "))


def parsed(command):
    return research.parsed(as_script(command))


def choice(command):
    """The preset that a method script takes, and its --data-dir."""
    args = parsed(command)
    return "laptop" if args.laptop else "quick" if args.quick else None, str(args.data_dir)


def proposed(message):
    return re.search("`(.*?)`", str(message))[1]


def only_result(runs="runs"):
    (path,) = Path(runs).rglob("result.json")
    return read_json(path)


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    """An empty folder without a network. A random segmenter stands in for distillation."""
    monkeypatch.chdir(tmp_path)
    save_student(Student(32), Path("student.pt"))

    def call(script, folder, *flags, is_quiet=False):
        flags = ["--data-dir", str(folder.parent), *flags]
        try:
            if script == "make_dataset.py":
                run(shlex.join(["python", script, *flags]))
            else:
                make_masks.main(make_masks.parse_args([*flags, "--student", "student.pt", "--device", "cpu"]))
        except UserError as error:
            print(error)
            return False
        return True

    monkeypatch.setattr(missing_data, "run_script", call)
    monkeypatch.setattr(arguments, "end_on_interrupt", lambda: None)
    monkeypatch.setattr(cli, "in_processes", lambda work, jobs, *_: [work(*job) for job in jobs])
    monkeypatch.setattr(pooch, "HTTPDownloader", mock.Mock(side_effect=OSError("no network")))
    for name in ("frame_rows", "curves", "contact_sheet"):
        monkeypatch.setattr(pictures, name, lambda *args, **kwargs: None)


def test_without_a_gpu_a_copy_of_a_method_takes_the_laptop_preset(monkeypatch, capsys):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    shutil.copy(ROOT / "lapo.py", "mine.py")
    assert parsed("python mine.py --env push --track=False").laptop
    for flags in ("--no-laptop", "--laptop false", "--quick", "--device meta", "--env robot"):
        assert not parsed(f"python mine.py {flags}").laptop, flags
    capsys.readouterr()
    with pytest.raises(SystemExit):
        run("python mine.py --help")
    assert "would take days" not in capsys.readouterr().out
    assert not Path("data").exists()


def test_without_a_gpu_it_says_so_first_and_resumes_after_each_step(capsys):
    command = f"{CPU} --mask-source sam --stages lam"
    for step in ("common.cli.keep_settings", "common.cli.write_arrays", "make_masks.main", "common.run.Run.save"):
        with mock.patch(step, side_effect=InterruptedError), pytest.raises(InterruptedError):
            run(command)
        assert re.match("Without a GPU .* days, so this runs --laptop\n", capsys.readouterr().out)
    run(command)
    (folder,) = Path("runs").glob("masklam/cheetah-run/laptop_*/seed1")
    for same in (command, f"{command} --laptop"):
        run(same)
        assert f"{folder} is finished" in capsys.readouterr().out
    assert parsed("python baselines/bc.py --device cpu").laptop
    assert not parsed("python make_dataset.py").laptop


def test_the_papers_arguments_on_a_cpu_get_a_warning_before_any_work(capsys):
    with mock.patch.object(missing_data, "run_script", side_effect=InterruptedError), pytest.raises(InterruptedError):
        masklam.main(masklam.Args(device="cpu"))
    assert capsys.readouterr().out.startswith("warning: without a GPU the paper's networks take days")


@pytest.mark.parametrize("script", ["masklam.py", "baselines/bc.py"])
def test_on_a_cpu_a_laptop_dataset_selects_its_preset_wherever_it_lies(script):
    cli.write_json(Path("copied/push/meta.json"), {"laptop": True})
    command = f"python {script} --env push --data-dir copied"
    assert choice(f"{command} --device cpu") == ("laptop", "copied")
    assert choice(f"{command} --device cpu --no-laptop") == (None, "copied")
    with fake_gpu.cards(80):
        assert choice(f"{command} --device cuda") == (None, "copied")
    with fake_gpu.cards(1):
        assert choice(f"{command} --device cuda") == ("laptop", "copied")
        cli.write_json(Path("copied/push/meta.json"), {})  # a dataset of the user's
        assert choice(f"{command} --device cuda") == (None, "copied")


@pytest.mark.parametrize("env", ["cheetah-run", "push"])
def test_the_starter_has_the_papers_moving_camera_and_colors_and_enough_labels(env):
    starter, paper = parsed(f"python make_dataset.py --env {env} --starter"), make_dataset.defaults(env, False)
    changed = {name for name, value in vars(paper).items() if getattr(starter, name) != value}
    assert not changed & {"backgrounds", "camera_scale", "color_scale", "image_size", "action_noise"}
    assert has_paper_episodes(env, vars(paper)) and paper.quality == "full" and paper.num_videos is None
    assert has_paper_episodes(env, vars(starter)) == (env == "push")
    assert starter.train_transitions >= max(masklam.defaults(env, False).num_labels)
    assert make_dataset.gigabytes_of(starter, starter.train_transitions + starter.test_transitions) < 10


@pytest.fixture
def losses(monkeypatch):
    """A fake GPU, and the losses that were computed on it."""
    losses = []

    def on_cuda(loss_fn, *args):
        with fake_gpu.cuda_with_autocast():
            losses.append(loss_fn(*args)["loss"])
        return {"loss": torch.zeros((), requires_grad=True)}

    autocast = torch.autocast
    monkeypatch.setattr(torch, "autocast", lambda kind, *a, **k: autocast(kind.replace("meta", "cpu"), *a, **k))
    monkeypatch.setattr(torch, "compile", lambda loss_fn, **options: partial(on_cuda, loss_fn))
    with fake_gpu.MetaDevice():
        yield losses


@pytest.mark.filterwarnings("ignore:.*copying from a non-meta parameter")
def test_with_a_gpu_it_makes_the_starter_and_trains_the_papers_networks(losses, capsys):
    Path("clips/ImageSets/2017").mkdir(parents=True)
    for clip in ("train", "val"):
        Path(f"clips/ImageSets/2017/{clip}.txt").write_text(clip)
        Path(f"clips/JPEGImages/480p/{clip}").mkdir(parents=True)
        for frame in range(3):
            Image.effect_noise((48, 32), 50).convert("RGB").save(f"clips/JPEGImages/480p/{clip}/{frame:05d}.jpg")
    command = f"{GPU} --clips-dir clips"
    with mock.patch("common.cli.write_arrays", side_effect=InterruptedError), pytest.raises(InterruptedError):
        run(command)
    cost = capsys.readouterr().out
    run(command)
    assert [(loss.device, loss.dtype) for loss in losses] == [(fake_gpu.CUDA, torch.float32)] * 3
    assert any(Path("runs").glob("masklam/cheetah-run/starter_*/seed1"))
    result = only_result()
    assert result["distilled"] and "policy-30" in result and not result["args"]["laptop"]
    assert missing_data.preset_of(DATA) == "starter" and read_json(DATA / "meta.json")["backgrounds"] == "davis"
    assert choice(f"{CPU} --laptop") == ("laptop", "data/laptop")

    with pytest.raises(UserError, match=r"another preset \(--starter\)") as error:
        run("python make_dataset.py")
    run(proposed(error.value))
    run(proposed(cost), "--davis-dir clips --expert student")
    assert "starter" not in read_json(Path("data/paper/cheetah-run/meta.json"))


def test_without_davis_one_line_gives_a_way_on(capsys):
    command = f"{CPU} --no-laptop --mask-source sam --stages lam"
    with pytest.raises(UserError, match="the same command resumes"):
        run(command)
    line = capsys.readouterr().out.splitlines()[-1]
    assert line.startswith("DAVIS cannot be downloaded (no network)")
    run(proposed(line))
    run(command)
    assert only_result()["distilled"]


@pytest.mark.parametrize(("first", "flags"), [("laptop", "--no-laptop"), ("starter", "--quick")])
def test_a_run_on_another_presets_data_works_and_says_so_first(first, flags, capsys):
    run(f"python make_dataset.py --{first} --backgrounds synthetic --data-dir mine")
    capsys.readouterr()
    command = f"{CPU} --stages lam --data_dir=mine {flags}"
    run(command)
    line = capsys.readouterr().out.splitlines()[0]
    assert line.startswith(f"warning: mine/cheetah-run is the dataset of --{first}.")
    assert not only_result()["args"]["laptop"]
    run(f"{command.replace('--no-laptop', '')} {proposed(line)}")
    assert "is the dataset of" not in capsys.readouterr().out
    assert len(list(Path("runs").rglob("lam.pt"))) == 2


@pytest.mark.parametrize(
    ("first", "flags", "cause"),
    [
        ("laptop", "--no-laptop", "not 30 to label.*or add --laptop"),
        ("laptop", "--laptop --no-distractors", "no clean frames"),
    ],
)
def test_data_that_cannot_serve_is_refused_with_a_command_that_works(first, flags, cause):
    run(f"python make_dataset.py --{first} --backgrounds synthetic", "--train-transitions 20")
    with pytest.raises(UserError, match=f"is the dataset of --{first}: .*{cause}") as error:
        run(f"{CPU} --no-policy-mask --data-dir data {flags}")
    assert not Path("runs").exists()
    run(f"{CPU} --no-policy-mask {flags.replace('--no-laptop', '')} {proposed(error.value)}")
    assert "policy-30" in only_result()


@pytest.mark.parametrize(
    ("command", "gib", "bfloat16", "reason"),
    [
        ("masklam.py", 7.8, True, "has 7.8 GiB, .* need about 9"),
        ("masklam.py", 15, False, "has no bfloat16.*"),
        ("masklam.py", 15, True, None),
        ("laom_labels.py --env push", 15, True, "need about 17"),
        ("masklam.py --no-laptop", 7.8, True, None),
        ("masklam.py --batch-size 128", 7.8, True, None),
    ],
)
def test_the_gpu_decides_the_preset_before_any_data_is_made(command, gib, bfloat16, reason, monkeypatch, capsys):
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    with fake_gpu.cards(gib, bfloat16):
        default = parsed(f"python {command}")
    assert default.encoder == ("patch" if reason else "impala") and not Path("data").exists()
    assert re.fullmatch(f"The Fake GPU .*{reason}, so this runs --laptop\n" if reason else "", capsys.readouterr().out)


def stored_run(folder, **settings):
    cli.write_json(Path(folder, "args.json"), settings)
    Path(folder, "lam.pt").touch()


@pytest.mark.parametrize(("data_dir", "flags"), [("data", ""), ("scratch", "--data-dir scratch")])
def test_a_small_card_falls_back_beside_a_starter_unless_the_run_has_begun(data_dir, flags):
    cli.write_json(Path(data_dir, "cheetah-run/meta.json"), {"starter": True})
    stored_run("runs/masklam/cheetah-run/starter/seed1", **{"data.starter": True})
    with fake_gpu.cards(11.6):
        assert choice(f"python masklam.py --device cuda {flags}") == (None, data_dir)
        assert choice(f"python laom_labels.py --device cuda {flags}") == ("laptop", f"{data_dir}/laptop")
        assert choice(f"python laom_labels.py --device cuda --no-laptop {flags}") == (None, data_dir)
    with fake_gpu.cards(7.8):
        assert choice(f"python masklam.py --device cuda {flags}") == (None, data_dir)


def test_runs_stay_with_another_presets_dataset_if_they_began_on_it_or_chose_it():
    cli.write_json(DATA / "meta.json", {"quick": True})
    assert choice("python masklam.py --device cpu") == ("laptop", "data/laptop")
    assert choice("python masklam.py --device cpu --laptop --data-dir data") == ("laptop", "data")
    assert choice("python baselines/bc.py --device cpu") == ("laptop", "data/laptop")
    stored_run("runs/masklam/cheetah-run/laptop/seed1", laptop=True, **{"data.quick": True})
    assert choice("python masklam.py --device cpu --laptop") == ("laptop", "data")


def on_page(page, start):
    """The first command of a page that begins with these words."""
    return re.search(rf"^python {start}[^#\n]*", (ROOT / page).read_text(), re.MULTILINE)[0]


# What a user types on a large GPU, and the preset of the dataset that it must get.
MANUAL = [
    (on_page("README.md", "masklam.py"), "starter"),
    (on_page("docs/install.md", "-m masklam"), "quick"),
    (on_page("docs/data.md", "make_dataset.py"), "quick"),
    (on_page("docs/reproduce.md", "make_dataset.py"), None),
    (on_page("docs/reproduce.md", "reproduce.py main-table") + " --methods MaskLAM@GT --seeds 1", None),
    (
        on_page("docs/reproduce.md", "reproduce.py defaults") + " --env cheetah-run --methods MaskLAM --seeds 1",
        "laptop",
    ),
]


def begin(command, capsys):
    """Follows a command, or its plan, as far as the settings of its dataset. Returns that dataset's folder."""
    if "reproduce.py" in command:
        capsys.readouterr()
        run(command)
        *making, command = capsys.readouterr().out.splitlines()
        for line in making:
            if "make_dataset" in line:
                begin(line.partition(" && ")[0], capsys)
    if "make_dataset" not in command:
        preset, data_dir = choice(command)
        if not Path(data_dir, DATA.name).exists():
            begin(
                f"python make_dataset.py --{preset or 'starter'} --backgrounds synthetic --data-dir {data_dir}", capsys
            )
        return Path(data_dir, DATA.name)

    args = parsed(command)
    if (args.folder / "meta.json").exists():
        make_dataset.require_same_flags(args)
    cli.write_json(args.folder / "meta.json", make_dataset.settings_of(args) | {"shards": {"train": 1}})
    return args.folder


@pytest.mark.parametrize("first", [0, 1, 3])
def test_the_manuals_commands_get_their_own_datasets_in_any_order(first, monkeypatch, capsys):
    """One command comes first, and the others follow forwards and backwards."""
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    order = MANUAL[first:] + MANUAL[:first]
    for command, preset in order + order[::-1]:
        with fake_gpu.cards(80):
            assert missing_data.preset_of(begin(command, capsys)) == preset, command
    assert len(list(Path("data").rglob("meta.json"))) == 4


@pytest.mark.filterwarnings("ignore:Accessing the data pointer")
@pytest.mark.parametrize("script", gpu_memory.METHODS)
def test_the_need_of_a_script_is_its_count_on_fake_tensors(script):
    counted = {suite: gpu_memory.with_margin(gpu_memory.tensor_gib(script, suite)) for suite in gpu_memory.ENVS}
    assert importlib.import_module(script).GPU_GIB == counted
    assert "| `{}.py` | {dcs} | {dmw} |".format(script, **counted) in (ROOT / "docs/install.md").read_text()


def test_a_full_gpu_ends_a_run_with_one_line(data_dir, capsys):
    full = 'raise torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 2.00 GiB")'
    Path("mine.py").write_text((ROOT / "masklam.py").read_text().replace('logs["loss"].backward()', full))
    command = [sys.executable, "mine.py", *CPU.split()[2:], "--env", "planted", "--data-dir", data_dir]
    ended = subprocess.run(command, env=os.environ | {"PYTHONPATH": str(ROOT)}, capture_output=True, text=True)
    assert ended.returncode == 1 and "Traceback" not in ended.stderr
    assert re.match("The GPU ran out of memory; halve --batch-size.*--laptop", ended.stderr.splitlines()[-1])
    arguments.report_error(masklam.Args(), RuntimeError, RuntimeError("another cause"), None)
    assert "RuntimeError: another cause" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("flags", "updates"),
    [("", [10_000, 10_000]), ("--lam-epochs 3 --policy-updates 7", [30, 7])],
)
def test_the_starter_gets_enough_updates_unless_the_user_counts_them(flags, updates, losses):
    run("python make_dataset.py --starter --backgrounds synthetic")
    with mock.patch("common.training.Progress", return_value=mock.Mock(steps=[], start=0)) as progress:
        run(f"{GPU} --mask-source gt --lam-updates None --policy-updates None {flags}")
    assert [call.args[5] for call in progress.call_args_list] == [*updates, 1]


def test_a_starter_of_an_earlier_release_resumes_with_its_settings():
    command = "make_dataset.py --starter --backgrounds synthetic --image-size 32 --workers 1"
    command += " --train-transitions 10 --test-transitions 10"
    with mock.patch("common.starter.starter_settings", return_value={"episode_length": 10}):
        research.python(command)
    shard, meta = DATA / "test/00000.h5", read_json(DATA / "meta.json")
    assert "pushes" not in meta and meta["num_videos"] is None and meta["quality"] == "full"
    before = shard.read_bytes()
    shard.unlink()
    research.python(command)
    assert read_json(DATA / "meta.json") == meta and shard.read_bytes() == before


def test_a_clean_runs_dataset_gets_masks_of_the_other_render_and_the_run_names_its_results(capsys):
    run(f"{CPU} --laptop --no-distractors --capture-video")
    nmse, score, *files = capsys.readouterr().out.splitlines()[-4:]
    result = only_result()
    assert f"{result['trained']['nmse']:.3f}" in nmse and f"return {result['policy-30']['return']:.0f}" in score
    assert all(Path(line.split()[1]).is_file() for line in files)

    run(f"{CPU} --stages lam --laptop --mask-source sam --runs-dir second")
    assert only_result("second")["distilled"]
    cli.write_json(DATA / "sam.json", {"distilled": True, "render": "distractor"})
    assert not missing_data.lacks_distilled_masks(DATA, "distractor")
    assert missing_data.lacks_distilled_masks(DATA, "clean")
    (DATA / "test/00000.sam.h5").unlink()
    assert missing_data.lacks_distilled_masks(DATA, "distractor")


@pytest.mark.parametrize(
    ("flags", "change", "advice"),
    [
        ("--seed 3", lambda: None, "has no sam masks; make them with"),
        ("--seed 3", (DATA / "train/00001.h5").unlink, "to resume"),
        ("", partial(cli.write_json, DATA / "sam.json", {"resolution": 1024}), "has no sam masks"),
    ],
)
def test_nothing_is_added_to_a_dataset_or_masks_that_were_begun_otherwise(flags, change, advice):
    run(f"python make_dataset.py --quick --backgrounds synthetic {flags}")
    change()
    before = {path: path.read_bytes() for path in DATA.rglob("*.*")}
    with pytest.raises(UserError, match=advice):
        run(f"{CPU} --quick --stages lam --mask-source sam")
    assert {path: path.read_bytes() for path in DATA.rglob("*.*")} == before


def test_the_command_in_a_refusal_resumes_the_dataset():
    run("python make_dataset.py --quick --backgrounds synthetic --seed 3 --renders distractor clean")
    with pytest.raises(UserError, match=r"renders was .*; seed was 3") as error:
        run("python make_dataset.py --quick")
    research.python(f"{as_script(proposed(error.value))} --check")


def test_the_real_scripts_and_sam(monkeypatch):
    try:
        download("no test")
    except UserError as error:
        pytest.skip(str(error))
    smaller = {"make_dataset.py": SMALL, "make_masks.py": "--label-episodes 2 --label-frames 1 --student-updates 20"}

    def run_smaller(script, *rest, **options):
        return run_script(script, *rest, *smaller[script].split(), **options)

    monkeypatch.setattr(missing_data, "run_script", run_smaller)
    run(f"{CPU} --quick --stages lam --mask-source sam")
    assert only_result()["distilled"]
