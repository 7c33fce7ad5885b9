"""Infer an action for every transition of a dataset from a few labelled ones, and store them under a name.

    python -m robots.label_actions --env push --mask-source sam --num-episodes 10 --name ten
    python -m robots.keypoint_policy --env push --mask-source sam --actions ten
    python -m robots.label_actions --env mine --mask-source sam --export inferred   # a CSV file per recording
    python -m robots.label_actions --env mine --mask-source sam --labels-from data/play   # needs no labelled episode

Kernel ridge regression maps the agent's motion around a frame to its action. The motion is read from a code of the
masked agent, which assumes a fixed camera: rigid parts that learn from all videos to redraw it, and principal
components of the blurred frame. With --latents it is read from a trained run's latent actions. Cross-validation over
the labelled episodes chooses blur, offsets and ridge penalty.

Recordings are first aligned with one scene, in geometry and color. Those for which that fails get a warning.
"""

from __future__ import annotations

import hashlib
import itertools
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import scipy.linalg
import scipy.ndimage
import torch
from sklearn.decomposition import PCA
from sklearn.kernel_approximation import Nystroem
from sklearn.model_selection import GroupKFold

from common import action_columns, action_files
from common.arguments import parse_flags, validate_args
from common.cli import UserError, atomic_path, read_json, write_json
from common.data import Dataset, open_split
from common.device import get_device
from common.evaluation import outputs
from common.intervals import mean_interval
from lamtools.importers.sources import export
from lamtools.recordings import aligned
from lamtools.recordings.action_figure import draw_actions
from lamtools.recordings.column_probe import USELESS
from lamtools.recordings.sources import escaped
from robots import action_offset, borrowed, coverage, labels, learned_code, pose
from robots.labels import FOLDS, choose_labelled, nmse, snap
from trained.control import dataset_meta
from trained.loading import load_run

# What cross-validation chooses from.
BLURS = (1 / 4, 1 / 8, 1 / 16, 1 / 32)  # standard deviation, as a share of the frame's width
OFFSETS = ((1,), (-1, 1, 2), (-2, 1, 2, 4), (-4, 2, 4, 8), (-8, -4, -2, 2, 4, 6, 8, 12))  # frames, relative to t
PENALTIES = (0.001, 0.01, 0.1, 1.0)
TOLERANCE = 1.05  # of the best error, within which the fewest offsets are taken

SMOOTHING = 4  # steps: errors that last about this long count fully, and faster ones by FAST_WEIGHT
FAST_WEIGHT = 0.3
RBF_WEIGHT = 0.3  # beside the linear kernel, which extrapolates to motions that no labelled episode has

FAR = 1.5  # a recording's distance from the labelled poses, relative to that in the cross-validation

CODE_DIM = 48
LATENT_DIM = 128  # principal components of z; motion has little variance beside the pose
LANDMARKS = 384  # of the Nystroem approximation of the RBF kernel
MAX_SAMPLES = 3000  # for principal components, and for cross-validation
STRETCH = 50  # consecutive labels, by which cross-validation samples them
CHUNK = 8192  # transitions whose features are computed at once

Codes = dict[float | None, np.ndarray]  # by blur, None for latent actions: a row for each frame of a split


