"""Expert policies: the shipped students and the LAOM teachers of the Control Suite, Meta-World's scripted policies.
On any task, a user's file or random actions may play instead.

Students and teachers act through the same numpy network. It uses only elementwise products and sums in a fixed order,
no BLAS, so an action is the same to the last bit for one state or a batch, whatever the number of threads or the BLAS
build.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import sys
import warnings
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from safetensors.numpy import load_file

from common.cli import UserError, refuse_pointer
from common.installation import import_file
from common.sim.base import DistractingEnv
from common.sim.rendering import import_simulator
from common.sim.user_code import SeededGenerators, blaming
from common.tasks import TASKS

Expert = Callable[[np.ndarray], np.ndarray]
"""A deterministic policy: the state of `common.sim.envs.make_env`, float32 (S,) or (B, S), to the action, float32
(A,) or (B, A). Those of the Control Suite are not clipped."""

STUDENTS = Path(__file__).parents[2] / "experts"
LAOM_URL = "https://github.com/dunnolab/laom/raw/main/scripts/data_collection/checkpoints/"
LAOM_FILES = {  # below LAOM_URL, with their sha256
    "cheetah-run": (
        "cheetah-run-expert/checkpoint.pt",
        "81ed317a31222e47ac1787025419a3019df59605dddec9e9e272207f95e9d5c2",
    ),
    "walker-run": (
        "walker-run-expert/checkpoint.pt",
        "87d9e0ee59914f8226981d3824e4c13c3c0993cb01105f176c43b732ae30db8c",
    ),
    "hopper-hop": (
        "hopper-hop-expert/checkpoint.pt",
        "404da5bca5b67c160a2338258ac4119d197e385879673bd4d643e585a8bdca04",
    ),
    "humanoid-walk": (
        "sac-humanoid-walk.zip",
        "081c23ca55433d4a61735bce95dc30484b09767d254fee8c143c37a50758b286",
    ),
}
CHUNK_ELEMENTS = 2**17  # products are formed for a few states at a time, so that they stay in the processor's cache


def expert_for(env: DistractingEnv, name: str, expert_dir: Path | None = None) -> Expert:
    """The expert that --expert names. One with a method `reset` takes the seed of each episode there."""
    if name == "random":
        return RandomActions(env)
    return OwnExpert(Path(name), env) if name.endswith(".py") else load_expert(env.task.name, name, expert_dir)


class RandomActions:
    def __init__(self, env: DistractingEnv) -> None:
        self.space = copy.deepcopy(env.action_space)
        self.reset = self.space.seed

    def __call__(self, state: np.ndarray) -> np.ndarray:
        return self.space.sample()


class OwnExpert:
    """The function `act` of a user's file, which takes the environment's own states and gives its own actions."""

    def __init__(self, path: Path, env: DistractingEnv) -> None:
        self.path, self.env = path, env
        sys.path.append(str(path.absolute().parent))  # for the modules beside it
        self.generators: contextlib.AbstractContextManager[None] = SeededGenerators(0)
        with blaming(f"--expert {path} cannot be imported"), self.generators:
            self.module = import_file(path)
        if not callable(getattr(self.module, "act", None)):
            raise UserError(f"--expert {path} has no function act(state) that returns the action")
        self.first_globals = dict(vars(self.module))

    def reset(self, seed: int) -> None:
        """Without a `reset` of its own, the file's global variables, such as a counter of steps, begin anew."""
        self.generators = contextlib.nullcontext()
        if self.env.version > 1:
            seed %= 2**32  # NumPy's global generator takes no more
            self.generators = SeededGenerators(seed)
            if torch := sys.modules.get("torch"):
                torch.cuda.manual_seed_all(seed)
        if hasattr(self.module, "reset"):
            with blaming(f"--expert {self.path}: reset fails"), self.generators:
                self.module.reset(seed)
        elif self.env.version > 1:
            vars(self.module).update(self.first_globals)

    def __call__(self, state: np.ndarray) -> np.ndarray:
        with blaming(f"--expert {self.path}: act fails"), self.generators:
            returned = self.module.act(self.env.state)
        low, high = self.env.action_range
        try:
            action = np.asarray_chkfinite(returned, np.float32).reshape(low.shape)
        except (TypeError, ValueError, RuntimeError):
            shown = " ".join(repr(returned).split())[:100]
            raise UserError(f"--expert {self.path}: act must return {len(low)} finite numbers, not {shown}") from None
        return ((2 * action - high - low) / (high - low)).astype(np.float32) if self.env.is_scaled else action.copy()


