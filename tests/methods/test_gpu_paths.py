"""What only a GPU would run, as far as a CPU can check it: each script on a fake GPU."""

import dataclasses
import importlib
from pathlib import Path

import fake_gpu
import planted
import pytest
import tiny_runs
import torch
import tyro
from checkout import ROOT, without_users_scripts
from torchvision.models.optical_flow import raft_large

import lapo
from common import pictures
from lamtools.segmentation.student import Student
from robots import label_actions

pytestmark = pytest.mark.slow

# Of each script the number of stages, and flags beside its defaults.
SCRIPTS = {
    "lapo": (3, ""),
    "masklam": (3, ""),
    "laom_labels": (3, "--lam-labels 100"),
    "laof": (3, "--raft-iterations 1 --raft-checkpoint raft.pth"),
    "lapo_slots": (4, "--lam-labels 100 --dino-weights random --cache-gb 0"),
    "robots.linear_lam": (3, ""),
    "robots.keypoint_policy": (2, "--actions true"),
    "baselines.bc": (1, "--encoder strided --swap-backgrounds"),
    "baselines.idm": (2, ""),
}
LAPTOP = {
    "masklam": (7, f"{tiny_runs.DECODE_FIRST} {tiny_runs.MOTION} {tiny_runs.RELABELLED} --idm-mask --cpu-bfloat16"),
    "lapo": (3, f"--encoder patch {tiny_runs.MOTION} --no-warp"),
    "laom_labels": (3, "--encoder patch --frame-codes --lam-size 16 --lam-labels 100"),
    "baselines.bc": (2, f"{tiny_runs.CLIPS} {tiny_runs.MASKED}"),
    "baselines.idm": (2, f"{tiny_runs.CLIPS} {tiny_runs.SINGLE_FRAMES} --input-mask"),
}


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(pictures, "frame_rows", lambda *args, **kwargs: None)


def run_main(script: str, data_dir: Path, updates: int, flags: str) -> None:
    """Runs a script with --compile, few labels and so many updates in each stage."""
    module = importlib.import_module(script)
    default = module.defaults("planted", quick="--quick" in flags)
    changes = {name: updates for name in vars(default) if name.endswith("_updates")}
    changes |= {name: value for name, value in {"probe_size": 4, "num_labels": (100,)}.items() if name in vars(default)}
    words = ["--compile", "--data-dir", str(data_dir), *flags.split()]
    module.main(tyro.cli(module.Args, default=dataclasses.replace(default, **changes), args=words))


def test_no_script_is_left_out():
    scripts = without_users_scripts([*ROOT.glob("*.py"), *ROOT.glob("baselines/*.py"), *ROOT.glob("robots/*.py")])
    training = [path for path in scripts if " = Run(" in path.read_text()]
    assert {path.stem for path in training} == {name.rpartition(".")[2] for name in SCRIPTS}


@pytest.fixture(scope="module")
def paper_data(tmp_path_factory) -> Path:
    """Frames of the Control Suite's size, and enough of them for one of the paper's batches."""
    return planted.write(tmp_path_factory.mktemp("data"), train=21, test=2, size=64)


@pytest.fixture
def losses(monkeypatch):
    """A fake GPU, and the list of the losses that were computed on it."""
    losses = []
    matrix = torch.empty(1, 1, device="meta")

    def on_cuda(loss_fn, **options):
        def compute(*args):
            with fake_gpu.cuda_with_autocast():
                assert torch.nn.functional.linear(matrix, matrix).dtype == torch.bfloat16
                losses.append(loss_fn(*args)["loss"])
            return {"loss": torch.zeros((), requires_grad=True)}

        return compute

    autocast = torch.autocast
    monkeypatch.setattr(torch, "autocast", lambda kind, *a, **k: autocast(kind.replace("meta", "cpu"), *a, **k))
    monkeypatch.setattr(torch, "compile", on_cuda)  # every loss passes through it
    for name in ("orthogonal_", "kaiming_uniform_", "trunc_normal_"):  # values do not matter, and take seconds
        monkeypatch.setattr(torch.nn.init, name, lambda tensor, *args, **kwargs: tensor)
    with fake_gpu.MetaDevice():
        yield losses


@pytest.mark.filterwarnings("ignore:.*copying from a non-meta parameter")
@pytest.mark.parametrize("script", SCRIPTS)
def test_the_papers_size_on_a_fake_gpu(script, paper_data, losses):
    stages, flags = SCRIPTS[script]
    if script == "laof":
        torch.save(raft_large().state_dict(), "raft.pth")
    run_main(script, paper_data, 1, f"--device meta {flags}")
    assert [(loss.device, loss.dtype) for loss in losses] == [(fake_gpu.CUDA, torch.float32)] * stages


@pytest.mark.filterwarnings("ignore:.*copying from a non-meta parameter")
@pytest.mark.parametrize("script", LAPTOP)
def test_the_laptop_flags_on_a_fake_gpu(script, data_dir, losses, monkeypatch):
    monkeypatch.setattr(torch.optim.AdamW, "step", lambda self: None)  # the segmenter's: meta has no fused one
    monkeypatch.setattr(
        "lamtools.segmentation.student.load_student", lambda path, device: Student(32).to(device).eval()
    )
    stages, flags = LAPTOP[script]
    run_main(script, data_dir, 1, f"--quick --device meta {flags}")
    assert [(loss.device, loss.dtype) for loss in losses] == [(fake_gpu.CUDA, torch.float32)] * stages


@pytest.mark.usefixtures("losses")
def test_label_actions_on_a_fake_gpu(tmp_path, monkeypatch):
    monkeypatch.setattr(torch.optim.AdamW, "step", lambda self: None)  # the meta device has no fused one
    monkeypatch.setattr(label_actions, "OFFSETS", ((1,),))
    data_dir = planted.write(tmp_path, train=6, test=2)
    play = planted.write(tmp_path / "play", train=2, test=2) / "planted"
    args = label_actions.Args("planted", num_episodes=3, data_dir=data_dir, device="meta")
    label_actions.main(dataclasses.replace(args, code_updates=1, labels_from=(play,)))
    assert (data_dir / "planted/train/00000.actions-inferred.h5").exists()


@pytest.mark.usefixtures("losses")
@pytest.mark.parametrize("only_in_training", [False, True])
def test_a_buffer_left_on_the_cpu_is_found(only_in_training, data_dir, monkeypatch):
    class Block(lapo.ResidualBlock):
        def __init__(self, channels):
            super().__init__(channels)
            self.gain = torch.ones(channels, 1, 1)  # not an nn.Buffer

        def forward(self, x):
            return x * self.gain if self.training or not only_in_training else x

    monkeypatch.setattr(lapo, "ResidualBlock", Block)
    with pytest.raises(RuntimeError, match="two different devices"):
        run_main("lapo", data_dir, 1, "--quick --device meta")
