"""--compile, the default on a GPU: each stage is one graph that Inductor can lower, and a failure costs no run."""

import re
import subprocess
import sys
from pathlib import Path

import lowering
import planted
import preset_runs
import pytest
import torch
from checkout import ROOT
from functorch.compile import make_boxed_func
from preset_runs import METHODS
from research import python
from torch._dynamo.backends.common import aot_autograd
from torch._inductor import config as inductor

import lapo
from common import evaluation, pictures
from common.cli import read_json
from common.compiling import compile_loss
from common.run import read_metrics
from common.tasks import TASKS

pytestmark = pytest.mark.slow

# A method's --quick has the graphs of the paper's networks.
CASES = [(script, "paper", "") for script in (*METHODS, "baselines.bc", "baselines.idm")]
CASES += [(script, "laptop", "") for script in ("masklam", "baselines.bc", "baselines.idm")]
CASES += [(script, "laptop", "--stages lam") for script in METHODS if script != "masklam"]  # the rest is shared
CASES += [("masklam", preset, "--occlusion 0.5 --mask-dilation 1 --stages lam") for preset in ("paper", "laptop")]
CASES += [("robots.linear_lam", preset, "") for preset in ("paper", "quick")]
CASES += [("robots.keypoint_policy", preset, "--actions true") for preset in ("paper", "quick")]
OTHER_FLAGS = [
    ("masklam", "laptop", "--no-warp --predict-mask 1 --fdm-reduction 2 --latent-tanh --mask-norm batch"),
    ("masklam", "laptop", "--idm-mask --stages lam"),
    ("masklam", "laptop", "--keypoint-flow --stages lam"),
    ("masklam", "laptop", "--part-motion --stages lam"),
    ("masklam", "laptop", "--pretrain-encoder --clip-steps 1 --relabel-rounds 2"),
    ("lapo_slots", "paper", "--cache-gb 0"),
    ("baselines.bc", "quick", "--encoder strided --swap-backgrounds"),
]


