"""Figures that need a run's weights and dataset: UMAP, predicted frames and Eigen-CAM."""

from __future__ import annotations

import textwrap
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pandas as pd
import torch
import torch.nn.functional as F
from matplotlib import pyplot as plt
from torch import Tensor, nn

from common import evaluation, pictures
from common.cli import UserError
from common.data import Dataset, open_split, ordered
from common.run import get_device
from trained.loading import load_run
from trained.own_data import require_own_data

Picture = Callable[[str, str], Path]  # adds a figure with this name and caption to a page, and returns its path


def models(
    runs: pd.DataFrame, data_dir: Path | None, device: str = "cpu"
) -> Iterator[tuple[str, Any, Any, nn.Module, Dataset]]:
    """The name of each run, its script and arguments, its latent action model on the device, and the held-out split.

    The model cannot be moved afterwards: LAPO-Slots' DINOv2 is no submodule, and would stay behind.
    """
    for run in runs.itertuples():
        folder = Path(run.line["folder"])
        try:
            module, args, model, _ = load_run(folder, device)
            args.data_dir = data_dir or args.data_dir
            test_set = open_split(args, "test", module.FIELDS)
            require_own_data(folder, test_set)
        except (UserError, OSError) as error:
            print(f"no pictures of {folder}: {error}")
            continue
        test_set.offset = getattr(args, "offset", 1)  # LAPO-Slots compares frames that lie further apart
        yield textwrap.fill(run.label, 22), module, args, model, test_set


def umap_plots(picture: Picture, env: str, runs: pd.DataFrame, data_dir: Path | None) -> None:
    """Held-out latent actions in two dimensions: a row for each run, a column and colours for each true action."""
    if runs.nmse.isna().all():
        return
    import umap  # only here: it takes seconds

    runs, places, device = runs[runs.nmse.notna()], {}, get_device("auto")  # without actions there are no colours
    for method, module, args, model, test_set in models(runs, data_dir, str(device)):
        encode, t = partial(module.encode, model, args=args), test_set.some(3000, labelled=True)
        z = evaluation.outputs(encode, test_set, module.FIELDS, t, device).numpy()
        with warnings.catch_warnings(action="ignore"):  # about its next version
            places[method] = umap.UMAP(random_state=0, n_jobs=1).fit_transform(z), test_set.rows["action"][t]
    if not places:
        return
    columns = min(6, test_set.meta["action_dim"])
    size = (1.8 * columns + 1, 1.8 * len(places) + 0.5)
    figure, axes = plt.subplots(len(places), columns, figsize=size, squeeze=False, layout="constrained")
    for row, (method, (place, action)) in zip(axes, places.items()):
        row[0].set_ylabel(method, fontsize=8)
        for dimension, axis in enumerate(row):
            dots = axis.scatter(*place.T, c=action[:, dimension], s=2, cmap="coolwarm", vmin=-1, vmax=1)
            axis.set(xticks=[], yticks=[])
            axes[0, dimension].set_title(f"action {dimension}", fontsize=9)
    figure.colorbar(dots, ax=axes, shrink=0.5, aspect=40)
    pictures.save(figure, picture(f"umap-{env}", f"UMAP of held-out latent actions on {env}, colored by action."))


def eigen_cam(model: Any, window: Tensor) -> Tensor:
    """Where an inverse model looks (Eigen-CAM, arXiv 2008.00299): (B, H, W) in [0, 1] for windows (B, F, C, H, W)."""
    found: list[Tensor] = []
    with model.idm[0].register_forward_hook(lambda module, inputs, output: found.append(F.relu(output))):
        model.infer(window)
        features = found.pop()
        if len(features) > len(window):  # each frame is encoded on its own, in an order that only the IDM knows
            for frames in window.split(1):
                model.infer(frames[:, 2:3].repeat(2, window.shape[1], 1, 1, 1))  # frame t alone; batch norm needs two
            features = torch.stack([rows[0] for rows in found])
    left, values, _ = torch.linalg.svd(features.flatten(2).mT, full_matrices=False)  # of (B, places, channels)
    saliency = (left[..., 0] * values[:, :1]).abs().view(len(window), 1, *features.shape[-2:])
    saliency /= saliency.amax((2, 3), keepdim=True).clamp(min=1e-12)
    return F.interpolate(saliency, window.shape[-2:], mode="bilinear")[:, 0]


@torch.no_grad()
def strips(picture: Picture, name: str, runs: pd.DataFrame, data_dir: Path | None) -> None:
    """Ten consecutive held-out transitions: what the models predict, and where they look."""
    predicted: dict[str, Tensor] = {}
    looks: dict[str, Tensor] = {}
    for method, module, args, model, test_set in models(runs, data_dir):
        if hasattr(module, "ForwardModel") and isinstance(model.idm, nn.Sequential):  # LAPO, MaskLAM and copies
            batch = next(ordered(test_set, module.FIELDS, test_set.transitions[:30][-10:], torch.device("cpu")))
            now, following, prediction, *_ = module.world_model(model, batch, args).values()
            if not any(torch.equal(following, above) for above in predicted.values()):  # occluded ones differ
                predicted[f"o(t+1)\n{method}" if predicted else "o(t+1)"] = following
            predicted[method] = prediction
            saliency = eigen_cam(model, module.model_inputs(batch, args))
            colours = plt.get_cmap("jet")(saliency.numpy())[..., :3]
            looks |= {"o(t)": now, method: (now + torch.from_numpy(colours).movedim(-1, 1) - 0.5) / 2}
    if predicted:
        pictures.frame_rows(picture(f"world-models-{name}", f"Predicted frames, {name}."), predicted)
        pictures.frame_rows(picture(f"eigen-cam-{name}", f"Eigen-CAM of each IDM, {name}."), looks)