def load_expert(env: str, name: str, expert_dir: Path | None = None) -> Expert:
    """The expert policy of a task. UserError if it has none of that name, or its file is missing.

    student: this project's small networks, `<env>.safetensors` in `experts/`. laom: the published policies that
    collected the paper's data, downloaded once to the user's cache. Both are read from `expert_dir` if it is given.
    scripted: Meta-World's own, which come with its package. play: no task, but random motions of its robot.
    """
    names = () if env not in TASKS else ("scripted", "play") if TASKS[env].suite == "dmw" else ("student", "laom")
    if name not in names:
        raise UserError(
            f"{env} has no {name or 'built-in'} expert; choose --expert {' or '.join([*names, 'random', 'FILE.py'])}"
        )
    if name == "play":
        return RandomPlay()
    if name == "scripted":
        policy = import_simulator("metaworld.policies").ENV_POLICY_MAP[f"{env}-v3"]()
        return functools.partial(scripted, policy=policy)
    file = f"{env}.safetensors" if name == "student" else LAOM_FILES[env][0]
    if name == "laom" and expert_dir is None:
        path = download_laom(env)
    else:
        path = Path(expert_dir or STUDENTS) / file
    if not path.exists():
        raise UserError(f"--expert-dir {expert_dir} has no {file}, the {name} expert for {env}")
    try:
        return student(path) if name == "student" else laom_teacher(path)
    except Exception as error:  # its type depends on the format and on where the damage is
        refuse_pointer(path)
        raise UserError(f"{path} is damaged, or not the {name} expert for {env} ({type(error).__name__})") from error


def download_laom(env: str) -> Path:
    """Where a published policy lies in the user's cache; downloaded if it is missing there or damaged."""
    import pooch  # only here: few need it

    file, sha256 = LAOM_FILES[env]
    try:
        (pooch.os_cache("laom") / file).parent.mkdir(parents=True, exist_ok=True)  # in pooch, jobs would race for it
        return Path(pooch.retrieve(LAOM_URL + file, sha256, fname=file, path=pooch.os_cache("laom")))
    except (OSError, ValueError) as error:  # no network, or another file than the published one
        raise UserError(
            f"{LAOM_URL}{file} cannot be downloaded ({error}). Put it at DIR/{file} and give --expert-dir DIR, or use "
            "this project's own --expert student"
        ) from error


def student(path: Path) -> Expert:
    tensors = load_file(path)  # mean, std, and <i>.weight (O, I), <i>.bias (O,) of each layer
    count = sum(name.endswith(".weight") for name in tensors)
    layers = [(np.ascontiguousarray(tensors[f"{i}.weight"].T), tensors[f"{i}.bias"]) for i in range(count)]
    return functools.partial(network, mean=tensors["mean"], std=tensors["std"], layers=layers)