@dataclass
class Args:
    env: str = "push"
    """task, or name of a dataset that import_data.py made"""
    name: str = "inferred"
    """name of the actions, for --actions of keypoint_policy.py"""
    num_labels: int | None = None
    """labelled transitions, drawn by whole episodes as in the method scripts; None: all"""
    num_episodes: int | None = None
    """labelled episodes, instead of --num-labels; with --labels-from it may be 0"""
    labels_from: tuple[Path, ...] = ()
    """folders of other datasets of the same robot and camera, such as play, whose labels are used but not cloned"""
    code_updates: int = learned_code.UPDATES
    """updates of the learned code; the default takes about two core-minutes"""
    seed: int = 1
    """seed of the choice of labels, and of the learned code"""
    latents: Path | None = None
    """folder of a run that has finished stage 1: decode its latent actions instead of the learned code"""
    script: Path | None = None
    """file that defines the networks of --latents; None: the project's, or your own that the run has recorded"""
    mask_source: str | None = None
    """gt: the simulator's masks; sam or others: of make_masks.py; None: those of --latents, or gt"""
    export: Path | None = None
    """folder for a CSV file of each recording's actions, in the source's units"""
    align: bool = True
    """recordings: undo small moves of the camera and changes of the light"""
    distractors: bool = True
    """read the distractor render; --no-distractors takes the clean one, as does --latents of a run on that"""
    data_dir: Path = Path("data")
    """folder of the datasets"""
    device: str = "auto"
    """cuda, cuda:N or cpu; auto takes the GPU if there is one"""

    quick = False  # not a flag, but common/ reads it


def learned_coder(args: Args, joined: borrowed.Joined, device: torch.device) -> Callable[[Dataset], Codes]:
    """A function from a split to its learned codes, one for each blur of the pose code in them."""
    pose_code = pose.PoseCode(joined, BLURS, CODE_DIM, device)
    code = learned_code.LearnedCode(joined, pose_code, joined.borrowed, args.seed, args.code_updates)
    return lambda dataset: dict(zip(BLURS, code(dataset)))


def latent_coder(encode: Callable[[Dataset, np.ndarray], np.ndarray], train_set: Dataset) -> Callable[[Dataset], Codes]:
    """A function from a split to the principal components of its latent actions."""
    sample = encode(train_set, train_set.some(MAX_SAMPLES))
    pca = PCA(min(LATENT_DIM, *sample.shape), random_state=0).fit(sample)

    def codes(dataset: Dataset) -> Codes:
        code = np.empty((dataset.shard_start[-1], pca.n_components_), np.float32)
        for t in chunks(dataset.transitions):
            code[t] = pca.transform(encode(dataset, t))
        last = dataset.episode_start[1:] - 1
        code[last] = code[last - 1]  # an episode's last frame has no latent action
        return {None: code}

    return codes


