"""The command line of a script that has presets: it chooses the preset, the defaults and the dataset's folder."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from common.arguments import DATA_PRESETS, PRESETS, expand_home, given_fields, has_switch, parse_flags, value_of
from common.cli import UserError
from common.device import choose_device, machine, memory_gib, uses_bfloat16
from common.limits import check_name
from common.missing_data import has_runs, is_custom_dataset, is_own_dataset, preset_of, resolve_data_dir
from common.run.flags import StageFlags, print_grouped_help
from common.tasks import TASKS, is_meta_world

Args = TypeVar("Args")


def parse_command(
    defaults: Callable[..., Args],
    words: Sequence[str],
    description: str | None,
    gpu_gib: Mapping[str, float] | None = None,
) -> tuple[Args, Args]:
    """The checked arguments of a command line, and the defaults of its task and preset, after which a run is named.

    defaults: the script's `defaults(env, quick)`. It also gets `laptop`, `starter` and `argv` if it has them.
    gpu_gib: the GPU memory that the script needs without a preset, by suite. If it is given, a command without a
    preset runs --laptop on a CPU or a smaller GPU, and on a dataset of the user's expert the preset that made it.
    """
    parameters = inspect.signature(defaults).parameters
    flags = type(defaults("cheetah-run", False))  # the script's Args, in which a copy may have changed these four
    env, data_dir, runs_dir, device = (
        value_of(words, name, getattr(flags, name, "")) for name in ("env", "data_dir", "runs_dir", "device")
    )
    check_name("--env", env)
    presets = [name for name in DATA_PRESETS if name in parameters and has_switch(words, name)]
    if len(presets) > 1:
        raise UserError(f"--{presets[0]} and --{presets[1]} are two presets; give one of them")
    preset = presets[0] if presets else None

    given, wants_help = given_fields(words), bool({"-h", "--help"} & {*words})
    folder, runs_dir = Path(expand_home(data_dir), env), Path(expand_home(runs_dir or "runs"))
    is_chosen = "data_dir" in given or folder.parent != Path("data")
    reason, fallback = None, "laptop"
    if gpu_gib and not (preset or wants_help or "laptop" in given):
        is_own = is_own_dataset(folder)
        if is_own and (begun := preset_of(folder)) in PRESETS:  # nothing here can make a larger one
            reason, fallback = f"{folder} is a dataset of --{begun}", str(begun)
        elif (is_own or env in TASKS) and may_fall_back(
            folder, runs_dir, Path(inspect.getfile(defaults)).stem, is_chosen
        ):
            reason = why_too_small(device, gpu_gib["dmw" if is_meta_world(env) else "dcs"], "batch_size" in given)
    if reason:
        print(f"{reason}, so this runs --{fallback}", flush=True)
        preset = fallback

    dataset = preset or ("starter" if gpu_gib else None)
    if dataset and "laptop" in parameters and not wants_help and (reason or not is_chosen):
        if (own := resolve_data_dir(dataset, folder, runs_dir)) != folder.parent:
            print(f"{folder} is not the dataset of --{dataset}, so this takes --data-dir {own}", flush=True)
            words = [*words, "--data-dir", str(own)]

    if device == "cpu" and getattr(flags, "compile", False) and "compile" not in given:
        words = [*words, "--no-compile"]  # the default is for a GPU, and makes a CPU slower

    options = {name: name == preset for name in DATA_PRESETS} | {"argv": words}
    default = defaults(env, **{name: value for name, value in options.items() if name in parameters})
    if wants_help and isinstance(default, StageFlags):
        print_grouped_help(default, description)
    return parse_flags(default, words, description), default


def may_fall_back(folder: Path, runs_dir: Path, script: str, is_chosen: bool) -> bool:
    """Whether a script may take --laptop unasked. is_chosen: whether the user has named the dataset's folder."""
    if is_custom_dataset(folder) or (is_chosen and preset_of(folder) == "quick"):
        return False
    if has_runs("starter", folder, runs_dir, script):  # they resume with the paper's networks
        return has_runs("laptop", resolve_data_dir("laptop", folder, runs_dir) / folder.name, runs_dir, script)
    return True


def why_too_small(device_name: str, needed_gib: float, has_own_batch_size: bool) -> str | None:
    """Why a device does not suit the paper's networks, or None if it does."""
    device, networks = choose_device(device_name), "the paper's networks (--no-laptop)"
    if device.type == "cpu":
        return f"Without a GPU {networks} would take days"
    if device.type != "cuda" or has_own_batch_size:
        return None
    if not uses_bfloat16(device):
        return f"The {machine(device)} has no bfloat16, without which {networks} are slow and need more memory"
    if (memory := memory_gib(device)) < needed_gib:
        return f"The {machine(device)} has {memory:.1f} GiB, and {networks} need about {needed_gib:g}"
    return None
