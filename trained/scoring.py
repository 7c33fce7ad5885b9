"""Scores a model that none of our scripts trained, and records the result as a run's folder. See docs/api.md."""

from __future__ import annotations

import contextlib
import gc
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from common import evaluation
from common.arguments import PRESETS, expand_home, validate_args
from common.cli import UserError
from common.data import NO_LABELS, Batch, Dataset
from common.device import choose_device, seed_generators
from common.installation import SCRIPTS, import_file
from common.limits import COUNT_OR_ZERO, TRAINING_RANGES, check_name, check_number
from common.masks import unpack_masks
from common.run import format_metrics, origin, without_nan
from common.run.closing import nmse_warning
from common.run.folder import shorten
from common.run.inputs import data_digests
from common.run.settings import difference
from common.tasks import TASKS, needs_paper_episodes
from trained import probes
from trained.probe_data import BRANCHES, PAPER_EPISODES, Kind, make_splits
from trained.score_folder import SETTING, ScoreFolder, program_digest

FLAGS: tuple[str, ...] = ("quick", "laptop", "variant", "probe_size", "eval_episodes", "eval_steps", "eval_envs")
FLAGS += ("clips_dir", "env_module")
RECORDED = ("env", "seed", "distractors", "mask_source", "quick", "laptop", "probe_size", "eval_episodes", "eval_steps")
READERS = ("__getitem__", "__getitems__", "read_items", "batch", "read", "windows")  # what makes a Dataset's items


def require_stored_items(dataset: Dataset) -> None:
    """UserError if a dataset changes its items. Scores come from other splits, composed frames and simulators."""
    kind = type(dataset)
    if own := [name for name in READERS if getattr(kind, name, None) is not getattr(Dataset, name)]:
        raise UserError(
            f"Scorer cannot apply {kind.__name__}.{own[0]} to the frames that it scores. Give it a plain Dataset, "
            "and prepare the stored frames for your model in `encode` and `act`."
        )


@contextlib.contextmanager
def evaluation_mode() -> Iterator[None]:
    """Within it no network of the process is in training mode. A function does not tell which ones it uses."""
    modules = (each for each in gc.get_objects() if issubclass(type(each), nn.Module))
    training = [module for module in modules if getattr(module, "training", False)]
    for module in training:
        module.training = False
    try:
        yield
    finally:
        for module in training:
            module.training = True