@pytest.fixture(autouse=True)
def workspace(folder, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(evaluation, "probe", lambda *args, **kwargs: {})
    monkeypatch.setattr(pictures, "frame_rows", lambda *args, **kwargs: None)
    Path("raft.pth").symlink_to(folder / "raft.pth")
    torch.compiler.reset()


def compile_with(backend, monkeypatch):
    """Also makes torch.compile refuse graph breaks."""
    compile = torch.compile
    monkeypatch.setattr(torch, "compile", lambda fn, **options: compile(fn, backend=backend, fullgraph=True, **options))


def losses(runs="runs"):
    return [line["loss"] for line in read_metrics(next(Path(runs).rglob("seed1"))) if "loss" in line]


@pytest.mark.parametrize(
    ("script", "preset", "flags", "task"),
    [
        *((*case, "cheetah-run") for case in CASES),
        # Only this preset has other networks there: the policy, which all scripts share, and smaller frames and masks.
        *((script, "laptop", "", "push") for script in ("masklam", "baselines.idm")),
        ("laof", "laptop", "--stages lam", "push"),
        *((*case, "planted") for case in OTHER_FLAGS),
    ],
)
def test_each_stage_is_one_graph_that_inductor_lowers(script, preset, flags, task, monkeypatch):
    graphs = []

    def backend(graph, inputs):
        graphs.append(lowering.backend(graph, inputs))  # not before: this may have Dynamo restart its analysis
        return graphs[-1]

    compile_with(backend, monkeypatch)
    planted.write(Path("data"), train=4, test=2, size=TASKS[task].image_size if task in TASKS else 32)
    preset_runs.run(script, preset, task, f"--compile {flags}")
    stages = read_json(next(Path("runs").rglob("seed1/result.json")))["stages"]
    # The rounds of relabelling share their graphs, and so do the starts of the slots.
    assert len(graphs) == len({re.sub(r"-round.*|(?<=slots)-.*", "", stage) for stage in stages})


def test_in_tests_a_failure_is_an_error(data_dir, monkeypatch):
    compile_with(lowering.backend, monkeypatch)
    monkeypatch.setattr(lapo.ResidualBlock, "forward", lambda self, x: x if x.sum() > 0 else -x)
    with pytest.raises(UserWarning, match=r"(?i)data-dependent|control flow"):
        preset_runs.run("lapo", "quick", "push", f"--compile --data-dir {data_dir}")


@pytest.mark.parametrize("when", ["compiling", "running"])
@pytest.mark.parametrize("half", ["fw_compiler", "bw_compiler"])
def test_after_a_failure_the_run_warns_once_and_trains_eagerly(half, when, data_dir, monkeypatch):
    def fail(*_):
        raise AssertionError("no C compiler\nand a long report")

    compilers = dict.fromkeys(["fw_compiler", "bw_compiler"], lambda graph, inputs: make_boxed_func(graph))
    compilers[half] = fail if when == "compiling" else lambda graph, inputs: make_boxed_func(fail)
    compile_with(aot_autograd(**compilers), monkeypatch)
    with pytest.warns(UserWarning, match=r"as with --no-compile \(no C compiler\)$") as warnings:
        preset_runs.run("lapo", "quick", "push", f"--compile --data-dir {data_dir}")
    assert sum("torch.compile failed" in str(each.message) for each in warnings) == 1
    preset_runs.run("lapo", "quick", "push", f"--data-dir {data_dir} --runs-dir eager")
    assert losses() == losses("eager")


def test_trying_the_backward_pass_adds_nothing_to_the_gradients(monkeypatch):
    settings = []

    def backend(graph, inputs):
        settings.append(inductor.triton.mix_order_reduction)
        return graph

    compile_with(backend, monkeypatch)
    weight = torch.tensor([3.0], requires_grad=True)
    compile_loss(lambda: {"loss": weight.square().sum()})()["loss"].backward()
    assert weight.grad.item() == 6 and settings == [False]


def test_the_readmes_command_with_the_real_compiler():
    sizes = "--episode-length 25 --train-transitions 100 --test-transitions 50 --num-videos 1 --workers 1"
    python(f"make_dataset.py --laptop {sizes}")
    python(f"make_masks.py --student {ROOT}/pretrained/cheetah-segmenter.pt")
    flags = "--env cheetah-run --mask-source sam --laptop --capture-video --no-cpu-bfloat16 --num-labels 50"
    flags += " --lam-updates 1 --decoder-updates 1 --policy-updates 1 --probe-size 1 --eval-episodes 1 --eval-steps 3"
    flags += " --lam-lr 1e-6 --decoder-lr 1e-6 --policy-lr 1e-6"  # else Adam amplifies rounding for the next stage
    flags += " --relabel-rounds 1"  # which adds a stage to the four of the preset
    subprocess.run([sys.executable, ROOT / "masklam.py", *flags.split(), "--compile"], check=True)
    python(f"masklam.py {flags} --no-compile --runs-dir eager")
    assert len(losses()) == 5 and losses() == pytest.approx(losses("eager"), rel=0.01)


def test_bfloat16_on_a_cpu_gives_the_eager_gradients():
    torch.manual_seed(0)
    blocks = [lapo.ResidualBlock(128), lapo.ResidualBlock(128)]
    network = torch.nn.Sequential(*blocks, torch.nn.Flatten(), torch.nn.ReLU(), torch.nn.Linear(128 * 8 * 8, 128))
    network.to(memory_format=torch.channels_last)
    features = torch.randn(2, 128, 8, 8).contiguous(memory_format=torch.channels_last).bfloat16()

    def gradient(function):
        with torch.autocast("cpu", torch.bfloat16):
            loss = function(features).float().square().mean()
        return torch.cat([each.flatten() for each in torch.autograd.grad(loss, list(network.parameters()))])

    eager, compiled = gradient(network), gradient(compile_loss(network))
    assert (compiled - eager).norm() < 0.1 * eager.norm()