def laom_teacher(path: Path) -> Expert:
    import torch  # only here: workers that use another expert do not need it

    if path.suffix == ".zip":  # stable-baselines3's SAC; its other members hold pickles and stay unread
        with zipfile.ZipFile(path) as archive, archive.open("policy.pth") as member:
            weights = torch.load(member, map_location="cpu", weights_only=True)
        names = ("actor.latent_pi.0", "actor.latent_pi.2", "actor.mu")
        act = functools.partial(network, mean=np.float32(0), std=np.float32(1), clip=np.inf, squash=True)
    else:
        weights = torch.load(path, map_location="cpu", weights_only=True)
        names = ("actor_mean.0", "actor_mean.2", "actor_mean.4")
        mean, std = weights["obs_rms.mean"].numpy(), np.sqrt(weights["obs_rms.var"].numpy() + np.float32(1e-8))
        act = functools.partial(network, mean=mean, std=std, activation=np.tanh)
    layers = [
        (np.ascontiguousarray(weights[f"{name}.weight"].numpy().T), weights[f"{name}.bias"].numpy()) for name in names
    ]
    return functools.partial(act, layers=layers)


def scripted(state: np.ndarray, policy: Any) -> np.ndarray:
    """A scripted policy of Meta-World. Its commands are clipped to [-1, 1], as the environment does."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", message="Constant")  # that it commands more than 1
        actions = [policy.get_action(row.copy()) for row in np.atleast_2d(state)]  # some write into it
    return np.clip(actions, -1, 1).astype(np.float32).reshape(*state.shape[:-1], -1)


class RandomPlay:
    """Moves Meta-World's hand from one random point to the next, and opens or closes its gripper at random times."""

    LOW, HIGH = (-0.35, 0.35, 0.0), (0.35, 0.95, 0.48)  # m: beyond all tasks' poses, since a move seldom gets there

    def __init__(self) -> None:
        self.reset(0)

    def reset(self, seed: int) -> None:
        self.rng = np.random.default_rng([seed, 0x91A7])
        self.move_steps = self.grip_steps = 0
        self.grip = self.rng.choice([-1, 1])

    def __call__(self, state: np.ndarray) -> np.ndarray:
        if not self.move_steps:
            self.target = self.rng.uniform(self.LOW, self.HIGH)
            self.gain = self.rng.uniform(2, 20)
            self.move_steps = int(self.rng.integers(10, 46))
        if not self.grip_steps:
            self.grip = -self.grip
            self.grip_steps = int(self.rng.integers(20, 71))
        self.move_steps -= 1
        self.grip_steps -= 1
        return np.append(self.gain * (self.target - state[:3]), self.grip).clip(-1, 1).astype(np.float32)


def relu(x: np.ndarray) -> np.ndarray:
    return np.maximum(x, 0.0)


def network(
    state: np.ndarray,
    *,
    mean: np.ndarray,
    std: np.ndarray,
    layers: list[tuple[np.ndarray, np.ndarray]],
    clip: float = 10.0,
    activation: Callable[[np.ndarray], np.ndarray] = relu,
    squash: bool = False,
) -> np.ndarray:
    """Sees (state - mean) / std, clipped to +-`clip`; `layers` are weight (I, O) and bias (O,) of each linear layer;
    with `squash` the last one goes through tanh."""
    x = np.clip((np.atleast_2d(state) - mean) / std, -clip, clip)
    for weight, bias in layers[:-1]:
        x = activation(linear(x, weight, bias))
    x = linear(x, *layers[-1])
    if squash:
        x = np.tanh(x)
    return x if state.ndim == 2 else x[0]


def linear(x: np.ndarray, weight: np.ndarray, bias: np.ndarray) -> np.ndarray:
    """x (B, I), weight (I, O), bias (O,) to (B, O). Sums over I by halving, in an order that B cannot change."""
    result = np.empty((len(x), weight.shape[1]), np.float32)
    step = max(1, CHUNK_ELEMENTS // weight.size)
    for start in range(0, len(x), step):
        terms = x[start : start + step, :, None] * weight  # (b, I, O)
        size = terms.shape[1]
        while size > 1:
            half = (size + 1) // 2
            terms[:, : size - half] += terms[:, half:size]
            size = half
        result[start : start + step] = terms[:, 0] + bias
    return result