class Scorer:
    """Measures a model as our methods are measured on a dataset, and records it in runs/NAME/ENV/VARIANT/seedSEED.

    name: of the row in tables; None records nothing.
    dataset: the one that the model trains on. It gives the task, the render, the masks and the form of a batch.
    seed: the model's training seed. The transitions and episodes that score it are the same for all seeds.
    device: where the model's inputs are put.
    settings: the model's own, such as {"lr": 3e-4}. Scores with different ones get their own folders and rows.
    overwrite: whether a score replaces another that the folder has. A new NMSE then removes the earlier policies.
    flags: values for `FLAGS`. By default they are those of masklam.py, with the preset that made the dataset.
    """

    def __init__(
        self,
        name: str | None,
        dataset: Dataset,
        *,
        seed: int = 1,
        device: str | torch.device = "cpu",
        runs_dir: str | Path = "runs",
        settings: Mapping[str, Any] | None = None,
        overwrite: bool = False,
        **flags: Any,
    ) -> None:
        if unknown := flags.keys() - {*FLAGS}:
            raise UserError(
                f"Scorer has no setting {min(unknown)}, only {', '.join(FLAGS)}; your model's go in settings="
            )
        require_stored_items(dataset)
        self.dataset, self.device = dataset, choose_device(str(device))
        self.fields: list[str] = [name for name in ("frames", "masks", "state") if name in dataset.fields]
        data_dir = dataset.folder.parents[1]
        self.train_set, self.test_set = (self.reopened(data_dir, dataset.env, split) for split in ("train", "test"))
        self.train_set.offset = self.test_set.offset = dataset.offset

        chosen = flags if any(map(flags.get, PRESETS)) else dataset.meta | flags
        presets = [bool(chosen.get(preset)) for preset in PRESETS]
        if all(presets):
            raise UserError("quick and laptop are two presets; give one of them")
        default = import_file(SCRIPTS["masklam"]).defaults(dataset.env, *presets, argv=["--data-dir", str(data_dir)])
        flags |= {"distractors": dataset.render != "clean", "mask_source": dataset.mask_source}
        self.args = replace(default, seed=seed, data_dir=data_dir, **flags)
        validate_args(self.args)
        self.label = difference(self.args, default)
        if dataset.meta.get("starter"):  # as in the names of our runs
            self.label = "starter" if self.label == "default" else f"starter_{self.label}"

        self.folder = None
        if name is not None:
            self.folder = self.open_folder(name, Path(expand_home(runs_dir)), settings or {}, overwrite)
            self.code = program_digest()

    def reopened(self, data_dir: Path, env: str, split: str, mask_source: str | None = None) -> Dataset:
        """A split with the render, masks, history and state that the model's dataset has."""
        own, fields = self.dataset, [name for name in self.fields if name == "state"]
        masks = mask_source or own.mask_source
        return Dataset(data_dir, env, split, fields=fields, history=own.history, render=own.render, mask_source=masks)

    def open_folder(self, name: str, runs_dir: Path, settings: Mapping[str, Any], overwrite: bool) -> ScoreFolder:
        """The folder of the scores. Without a variant it is named after the flags and the model's settings."""
        if not isinstance(settings, Mapping):
            raise UserError(f"settings must be a dict, such as vars(args), not a {type(settings).__name__}")
        own = {str(key): value for key, value in settings.items() if key != "seed"}
        parts = [f"{key}={own[key]}".replace("/", "-") for key in sorted(own)]
        variant = self.args.variant or shorten("_".join([self.label, *parts]))
        check_name("name", name)
        check_name("variant", variant)
        if "/" in name:
            raise UserError(f"name {name!r}: it names a single folder, so it cannot have a slash")
        stored = {key: getattr(self.args, key) for key in RECORDED}
        args = stored | {"variant": self.args.variant, "data_dir": self.args.data_dir}
        stored |= {SETTING + key: value for key, value in own.items()}
        stored |= {f"data.{key}": value for key, value in self.train_set.meta.items()}
        header = {"script": name, "difference": self.label, "args": args, "digests": data_digests(self.train_set)}
        return ScoreFolder(
            runs_dir / name / self.dataset.env / variant / f"seed{self.args.seed}", header, stored, overwrite
        )

    def record(self, key: str, stage: str, metrics: dict[str, Any]) -> dict[str, Any]:
        """Prints metrics, and records them under a key of result.json."""
        metrics = without_nan(metrics)
        print(f"{key}: {format_metrics(metrics)}", flush=True)
        if warning := nmse_warning(metrics):
            print(f"warning: {warning}", flush=True)
        if self.folder:
            self.folder.record(key, stage, metrics, origin(Path(__file__), self.device) | {"code": self.code})
        return metrics

    @contextlib.contextmanager
    def scoring(self) -> Iterator[None]:
        """Scoring seeds torch and needs evaluation mode. The caller may train on afterwards, so both are restored."""
        with torch.random.fork_rng([self.device] if self.device.type == "cuda" else []), evaluation_mode():
            yield

    def call(self, function: Callable[[Any], Any], inputs: Any) -> Tensor:
        """Calls the user's function without the bfloat16 autocast in which our own networks run on a GPU."""
        with torch.autocast("cuda" if self.device.type == "cuda" else "cpu", enabled=False):
            return torch.as_tensor(function(inputs))

    def rendered(self, kind: Kind, count: int) -> list[Dataset]:
        """The splits of a probe that renders its own data; none if it is skipped, or no built-in expert can play."""
        if not count or self.dataset.render == "video" or self.dataset.env not in TASKS:
            return []
        masks = self.dataset.mask_source if "masks" in self.fields else "gt"
        splits = make_splits(kind, self.test_set, masks, count, self.args.clips_dir, self.device)
        return [self.reopened(each.folder.parents[1], each.env, each.split, each.mask_source) for each in splits]

    def score_latents(
        self, encode: Callable[[Batch], Any], branches: int = 2000, paper_episodes: int = 0
    ) -> dict[str, Any]:
        """The linear probe and its controls. encode: a batch without actions and rewards to z (B, d_z).

        branches: the samples of the counterfactual probe; 0 skips it, and recordings have none.
        paper_episodes: the episodes of `nmse_paper_episodes`, of which our records have 400; as in evaluate.py.
        """
        check_number("paper_episodes", paper_episodes, COUNT_OR_ZERO, is_whole=True)
        check_number("branches", branches, COUNT_OR_ZERO, is_whole=True)

        def encode_stored(stored: Batch) -> Tensor:
            batch = {name: stored[name] for name in self.fields}
            if "masks" in batch:
                batch["masks"] = unpack_masks(batch["masks"], self.dataset.image_size)[:, :, 0] > 0
            if self.dataset.max_offset > 1 and batch["frames"].shape[1] == self.dataset.history + 1:  # k is 1
                for name in batch.keys() - {"state"}:
                    batch[name] = torch.cat([batch[name], batch[name][:, 1:]], dim=1)
            z = self.call(encode, {name: tensor.clone() for name, tensor in (batch | {"k": stored["k"]}).items()})
            if z.ndim != 2 or len(z) != len(stored["k"]):
                raise UserError(f"encode must return the shape ({len(stored['k'])}, d_z), not {tuple(z.shape)}")
            return z

        with self.scoring():
            branched = self.rendered(BRANCHES, branches)
            splits = self.train_set, self.test_set
            metrics = evaluation.probe(encode_stored, *splits, self.fields, self.device, most=10 * self.args.probe_size)
            is_needed = needs_paper_episodes(self.dataset.env, self.dataset.meta)
            if excerpts := self.rendered(PAPER_EPISODES, paper_episodes if is_needed else 0):
                k = self.dataset.offset
                metrics |= probes.paper_episodes_probe(encode_stored, self.fields, self.device, excerpts, k)
            if branched:
                offset = max(self.dataset.offset, self.dataset.max_offset)
                metrics |= probes.counterfactual_probes(encode_stored, self.fields, self.device, branched, offset)
        return self.record("trained", "lam", metrics)

    def score_files(self, folder: str | Path) -> dict[str, Any]:
        """The linear probe of the latent actions in a folder's train.npz and test.npz, as export_latents.py writes."""
        if not len(self.test_set.labelled_episodes):
            raise UserError(f"{self.test_set.folder} cannot score latent actions: {NO_LABELS}")

        def latents(split: Dataset, t: np.ndarray) -> Tensor:
            z = read_latents(Path(expand_home(folder), f"{split.split}.npz"), split)
            return torch.from_numpy(z[np.searchsorted(split.transitions, t)].astype(np.float64))

        splits = self.train_set, self.test_set
        x, y, x_test, y_test = evaluation.probe_samples(latents, splits, 10 * self.args.probe_size)
        if x.shape[1] != x_test.shape[1]:
            raise UserError(f"{folder}: z has {x.shape[1]} dimensions in train.npz, but {x_test.shape[1]} in test.npz")
        metrics = evaluation.nmse(x, y, x_test, y_test, evaluation.action_variance(self.train_set))
        return self.record("trained", "lam", metrics | evaluation.collapse(x))

    def score_policy(
        self,
        act: Callable[[Tensor], Any],
        num_labels: int,
        history: int | None = None,
        reset: Callable[[], Any] | None = None,
    ) -> dict[str, Any]:
        """Plays our evaluation episodes. act: the last frames, uint8 (B, history, H, W, 3), to actions (B, A).

        num_labels: how many true actions the policy was trained with.
        history: None is the dataset's.
        reset: for a policy with a state; it is called before each B episodes, which begin together.
        """
        history = self.dataset.history if history is None else history
        check_number("history", history, TRAINING_RANGES["history"], is_whole=True)
        check_number("num_labels", num_labels, COUNT_OR_ZERO, is_whole=True)
        if self.dataset.render != "video":
            evaluation.check_rollouts(self.test_set, self.args)
        elif reset:
            raise UserError(f"{self.test_set.folder} holds recordings, whose open-loop error needs a stateless policy")

        def checked(frames: Tensor) -> Tensor:
            actions = self.call(act, frames.clone())
            if actions.shape != (shape := (len(frames), self.test_set.meta["action_dim"])):
                raise UserError(f"act must return the shape {shape}, not {tuple(actions.shape)}")
            if actions.isnan().any():
                raise UserError("act has returned NaN")
            return actions.clamp(-1, 1)

        checked.history = int(history)  # type: ignore[attr-defined]
        with self.scoring():
            seed_generators(evaluation.SEED, self.device)  # for a policy that samples its actions
            metrics = evaluation.rollout(checked, self.test_set, self.args, self.device, reset=reset)
        return self.record(f"policy-{num_labels}", f"policy-{num_labels}", metrics)