def chunks(t: np.ndarray) -> list[np.ndarray]:
    return np.array_split(t, -(-len(t) // CHUNK))


def consecutive(rows: np.ndarray, groups: np.ndarray) -> list[np.ndarray]:
    """Splits rows wherever their group changes."""
    return np.split(rows, np.flatnonzero(np.diff(groups)) + 1)


class Features:
    """Features of transitions in which ridge regression has a linear plus an RBF kernel.

    They hold the code at t and, at each offset, the code's velocity or the latent action.
    """

    def __init__(
        self, dataset: Dataset, codes: Codes, labelled: np.ndarray, blur: float | None, offsets: tuple[int, ...]
    ) -> None:
        self.blur = blur
        self.offsets = offsets
        blocks = self.blocks(dataset, codes, labelled)
        norms = np.sqrt(np.square(blocks).sum(2).mean(0)) + 1e-9
        # The motion has norm 1, whatever the number of offsets, and the present code counts less.
        weights = np.array([0.4] + [len(offsets) ** -0.5] * len(offsets))
        self.scale = (weights / norms)[:, None]
        self.rbf = Nystroem(gamma=0.5, n_components=min(LANDMARKS, len(labelled)), random_state=0)
        self.rbf.fit((blocks * self.scale).reshape(len(labelled), -1))

    def blocks(self, dataset: Dataset, codes: Codes, t: np.ndarray) -> np.ndarray:
        """(N, 1 + offsets, code_dim). Offsets stop at the episode's ends."""
        code = codes[self.blur]
        others = dataset.around(t, self.offsets)
        motion = code[others]
        if self.blur is not None:
            steps = np.abs(others - t[:, None]).clip(min=1).astype(np.float32)
            motion = (motion - code[t, None]) / steps[..., None]
        return np.concatenate([code[t, None], motion], axis=1)

    def __call__(self, dataset: Dataset, codes: Codes, t: np.ndarray) -> np.ndarray:
        x = (self.blocks(dataset, codes, t) * self.scale).reshape(len(t), -1)
        return np.hstack([x, RBF_WEIGHT * self.rbf.transform(x), np.full((len(t), 1), 10.0)])  # a nearly free bias


def emphasize_slow(rows: np.ndarray) -> np.ndarray:
    """Damps what changes quickly from one transition to the next.

    Noise in the features shrinks a regression's output. A policy averages the noise of its labels away, but not this
    shrinkage. The noise is fast, so features and actions that are filtered alike give a fit with less of it.
    """
    slow = scipy.ndimage.gaussian_filter1d(rows, SMOOTHING, axis=0)
    return slow + FAST_WEIGHT * (rows - slow)


def ridge(gram: np.ndarray, moments: np.ndarray, penalty: float) -> np.ndarray:
    """The weights of ridge regression from X'X and X'Y. These are sums, so they need not hold all labels at once."""
    return scipy.linalg.cho_solve(scipy.linalg.cho_factor(gram + penalty * np.eye(len(gram))), moments)


def column_errors(train_set: Dataset, predicted: np.ndarray, true: np.ndarray) -> dict[str, dict[str, Any]]:
    """Each column's error in the source's units, beside that of the mean action."""
    columns = action_columns.from_meta(train_set.meta)
    truth = action_columns.decode(columns, true)
    errors: dict[str, dict[str, Any]] = {}
    for column, place in zip(columns, action_columns.dimensions(columns)):
        is_discrete = column.kind in ("switch", "category")
        errors[column.name] = {"measure": "share wrong" if is_discrete else "RMSE"}
        for name, guess in {"inferred": predicted, "mean action": true.mean(0, keepdims=True)}.items():
            errors[column.name][name] = column_error(column, column.decode(guess[:, place]), truth[column.name])
    return errors


def column_error(column: action_columns.Column, guess: np.ndarray, true: np.ndarray) -> float:
    if column.kind in ("switch", "category"):
        return float(np.mean(guess != true))
    error = guess - true
    if column.kind == "angle":
        turn = column.high - column.low
        error = (error + turn / 2) % turn - turn / 2
    return float(np.sqrt(np.square(error).mean()))


def cross_validation_folds(train_set: Dataset, labelled: np.ndarray) -> tuple[np.ndarray, list[np.ndarray]]:
    """The group of each labelled transition, which is its episode, and the rows that each fold holds out."""
    groups = train_set.episode_of(labelled)
    if groups[0] == groups[-1]:  # a single episode is cut into parts
        groups = np.arange(len(labelled)) * FOLDS // len(labelled)
    return groups, [held_out for _, held_out in GroupKFold(min(FOLDS, len(set(groups)))).split(labelled, groups=groups)]


def cross_validate(train_set: Dataset, codes: Codes, labelled: np.ndarray) -> tuple[Features, float, np.ndarray]:
    """The best features and ridge penalty, and their predictions for labelled transitions that the fit did not see."""
    actions = train_set.rows["action"][labelled]
    groups, folds = cross_validation_folds(train_set, labelled)

    def filtered(rows: np.ndarray) -> np.ndarray:
        return np.concatenate([emphasize_slow(part) for part in consecutive(rows, groups)])

    slow_actions = filtered(actions)
    candidates = []
    for blur, offsets in itertools.product(codes, OFFSETS):
        features = Features(train_set, codes, labelled, blur, offsets)
        x = features(train_set, codes, labelled)
        slow_x = filtered(x)
        gram, moments = slow_x.T @ slow_x, slow_x.T @ slow_actions
        predicted = {penalty: np.empty_like(actions) for penalty in PENALTIES}
        for fold in folds:
            held_out = slow_x[fold]
            without = gram - held_out.T @ held_out, moments - held_out.T @ slow_actions[fold]
            for penalty in PENALTIES:
                predicted[penalty][fold] = (x[fold] @ ridge(*without, penalty)).clip(-1, 1)
        candidates += [(features, penalty, predicted[penalty]) for penalty in PENALTIES]
    errors = [np.square(filtered(predicted - actions)).mean() for _, _, predicted in candidates]
    good = [candidates[number] for number in np.argsort(errors) if errors[number] <= TOLERANCE * min(errors)]
    return min(good, key=lambda candidate: len(candidate[0].offsets))


def fit_decoder(dataset: Dataset, codes: Codes, labelled: np.ndarray, features: Features, penalty: float) -> np.ndarray:
    """The ridge weights from all labels."""
    gram = moments = np.zeros(())
    for episode in consecutive(labelled, dataset.episode_of(labelled)):
        for t in chunks(episode):
            x = emphasize_slow(features(dataset, codes, t))
            gram = gram + x.T @ x
            moments = moments + x.T @ emphasize_slow(dataset.rows["action"][t])
    return ridge(gram, moments, penalty)


def nmse_interval(errors: np.ndarray, groups: np.ndarray, variance: float) -> list[float] | None:
    """The 95% interval of the NMSE of errors (N, A). Those within a group depend on each other, so groups count."""
    if not variance:
        return None
    sums = [part.sum() for part in consecutive(np.square(errors).mean(1), groups)]
    interval = mean_interval([total * len(sums) / len(errors) / variance for total in sums])
    return interval and [max(interval[0], 0), interval[1]]


def write_coverage(path: Path, table: pd.DataFrame) -> list[str]:
    """Saves a table of `coverage.table`, and returns what to print of it."""
    with atomic_path(path) as temporary:
        table.rename(index=escaped).to_csv(temporary, float_format="%.2f")
    if table.empty:
        return []
    far = (table.distance > FAR).sum()
    lines = [f"Labels would help most for {', '.join(table.label_next.dropna().sort_values().index)} ({path.name})"]
    if far:
        prefix = "warning: " if 2 * far > len(table) else ""
        lines.append(
            f"{prefix}{far:,} of {len(table):,} recordings lie over {FAR} times as far from the labelled poses as "
            "those of the cross-validation. Expect larger errors there"
        )
    return lines


def stretches_of(labelled: np.ndarray, max_samples: int) -> np.ndarray:
    """About so many of these transitions at most, in evenly spaced stretches."""
    stretches = np.split(labelled, range(STRETCH, len(labelled), STRETCH))
    return np.concatenate(stretches[:: max(1, -(-len(labelled) // max_samples))])


def held_out_errors(test_set: Dataset, inferred: np.ndarray, labels_used: np.ndarray) -> dict[str, Any]:
    """The NMSE of a split's inferred actions, and of the mean of the labels (N, A), relative to their variance."""
    true = test_set.rows["action"][test_set.transitions]
    variance = labels_used.var(0, dtype=np.float64).mean()
    return {
        "test_episodes": len(test_set.labelled_episodes),
        "test_nmse": nmse(inferred, true, variance),
        "mean_action_test_nmse": nmse(labels_used.mean(0), true, variance),
    }


def label(
    args: Args,
    train_set: Dataset,
    test_set: Dataset,
    coder: Callable[[Dataset], Codes],
    labelled: np.ndarray,
    others: Sequence[Dataset] = (),
) -> dict[str, Any]:
    """Fits the decoder and stores the actions of both splits. Returns its settings and errors.

    others: splits of `borrowed.open_all`, all of whose labels are used beside the transitions `labelled`.
    """
    joined = borrowed.Joined(train_set, others)
    known = np.concatenate([labelled, joined.borrowed])
    codes = coder(joined)
    sources = [t for t in (labelled, joined.borrowed) if len(t)]
    sample = np.concatenate([stretches_of(t, MAX_SAMPLES // len(sources)) for t in sources])
    features, penalty, predicted = cross_validate(joined, codes, sample)
    actions = joined.rows["action"]
    switches = labels.switches(joined, actions[known])
    predicted = snap(predicted, switches)
    weights = fit_decoder(joined, codes, known, features, penalty)

    def infer(dataset: Dataset, codes: Codes) -> np.ndarray:
        inferred = [features(dataset, codes, t) @ weights for t in chunks(dataset.transitions)]
        return snap(np.concatenate(inferred).clip(-1, 1), switches)

    labels.write(train_set, args.name, infer(train_set, codes), labelled)
    inferred = infer(test_set, coder(test_set))
    labels.write(test_set, args.name, inferred, labelled[:0])

    # Errors are those on the dataset's own labels, if it has any. Borrowed ones may exceed its range.
    path = action_files.settings_path(train_set, args.name)
    groups, folds = cross_validation_folds(joined, sample)
    is_reported = np.isin(sample, sources[0])
    reported, predicted = sample[is_reported], predicted[is_reported]
    true, used = actions[reported].clip(-1, 1), actions[sources[0]].clip(-1, 1)
    variance = used.var(0, dtype=np.float64).mean()
    draw_actions(path.with_suffix(".png"), joined, reported, predicted)
    notes = aligned.describe([train_set, test_set, *others])
    borrowed_by_dataset = np.split(joined.borrowed, np.searchsorted(joined.borrowed, joined.shard_start[2:-1]))
    for other, t in zip(others, borrowed_by_dataset) if len(labelled) else ():
        alone = fit_decoder(joined, codes, stretches_of(t, MAX_SAMPLES), features, penalty)
        notes += borrowed.disagreements(train_set, other, features(joined, codes, reported) @ alone, true)
    if features.blur is not None:  # latent actions tell no pose
        code = codes[features.blur]
        for t in sources:
            notes.append(action_offset.describe(joined, code, t) + ("" if t is labelled else " (borrowed labels)"))
        distances = coverage.table(train_set, code, labelled, code[sample], folds)
        notes += write_coverage(path.with_suffix(".coverage.csv"), distances)
    if not len(labelled):
        notes.append("The cross-validated errors are those on the borrowed labels. On this dataset, expect larger ones")
    return {
        "labels": len(labelled),
        "episodes": len(np.unique(train_set.episode_of(labelled))),
        "borrowed_labels": len(joined.borrowed) or None,
        "blur": features.blur,
        "offsets": features.offsets,
        "penalty": penalty,
        "cross_validation_nmse": nmse(predicted, true, variance),
        "cross_validation_nmse_ci95": nmse_interval(predicted - true, groups[is_reported], variance),
        **held_out_errors(test_set, inferred, used),
        "columns": column_errors(joined, predicted, true),
        "notes": notes,
    }


def report(path: Path) -> None:
    """Prints what `label` returned."""
    quality = read_json(path)
    errors = pd.DataFrame(quality.pop("columns")).T.infer_objects()
    notes = quality.pop("notes", [])
    is_useless = (errors["mean action"] > 0) & (errors["inferred"] > USELESS * errors["mean action"])
    if is_useless.any():
        notes.append(f"warning: the inferred {', '.join(errors.index[is_useless])} are no better than the mean action")
    if (baseline := quality.get("mean_action_test_nmse")) and quality["test_nmse"] > USELESS**2 * baseline:
        notes.append("warning: on the test split, the inferred actions are no better than the mean action")
    for name, value in quality.items():
        if name.endswith("nmse"):
            quality[name] = "not measured" if value is None else f"{value:.3f}"
    if interval := quality.pop("cross_validation_nmse_ci95", None):
        quality["cross_validation_nmse"] += f" (95% CI {interval[0]:.3f} to {interval[1]:.3f})"
    print(", ".join(f"{name} {value}" for name, value in quality.items() if value is not None))
    print(f"Errors on labelled transitions that the fit did not see:\n{errors.to_string(float_format='%.3g')}")
    for note in notes:
        print(note)


def main(args: Args) -> None:
    validate_args(args)
    device = get_device(args.device)
    fields = ["frames", "masks"]
    source = None
    if args.latents:
        script, run_args, model, size = load_run(args.latents, args.device, args.script)
        torch.nn.utils.convert_conv2d_weight_memory_format(model.to(device), torch.channels_last)
        fields = script.FIELDS
        source = hashlib.sha256((args.latents / "lam.pt").read_bytes()).hexdigest()
        is_rendered = dataset_meta(args.latents)["renders"] != ["video"]
        if is_rendered and args.distractors and not run_args.distractors:
            print(f"Reading the clean render, on which {args.latents} was trained")
            args = replace(args, distractors=False)
    args = replace(args, mask_source=args.mask_source or (run_args.mask_source if args.latents else "gt"))
    train_set = open_split(args, "train", fields)
    test_set = open_split(args, "test", fields)
    if args.latents and size != train_set.image_size:
        raise UserError(f"{train_set.folder} has frames of {train_set.image_size} pixels, {args.latents} of {size}")
    has_actions = bool(train_set.meta["action_dim"])
    others = borrowed.open_all(args.labels_from, train_set, needs_masks="masks" in fields)
    lent = sum(len(other.labelled_transitions) for other in others)
    labelled = choose_labelled(args, train_set, lent)
    path = action_files.settings_path(train_set, args.name).with_suffix(".quality.json")
    files = [path, *action_files.files(train_set, args.name), *action_files.files(test_set, args.name)]
    is_complete = all(file.exists() for file in files)

    settings = {name: asdict(args)[name] for name in ("seed", "mask_source", "distractors")}
    settings |= {name: value for name, value in train_set.meta.items() if name.endswith(" masks")}
    # Stored actions lack the settings that have their defaults. Those of the pose code alone name no code.
    settings |= {} if args.align else {"align": False}
    if not args.latents and (not is_complete or "code" in action_files.recorded_settings(train_set, args.name)):
        settings |= {"code": "learned", "code_updates": args.code_updates}
    settings |= {"labels_from": [f"{one.env}, checksum {borrowed.checksum(one)}" for one in others]} if others else {}
    if not has_actions:
        settings["columns"] = action_columns.to_meta(action_columns.from_meta(train_set.meta))
        action_files.adopt_columns(test_set, settings["columns"])
    labels.claim(train_set, args.name, settings | {"num_labels": len(labelled), "latents_sha256": source})

    def latent_actions(dataset: Dataset, t: np.ndarray) -> np.ndarray:
        # Some methods compare frames that lie further apart.
        dataset.offset = max(getattr(run_args, "offset", 1), getattr(run_args, "decoder_offset", 1))
        return outputs(partial(script.encode, model, args=run_args), dataset, fields, t, device).numpy()

    if not is_complete:
        path.unlink(missing_ok=True)
        means = "latent actions" if args.latents else "the learned code"
        print(
            f"{train_set.folder.parent}: inferring actions from {len(labelled) + lent:,} labels by {means}", flush=True
        )
        if args.align:
            train_set, test_set = aligned.align(train_set, test_set)
        if isinstance(train_set, aligned.Aligned):
            others = [borrowed.align(other, train_set.scene) for other in others]
        joined = borrowed.Joined(train_set, others)
        coder = latent_coder(latent_actions, joined) if args.latents else learned_coder(args, joined, device)
        write_json(path, label(args, train_set, test_set, coder, labelled, others))
    report(path)
    if args.latents and (seen := getattr(run_args, "lam_labels", 0)):
        print(
            f"warning: {args.latents} saw up to {seen:,} true actions in stage 1. They come on top of these "
            f"{len(labelled):,} labels, and may include those on which the errors above are cross-validated"
        )
    print(f"Look at {action_files.settings_path(train_set, args.name).with_suffix('.png')}")
    if args.export:
        export(args.export, [train_set, test_set], args.name)


if __name__ == "__main__":
    main(parse_flags(Args, sys.argv[1:], __doc__))