def read_latents(path: Path, dataset: Dataset) -> np.ndarray:
    """The z (N, d_z) of a file. UserError unless it has a row for each transition of the split, in their order."""
    expected = dataset.positions(dataset.transitions)
    try:
        with open(path, "rb") as stream, np.lib.npyio.NpzFile(stream) as file:
            if missing := {"z", *expected} - {*file}:
                raise UserError(f"{path} lacks {' and '.join(sorted(missing))}; it needs z, episode and frame")
            arrays = {name: np.asarray(file[name]) for name in ("z", *expected, "action") if name in file}
    except (OSError, ValueError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise UserError(f"{path} does not open as an npz file ({error})") from error
    z = arrays["z"]
    if z.ndim != 2 or not z.shape[1] or z.dtype.kind not in "fiub":
        raise UserError(f"{path}: z must be numbers of the shape (transitions, dimensions), not {z.dtype} {z.shape}")
    if len(z) != len(dataset):
        raise UserError(f"{path} has {len(z):,} latent actions, but {dataset.folder} has {len(dataset):,} transitions")
    if not all(np.array_equal(arrays[name], column) for name, column in expected.items()):
        raise UserError(f"{path}: episode and frame are not those of {dataset.folder}; sort by episode, then by frame")
    true_actions = dataset.rows["action"][dataset.transitions]
    if not np.array_equal(arrays.get("action", true_actions), true_actions, equal_nan=True):
        raise UserError(f"{path} has other actions than {dataset.folder}, so it comes from another dataset")
    return z
